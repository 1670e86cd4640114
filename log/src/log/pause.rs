//! Pauses and resumes services. The log only stores that flag, in the cluster map (the metadata that is replicated to every node). So
//! it can be changed while the partitions of the service cannot be written.
use super::Log;
use crate::error::LogError;

impl Log {
    /// Pauses or resumes a service. While it is paused, its leaders call none of its rules, and commands are refused. Works on any
    /// node, and returns when this node knows about it. The leaders follow within a second.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if there is no such service; [`LogError::UnknownTopic`] if it has not started yet;
    /// [`LogError::Unavailable`] unless a majority of the nodes answers at once; [`LogError::UnknownOutcome`].
    pub async fn set_paused(&self, service: &str, is_paused: bool) -> Result<(), LogError> {
        // Fail fast if this node is cut off. Otherwise the change could take effect much later.
        self.controller().refresh_map_in_time().await?;
        if !self.is_service_topic(service) && !self.has_service(service) {
            return Err(LogError::Invalid(format!("there is no service named {service:?}")));
        }

        self.controller().set_paused(service, is_paused).await
    }

    /// Whether a service is [paused](Log::set_paused), as far as this node knows.
    pub fn is_paused(&self, service: &str) -> bool {
        self.controller().map.get().topics.get(service).is_some_and(|topic| topic.is_paused)
    }

    /// As [`Log::is_paused`], but asks a majority before it returns `true`, because another node may just have resumed the service.
    /// Without an answer it returns what this node knows.
    pub async fn confirm_paused(&self, service: &str) -> bool {
        if !self.is_paused(service) {
            return false;
        }

        Box::pin(self.controller().refresh_map_in_time()).await.ok();
        self.is_paused(service)
    }

    /// The names of the services that are [paused](Log::set_paused), sorted.
    pub fn paused_services(&self) -> Vec<String> {
        let map = self.controller().map.get();
        map.topics.iter().filter(|(_, topic)| topic.is_paused).map(|(name, _)| name.clone()).collect()
    }
}

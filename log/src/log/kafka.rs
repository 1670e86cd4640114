//! The settings of a topic that only the Kafka port applies. The log only stores them, in the cluster map (the metadata that is
//! replicated to every node).
use super::Log;
use crate::{error::LogError, topic::Topic};
use corduroy_proto::{NewTopic, Retention, v1::KafkaSettings};

#[doc(hidden)]
impl Log {
    /// The settings of a topic for the Kafka port, as far as this node knows. The defaults if it knows no such topic.
    pub fn kafka_settings(&self, topic: &str) -> KafkaSettings {
        self.controller().map.get().topics.get(topic).map(|topic| topic.kafka).unwrap_or_default()
    }

    /// As [`Log::create_topic`], with settings for the Kafka port.
    pub async fn create_kafka_topic(&self, new: NewTopic, kafka: KafkaSettings) -> Result<Topic, LogError> {
        self.controller().create_topic(new, kafka).await
    }

    /// As [`Log::set_retention`], and changes the settings for the Kafka port at the same time.
    pub async fn alter_kafka_topic(
        &self,
        topic: &str,
        retention: Retention,
        kafka: KafkaSettings,
    ) -> Result<Topic, LogError> {
        self.controller().set_kafka_settings(topic, retention, kafka).await
    }
}

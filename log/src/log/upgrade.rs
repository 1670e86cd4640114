//! The [protocol version](crate::protocol) of the cluster, and how an operator raises it.
use super::Log;
use crate::{error::LogError, id::NodeId};
use corduroy_proto::v1::{ProtocolRaised, cluster_event::Event};
use futures::future::join_all;

impl Log {
    /// The protocol version that the cluster uses: the version of all formats that its nodes write. A new cluster uses the latest one
    /// that its nodes know. After that, only [`Log::finalize_upgrade`] raises it, and nothing lowers it.
    pub fn protocol(&self) -> u32 {
        self.inner.map.get().protocol()
    }

    /// Raises the [protocol version](Log::protocol) to the latest one that the nodes know, and returns it. Call this when all nodes
    /// run a new release of Corduroy. **No node can go back afterwards**: the earlier release halts with
    /// [`Halt::UnknownEntry`](crate::Halt::UnknownEntry). Works on any node, and has no further effect if it is repeated.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if a member runs an older release or does not answer; [`LogError::Unavailable`];
    /// [`LogError::UnknownOutcome`].
    pub async fn finalize_upgrade(&self) -> Result<u32, LogError> {
        self.refresh_members().await?;
        let controller = self.controller();
        let members = controller.members.active();
        let next = controller.map.get().protocol_to_finalize(&members);
        let Some(protocol) = next else { return Ok(self.protocol()) };

        let answers = join_all(members.iter().map(|node| async { (*node, self.ask_protocol(*node).await) })).await;
        controller.map.get().check_finalize(protocol, &answers)?;

        self.change_map(Event::ProtocolRaised(ProtocolRaised { protocol })).await?;
        if self.protocol() < protocol {
            let why = "a node has just gone back to an older release, so the upgrade was not finalized";
            return Err(LogError::Invalid(why.into()));
        }

        tracing::info!(protocol, "the upgrade is finalized");
        Ok(protocol)
    }

    /// The latest protocol version that the process of a member knows. `None`: it does not answer.
    async fn ask_protocol(&self, node: NodeId) -> Option<u32> {
        let own = self.controller().registration();
        if node == own.id {
            return Some(own.protocol);
        }
        self.inner.peers.link(node)?.ask_protocol().await
    }
}

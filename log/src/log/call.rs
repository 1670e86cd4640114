//! Sends a request of the application to another node. The log transports the payload without reading it.
use super::Log;
use crate::{calls::CallError, id::NodeId, peer::PeerError};
use bytes::Bytes;
use corduroy_proto::v1::{peer_request, peer_response};
use std::time::Duration;

impl Log {
    /// Calls another node and waits for the response, for at most `deadline`.
    ///
    /// # Errors
    /// The variant tells whether the call may have had an effect.
    #[doc(hidden)]
    pub async fn call(&self, node: NodeId, call: Bytes, deadline: Duration) -> Result<Bytes, CallError> {
        let no_link = || CallError::NotHandled(format!("there is no connection for calls to node {node}"));
        let link = self.peers().calls(node).ok_or_else(no_link)?;

        match link.request(Default::default(), peer_request::Body::Call(call), deadline).await {
            Ok(peer_response::Body::Answer(answer)) => Ok(answer),
            Ok(_) => Err(CallError::NoResponse(format!("unexpected response from node {node}"))),
            Err(error @ (PeerError::NotConnected(_) | PeerError::OwnDiskStuck(_) | PeerError::Unavailable(..))) => {
                Err(CallError::NotHandled(error.to_string()))
            }
            Err(error) => Err(CallError::NoResponse(error.to_string())),
        }
    }
}

//! Calls between nodes, for the application that is built on the log. The log transports their payloads without reading
//! them.
use crate::error::ServeError;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::{fmt, sync::Arc};

type CallResult = BoxFuture<'static, Result<Bytes, String>>;

/// Handles calls from other nodes (`Log::call`). The default handles none.
#[derive(Clone, Default)]
pub struct Calls(Option<Arc<dyn Fn(Bytes) -> CallResult + Send + Sync>>);

impl Calls {
    /// `answer` gets the payload of a call. An error is sent to the caller as text.
    pub fn new(answer: impl Fn(Bytes) -> CallResult + Send + Sync + 'static) -> Self {
        Calls(Some(Arc::new(answer)))
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) async fn answer(&self, call: Bytes) -> Result<Bytes, ServeError> {
        match &self.0 {
            Some(answer) => answer(call).await.map_err(ServeError::CallRefused),
            None => Err(ServeError::NoCallHandler),
        }
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Calls(..)" } else { "Calls(none)" })
    }
}

/// Why a call has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call did not reach the handler, or was refused: it had no effect.
    #[error("{0}")]
    NotHandled(String),
    /// No response came. The call may have had an effect, or may still have one.
    #[error("{0}")]
    NoResponse(String),
}

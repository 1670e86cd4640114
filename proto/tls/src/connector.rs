//! Connections for HTTP and gRPC clients.
use crate::{ByteStream, ClientTls, Protocol};
use http::Uri;
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::{net::TcpStream, time::timeout};
use tower::Service;

/// Pause after TLS has refused a handshake. Quick retries would cost the node a signature each.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// Connects clients of hyper and tonic to the host and port of a URI. Its scheme does not matter.
///
/// For a second after a refused handshake, connections to that address fail at once, with the same error.
#[derive(Clone, Debug)]
pub struct Connector {
    tls: Option<ClientTls>,
    protocol: Protocol,
    timeout: Duration,
    refusals: Arc<Mutex<Refusals>>,
}

/// Recently refused handshakes, by address.
type Refusals = HashMap<String, RefusedHandshake>;

#[derive(Debug)]
struct RefusedHandshake {
    at: Instant,
    reason: String,
}

impl Connector {
    /// `tls`: `None` for connections that are not encrypted. `timeout`: time limit for a connection with its handshake.
    pub fn new(tls: Option<ClientTls>, protocol: Protocol, timeout: Duration) -> Self {
        Connector { tls, protocol, timeout, refusals: Arc::default() }
    }

    fn recent_refusals(&self) -> MutexGuard<'_, Refusals> {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.retain(|_, refused| refused.at.elapsed() < REFUSAL_PAUSE);
        refusals
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        if let Some(refused) = self.recent_refusals().get(address) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, refused.reason.clone()));
        }

        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };

        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let connected = tls.connect_to(host, stream, self.protocol).await;
        // `InvalidData` means that TLS has refused the handshake. Errors of the network have other kinds.
        if let Err(error) = &connected
            && error.kind() == io::ErrorKind::InvalidData
        {
            let refused = RefusedHandshake { at: Instant::now(), reason: error.to_string() };
            self.recent_refusals().insert(address.to_owned(), refused);
        }
        Ok(Box::new(connected?))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let port = uri.port_u16().unwrap_or(if connector.tls.is_some() { 443 } else { 80 });
            let address = format!("{}:{port}", uri.host().unwrap_or_default());
            let failed = |kind, why: String| io::Error::new(kind, format!("{address}: {why}"));
            match timeout(connector.timeout, connector.connect(&address)).await {
                Ok(Ok(stream)) => Ok(TokioIo::new(stream)),
                Ok(Err(error)) => Err(failed(error.kind(), error.to_string())),
                Err(_) => Err(failed(io::ErrorKind::TimedOut, format!("no response within {:?}", connector.timeout))),
            }
        })
    }
}

impl Connection for Box<dyn ByteStream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[cfg(test)]
mod tests;

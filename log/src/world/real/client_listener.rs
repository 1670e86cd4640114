//! Accepts connections of clients, and encrypts them if the port has TLS.
use super::{
    client_stream::ClientStream,
    listener::{ConnectionLimits, LimitedListener, LimitedStream},
};
use crate::connection_audit::ConnectionAudit;
use corduroy_tls::{NodeTls, Protocol};
use futures::{
    Stream,
    future::{Either, pending, select},
    stream,
};
use std::{io, pin::pin, time::Duration};
use tokio::{net::TcpListener, task::JoinSet, time::timeout};

/// Time limit for the TLS handshake of an accepted connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Listens on a port for clients. At the limit of connections, a new one takes the place of one whose client has not signed in,
/// or waits.
#[derive(Debug)]
pub struct ClientListener {
    listener: LimitedListener,
    protocol: Protocol,
    tls: Option<NodeTls>,
    start_timeout: Duration,
    audit: ConnectionAudit,
    /// A task for each connection whose handshake is not complete. A task returns `None` if the handshake fails.
    handshakes: JoinSet<Option<ClientStream>>,
}

impl ClientListener {
    /// Accepts clients that speak `protocol`, with the limits of one of the ports of a node. `tls`: `None` for
    /// connections without encryption.
    pub fn new(listener: TcpListener, protocol: Protocol, tls: Option<NodeTls>) -> Self {
        ClientListener::with_limits(listener, protocol, tls, ConnectionLimits::default())
    }

    /// As [`ClientListener::new`], with other limits.
    pub fn with_limits(
        listener: TcpListener,
        protocol: Protocol,
        tls: Option<NodeTls>,
        limits: ConnectionLimits,
    ) -> Self {
        let start_timeout = limits.start_timeout;
        let listener = LimitedListener::new(listener, limits);
        let audit = ConnectionAudit::default();
        let handshakes = JoinSet::new();
        ClientListener { listener, protocol, tls, start_timeout, audit, handshakes }
    }

    /// Sets the audit that records the connections whose TLS handshakes fail.
    pub fn audit(mut self, audit: ConnectionAudit) -> Self {
        self.audit = audit;
        self
    }

    /// Waits for the next connection, which is encrypted if the port has TLS. A client with a slow handshake delays no
    /// other. If this future is dropped, no connection is lost.
    pub async fn accept(&mut self) -> ClientStream {
        let ClientListener { listener, protocol, tls, start_timeout, audit, handshakes } = self;
        let protocol = *protocol;
        let start_timeout = *start_timeout;

        loop {
            let encrypted = async {
                while let Some(finished) = handshakes.join_next().await {
                    if let Ok(Some(stream)) = finished {
                        return stream;
                    }
                }
                pending().await
            };
            let stream = match select(pin!(encrypted), pin!(listener.accept())).await {
                Either::Left((stream, _)) => return stream,
                Either::Right((stream, _)) => stream,
            };

            let Some(tls) = tls else {
                let connection = stream.connection();
                return ClientStream::new(Box::new(stream), connection, protocol, start_timeout);
            };
            handshakes.spawn(encrypt(stream, tls.clone(), protocol, start_timeout, audit.clone()));
        }
    }

    /// All connections, for a gRPC server.
    pub fn incoming(self) -> impl Stream<Item = io::Result<ClientStream>> {
        stream::unfold(self, |mut listener| async move {
            let stream = listener.accept().await;
            Some((Ok(stream), listener))
        })
    }
}

/// Does the TLS handshake of an accepted connection. `None`: the handshake has failed.
async fn encrypt(
    stream: LimitedStream,
    tls: NodeTls,
    protocol: Protocol,
    start_timeout: Duration,
    audit: ConnectionAudit,
) -> Option<ClientStream> {
    let address = stream.address();
    let connection = stream.connection();
    let encrypted = timeout(HANDSHAKE_TIMEOUT, tls.accept_client(stream, protocol)).await;
    match encrypted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => Some(ClientStream::new(Box::new(stream), connection, protocol, start_timeout)),
        Err(error) => {
            audit.record_error(address, &error);
            tracing::debug!(%address, %error, "the TLS handshake of a client failed");
            None
        }
    }
}

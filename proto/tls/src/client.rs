//! The client side of TLS. It verifies nodes against the certificate authorities in the client's credentials file.
use crate::{
    Credentials, KeyError,
    own_certificate::KNOWS_CLUSTER,
    verifier::{NodeVerifier, explain, server_name},
};
use std::{fmt, io, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client};

/// The protocol on an encrypted connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, for gRPC.
    Grpc,
    /// The Kafka protocol, which has no name in TLS.
    Kafka,
}

impl Protocol {
    /// The name in TLS (ALPN).
    pub(crate) fn alpn(self) -> Vec<Vec<u8>> {
        let name: &[u8] = match self {
            Protocol::Http1 => b"http/1.1",
            Protocol::Grpc => b"h2",
            Protocol::Kafka => return Vec::new(),
        };
        vec![name.to_vec()]
    }
}

/// The TLS of a client. It accepts every node of the cluster, at any address. It accepts a proxy if an authority in
/// the credentials has signed its host name. Clones share it.
#[derive(Clone)]
pub struct ClientTls(TlsConnector);

impl ClientTls {
    /// # Errors
    /// If the credentials contain a damaged certificate.
    pub fn new(credentials: &Credentials) -> Result<Self, KeyError> {
        let verifier = NodeVerifier::new(credentials.cluster, credentials.authorities.clone())?.for_client();
        let config = Arc::new(verifier).client_config().with_no_client_auth();
        Ok(ClientTls(Arc::new(config).into()))
    }

    /// Encrypts a connection to a node.
    ///
    /// # Errors
    /// If the other side is no node of the cluster. The text says what is there, and what to do.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        protocol: Protocol,
    ) -> io::Result<client::TlsStream<S>> {
        self.connect_to("", stream, protocol).await
    }

    /// As [`ClientTls::connect`], to a node or to a proxy with this host name or IP address.
    pub(crate) async fn connect_to<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
        protocol: Protocol,
    ) -> io::Result<client::TlsStream<S>> {
        let name = host.trim_matches(['[', ']']).to_owned().try_into().unwrap_or_else(|_| server_name(None));
        let protocols = [protocol.alpn(), vec![KNOWS_CLUSTER.to_vec()]].concat();
        self.0.with_alpn(protocols).connect(name, stream).await.map_err(explain)
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

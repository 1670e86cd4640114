//! TLS of a node: with other nodes, which prove themselves by certificates, and with clients, which do not.
//!
//! The node signs its certificate with the certificate authority in the cluster key, the file that all nodes share. An operator can
//! replace that authority while the node runs (a *rotation*, see `key.rs`).
use crate::{
    ClusterKey, KeyError, OwnCertificate, Protocol,
    certificate::named_node,
    own_certificate::{CertificateChoice, CertificateSlot},
    verifier::{NodeVerifier, explain, provider, server_name},
};
use rustls::{
    CommonState, ServerConfig,
    pki_types::{CertificateDer, UnixTime},
    server::{NoClientAuth, ResolvesServerCert, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use std::{
    fmt, io,
    sync::{Arc, PoisonError, RwLock},
    time::SystemTime,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// Name of the protocol between nodes in TLS (ALPN). By this name, a node detects that it has connected to a port for clients.
const PEER_PROTOCOL: &[u8] = b"corduroy";

/// The TLS of one node, for all its ports. Clones share it.
#[derive(Clone)]
pub struct NodeTls(Arc<Shared>);

struct Shared {
    cluster: [u8; 16],
    node: u64,
    names: Vec<String>,
    own: CertificateSlot,
    settings: RwLock<Arc<Settings>>,
}

/// The settings that follow from one content of the key file. TLS sessions are resumed only with the same settings, so
/// after each change a full handshake checks the certificates.
struct Settings {
    verifier: Arc<NodeVerifier>,
    to_nodes: TlsConnector,
    from_nodes: TlsAcceptor,
    http: TlsAcceptor,
    grpc: TlsAcceptor,
    kafka: TlsAcceptor,
}

impl Settings {
    fn new(
        key: &ClusterKey,
        node: u64,
        names: &[String],
        slot: &CertificateSlot,
        now: SystemTime,
    ) -> Result<Self, KeyError> {
        let verifier = Arc::new(NodeVerifier::new(key.cluster(), key.authorities())?);
        let (chain, private_key) = key.certify(node, names, now)?;
        let own = CertifiedKey::from_der(chain, private_key, &provider()).expect("the certificate is for this key");
        let for_clients = Arc::new(CertificateChoice { of_cluster: Arc::new(own.clone()), own: slot.clone() });
        let own = Arc::new(SingleCertAndKey::from(own));

        let mut to_nodes = verifier.clone().client_config().with_client_cert_resolver(own.clone());
        to_nodes.enable_sni = false;
        to_nodes.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];

        Ok(Settings {
            to_nodes: Arc::new(to_nodes).into(),
            from_nodes: build_acceptor(verifier.clone(), own, vec![PEER_PROTOCOL.to_vec()]),
            http: build_acceptor(Arc::new(NoClientAuth), for_clients.clone(), Protocol::Http1.alpn()),
            grpc: build_acceptor(Arc::new(NoClientAuth), for_clients.clone(), Protocol::Grpc.alpn()),
            kafka: build_acceptor(Arc::new(NoClientAuth), for_clients, Protocol::Kafka.alpn()),
            verifier,
        })
    }
}

/// Builds the server side of TLS 1.3 for one port. `protocols` are the names for ALPN.
fn build_acceptor(
    clients: Arc<dyn ClientCertVerifier>,
    certificate: Arc<dyn ResolvesServerCert>,
    protocols: Vec<Vec<u8>>,
) -> TlsAcceptor {
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let builder = builder.expect("ring supports TLS 1.3").with_client_cert_verifier(clients);
    let mut config = builder.with_cert_resolver(certificate);
    config.alpn_protocols = protocols;
    TlsAcceptor::from(Arc::new(config))
}

impl NodeTls {
    /// Makes a certificate for a node. `names`: host names and IP addresses at which clients reach it.
    ///
    /// # Errors
    /// If a name cannot be part of a certificate, or the key has a damaged one.
    pub fn new(key: &ClusterKey, node: u64, names: &[String]) -> Result<Self, KeyError> {
        NodeTls::new_at(SystemTime::now(), key, node, names)
    }

    fn new_at(now: SystemTime, key: &ClusterKey, node: u64, names: &[String]) -> Result<Self, KeyError> {
        let own = CertificateSlot::default();
        let settings = RwLock::new(Arc::new(Settings::new(key, node, names, &own, now)?));
        Ok(NodeTls(Arc::new(Shared { cluster: key.cluster(), node, names: names.to_vec(), own, settings })))
    }

    /// Uses another content of the key file from now on, and makes a new certificate. Connections stay open; see
    /// [`NodeTls::trusts`].
    ///
    /// # Errors
    /// As [`NodeTls::new`], and if the key is for another cluster. Then nothing changes.
    pub fn set_key(&self, key: &ClusterKey) -> Result<(), KeyError> {
        let Shared { cluster, node, names, own, settings } = &*self.0;
        if key.cluster() != *cluster {
            return Err(KeyError::OtherCluster);
        }
        let new = Arc::new(Settings::new(key, *node, names, own, SystemTime::now())?);
        *settings.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }

    /// Shows this certificate to standard clients from now on. Nodes and [`ClientTls`](crate::ClientTls) still get that of
    /// the cluster. Returns whether it differs from the last one.
    pub fn set_certificate(&self, OwnCertificate { certified, .. }: &OwnCertificate) -> bool {
        let old = self.0.own.write().unwrap_or_else(PoisonError::into_inner).replace(certified.clone());
        old.is_none_or(|old| old.cert != certified.cert)
    }

    fn settings(&self) -> Arc<Settings> {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Encrypts a connection to a node, and verifies that it is the node `to`; 0: any node of the cluster. A node without
    /// an id has a certificate for node 0.
    ///
    /// In TLS 1.3 the call returns before the other node has checked the certificate of this node. If the other node
    /// refuses the certificate, the first read fails.
    ///
    /// # Errors
    /// If another node is there, or none of this cluster. The text says what is there, and what to do.
    #[doc(hidden)]
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        to: u64,
    ) -> io::Result<(client::TlsStream<S>, PeerCertificate)> {
        let stream = self.settings().to_nodes.connect(server_name(Some(to)), stream).await.map_err(explain)?;
        let peer = PeerCertificate::of(stream.get_ref().1)?;
        Ok((stream, peer))
    }

    /// Encrypts an accepted connection, and verifies that a node of the cluster is at the other end.
    ///
    /// # Errors
    /// If no node of the cluster is there. The text says what is there, and what to do.
    #[doc(hidden)]
    pub async fn accept_node<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(server::TlsStream<S>, PeerCertificate)> {
        let stream = self.settings().from_nodes.accept(stream).await.map_err(explain)?;
        let peer = PeerCertificate::of(stream.get_ref().1)?;
        Ok((stream, peer))
    }

    /// Encrypts an accepted connection of a client. Says nothing about the client.
    ///
    /// # Errors
    /// If the client does not use TLS 1.3 and this protocol, or does not accept the certificate.
    pub async fn accept_client<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        protocol: Protocol,
    ) -> io::Result<server::TlsStream<S>> {
        let settings = self.settings();
        let acceptor = match protocol {
            Protocol::Http1 => &settings.http,
            Protocol::Grpc => &settings.grpc,
            Protocol::Kafka => &settings.kafka,
        };
        acceptor.accept(stream).await.map_err(explain)
    }

    /// Whether the authority of this certificate is still trusted. `false` if a rotation has finished here and the other node still
    /// used the old key; the caller should then close the connection. Expiry is checked for the time of the handshake, not for now.
    pub fn trusts(&self, peer: &PeerCertificate) -> bool {
        let settings = self.settings();
        peer.chain.split_first().is_some_and(|(own, others)| settings.verifier.verify(own, others, peer.time).is_ok())
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("node", &self.0.node).finish_non_exhaustive()
    }
}

/// Proves which node is at the other end of a connection.
#[derive(Clone, Debug)]
pub struct PeerCertificate {
    node: u64,
    /// The certificate, and those that link it to older authorities.
    chain: Vec<CertificateDer<'static>>,
    /// When it was verified.
    time: UnixTime,
}

impl PeerCertificate {
    /// The certificate of a connection whose handshake has succeeded.
    fn of(connection: &CommonState) -> io::Result<Self> {
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        match chain.first().and_then(named_node) {
            Some(identity) => Ok(PeerCertificate { node: identity.node, chain, time: UnixTime::now() }),
            None => Err(io::Error::other("the other side has no certificate of a node")),
        }
    }

    /// Id of the node.
    pub fn node(&self) -> u64 {
        self.node
    }
}

#[cfg(test)]
mod tests;

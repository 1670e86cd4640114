//! Decides which certificates are accepted, and explains failed handshakes.
//!
//! A node is accepted if a trusted certificate authority has signed its certificate, and that certificate names this cluster. Nodes
//! get the authorities from the cluster key (the file that they all share), and clients from their credentials file.
use crate::{
    KeyError,
    certificate::{NodeIdentity, named_node},
};
use jiff::Timestamp;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, RootCertStore, SignatureScheme,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};
use std::{io, sync::Arc};

/// Accepts the certificates that trusted authorities gave to the nodes of one cluster.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    cluster: [u8; 16],
    authorities: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    /// The verifier belongs to a client: it expects no particular node, and also accepts proxies.
    is_of_client: bool,
}

/// Why a certificate is refused. The text is printed after the address of the other side, to which "it" refers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("its certificate is not that of a Corduroy node")]
    NoNode,
    #[error(
        "its certificate is not that of a Corduroy node. If it is a proxy, append the certificate of its authority to the credentials file"
    )]
    UnknownProxy,
    #[error("it belongs to another cluster: copy the same cluster key to both")]
    OtherCluster,
    #[error("its cluster key has an authority that is not trusted here: copy the same cluster key to both")]
    OtherAuthority,
    #[error("the credentials are for another cluster. After a restore, create new ones")]
    OtherCredentials,
    #[error("the credentials do not have its authority: if the cluster key was replaced, create new credentials")]
    OldCredentials,
    #[error("it is node {found}, and not node {expected}: compare --peers with --id there")]
    OtherNode { found: u64, expected: String },
    #[error("its certificate is not valid yet: its clock or this one's is wrong (here {})", clock())]
    NotValidYet,
    #[error(
        "its certificate has expired: its clock or this one's is wrong (here {}), or the cluster key is too old",
        clock()
    )]
    Expired,
}

/// The time of this machine, in UTC.
fn clock() -> String {
    Timestamp::now().strftime("%Y-%m-%d %H:%M").to_string()
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refusal))))
    }
}

/// Prefix of the server name when a specific node is expected, as in `node-2`.
const NODE: &str = "node-";
/// The node id that stands for any node. A node that has not got an id yet uses it, too.
const ANY_NODE: &str = "0";

/// The server name for connections to this node, or to any. It is not sent: it tells [`NodeVerifier`] what to expect,
/// and TLS resumes sessions only under the same name.
pub(crate) fn server_name(node: Option<u64>) -> ServerName<'static> {
    let name = node.map_or_else(|| "any".to_owned(), |node| format!("{NODE}{node}"));
    name.try_into().expect("letters, a hyphen and digits are a host name")
}

impl NodeVerifier {
    /// # Errors
    /// If an authority is no certificate.
    pub(crate) fn new(cluster: [u8; 16], authorities: Vec<CertificateDer<'static>>) -> Result<Self, KeyError> {
        let mut store = RootCertStore::empty();
        for authority in authorities {
            store.add(authority).map_err(|_| KeyError::Invalid("authority"))?;
        }
        Ok(NodeVerifier {
            cluster,
            authorities: store,
            algorithms: provider().signature_verification_algorithms,
            is_of_client: false,
        })
    }

    pub(crate) fn for_client(self) -> Self {
        NodeVerifier { is_of_client: true, ..self }
    }

    /// Settings for connections to the nodes that this verifier accepts.
    pub(crate) fn client_config(self: Arc<Self>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        builder.expect("ring supports TLS 1.3").dangerous().with_custom_certificate_verifier(self)
    }

    /// Returns the node that has this certificate. `intermediates`: further certificates that it sent.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        time: UnixTime,
    ) -> Result<u64, Refusal> {
        let NodeIdentity { cluster, node } = named_node(certificate).ok_or(Refusal::NoNode)?;
        if cluster != self.cluster {
            return Err(Refusal::OtherCluster);
        }

        let parsed = ParsedCertificate::try_from(certificate).map_err(|_| Refusal::NoNode)?;
        // Nodes have one certificate for both directions, so it must be valid for servers here, too.
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.authorities, intermediates, time, algorithms) {
            Ok(()) => Ok(node),
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { .. })) => Err(Refusal::NotValidYet),
            Err(Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => {
                Err(Refusal::Expired)
            }
            Err(_) => Err(Refusal::OtherAuthority),
        }
    }

    /// Verifies the certificate of a proxy: a trusted authority must have signed it for the host name.
    fn verify_proxy(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.authorities, intermediates, now, algorithms) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Err(Refusal::UnknownProxy)?,
            verified => verified?,
        }

        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_of_client && named_node(certificate).is_none() {
            return self.verify_proxy(certificate, intermediates, name, now);
        }

        // Only nodes expect a certain node. Clients have credentials instead of a cluster key.
        let name = name.to_str();
        let expected = name.strip_prefix(NODE).filter(|_| !self.is_of_client);
        let refusal = match (self.verify(certificate, intermediates, now), expected) {
            (Ok(found), Some(expected)) if expected != ANY_NODE && expected != found.to_string() => {
                Refusal::OtherNode { found, expected: expected.to_owned() }
            }
            (Ok(_), _) => return Ok(ServerCertVerified::assertion()),
            (Err(Refusal::OtherCluster), None) => Refusal::OtherCredentials,
            (Err(Refusal::OtherAuthority), None) => Refusal::OldCredentials,
            (Err(refusal), _) => refusal,
        };
        Err(refusal.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for NodeVerifier {
    /// None: a node has only one certificate to choose.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(certificate, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The cryptography of all connections. The default of the process is not used: other crates may change it.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "builds with only a C compiler; lacks post-quantum key exchange")]
    let provider = ring::default_provider();
    Arc::new(provider)
}

/// Replaces the error of a failed handshake with one that says what is wrong at the other end.
pub(crate) fn explain(error: io::Error) -> io::Error {
    let text = match error.get_ref().and_then(|error| error.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(refusal))) => refusal.to_string(),
        Some(Error::NoCertificatesPresented) => "it has no certificate: this port is for nodes".to_owned(),
        Some(Error::InvalidMessage(_)) => "it does not use TLS: does it have a cluster key?".to_owned(),
        Some(Error::NoApplicationProtocol | Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            "it uses another protocol: peer, gRPC, admin and HTTP ports are different".to_owned()
        }
        Some(Error::AlertReceived(AlertDescription::ProtocolVersion)) => "it does not offer TLS 1.3".to_owned(),
        Some(Error::AlertReceived(alert)) => format!(
            "it refused this side ({alert:?}): it may have another cluster key, or not trust the authority. Its log has the reason"
        ),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection during the TLS handshake: does it have a cluster key?".to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), text)
}

//! Receivers that use TLS, each with its own certificate.
use super::receiver::Receiver;
use corduroy_runtime::axum::serve::Listener;
use std::{io, net::SocketAddr, sync::Arc};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::ring, pki_types::PrivateKeyDer},
    server::TlsStream,
};

/// A self-signed certificate for 127.0.0.1.
pub struct Identity {
    /// The certificate, in PEM.
    pub pem: String,
    acceptor: TlsAcceptor,
}

impl Identity {
    pub fn new() -> Self {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        #[expect(deprecated, reason = "webhooks use the same provider: it needs only a C compiler to build")]
        let provider = ring::default_provider();
        let config = ServerConfig::builder_with_provider(Arc::new(provider));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![certified.cert.der().clone()], key).unwrap();
        Identity { pem: certified.cert.pem(), acceptor: TlsAcceptor::from(Arc::new(config)) }
    }

    /// Starts a receiver with this certificate.
    pub async fn start_receiver(&self, known: &[(&str, &str)]) -> Receiver {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Receiver::at("https", TlsListener { tcp, acceptor: self.acceptor.clone() }, known)
    }
}

struct TlsListener {
    tcp: TcpListener,
    acceptor: TlsAcceptor,
}

impl Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, from) = self.tcp.accept().await.unwrap();
            // A client that does not trust the certificate closes the connection.
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}

//! The settings of a node with a cluster key.
use super::*;
use crate::security::audit;
use corduroy_client::{Admin, FORWARD_TO};
use corduroy_proto::v1::{ReadRequest, log_client::LogClient};
use corduroy_tls::{Addresses, ClientTls, ClusterKey, Connector, Credentials, Protocol, save_secret};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{ClientConfig, RootCertStore, ServerConfig, crypto},
};
use tonic::{Code, Request, transport::Endpoint};
use tower::ServiceExt as _;

#[expect(deprecated, reason = "the provider of all connections")]
fn provider() -> Arc<crypto::CryptoProvider> {
    Arc::new(crypto::ring::default_provider())
}

pub(super) fn secured() -> (Settings, Credentials) {
    let admin = address().to_string();
    let settings = Settings::new().with("insecure_dev", "").with("cluster_id", "").with("listen.admin", &admin);
    let file = settings.path("cluster.key");
    let key = ClusterKey::generate([7; 16]);
    key.create(&file).expect("a new file");
    (
        settings.with("cluster_key", text(&file)),
        key.credentials(Addresses { admin: vec![admin], ..Addresses::default() }),
    )
}

pub(super) async fn access() {
    let (settings, credentials) = secured();
    let settings = settings.with("limits.anonymous", "32MiB").with("gateway.proxies", "127.0.0.1");
    let upload = Routes::new().route("/upload", http::post(async |_: http::RawBody| "").public());
    let running = settings.with("access.max_validity", "1d").start_with(|config| program(config).http(upload)).await;
    assert!(running.get("localhost", "/metrics").await.starts_with("HTTP/1.1 401"));
    let send = async |request: String| {
        let mut client = TcpStream::connect(running.node.shared.config().listen.http).await.expect("the port is open");
        drop(client.write_all(request.as_bytes()).await);
        client
    };
    let receive = |mut client: TcpStream| {
        Box::pin(async move {
            let mut response = String::new();
            drop(client.read_to_string(&mut response).await);
            response
        })
    };

    let form = format!("token={}", credentials.token.as_str());
    let headers = format!("x-forwarded-for: 10.1.2.3\r\nx-forwarded-proto: https\r\ncontent-length: {}", form.len());
    let response = receive(send(format!("POST /_corduroy/sign-in HTTP/1.0\r\n{headers}\r\n\r\n{form}")).await).await;
    assert!(response.contains("set-cookie: __Host-") && response.contains("; Secure"), "{response}");
    until("there is an audit log", || running.node.log().topic(audit::TOPIC).is_some()).await;
    let records = running.node.log().subscribe(audit::TOPIC, 0, 0).expect("it exists").next().await.expect("a record");
    assert!(String::from_utf8_lossy(&records[0].value).contains("10.1.2.3"));

    let admin = Admin::with_credentials(credentials, DAY).expect("valid credentials");
    admin.create_access("ada", &["admin".into()], Some(2 * DAY)).await.expect_err("too long");
    admin.create_access("ada", &["admin".into()], None).await.expect("created");
    assert!(admin.list_access().await.expect("a list")[0].expires.is_some());

    // By default all of these fit, and end with a timeout.
    let unfinished = format!("POST /upload HTTP/1.0\r\ncontent-length: 1000001\r\n\r\n{}", "x".repeat(1_000_000));
    let responses = join_all((0..10).map(|_| send(unfinished.clone()))).await.into_iter().map(receive);
    assert_eq!(futures::future::select_all(responses).await.0, "");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_of_a_forwarded_call_is_audited_once() {
    let (settings, root) = secured();
    let key = settings.path("cluster.key");
    let first = settings.start().await;
    let contact = first.node.log().nodes().remove(0).peer;
    let settings = secured().0.with("cluster_key", text(&key)).with("id", "");
    let second = settings.with("join", contact).with("address", address()).start().await;
    let target = || first.node.log().nodes().into_iter().find(|node| node.id != 1 && !node.grpc.is_empty());
    until("the first node knows the second", || target().is_some()).await;

    let admin = Admin::with_credentials(root, DAY).expect("valid credentials");
    let eve = admin.create_access("eve", &["read:other".into()], None).await.expect("created");
    let endpoint = Endpoint::from_shared(format!("http://{}", first.node.shared.config().listen.grpc));
    let connector = Connector::new(ClientTls::new(&eve).ok(), Protocol::Grpc, DAY);
    let channel = endpoint.expect("an address").connect_with_connector(connector).await.expect("the port is open");
    let read = || {
        let mut request = Request::new(ReadRequest { topic: "notes".into(), ..ReadRequest::default() });
        let metadata = request.metadata_mut();
        metadata.insert("authorization", format!("Bearer {}", eve.token.as_str()).parse().expect("ASCII"));
        metadata.insert(FORWARD_TO, target().expect("it is known").grpc.parse().expect("ASCII"));
        request
    };

    // At first, the second node may not be able to check tokens.
    let mut client = LogClient::new(channel);
    let refused = async {
        while client.read(read()).await.expect_err("she has no right").code() != Code::PermissionDenied {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), refused).await.expect("the second node refuses the call");

    let refusals = |running: &Running| {
        let counted = running.node.shared.guard().audit.take_counted().into_iter();
        let of_eve = counted.filter(|record| record.principal == "eve" && record.outcome == audit::Outcome::Refused);
        of_eve.map(|record| record.count).sum::<u64>()
    };
    assert_eq!([&first, &second].map(refusals), [0, 1]);
    tokio::join!(first.stop(), second.stop());
}

pub(super) async fn own_certificate() {
    let (settings, credentials) = secured();
    let [chain_file, key_file] = ["chain.pem", "key.pem"].map(|name| settings.path(name));
    let [first, second] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("valid"));
    let write = |chain: &rcgen::Certificate, key: &rcgen::KeyPair| {
        fs::write(&chain_file, chain.pem()).expect("a temporary file");
        save_secret(&key_file, &key.serialize_pem(), true).expect("a temporary file");
    };
    let settings = settings.with("tls.certificate", text(&chain_file)).with("tls.key", text(&key_file));
    write(&first.cert, &second.signing_key);
    let refusal = NodeConfig::load(&settings.sources()).expect_err("another key").to_string();
    assert!(refusal.contains("not the key of the first certificate"), "{refusal}");
    write(&first.cert, &first.signing_key);
    let running = settings.start().await;
    let listen = running.node.shared.config().listen;
    let shows = async |address: SocketAddr, certificate: &rcgen::Certificate| {
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).expect("a certificate");
        let client = TlsConnector::from(Arc::new(
            ClientConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .expect("ring has them")
                .with_root_certificates(roots)
                .with_no_client_auth(),
        ));
        let socket = TcpStream::connect(address).await.expect("the port is open");
        client.connect("localhost".try_into().expect("a name"), socket).await.is_ok()
    };
    assert!(shows(listen.http, &first.cert).await && shows(listen.grpc, &first.cert).await);
    write(&second.cert, &second.signing_key);
    let replaced = async {
        while !shows(listen.http, &second.cert).await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(60), replaced).await.expect("the files are read again");
    let admin = Admin::with_credentials(credentials.clone(), DAY).expect("valid credentials");
    admin.list_topics().await.expect("credentials need only the authority of the cluster");
    running.stop().await;
    proxy_needs_a_trusted_authority_and_its_name(&credentials, first).await;
}

async fn proxy_needs_a_trusted_authority_and_its_name(
    credentials: &Credentials,
    proxy: rcgen::CertifiedKey<rcgen::KeyPair>,
) {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_no_client_auth()
        .with_single_cert(vec![proxy.cert.der().clone()], proxy.signing_key.into());
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("a valid key")));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let authority = proxy.cert.pem();
    for (host, added, is_accepted) in
        [("localhost", &*authority, true), ("127.0.0.1", &authority, false), ("localhost", "", false)]
    {
        let credentials = Credentials::parse(&format!("{}{added}", *credentials.to_text())).expect("valid");
        let connector = Connector::new(ClientTls::new(&credentials).ok(), Protocol::Grpc, DAY);
        let connecting = connector.oneshot(format!("https://{host}:{port}").parse().expect("a URL"));
        let accepting = async { acceptor.accept(listener.accept().await.expect("a client").0).await };
        assert_eq!(tokio::join!(connecting, accepting).0.is_ok(), is_accepted, "{host}");
    }
}

//! Ports for clients, with and without TLS.
use super::{HTTP2_PREFACE, within};
use crate::world::real::{
    AnonymousMemory, ClientConnection, ClientListener, ClientStream, ConnectionLimits,
    connection::{Port, network},
    listener::max_connections,
};
use corduroy_tls::{Addresses, ByteStream, ClientTls, ClusterKey, NodeTls, Protocol};
use futures::{StreamExt as _, join};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// A time limit that a test waits for.
const SHORT: Duration = Duration::from_millis(50);

/// What a client needs to connect.
struct Client {
    address: SocketAddr,
    protocol: Protocol,
    tls: Option<ClientTls>,
}

impl Client {
    /// Connects and sends these bytes.
    async fn connect(&self, sent: &[u8]) -> io::Result<Box<dyn ByteStream>> {
        let stream = TcpStream::connect(self.address).await?;
        let mut stream: Box<dyn ByteStream> = match &self.tls {
            None => Box::new(stream),
            Some(tls) => Box::new(tls.connect(stream, self.protocol).await?),
        };
        stream.write_all(sent).await?;
        stream.flush().await?;
        Ok(stream)
    }
}

/// Opens a port.
async fn listen(protocol: Protocol, has_tls: bool, limits: ConnectionLimits) -> (ClientListener, Client) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let key = has_tls.then(|| ClusterKey::generate([1; 16]));
    let tls = key.as_ref().map(|key| ClientTls::new(&key.credentials(Addresses::default())).unwrap());
    let node_tls = key.map(|key| NodeTls::new(&key, 1, &[]).unwrap());
    (ClientListener::with_limits(listener, protocol, node_tls, limits), Client { address, protocol, tls })
}

/// Connects a client that sends these bytes. Returns both ends.
async fn pair(listener: &mut ClientListener, client: &Client, sent: &[u8]) -> (Box<dyn ByteStream>, ClientStream) {
    let (near, far) = within(async { join!(client.connect(sent), listener.accept()) }).await;
    (near.unwrap(), far)
}

#[tokio::test]
async fn connection_beyond_the_limit_waits_until_another_closes() {
    let limits = ConnectionLimits { connections: 1, start_timeout: SHORT, ..ConnectionLimits::default() };
    let refusals = limits.refusals.clone();
    let (mut listener, client) = listen(Protocol::Http1, false, limits).await;
    let is_full = format!("port {} is full of connections", client.address.port());
    let _silent = client.connect(b"").await.unwrap();
    let mut client = client.connect(b"").await.unwrap();
    let mut first = within(listener.accept()).await;
    assert!(refusals.take().is_empty());
    timeout(SHORT, listener.accept()).await.expect_err("one connection is open");
    let closed = within(first.read_u8()).await.expect_err("the client sends nothing");
    assert_eq!(closed.kind(), io::ErrorKind::TimedOut);
    assert_eq!(Vec::from_iter(refusals.take()), [is_full]);
    drop(first);

    client.write_all(b"x").await.unwrap();
    let mut second = within(listener.accept()).await;
    assert_eq!(within(second.read_u8()).await.unwrap(), b'x');
    timeout(Duration::from_millis(100), second.read_u8()).await.expect_err("it stays open after the first byte");
}

/// What the client sends for TLS does not count.
#[tokio::test]
async fn grpc_client_must_send_the_http2_preface_in_time() {
    for has_tls in [false, true] {
        let limits = ConnectionLimits { start_timeout: SHORT, ..ConnectionLimits::default() };
        let (listener, client) = listen(Protocol::Grpc, has_tls, limits).await;
        let mut incoming = pin!(listener.incoming());
        for (sent, stays_open) in [(&HTTP2_PREFACE[..1], false), (&HTTP2_PREFACE[..23], false), (HTTP2_PREFACE, true)] {
            let (_client, stream) = within(async { join!(client.connect(sent), incoming.next()) }).await;
            let mut stream = stream.unwrap().unwrap();
            within(stream.read_exact(&mut vec![0; sent.len()])).await.unwrap();
            match timeout(4 * SHORT, stream.read_u8()).await {
                Err(_) => assert!(stays_open, "{sent:?}"),
                Ok(closed) => assert_eq!((closed.unwrap_err().kind(), stays_open), (io::ErrorKind::TimedOut, false)),
            }
        }
    }
}

#[tokio::test]
async fn client_that_takes_nothing_is_disconnected() {
    for has_tls in [false, true] {
        let limits = ConnectionLimits { write_timeout: SHORT, ..ConnectionLimits::default() };
        let (mut listener, client) = listen(Protocol::Http1, has_tls, limits).await;
        let (_client, mut stream) = pair(&mut listener, &client, b"").await;
        let error = within(async {
            loop {
                if let Err(error) = stream.write_all(&[0; 1 << 16]).await {
                    break error;
                }
            }
        });
        assert_eq!(error.await.kind(), io::ErrorKind::TimedOut);
    }
}

/// Linux does not report the socket as writable for the few bytes that this client takes.
#[tokio::test]
async fn client_that_takes_little_stays_connected() {
    let limits = ConnectionLimits { write_timeout: SHORT, ..ConnectionLimits::default() };
    let (mut listener, client) = listen(Protocol::Http1, false, limits).await;
    let (mut client, mut stream) = pair(&mut listener, &client, b"").await;
    within(async { while stream.write_all(&[0; 1 << 16]).await.is_ok() {} }).await;
    within(client.read_exact(&mut [0; 1 << 17])).await.unwrap();
    within(async { while stream.write_u8(0).await.is_err() {} }).await;
}

#[tokio::test]
async fn closed_connection_wakes_its_reader() {
    let (mut listener, client) = listen(Protocol::Http1, false, ConnectionLimits::default()).await;
    let (_client, mut stream) = pair(&mut listener, &client, b"").await;
    let connection = stream.connection();
    assert_eq!(connection.address(), Some(Ipv4Addr::LOCALHOST.into()));
    let reader = tokio::spawn(async move { stream.read_u8().await });
    tokio::time::sleep(SHORT).await;
    connection.close();
    assert_eq!(within(reader).await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
}

#[tokio::test]
async fn connection_of_an_address_with_too_many_is_closed() {
    let limits = ConnectionLimits { connections: 4, ..ConnectionLimits::default() };
    let (mut listener, client) = listen(Protocol::Http1, false, limits).await;
    let mut open = Vec::new();
    for _ in 0..3 {
        open.push(pair(&mut listener, &client, b"").await);
    }
    let mut refused = client.connect(b"").await.unwrap();
    let next = tokio::spawn(async move { listener.accept().await });
    within(refused.read_u8()).await.expect_err("closed at once");
    assert!(!next.is_finished());

    open.pop();
    let _client = client.connect(b"").await.unwrap();
    within(next).await.unwrap();
}

#[tokio::test]
async fn unfinished_tls_handshake_counts_as_one_connection() {
    let limits = ConnectionLimits { connections: 4, ..ConnectionLimits::default() };
    let (mut listener, client) = listen(Protocol::Http1, true, limits).await;
    let mut silent = Vec::new();
    for _ in 0..2 {
        silent.push(TcpStream::connect(client.address).await.unwrap());
    }
    timeout(SHORT, listener.accept()).await.expect_err("no handshake is complete");
    // One address may have three connections.
    pair(&mut listener, &client, b"").await;
}

#[tokio::test]
async fn slow_tls_handshake_delays_no_other_client() {
    let (mut listener, client) = listen(Protocol::Http1, true, ConnectionLimits::default()).await;
    // One after the other, their handshakes would take longer than the test waits.
    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(TcpStream::connect(client.address).await.unwrap());
    }
    let (_client, mut stream) = pair(&mut listener, &client, b"x").await;
    assert_eq!(within(stream.read_u8()).await.unwrap(), b'x');
}

#[tokio::test]
async fn strangers_do_not_lock_out_a_client_with_their_address() {
    for (connections, memory) in [(4, usize::MAX), (100, 200 << 10)] {
        let anonymous = Some(AnonymousMemory::new(memory));
        let limits = ConnectionLimits { connections, anonymous, ..ConnectionLimits::default() };
        let (mut listener, client) = listen(Protocol::Http1, false, limits).await;
        let (_near, signed_in) = pair(&mut listener, &client, b"").await;
        assert!(signed_in.connection().sign_in("ada"));
        let mut strangers = Vec::new();
        for _ in 0..8 {
            let (near, mut far) = pair(&mut listener, &client, b"").await;
            strangers.push((near, tokio::spawn(async move { far.read_u8().await })));
        }
        assert_eq!(within(&mut strangers[0].1).await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(!signed_in.connection().is_closed());
    }
}

#[test]
fn address_with_the_most_memory_loses_a_connection() {
    let memory = AnonymousMemory::new(1 << 20);
    let open =
        |address: &str| ClientConnection::new(address.parse().ok(), Port::new(9, Default::default()), memory.clone());
    let all = ["10.0.0.1", "2001:db8::1", "2001:db8::2"].map(open);
    let _charges = [all[0].charge(400 << 10), all[1].charge(300 << 10), all[2].charge(300 << 10)];
    assert!(!all[0].is_closed() && all[1].is_closed() != all[2].is_closed());
    assert_eq!(network("::ffff:10.0.0.1".parse().unwrap()), Ipv4Addr::new(10, 0, 0, 1));
}

#[test]
fn anonymous_request_never_closes_the_connection_of_a_proxy() {
    let proxy = ClientConnection::new(None, Port::new(9, Default::default()), AnonymousMemory::new(1 << 20));
    assert!(proxy.sign_in("ada"));
    let first = proxy.charge(100 << 10).expect("an eighth is free");
    assert!(proxy.charge(100 << 10).is_none() && !first.add(1 << 20) && !proxy.is_closed());
    drop(first);
    assert!(proxy.charge(100 << 10).is_some());
}

#[test]
fn each_client_leaves_connections_to_others() {
    let port = Port::new(64, Default::default());
    let open = || ClientConnection::new(None, port.clone(), AnonymousMemory::new(usize::MAX));
    let take_all = |name| std::iter::repeat_with(open).take_while(|new| new.sign_in(name)).collect::<Vec<_>>();
    let taken = ["ada", "bob", "eve"].map(take_all);
    assert_eq!(taken.each_ref().map(Vec::len), [48, 12, 3]);
    taken.iter().flatten().for_each(ClientConnection::release);
    assert_eq!(take_all("eve").len(), 48);
}

/// The log needs files at any time: without one for the next segment, the node halts.
#[test]
fn connections_leave_files_for_the_log() {
    for files in [1024, 4096, 40_000] {
        assert!(4 * max_connections(Some(files)) as u64 <= files - 512, "of {files} files");
    }
    assert_eq!((max_connections(Some(1 << 30)), max_connections(None)), (10_000, 10_000));
}

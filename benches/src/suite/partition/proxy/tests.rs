//! The proxy between a caller and a server that sends everything back.
use super::*;
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// Maximum time for anything on this machine.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time without data after which a connection counts as silent.
const SILENCE: Duration = Duration::from_millis(150);

/// Sends everything back to its sender.
async fn echo(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
        });
    }
}

/// Starts an echo server and a proxy for it, and connects through the proxy.
async fn proxied_echo() -> (JoinHandle<()>, Proxy, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let target = listener.local_addr().expect("bound");
    let echo = tokio::spawn(echo(listener));
    let proxy = Proxy::listen(0, target).await.expect("a port");
    let stream = TcpStream::connect(("127.0.0.1", proxy.port())).await.expect("the proxy listens");
    (echo, proxy, stream)
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.expect("written");
}

async fn receive(stream: &mut TcpStream, count: usize) -> String {
    let mut bytes = vec![0; count];
    timeout(TIMEOUT, stream.read_exact(&mut bytes)).await.expect("it comes").expect("the connection is whole");
    String::from_utf8(bytes).expect("text")
}

async fn is_silent(stream: &mut TcpStream) -> bool {
    timeout(SILENCE, stream.read_u8()).await.is_err()
}

/// Resolves when the proxy has held this number of bytes.
async fn until_held(proxy: &Proxy, direction: Direction, bytes: u64) {
    let all = async {
        while proxy.traffic(direction).held < bytes {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(TIMEOUT, all).await.expect("the proxy takes what is sent");
}

#[tokio::test]
async fn bytes_pass_in_both_directions_and_are_counted() {
    let (_echo, proxy, mut stream) = proxied_echo().await;
    send(&mut stream, "hello").await;
    assert_eq!(receive(&mut stream, 5).await, "hello");
    assert_eq!(proxy.traffic(Direction::ToTarget), Traffic { passed: 5, held: 0, delayed: 0 });
    assert_eq!(proxy.connections(), 1);
    stream.shutdown().await.expect("open");
    assert_eq!(timeout(TIMEOUT, stream.read_u8()).await.expect("the end comes, too").map_err(|e| e.kind()).ok(), None);
}

#[tokio::test]
async fn held_data_to_target_is_delivered_in_order_after_release() {
    let (_echo, proxy, mut stream) = proxied_echo().await;
    proxy.hold(Direction::ToTarget);
    send(&mut stream, "one ").await;
    until_held(&proxy, Direction::ToTarget, 4).await;
    assert_eq!(proxy.traffic(Direction::ToTarget), Traffic { passed: 0, held: 4, delayed: 0 });
    send(&mut stream, "two").await;
    assert!(is_silent(&mut stream).await);
    proxy.release(Direction::ToTarget);
    assert_eq!(receive(&mut stream, 7).await, "one two");
}

#[tokio::test]
async fn hold_to_caller_does_not_hold_data_to_target() {
    let (_echo, proxy, mut stream) = proxied_echo().await;
    proxy.hold(Direction::ToCaller);
    send(&mut stream, "there").await;
    until_held(&proxy, Direction::ToCaller, 5).await;
    assert_eq!(proxy.traffic(Direction::ToTarget), Traffic { passed: 5, held: 0, delayed: 0 });
    assert_eq!(proxy.traffic(Direction::ToCaller), Traffic { passed: 0, held: 5, delayed: 0 });
    assert!(is_silent(&mut stream).await);
    proxy.release(Direction::ToCaller);
    assert_eq!(receive(&mut stream, 5).await, "there");
}

#[tokio::test]
async fn connection_opened_during_hold_is_silent_until_release() {
    let (_echo, proxy, _first) = proxied_echo().await;
    proxy.hold(Direction::ToTarget);
    let mut late = TcpStream::connect(("127.0.0.1", proxy.port())).await.expect("the proxy listens");
    send(&mut late, "late").await;
    until_held(&proxy, Direction::ToTarget, 4).await;
    assert!(is_silent(&mut late).await);
    proxy.release(Direction::ToTarget);
    assert_eq!(receive(&mut late, 4).await, "late");
}

#[tokio::test]
async fn end_of_connection_is_held_like_data() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let proxy = Proxy::listen(0, listener.local_addr().expect("bound")).await.expect("a port");
    let caller = TcpStream::connect(("127.0.0.1", proxy.port())).await.expect("the proxy listens");
    let (mut target, _) = listener.accept().await.expect("through the proxy");
    proxy.hold(Direction::ToTarget);
    drop(caller);
    assert!(is_silent(&mut target).await, "the end is held, too");
    proxy.release(Direction::ToTarget);
    assert!(timeout(TIMEOUT, target.read_u8()).await.expect("the end comes").is_err());
}

#[tokio::test]
async fn reset_ends_open_connections_but_not_later_ones() {
    let (_echo, proxy, mut stream) = proxied_echo().await;
    send(&mut stream, "x").await;
    assert_eq!(receive(&mut stream, 1).await, "x");
    proxy.reset();
    let error = timeout(TIMEOUT, stream.read_u8()).await.expect("it is noticed at once").expect_err("nothing was sent");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(proxy.connections_reset(), 1);
    let mut next = TcpStream::connect(("127.0.0.1", proxy.port())).await.expect("the proxy still listens");
    send(&mut next, "y").await;
    assert_eq!(receive(&mut next, 1).await, "y");
}

#[tokio::test]
async fn proxy_refuses_connections_while_its_target_is_down() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let target = listener.local_addr().expect("bound");
    let proxy = Proxy::listen(0, target).await.expect("a port");
    let mut caller = TcpStream::connect(("127.0.0.1", proxy.port())).await.expect("the proxy listens");
    let (accepted, _) = listener.accept().await.expect("through the proxy");
    drop(listener);
    drop(accepted);
    assert!(timeout(TIMEOUT, caller.read_u8()).await.expect("the end comes").is_err());
    drop(caller);
    let refused = async {
        while TcpStream::connect(("127.0.0.1", proxy.port())).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(TIMEOUT, refused).await.expect("the proxy refuses as its target does");
    let listener = listener::bind(target).expect("the port is free");
    let echo = tokio::spawn(echo(listener));
    let mut back = timeout(TIMEOUT, async {
        loop {
            if let Ok(stream) = TcpStream::connect(("127.0.0.1", proxy.port())).await {
                return stream;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("the proxy takes connections again");
    send(&mut back, "again").await;
    assert_eq!(receive(&mut back, 5).await, "again");
    echo.abort();
}

#[tokio::test]
async fn delayed_data_arrives_late_and_in_order() {
    const DELAY: Duration = Duration::from_millis(50);
    let (_echo, proxy, mut stream) = proxied_echo().await;
    proxy.delay(Direction::ToTarget, DELAY);
    let began = std::time::Instant::now();
    send(&mut stream, "one ").await;
    while proxy.traffic(Direction::ToTarget).delayed == 0 {
        tokio::task::yield_now().await;
    }

    proxy.delay(Direction::ToTarget, Duration::ZERO);
    send(&mut stream, "two").await;
    assert_eq!(receive(&mut stream, 7).await, "one two");
    assert!(began.elapsed() >= DELAY);
}

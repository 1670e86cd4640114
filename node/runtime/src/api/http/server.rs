//! Accepts connections and serves HTTP/1.1 on them.
use crate::security::access::charging_rest;
use axum::{Extension, Router};
use corduroy_log::world::real::ClientListener;
use futures::FutureExt as _;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use std::{pin::pin, time::Duration};
use tokio::task::JoinSet;
use tower::Layer as _;

/// Maximum bytes of the first line and the headers of a request. Anybody can send them, also without a token.
const HEADERS: usize = 16 << 10;
/// Maximum bytes that a connection buffers in each direction.
const BUFFER: usize = 64 << 10;

/// Serves requests until `stop` resolves and those in progress are answered. Closes a connection if the headers of its
/// next request are not complete within `header_timeout`, so also if it is idle. Requests have their
/// [`ClientConnection`](corduroy_log::world::real::ClientConnection) in their extensions.
pub(crate) async fn serve(
    mut listener: ClientListener,
    app: Router,
    header_timeout: Duration,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(header_timeout).max_header_size(HEADERS).max_buf_size(BUFFER);
    let stop = stop.shared();
    let mut connections = JoinSet::new();

    loop {
        let stream = tokio::select! {
            stream = listener.accept() => stream,
            Some(_) = connections.join_next() => continue,
            () = stop.clone() => break,
        };

        let client = stream.connection();
        let app = TowerToHyperService::new(Extension(client.clone()).layer(app.clone()));
        let connection = http.serve_connection(TokioIo::new(stream), app).with_upgrades();
        let stop = stop.clone();
        connections.spawn(async move {
            let mut connection = pin!(connection);
            let charge = |spent| client.meter().into_iter().for_each(|meter| meter.charge(spent));
            // An error is a problem of the client, such as a lost connection.
            tokio::select! {
                _ = charging_rest(connection.as_mut(), charge) => return,
                () = client.closed() => return,
                () = stop => connection.as_mut().graceful_shutdown(),
            }
            let _ = connection.await;
        });
    }

    drop(listener);
    while connections.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::world::real::ClientConnection;
    use corduroy_tls::Protocol;
    use std::future::pending;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    fn unencrypted(listener: TcpListener) -> ClientListener {
        ClientListener::new(listener, Protocol::Http1, None)
    }

    #[tokio::test]
    async fn connection_without_complete_request_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let app = Router::new().fallback(|Extension(connection): Extension<ClientConnection>| async move {
            format!("answer for {:?}", connection.address())
        });
        drop(tokio::spawn(serve(unencrypted(listener), app, Duration::from_millis(100), pending())));
        let complete = "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n";
        // The address is that of this client.
        for (sent, answers) in [("", 0), ("GET / HTTP/1.1\r\nhost:", 0), (complete, 1)] {
            let mut client = TcpStream::connect(address).await.expect("the server listens");
            client.write_all(sent.as_bytes()).await.expect("sent");
            let mut received = String::new();
            let closed = timeout(Duration::from_secs(30), client.read_to_string(&mut received)).await;
            closed.expect("closed by the server").expect("no error");
            assert_eq!(received.matches("answer for Some(127.0.0.1)").count(), answers, "{sent:?}: {received}");
        }
    }

    #[tokio::test]
    async fn too_large_headers_are_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let app = Router::new().fallback(|| async { "an answer" });
        drop(tokio::spawn(serve(unencrypted(listener), app, Duration::from_secs(60), pending())));
        let begin = "GET / HTTP/1.1\r\nhost: localhost\r\ncookie: ";
        // Both have the maximum length, but the headers of the second one go on.
        for (end, status) in [("\r\n\r\n", "HTTP/1.1 200"), ("", "HTTP/1.1 431")] {
            let cookie = "x".repeat(HEADERS - begin.len() - end.len());
            let mut client = TcpStream::connect(address).await.expect("the server listens");
            client.write_all([begin, &cookie, end].concat().as_bytes()).await.expect("sent");
            let mut received = vec![0; status.len()];
            let answer = timeout(Duration::from_secs(30), client.read_exact(&mut received)).await;
            answer.expect("answered in time").expect("no error");
            assert_eq!(String::from_utf8_lossy(&received), status);
        }
    }

    /// The limits for slow clients are those of HTTP/1.1.
    #[tokio::test]
    async fn http2_connection_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        drop(tokio::spawn(serve(unencrypted(listener), Router::new(), Duration::from_secs(60), pending())));
        let mut client = TcpStream::connect(address).await.expect("the server listens");
        // The preface, and empty SETTINGS.
        let sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        client.write_all(sent).await.expect("sent");
        let received = timeout(Duration::from_secs(30), client.read_u8()).await.expect("closed by the server");
        received.expect_err("a server of HTTP/2 sends its SETTINGS");
    }

    #[tokio::test]
    async fn client_that_takes_nothing_of_a_stream_is_disconnected() {
        use axum::body::{Body, Bytes};
        use corduroy_log::world::real::ConnectionLimits;
        use futures::stream;
        use std::{convert::Infallible, sync::Arc};
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let limits = ConnectionLimits { write_timeout: Duration::from_millis(100), ..ConnectionLimits::default() };
        let arrived = Arc::new(tokio::sync::Notify::new());
        let stop = arrived.clone().notified_owned();
        let app = Router::new().fallback(move || {
            arrived.notify_one();
            async { Body::from_stream(stream::repeat(Ok::<_, Infallible>(Bytes::from_static(&[0; 1 << 16])))) }
        });
        let listener = ClientListener::with_limits(listener, Protocol::Http1, None, limits);
        let server = tokio::spawn(serve(listener, app, Duration::from_secs(60), stop));
        let mut client = TcpStream::connect(address).await.expect("the server listens");
        client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("sent");
        // After `stop`, the server ends only if no connection is left, and the response has no end.
        timeout(Duration::from_secs(60), server).await.expect("the connection is closed").expect("no panic");
    }

    #[tokio::test]
    async fn request_in_progress_is_answered_during_shutdown() {
        use tokio::sync::{Notify, oneshot};
        static ARRIVED: Notify = Notify::const_new();
        static DONE: Notify = Notify::const_new();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let app = Router::new().fallback(|| async {
            ARRIVED.notify_one();
            DONE.notified().await;
            "the whole answer"
        });
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = stopped.map(drop);
        let server = tokio::spawn(serve(unencrypted(listener), app, Duration::from_secs(60), stopped));
        let mut client = TcpStream::connect(address).await.expect("the server listens");
        client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("sent");
        ARRIVED.notified().await;

        stop.send(()).expect("the server waits for it");
        while TcpStream::connect(address).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!server.is_finished(), "a request is in progress");
        DONE.notify_one();
        let mut received = String::new();
        let closed = timeout(Duration::from_secs(30), client.read_to_string(&mut received)).await;
        closed.expect("closed by the server").expect("no error");
        assert!(received.starts_with("HTTP/1.1 200") && received.ends_with("\r\n\r\nthe whole answer"), "{received}");
        timeout(Duration::from_secs(30), server).await.expect("it ends").expect("no panic");
    }
}

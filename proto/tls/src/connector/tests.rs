//! Connections over loopback addresses.
use super::*;
use crate::{Addresses, ClusterKey, NodeTls};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn listener() -> (TcpListener, Uri) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let uri = format!("http://{}/orders", listener.local_addr().expect("bound"));
    (listener, uri.parse().expect("a URI"))
}

fn client(key: &ClusterKey) -> ClientTls {
    ClientTls::new(&key.credentials(Addresses::default())).expect("valid credentials")
}

#[tokio::test]
async fn connector_encrypts_if_it_has_tls() {
    let key = ClusterKey::generate([7; 16]);
    let node = NodeTls::new(&key, 1, &[]).expect("a valid key");
    for encrypted in [true, false] {
        let (listener, uri) = listener().await;
        let mut connector = Connector::new(encrypted.then(|| client(&key)), Protocol::Http1, TIMEOUT);
        let answer = async {
            let (mut stream, _) = listener.accept().await?;
            if encrypted {
                let mut stream = node.accept_client(stream, Protocol::Http1).await?;
                stream.write_all(b"hello").await?;
                stream.shutdown().await
            } else {
                stream.write_all(b"hello").await
            }
        };
        let ask = async {
            let mut text = String::new();
            connector.call(uri).await?.into_inner().read_to_string(&mut text).await?;
            io::Result::Ok(text)
        };
        let (answered, text) = tokio::join!(answer, ask);
        answered.expect("the client reads it");
        assert_eq!(text.expect("the node answers"), "hello", "encrypted: {encrypted}");
    }
}

#[tokio::test]
async fn error_names_address_and_reason() {
    let (listener, uri) = listener().await;
    let address = uri.authority().expect("it has an address").to_string();
    let connect = |timeout| {
        let tls = client(&ClusterKey::generate([7; 16]));
        Connector::new(Some(tls), Protocol::Grpc, timeout).call(uri.clone())
    };

    // Nobody accepts the connection.
    let error = connect(Duration::from_millis(20)).await.expect_err("no handshake");
    assert_eq!(error.to_string(), format!("{address}: no response within 20ms"));
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    drop(listener.accept().await);

    let other = NodeTls::new(&ClusterKey::generate([8; 16]), 1, &[]).expect("a valid key");
    let accept = async { other.accept_client(listener.accept().await?.0, Protocol::Grpc).await };
    let (connected, accepted) = tokio::join!(connect(TIMEOUT), accept);
    let error = connected.expect_err("a node of another cluster");
    assert_eq!(
        error.to_string(),
        format!("{address}: the credentials are for another cluster. After a restore, create new ones")
    );
    assert!(accepted.is_err());
}

#[tokio::test]
async fn refused_handshake_is_repeated_only_after_a_pause() {
    let (listener, uri) = listener().await;
    let mut connector = Connector::new(Some(client(&ClusterKey::generate([7; 16]))), Protocol::Grpc, TIMEOUT);
    let other = NodeTls::new(&ClusterKey::generate([8; 16]), 1, &[]).expect("a valid key");
    let began = Instant::now();
    let refuse_twice = async {
        for _ in 0..2 {
            let (stream, _) = listener.accept().await.expect("a connection");
            assert!(other.accept_client(stream, Protocol::Grpc).await.is_err());
        }
    };
    let retry = async {
        loop {
            let error = connector.call(uri.clone()).await.expect_err("a node of another cluster");
            assert!(error.to_string().contains("another cluster"), "{error}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        () = refuse_twice => assert!(began.elapsed() >= REFUSAL_PAUSE),
        () = retry => {}
    }
}

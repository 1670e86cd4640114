//! Tries the ports for clients. A node cannot see a firewall in front of them, and `status` itself uses only the admin port.
use corduroy_runtime::status::ClientPort;
use futures::future::join_all;
use std::time::Duration;
use tokio::{net::TcpStream, time::timeout};

/// A firewall that drops packets delays `status` by this time, once for all ports.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The ports that accept no TCP connection from this machine, in the same order.
pub(super) async fn unreachable(ports: Vec<ClientPort>) -> Vec<ClientPort> {
    join_all(ports.into_iter().map(if_unreachable)).await.into_iter().flatten().collect()
}

async fn if_unreachable(port: ClientPort) -> Option<ClientPort> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(port.address.as_str())).await;
    (!matches!(connected, Ok(Ok(_)))).then_some(port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn only_ports_that_accept_no_connection_are_unreachable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let open = ClientPort { node: 1, protocol: "HTTP", address };
        // Nothing can listen on port 0.
        let closed = ClientPort { address: "127.0.0.1:0".into(), ..open.clone() };

        assert_eq!(unreachable(vec![open, closed.clone()]).await, [closed]);
    }
}

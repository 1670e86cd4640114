//! Nodes with real files, sockets and time inside a test process. `corduroy_node::testing::Cluster` starts whole clusters
//! of them.
use crate::{
    config::Config,
    limits::{Limits, Timing},
};
use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};

/// First port to use. It is below the range of ports for outgoing connections, so that a restarted node finds its port
/// free.
const FIRST_PORT: u16 = 10_000;
/// Number of ports to choose from, beginning with the first one.
const PORT_COUNT: u16 = 20_000;

/// Adjusts a configuration for tests: small files and short election timeouts.
pub fn quick_config(config: Config) -> Config {
    let ms = Duration::from_millis;
    let limits = Limits { segment_bytes: 16 << 20, reserve_bytes: 1 << 20, ..config.limits };
    let timing = Timing { heartbeat: ms(40), election_min: ms(150), election_max: ms(250), ..config.timing };
    Config { limits, timing, ..config }
}

/// A free port on loopback. This process never returns the same port twice, and other processes start at other ports.
///
/// # Errors
/// When no port is free.
pub fn free_port() -> io::Result<SocketAddr> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let start = u64::from(std::process::id()) * 613;
    for _ in 0..PORT_COUNT {
        let taken = u64::from(TAKEN.fetch_add(1, Ordering::Relaxed));
        let port = u64::from(FIRST_PORT) + (start + taken) % u64::from(PORT_COUNT);
        let address = SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).expect("below 30000")));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err(io::Error::other("no free port from 10000 to 29999"))
}

/// Opens the logs of the nodes 1 to n in a directory, for the tests of this crate that need real threads.
#[cfg(test)]
pub(crate) async fn open_logs(dir: &std::path::Path, nodes: u64) -> Vec<crate::Log> {
    use crate::{ClusterId, Env, Log, NodeAddress};
    let address = |id| NodeAddress::new(id, free_port().expect("a free port").to_string());
    let addresses: Vec<_> = (1..=nodes).map(address).collect();
    let start = async |node: u64| {
        let config = Config::new(dir.join(node.to_string()), ClusterId([7; 16]), node, addresses.clone());
        let log = Log::open(quick_config(config), Env::real()).await.expect("it opens");
        tokio::time::timeout(Duration::from_secs(60), log.ready()).await.expect("it is ready within a minute");
        log
    };
    futures::future::join_all((1..=nodes).map(start)).await
}

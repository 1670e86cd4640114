//! Nodes with real files, sockets and time inside a test process. `corduroy_node::testing::Cluster` starts whole clusters
//! of them.
use crate::{
    config::Config,
    id::NodeId,
    limits::{Limits, Timing},
    partition::Partition,
};
use openraft::metrics::MetricsRecorder;
use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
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

/// Disturbs the Raft group of a replica, for the tests of this crate that need real threads.
#[doc(hidden)]
pub struct RaftHooks<'a>(pub &'a Partition);

impl RaftHooks<'_> {
    pub async fn panic(&self) {
        let panicked = self.0.raft().with_raft_state::<_, ()>(|_| panic!("a defect of the group")).await;
        panicked.expect_err("the group has panicked");
    }

    pub async fn set_metrics_recorder(&self, recorder: Arc<dyn MetricsRecorder>) {
        self.0.raft().set_metrics_recorder(Some(recorder)).await.expect("its group runs");
    }

    pub async fn transfer_leadership(&self, to: NodeId) {
        self.0.transfer_leadership(to).await;
    }

    pub fn send_heartbeat(&self) {
        self.0.send_heartbeat();
    }
}

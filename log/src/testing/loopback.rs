//! Nodes with real files, sockets and time inside a test process. `corduroy_runtime::testing::LocalCluster` starts whole clusters
//! of them.
use crate::{config::Config, id::NodeId, limits::Limits, partition::Partition, world::real::reserve_ports};
use openraft::metrics::MetricsRecorder;
use std::{io, net::SocketAddr, sync::Arc};

/// Adjusts a configuration for tests: small files. Timeouts stay as they are, because shorter ones end leaderships on a busy
/// machine.
pub fn quick_config(config: Config) -> Config {
    let limits = Limits { segment_bytes: 16 << 20, reserve_bytes: 1 << 20, ..config.limits };
    Config { limits, ..config }
}

/// A free port on loopback, [reserved](reserve_ports) until this process ends.
///
/// # Errors
/// When no port is free.
pub fn free_port() -> io::Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], reserve_ports(1)?)))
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

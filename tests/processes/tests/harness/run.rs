//! A run: a cluster under load, a sequence of faults, and a check of the recorded history.
use super::{Cluster, FaultLog, Load, PassCriteria};
use corduroy_tests::checker::{Progress, Report};

/// Records per partition that must be acknowledged before, during and after a fault.
const PROGRESS: u64 = 100;

/// A cluster with the test topic and a running load.
pub struct Run {
    /// The cluster under test.
    pub cluster: Cluster,
    /// Clients that append and read.
    pub load: Load,
    /// Faults injected so far.
    pub faults: FaultLog,
    partitions: u32,
}

impl Run {
    /// Starts the nodes that are not running, creates the topic, and waits for the first acknowledged records.
    pub async fn start(mut cluster: Cluster, partitions: u32) -> Self {
        cluster.start_all();
        cluster.create_topic(partitions).await;
        let load = Load::start(&cluster, partitions).await;
        let run = Run { cluster, load, faults: FaultLog::default(), partitions };
        run.wait_for_progress().await;
        run
    }

    /// Waits until 100 more records of every partition are acknowledged.
    pub async fn wait_for_progress(&self) {
        self.load.wait_acknowledged(PROGRESS, &self.cluster).await;
    }

    /// Node id of the leader of partition 0, once every partition has a leader.
    pub async fn leader(&self) -> u64 {
        self.cluster.leaders(self.partitions).await[0]
    }

    /// Records the start of a fault. Call `faults.mark_fired()` once its effect was observed.
    pub fn begin_fault(&mut self, name: &str, progress: Progress) {
        self.faults.begin(name, progress, &self.load.recorder);
    }

    /// Records the end of the last fault.
    pub fn end_fault(&mut self) {
        self.faults.end(&self.load.recorder);
    }

    /// Waits for progress after the last fault, stops the cluster, and checks the history.
    ///
    /// # Panics
    /// As [`PassCriteria::check`].
    pub async fn check(self) -> Report {
        self.wait_for_progress().await;
        let Run { cluster, load, faults, partitions } = self;
        let acked = u64::from(partitions) * PROGRESS * 2;
        PassCriteria { partitions, acked, faults }.check(load, cluster).await
    }
}

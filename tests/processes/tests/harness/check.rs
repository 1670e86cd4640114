//! The end of a run: wait until the replicas are equal, stop the nodes, dump their records, and run the checker.
use super::{Cluster, Load, Recorder, dump};
use corduroy_tests::checker::{Expectation, Fault, History, Moment, Progress, Report, check};
use std::{collections::BTreeSet, path::PathBuf};

/// The faults injected during a run, with their times.
#[derive(Debug, Default)]
pub struct FaultLog {
    faults: Vec<Fault>,
}

impl FaultLog {
    /// Records the start of a fault. The checker refuses a run with a fault for which [`FaultLog::mark_fired`] was not
    /// called.
    pub fn begin(&mut self, name: &str, progress: Progress, recorder: &Recorder) {
        let start = recorder.now();
        self.faults.push(Fault { name: name.into(), start, end: Moment(u64::MAX), fired: false, progress });
    }

    /// Records that the last fault had its effect.
    pub fn mark_fired(&mut self) {
        self.faults.last_mut().expect("a fault has begun").fired = true;
    }

    /// Records the end of the last fault.
    pub fn end(&mut self, recorder: &Recorder) {
        self.faults.last_mut().expect("a fault has begun").end = recorder.now();
    }
}

/// What a run must have achieved to pass, besides a history without violations.
pub struct PassCriteria {
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Minimum number of acknowledged records, over all partitions.
    pub acked: u64,
    /// Faults that must have fired.
    pub faults: FaultLog,
}

impl PassCriteria {
    /// Stops the load, waits until all replicas have the same end offset, shuts the nodes down, dumps every replica and
    /// runs the checker. Every running node must have all partitions.
    ///
    /// # Panics
    /// If the checker reports a violation. The message names the file to which the history was written.
    pub async fn check(self, mut load: Load, mut cluster: Cluster) -> Report {
        load.stop().await;
        settle(&cluster, self.partitions).await;
        let running: Vec<u64> = cluster.nodes.iter().filter(|node| node.is_running()).map(|node| node.id).collect();
        cluster.shut_down();
        let mut history = load.recorder.take();
        for node in cluster.nodes.iter().filter(|node| running.contains(&node.id)) {
            history.replicas.extend((0..self.partitions).map(|partition| dump(node, partition)));
        }
        let expected = Expectation {
            acked: self.acked,
            reads: u64::from(self.partitions) * 3,
            partitions: self.partitions as usize,
            replicas: running.len(),
            percent_acked_outside_faults: 90,
            faults: self.faults.faults,
        };
        let report = check(&history, expected).expect("the load records a valid history");
        println!("{report}");
        if !report.is_clean() {
            let kept = keep(&history);
            panic!("{report}\nthe history is in {}\n{}", kept.display(), cluster.logs());
        }
        report
    }
}

/// Waits until all running nodes have applied the same number of records of each partition.
pub async fn settle(cluster: &Cluster, partitions: u32) {
    let running = cluster.nodes.iter().filter(|node| node.is_running()).count();
    let equal_ends = async || {
        let ends = cluster.end_offsets().await.map_err(|error| error.to_string())?;
        let of = |partition| ends.iter().filter(move |end| end.1 == partition);
        let equal = |partition| of(partition).map(|end| end.2).collect::<BTreeSet<u64>>().len() == 1;
        let all_equal = (0..partitions).all(|p| of(p).count() == running && equal(p));
        if all_equal { Ok(()) } else { Err(format!("{ends:?}")) }
    };
    cluster.wait_until("the replicas to have equal end offsets", equal_ends).await;
}

/// Writes the history to a file in the target directory, and returns its path.
fn keep(history: &History) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("history-{}.json", std::process::id()));
    let text = serde_json::to_string(history).expect("plain data");
    std::fs::write(&path, text).expect("the target directory is writable");
    path
}

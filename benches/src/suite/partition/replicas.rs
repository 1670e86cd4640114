//! The check at the end: every acknowledged record must be on every replica once, at its offset.
use super::ledger::Ledger;
use crate::suite::{
    cluster::Cluster,
    record_check::{RecordErrors, check_records},
    targets::{Target, read_back},
};
use corduroy::cli::Failure;
use corduroy_client::Admin;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum time until all replicas have the same end offsets.
const AGREE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two comparisons of the end offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of the check, over all replicas.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReplicaCheck {
    /// Number of replicas that were read.
    pub(super) replicas: u64,
    /// Number of records that were read from them.
    pub(super) records: u64,
    /// Number of targets whose replicas have different records.
    pub(super) differing: u64,
    #[serde(flatten)]
    pub(super) errors: RecordErrors,
}

impl ReplicaCheck {
    pub(super) fn is_clean(&self) -> bool {
        self.errors.is_clean() && self.differing == 0
    }

    /// Checks all replicas of one target.
    fn add(&mut self, ledger: &Ledger, target: u32, replicas: &[Vec<Option<u64>>]) {
        let expected = ledger.expected(target);
        for found in replicas {
            self.replicas += 1;
            self.records += found.len() as u64;
            self.errors.add(&check_records(&expected, found));
        }
        if replicas.windows(2).any(|pair| pair[0] != pair[1]) {
            self.differing += 1;
        }
    }
}

/// Waits until all replicas have the same end offsets, and checks their records.
pub(super) async fn check(cluster: &mut Cluster, targets: &[Target], ledger: &Ledger) -> Result<ReplicaCheck, Failure> {
    wait_for_agreement(cluster, targets).await?;
    let client = cluster.client(8 << 20).await?;
    let nodes: Vec<String> = cluster.ids().into_iter().map(|id| cluster.node(id).grpc()).collect();
    let reading = async {
        let mut checked = ReplicaCheck::default();
        for target in targets {
            let all = nodes.iter().map(|node| read_back(&client, target, Some(node.clone())));
            let replicas = futures::future::try_join_all(all).await?;
            checked.add(ledger, target.number, &replicas);
        }
        Ok(checked)
    };
    cluster.while_healthy(reading).await
}

/// Resolves when all nodes are ready and had the same end offsets in two consecutive comparisons.
async fn wait_for_agreement(cluster: &mut Cluster, targets: &[Target]) -> Result<(), Failure> {
    let admin = cluster.admin()?;
    let nodes: Vec<String> = cluster.ids().into_iter().map(|id| cluster.node(id).admin()).collect();
    let agreement = async {
        let mut before = None;
        loop {
            let now = common_ends(&admin, &nodes, targets).await;
            if now.is_some() && now == before {
                return Ok(());
            }
            before = now;
            sleep(POLL_INTERVAL).await;
        }
    };
    let agreement = async {
        let late =
            || Failure::refused(format!("{AGREE_TIMEOUT:?} after the load, the replicas have different end offsets"));
        timeout(AGREE_TIMEOUT, agreement).await.unwrap_or_else(|_| Err(late()))
    };
    cluster.while_healthy(agreement).await
}

/// Returns the end offset of each target, if every node is ready and reports the same offsets.
async fn common_ends(admin: &Admin, nodes: &[String], targets: &[Target]) -> Option<Vec<u64>> {
    let mut common = None;
    for node in nodes {
        let status = admin.node_status(node).await.ok().filter(|status| status.ready)?;
        let end = |target: &Target| {
            let mut all = status.partitions.iter();
            all.find(|p| p.topic == target.topic && p.partition == target.partition).map(|p| p.end_offset)
        };
        let ends: Option<Vec<u64>> = targets.iter().map(end).collect();
        if *common.get_or_insert(ends.clone()?) != ends? {
            return None;
        }
    }
    common
}

#[cfg(test)]
mod tests {
    use super::{super::ledger::Outcome, *};
    use std::time::Instant;

    /// One target and requests with one record: 0 and 1 are acknowledged, the outcome of 2 is unknown.
    fn ledger() -> Ledger {
        let ledger = Ledger::new(1, 1);
        let now = Instant::now();
        for (number, outcome) in [(0, Outcome::Acked(0)), (1, Outcome::Acked(1)), (2, Outcome::Unknown)] {
            ledger.begin(now);
            ledger.settle(number, outcome);
        }
        ledger
    }

    fn checked(replicas: &[&[u64]]) -> ReplicaCheck {
        let replicas: Vec<Vec<Option<u64>>> =
            replicas.iter().map(|numbers| numbers.iter().copied().map(Some).collect()).collect();
        let mut checked = ReplicaCheck::default();
        checked.add(&ledger(), 0, &replicas);
        checked
    }

    #[test]
    fn equal_replicas_with_all_acknowledged_records_are_clean() {
        assert!(checked(&[&[0, 1], &[0, 1], &[0, 1]]).is_clean());
        let with_unknown = checked(&[&[0, 1, 2], &[0, 1, 2]]);
        assert!(with_unknown.is_clean());
        assert_eq!((with_unknown.replicas, with_unknown.records), (2, 6));
    }

    #[test]
    fn record_missing_on_one_replica_is_counted_as_lost() {
        let one = checked(&[&[0, 1], &[0], &[0, 1]]);
        assert_eq!((one.errors.lost, one.differing), (1, 1));
        assert!(!one.is_clean());
        let all = checked(&[&[0], &[0]]);
        assert_eq!((all.errors.lost, all.differing), (2, 0));
        assert!(!all.is_clean());
    }

    #[test]
    fn replicas_that_differ_in_a_record_with_unknown_outcome_are_not_clean() {
        assert!(!checked(&[&[0, 1, 2], &[0, 1]]).is_clean());
    }
}

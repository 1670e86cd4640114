//! The leaders of the targets.
use super::{cluster::Cluster, targets::Target};
use corduroy::cli::Failure;
use corduroy_client::{Admin, ClusterStatus};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// Maximum number of status requests until each target has a leader, and the pause between them.
const ATTEMPTS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of topics to create until one has a suitable leader.
const TOPICS: u32 = 32;

/// The targets that each node leads, by node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leaders(BTreeMap<u64, Vec<u32>>);

impl Leaders {
    /// Waits until every target has a leader.
    pub(super) async fn find(admin: &Admin, targets: &[Target]) -> Result<Self, Failure> {
        for _ in 0..ATTEMPTS {
            if let Some(leaders) = Leaders::of_status(&admin.cluster().await?, targets) {
                return Ok(leaders);
            }
            sleep(PAUSE).await;
        }
        Err(Failure::refused(format!("a partition still has no leader after {ATTEMPTS} status requests")))
    }

    /// Returns `None` if a target has no leader.
    pub(super) fn of_status(status: &ClusterStatus, targets: &[Target]) -> Option<Self> {
        let mut leaders = Leaders::default();
        for target in targets {
            let mut views = status.partitions.iter();
            let view = views.find(|view| view.topic == target.topic && view.partition == target.partition)?;
            leaders.0.entry(view.leader?).or_default().push(target.number);
        }
        Some(leaders)
    }

    /// Returns the node that leads most targets.
    pub(super) fn busiest_node(&self) -> Result<u64, Failure> {
        let busiest_node = self.0.iter().max_by_key(|(_, targets)| targets.len());
        busiest_node.map(|(node, _)| *node).ok_or_else(|| Failure::refused("no partition has a leader"))
    }

    /// Returns the numbers of the targets that a node leads.
    pub(super) fn led_by(&self, node: u64) -> Vec<u32> {
        self.0.get(&node).cloned().unwrap_or_default()
    }
}

/// Creates a topic with one partition whose leader satisfies `wanted`. Returns the name of the topic.
pub(super) async fn create_topic_led_by(
    cluster: &Cluster,
    name: &str,
    replication: u32,
    wanted: impl Fn(u64) -> bool,
) -> Result<String, Failure> {
    let admin = cluster.admin()?;
    for number in 0..TOPICS {
        let topic = format!("{name}-{number}");
        admin.create_topic(&topic, 1, Some(replication)).await?;
        let target = Target { number: 0, topic: topic.clone(), partition: 0 };
        if wanted(Leaders::find(&admin, &[target]).await?.busiest_node()?) {
            return Ok(topic);
        }
        admin.delete_topic(&topic).await?;
    }
    Err(Failure::refused(format!("created {TOPICS} topics, but none has its leader on a suitable node")))
}

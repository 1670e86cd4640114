//! Gives the topics of services a small retention. So listeners read, and replicas move, while old events are deleted.
use super::{Load, run::Run, tally::Event};
use corduroy_log::{Config, Log, Retention, testing::Probe};

const RETENTION: Retention = Retention { bytes: Some(20_000), age: None };

/// Makes the segments small, because a log is purged only if that frees one.
pub(super) fn adjust(config: &mut Config) {
    let limits = &mut config.limits;
    (limits.segment_bytes, limits.batch_bytes, limits.record_bytes) = (512 << 10, 256 << 10, 64 << 10);
}

/// Sets the retention, except for topics whose events the checks of webhooks need.
pub(super) async fn set(run: &Run, loads: &[Load]) -> Result<(), String> {
    let topics = loads.iter().filter(|load| **load != Load::Campaigns).flat_map(|load| load.topics());
    for (topic, _) in topics.filter(|(topic, _)| *topic != "order" || !loads.contains(&Load::Campaigns)) {
        let set = run.shop.logs().on(1, async move |log: Log| log.set_retention(topic, RETENTION).await);
        set.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Counts the replicas of services that were trimmed, and those that were purged.
pub(super) fn count(run: &Run) {
    let logs = run.shop.logs();
    let replicas = logs.running().into_iter().filter_map(|node| logs.log(node)).flat_map(|log| log.partitions());
    for replica in replicas.filter(|replica| replica.info().topic != corduroy_log::CLUSTER_TOPIC) {
        run.record_many(Event::Trimmed, u64::from(replica.info().start > 0));
        run.record_many(Event::Purged, u64::from(Probe::new(replica).purged().is_some()));
    }
}

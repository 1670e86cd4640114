//! Writes a full backup: a copy of each partition from its beginning, after which older increments are not needed.
//!
//! It is copied from the cluster, and nothing is merged in the store. It shares the chunks of the previous one where that is worth it, so
//! each chunk has only one partition.
use super::{
    BackupError,
    copy::{BackupSource, ChunkWriter, CopyResult, LogCopier, Names, TIMEOUT, empty_copy, size_of},
    objects::{FULL, KEYS, Objects},
};
use corduroy_proto::{
    Timestamp,
    v1::{self as pb, LogCopy},
};
use prost::Message as _;
use std::time::Duration;

/// Older chunks are not shared. So deleted records and damaged objects leave the backup.
const MAX_SHARED_AGE: Duration = Duration::from_hours(30 * 24);

/// What a full backup copies.
pub(super) struct FullPlan {
    /// The number of the increment that has announced it.
    pub number: u64,
    /// Ends that were read after that increment was stored.
    pub ends: pb::ClusterEnds,
    /// The full backup whose chunks it may share.
    pub previous: Option<pb::FullBackup>,
}

/// A full backup that is stored, but that no increment names yet.
pub(super) struct WrittenFull {
    pub summary: pb::FullBackup,
    pub logs: Vec<LogCopy>,
    /// The size of the blocks that it does not share.
    pub new_bytes: u64,
}

/// A partition that has a failure in the plan's ends gets an empty, partial copy.
pub(super) async fn write_full(
    source: &dyn BackupSource,
    objects: &Objects,
    FullPlan { number, ends, previous }: FullPlan,
) -> Result<WrittenFull, BackupError> {
    let names = Names(&ends.topics);
    let shared = shared_logs(objects, previous).await?;

    let mut logs = Vec::new();
    let mut new_bytes = 0;
    for pb::LogEnd { partition, replica, failure, .. } in &ends.logs {
        let empty = empty_copy(*partition, ends.began);
        let Some(end) = replica.as_ref().filter(|_| failure.is_empty()) else {
            logs.push(LogCopy { is_partial: true, ..empty });
            continue;
        };

        // A shared chunk of keys would keep those of people who have been forgotten since.
        let has_keys = names.has_keys(*partition);
        let before = shared.iter().find(|copy| copy.partition == *partition && !has_keys);
        let before = before.filter(|copy| is_worth_sharing(copy, end, Timestamp(ends.began))).cloned();

        let mut chunks = ChunkWriter::new(objects, if has_keys { KEYS } else { FULL }, number);
        match LogCopier::new(source, &mut chunks, before.unwrap_or(empty), ends.began).run(end, TIMEOUT).await? {
            CopyResult::Copied(copy) | CopyResult::Rebased(copy) => logs.push(copy),
            // If the partition still exists, the next increment copies it.
            CopyResult::Gone => continue,
            CopyResult::Unavailable(reason) => {
                return Err(BackupError::Unavailable { partition: names.partition(*partition), reason });
            }
        }
        chunks.flush().await?;
        new_bytes += chunks.bytes;
    }

    let manifest = pb::BackupManifest { logs };
    let summary = pb::FullBackup {
        number,
        manifest: objects.new_name(FULL, number),
        began: ends.began,
        bytes: size_of(&manifest.logs),
        key_id: objects.key_id(),
        key_starts: manifest
            .logs
            .iter()
            .filter(|log| names.has_keys(log.partition))
            .map(|log| log.first_offset)
            .collect(),
        ..pb::FullBackup::default()
    };
    objects.create(&summary.manifest, manifest.encode_to_vec()).await?;
    Ok(WrittenFull { summary, logs: manifest.logs, new_bytes })
}

/// The logs of the previous full backup. None if it has another key, or is damaged.
async fn shared_logs(objects: &Objects, previous: Option<pb::FullBackup>) -> Result<Vec<LogCopy>, BackupError> {
    let Some(previous) = previous.filter(|previous| previous.key_id == objects.key_id()) else { return Ok(Vec::new()) };
    match objects.read::<pb::BackupManifest>(&previous.manifest).await {
        Err(error) if error.is_damage() => Ok(Vec::new()),
        manifest => Ok(manifest?.logs),
    }
}

/// Whether a copy is recent, and the cluster still has half of its entries.
fn is_worth_sharing(copy: &LogCopy, end: &pb::ReplicaEnd, now: Timestamp) -> bool {
    !copy.is_partial && now < Timestamp(copy.began) + MAX_SHARED_AGE && end.first <= copy.first.midpoint(copy.next)
}

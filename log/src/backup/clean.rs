//! Deletes the objects that no restore point needs, and finds out whether those of the newest one still exist.
//!
//! **Invariant**: cleaning depends only on the newest increment in the store, and deletes nothing with a higher number. So any writer may
//! clean at any time, also one that has been replaced.
use super::{
    BackupError,
    objects::{CHUNKS, CONCURRENT_REQUESTS, FULL, INCREMENTS, KEYS, ListedObject, Objects, increment_name},
};
use corduroy_proto::v1 as pb;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeSet;

/// The result of cleaning.
pub(super) enum Cleaned {
    /// The newest restore point has its objects. The keys in the store begin at these offsets. Empty if that is unknown.
    Intact { key_starts: Vec<u64> },
    /// The newest restore point lacks an object, so only a new full backup helps. Nothing was deleted.
    Broken(BackupError),
}

pub(super) async fn clean(objects: &Objects) -> Result<Cleaned, BackupError> {
    let increments = objects.list(INCREMENTS).await?;
    let Some(newest) = increments.iter().rfind(|object| object.is_increment()) else {
        return Ok(Cleaned::Broken(BackupError::Missing(objects.url(INCREMENTS))));
    };
    let newest = objects.increment(newest.number).await?;
    let listing = Listing {
        increments,
        chunks: objects.list(CHUNKS).await?,
        full: objects.list(FULL).await?,
        keys: objects.list(KEYS).await?,
    };

    let of_last = match find_objects(objects, &newest, &listing).await {
        Err(error) if error.is_damage() => return Ok(Cleaned::Broken(error)),
        found => found?,
    };

    // Every restore takes its keys from the last full backup and the increments after it.
    let last = newest.fulls.last().map_or(0, |full| full.number);
    delete(objects, listing.keys, |object| object.number <= last && !of_last.contains(&object.name)).await?;

    let oldest = newest.fulls.first().map_or(0, |full| full.number);
    delete(objects, listing.increments, |object| object.number <= oldest).await?;
    delete(objects, listing.chunks, |object| object.number <= oldest).await?;

    // A full backup shares chunks only with the one before it. So the oldest one names all chunks of expired ones that are still needed.
    let of_oldest = match newest.fulls.first() {
        Some(full) if full.number != last => objects_of(objects, full).await?,
        _ => of_last,
    };
    let is_kept = |number| number == newest.full_in_progress || newest.fulls.iter().any(|full| full.number == number);
    let is_garbage = |object: &ListedObject| object.number <= newest.number && !is_kept(object.number);
    delete(objects, listing.full, |object| is_garbage(object) && !of_oldest.contains(&object.name)).await?;

    let key_starts = newest.fulls.last().map(|full| full.key_starts.clone()).unwrap_or_default();
    let is_known = !key_starts.is_empty() && !has_foreign_keys(objects).await?;
    Ok(Cleaned::Intact { key_starts: if is_known { key_starts } else { Vec::new() } })
}

/// Whether another cluster has keys in the repository. If this one was restored from it, these include the keys of forgotten people.
async fn has_foreign_keys(objects: &Objects) -> Result<bool, BackupError> {
    for other in objects.of_each_cluster().await? {
        if other.cluster != objects.cluster && !other.list(KEYS).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The objects in each folder.
struct Listing {
    increments: Vec<ListedObject>,
    chunks: Vec<ListedObject>,
    full: Vec<ListedObject>,
    keys: Vec<ListedObject>,
}

/// Checks that the last full backup and the increments after it exist. Returns the names of the objects of that full backup.
async fn find_objects(
    objects: &Objects,
    newest: &pb::BackupIncrement,
    listing: &Listing,
) -> Result<BTreeSet<String>, BackupError> {
    let Some(full) = newest.fulls.last() else { return Ok(BTreeSet::new()) };
    let names = objects_of(objects, full).await?;

    // Reading all increments for the names of their chunks would cost too much.
    let numbers = full.number + 1..=newest.number;
    let chunks = listing.chunks.iter().chain(&listing.keys).filter(|chunk| numbers.contains(&chunk.number));
    if (chunks.count() as u64) < full.increment_chunks {
        return Err(BackupError::Missing(format!("a chunk of an increment in {}", objects.url(""))));
    }

    let listed = [&listing.increments, &listing.full, &listing.keys].into_iter().flatten();
    let listed: BTreeSet<&str> = listed.map(|object| object.name.as_str()).collect();
    let increments = numbers.map(increment_name);
    let missing = names.iter().cloned().chain(increments).find(|name| !listed.contains(name.as_str()));
    missing.map_or(Ok(names), |name| Err(BackupError::Missing(objects.url(&name))))
}

async fn objects_of(objects: &Objects, full: &pb::FullBackup) -> Result<BTreeSet<String>, BackupError> {
    let manifest: pb::BackupManifest = objects.read(&full.manifest).await?;
    let chunks = manifest.logs.into_iter().flat_map(|log| log.ranges).map(|range| range.chunk);
    Ok(chunks.chain([full.manifest.clone()]).collect())
}

async fn delete(
    objects: &Objects,
    mut listed: Vec<ListedObject>,
    is_garbage: impl Fn(&ListedObject) -> bool,
) -> Result<(), BackupError> {
    listed.retain(is_garbage);
    let requests = stream::iter(listed).map(|object| objects.delete(object.name));
    requests.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
}

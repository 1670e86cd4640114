//! Lists of recently changed aggregates, newest first. Other lists are sorted by key.
//!
//! The last events of each partition tell which aggregates changed. Then their current state is read.
use corduroy_log::Consistency;
use corduroy_node::{
    http::{Call, HttpCall, Problem},
    service::Service,
    streams,
};
use futures::{StreamExt as _, TryStreamExt as _, future, stream};
use std::{cmp::Reverse, collections::HashSet};

/// Events that are read at the end of each partition.
const TAIL: u64 = 250;
/// Maximum number of rows of a reply, and the default.
const MAX: usize = 100;
/// States that are read at a time.
const READS: usize = 16;

/// The aggregates of a service that changed last, newest first. `show` returns `None` for states to leave out, such as
/// aliases.
pub(crate) async fn latest<S: Service, T>(
    request: &HttpCall,
    show: impl Fn(String, S::State) -> Option<T>,
) -> Result<Vec<T>, Problem> {
    let limit = corduroy_node::http::limit(request)?.min(MAX);
    let call = &request.call;
    let tails = (0..call.partitions::<S>()?).map(|partition| recent_changes::<S>(call, partition));
    let mut changes: Vec<Change> = future::try_join_all(tails).await?.into_iter().flatten().collect();
    changes.sort_by_key(|change| Reverse((change.time, change.offset)));
    let mut seen = HashSet::new();
    changes.retain(|change| seen.insert((change.partition, change.key.clone())));
    let states = changes.into_iter().map(|Change { partition, key, .. }| async move {
        let state = call.get_in::<S>(partition, &key).await?;
        Ok::<_, Problem>(state.map(|state| (key, state)))
    });
    let shown = stream::iter(states).buffered(READS).try_filter_map(|found| {
        let shown = found.and_then(|(key, state)| show(key, state));
        future::ready(Ok(shown))
    });
    shown.take(limit).try_collect().await
}

/// An aggregate that an event changed, with the log time and the offset of that event.
struct Change {
    partition: u32,
    key: String,
    time: u64,
    offset: u64,
}

/// The aggregates that the last [`TAIL`] events of a partition changed, oldest first.
async fn recent_changes<S: Service>(call: &Call, partition: u32) -> Result<Vec<Change>, Problem> {
    let log = call.log()?;
    let end = call.end::<S>(partition).await?.offset;
    let failed = |error| Problem::of_read(&error, &format!("{}/{partition}", S::NAME));
    let (start, _) = log.offsets(S::NAME, partition, Consistency::Stale).await.map_err(failed)?;
    let offsets = end.saturating_sub(TAIL).max(start)..end;
    let records = streams::records(log, S::NAME, partition, offsets, usize::MAX).await.map_err(failed)?;
    let mut changes = Vec::new();
    for record in records {
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        let Ok(event) = S::read_event(&record.value) else { continue };
        let time = record.time.0;
        let offset = record.offset;
        let keys = S::concerns(&key, &event).into_iter();
        changes.extend(keys.map(|key| Change { partition, key: key.to_owned(), time, offset }));
    }
    Ok(changes)
}

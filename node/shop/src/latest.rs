//! Lists of recently changed aggregates (orders, items, users and so on), newest first. Other lists are sorted by key.
//!
//! The last events of each partition tell which aggregates changed. Then their current state is read.
use corduroy::{
    Caller, Problem, Service,
    axum::http::StatusCode,
    console::{List, PageError, PageRequest, ROWS},
    http::{Endpoint, Paging},
};
use futures::{StreamExt as _, TryStreamExt as _, future, stream};
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};
use std::collections::HashSet;

/// Events that are read at the end of each partition.
const TAIL: u64 = 250;
/// Maximum number of rows of a reply, and the default.
const MAX_ROWS: u32 = 100;
/// States that are read at a time.
const READS: usize = 16;

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the parameter, which `Paging` reads")]
struct LatestQuery {
    /// Maximum number of rows, up to 100.
    #[schemars(range(min = 1, max = i64::MAX))]
    limit: Option<i64>,
}

/// Describes an endpoint that lists rows of the type `T` with [`latest`].
pub(crate) fn describe<T: JsonSchema>(endpoint: Endpoint) -> Endpoint {
    endpoint.query::<LatestQuery>().json::<Vec<T>>(StatusCode::OK, "latest first")
}

/// The aggregates of a service that changed last, newest first. `show` gets a key and a state. It returns `None` for
/// states to leave out, such as aliases.
pub(crate) async fn latest<S: Service, T>(
    service: &Caller<S>,
    paging: &Paging,
    show: impl Fn(String, S::State) -> Option<T>,
) -> Result<Vec<T>, Problem> {
    let mut changed = Vec::new();
    for event in service.latest_events(TAIL).await? {
        changed.extend(S::concerns(&event.key, &event.data).into_iter().map(|key| (event.partition, key.to_owned())));
    }
    let mut seen = HashSet::new();
    changed.retain(|aggregate| seen.insert(aggregate.clone()));

    let states = changed.into_iter().map(|(partition, key)| async move {
        let state = service.in_partition(partition).get(&key).await?;
        Ok::<_, Problem>(state.map(|state| (key, state)))
    });
    let shown = stream::iter(states).buffered(READS);
    let shown = shown.try_filter_map(|found| future::ok(found.and_then(|(key, state)| show(key, state))));
    shown.take(paging.limit().min(MAX_ROWS) as usize).try_collect().await
}

/// The offsets that a partition keeps. `None`: it does not answer.
#[derive(Deserialize)]
struct KeptOffsets {
    start: Option<u64>,
    end: Option<u64>,
}

/// Reads such a list from `route`, for a page of the console. The page says so if the list has room, and still may lack rows.
pub(crate) async fn for_page<T: DeserializeOwned>(
    request: &PageRequest,
    service: &str,
    route: &str,
) -> Result<List<T>, PageError> {
    let list = request.list(&format!("{route}?limit={ROWS}")).await?;
    if list.rows.len() < ROWS {
        let partitions = request.get::<Vec<KeptOffsets>>(&format!("/_corduroy/topics/{service}/partitions")).await;
        if let Some(cause) = why_incomplete(&partitions.unwrap_or_default()) {
            request.add_notice(format!("This list may be incomplete: {cause}. The page States has all of {service}."));
        }
    }
    Ok(list)
}

/// `None`: [`latest`] reads all events that these partitions ever had.
fn why_incomplete(partitions: &[KeptOffsets]) -> Option<&'static str> {
    if partitions.iter().any(|kept| kept.start > Some(0)) {
        Some("it is made from the latest events, and a retention has deleted events")
    } else if partitions.iter().any(|kept| kept.end > Some(TAIL)) {
        Some("it is made from the latest events only")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_incomplete_if_events_are_deleted_or_not_read() {
        let cause = |start, end| why_incomplete(&[KeptOffsets { start: Some(start), end: Some(end) }]);
        assert_eq!(cause(0, TAIL), None);
        assert!(cause(0, TAIL + 1).is_some_and(|cause| !cause.contains("retention")));
        assert!(cause(5, 7).is_some_and(|cause| cause.contains("retention")));
    }
}

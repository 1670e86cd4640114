//! Answers a query by a secondary index on this node. The *view*, which stores the index, supplies the keys of aggregates. It may be
//! outdated, so each aggregate is read from the replica's state and checked again.
use super::response_size::{Fitting, take_fitting};
use crate::{
    engine::{leader::LeaderMessage, replica::Replica},
    service::key_of_entry,
};
use corduroy_log::{Consistency, LogError, Partition};
use corduroy_proto::runtime as pb;

/// Looks up entries in the view of this node.
pub(super) async fn entries(
    partition: &Partition,
    call: &pb::FindCall,
    limit: usize,
    consistency: Consistency,
) -> Result<Vec<Vec<u8>>, LogError> {
    let shared = call.after.iter().zip(&call.before).take_while(|(a, b)| a == b).count();
    let (prefix, after) = call.after.split_at(shared);
    let found = partition.find(prefix, after, limit, consistency).await?;
    Ok(found.iter().map(|rest| [prefix, rest].concat()).take_while(|entry| *entry < call.before).collect())
}

/// Builds the response for the entries that were found. Leaves out outdated entries, which their aggregates no longer have.
pub(super) fn answer(replica: &Replica<LeaderMessage>, limit: usize, found: &[Vec<u8>]) -> pb::QueryAnswer {
    let state = replica.state();
    let mut answer = pb::QueryAnswer { end: state.end(), time: state.time().0, ..pb::QueryAnswer::default() };

    let mut current = found.iter().filter_map(|entry| {
        answer.behind = entry.clone().into();
        let key = key_of_entry(entry)?;
        let has_entry = |row: &[u8]| replica.view_keys(&state, key, row).iter().any(|own| entry.starts_with(own));
        let row = state.row(key).filter(|row| has_entry(row))?;
        let state = replica.service.aggregate(&state, key, Some(&row))?;
        answer.entries.push(answer.behind.clone());
        Some(pb::StoredAggregate { key: key.to_owned(), state, removed: false })
    });
    let Fitting { aggregates, is_full } = take_fitting(&mut current, limit);

    pb::QueryAnswer { aggregates, more: is_full || found.len() == limit, ..answer }
}

//! Users and orders that were seeded, that is, created or reset in bulk. The partition stores a seed as a range of
//! ids. It applies to accounts that did not change since.
use crate::ids;
use corduroy::service::{At, partition_of};
use corduroy_shop_proto::account::{self as pb, seed::What};

/// Whether a seed creates users (not orders), and how many.
fn extent(seed: &pb::Seed) -> Option<(bool, u64)> {
    match seed.what.as_ref()? {
        What::Users(users) => Some((true, users.users)),
        What::Orders(orders) => Some((false, *orders)),
    }
}

/// Adds a seed and drops those of the same partition that it covers completely.
pub(crate) fn add(partition: &mut pb::Partition, seed: &pb::Seed, at: At) {
    let Some((of_users, n)) = extent(seed) else { return };
    let counts = |range: &pb::Range| {
        let before = range.seed.as_ref().filter(|before| before.partition == seed.partition);
        before.and_then(extent).is_none_or(|(users, before)| users != of_users || before > n)
    };
    partition.seeds.retain(counts);
    partition.seeds.push(pb::Range { end: at.offset.saturating_add(1), seed: Some(*seed) });
}

/// An account after the seeds that came since its last change. `None`: there is no such seed, or no account.
pub(crate) fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::Account>) -> Option<pb::Account> {
    let taken = stored.map_or(0, |account| account.seed);
    let end = partition.seeds.last().map(|range| range.end).filter(|end| *end > taken)?;
    let mut account = stored.cloned();
    for seed in partition.seeds.iter().filter(|range| range.end > taken).filter_map(|range| range.seed.as_ref()) {
        match &seed.what {
            Some(What::Users(users)) if is_seeded(key, users.users, seed) => {
                account.get_or_insert_default().balance = users.money;
            }
            Some(What::Orders(n)) => {
                // The ids now belong to new orders, perhaps of other customers.
                if let Some(account) = &mut account {
                    account.orders.retain(|order| !is_seeded(&order.id, *n, seed));
                }
            }
            Some(What::Users(_)) | None => {}
        }
    }
    account.map(|account| pb::Account { seed: end, ..account })
}

/// Whether a seed of `n` ids created this one in its partition.
fn is_seeded(id: &str, n: u64, seed: &pb::Seed) -> bool {
    ids::decimal(id).is_some_and(|number| number < n) && partition_of(id, seed.partitions.max(1)) == seed.partition
}

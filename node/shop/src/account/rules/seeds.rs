//! Users and orders that were seeded, that is, created or reset in bulk. The partition stores a seed as a range of
//! ids. A seed applies to the accounts that have not changed since.
use crate::ids;
use corduroy::service::{At, partition_of};
use corduroy_shop_proto::account::{self as pb, seed::What};

/// Adds a seed, and drops the earlier seeds that it covers.
pub(crate) fn add(partition: &mut pb::Partition, seed: &pb::Seed, at: At) {
    if seed.what.is_none() {
        return;
    }

    partition.seeds.retain(|range| !range.seed.as_ref().is_some_and(|earlier| covers(seed, earlier)));
    partition.seeds.push(pb::Range { end: at.offset.saturating_add(1), seed: Some(*seed) });
}

/// Whether a seed creates all users or orders of an earlier seed again.
fn covers(seed: &pb::Seed, earlier: &pb::Seed) -> bool {
    let has_all_ids = match (&seed.what, &earlier.what) {
        (Some(What::Users(new)), Some(What::Users(old))) => new.users >= old.users,
        (Some(What::Orders(new)), Some(What::Orders(old))) => new >= old,
        _ => false,
    };
    has_all_ids && seed.partition == earlier.partition
}

/// An account after the seeds that came since its last change. `None`: there is no such seed, or no account.
pub(crate) fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::Account>) -> Option<pb::Account> {
    let applied = stored.map_or(0, |account| account.seed);
    let end = partition.seeds.last().map(|range| range.end).filter(|end| *end > applied)?;

    let mut account = stored.cloned();
    for seed in partition.seeds.iter().filter(|range| range.end > applied).filter_map(|range| range.seed.as_ref()) {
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

/// Whether a seed of `n` ids created this id in its partition.
fn is_seeded(id: &str, n: u64, seed: &pb::Seed) -> bool {
    ids::decimal(id).is_some_and(|number| number < n) && partition_of(id, seed.partitions.max(1)) == seed.partition
}

//! Verifies the whole store of a view, in steps.
//!
//! Every value must match its checksum. The hashes of a partition's values must add up to the sum in its *position* (the record of how far
//! the view has processed that partition), which detects lost and extra keys.
use super::position::{POSITIONS, Position, partition_of, unseal};
use crate::{
    id::PartitionId,
    world::{Direction, StoreError, Tree, ViewStore},
};
use std::{collections::BTreeMap, ops::Bound};

/// Pairs verified in one step.
const STEP_PAIRS: usize = 2048;

/// The state of a verification.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// Index of the current tree, and the last key verified in it.
    tree: usize,
    last: Option<Vec<u8>>,
    sums: BTreeMap<PartitionId, u128>,
    pub(super) pairs: u64,
}

/// The positions of a store.
pub(super) type Positions = BTreeMap<PartitionId, Position>;

impl Scan {
    /// Verifies the next pairs. Returns the positions when everything is verified.
    ///
    /// # Errors
    /// Errors of the store, or that it is damaged.
    pub(super) fn step(&mut self, store: &dyn ViewStore, trees: &[Tree]) -> Result<Option<Positions>, StoreError> {
        let Some(&tree) = trees.get(self.tree) else { return self.finish(store).map(Some) };
        let from = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let pairs = store.range(tree, (from, Bound::Unbounded), Direction::Ascending, STEP_PAIRS)?;
        self.pairs += pairs.len() as u64;
        let has_more = pairs.len() == STEP_PAIRS;

        self.last = None;
        for (key, stored) in pairs {
            let hash = unseal(tree, &key, stored)?.hash;
            let sum = self.sums.entry(partition_of(&key)?).or_default();
            *sum = sum.wrapping_add(hash);
            self.last = Some(key);
        }

        if !has_more {
            self.tree += 1;
            self.last = None;
        }
        Ok(None)
    }

    fn finish(&mut self, store: &dyn ViewStore) -> Result<Positions, StoreError> {
        let positions = positions(store)?;
        for (partition, sum) in &self.sums {
            let expected = positions.get(partition).map_or(0, |position| position.sum);
            if *sum != expected {
                return Err(StoreError::Damaged(format!(
                    "the data of partition {partition} does not match its checksum"
                )));
            }
        }

        let lost =
            positions.iter().find(|(partition, position)| position.sum != 0 && !self.sums.contains_key(partition));
        match lost {
            Some((partition, _)) => Err(StoreError::Damaged(format!("all data of partition {partition} is missing"))),
            None => Ok(positions),
        }
    }
}

/// The positions of all partitions.
fn positions(store: &dyn ViewStore) -> Result<Positions, StoreError> {
    let pairs = store.range(POSITIONS, (Bound::Unbounded, Bound::Unbounded), Direction::Ascending, usize::MAX)?;
    pairs.into_iter().map(|(key, stored)| Ok((partition_of(&key)?, Position::decode(&key, stored)?))).collect()
}

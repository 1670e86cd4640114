//! Reads one partition's keys from the trees (named key spaces) of a view, and verifies the checksum of each value.
use super::position::{decode, partition_key, unseal};
use crate::{
    id::PartitionId,
    world::{Direction, Pair, StoreError, Tree, ViewStore},
};
use bincode::Decode;
use std::ops::Bound;

/// The part of a view that belongs to one partition. It does not change during a read. All data is verified when it is read.
pub struct ViewReader<'a> {
    store: &'a dyn ViewStore,
    partition: PartitionId,
}

impl std::fmt::Debug for ViewReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ViewReader").field("partition", &self.partition).finish_non_exhaustive()
    }
}

impl<'a> ViewReader<'a> {
    pub(super) fn new(store: &'a dyn ViewStore, partition: PartitionId) -> Self {
        ViewReader { store, partition }
    }

    /// The value of a key.
    ///
    /// # Errors
    /// Errors of the store. Return them to the caller.
    pub fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let key = partition_key(self.partition, key);
        let stored = self.store.get(tree, &key)?;
        stored.map(|stored| Ok(unseal(tree, &key, stored)?.value)).transpose()
    }

    /// At most `limit` pairs of a range, in the order of `direction`.
    ///
    /// # Errors
    /// As [`ViewReader::get`].
    pub fn range(
        &self,
        tree: Tree,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        let full = |bound: Bound<&[u8]>| bound.map(|key| partition_key(self.partition, key));
        let from = match full(from) {
            Bound::Unbounded => Bound::Included(partition_key(self.partition, &[])),
            bound => bound,
        };
        let to = match full(to) {
            Bound::Unbounded => match self.partition.0.checked_add(1) {
                Some(next) => Bound::Excluded(partition_key(PartitionId(next), &[])),
                None => Bound::Unbounded,
            },
            bound => bound,
        };

        let range = (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice));
        let pairs = self.store.range(tree, range, direction, limit)?;
        pairs.into_iter().map(|pair| unseal_pair(tree, pair)).collect()
    }

    /// Decodes the value of a pair that [`ViewReader::range`] returned.
    ///
    /// # Errors
    /// As [`ViewReader::get`].
    pub fn decode<T: Decode<()>>(&self, tree: Tree, value: &[u8]) -> Result<T, StoreError> {
        decode(tree, value)
    }
}

/// Verifies a stored pair, and removes the partition from its key and the checksum from its value.
fn unseal_pair(tree: Tree, (mut key, stored): Pair) -> Result<Pair, StoreError> {
    let value = unseal(tree, &key, stored)?.value;
    Ok((key.split_off(8), value))
}

//! The metadata in a view's store, and the checksums of its values.
//!
//! The metadata is the format version of the store, and for each partition a *position*: how far the view has processed its log. To *seal*
//! a value is to put a checksum in front of it. A *tree* is a named key space of the store.
use crate::{
    id::{LogId, Offset, PartitionId},
    wal::LogHash,
    world::{StoreChange, StoreError, Tree, ViewStore},
};
use bincode::{Decode, Encode, config::Configuration};
use xxhash_rust::xxh3::Xxh3Default;

/// The tree that describes the store. It has one key.
const FORMAT: Tree = "_about";
/// The tree with the position of each partition.
pub(super) const POSITIONS: Tree = "_positions";
/// Version of the metadata format. Increase it with every change.
const METADATA_VERSION: u32 = 2;
/// Bytes of the hash in front of each value.
const HASH_BYTES: usize = 8;

const ENCODING: Configuration = bincode::config::standard();

/// Encodes a value for a view's store.
pub(super) fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, ENCODING).expect("encoding to memory does not fail")
}

pub(super) fn decode<T: Decode<()>>(tree: Tree, bytes: &[u8]) -> Result<T, StoreError> {
    match bincode::decode_from_slice(bytes, ENCODING) {
        Ok((value, read)) if read == bytes.len() => Ok(value),
        Ok((_, read)) => {
            Err(StoreError::Damaged(format!("a value in tree {tree} has {} bytes, expected {read}", bytes.len())))
        }
        Err(error) => Err(StoreError::Damaged(format!("cannot decode a value in tree {tree}: {error}"))),
    }
}

/// The hash of a value, its tree and its key.
pub(super) fn hash_of(tree: Tree, key: &[u8], value: &[u8]) -> u128 {
    let mut hasher = Xxh3Default::new();
    for part in [tree.as_bytes(), &[0], &(key.len() as u64).to_le_bytes(), key, value] {
        hasher.update(part);
    }
    hasher.digest128()
}

/// Adds the hash to a value.
pub(super) fn seal(tree: Tree, key: &[u8], value: &[u8]) -> Vec<u8> {
    [&hash_of(tree, key, value).to_le_bytes()[..HASH_BYTES], value].concat()
}

/// A stored value that matches its checksum.
pub(super) struct VerifiedValue {
    /// The value without the checksum.
    pub value: Vec<u8>,
    /// The full hash, of which the checksum is the first bytes.
    pub hash: u128,
}

/// Verifies a stored value.
pub(super) fn unseal(tree: Tree, key: &[u8], mut stored: Vec<u8>) -> Result<VerifiedValue, StoreError> {
    let damaged = || StoreError::Damaged(format!("a value in tree {tree} does not match its checksum"));
    if stored.len() < HASH_BYTES {
        return Err(damaged());
    }

    let value = stored.split_off(HASH_BYTES);
    let hash = hash_of(tree, key, &value);
    if hash.to_le_bytes()[..HASH_BYTES] == stored { Ok(VerifiedValue { value, hash }) } else { Err(damaged()) }
}

/// A key with its partition in front, as it is stored.
pub(super) fn partition_key(partition: PartitionId, key: &[u8]) -> Vec<u8> {
    partition_key_bytes(partition, key).collect()
}

/// The bytes of a [`partition_key`].
pub(super) fn partition_key_bytes(partition: PartitionId, key: &[u8]) -> impl Iterator<Item = u8> {
    partition.0.to_be_bytes().into_iter().chain(key.iter().copied())
}

/// The partition of a stored key: see [`partition_key`].
pub(super) fn partition_of(key: &[u8]) -> Result<PartitionId, StoreError> {
    let id = key.first_chunk().ok_or_else(|| StoreError::Damaged("a key without a partition".into()))?;
    Ok(PartitionId(u64::from_be_bytes(*id)))
}

/// How far a view has processed a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The last entry that was processed.
    pub id: LogId,
    /// The end offset of the partition after that entry.
    pub end: Offset,
    /// The log hash after that entry.
    pub hash: LogHash,
    /// The sum of the hashes of all values that the partition has in the view.
    pub sum: u128,
    /// Views of the log use only [`StateProgress::walk`].
    pub state_progress: StateProgress,
}

/// How far a view of a state has been built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct StateProgress {
    /// Version of the indexed state, see [`IndexedState::version`](super::IndexedState::version).
    pub version: u32,
    /// One past the last entry whose effects the view may already show.
    pub visible_end: u64,
    /// During the initial walk over the state, or over an archive: the last key that was processed, or empty. `None` after the walk.
    pub walk: Option<Vec<u8>>,
}

/// A [`Position`] in its stored form.
#[derive(Encode, Decode)]
struct StoredPosition {
    term: u64,
    index: u64,
    end: u64,
    hash: [u8; 16],
    sum: u128,
    state_progress: StateProgress,
}

impl Position {
    /// The change that stores this position.
    pub(super) fn change(&self, partition: PartitionId) -> StoreChange {
        let Position { id: LogId { term, index }, end, hash, sum, .. } = *self;
        let state_progress = self.state_progress.clone();
        let key = partition_key(partition, &[]);
        let position = StoredPosition { term, index, end, hash, sum, state_progress };
        let value = seal(POSITIONS, &key, &encode(&position));
        StoreChange { tree: POSITIONS, key, value: Some(value) }
    }

    pub(super) fn decode(key: &[u8], stored: Vec<u8>) -> Result<Self, StoreError> {
        let value = unseal(POSITIONS, key, stored)?.value;
        let StoredPosition { term, index, end, hash, sum, state_progress } = decode(POSITIONS, &value)?;
        Ok(Position { id: LogId { term, index }, end, hash, sum, state_progress })
    }
}

/// The change that stores the format of a store.
pub(super) fn format_change(version: u32) -> StoreChange {
    let value = seal(FORMAT, &[], &encode(&(METADATA_VERSION, version)));
    StoreChange { tree: FORMAT, key: Vec::new(), value: Some(value) }
}

/// Whether a store has the format that this build writes.
pub(super) fn has_version(store: &dyn ViewStore, version: u32) -> Result<bool, StoreError> {
    let Some(stored) = store.get(FORMAT, &[])? else { return Ok(false) };
    Ok(decode::<(u32, u32)>(FORMAT, &unseal(FORMAT, &[], stored)?.value)? == (METADATA_VERSION, version))
}

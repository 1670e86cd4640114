//! The key index: the offset of the last record with each key.
use super::{Rejection, SnapshotError, shards::ShardedMap};
use crate::{
    batch::{Batch, KeyExpectation},
    id::Offset,
    producer::{KeyDigest, digest_of},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes of a key and its offset in a checkpoint.
const ENCODED: usize = 24;

/// The key index of a partition. Without one, every batch with a condition on a key is rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    last: ShardedMap<KeyDigest, Offset>,
}

impl KeyIndex {
    /// The offset of the key's last record.
    pub(crate) fn last(&self, key: &KeyDigest) -> Option<Offset> {
        self.last.get(key).copied()
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.last.len()
    }

    pub(super) fn check(&self, expected: &KeyExpectation) -> Result<(), Rejection> {
        let actual = self.last(&expected.key);
        if actual == expected.last { Ok(()) } else { Err(Rejection::Key { actual }) }
    }

    /// Adds the keys of a batch whose first record has the offset `base`.
    pub(super) fn note(&mut self, batch: &Batch, base: Offset) {
        for (number, key) in batch.keys() {
            self.last.insert(digest_of(key), base + number);
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.len() * ENCODED);
        for (key, last) in self.last.iter() {
            bytes.put_slice(&key.0);
            bytes.put_u64_le(*last);
        }
        bytes.freeze()
    }

    pub(super) fn restore(encoded: &[u8]) -> Result<Self, SnapshotError> {
        let keys = encoded.chunks_exact(ENCODED);
        if !keys.remainder().is_empty() {
            return Err(SnapshotError::Invalid("the key index has an incomplete entry"));
        }
        let key = |mut key: &[u8]| {
            let mut digest = KeyDigest::default();
            key.copy_to_slice(&mut digest.0);
            (digest, key.get_u64_le())
        };
        Ok(KeyIndex { last: keys.map(key).collect() })
    }
}

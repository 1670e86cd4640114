//! What conditional appends are checked by: the stamp of an idempotent producer (id, epoch and sequence number), and the digest of
//! a record key.
pub use corduroy_proto::batch::{ProducerId, ProducerStamp};

pub(crate) use corduroy_proto::batch::KeyDigest;

/// A short digest of a key, for indexes with many keys.
pub(crate) fn digest_of(key: &[u8]) -> KeyDigest {
    let mut digest = [0; 16];
    digest.copy_from_slice(&blake3::hash(key).as_bytes()[..16]);
    KeyDigest(digest)
}

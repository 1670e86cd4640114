//! A map that is cheap to copy while it keeps changing. Checkpoints of large maps are written from such copies.
//!
//! The entries are spread over shards by their keys. A copy shares all shards with the original. The first change of a shard after that
//! copies only this shard.
use crate::producer::{KeyDigest, ProducerId};
use std::{borrow::Borrow, collections::BTreeMap, fmt, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

pub(super) const SHARDS: usize = 256;

/// A key that determines its shard.
pub(super) trait ShardKey {
    fn shard(&self) -> u8;
}

impl ShardKey for ProducerId {
    fn shard(&self) -> u8 {
        // Mixes all bytes, because producer ids need not be random in each of them.
        self.0.iter().fold(0, |mixed, byte| mixed ^ byte)
    }
}

impl ShardKey for KeyDigest {
    fn shard(&self) -> u8 {
        self.0[0]
    }
}

impl ShardKey for str {
    fn shard(&self) -> u8 {
        xxh3_64(self.as_bytes()) as u8
    }
}

impl ShardKey for String {
    fn shard(&self) -> u8 {
        self.as_str().shard()
    }
}

/// A copy-on-write map; see the module documentation. Cloning it copies one pointer per shard.
#[derive(Clone)]
pub(crate) struct ShardedMap<K, V> {
    /// Empty until the first insertion.
    shards: Vec<Arc<BTreeMap<K, V>>>,
    len: usize,
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        ShardedMap { shards: Vec::new(), len: 0 }
    }
}

impl<K, V> ShardedMap<K, V> {
    /// All entries, in an order that depends only on the keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.shards.iter().flat_map(|shard| shard.iter())
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for ShardedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for ShardedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for ShardedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: ShardKey + Ord + Clone, V: Clone> ShardedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get<Q: ShardKey + Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.shards.get(usize::from(key.shard()))?.get(key)
    }

    /// The value of a key, to be changed.
    pub(super) fn get_mut<Q: ShardKey + Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        // Looks first, so that no shard is copied if the key is missing.
        self.get(key)?;
        Arc::make_mut(self.shards.get_mut(usize::from(key.shard()))?).get_mut(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.shards.is_empty() {
            self.shards = vec![Arc::default(); SHARDS];
        }
        let shard = Arc::make_mut(&mut self.shards[usize::from(key.shard())]);
        self.len += usize::from(shard.insert(key, value).is_none());
    }

    /// Removes the entries of one shard whose values are not wanted.
    pub(super) fn retain_in(&mut self, shard: usize, is_wanted: impl Fn(&V) -> bool) {
        if let Some(shard) = self.shards.get_mut(shard).filter(|shard| !shard.values().all(&is_wanted)) {
            self.len -= shard.len();
            Arc::make_mut(shard).retain(|_, value| is_wanted(value));
            self.len += shard.len();
        }
    }

    pub(super) fn remove<Q: ShardKey + Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let removed = Arc::make_mut(self.shards.get_mut(usize::from(key.shard()))?).remove(key);
        self.len -= usize::from(removed.is_some());
        removed
    }
}

impl<K: ShardKey + Ord + Clone, V: Clone> FromIterator<(K, V)> for ShardedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut shards = ShardedMap::default();
        entries.into_iter().for_each(|(key, value)| shards.insert(key, value));
        shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_map_is_unaffected_by_later_changes() {
        let name = |n: u32| format!("cursor-{n}");
        let mut map: ShardedMap<String, u32> = (0..1000).map(|n| (name(n), n)).collect();
        let copy = map.clone();
        *map.get_mut(&name(7)[..]).expect("it is there") = 70;
        assert_eq!(map.remove(&name(8)[..]), Some(8));
        assert_eq!(map.remove(&name(8)[..]), None);
        map.insert(name(1000), 1000);
        map.insert(name(9), 90);
        assert_eq!((map.len(), copy.len()), (1000, 1000));
        assert_eq!((map.get(&name(7)[..]), copy.get(&name(7)[..])), (Some(&70), Some(&7)));
        assert_eq!((map.get(&name(8)[..]), copy.get(&name(8)[..])), (None, Some(&8)));
        assert_eq!(copy.iter().map(|(_, n)| u64::from(*n)).sum::<u64>(), 999 * 1000 / 2);
        assert_eq!(copy, (0..1000).map(|n| (name(n), n)).collect());
    }

    #[test]
    fn lookups_copy_no_shard() {
        let mut map: ShardedMap<String, u32> = (0..10).map(|n| (n.to_string(), n)).collect();
        let copy = map.clone();
        assert_eq!(map.get_mut("none"), None);
        assert_eq!(map.remove("none"), None);
        assert!(map.shards.iter().zip(&copy.shards).all(|(a, b)| Arc::ptr_eq(a, b)));
    }
}

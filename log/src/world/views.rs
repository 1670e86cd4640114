//! The interface of the ordered key-value stores that hold views. A *view* is a read model that can always be rebuilt from the log.
use std::{fmt, ops::Bound, path::Path};

/// Why a store operation failed. The reaction is always the same: discard the store and rebuild the view.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store reported an error.
    #[error("{0}")]
    Failed(String),
    /// The store panicked. The panic was caught.
    #[error("panicked: {0}")]
    Panicked(String),
    /// The store returned something that was never written to it.
    #[error("damaged: {0}")]
    Damaged(String),
}

/// The name of a tree, a separate key space in a store: up to 32 of a-z and `_`.
pub type Tree = &'static str;

/// A key with its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The order in which a range is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the smallest key on.
    Ascending,
    /// From the largest key on.
    Descending,
}

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreChange {
    /// The tree to change.
    pub tree: Tree,
    /// The key to change.
    pub key: Vec<u8>,
    /// The new value; `None` removes the key.
    pub value: Option<Vec<u8>>,
}

/// Creates, opens and removes stores. Each store is a directory.
///
/// **Contract.** The content of a store is not trusted. After a kill or a power cut it may be missing, fail to open, be in an
/// old state, lack any batch, have damaged keys and values, or belong to another node, so the caller verifies it after opening.
/// Without a crash these hold: batches are atomic and visible at once, keys are ordered, and a closed store keeps its contents.
/// No method panics: implementations catch the panics of what they use. Every call may block, so callers run on a thread of
/// their own.
pub trait Views: fmt::Debug + Send + Sync + 'static {
    /// The names in a directory, sorted; none where the directory is missing.
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError>;
    /// Creates an empty store and its parent directories. Fails if the path exists. The store may use `cache_bytes` of
    /// memory as a read cache.
    fn create(&self, path: &Path, cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError>;
    /// Opens a store. Fails if it does not exist or is open already.
    fn open(&self, path: &Path, cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError>;
    /// Renames a store that is not open. Fails if the new name is taken.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError>;
    /// Removes a store, or what is left of one. Succeeds if nothing exists.
    fn remove(&self, path: &Path) -> Result<(), StoreError>;
}

/// An open store. Dropping it abandons it: changes that were not flushed may be lost.
pub trait ViewStore: fmt::Debug + Send + 'static {
    /// The value of a key.
    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;
    /// At most `limit` pairs of a range, in the order of `direction`.
    fn range(
        &self,
        tree: Tree,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError>;
    /// Applies all changes or none. Of two changes to one key the later one wins.
    fn apply(&mut self, batch: Vec<StoreChange>) -> Result<(), StoreError>;
    /// Hands all applied changes to the operating system, so that they survive a kill of the process.
    fn flush(&mut self) -> Result<(), StoreError>;
    /// Flushes and closes the store. When this returns, it may be renamed, removed or opened again.
    fn close(self: Box<Self>) -> Result<(), StoreError>;
}

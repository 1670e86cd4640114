//! Simulated view stores, which lose everything that the [`Views`] trait does not guarantee.
//!
//! ```text
//!   SimViews, SimStore ── handles of one run of a node; they fail after its death
//!        ▼
//!   StoreSet ── the node's stores by path, their earlier content, and the damage done when the node dies
//! ```
//!
//! While its node is alive, a store has exactly the changes applied to it. When the node dies, the seed decides what
//! happens: nothing; the last batches or some recent ones are lost; a bit flips; the store does not open; it returns to
//! an old state, or gets the content of the same store of another node, which may be ahead. A test can cause each kind
//! of damage ([`Sim::damage_views`]), and make operations fail or panic while the node runs
//! ([`Sim::fail_view_operations`]).
//!
//! **Invariant**: these random choices have their own stream, so that they change no others.
use super::{
    Sim, lock,
    universe::{Life, Universe},
};
use crate::{
    id::NodeId,
    world::{Direction, Pair, StoreChange, StoreError, Tree, ViewStore, Views},
};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};
use stores::StoreData;

mod stores;

pub(super) use stores::{Content, StoreSet};

/// A kind of damage to a view store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViewDamage {
    /// Some of the last batches are missing.
    LoseLast,
    /// Some recent batches are missing, but later ones are there.
    LoseSome,
    /// One bit of a key or a value is flipped.
    FlipBit,
    /// The store cannot be opened.
    Unopenable,
    /// The store has an earlier state.
    Older,
    /// The store has the content of the same store of another node, the one with the most pairs.
    OtherNode,
    /// The store was deleted.
    Removed,
}

impl ViewDamage {
    /// Every kind of damage.
    pub const ALL: [ViewDamage; 7] = [
        ViewDamage::LoseLast,
        ViewDamage::LoseSome,
        ViewDamage::FlipBit,
        ViewDamage::Unopenable,
        ViewDamage::Older,
        ViewDamage::OtherNode,
        ViewDamage::Removed,
    ];
}

/// Access to a node's view stores for one run of the node.
#[derive(Clone)]
pub(super) struct SimViews {
    universe: Arc<Universe>,
    life: Arc<Life>,
    stores: Arc<Mutex<StoreSet>>,
}

impl fmt::Debug for SimViews {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimViews").field(&self.life).finish()
    }
}

impl SimViews {
    pub(super) fn new(universe: Arc<Universe>, life: Arc<Life>, stores: Arc<Mutex<StoreSet>>) -> Self {
        SimViews { universe, life, stores }
    }

    /// Locks the stores, unless the node is dead or the seed lets this operation fail.
    fn stores(&self) -> Result<MutexGuard<'_, StoreSet>, StoreError> {
        if !self.life.is_alive() {
            return Err(StoreError::Failed(format!("{:?} is dead", self.life)));
        }
        let mut stores = lock(&self.stores);
        stores.maybe_fail()?;
        Ok(stores)
    }

    fn store(&self, path: &Path) -> Box<dyn ViewStore> {
        self.universe.trace().detail(format_args!("{} opens the store {}", self.life, path.display()));
        Box::new(SimStore { views: self.clone(), path: path.to_owned() })
    }
}

impl Views for SimViews {
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        Ok(self.stores()?.names(dir))
    }

    fn create(&self, path: &Path, _cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError> {
        self.stores()?.create(path)?;
        Ok(self.store(path))
    }

    fn open(&self, path: &Path, _cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError> {
        self.stores()?.open(path)?;
        Ok(self.store(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.stores()?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        self.stores()?.remove(path);
        Ok(())
    }
}

/// An open view store. It fails after the node's death.
struct SimStore {
    views: SimViews,
    path: PathBuf,
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimStore").field(&self.path).finish()
    }
}

impl SimStore {
    fn with<T>(&self, work: impl FnOnce(&mut StoreData) -> T) -> Result<T, StoreError> {
        let mut stores = self.views.stores()?;
        stores.store(&self.path).map(work)
    }
}

impl ViewStore for SimStore {
    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.with(|store| store.content().get(&(tree.to_owned(), key.to_vec())).cloned())
    }

    fn range(
        &self,
        tree: Tree,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        let full = |bound: Bound<&[u8]>| bound.map(|key| (tree.to_owned(), key.to_vec()));
        let from = match full(from) {
            Bound::Unbounded => Bound::Included((tree.to_owned(), Vec::new())),
            bound => bound,
        };
        let to = match full(to) {
            Bound::Unbounded => Bound::Excluded((format!("{tree}\0"), Vec::new())),
            bound => bound,
        };
        if stores::is_empty(&from, &to) {
            return Ok(Vec::new());
        }
        self.with(|store| {
            let pairs = store.content().range((from, to)).map(|((_, key), value)| (key.clone(), value.clone()));
            match direction {
                Direction::Ascending => pairs.take(limit).collect(),
                Direction::Descending => pairs.rev().take(limit).collect(),
            }
        })
    }

    fn apply(&mut self, batch: Vec<StoreChange>) -> Result<(), StoreError> {
        self.with(|store| store.apply(batch))
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.with(StoreData::flush)
    }

    fn close(mut self: Box<Self>) -> Result<(), StoreError> {
        self.flush()
    }
}

impl Drop for SimStore {
    fn drop(&mut self) {
        // The death of the node has already closed the store.
        if self.views.life.is_alive() {
            lock(&self.views.stores).release(&self.path);
        }
    }
}

/// Faults of view stores.
impl Sim {
    /// Damages every store of a node, whether it runs or not. Returns how many stores changed.
    pub fn damage_views(&self, node: NodeId, damage: ViewDamage) -> u64 {
        self.trace(format_args!("views of node {node}: {damage:?}"));
        self.universe().damage_views(node, damage)
    }

    /// Makes one in `one_in` operations on a node's stores fail or panic from now on. `None`: no more failures.
    pub fn fail_view_operations(&self, node: NodeId, one_in: Option<u64>) {
        lock(&self.universe().stores(node)).set_failure_rate(one_in);
    }

    /// Protects a node's stores from damage when it dies, or ends the protection. They are not protected by default.
    pub fn protect_views(&self, node: NodeId, protect: bool) {
        lock(&self.universe().stores(node)).set_protected(protect);
    }

    /// The names of a node's stores, sorted.
    pub fn view_names(&self, node: NodeId) -> Vec<String> {
        lock(&self.universe().stores(node)).all_names()
    }

    /// Number of pairs in all stores of a node.
    pub fn view_pairs(&self, node: NodeId) -> u64 {
        lock(&self.universe().stores(node)).pairs()
    }

    /// Number of stores damaged so far, by kind. Excludes the effects of [`Sim::fail_view_operations`].
    pub fn view_damages(&self, node: NodeId) -> BTreeMap<ViewDamage, u64> {
        lock(&self.universe().stores(node)).damages()
    }
}

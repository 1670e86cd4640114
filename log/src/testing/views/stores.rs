//! The view stores of a node, their history, and the damage to them.
use super::ViewDamage;
use crate::{
    testing::{rng::Stream, universe::Death},
    world::{StoreChange, StoreError},
};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    path::{Path, PathBuf},
};

/// Number of last batches that a crash may remove.
const RECENT: usize = 24;
/// Number of batches between two copies of a store's content, for [`ViewDamage::Older`].
const COPY_INTERVAL: u64 = 16;

/// A tree of the store, and a key in it.
type Key = (String, Vec<u8>);
pub(in crate::testing) type Content = BTreeMap<Key, Vec<u8>>;

/// The content of one store.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreData {
    /// Content without the recent batches.
    settled: Content,
    recent: VecDeque<Vec<StoreChange>>,
    /// Content with the recent batches: what reads see.
    live: Content,
    /// Number of recent batches that are only in the process's memory: a kill loses them.
    unflushed: usize,
    batches: u64,
    old_copy: Option<Content>,
    is_open: bool,
    can_open: bool,
}

fn change(content: &mut Content, batch: &[StoreChange]) {
    for StoreChange { tree, key, value } in batch {
        let key = ((*tree).to_owned(), key.clone());
        match value {
            Some(value) => drop(content.insert(key, value.clone())),
            None => drop(content.remove(&key)),
        }
    }
}

/// Whether no key lies between the bounds.
pub(super) fn is_empty<K: Ord>(from: &Bound<K>, to: &Bound<K>) -> bool {
    match (from, to) {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => from >= to,
        _ => false,
    }
}

impl StoreData {
    fn new() -> Self {
        StoreData { can_open: true, is_open: true, ..StoreData::default() }
    }

    pub(super) fn content(&self) -> &Content {
        &self.live
    }

    pub(super) fn apply(&mut self, batch: Vec<StoreChange>) {
        // Before the change, so that the copy is never the current content.
        if self.batches % COPY_INTERVAL == 1 {
            self.old_copy = Some(self.live.clone());
        }
        change(&mut self.live, &batch);
        self.recent.push_back(batch);
        self.unflushed += 1;
        self.batches += 1;
        if self.recent.len() > RECENT {
            let oldest = self.recent.pop_front().expect("there are more than RECENT");
            change(&mut self.settled, &oldest);
            self.unflushed = self.unflushed.min(self.recent.len());
        }
    }

    pub(super) fn flush(&mut self) {
        self.unflushed = 0;
    }

    /// Keeps the recent batches for which `keep` returns true, and drops the others. Returns whether the content
    /// changed.
    fn keep(&mut self, mut keep: impl FnMut(usize) -> bool) -> bool {
        let before = self.live.clone();
        for (nth, batch) in std::mem::take(&mut self.recent).into_iter().enumerate() {
            if keep(nth) {
                change(&mut self.settled, &batch);
            }
        }
        self.replace(self.settled.clone());
        self.live != before
    }

    fn replace(&mut self, content: Content) -> bool {
        let differs = self.live != content;
        self.recent.clear();
        self.unflushed = 0;
        self.settled = content.clone();
        self.live = content;
        differs
    }

    fn damage(&mut self, damage: ViewDamage, rng: &mut Stream, other: Option<&Content>) -> bool {
        let recent = self.recent.len();
        match damage {
            ViewDamage::LoseLast if recent > 0 => {
                let kept = rng.below(recent as u64) as usize;
                self.keep(|nth| nth < kept)
            }
            ViewDamage::LoseSome if recent > 1 => {
                let lost = rng.below(recent as u64 - 1) as usize;
                self.keep(|nth| nth != lost && (nth + 1 == recent || rng.below(4) > 0))
            }
            ViewDamage::FlipBit if !self.live.is_empty() => {
                let mut content = self.live.clone();
                flip(&mut content, rng);
                self.replace(content)
            }
            ViewDamage::Unopenable => std::mem::replace(&mut self.can_open, false),
            ViewDamage::Older => self.old_copy.clone().is_some_and(|old_copy| self.replace(old_copy)),
            ViewDamage::OtherNode => other.cloned().is_some_and(|other| self.replace(other)),
            _ => false,
        }
    }
}

/// Flips a bit of a key or a value.
fn flip(content: &mut Content, rng: &mut Stream) {
    let nth = rng.below(content.len() as u64) as usize;
    let (key, mut value) =
        content.iter().nth(nth).map(|(key, value)| (key.clone(), value.clone())).expect("below its length");
    content.remove(&key);
    let (tree, mut key) = key;
    let hit = if value.is_empty() || (!key.is_empty() && rng.coin()) { &mut key } else { &mut value };
    if !hit.is_empty() {
        let at = rng.below(hit.len() as u64) as usize;
        hit[at] ^= 1 << rng.below(8);
    }
    content.insert((tree, key), value);
}

/// All stores of a node.
#[derive(Debug)]
pub(in crate::testing) struct StoreSet {
    stores: BTreeMap<PathBuf, StoreData>,
    rng: Stream,
    protected: bool,
    one_in: Option<u64>,
    damages: BTreeMap<ViewDamage, u64>,
}

impl StoreSet {
    pub(in crate::testing) fn new(rng: Stream) -> Self {
        StoreSet { stores: BTreeMap::new(), rng, protected: false, one_in: None, damages: BTreeMap::new() }
    }

    /// Removes all stores, as a new disk does.
    pub(in crate::testing) fn wipe(&mut self) {
        self.stores.clear();
    }

    pub(super) fn set_protected(&mut self, protected: bool) {
        self.protected = protected;
    }

    pub(super) fn set_failure_rate(&mut self, one_in: Option<u64>) {
        self.one_in = one_in;
    }

    pub(super) fn damages(&self) -> BTreeMap<ViewDamage, u64> {
        self.damages.clone()
    }

    /// Fails if the seed selects this operation; see
    /// [`Sim::fail_view_operations`](crate::testing::Sim::fail_view_operations).
    pub(super) fn maybe_fail(&mut self) -> Result<(), StoreError> {
        match self.one_in {
            Some(one_in) if self.rng.below(one_in) == 0 => Err(match self.rng.coin() {
                true => StoreError::Panicked("injected by a test".into()),
                false => StoreError::Failed("injected by a test".into()),
            }),
            _ => Ok(()),
        }
    }

    pub(super) fn names(&self, dir: &Path) -> Vec<String> {
        let inside = self.stores.keys().filter(|path| path.parent() == Some(dir));
        inside.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect()
    }

    pub(super) fn all_names(&self) -> Vec<String> {
        let names = self.stores.keys().filter_map(|path| path.file_name());
        names.map(|name| name.to_string_lossy().into_owned()).collect()
    }

    pub(super) fn pairs(&self) -> u64 {
        self.stores.values().map(|store| store.live.len() as u64).sum()
    }

    pub(super) fn create(&mut self, path: &Path) -> Result<(), StoreError> {
        if self.stores.contains_key(path) {
            return Err(StoreError::Failed(format!("{} already exists", path.display())));
        }
        self.stores.insert(path.to_owned(), StoreData::new());
        Ok(())
    }

    pub(super) fn open(&mut self, path: &Path) -> Result<(), StoreError> {
        let store = self.stores.get_mut(path);
        let store = store.ok_or_else(|| StoreError::Failed(format!("{} does not exist", path.display())))?;
        if !store.can_open || store.is_open {
            return Err(StoreError::Failed(format!("{} is damaged or already open", path.display())));
        }
        store.is_open = true;
        Ok(())
    }

    pub(super) fn store(&mut self, path: &Path) -> Result<&mut StoreData, StoreError> {
        let store = self.stores.get_mut(path).filter(|store| store.is_open);
        store.ok_or_else(|| StoreError::Failed(format!("{} was removed, or closed by a crash", path.display())))
    }

    pub(super) fn release(&mut self, path: &Path) {
        if let Some(store) = self.stores.get_mut(path) {
            store.is_open = false;
        }
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> Result<(), StoreError> {
        if self.stores.contains_key(to) {
            return Err(StoreError::Failed(format!("{} already exists", to.display())));
        }
        let closed = self.stores.get(from).is_some_and(|store| !store.is_open);
        let store = if closed { self.stores.remove(from) } else { None };
        let store = store.ok_or_else(|| {
            StoreError::Failed(format!("{} cannot be renamed: it is open or does not exist", from.display()))
        })?;
        self.stores.insert(to.to_owned(), store);
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) {
        self.stores.remove(path);
    }

    /// The content of each store, by name without generation, for [`ViewDamage::OtherNode`].
    pub(in crate::testing) fn contents(&self) -> BTreeMap<String, Content> {
        let name = |path: &Path| path.file_name().map(|name| family(&name.to_string_lossy()).to_owned());
        self.stores.iter().filter_map(|(path, store)| Some((name(path)?, store.live.clone()))).collect()
    }

    /// Damages every store and returns how many changed. `others` has the stores of another node, by name without
    /// generation.
    pub(in crate::testing) fn damage(&mut self, damage: ViewDamage, others: &BTreeMap<String, Content>) -> u64 {
        let mut hit = 0;
        if damage == ViewDamage::Removed {
            hit = self.stores.len() as u64;
            self.stores.clear();
        }
        for (path, store) in &mut self.stores {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            hit += u64::from(store.damage(damage, &mut self.rng, others.get(family(&name))));
        }
        *self.damages.entry(damage).or_default() += hit;
        hit
    }

    /// Closes all stores because the node died, and applies the damage that the seed chooses.
    pub(in crate::testing) fn die(&mut self, death: Death, others: &BTreeMap<String, Content>) {
        self.stores.values_mut().for_each(|store| store.is_open = false);
        if self.protected {
            return;
        }
        if let Some(damage) = self.draw(death) {
            self.damage(damage, others);
        }
        // Batches that were not flushed die with the process.
        for store in self.stores.values_mut() {
            let kept = store.recent.len() - store.unflushed;
            store.keep(|nth| nth < kept);
        }
    }

    fn draw(&mut self, death: Death) -> Option<ViewDamage> {
        let (damages, of): (&[ViewDamage], u64) = match death {
            Death::Process => {
                (&[ViewDamage::LoseLast, ViewDamage::LoseSome, ViewDamage::FlipBit, ViewDamage::Unopenable], 12)
            }
            Death::Power => (&ViewDamage::ALL, 9),
        };
        damages.get(self.rng.below(of) as usize).copied()
    }
}

/// The name of a store without its generation.
fn family(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

//! The key-value stores of views (read models that can be rebuilt from the log), on sled 0.34.
//!
//! sled writes on threads of its own, with fewer syncs than POSIX requires for durability. After a power cut it may
//! fail to open, may panic, and may have lost flushed data. None of that matters, since nothing relies on the data; but
//! it must not end the process. So panics are caught in every call, and a failed store is dropped on a separate thread
//! that nothing waits for, because its destructor flushes, too.
//!
//! All trees (named key spaces) of a store are in one sled tree, whose batches are atomic without a transaction. A key is the
//! byte `LAYOUT`, the name of the tree, a zero byte, and the key.
//!
//! Neighboring pairs are stored together, as one value of sled: a *block*. This saves work: sled copies a page and writes to
//! its log for each value that changes, and most pairs that a view changes at once are neighbors. The key of a block is the
//! last key that belongs to it.
//!
//! Changes are collected in memory, and many batches go to sled as one. So a block that they all change is written once.
use super::disk::{DIRECTORY_MODE, FILE_MODE};
use crate::world::{Direction, Pair, StoreChange, StoreError, Tree, ViewStore, Views, panic_message};
use std::{
    collections::BTreeMap,
    fs, io,
    ops::{Bound, RangeBounds},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    thread,
    time::{Duration, Instant},
};

/// Every key begins with this byte. Increase it when the layout changes: the store of an earlier build then seems
/// empty, and the view replaces it. In the first layout, keys began with the name of the tree.
const LAYOUT: &[u8] = &[0x80];
/// Separates the tree name from the key; no tree name contains it.
const END_OF_TREE: u8 = 0;
/// Approximate maximum size of a block, unless it has only one pair.
const BLOCK_BYTES: usize = 1 << 10;
/// Larger blocks are not read, so that a damaged length does not use up the memory.
const MAX_BLOCK_BYTES: usize = 1 << 30;
/// Bytes of keys and values that are collected before they go to sled.
const BUFFER_BYTES: usize = 1 << 20;
/// Removals that are collected before they go to sled. A range has to read past the removed pairs.
const BUFFER_REMOVALS: usize = 1024;
/// How long sled's own threads may hold a store after it was dropped.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pairs of a block, sorted by their [`full_key`].
type BlockPairs<'a> = Vec<(&'a [u8], &'a [u8])>;

/// The stores of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealViews;

/// An open store.
#[derive(Debug)]
struct RealStore {
    /// `None` after closing.
    db: Option<sled::Db>,
    buffer: WriteBuffer,
}

/// Whole batches that sled does not have yet.
#[derive(Debug, Default)]
struct WriteBuffer {
    /// By [`full_key`]. `None`: the key is removed.
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// This and `removals` also count changes that later ones have replaced.
    bytes: usize,
    removals: usize,
}

/// Neighboring pairs, as one value of sled.
struct Block {
    /// The last key that belongs to the block. sled stores the block under it.
    last_key: sled::IVec,
    encoded: sled::IVec,
}

type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

fn in_direction<T>(mut sorted: impl DoubleEndedIterator<Item = T>, direction: Direction) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || match direction {
        Direction::Ascending => sorted.next(),
        Direction::Descending => sorted.next_back(),
    })
}

/// Calls sled and turns a panic into an error.
fn catch_panic<T>(what: &str, call: impl FnOnce() -> Result<T, sled::Error>) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(StoreError::Failed(format!("{what}: {error}"))),
        Err(payload) => Err(StoreError::Panicked(format!("{what}: {}", panic_message(payload.as_ref())))),
    }
}

/// Drops a database. Its destructor flushes, and may panic.
fn drop_db(what: &str, db: sled::Db) -> Result<(), StoreError> {
    catch_panic(what, || {
        drop(db);
        Ok(())
    })
}

fn io_failure(what: &str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Failed(format!("{what} {}: {error}", path.display()))
}

fn sled_config(path: &Path, cache_bytes: u64) -> sled::Config {
    // Without sled's own flusher, which would write while the log syncs. The caller flushes.
    sled::Config::new().path(path).cache_capacity(cache_bytes).flush_every_ms(None)
}

/// Opens a store. If sled's threads still hold it after a recent close, retries until they release it.
fn open(path: &Path, config: &sled::Config) -> Result<Box<dyn ViewStore>, StoreError> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match catch_panic("open", || config.open()) {
            Ok(db) => {
                // Some file systems have no modes.
                let _ = restrict_modes(path);
                return Ok(Box::new(RealStore { db: Some(db), buffer: WriteBuffer::default() }));
            }
            Err(StoreError::Failed(why)) if why.contains("could not acquire lock") && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error),
        }
    }
}

/// Makes the files of a store private, because sled creates them readable for everybody. It adds later files only in the
/// directory `blobs`, whose mode then protects them.
fn restrict_modes(store: &Path) -> io::Result<()> {
    fs::read_dir(store)?.try_for_each(|entry| {
        let entry = entry?;
        let mode = match entry.file_type()? {
            kind if kind.is_dir() => DIRECTORY_MODE,
            kind if kind.is_file() => FILE_MODE,
            _ => return Ok(()),
        };
        fs::set_permissions(entry.path(), fs::Permissions::from_mode(mode))
    })
}

fn full_key(tree: Tree, key: &[u8]) -> Vec<u8> {
    [LAYOUT, tree.as_bytes(), &[END_OF_TREE], key].concat()
}

/// Encodes pairs, which are sorted by their [`full_key`].
fn encode_block(pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
    bincode::encode_to_vec(pairs, bincode::config::standard()).expect("encoding to memory does not fail")
}

fn decode_block(block: &[u8]) -> Result<BlockPairs<'_>, sled::Error> {
    let encoding = bincode::config::standard().with_limit::<MAX_BLOCK_BYTES>();
    match bincode::borrow_decode_from_slice(block, encoding) {
        Ok((pairs, _)) => Ok(pairs),
        Err(error) => Err(sled::Error::Io(io::Error::other(format!("cannot decode a block: {error}")))),
    }
}

/// Replaces the block with the key `last`. If it becomes too large, it is split.
fn write_block(writes: &mut sled::Batch, last: &[u8], pairs: &[(&[u8], &[u8])]) {
    let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len() + 2).sum();
    if pairs.is_empty() {
        writes.remove(last);
    } else if pairs.len() == 1 || bytes <= BLOCK_BYTES {
        writes.insert(last, encode_block(pairs));
    } else {
        let (left, right) = pairs.split_at(pairs.len() / 2);
        write_block(writes, left[left.len() - 1].0, left);
        write_block(writes, last, right);
    }
}

/// Syncs a directory if possible. If the name is lost in a crash, the view is rebuilt.
fn sync_dir(dir: Option<&Path>) {
    if let Some(Ok(dir)) = dir.map(fs::File::open) {
        let _ = dir.sync_all();
    }
}

fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

impl Views for RealViews {
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        match file_names(dir) {
            Ok(mut names) => {
                names.sort_unstable();
                Ok(names)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(io_failure("list", dir, &error)),
        }
    }

    fn create(&self, path: &Path, cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError> {
        let parent = path.parent().unwrap_or(Path::new("/"));
        fs::DirBuilder::new()
            .mode(DIRECTORY_MODE)
            .recursive(true)
            .create(parent)
            .map_err(|error| io_failure("create", parent, &error))?;
        fs::DirBuilder::new().mode(DIRECTORY_MODE).create(path).map_err(|error| io_failure("create", path, &error))?;
        sync_dir(Some(parent));

        open(path, &sled_config(path, cache_bytes).create_new(true))
    }

    fn open(&self, path: &Path, cache_bytes: u64) -> Result<Box<dyn ViewStore>, StoreError> {
        // sled would create a missing store.
        let file = path.join("db");
        fs::metadata(&file).map_err(|error| io_failure("open", &file, &error))?;
        open(path, &sled_config(path, cache_bytes))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        if to.exists() {
            return Err(StoreError::Failed(format!("cannot rename: {} exists already", to.display())));
        }

        fs::rename(from, to).map_err(|error| io_failure("rename", from, &error))?;
        sync_dir(to.parent());
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_failure("remove", path, &error)),
            _ => Ok(()),
        }
    }
}

impl RealStore {
    fn db(&self) -> &sled::Db {
        self.db.as_ref().expect("only `close` takes it, which consumes the store")
    }

    /// The block that a key belongs to.
    fn block_of(&self, key: &[u8]) -> Result<Block, sled::Error> {
        let found = self.db().range::<&[u8], _>(key..).next().transpose()?;
        // The key of the last block is after all others.
        let (last_key, encoded) =
            found.unwrap_or_else(|| (sled::IVec::from(&[LAYOUT[0], u8::MAX]), encode_block(&[]).into()));
        Ok(Block { last_key, encoded })
    }

    /// The first `limit` pairs of a range of full keys, among those that sled has and the buffer does not change.
    fn unchanged_pairs(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Pair>, sled::Error> {
        let (from, to) = range;
        let last = match to {
            Bound::Included(key) | Bound::Excluded(key) => Bound::Included(self.block_of(key)?.last_key),
            Bound::Unbounded => Bound::Unbounded,
        };
        let mut blocks = in_direction(self.db().range((from.map(sled::IVec::from), last)), direction);

        let mut found = Vec::new();
        while found.len() < limit {
            let Some((_, block)) = blocks.next().transpose()? else { break };
            let mut pairs = decode_block(&block)?;
            pairs.retain(|(key, _)| {
                RangeBounds::<[u8]>::contains(&range, *key) && !self.buffer.changes.contains_key(*key)
            });
            let pairs = in_direction(pairs.into_iter(), direction).take(limit - found.len());
            found.extend(pairs.map(|(key, value)| (key.to_vec(), value.to_vec())));
        }
        Ok(found)
    }

    /// Gives the buffer to sled, as one batch.
    fn write_buffer(&mut self) -> Result<(), StoreError> {
        let changes = std::mem::take(&mut self.buffer).changes;
        if changes.is_empty() {
            return Ok(());
        }
        catch_panic("apply", || self.write_changes(&changes))
    }

    /// Merges sorted changes into their blocks, and writes these blocks atomically.
    fn write_changes(&self, changes: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Result<(), sled::Error> {
        let mut writes = sled::Batch::default();
        let mut changes = changes.iter().peekable();
        while let Some(first @ (first_key, _)) = changes.next() {
            let Block { last_key, encoded } = self.block_of(first_key)?;
            let mut old = decode_block(&encoded)?.into_iter().peekable();

            let mut pairs = Vec::with_capacity(old.len() + 1);
            let mut next = Some(first);
            while let Some((key, value)) = next {
                pairs.extend(std::iter::from_fn(|| old.next_if(|(old, _)| *old < &key[..])));
                old.next_if(|(old, _)| old == key);
                pairs.extend(value.as_deref().map(|value| (&key[..], value)));
                next = changes.next_if(|(key, _)| key[..] <= last_key[..]);
            }
            pairs.extend(old);

            write_block(&mut writes, &last_key, &pairs);
        }
        self.db().apply_batch(writes)
    }
}

impl ViewStore for RealStore {
    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let key = full_key(tree, key);
        if let Some(value) = self.buffer.changes.get(&key) {
            return Ok(value.clone());
        }

        catch_panic("get", || {
            let block = self.block_of(&key)?;
            let found = decode_block(&block.encoded)?.into_iter().find(|(found, _)| *found == key);
            Ok(found.map(|(_, value)| value.to_vec()))
        })
    }

    fn range(
        &self,
        tree: Tree,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        let full = |bound: Bound<&[u8]>| bound.map(|key| full_key(tree, key));
        let from = match full(from) {
            Bound::Unbounded => Bound::Included(full_key(tree, &[])),
            bound => bound,
        };
        let to = match full(to) {
            Bound::Unbounded => Bound::Excluded([LAYOUT, tree.as_bytes(), &[END_OF_TREE + 1]].concat()),
            bound => bound,
        };

        if is_empty(&from, &to) {
            return Ok(Vec::new());
        }

        let range = (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice));
        let mut found = catch_panic("range", || self.unchanged_pairs(range, direction, limit))?;
        let changes = in_direction(self.buffer.changes.range::<[u8], _>(range), direction);
        found.extend(changes.filter_map(|(key, value)| Some((key.clone(), value.clone()?))).take(limit));
        found.sort();

        let skipped = full_key(tree, &[]).len();
        let first = in_direction(found.into_iter(), direction).take(limit);
        Ok(first.map(|(mut key, value)| (key.split_off(skipped), value)).collect())
    }

    fn apply(&mut self, batch: Vec<StoreChange>) -> Result<(), StoreError> {
        let buffer = &mut self.buffer;
        for StoreChange { tree, key, value } in batch {
            let key = full_key(tree, &key);
            buffer.bytes += key.len() + value.as_ref().map_or(0, Vec::len);
            buffer.removals += usize::from(value.is_none());
            buffer.changes.insert(key, value);
        }

        if buffer.bytes < BUFFER_BYTES && buffer.removals < BUFFER_REMOVALS { Ok(()) } else { self.write_buffer() }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.write_buffer()?;
        catch_panic("flush", || self.db().flush()).map(drop)
    }

    fn close(mut self: Box<Self>) -> Result<(), StoreError> {
        self.flush()?;
        self.db.take().map_or(Ok(()), |db| drop_db("close", db))
    }
}

/// Whether no key is in the range. sled does not accept such a range.
fn is_empty(from: &Bound<Vec<u8>>, to: &Bound<Vec<u8>>) -> bool {
    match (from, to) {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => from >= to,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

impl Drop for RealStore {
    fn drop(&mut self) {
        let Some(db) = self.db.take() else { return };
        // The destructor may hang, so it gets its own thread. Without one the store is leaked, which is acceptable.
        let _ = thread::Builder::new().name("view-store".to_owned()).spawn(move || drop(drop_db("release", db)));
    }
}

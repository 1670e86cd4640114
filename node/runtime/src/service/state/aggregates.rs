//! The encoded aggregates of a partition, by key; each is a *row*. Recent changes are in memory. The other rows are in the *table*,
//! a sorted, immutable file that belongs to a checkpoint (the stored state from which a replica restarts).
//!
//! ```text
//!   get ─▶ recent ─ not found ─▶ frozen ─ not found ─▶ table
//!   freeze:         recent becomes frozen, immediately. Another thread merges it with the table into a new table
//!   table_written:  the new table replaces both
//! ```
//!
//! So a checkpoint never stops the partition, and memory is bounded by the changes since the last table. Clones share
//! memory: a leader state or a scan of the state keeps the layers it was created from.
//!
//! **Invariant**: frozen rows are in no table and in no checkpoint until `table_written`. Until then every checkpoint
//! writes a new table. **Invariant**: `sum` is the sum of the hashes of all rows, in any layer.
use bytes::Bytes;
use corduroy_log::{Table, TableImage};
use equivalent::{Comparable, Equivalent};
use imbl::OrdMap;
use std::{
    cmp::Ordering,
    ops::{Bound, Deref},
    sync::Arc,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The aggregates of a partition, in three layers.
#[derive(Clone, Default)]
pub(crate) struct Aggregates {
    table: Option<Table>,
    frozen: Layer,
    /// Number of the last `freeze` that began a new table. That table also gets the rows of earlier freezes that are not written yet.
    freezes: u64,
    recent: Layer,
    sum: u64,
    /// The sum of [`size_of_row`] of all rows.
    bytes: u64,
    /// The largest aggregate that was written or restored into memory. If it shrinks, the next larger write takes its place.
    largest: Option<AggregateSize>,
    /// A recent change may hide a row of the table, or a frozen one.
    hides_rows: bool,
    /// The next `freeze` must begin a new table, so that the hidden rows leave the disk.
    erases_hidden_rows: bool,
}

/// The size of one aggregate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AggregateSize {
    pub key: Arc<str>,
    /// Of its encoded state. 0: it was deleted.
    pub bytes: u64,
}

/// A checkpoint that writes no new table carries the changes since the last table. They may reach an eighth of the table's size,
/// capped at this many bytes. A higher configured limit takes precedence.
const MAX_CARRIED: u64 = 256 << 20;

/// The first byte of the keys of rows that are no aggregates. No UTF-8 text has it, so they follow all aggregates.
pub(crate) const OTHER_ROWS: u8 = 0xff;

/// Describes the other rows in the table (executed commands), so that `freeze` can decide whether to write a new table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OtherRows {
    /// Approximate size of the rows that are still needed.
    pub bytes: u64,
    /// Size of the rows that are in no table yet.
    pub changed_bytes: u64,
    pub are_in_table: bool,
    pub need_new_table: bool,
}

/// Changed rows. `None`: the aggregate was removed.
#[derive(Clone, Default)]
struct Layer {
    rows: OrdMap<RowKey<Arc<str>>, Option<Arc<[u8]>>>,
    /// Size of all keys and values.
    bytes: u64,
}

/// A key with an inline copy of its first 16 bytes. It sorts like its text. The copy decides most comparisons, which saves a cache
/// miss on the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RowKey<T> {
    prefix: u128,
    text: T,
}

impl<T: Deref<Target = str>> RowKey<T> {
    fn new(text: T) -> Self {
        let mut prefix = [0; 16];
        let length = text.len().min(prefix.len());
        prefix[..length].copy_from_slice(&text.as_bytes()[..length]);
        RowKey { prefix: u128::from_be_bytes(prefix), text }
    }
}

impl Comparable<RowKey<Arc<str>>> for RowKey<&str> {
    fn compare(&self, other: &RowKey<Arc<str>>) -> Ordering {
        (self.prefix, self.text).cmp(&(other.prefix, &other.text))
    }
}

impl Equivalent<RowKey<Arc<str>>> for RowKey<&str> {
    fn equivalent(&self, other: &RowKey<Arc<str>>) -> bool {
        self.compare(other).is_eq()
    }
}

/// An encoded aggregate.
#[derive(Clone, Debug)]
pub(crate) enum Row {
    Memory(Arc<[u8]>),
    Table(Bytes),
}

impl Deref for Row {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Row::Memory(bytes) => bytes,
            Row::Table(bytes) => bytes,
        }
    }
}

impl Layer {
    fn set(&mut self, key: Arc<str>, value: Option<Arc<[u8]>>) {
        let key_bytes = key.len();
        let size = |value: &Option<Arc<[u8]>>| (key_bytes + value.as_ref().map_or(0, |value| value.len())) as u64;
        self.bytes += size(&value);
        let replaced = self.rows.insert(RowKey::new(key), value);
        self.bytes = self.bytes.strict_sub(replaced.as_ref().map_or(0, size));
    }

    fn get(&self, key: &str) -> Option<Option<Row>> {
        self.rows.get(&RowKey::new(key)).map(|value| value.clone().map(Row::Memory))
    }

    /// The rows from a key on, sorted.
    fn walk(&self, from: &str) -> impl Iterator<Item = (Arc<str>, Option<Row>)> + Send + use<> {
        let rows = self.rows.clone();
        let mut from = Bound::Included(RowKey::new(Arc::<str>::from(from)));
        std::iter::from_fn(move || {
            let (key, value) = rows.range((from.clone(), Bound::Unbounded)).next()?;
            from = Bound::Excluded(key.clone());
            Some((key.text.clone(), value.clone().map(Row::Memory)))
        })
    }
}

impl Aggregates {
    /// Restores the aggregates from the table, the sum and the size of a checkpoint.
    pub(crate) fn restore(table: Option<Table>, sum: u64, bytes: u64) -> Self {
        Aggregates { table, sum, bytes, ..Aggregates::default() }
    }

    /// Adds a row of a checkpoint, which the sum includes already. `false`: the key was there before.
    pub(crate) fn restore_row(&mut self, key: &str, value: Option<&[u8]>) -> bool {
        let is_new = self.recent.get(key).is_none();
        // Looking each key up would read most of the table.
        self.hides_rows = self.table.is_some();
        self.recent.set(key.into(), value.map(Into::into));
        self.track_size(key, value.map_or(0, <[u8]>::len));
        is_new
    }

    /// Computes the sum from all rows.
    pub(crate) fn recompute_sum(&mut self) {
        self.sum = self.walk("").fold(0, |sum, (key, row)| sum.wrapping_add(hash_of(&key, &row)));
    }

    pub(crate) fn get(&self, key: &str) -> Option<Row> {
        let found = self.recent.get(key).or_else(|| self.frozen.get(key));
        found.unwrap_or_else(|| self.table.as_ref()?.get(key.as_bytes()).map(Row::Table))
    }

    /// Replaces an aggregate. `before` must be what [`Aggregates::get`] returns for it.
    pub(crate) fn replace(&mut self, key: &str, before: Option<&Row>, after: Option<Vec<u8>>) {
        if let Some(before) = before {
            self.sum = self.sum.wrapping_sub(hash_of(key, before));
            self.bytes = self.bytes.saturating_sub(size_of_row(key, before));
            self.hides_rows = self.hides_rows || matches!(before, Row::Table(_)) || self.frozen.get(key).is_some();
        }
        if let Some(after) = &after {
            self.sum = self.sum.wrapping_add(hash_of(key, after));
            self.bytes = self.bytes.saturating_add(size_of_row(key, after));
        }
        self.track_size(key, after.as_ref().map_or(0, Vec::len));

        if after.is_none() && self.table.is_none() && self.frozen.rows.is_empty() {
            // No lower layer has a row that must be hidden.
            let removed = before.map_or(0, |before| (key.len() + before.len()) as u64);
            self.recent.bytes = self.recent.bytes.strict_sub(removed);
            self.recent.rows.remove(&RowKey::new(key));
        } else if after.is_some() || before.is_some() {
            self.recent.set(key.into(), after.map(Into::into));
        }
    }

    fn track_size(&mut self, key: &str, bytes: usize) {
        let bytes = bytes as u64;
        match &mut self.largest {
            Some(largest) if &*largest.key == key => largest.bytes = bytes,
            Some(largest) if largest.bytes >= bytes => {}
            other => *other = Some(AggregateSize { key: key.into(), bytes }),
        }
    }

    /// The largest aggregate that this replica has written lately. Replicas may know different ones.
    pub(crate) fn largest(&self) -> Option<&AggregateSize> {
        self.largest.as_ref()
    }

    /// All aggregates from a key on, sorted.
    pub(crate) fn walk(&self, from: &str) -> impl Iterator<Item = (Arc<str>, Row)> + Send + use<> {
        let is_aggregate = |(key, _): &(Bytes, Bytes)| key.first() != Some(&OTHER_ROWS);
        let table =
            self.table.as_ref().map(|table| table.range(from.as_bytes()).take_while(is_aggregate).map(decode_row));

        let below = merge(self.frozen.walk(from), table.into_iter().flatten());
        merge(self.recent.walk(from), below).filter_map(|(key, row)| Some((key, row?)))
    }

    /// The sum of the hashes of all aggregates.
    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }

    /// Approximate size of a table with all aggregates.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The table that contains the unchanged aggregates.
    pub(crate) fn table(&self) -> Option<&Table> {
        self.table.as_ref()
    }

    /// The changes since the last `freeze` that began a new table. A checkpoint stores them beside its table. `None`: removed.
    pub(crate) fn recent(&self) -> impl Iterator<Item = (&Arc<str>, Option<&Arc<[u8]>>)> {
        self.recent.rows.iter().map(|(key, value)| (&key.text, value.as_ref()))
    }

    /// Whether at least `limit` bytes have changed, and at least an eighth of the table or 256 MiB.
    pub(crate) fn is_over(&self, limit: u64, others: OtherRows) -> bool {
        let max_carried = (self.table.as_ref().map_or(0, Table::bytes) / 8).min(MAX_CARRIED);
        self.recent.bytes + others.changed_bytes >= limit.max(max_carried).max(1)
    }

    /// Bytes of the rows that are in memory.
    #[cfg(feature = "testing")]
    pub(crate) fn bytes_in_memory(&self) -> u64 {
        self.recent.bytes + self.frozen.bytes
    }

    /// Makes the next `freeze` begin a new table, if the present one may have rows that were replaced or removed.
    pub(crate) fn erase_hidden_rows(&mut self) {
        self.erases_hidden_rows = self.hides_rows;
    }

    /// Copies the aggregates for a checkpoint. They go to a new table if their changes are [over the limit](Self::is_over). So the
    /// bytes written stay proportional to the bytes changed. A new table is also written if most rows of the old one are deleted,
    /// because deletions count as only a few changed bytes, or if the old one is a scratch table, which no checkpoint can name.
    pub(crate) fn freeze(&mut self, limit: u64, others: OtherRows) -> TableImage {
        let table_bytes = self.table.as_ref().map_or(0, Table::bytes);
        let may_have_shrunk = self.recent.bytes > 0 || others.are_in_table;
        let has_shrunk =
            may_have_shrunk && table_bytes.saturating_sub(limit) / 2 > self.bytes.saturating_add(others.bytes);
        let is_scratch = self.table.as_ref().is_some_and(Table::is_scratch);
        let is_needed = others.need_new_table || is_scratch || self.erases_hidden_rows;
        let is_due = self.is_over(limit, others) || has_shrunk || is_needed;
        if self.frozen.rows.is_empty() && !is_due {
            return self.table.clone().map_or(TableImage::None, TableImage::Unchanged);
        }

        self.freezes += 1;
        self.hides_rows = false;
        self.erases_hidden_rows = false;
        if self.frozen.rows.is_empty() {
            self.frozen = std::mem::take(&mut self.recent);
        } else {
            // The table of an earlier freeze is not written yet, or writing it has failed.
            for (key, value) in std::mem::take(&mut self.recent).rows {
                self.frozen.set(key.text, value);
            }
        }

        TableImage::New(self.freezes, Box::new(self.walk("").map(encode_row)))
    }

    /// Switches to the table that was written for this freeze. Returns the replaced data, for the caller to drop. After a later
    /// freeze the table lacks some of the frozen rows, so it is returned unused.
    pub(crate) fn table_written(&mut self, freeze: u64, table: Table) -> impl Send + use<> {
        if freeze != self.freezes {
            return (Layer::default(), Some(table));
        }
        (std::mem::take(&mut self.frozen), self.table.replace(table))
    }
}

/// Converts a row of a table to the form that the layers in memory have.
fn decode_row((key, value): (Bytes, Bytes)) -> (Arc<str>, Option<Row>) {
    let key = std::str::from_utf8(&key).expect("keys are UTF-8, and their checksum was verified");
    (Arc::from(key), Some(Row::Table(value)))
}

/// Converts an aggregate to the key and the value of its row in a table.
fn encode_row((key, row): (Arc<str>, Row)) -> (Bytes, Bytes) {
    let value = match row {
        Row::Memory(value) => Bytes::from_owner(value),
        Row::Table(value) => value,
    };
    (Bytes::copy_from_slice(key.as_bytes()), value)
}

/// Approximate bytes of a row in a table, with its lengths.
fn size_of_row(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len() + 4) as u64
}

/// Hash of a key and its value.
pub(crate) fn hash_of(key: &str, value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key.as_bytes()))
}

/// Merges two sorted iterators. If both have a key, the row of `upper` counts.
pub(crate) fn merge<K: Ord + Send, V: Send>(
    upper: impl Iterator<Item = (K, V)> + Send,
    lower: impl Iterator<Item = (K, V)> + Send,
) -> impl Iterator<Item = (K, V)> + Send {
    let mut upper = upper.peekable();
    let mut lower = lower.peekable();
    std::iter::from_fn(move || match (upper.peek(), lower.peek()) {
        (Some((above, _)), Some((below, _))) if above == below => {
            lower.next();
            upper.next()
        }
        (Some((above, _)), Some((below, _))) if below < above => lower.next(),
        (None, Some(_)) => lower.next(),
        (Some(_), _) | (None, None) => upper.next(),
    })
}

#[cfg(test)]
mod tests;

//! Stores answered commands of clients as rows of the checkpoint's *table*, the sorted file that also has the aggregates. A row
//! passes three layers: *recent* (in memory), *frozen* (in memory, while a new table is written), and the table.
//!
//! The key of a row is [`OTHER_ROWS`] and the idempotency key. An expired row stays until the next table is written.
//!
//! **Invariant**: frozen rows are in no table and in no checkpoint until `table_written`. Until then every checkpoint writes a new table.
use super::{COMMAND_BYTES, PastCommand};
use crate::service::{
    CommandId,
    state::aggregates::{OTHER_ROWS, OtherRows, merge},
};
use bytes::{Buf as _, BufMut as _, Bytes};
use corduroy_log::Table;
use imbl::OrdMap;
use prost::encoding::{decode_varint, encode_varint};

/// With this many recent rows, a checkpoint writes a new table, however large that is. They take about 140 MB of memory.
const MAX_RECENT: usize = 2 << 20;

type Layer = OrdMap<CommandId, PastCommand>;
type Rows = Box<dyn Iterator<Item = (CommandId, PastCommand)> + Send>;

#[derive(Default)]
pub(super) struct KeyRows {
    /// `None` unless the table has such rows.
    table: Option<Table>,
    /// One layer for each table that is not written yet, or could not be. The oldest first.
    frozen: Vec<Layer>,
    /// Number of the last of these tables.
    freeze: u64,
    recent: Layer,
}

impl KeyRows {
    pub(super) fn of_table(table: Option<Table>) -> Self {
        KeyRows { table: table.filter(has_rows), ..KeyRows::default() }
    }

    /// The newest row with this key, even if it has expired.
    pub(super) fn get(&self, id: &CommandId) -> Option<PastCommand> {
        let mut layers = [&self.recent].into_iter().chain(self.frozen.iter().rev());
        let in_memory = layers.find_map(|layer| layer.get(id).copied());
        in_memory.or_else(|| self.table.as_ref()?.get(&row_key(id)).map(decode_value))
    }

    pub(super) fn insert(&mut self, id: CommandId, past: PastCommand) {
        self.recent.insert(id, past);
    }

    /// Frees the recent rows. All rows must have expired.
    pub(super) fn clear_recent(&mut self) {
        self.recent.clear();
    }

    /// The recent rows that have not expired at this age, sorted.
    pub(super) fn recent(&self, age: u64) -> impl Iterator<Item = (CommandId, PastCommand)> + Send + use<> {
        self.recent.clone().into_iter().filter(move |(_, past)| past.expires > age)
    }

    /// All rows that have not expired at this age, sorted.
    pub(super) fn walk(&self, age: u64) -> impl Iterator<Item = (CommandId, PastCommand)> + Send + use<> {
        let table = self.table.as_ref().map(|table| table.range(&[OTHER_ROWS]).map(decode_row));

        let mut rows: Rows = Box::new(table.into_iter().flatten());
        for layer in self.frozen.iter().chain([&self.recent]) {
            rows = Box::new(merge(layer.clone().into_iter(), rows));
        }
        rows.filter(move |(_, past)| past.expires > age)
    }

    /// `table` is the table of the aggregates, which a migration drops. `live` is the number of rows that have not expired.
    pub(super) fn needs(&self, table: Option<&Table>, live: u64) -> OtherRows {
        let is_in_other_table = self.table.as_ref().is_some_and(|own| Some(own) != table);
        OtherRows {
            bytes: live.saturating_mul(COMMAND_BYTES as u64),
            changed_bytes: (self.recent.len() * COMMAND_BYTES) as u64,
            are_in_table: self.table.is_some(),
            need_new_table: !self.frozen.is_empty() || self.recent.len() >= MAX_RECENT || is_in_other_table,
        }
    }

    /// Returns the rows for the new table with this number.
    pub(super) fn freeze(&mut self, number: u64, age: u64) -> impl Iterator<Item = (Bytes, Bytes)> + Send + use<> {
        self.freeze = number;
        if !self.recent.is_empty() {
            self.frozen.push(std::mem::take(&mut self.recent));
        }
        self.walk(age).map(|(id, past)| encode_row(&id, past))
    }

    /// Uses a table, unless a later one is being written. Returns the data that it replaces, to be dropped.
    pub(super) fn table_written(&mut self, number: u64, table: Table) -> impl Send + use<> {
        if number != self.freeze {
            return (Vec::new(), Some(table));
        }
        (std::mem::take(&mut self.frozen), std::mem::replace(&mut self.table, Some(table).filter(has_rows)))
    }
}

const VERIFIED: &str = "this code has written the row, and its checksum was verified";

fn has_rows(table: &Table) -> bool {
    table.range(&[OTHER_ROWS]).next().is_some()
}

fn row_key(id: &CommandId) -> [u8; 17] {
    let mut key = [OTHER_ROWS; 17];
    key[1..].copy_from_slice(&id.0);
    key
}

fn encode_row(id: &CommandId, PastCommand { fingerprint, expires, answered }: PastCommand) -> (Bytes, Bytes) {
    let key = row_key(id);
    let mut row = Vec::with_capacity(COMMAND_BYTES);
    row.put_slice(&key);
    row.put_u64_le(fingerprint);
    row.put_u64_le(expires);
    encode_varint(answered, &mut row);

    let mut row = Bytes::from(row);
    (row.split_to(key.len()), row)
}

fn decode_row((key, value): (Bytes, Bytes)) -> (CommandId, PastCommand) {
    (CommandId::from_bytes(&key[1..]).expect(VERIFIED), decode_value(value))
}

fn decode_value(mut value: Bytes) -> PastCommand {
    PastCommand {
        fingerprint: value.get_u64_le(),
        expires: value.get_u64_le(),
        answered: decode_varint(&mut value).expect(VERIFIED),
    }
}

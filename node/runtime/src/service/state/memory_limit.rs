//! Bounds the memory of a state while it is rebuilt or migrated. No checkpoint takes its changed rows then, so they go into *scratch
//! tables*: sorted files that last only as long as the process uses them.
use corduroy_log::{ScratchTables, Table, TableImage};

/// How many changed rows a state may keep in memory, and where the others go.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLimit {
    /// See [`StateLimits::changed_bytes`](crate::config::StateLimits::changed_bytes).
    pub bytes: u64,
    /// `None`: all rows stay in memory.
    pub scratch: Option<ScratchTables>,
}

/// The table with the rows that were frozen under a number.
pub(crate) struct ScratchTable {
    pub freeze: u64,
    pub table: Table,
}

impl MemoryLimit {
    /// Writes frozen rows into a scratch table. `None`: they stay in memory.
    pub(crate) fn write(&self, image: TableImage) -> Option<ScratchTable> {
        let TableImage::New(freeze, mut rows) = image else { return None };
        let written = self.scratch.as_ref()?.write(&mut rows);

        // A node with a full disk must be able to start.
        let written = written.inspect_err(|error| tracing::warn!(%error, "cannot move a state out of memory"));
        Some(ScratchTable { freeze, table: written.ok()? })
    }
}

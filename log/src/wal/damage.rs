//! Tracks the corruption that reads and the scrub (the periodic check of all files) have found, and rewrites damaged payloads.
//!
//! If only the payload of an entry is damaged, its header still says what it was. The same bytes can then be fetched from
//! another replica (`crate::repair`), and written to the same place. Nothing else can be repaired: other frames, and all
//! headers, exist only on this node.
use super::{
    Wal,
    frame::{HEADER_LEN, frame_len},
    index::FrameLocation,
};
use crate::{
    halt::Halt,
    id::{LogId, PartitionId},
    world,
};
use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::{Notify, futures::Notified};

/// How long readers wait for a repair. After that they fail at once, until it succeeds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of entries that wait for a repair. Further ones are reported again by their next read.
const MAX_DAMAGED: usize = 1024;

/// An entry whose header is intact, but whose payload has another checksum. A failed read has it inside its `io::Error`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub(crate) struct DamagedPayload {
    pub partition: PartitionId,
    pub id: LogId,
    /// The checksum that the payload had.
    pub crc: u32,
    pub(super) location: FrameLocation,
    /// The file, the position and the entry, for people.
    pub what: String,
}

impl DamagedPayload {
    /// The damage that a read has failed with, if it is of this kind.
    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Whether `payload` is the original content: it has the length and the checksum that the header states.
    pub(crate) fn is_payload(&self, payload: &[u8]) -> bool {
        payload.len() == self.location.len as usize && crc32c::crc32c(payload) == self.crc
    }

    fn key(&self) -> (PartitionId, LogId) {
        (self.partition, self.id)
    }
}

/// Whether a read has failed because of the data on the disk, and not for a temporary reason.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// The corruption that a node has found since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// Number of entries that were repaired.
    pub repaired: u64,
    /// What is still damaged: file, position and reason.
    pub unrepaired: Vec<String>,
    /// Bytes that the scrub has verified.
    pub scrubbed_bytes: u64,
}

/// The damage of one node.
#[derive(Debug, Default)]
pub(crate) struct DamageList {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    payloads: BTreeMap<(PartitionId, LogId), PendingRepair>,
    /// The first damage that cannot be repaired, as the reason to halt.
    fatal: Option<Halt>,
    repaired: u64,
    /// Entries that were repaired, or have left the log.
    resolved: u64,
    scrubbed_bytes: u64,
}

#[derive(Debug)]
struct PendingRepair {
    damaged: DamagedPayload,
    /// A reader has waited for [`REPAIR_TIMEOUT`], and the entry is still damaged.
    is_overdue: bool,
}

impl DamageList {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("bookkeeping does not panic")
    }

    /// Records the error of a read, if it shows damage.
    pub(crate) fn report(&self, error: &io::Error) {
        let Some(damaged) = DamagedPayload::of(error) else {
            if is_damage(error) {
                self.report_fatal(Halt::Corrupt(error.to_string()));
            }
            return;
        };

        let mut state = self.state();
        if state.payloads.len() < MAX_DAMAGED && !state.payloads.contains_key(&damaged.key()) {
            tracing::warn!(damage = damaged.what, "found a damaged entry; asking the other nodes for it");
            state.payloads.insert(damaged.key(), PendingRepair { damaged: damaged.clone(), is_overdue: false });
            drop(state);
            self.changed.notify_waiters();
        }
    }

    /// Records damage that cannot be repaired.
    pub(crate) fn report_fatal(&self, reason: Halt) {
        let mut state = self.state();
        if state.fatal.is_none() {
            tracing::error!(%reason, "found damage that cannot be repaired; this node halts when the others can spare it");
            state.fatal = Some(reason);
            drop(state);
            self.changed.notify_waiters();
        }
    }

    /// The entries that wait for a repair.
    pub(crate) fn payloads(&self) -> Vec<DamagedPayload> {
        self.state().payloads.values().map(|pending| pending.damaged.clone()).collect()
    }

    /// Whether an entry of this partition waits for a repair.
    pub(crate) fn has_payload_of(&self, partition: PartitionId) -> bool {
        self.state().payloads.keys().any(|(of, _)| *of == partition)
    }

    /// Whether the repair of an entry is overdue, or may not have fitted into the list. `None`: no repair is pending.
    fn is_overdue(&self, key: (PartitionId, LogId)) -> Option<bool> {
        let state = self.state();
        let is_full = state.payloads.len() >= MAX_DAMAGED;
        state.payloads.get(&key).map(|pending| pending.is_overdue).or(is_full.then_some(true))
    }

    /// Number of entries that do not wait for a repair any more.
    pub(crate) fn resolved(&self) -> u64 {
        self.state().resolved
    }

    /// Whether any entry is damaged, or was.
    pub(crate) fn was_found(&self) -> bool {
        let state = self.state();
        state.repaired > 0 || !state.payloads.is_empty()
    }

    pub(crate) fn fatal(&self) -> Option<Halt> {
        self.state().fatal.clone()
    }

    /// Ends the wait for an entry: it was repaired, or is not in the log any more.
    pub(crate) fn remove(&self, damaged: &DamagedPayload, is_repaired: bool) {
        let mut state = self.state();
        state.payloads.remove(&damaged.key());
        state.resolved += 1;
        state.repaired += u64::from(is_repaired);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Counts a repair outside of the WAL.
    pub(crate) fn count_repair(&self) {
        self.state().repaired += 1;
    }

    pub(super) fn count_scrubbed(&self, bytes: u64) {
        self.state().scrubbed_bytes += bytes;
    }

    /// Resolves after the next change, counted from this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(crate) fn summary(&self) -> DamageReport {
        let state = self.state();
        let payloads = state.payloads.values().map(|pending| pending.damaged.what.clone());
        let unrepaired = state.fatal.iter().map(|halt| halt.detail().to_owned()).chain(payloads).collect();
        DamageReport { repaired: state.repaired, unrepaired, scrubbed_bytes: state.scrubbed_bytes }
    }
}

impl Wal {
    /// The corruption that was found in this WAL.
    pub(crate) fn damage(&self) -> &DamageList {
        &self.inner.shared.damage
    }

    /// Waits until the damage that a read has failed with is repaired. Otherwise returns the error.
    pub(crate) async fn await_repair(&self, error: io::Error) -> io::Result<()> {
        let Some(key) = DamagedPayload::of(&error).map(DamagedPayload::key) else { return Err(error) };
        let list = self.damage();

        let repaired = async {
            loop {
                let changed = list.changed();
                match list.is_overdue(key) {
                    Some(false) => changed.await,
                    is_overdue => return is_overdue.is_none(),
                }
            }
        };
        if world::timeout(REPAIR_TIMEOUT, repaired).await.unwrap_or(false) {
            return Ok(());
        }

        if let Some(pending) = list.state().payloads.get_mut(&key) {
            pending.is_overdue = true;
        }
        Err(error)
    }

    /// Whether the file with the damage was deleted. The entry may be intact in another one.
    pub(crate) fn is_deleted(&self, damaged: &DamagedPayload) -> bool {
        self.inner.shared.is_deleted(damaged.location.file)
    }

    /// Writes a payload again, with its padding, syncs it and reads it back. Blocks on the disk. `false`: the file
    /// cannot be opened now, perhaps because it was deleted.
    ///
    /// # Errors
    /// The disk has failed, so the node must halt.
    pub(crate) fn rewrite(&self, damaged: &DamagedPayload, payload: &[u8]) -> io::Result<bool> {
        assert!(damaged.is_payload(payload), "the caller checks the payload");

        let segments = &self.inner.shared.segments;
        let FrameLocation { file, offset, len } = damaged.location;
        let mut padded = payload.to_vec();
        padded.resize(frame_len(len.into()) as usize - HEADER_LEN, 0);

        let Ok(file) = segments.disk().open(&segments.path(file)) else { return Ok(false) };
        file.write_all_at(offset + HEADER_LEN as u64, &[&padded])?;
        file.sync_all()?;

        file.evict(offset, frame_len(len.into()));
        let mut found = vec![0; padded.len()];
        file.read_exact_at(offset + HEADER_LEN as u64, &mut found)?;
        if found == padded { Ok(true) } else { Err(io::Error::other("the disk returns other bytes than were written")) }
    }
}

//! Converts and checks states that another build (another executable) of the service has stored.
//!
//! After a change of the state version, a replica normally rebuilds its state from all events. If old events were deleted, it
//! migrates its *base* instead, the checkpoint after which its log begins. The bases of the replicas are at different entries, so
//! the results may differ. The leader then copies its state into the log, in parts between commands. A copied part stays equal on
//! all replicas, because an aggregate depends only on its own events and on the state of the partition.
//!
//! `Lineage` says whether a state is exact (comparable between replicas), migrated, or being replaced by such a copy.
use super::{
    MemoryLimit, ScratchTable, State,
    aggregates::{Aggregates, OtherRows},
};
use crate::service::{CodecError, Service, Storable};
use corduroy_log::Table;
use corduroy_proto::runtime::{self as pb, Lineage};
use prost::Message as _;

impl State {
    /// Restores a state of an earlier version.
    pub(crate) fn migrate<S: Service>(
        stored: &pb::ServiceState,
        table: Option<Table>,
        version: u32,
        memory: &MemoryLimit,
    ) -> Result<Self, CodecError> {
        let has_events = stored.end > 0;
        let partition = has_events.then(|| S::migrate_partition(version, &stored.partition)).transpose();
        let partition = partition.map_err(|why| why.context("state of the partition"))?.unwrap_or_default();
        partition.to_stored_checked()?;

        let mut state = State::of::<S>(partition).with_stored_rows(stored, table)?;
        let rows = state.rows("", None);
        state.aggregates = Aggregates::default();
        for (key, row) in rows {
            let migrated = S::migrate(version, &row).and_then(|state| state.to_stored_checked());
            let migrated = migrated.map_err(|why| why.context(format_args!("aggregate {key:?}")))?;
            state.aggregates.replace(&key, None, Some(migrated));
            state.limit_memory(memory);
        }

        state.lineage = if has_events { Lineage::Migrated } else { Lineage::Exact };
        Ok(state)
    }

    /// Moves the aggregates into a scratch table, if too many are in memory.
    fn limit_memory(&mut self, memory: &MemoryLimit) {
        if self.is_over(memory.bytes, OtherRows::default())
            && let Some(ScratchTable { freeze, table }) = memory.write(self.freeze(memory.bytes, OtherRows::default()))
        {
            drop(self.table_written(freeze, table));
        }
    }

    /// Checks that this build would store the same bytes for each value.
    pub(crate) fn check_types<S: Service>(stored: &pb::ServiceState, table: Option<Table>) -> Result<(), CodecError> {
        check_type::<S::Partition>(&stored.partition).map_err(|why| why.context("state of the partition"))?;
        let state = State::new::<S>().with_stored_rows(stored, table)?;
        let mut rows = state.rows("", None);
        rows.try_for_each(|(key, row)| {
            check_type::<S::State>(&row).map_err(|why| why.context(format_args!("aggregate {key:?}")))
        })
    }

    /// The hash, if other replicas with this state version must have the same one.
    pub(crate) fn exact_hash(&self) -> Option<u64> {
        (self.lineage == Lineage::Exact).then(|| self.hash())
    }

    /// Whether this replica or another one may have a migrated state.
    pub(crate) fn needs_copy(&self, state_changes: u64, is_trimmed: bool) -> bool {
        self.lineage != Lineage::Exact || is_trimmed && self.copied < state_changes
    }

    /// The part of a copy that begins at a key. It has at most `limit` bytes of aggregates, or only one.
    pub(crate) fn copy_from(&self, from: String, limit: usize, state_changes: u64) -> pb::StateCopy {
        let rows = self.aggregates.walk(&from);
        let partition = from.is_empty().then(|| self.encoded_partition().into());
        let mut copy = pb::StateCopy { from, partition, state_changes, ..pb::StateCopy::default() };

        let mut bytes = 0;
        for (key, row) in rows {
            let row = pb::StoredAggregate { key: key.to_string(), state: row.to_vec().into(), removed: false };
            bytes += row.encoded_len() + 4;
            if bytes > limit && !copy.aggregates.is_empty() {
                copy.until = Some(row.key);
                break;
            }
            copy.aggregates.push(row);
        }
        copy
    }

    /// Replaces a part of the state. Fails if this build cannot read the copy.
    pub(crate) fn apply_copy<S: Service>(&mut self, copy: &pb::StateCopy) -> Result<(), CodecError> {
        if let Some(partition) = &copy.partition {
            *self.partition_mut::<S>() = S::Partition::from_stored(partition)?;
        }
        self.replace_rows(copy, check_type::<S::State>)
    }

    fn replace_rows(
        &mut self,
        copy: &pb::StateCopy,
        check: fn(&[u8]) -> Result<(), CodecError>,
    ) -> Result<(), CodecError> {
        if copy.partition.is_some() && self.lineage == Lineage::Migrated {
            self.lineage = Lineage::Replacing;
        }

        let is_in_part = |key: &str| copy.until.as_deref().is_none_or(|until| key < until);
        for (key, row) in self.aggregates.walk(&copy.from).take_while(|(key, _)| is_in_part(key)) {
            self.aggregates.replace(&key, Some(&row), None);
        }
        for pb::StoredAggregate { key, state, .. } in &copy.aggregates {
            check(state).map_err(|why| why.context(format_args!("aggregate {key:?}")))?;
            self.aggregates.replace(key, None, Some(state.to_vec()));
        }

        if copy.until.is_none() && self.lineage != Lineage::Migrated {
            self.lineage = Lineage::Exact;
            self.copied = copy.state_changes;
        }
        Ok(())
    }
}

fn check_type<T: Storable>(stored: &[u8]) -> Result<(), CodecError> {
    match T::from_stored(stored)?.to_stored()? == stored {
        true => Ok(()),
        false => Err(CodecError::new("its fields have changed")),
    }
}

//! Command batches and their encoding. A command batch is what a service's executor (the loop at the leader that handles
//! commands and other inputs) decided in one round. Its *sources* are the partitions whose records the service reads.
use super::{Batch, BatchHeader, Conditions, Kind, layout, records::check_record};
use crate::{
    error::LogError,
    id::{Offset, PartitionId, Term},
    limits::Limits,
};
use bytes::{BufMut, Bytes, BytesMut};
use corduroy_proto::{
    NewRecord, Timestamp,
    batch::{CommandHeader, SourceAdvance},
};
use std::{collections::BTreeMap, ops::Range};

/// The result of one decision round, written as one entry: events, the progress in their sources, and effects. It is accepted or rejected
/// as a whole; see [`CommandWriter::write`](crate::CommandWriter::write).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandBatch {
    /// The term in which the batch was decided. In an entry of another term, the batch is rejected.
    pub term: Term,
    /// Number among the accepted command batches of that term, from 0. If another number is next, the batch is rejected.
    pub sequence: u64,
    /// Log time of its events.
    pub time: Timestamp,
    /// The offsets read from each source. The batch is rejected unless each range starts at the next offset of its source.
    /// The first range of a source may start at any offset, and may be empty.
    pub sources: BTreeMap<PartitionId, Range<Offset>>,
    /// Data for the service's own state machine on every replica ([`Machine`](crate::partition::Machine)).
    pub effects: Bytes,
    /// Ordinary records, which have offsets and can be read and subscribed to. May be empty.
    pub events: Vec<NewRecord>,
}

impl CommandBatch {
    /// Checks the batch against the limits and encodes it.
    pub(crate) fn seal(&self, limits: &Limits) -> Result<Batch, LogError> {
        let sources = u16::try_from(self.sources.len()).map_err(|_| too_many("sources", self.sources.len()))?;
        let count = u32::try_from(self.events.len()).map_err(|_| too_many("events", self.events.len()))?;
        let effects =
            u32::try_from(self.effects.len()).map_err(|_| too_many("bytes of effects", self.effects.len()))?;

        let command = CommandHeader { term: self.term, sequence: self.sequence, sources, effects };
        let header = BatchHeader {
            kind: Kind::Commands,
            count,
            time: self.time.0,
            is_time_unconfirmed: false,
            conditions: Conditions::default(),
            command: Some(command),
        };

        let mut size = (header.len() + command.prelude()) as u64;
        for (index, event) in self.events.iter().enumerate() {
            size += check_record(index, event, limits)?;
        }
        if size > limits.batch_bytes {
            return Err(LogError::BatchTooLarge { size, limit: limits.batch_bytes });
        }

        let mut buffer = BytesMut::with_capacity(size as usize);
        buffer.put_bytes(0, header.len());
        for (partition, read) in &self.sources {
            SourceAdvance { partition: partition.0, from: read.start, to: read.end }.encode(&mut buffer);
        }
        buffer.put_slice(&self.effects);
        for event in &self.events {
            layout::put_record(&mut buffer, event);
        }
        Ok(Batch::seal(header, buffer))
    }
}

fn too_many(what: &str, count: usize) -> LogError {
    LogError::Invalid(format!("too many {what} in a command batch: {count}"))
}

impl Batch {
    /// The header fields of a command batch. `None` for other batches.
    pub(crate) fn command_header(&self) -> Option<CommandHeader> {
        self.0.header().command
    }

    /// The term in which a command batch was decided. `None` for other batches.
    pub fn term(&self) -> Option<Term> {
        self.command_header().map(|command| command.term)
    }

    /// The offsets that a command batch read from each source.
    pub fn sources(&self) -> impl Iterator<Item = (PartitionId, Range<Offset>)> {
        self.0.sources().map(|source| (PartitionId(source.partition), source.from..source.to))
    }

    /// The effects of a command batch. Empty for other batches. Shares the memory of the batch.
    pub fn effects(&self) -> Bytes {
        self.0.effects()
    }
}

//! Reads command batches back from the log, so that tests can check that each took effect once.
use crate::{batch::CommandBatch, partition::PlacedBatch};
use corduroy_proto::NewRecord;

/// Decodes a batch of the log as a command batch. `None` if it is another kind of batch, or its records do not decode.
pub fn command_batch_in(placed: &PlacedBatch) -> Option<CommandBatch> {
    let batch = &placed.batch;
    let header = batch.command_header()?;
    let records = batch.decode(placed.base).ok()?;
    Some(CommandBatch {
        term: header.term,
        sequence: header.sequence,
        time: batch.time(),
        sources: batch.sources().collect(),
        effects: batch.effects(),
        events: records.into_iter().map(NewRecord::from).collect(),
    })
}

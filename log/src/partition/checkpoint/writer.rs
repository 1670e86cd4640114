//! The task that writes and removes all checkpoints of a node. It has its own thread, where it may block, and handles one file at a time,
//! so that checkpoints of many partitions do not slow down the WAL.
//!
//! A checkpoint is written from an *image*: a copy of a partition's state at one entry. The large part of the state of its state machine
//! (the *machine*) goes into a separate file of sorted rows, a *table*.
use super::{
    store::{Store, WriteError},
    table::Table,
};
use crate::{
    halt::Halt,
    id::PartitionId,
    partition::{AppliedState, Image, TableImage},
};
use std::{cmp::Ordering, io, sync::Arc};
use tokio::sync::{mpsc, oneshot};

pub(super) enum Job {
    Run(Work),
    Close { done: oneshot::Sender<()> },
}

type Work = Box<dyn FnOnce(&Store) + Send>;

/// A table that was written for an image of a machine.
struct NewTable {
    /// The number of the image, from [`TableImage::New`].
    freeze: u64,
    table: Table,
}

/// Handles jobs until it is closed, or until all senders are dropped.
pub(super) async fn run(store: Arc<Store>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        match job {
            Job::Run(work) => work(&store),
            Job::Close { done } => {
                let _ = done.send(());
                return;
            }
        }
    }
}

/// Writes a checkpoint, unless there is a newer one. The machine learns when its rows are in a table.
pub(super) fn save(store: &Store, partition: PartitionId, applied: &AppliedState, image: Image) -> io::Result<()> {
    let saved = match Some(image.reached().index).cmp(&store.newest(partition)) {
        Ordering::Less => return Ok(()),
        Ordering::Equal => save_table(store, partition, image),
        Ordering::Greater => save_image(store, partition, image),
    };

    if let Some(NewTable { freeze, table }) = saved.map_err(|error| report(store, partition, error))? {
        applied.table_written(freeze, table);
    }
    Ok(())
}

/// Logs a failed write, or halts the node if its disk has failed.
pub(super) fn report(store: &Store, partition: PartitionId, error: WriteError) -> io::Error {
    match error {
        WriteError::Disk(error) => {
            let what = format!("cannot write a checkpoint of partition {partition}: {error}");
            store.halt(Halt::DiskFailed(what.clone()));
            io::Error::new(error.kind(), what)
        }
        error => {
            tracing::error!(%partition, %error, "no checkpoint was written; the previous one is kept");
            let kind = if let WriteError::Refused(cause) = &error { cause.kind() } else { io::ErrorKind::Other };
            io::Error::new(kind, error)
        }
    }
}

/// Writes only the new table of an image, if it has one: a replay has written the checkpoint at its entry already. Without that table,
/// an idle partition would keep its old one for ever, with the rows that were replaced.
fn save_table(store: &Store, partition: PartitionId, mut image: Image) -> Result<Option<NewTable>, WriteError> {
    let TableImage::New(freeze, rows) = image.take_table() else { return Ok(None) };
    let index = image.reached().index;

    // The rows differ if the checkpoint is the snapshot of another state version.
    let Some(table) = store.find_or_write_table(partition, index, rows)? else { return Ok(None) };
    store.set_table_in_use(partition, index);
    Ok(Some(NewTable { freeze, table }))
}

/// Writes the table first, because the checkpoint names it. Returns the table if it is new.
fn save_image(store: &Store, partition: PartitionId, mut image: Image) -> Result<Option<NewTable>, WriteError> {
    let (table, freeze) = match image.take_table() {
        TableImage::None => (None, None),
        TableImage::Unchanged(table) => (Some(table), None),
        TableImage::New(freeze, rows) => {
            (Some(store.write_table(partition, image.reached().index, rows)?), Some(freeze))
        }
    };

    let written = store.write(partition, &image.encode(table.as_ref().map(|table| table.reference().clone())));
    if let (Err(WriteError::Refused(_) | WriteError::ReadBack(_)), Some(table), Some(_)) = (&written, &table, freeze) {
        store.remove_table(partition, table.reference().index);
    }
    written.map(|()| freeze.zip(table).map(|(freeze, table)| NewTable { freeze, table }))
}

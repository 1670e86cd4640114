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
use std::{io, sync::Arc};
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
    if Some(image.reached().index) <= store.newest(partition) {
        return Ok(());
    }

    if let Some(NewTable { freeze, table }) =
        save_image(store, partition, image).map_err(|error| report(store, partition, error))?
    {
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

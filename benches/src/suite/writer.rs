//! The writers. Each appends numbered records to its partition, one at a time, and logs the responses.
use super::{
    record_check::ExpectedRecords,
    values::{MIN_VALUE_BYTES, value_of},
};
use corduroy::cli::Failure;
use corduroy_client::{Client, Error, NewRecord};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Pause after a failed append.
const PAUSE: Duration = Duration::from_millis(5);

/// The responses that a writer received.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Number of records sent. They are numbered from 0.
    pub(super) sent: u64,
    /// Acknowledgements, in order of time and record number.
    pub(super) acks: Vec<Ack>,
    /// Number of records with an unknown outcome.
    pub(super) unknown: u64,
    /// Numbers of the refused records.
    pub(super) refused: Vec<u64>,
}

/// The acknowledgement of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub(super) number: u64,
    pub(super) offset: u64,
    pub(super) at: Instant,
}

impl History {
    /// Returns the records that the log must contain.
    pub(super) fn expected(&self) -> ExpectedRecords {
        let acked = self.acks.iter().map(|ack| (ack.number, ack.offset)).collect();
        ExpectedRecords { sent: self.sent, acked, refused: self.refused.clone() }
    }
}

/// The writers of all partitions.
pub(super) struct Writers {
    tasks: JoinSet<()>,
    histories: Vec<Arc<Mutex<History>>>,
    stop: Arc<AtomicBool>,
}

impl Writers {
    pub(super) fn start(client: &Client, topic: &str, partitions: u32) -> Self {
        let mut writers = Writers { tasks: JoinSet::new(), histories: Vec::new(), stop: Arc::default() };
        for partition in 0..partitions {
            let history = Arc::default();
            writers.histories.push(Arc::clone(&history));
            writers.tasks.spawn(write(client.clone(), topic.to_owned(), partition, history, writers.stop.clone()));
        }
        writers
    }

    pub(super) fn partitions(&self) -> u32 {
        u32::try_from(self.histories.len()).expect("made for a u32 of partitions")
    }

    /// Returns the history of one partition so far.
    pub(super) fn history(&self, partition: u32) -> MutexGuard<'_, History> {
        lock(&self.histories[partition as usize])
    }

    /// Returns the time from `since` until the next acknowledgement of a partition. `None` if there was none.
    pub(super) fn next_ack(&self, partition: u32, since: Instant) -> Option<Duration> {
        let history = self.history(partition);
        let next = history.acks.partition_point(|ack| ack.at < since);
        history.acks.get(next).map(|ack| ack.at - since)
    }

    /// Stops the writers when their appends in flight are answered. Returns their histories.
    pub(super) async fn stop(&mut self) -> Result<Vec<History>, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(done) = self.tasks.join_next().await {
            done.map_err(|error| Failure::refused(format!("a writer failed: {error}")))?;
        }
        Ok(self.histories.iter().map(|history| lock(history).clone()).collect())
    }
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn write(client: Client, topic: String, partition: u32, history: Arc<Mutex<History>>, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let number = {
            let mut history = lock(&history);
            history.sent += 1;
            history.sent - 1
        };
        let answer = client
            .append(&topic, Some(partition), vec![NewRecord::new(value_of(partition, number, MIN_VALUE_BYTES))])
            .await;
        let at = Instant::now();
        let failed = {
            let mut history = lock(&history);
            match answer {
                Ok(appended) => history.acks.push(Ack { number, offset: appended.first_offset, at }),
                Err(Error::UnknownOutcome(_)) => history.unknown += 1,
                Err(_) => history.refused.push(number),
            }
            history.acks.last().is_none_or(|last| last.number != number)
        };
        if failed {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

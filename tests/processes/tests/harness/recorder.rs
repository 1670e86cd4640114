//! Records every append and read of the load with its times, as input for the checker.
use corduroy_client::{Ack, Error, NewRecord, Record};
use corduroy_tests::checker::{
    Append, Consistency, Entry, History, Moment, Outcome, Read, RecordId, SessionId, ValueHash,
};
use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Assigns record ids and sessions, and records the history of a run. All clients of the run share it.
#[derive(Debug)]
pub struct Recorder {
    /// Start of the run; all recorded times are relative to it.
    began: Instant,
    next_id: AtomicU64,
    next_session: AtomicU32,
    /// Number of acknowledged records, by partition.
    acked: Vec<AtomicU64>,
    history: Mutex<History>,
}

/// Id and hash of a record that a client sends.
#[derive(Clone, Copy, Debug)]
pub struct SentRecord {
    id: RecordId,
    value: ValueHash,
}

impl Recorder {
    /// Creates an empty history for a topic with this many partitions.
    pub fn new(partitions: u32) -> Self {
        Recorder {
            began: Instant::now(),
            next_id: AtomicU64::new(1),
            next_session: AtomicU32::new(0),
            acked: (0..partitions).map(|_| AtomicU64::new(0)).collect(),
            history: Mutex::default(),
        }
    }

    /// Time since the start of the run.
    pub fn now(&self) -> Moment {
        Moment(u64::try_from(self.began.elapsed().as_nanos()).expect("a run lasts less than 500 years"))
    }

    /// Returns a new session id. Each client of the load has its own.
    pub fn session(&self) -> SessionId {
        SessionId(self.next_session.fetch_add(1, Ordering::Relaxed))
    }

    /// Creates a record with a unique id. Some records have a key or headers, and payload lengths vary, so that the
    /// checker compares these as well.
    pub fn record(&self, session: SessionId) -> (NewRecord, SentRecord) {
        let bytes = self.next_id.load(Ordering::Relaxed) * 37 % 601;
        self.record_of(session, usize::try_from(bytes).expect("below 601"))
    }

    /// Like [`Recorder::record`], with a payload of about `bytes` bytes.
    pub fn record_of(&self, session: SessionId, bytes: usize) -> (NewRecord, SentRecord) {
        let number = self.next_id.fetch_add(1, Ordering::Relaxed);
        let filler = "x".repeat(bytes);
        let mut record = NewRecord::new(format!("{number} {filler}"));
        if number.is_multiple_of(3) {
            record = record.with_key(format!("customer-{}", number % 17));
        }
        if number.is_multiple_of(5) {
            record = record.with_header("session", session.0.to_string()).with_header("empty", "");
        }
        let headers = record.headers.iter().map(|header| (header.name.as_str(), &header.value[..]));
        let value = ValueHash::of(record.key.as_deref(), headers, &record.value);
        let id = RecordId::new(number).expect("numbers begin at 1");
        (record, SentRecord { id, value })
    }

    /// Adds the result of one append request to the history. Its records share their start and end time.
    pub fn add_append(&self, session: SessionId, sent: &[SentRecord], start: Moment, answer: &Result<Ack, Error>) {
        let end = self.now();
        let mut history = self.history();
        for (sent, index) in sent.iter().zip(0..) {
            let outcome = match answer {
                Ok(ack) => Outcome::Acked { partition: ack.partition, offset: ack.first_offset + index },
                // For every other error the client guarantees that nothing was appended.
                Err(Error::UnknownOutcome(_)) => Outcome::Unknown,
                Err(_) => Outcome::Refused,
            };
            history.appends.push(Append { session, id: sent.id, value: sent.value, start, end, outcome });
        }
        if let Ok(ack) = answer {
            self.acked[ack.partition as usize].fetch_add(u64::from(ack.count), Ordering::Relaxed);
        }
    }

    /// Adds one successful read to the history.
    pub fn add_read(
        &self,
        session: SessionId,
        partition: u32,
        start: Moment,
        consistency: Consistency,
        records: &[Record],
        end_offset: u64,
    ) {
        let records = records.iter().map(entry).collect();
        let read = Read { session, start, end: self.now(), partition, consistency, records, end_offset };
        self.history().reads.push(read);
    }

    /// Number of acknowledged records so far, by partition.
    pub fn acked(&self) -> Vec<u64> {
        self.acked.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// For each partition, the longest time without an acknowledgement between `since` and now.
    pub fn gaps(&self, since: Moment) -> Vec<Duration> {
        let history = self.history();
        let longest = |partition: u32| {
            let acked = |append: &&Append| {
                matches!(append.outcome, Outcome::Acked { partition: of, .. } if of == partition) && append.end > since
            };
            let mut times: Vec<Moment> = history.appends.iter().filter(acked).map(|append| append.end).collect();
            times.extend([since, self.now()]);
            times.sort();
            times.windows(2).map(|pair| Duration::from_nanos(pair[1].0 - pair[0].0)).max().unwrap_or_default()
        };
        (0..self.acked.len() as u32).map(longest).collect()
    }

    /// Returns the history so far, and leaves an empty one.
    pub fn take(&self) -> History {
        std::mem::take(&mut self.history())
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts a record that a client received into the checker's form.
pub fn entry(record: &Record) -> Entry {
    let headers = record.headers.iter().map(|header| (header.name.as_str(), &header.value[..]));
    let value = ValueHash::of(record.key.as_deref(), headers, &record.value);
    Entry { offset: record.offset, id: id_in(&record.value), value, time: record.time.0 }
}

/// The record id at the start of a payload. `None` if the load did not write it.
pub fn id_in(payload: &[u8]) -> Option<RecordId> {
    let number = payload.split(|byte| *byte == b' ').next()?;
    std::str::from_utf8(number).ok()?.parse().ok().and_then(RecordId::new)
}

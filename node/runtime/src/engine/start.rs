//! Where a new reader begins in a partition, and how it gets the states of a service before its events. A *reader* is a source of a
//! service, or a projection.
//!
//! No snapshot of all states is taken. They are read in pages, by key, and each page is as of another offset:
//!
//! ```text
//!   ┌─▶ read the page after the last delivered key. It includes the events below its end offset
//!   │   read the events up to that offset: deliver those of delivered keys, and drop the others
//!   └── deliver the states of the page, one by one
//! ```
//!
//! **Invariant**: at each [`SourcePosition`], the reader knows the aggregates with delivered keys as they were at its offset, and
//! knows nothing of the others. So it can store any position, and continue there with a newer page.
use crate::service::{Page, Row, Start, state::Delivered};
use bytes::Bytes;
use corduroy_log::{Consistency, Log, LogError, NewRecord, Offset, Record, Subscription, Timestamp};
use corduroy_proto::runtime as pb;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, sync::Arc};

/// How far a reader is in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourcePosition {
    /// The next offset to read.
    pub offset: Offset,
    #[serde(default, skip_serializing_if = "Delivered::is_all")]
    pub delivered: Delivered,
}

impl SourcePosition {
    /// The position of a reader that needs only events.
    pub(crate) fn at(offset: Offset) -> Self {
        SourcePosition { offset, delivered: Delivered::All }
    }

    /// Chooses the first position of a reader. After an error, choose again.
    pub(crate) async fn choose(log: &Log, topic: &str, partition: u32, start: Start) -> Result<Self, LogError> {
        let kept = log.offsets(topic, partition, Consistency::Linearizable).await?;
        match start {
            Start::Latest => Ok(SourcePosition::at(kept.end)),
            Start::States => Ok(SourcePosition { offset: kept.end, delivered: Delivered::Nothing }),
            Start::Earliest if kept.start == 0 => Ok(SourcePosition::at(0)),
            Start::Earliest => {
                // The retention may have deleted more meanwhile, and a start that is stored cannot be changed.
                if !kept.is_empty() {
                    let mut probe = log.subscribe(topic, partition, kept.start)?;
                    probe.next_batches().await?;
                }
                let offset = kept.start;
                tracing::warn!(topic, partition, offset, "a new reader begins after records that are deleted");
                Ok(SourcePosition::at(offset))
            }
        }
    }
}

/// Asks for the states that follow a position, as of its offset or a later one.
pub(crate) struct PageRequest {
    pub service: String,
    pub partition: u32,
    pub position: SourcePosition,
}

/// Encoded states, ordered by key.
pub(crate) struct StatePage {
    rows: VecDeque<Row<Bytes>>,
    is_last: bool,
    /// The states include exactly the events below this offset.
    end: Offset,
    time: Timestamp,
}

impl StatePage {
    pub(crate) fn new(page: Page<Bytes>, end: Offset, time: Timestamp) -> Self {
        StatePage { is_last: page.next.is_none(), rows: page.rows.into(), end, time }
    }
}

/// Reads a page from any replica.
pub(crate) type ReadPage = Arc<dyn Fn(PageRequest) -> BoxFuture<'static, Result<StatePage, LogError>> + Send + Sync>;

/// An event, or a state in the form of a record.
pub(crate) struct Delivery {
    pub record: Record,
    pub is_state: bool,
}

impl Delivery {
    pub(crate) fn cause(&self, topic: &str, partition: u32) -> pb::SourceCause {
        let Record { offset, time, .. } = self.record;
        pb::SourceCause { topic: topic.to_owned(), partition, offset, time: time.0, is_state: self.is_state }
    }
}

/// Merges pages of states with events; see the module documentation. No I/O.
struct Merger {
    position: SourcePosition,
    page: Option<StatePage>,
    /// The events from the position on that are read already.
    records: VecDeque<Record>,
}

impl Merger {
    fn new(position: SourcePosition) -> Self {
        Merger { position, page: None, records: VecDeque::new() }
    }

    fn needs_page(&self) -> bool {
        self.page.is_none() && !self.position.delivered.is_all()
    }

    /// Whether an event comes next.
    fn is_at_event(&self) -> bool {
        self.page.as_ref().map_or(self.position.delivered.is_all(), |page| self.position.offset < page.end)
    }

    fn needs_records(&self) -> bool {
        self.is_at_event() && self.records.is_empty()
    }

    /// Advances the position to just after the next delivery. `None`: a page or records are needed, or a page has ended. So no event
    /// comes between two `None`s together with the state of its key.
    fn next_delivery(&mut self) -> Option<Delivery> {
        loop {
            if self.is_at_event() {
                let record = self.records.pop_front()?;
                self.position.offset = record.offset + 1;
                let key = record.key.as_deref().and_then(|key| str::from_utf8(key).ok()).unwrap_or_default();
                if self.position.delivered.includes(key) {
                    return Some(Delivery { record, is_state: false });
                }
                continue;
            }

            let page = self.page.as_mut()?;
            match page.rows.pop_front() {
                // A scan after the empty key returns that key again.
                Some(row) if self.position.delivered.includes(&row.key) => {}
                Some(Row { key, state }) => {
                    self.position.delivered = Delivered::UpTo(key.clone());
                    let record = NewRecord::new(state).with_key(key).at(page.end, page.time);
                    return Some(Delivery { record, is_state: true });
                }
                None => {
                    if page.is_last {
                        self.position.delivered = Delivered::All;
                    }
                    self.page = None;
                    return None;
                }
            }
        }
    }
}

/// Reads the states and events of a partition, from a position on. It holds one page and one read of events.
pub(crate) struct MergingReader {
    topic: String,
    partition: u32,
    subscription: Subscription,
    read_page: ReadPage,
    merger: Merger,
}

impl MergingReader {
    pub(crate) fn open(
        log: &Log,
        read_page: ReadPage,
        topic: &str,
        partition: u32,
        position: SourcePosition,
    ) -> Result<Self, LogError> {
        let subscription = log.subscribe(topic, partition, position.offset)?;
        Ok(MergingReader { topic: topic.to_owned(), partition, subscription, read_page, merger: Merger::new(position) })
    }

    /// The position after all that [`MergingReader::next_delivery`] has returned.
    pub(crate) fn position(&self) -> &SourcePosition {
        &self.merger.position
    }

    /// The next state or event. `None`: call [`MergingReader::fetch`] first. The position may have advanced even then.
    pub(crate) fn next_delivery(&mut self) -> Option<Delivery> {
        self.merger.next_delivery()
    }

    /// Waits until the position can advance.
    pub(crate) async fn fetch(&mut self) -> Result<(), LogError> {
        if self.merger.needs_page() {
            let position = self.merger.position.clone();
            let offset = position.offset;
            let request = PageRequest { service: self.topic.clone(), partition: self.partition, position };
            let page = (self.read_page)(request).await?;
            if page.end < offset {
                let name = format!("{}/{}", self.topic, self.partition);
                return Err(LogError::Unavailable(format!("the states of {name} are from before offset {offset}")));
            }
            self.merger.page = Some(page);
        }

        if self.merger.needs_records() {
            self.merger.records = self.subscription.next().await?.into();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

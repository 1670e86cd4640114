//! What a partition stores about its *sources* (the topics that it reads) beside their cursors. It changes in the same command batch as
//! the cursors do.
use corduroy_log::PartitionId;
use corduroy_proto::runtime as pb;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// The aggregates in a partition of a source whose states a reader has got. It gets only the events of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Delivered {
    Nothing,
    /// Those with this key or an earlier one.
    UpTo(String),
    /// No state is left, or the reader wants none.
    #[default]
    All,
}

impl Delivered {
    pub(crate) fn includes(&self, key: &str) -> bool {
        match self {
            Delivered::Nothing => false,
            Delivered::UpTo(last) => key <= last.as_str(),
            Delivered::All => true,
        }
    }

    pub(crate) fn is_all(&self) -> bool {
        *self == Delivered::All
    }

    pub(crate) fn last_key(&self) -> Option<&str> {
        match self {
            Delivered::UpTo(last) => Some(last.as_str()),
            Delivered::Nothing | Delivered::All => None,
        }
    }
}

/// The progress in all sources of a partition, or the part of it that one batch changes.
#[derive(Clone, Default)]
pub(crate) struct SourceProgress {
    first_topics: OrdMap<String, pb::FirstTopic>,
    delivered: OrdMap<PartitionId, Delivered>,
    first_events: OrdMap<PartitionId, u64>,
}

impl SourceProgress {
    pub(crate) fn is_empty(&self) -> bool {
        self.first_topics.is_empty() && self.delivered.is_empty() && self.first_events.is_empty()
    }

    /// The id of the topic with this name when the partition first had it as a source, or 0 if there was no such topic. Ids only
    /// rise, so a topic with a higher id was created later. `None`: this is not recorded yet.
    pub(crate) fn first_topic(&self, name: &str) -> Option<u32> {
        self.first_topics.get(name).map(|first| first.id)
    }

    /// How many partitions that topic had then. The others were added later.
    pub(crate) fn first_partitions(&self, name: &str) -> Option<u32> {
        self.first_topics.get(name).map(|first| first.partitions)
    }

    pub(crate) fn set_first_topic(&mut self, first: pb::FirstTopic) {
        self.first_topics.insert(first.name.clone(), first);
    }

    pub(crate) fn delivered(&self, source: PartitionId) -> &Delivered {
        static ALL: Delivered = Delivered::All;
        self.delivered.get(&source).unwrap_or(&ALL)
    }

    pub(crate) fn set_delivered(&mut self, source: PartitionId, delivered: Delivered) {
        self.delivered.insert(source, delivered);
    }

    /// The offset below which only the messages of a source count, and not its events.
    pub(crate) fn first_event(&self, source: PartitionId) -> u64 {
        self.first_events.get(&source).copied().unwrap_or(0)
    }

    pub(crate) fn set_first_event(&mut self, source: PartitionId, offset: u64) {
        self.first_events.insert(source, offset);
    }

    /// `None`: it is empty.
    pub(crate) fn encode(&self) -> Option<pb::SourceProgress> {
        let first_topics = self.first_topics.values().cloned();
        let states = self.delivered.iter().map(|(source, delivered)| pb::DeliveredStates {
            partition: source.0,
            last_key: delivered.last_key().map(str::to_owned),
            is_complete: delivered.is_all(),
        });
        let first_events =
            self.first_events.iter().map(|(source, &offset)| pb::FirstEvent { partition: source.0, offset });

        (!self.is_empty()).then(|| pb::SourceProgress {
            first_topics: first_topics.collect(),
            states: states.collect(),
            first_events: first_events.collect(),
        })
    }

    /// Applies what a batch or a checkpoint has stored.
    pub(crate) fn apply(&mut self, stored: Option<&pb::SourceProgress>) {
        let Some(stored) = stored else { return };
        for topic in &stored.first_topics {
            self.set_first_topic(topic.clone());
        }
        for first in &stored.first_events {
            self.set_first_event(PartitionId(first.partition), first.offset);
        }

        for states in &stored.states {
            let delivered = match &states.last_key {
                _ if states.is_complete => Delivered::All,
                Some(last) => Delivered::UpTo(last.clone()),
                None => Delivered::Nothing,
            };
            self.set_delivered(PartitionId(states.partition), delivered);
        }
    }
}

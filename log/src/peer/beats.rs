//! Heartbeats waiting to be sent to one peer. The heartbeats of all groups are sent together (R27): the sender first
//! announces how many will come ([`Beats::hold`]), and they are sent when all are there or when it calls
//! [`Beats::flush`]. A heartbeat at any other time, such as one for a linearizable read, is sent at once.
use super::outbox::MAX_LISTED;
use crate::id::PartitionId;
use corduroy_proto::v1::{AppendAck, Heartbeat, HeartbeatAcks, Heartbeats};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// Identifies one heartbeat of a connection: the id of its message, and its partition.
pub(super) type BeatId = (u64, PartitionId);

/// Heartbeats that wait to be sent, and senders that wait for their acks.
#[derive(Debug, Default)]
pub(super) struct Beats {
    /// Id of the next message.
    id: u64,
    /// How many more heartbeats to wait for.
    held: usize,
    beats: Vec<Heartbeat>,
    waiting: BTreeMap<BeatId, oneshot::Sender<AppendAck>>,
}

impl Beats {
    /// Adds a heartbeat. Returns a message if one should be sent now.
    pub(super) fn push(&mut self, beat: Heartbeat, answer: oneshot::Sender<AppendAck>) -> (BeatId, Option<Heartbeats>) {
        // A message has one heartbeat per partition: a second one starts the next message.
        let is_repeated = self.beats.iter().any(|before| before.partition == beat.partition);
        let before = is_repeated.then(|| self.take()).flatten();

        let id = (self.id, PartitionId(beat.partition));
        self.beats.push(beat);
        self.waiting.insert(id, answer);
        self.held = self.held.saturating_sub(1);

        let is_complete = self.held == 0 || self.beats.len() == MAX_LISTED;
        (id, before.or_else(|| is_complete.then(|| self.take()).flatten()))
    }

    /// Holds heartbeats back until there are this many.
    pub(super) fn hold(&mut self, count: usize) {
        self.held = count;
    }

    /// The heartbeats that are still held back.
    pub(super) fn flush(&mut self) -> Option<Heartbeats> {
        self.held = 0;
        self.take()
    }

    fn take(&mut self) -> Option<Heartbeats> {
        if self.beats.is_empty() {
            return None;
        }

        let count = self.beats.len();
        assert!(count <= MAX_LISTED, "a message has {count} heartbeats, the limit is {MAX_LISTED}");
        let id = self.id;
        self.id += 1;
        Some(Heartbeats { id, beats: std::mem::take(&mut self.beats) })
    }

    /// Delivers acks to the waiting senders.
    pub(super) fn deliver(&mut self, HeartbeatAcks { id, acks }: HeartbeatAcks) {
        for answer in acks {
            let waiter = self.waiting.remove(&(id, PartitionId(answer.partition)));
            if let (Some(waiter), Some(ack)) = (waiter, answer.ack) {
                waiter.send(ack).ok();
            }
        }
    }

    /// Drops the waiter for an ack that is no longer needed.
    pub(super) fn forget(&mut self, id: BeatId) {
        self.waiting.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1::HeartbeatAck;

    fn beat(partition: u64) -> Heartbeat {
        Heartbeat { partition, ..Heartbeat::default() }
    }

    fn push(beats: &mut Beats, partition: u64) -> (oneshot::Receiver<AppendAck>, Option<Heartbeats>) {
        let (sender, answer) = oneshot::channel();
        (answer, beats.push(beat(partition), sender).1)
    }

    #[test]
    fn held_heartbeats_share_a_message_and_others_go_at_once() {
        let mut beats = Beats::default();
        let (_answer, alone) = push(&mut beats, 7);
        assert_eq!(alone.map(|message| message.beats), Some(vec![beat(7)]));
        beats.hold(64);
        let answers: Vec<_> = (1..=63).map(|partition| push(&mut beats, partition)).collect();
        assert!(answers.iter().all(|(_, message)| message.is_none()));
        let message = push(&mut beats, 64).1.expect("the message is complete");
        assert_eq!((message.id, message.beats.len()), (1, 64));
        beats.hold(64);
        assert!(push(&mut beats, 1).1.is_none());
        assert_eq!(beats.flush().map(|message| message.beats), Some(vec![beat(1)]), "only what was pushed");
        assert_eq!(beats.flush(), None);
        assert!(push(&mut beats, 7).1.is_some(), "no heartbeat is held back");
    }

    #[test]
    fn message_has_at_most_one_heartbeat_per_partition() {
        let mut beats = Beats::default();
        beats.hold(9);
        let (_first, none) = push(&mut beats, 1);
        let (_second, first) = push(&mut beats, 1);
        let second = beats.flush().expect("the second heartbeat");
        let first = first.expect("the first heartbeat");
        assert_eq!((none, first.beats.len(), second.beats.len()), (None, 1, 1));
        assert_eq!(beats.waiting.len(), 2);
    }

    #[test]
    fn full_heartbeat_message_is_sent() {
        let mut beats = Beats::default();
        beats.hold(2 * MAX_LISTED);
        let full: Vec<_> = (0..MAX_LISTED as u64 + 1).filter_map(|partition| push(&mut beats, partition).1).collect();
        assert_eq!(full.iter().map(|message| message.beats.len()).collect::<Vec<_>>(), [MAX_LISTED]);
    }

    #[test]
    fn heartbeat_acks_may_arrive_in_parts_and_match_their_message() {
        let mut beats = Beats::default();
        beats.hold(9);
        let (mut first, _) = push(&mut beats, 1);
        let (mut second, _) = push(&mut beats, 2);
        let id = beats.flush().expect("two heartbeats").id;
        let acks = |id, partition, answered| HeartbeatAcks {
            id,
            acks: vec![HeartbeatAck { partition, ack: Some(AppendAck { answered, ..AppendAck::default() }) }],
        };
        beats.deliver(acks(id + 1, 1, 5));
        assert!(first.try_recv().is_err(), "acks of another message");
        beats.deliver(acks(id, 1, 6));
        assert_eq!(first.try_recv().expect("answered").answered, 6);
        beats.forget((id, PartitionId(2)));
        beats.deliver(acks(id, 2, 7));
        assert!(second.try_recv().is_err(), "the waiter was dropped");
        assert!(beats.waiting.is_empty());
    }
}

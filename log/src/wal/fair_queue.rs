//! The writer's pending operations, split into frames, and the order in which partitions get their turn.
//!
//! Each partition has its own queue, a *flow*. Every batch takes up to [`QUANTUM`] bytes from each flow in turn (deficit round
//! robin). So a partition that floods the log delays another one by at most the current batch and its own share of the next one
//! (R28).
//!
//! **Invariant**: the steps of a flow are taken in their order. There is no order between flows: a caller that needs
//! one between two partitions waits for the first operation.
use super::{
    frame::PEERS,
    memory::Core,
    payload::{encode_peer, encode_vote},
    write_batch::{Callback, Change, Frame, Op},
};
use crate::id::{LogId, PartitionId};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// Bytes that a flow may add per turn. If its next frame is larger, it saves them for its next turn.
const QUANTUM: u64 = 16 << 10;
/// The queue of a flow that has ended is kept for the next one, unless it has room for more steps than this.
const SPARE_STEPS: usize = 4;

/// A step of the writer: at most one frame, and a callback for when this step and all earlier ones of its flow are on
/// disk.
pub(crate) struct Step {
    pub frame: Option<Frame>,
    pub done: Option<Callback>,
}

impl Step {
    fn len(&self) -> u64 {
        self.frame.as_ref().map_or(0, Frame::len)
    }
}

/// The pending steps of one partition.
struct Flow {
    steps: VecDeque<Step>,
    /// Bytes that the flow may still add in this turn.
    allowed: u64,
}

/// Pending steps of all partitions, with a fair order between them.
#[derive(Default)]
pub(crate) struct FairQueue {
    /// By raw partition id, as in frames. No flow is empty.
    flows: BTreeMap<u64, Flow>,
    /// Order of the flows' turns. Each flow is in it once.
    turns: VecDeque<u64>,
    /// Empty queues. Most flows end with each batch.
    spare: Vec<VecDeque<Step>>,
    /// The newest committed position of each partition, to be written along with another batch. It replaces older ones.
    deferred: BTreeMap<PartitionId, (Arc<Core>, LogId)>,
    /// Whether the writer's timer has fired.
    pub alarm: bool,
    /// Callbacks that wait for a mark.
    pub marks: Vec<Callback>,
    /// The segment that the cleaner wants to be sealed.
    pub rotate: Option<u64>,
}

impl FairQueue {
    /// Splits an operation into steps. Its callback belongs to the last one.
    pub(crate) fn add(&mut self, op: Op) {
        let (frame, done) = match op {
            Op::Append { core, entries, done } => {
                let flow = core.id().0;
                for entry in entries {
                    self.push(flow, Step { frame: Some(Frame::entry(core.clone(), entry)), done: None });
                }
                // An append without entries keeps its position in the order, too.
                return self.push(flow, Step { frame: None, done: Some(done) });
            }
            Op::Committed { core, id } => {
                self.deferred.insert(core.id(), (core, id));
                return;
            }
            Op::WriteCommitted => return self.enqueue_deferred(),
            Op::Mark { done } => return self.marks.push(done),
            Op::Rotate { segment } => {
                self.rotate = Some(segment);
                return;
            }
            Op::Alarm => {
                self.alarm = true;
                return;
            }
            Op::Vote { core, vote, done } => {
                let payload = Bytes::copy_from_slice(&encode_vote(&vote));
                (Frame::new(Some(core), Change::Vote(vote), LogId { term: vote.term, index: 0 }, payload), done)
            }
            Op::Truncate { core, first_removed, hash, done } => {
                let id = LogId { term: 0, index: first_removed };
                (Frame::new(Some(core), Change::Truncate(hash), id, Bytes::new()), done)
            }
            Op::Purge { core, upto, upto_hash, hash, done } => {
                let payload = Bytes::copy_from_slice(&upto_hash);
                (Frame::new(Some(core), Change::Purge { hash, upto_hash }, upto, payload), done)
            }
            Op::Reset { core, last, done } => {
                // A deferred committed position would be written after the reset, but belongs to the old log.
                self.deferred.remove(&core.id());
                (Frame::new(Some(core), Change::Reset, last, Bytes::new()), done)
            }
            Op::Peer { peer, done } => {
                let payload = Bytes::copy_from_slice(&encode_peer(&peer));
                (Frame::new(None, Change::Peer(peer), LogId::default(), payload), done)
            }
        };

        let flow = frame.core.as_ref().map_or(PEERS, |core| core.id().0);
        self.push(flow, Step { frame: Some(frame), done: Some(done) });
    }

    fn push(&mut self, flow: u64, step: Step) {
        let entry = self.flows.entry(flow).or_insert_with(|| {
            self.turns.push_back(flow);
            Flow { steps: self.spare.pop().unwrap_or_default(), allowed: QUANTUM }
        });
        entry.steps.push_back(step);
    }

    /// Whether no step is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Moves the steps of the next batch to the end of `batch` and `waiting`: at most `bytes` bytes, or one larger
    /// frame.
    pub(crate) fn take(&mut self, bytes: u64, batch: &mut Vec<Frame>, waiting: &mut Vec<Callback>) {
        let mut room = bytes;
        while let Some(turn) = self.turns.pop_front() {
            let flow = self.flows.get_mut(&turn).expect("each flow with a turn exists");
            while let Some(step) = flow.steps.pop_front_if(|step| step.len() <= flow.allowed) {
                let len = step.len();
                if len > room && !batch.is_empty() {
                    flow.steps.push_front(step);
                    self.turns.push_front(turn);
                    return;
                }

                flow.allowed -= len;
                room = room.saturating_sub(len);
                batch.extend(step.frame);
                waiting.extend(step.done);
            }

            if flow.steps.is_empty() {
                let ended = self.flows.remove(&turn).map(|flow| flow.steps);
                self.spare.extend(ended.filter(|steps| steps.capacity() <= SPARE_STEPS));
            } else {
                flow.allowed += QUANTUM;
                self.turns.push_back(turn);
            }
        }
    }

    /// Takes the committed positions, to write them along with a batch.
    pub(crate) fn take_deferred(&mut self) -> impl Iterator<Item = Frame> {
        std::mem::take(&mut self.deferred).into_values().map(|(core, id)| Frame::committed(core, id))
    }

    /// Makes the committed positions steps of their flows, so that they are written although the queue never gets empty.
    pub(crate) fn enqueue_deferred(&mut self) {
        for (partition, (core, id)) in std::mem::take(&mut self.deferred) {
            self.push(partition.0, Step { frame: Some(Frame::committed(core, id)), done: None });
        }
    }

    /// Removes all pending steps and returns their callbacks.
    pub(crate) fn take_waiters(&mut self) -> Vec<Callback> {
        self.turns.clear();
        let flows = std::mem::take(&mut self.flows).into_values();
        flows.flat_map(|flow| flow.steps).filter_map(|step| step.done).chain(self.marks.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::frame::frame_len;

    /// A frame with a total length of `len` bytes.
    fn frame(len: u64) -> Frame {
        let payload = vec![0; (len - frame_len(0)) as usize];
        Frame::new(None, Change::Footer, LogId::default(), payload.into())
    }

    fn push(queue: &mut FairQueue, flow: u64, len: u64) {
        queue.push(flow, Step { frame: Some(frame(len)), done: None });
    }

    fn take(queue: &mut FairQueue, bytes: u64) -> Vec<u64> {
        let mut batch = Vec::new();
        let mut waiting = Vec::new();
        queue.take(bytes, &mut batch, &mut waiting);
        batch.iter().map(Frame::len).collect()
    }

    #[test]
    fn flooding_flow_leaves_others_their_share_of_next_batch() {
        let mut queue = FairQueue::default();
        (0..1000).for_each(|_| push(&mut queue, 1, 4096));
        assert_eq!(take(&mut queue, 256 << 10), [4096; 64]);
        // Three frames arrive when 936 of the flood are pending.
        (0..3).for_each(|_| push(&mut queue, 2, 8192));
        push(&mut queue, 3, 128);
        let batch = take(&mut queue, 256 << 10);
        assert_eq!(batch.iter().filter(|len| **len == 8192).count(), 3, "{batch:?}");
        assert!(batch.contains(&128) && batch.iter().sum::<u64>() > 250 << 10, "{batch:?}");
        // Two floods get half of the batch each.
        (0..1000).for_each(|_| push(&mut queue, 2, 8192));
        let batch = take(&mut queue, 256 << 10);
        let large = batch.iter().filter(|len| **len == 8192).sum::<u64>();
        assert!((112 << 10..=144 << 10).contains(&large), "{large} of 256 KiB");
    }

    #[test]
    fn flows_with_large_and_small_frames_get_equal_shares() {
        let mut queue = FairQueue::default();
        (0..10).for_each(|_| push(&mut queue, 1, 200 << 10));
        (0..100_000).for_each(|_| push(&mut queue, 2, 1024));
        let (mut large, mut small) = (0, 0);
        for _ in 0..4 {
            for len in take(&mut queue, 1 << 20) {
                *if len == 1024 { &mut small } else { &mut large } += len;
            }
        }
        assert!(large.abs_diff(small) <= 400 << 10, "{large} and {small}");
    }

    #[test]
    fn steps_are_taken_once_and_in_flow_order() {
        let mut taken = Vec::new();
        let mut queue = FairQueue::default();
        for number in 0..500_u64 {
            let flow = number % 7;
            let frame = (number % 11 != 0).then(|| frame(128 + number * 37 % 40_000));
            queue.push(flow, Step { frame, done: None });
        }
        let all: u64 = queue.flows.values().flat_map(|flow| &flow.steps).map(Step::len).sum();
        let lengths = |flow: &Flow| flow.steps.iter().map(Step::len).collect();
        let order: Vec<Vec<u64>> = queue.flows.values().map(lengths).collect();
        let mut batches = 0;
        while !queue.is_empty() {
            let batch = take(&mut queue, 100_000);
            assert!(batch.iter().sum::<u64>() <= 100_000);
            taken.extend(batch);
            batches += 1;
        }
        assert!(batches > 30 && queue.flows.is_empty());
        assert_eq!(taken.iter().sum::<u64>(), all);
        for flow in order {
            let mut rest = taken.iter();
            assert!(flow.iter().filter(|len| **len > 0).all(|len| rest.any(|other| other == len)), "out of order");
        }
    }

    #[test]
    fn frame_larger_than_batch_limit_is_taken_alone() {
        let mut queue = FairQueue::default();
        push(&mut queue, 1, 128);
        push(&mut queue, 1, 1 << 20);
        push(&mut queue, 1, 128);
        assert_eq!(take(&mut queue, 4096), [128]);
        assert_eq!(take(&mut queue, 4096), [1 << 20]);
        assert_eq!(take(&mut queue, 4096), [128]);
        assert!(queue.is_empty());
    }
}

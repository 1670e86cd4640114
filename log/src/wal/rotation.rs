//! Rotation: seals a full segment with its *footer*, a summary of its frames, and begins the next one. Waits if the disk has no space.
//!
//! **Invariant**: each step is durable before the next one begins: the footer, the new segment, and the manifest, which lists
//! the segments that must exist. The disk timer restarts with each step, so the health monitor judges the disk by single calls
//! and not by the whole rotation.
use super::{
    footer::{Directory, FooterBuilder, estimate, payload_of},
    frame::{PEERS, frame_len},
    payload::{Mark, Position},
    segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    supply::{self, NewSegment, is_out_of_space},
    write_batch::{BATCH_HEADER_LEN, EncodedBatch, Frame},
    writer::{SegmentState, Shared, Writer, WriterError},
};
use std::{io, mem};

impl Writer {
    /// Bytes to keep free for the footer of the segment, including the pending batch.
    pub(super) fn footer_len(&self) -> u64 {
        let peers = self.shared.peers.lock().expect("nothing panics while it holds the peers").len();
        let frames = self.tail.sequence.strict_sub(self.tail.first_sequence) + self.batch.len() as u64;
        BATCH_HEADER_LEN + estimate(peers + 1, self.tail.chains.len() + self.batch.len(), frames)
    }

    /// Encodes the footer of the current segment.
    fn footer(&self) -> Vec<u8> {
        let peers = self.shared.peers.lock().expect("nothing panics while it holds the peers");
        let mut footer = FooterBuilder::new(self.tail.frame_range(), self.tail.link(PEERS), peers.values());
        for (&id, core) in self.shared.partitions().iter() {
            // A partition that was opened but never written has no chain.
            if self.tail.chains.contains_key(&id.0) {
                footer.add(id, self.tail.link(id.0), core.lock().durable());
            }
        }
        footer.finish()
    }

    /// Locates the entries of the segment through its footer from now on.
    fn index_by_footer(&self, footer: &Directory) {
        let partitions = self.shared.partitions();
        for part in &footer.partitions {
            partitions[&part.id].lock().seal(part.block);
        }
    }

    /// Writes the footer as the last batch of the segment.
    async fn seal(&mut self) -> Result<(), WriterError> {
        let payload = self.footer();
        let at = self.tail.at;
        let end = at.offset + BATCH_HEADER_LEN + frame_len(payload.len() as u64);
        if end > self.capacity {
            let grow = |writer: &mut Self| writer.shared.supply.grow(&writer.shared.segments, &*writer.file, end);
            self.retry_until_space(grow).await?;
            self.capacity = end;
        }

        let directory = Directory::of_payload(&payload, payload_of(at));
        let waiting = mem::replace(&mut self.batch, vec![Frame::footer(payload)]);
        let written = self.write_batch().await;
        self.batch = waiting;
        written?;

        self.index_by_footer(&directory);
        self.state = SegmentState::Sealed(at);
        Ok(())
    }

    /// Begins a new segment with space for `len` bytes. Its length is `wanted`, or else the usual one.
    ///
    /// A segment that recovery cut has no footer. Its footer becomes the first batch of the new segment, and is written
    /// before the new segment gets its name. So no crash can leave the old segment without a footer.
    pub(super) async fn rotate(&mut self, len: u64, wanted: Option<u64>) -> Result<(), WriterError> {
        if self.state == SegmentState::Open {
            self.seal().await?;
            self.disk_timer.start();
        }

        assert_eq!(self.tail.durable.at, self.tail.at, "a segment must be durable before the next one begins");

        let at = Position { segment: self.tail.at.segment + 1, offset: SEGMENT_HEADER_LEN };
        let carried = (self.state == SegmentState::Cut).then(|| self.footer());
        let header = SegmentHeader {
            cluster: self.tail.cluster,
            node: self.tail.node,
            number: at.segment,
            first_sequence: self.tail.sequence,
            previous: Mark { at: self.tail.at, sequence: self.tail.sequence - 1 },
            footer: if let SegmentState::Sealed(footer) = self.state { footer } else { at },
            links: self.tail.links(),
        };

        self.tail.at = at;
        self.tail.first_sequence = self.tail.sequence;
        let directory = carried.as_ref().map(|payload| Directory::of_payload(payload, payload_of(at)));
        let first = carried.map(|payload| EncodedBatch::new(&[Frame::footer(payload)], &mut self.tail));
        let pieces = first.as_ref().map(EncodedBatch::pieces).unwrap_or_default();

        let need = len + self.tail.at.offset - SEGMENT_HEADER_LEN;
        let create_segment = |writer: &mut Self| {
            let Shared { supply, segments, .. } = &*writer.shared;
            supply.new_segment(segments, &header, &pieces, need, wanted)
        };
        let NewSegment { file, capacity } = self.retry_until_space(create_segment).await?;
        self.file = file;
        self.capacity = capacity;

        self.disk_timer.start();
        // The manifest must list the segment before its first batch is acknowledged. Otherwise the loss of the segment would go
        // unnoticed.
        let segments = &self.shared.segments;
        let disk_timer = &self.disk_timer;
        self.shared
            .manifest_store()
            .advance(segments.disk(), segments.data_dir(), at.segment, &mut || disk_timer.start())?;

        self.state = SegmentState::Open;
        self.tail.durable = Mark { at: self.tail.at, sequence: self.tail.sequence - 1 };
        if let Some(directory) = directory {
            self.index_by_footer(&directory);
        }

        // Write the pending committed positions, because the cleaner copies only entries that are recorded on disk as committed.
        self.pending.enqueue_deferred();

        let mut stats = self.shared.stats();
        stats.segment = at.segment;
        stats.durable_sequence = self.tail.durable.sequence;
        self.shared.wake_cleaner.notify_one();
        self.shared.supply.wake();
        Ok(())
    }

    /// Repeats `attempt` until the disk has space for it, because a full disk must not halt the node (R66). This is safe,
    /// because nothing of the batch has been written.
    async fn retry_until_space<T>(&mut self, attempt: impl Fn(&mut Self) -> io::Result<T>) -> Result<T, WriterError> {
        let shared = self.shared.clone();
        let supply = &shared.supply;
        loop {
            let error = match attempt(self) {
                Ok(done) => {
                    supply.set_blocked(false);
                    return Ok(done);
                }
                Err(error) if is_out_of_space(&error) => error,
                Err(error) => return Err(WriterError::Failed(error)),
            };

            if self.shared.queue.is_closed() {
                return Err(WriterError::NoRoom(error));
            }
            supply.set_blocked(true);
            self.disk_timer.stop();
            if !supply::pause(supply::CHECK_INTERVAL).await {
                return Err(WriterError::NoRoom(error));
            }
            self.disk_timer.start();
        }
    }
}

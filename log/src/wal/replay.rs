//! Replay, a step of recovery: applies the frames of valid batches to the state of every partition. For a sealed segment it can
//! apply the *footer* instead, which summarizes its frames.
//!
//! **Invariant**: a frame must continue the earlier frames of its partition in its index, its *link* (the hash of the previous
//! frame header) and its *log hash* (a running hash over the entries).
//!
//! Deleted segments leave gaps. The footer after a gap has the state of all partitions, but the entries of the gap stay
//! unknown, and so do its truncations. That is safe: a segment is deleted only after each of its entries has left its log or
//! was copied to another file. So after a gap, replay trusts the frames that remove entries, and the logs are checked only at
//! the end.
use super::{
    PeerIdentity,
    durable::{DurableState, IndexMismatch},
    footer::{FOOTER_FRAMES, FooterBuilder, FrameRange, segment_of},
    frame::{BATCHES, FOOTERS, Header, Kind, LogHash, PEERS, link, log_hash},
    index::{Slot, TableCache},
    manifest::Manifest,
    payload::{decode_peer, decode_purge, decode_vote},
    read::Reader,
    scan::{ScannedFooter, ScannedFrame},
    segment::{Links, Segments},
    write_batch::{BATCH_HEADER_LEN, Chain},
};
use crate::id::{ClusterId, LogId, NodeId, PartitionId};
use std::{
    collections::{BTreeMap, HashMap},
    io,
};

/// The state after the frames replayed so far.
#[derive(Debug)]
pub(crate) struct Replay {
    pub partitions: BTreeMap<PartitionId, DurableState>,
    pub peers: BTreeMap<NodeId, PeerIdentity>,
    pub chains: HashMap<u64, Chain>,
    /// Sequence number of the next frame.
    pub sequence: u64,
    /// Sequence number of the first frame in the current segment.
    pub first_sequence: u64,
    /// The footer with which the next segment must begin. `None` if it does not begin with one, or if the frames of
    /// this segment were not read.
    pub carried: Option<Vec<u8>>,
    pub next_footer: FooterLink,
    /// Whether a purge is compared with the header of the last entry that it removes.
    pub checks_purges: bool,
    /// The first segment after the last gap. `None`: there was no gap.
    after_gap: Option<u64>,
    /// Whether a truncation has made an entry from before a gap the last one of its log. The term of that entry may be wrong,
    /// so footers are no longer compared with the frames.
    has_unknown_term: bool,
}

/// The footer to which the next footer must link, if the frames of its segment are not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FooterLink {
    /// The last footer before the segment.
    Chain,
    /// The footer at the start of the segment, which belongs to the segment before. The value is its link.
    Link(u64),
    /// Any link is accepted: the footer at the start of the segment does not verify, or the segment before was deleted.
    Any,
}

/// Why a frame cannot be replayed.
#[derive(Debug)]
pub(crate) enum ReplayError {
    /// The frame contradicts earlier ones, or data that it depends on does not verify.
    Invalid(String),
    /// Data that the frame depends on cannot be read. The frame itself may be valid.
    Io(io::Error),
}

impl From<String> for ReplayError {
    fn from(what: String) -> Self {
        ReplayError::Invalid(what)
    }
}

impl From<&str> for ReplayError {
    fn from(what: &str) -> Self {
        ReplayError::Invalid(what.into())
    }
}

impl From<io::Error> for ReplayError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => ReplayError::Invalid(error.to_string()),
            _ => ReplayError::Io(error),
        }
    }
}

/// Why an intact footer does not fit the segments before it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FooterMismatch {
    #[error("the footer covers {found:?}, expected {expected:?}")]
    Range { found: FrameRange, expected: FrameRange },
    #[error("the footer does not link to the one before it")]
    Link,
    #[error("the footer contradicts earlier segments for {partition}: {mismatch}")]
    Log { partition: PartitionId, mismatch: IndexMismatch },
    #[error("the footer lacks {0} partitions of earlier segments")]
    MissingPartitions(usize),
}

/// The files of a WAL, and the owner that they must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Files<'a> {
    pub segments: &'a Segments,
    pub tables: &'a TableCache,
    pub cluster: ClusterId,
    pub node: NodeId,
}

impl Replay {
    pub(crate) fn new() -> Self {
        Replay {
            partitions: BTreeMap::new(),
            peers: BTreeMap::new(),
            chains: HashMap::new(),
            sequence: 1,
            first_sequence: 1,
            carried: None,
            next_footer: FooterLink::Chain,
            checks_purges: true,
            after_gap: None,
            has_unknown_term: false,
        }
    }

    /// Continues after deleted segments, with the footer of `segment`.
    pub(crate) fn skip_to(&mut self, segment: u64) {
        self.after_gap = Some(segment);
        self.next_footer = FooterLink::Any;
    }

    /// The logs in which an entry has no location, or not the right one.
    pub(crate) fn check(&self, files: Files<'_>, manifest: &Manifest) -> BTreeMap<PartitionId, ReplayError> {
        let checked = self.partitions.iter().map(|(&id, durable)| (id, check_log(files, id, durable, manifest)));
        checked.filter_map(|(id, result)| Some((id, result.err()?))).collect()
    }

    pub(crate) fn links(&self) -> Links {
        Links { batches: self.chain(BATCHES).link, footers: self.chain(FOOTERS).link }
    }

    fn chain(&self, partition: u64) -> Chain {
        self.chains.get(&partition).copied().unwrap_or_default()
    }

    /// Computes the footer of the replayed frames.
    pub(crate) fn footer(&self, range: FrameRange) -> Vec<u8> {
        let mut footer = FooterBuilder::new(range, self.chain(PEERS).link, self.peers.values());
        for (&id, durable) in &self.partitions {
            footer.add(id, self.chain(id.0).link, durable);
        }
        footer.finish()
    }

    /// Seals the current segment.
    pub(crate) fn seal(&mut self) {
        for durable in self.partitions.values_mut() {
            durable.index.seal(None);
        }
    }

    /// Applies a footer instead of the frames in `range`. `last` tells whether the footer is the last batch of its
    /// segment, and not the first one of the next.
    pub(crate) fn restore(
        &mut self,
        footer: ScannedFooter,
        range: FrameRange,
        last: bool,
    ) -> Result<(), FooterMismatch> {
        let ScannedFooter { directory, links, next_links } = footer;
        self.carried = None;

        if directory.range != range {
            return Err(FooterMismatch::Range { found: directory.range, expected: range });
        }
        let before = match self.next_footer {
            FooterLink::Chain => Some(self.chain(FOOTERS).link),
            FooterLink::Link(link) => Some(link),
            FooterLink::Any => None,
        };
        if before.is_some_and(|before| links.footers != before) {
            return Err(FooterMismatch::Link);
        }

        let mut missing = self.partitions.len();
        for part in directory.partitions {
            let id = part.id;
            let link = part.link;
            let hash = part.log.hash;
            let was_known = self.partitions.contains_key(&id);
            let durable = self.partitions.entry(id).or_default();
            durable.restore(range.segment, part);
            if self.after_gap.is_none() {
                durable.check_bounds().map_err(|mismatch| FooterMismatch::Log { partition: id, mismatch })?;
            }
            self.chains.insert(id.0, Chain { link, hash });
            missing -= usize::from(was_known);
        }
        if missing != 0 {
            return Err(FooterMismatch::MissingPartitions(missing));
        }

        self.peers = directory.peers.into_iter().map(|peer| (peer.node, peer)).collect();
        self.chains.insert(PEERS, Chain { link: directory.peers_link, ..Chain::default() });

        if last {
            self.set_links(next_links);
            self.next_footer = FooterLink::Chain;
        } else {
            self.set_links(links);
            self.next_footer = FooterLink::Link(next_links.footers);
        }
        self.sequence = range.last_sequence + 1 + if last { FOOTER_FRAMES } else { 0 };
        Ok(())
    }

    /// Continues with the links that the header of the next segment states.
    pub(crate) fn set_links(&mut self, links: Links) {
        self.chains.insert(BATCHES, Chain { link: links.batches, ..Chain::default() });
        self.chains.insert(FOOTERS, Chain { link: links.footers, ..Chain::default() });
    }

    /// Replays a verified frame: checks its link and log hash, and applies its change.
    pub(crate) fn frame(&mut self, files: Files<'_>, segment: u64, frame: &ScannedFrame) -> Result<(), ReplayError> {
        let header = &frame.header;
        let chain = self.chain(header.partition);
        if header.link != chain.link {
            let what = format!("frame {} does not link to the one before it in its partition", header.sequence);
            return Err(what.into());
        }

        let hash = match (header.kind, header.partition) {
            (Kind::BatchHeader, BATCHES) => chain.hash,
            (Kind::Peer, PEERS) => {
                let peer = decode_peer(&frame.payload).ok_or("the payload of the peer identity is malformed")?;
                self.peers.insert(peer.node, peer);
                chain.hash
            }
            (Kind::Footer, FOOTERS) => {
                self.check_footer(segment, frame)?;
                chain.hash
            }
            (Kind::BatchHeader | Kind::Peer | Kind::Footer, _) | (_, BATCHES | PEERS | FOOTERS) => {
                return Err(format!("unexpected {:?} frame in partition {:#x}", header.kind, header.partition).into());
            }
            _ => self.partition_frame(files, segment, frame, chain)?,
        };
        if header.hash != hash {
            return Err(format!("the log hash of frame {} does not match", header.sequence).into());
        }

        self.chains.insert(header.partition, Chain { link: link(&frame.header_bytes), hash });
        self.sequence += 1;
        Ok(())
    }

    /// Compares a footer with the frames that it summarizes, if these were read.
    fn check_footer(&mut self, segment: u64, frame: &ScannedFrame) -> Result<(), ReplayError> {
        let expected = if segment_of(&frame.payload) == Some(segment) {
            let range = FrameRange {
                segment,
                end: frame.offset.saturating_sub(BATCH_HEADER_LEN),
                first_sequence: self.first_sequence,
                last_sequence: frame.header.sequence.saturating_sub(FOOTER_FRAMES),
            };
            Some(self.footer(range))
        } else {
            self.carried.take()
        };

        match expected {
            Some(expected) if expected != frame.payload && !self.has_unknown_term => {
                Err(format!("the footer in frame {} differs from the frames before it", frame.header.sequence).into())
            }
            _ => Ok(()),
        }
    }

    /// Replays a frame of a partition. Returns the log hash that the frame must have.
    fn partition_frame(
        &mut self,
        files: Files<'_>,
        segment: u64,
        frame: &ScannedFrame,
        chain: Chain,
    ) -> Result<LogHash, ReplayError> {
        let header = &frame.header;
        let id = LogId { term: header.term, index: header.index };
        let partition = PartitionId(header.partition);
        let durable = self.partitions.entry(partition).or_default();
        if id.index == u64::MAX {
            return Err(format!("invalid index {}", id.index).into());
        }

        match header.kind {
            Kind::Blank | Kind::Membership | Kind::Entry => {
                if id.index != durable.log.next() && !durable.log.may_begin_anywhere() {
                    return Err(format!("entry {id} follows {:?}", durable.log.last).into());
                }
                durable.entry(id, header.crc, segment, Slot::new(frame.offset, header.len));
                Ok(log_hash(&chain.hash, id.index, id.term, header.crc))
            }
            Kind::Vote => {
                durable.vote = Some(decode_vote(&frame.payload).ok_or("the payload of the vote is malformed")?);
                Ok(chain.hash)
            }
            Kind::Committed => {
                durable.committed = Some(id);
                Ok(chain.hash)
            }
            Kind::Truncate => self.truncate(&Reader { files, partition }, header),
            Kind::Purge => self.purge(&Reader { files, partition }, id, &frame.payload),
            Kind::Reset => {
                durable.reset(id);
                Ok(durable.log.hash)
            }
            Kind::BatchHeader | Kind::Peer | Kind::Footer => {
                Err(format!("unexpected {:?} frame in {partition}", header.kind).into())
            }
        }
    }

    /// Replays a truncation frame. Returns the log hash that the frame must have.
    fn truncate(&mut self, reader: &Reader<'_>, header: &Header) -> Result<LogHash, ReplayError> {
        let durable = self.partitions.entry(reader.partition).or_default();
        let first = durable.log.first();
        let next = durable.log.next();
        let first_removed = header.index;
        if !(first..=next).contains(&first_removed) {
            return Err(format!("truncation from {first_removed} on is outside the log {first}..{next}").into());
        }

        let hash = match first_removed.checked_sub(1) {
            None => [0; 16],
            Some(kept) if kept < first || is_known(durable, kept, self.after_gap) => hash_after(reader, durable, kept)?,
            Some(_) => {
                self.has_unknown_term = true;
                header.hash
            }
        };
        durable.truncate(first_removed, hash);
        Ok(hash)
    }

    /// Replays a purge frame. Returns the log hash that the frame must have.
    fn purge(&mut self, reader: &Reader<'_>, upto: LogId, payload: &[u8]) -> Result<LogHash, ReplayError> {
        let upto_hash = decode_purge(payload).ok_or("the payload of the purge is malformed")?;
        let durable = self.partitions.entry(reader.partition).or_default();
        let first = durable.log.first();
        let next = durable.log.next();
        if upto.index + 1 < first {
            return Err(format!("purge up to {upto} is before the log {first}..{next}").into());
        }

        let is_in_log = (first..next).contains(&upto.index);
        let is_checked = self.checks_purges && is_in_log && is_known(durable, upto.index, self.after_gap);
        if is_checked && hash_after(reader, durable, upto.index)? != upto_hash {
            return Err(format!("the log hash at {upto} differs from the one in the purge").into());
        }

        durable.purge(upto, upto_hash);
        Ok(durable.log.hash)
    }
}

/// The log hash after the entry at `index`. May read the header of that entry.
fn hash_after(reader: &Reader<'_>, durable: &DurableState, index: u64) -> Result<LogHash, ReplayError> {
    let at = durable.hash_at(index).ok_or_else(|| ReplayError::Invalid(format!("there is no entry {index}")))?;
    reader.hash(at, index).map_err(ReplayError::from)
}

/// Whether no deleted segment can have replaced the entry at `index`. `after_gap`: the first segment after the last gap.
fn is_known(durable: &DurableState, index: u64, after_gap: Option<u64>) -> bool {
    let segment = durable.index.segment_of(index);
    after_gap.is_none_or(|first| segment.is_some_and(|segment| segment >= first))
}

/// Checks that each entry of a log has a location, and the right one.
fn check_log(
    files: Files<'_>,
    partition: PartitionId,
    durable: &DurableState,
    manifest: &Manifest,
) -> Result<(), ReplayError> {
    durable.check().map_err(|mismatch| format!("partition {partition}: {mismatch}"))?;
    check_gaps(&Reader { files, partition }, durable, manifest)
}

/// Checks that the log hash continues across each gap. A deleted segment may have replaced entries before it. If the cold
/// file with the new entries is lost, the old ones must not take their place. The caller has checked that the log has no
/// holes.
fn check_gaps(reader: &Reader<'_>, durable: &DurableState, manifest: &Manifest) -> Result<(), ReplayError> {
    let index = &durable.index;
    let header = |at| index.get(at).map(|found| reader.read_header(reader.locate(found, at)?, at)).transpose();
    for end in index.extents().iter().map(|extent| extent.range.end) {
        let gap = index.segment_of(end - 1).and_then(|segment| manifest.next_deleted(segment));
        if gap.is_none_or(|gap| index.segment_of(end).is_some_and(|next| next < gap)) {
            continue;
        }

        let hash = header(end - 1)?.expect("an extent has entries").hash;
        let continues = match header(end)? {
            Some(next) => next.hash == log_hash(&hash, next.index, next.term, next.crc),
            None => durable.log.hash == hash,
        };
        if !continues {
            return Err(format!("partition {}: entry {} is in no file", reader.partition, end - 1).into());
        }
    }
    Ok(())
}

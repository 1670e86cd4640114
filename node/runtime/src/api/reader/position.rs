//! The position of a client in a topic, as text: the last offset that it has received in each partition. That is `17` for a
//! single partition, and `0:17,1:20` for several.
//!
//! If the cluster was restored from a backup, the id of the restore is appended: `0:17,1:20_1798273711000000`. If the end of a
//! partition was unknown when the client began, the time at which it began replaces the offset: `0:17,1:t1798273711000000`.
use corduroy_log::Timestamp;
use std::{collections::BTreeMap, fmt, str::FromStr};

/// The text of a position before all records.
const START: &str = "-";

/// The last offset that a client has received, by partition. A partition without an entry is read from its first
/// offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position(BTreeMap<u32, PartitionPosition>);

/// Where a client is in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionPosition {
    After(u64),
    /// Before the first record whose log time is this time or later.
    Since(Timestamp),
}

impl FromStr for PartitionPosition {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix('t') {
            Some(time) => time.parse().map(|micros| PartitionPosition::Since(Timestamp(micros))),
            None => text.parse().map(PartitionPosition::After),
        }
    }
}

impl fmt::Display for PartitionPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PartitionPosition::After(offset) => write!(f, "{offset}"),
            PartitionPosition::Since(time) => write!(f, "t{}", time.0),
        }
    }
}

impl Position {
    /// Parses a position. `only`: the partition that a plain offset such as `17` refers to, if there is just one.
    pub fn parse(text: &str, only: Option<u32>) -> Option<Self> {
        if text == START {
            return Some(Position::default());
        }
        if let (Some(only), Ok(offset)) = (only, text.parse()) {
            return Some(Position([(only, offset)].into()));
        }

        let seen: BTreeMap<u32, PartitionPosition> =
            text.split(',').filter(|pair| !pair.is_empty()).map(parse_pair).collect::<Option<_>>()?;
        Some(Position(seen))
    }

    /// Formats the position, as a plain offset if `only` names the single partition.
    pub fn show(&self, only: Option<u32>) -> String {
        if let Some(offset) = only.and_then(|only| self.0.get(&only)) {
            return offset.to_string();
        }
        if self.0.is_empty() {
            return START.to_owned();
        }
        self.0.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect::<Vec<_>>().join(",")
    }

    /// The next offset to read in a partition. 0 if only a time is known: see [`Position::since`].
    pub fn next(&self, partition: u32) -> u64 {
        match self.0.get(&partition) {
            Some(PartitionPosition::After(seen)) => seen.saturating_add(1),
            Some(PartitionPosition::Since(_)) | None => 0,
        }
    }

    /// The time from which the records of a partition are read, if their offset is not known yet.
    pub fn since(&self, partition: u32) -> Option<Timestamp> {
        match self.0.get(&partition)? {
            PartitionPosition::After(_) => None,
            PartitionPosition::Since(time) => Some(*time),
        }
    }

    /// Sets the time from which the records of a partition are read.
    pub(crate) fn start_since(&mut self, partition: u32, time: Timestamp) {
        self.0.insert(partition, PartitionPosition::Since(time));
    }

    /// Sets the next offset to read in a partition.
    pub fn start_at(&mut self, partition: u32, offset: u64) {
        match offset.checked_sub(1) {
            Some(seen) => drop(self.0.insert(partition, PartitionPosition::After(seen))),
            None => drop(self.0.remove(&partition)),
        }
    }

    /// Formats the position in all partitions but one. Empty if there is none.
    pub fn without(&self, partition: u32) -> String {
        let others = self.0.iter().filter(|(other, _)| **other != partition);
        others.map(|(partition, offset)| format!("{partition}:{offset}")).collect::<Vec<_>>().join(",")
    }

    /// Whether the position names no other partitions than these.
    pub fn is_within(&self, partitions: &[u32]) -> bool {
        self.0.keys().all(|partition| partitions.contains(partition))
    }

    /// Records that a client has received the record at an offset.
    pub fn advance(&mut self, partition: u32, offset: u64) {
        self.0.insert(partition, PartitionPosition::After(offset));
    }
}

/// Parses the position in one partition, such as `1:20`.
fn parse_pair(pair: &str) -> Option<(u32, PartitionPosition)> {
    let (partition, offset) = pair.split_once(':')?;
    Some((partition.parse().ok()?, offset.parse().ok()?))
}

/// Adds the id of the cluster's last restore to the text of a position, if there was one.
pub fn with_restore_id(text: String, restore_id: u64) -> String {
    if restore_id == 0 { text } else { format!("{text}_{restore_id}") }
}

/// The parts of a text from [`with_restore_id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositionText<'a> {
    /// The text of the position.
    pub position: &'a str,
    /// The id of the cluster's last restore when the text was made. 0: there was none.
    pub restore_id: u64,
}

/// The reverse of [`with_restore_id`].
pub fn split_restore_id(text: &str) -> PositionText<'_> {
    match text.split_once('_').map(|(position, id)| (position, id.parse())) {
        Some((position, Ok(restore_id))) => PositionText { position, restore_id },
        _ => PositionText { position: text, restore_id: 0 },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_text_is_parsed_and_formatted() {
        for (text, only) in
            [("17", Some(3)), ("0:17,1:20", None), ("2:0", None), ("0:t5,1:2", None), ("-", None), ("-", Some(3))]
        {
            let position = Position::parse(text, only).expect(text);
            assert_eq!(position.show(only), text);
        }
        let position = Position::parse("0:17,2:0", None).expect("a valid position");
        assert_eq!([0, 1, 2].map(|partition| position.next(partition)), [18, 0, 1]);
        for none in ["17", "a", "0:", "0:17,x", "0:-1", "0:17;1:20"] {
            assert_eq!(Position::parse(none, None), None, "{none}");
        }
    }

    #[test]
    fn next_offset_follows_the_start_and_received_records() {
        let mut position = Position::default();
        for (partition, offset) in [(0, 0), (1, 5)] {
            position.start_at(partition, offset);
            assert_eq!(position.next(partition), offset);
        }
        position.advance(0, 0);
        assert_eq!((position.next(0), position.show(None)), (1, "0:0,1:4".to_owned()));
    }
}

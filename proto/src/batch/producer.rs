//! Values in the conditions of a batch header: producer ids and sequence numbers, which detect repeated appends, and digests of
//! keys, by which a conditional append names its key.
use std::fmt;

/// Id of a producer: random bytes that the producer chooses. Repeated appends are detected among those with the same
/// id.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerId(pub [u8; 16]);

/// Formatted as a UUID.
impl fmt::Display for ProducerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.0.iter().enumerate() {
            if matches!(at, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for ProducerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Numbers an append, so that repeating it has no effect.
///
/// A producer numbers the records that it appends to one partition, from 0. The partition accepts only the next number.
/// A record that it already has is answered with its offset; a higher number is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// Id of the producer.
    pub producer: ProducerId,
    /// Number of the producer's restarts. A higher epoch fences lower ones, and numbers records from 0 again.
    pub epoch: u32,
    /// Sequence number of the first record.
    pub sequence: u64,
    /// Selects the two rules of Kafka producers:
    ///
    /// - Sequence numbers wrap: 2^31 - 1 is followed by 0.
    /// - A producer that the partition does not know may begin at any number, not only at 0. The partition then cannot detect a
    ///   missing first append. So after an append has failed, the producer must send no later one until that append has succeeded.
    pub wraps: bool,
}

/// Sequence numbers that wrap are taken modulo this.
const CYCLE: u64 = 1 << 31;

impl ProducerStamp {
    /// How far this sequence number is after another one; negative if it is before. For numbers that wrap, the shorter way counts.
    pub fn distance_from(&self, sequence: u64) -> i128 {
        let distance = i128::from(self.sequence) - i128::from(sequence);
        let half = i128::from(CYCLE / 2);
        if self.wraps { (distance + half).rem_euclid(CYCLE.into()) - half } else { distance }
    }

    /// A sequence number as this producer would send it.
    pub fn wrapped(&self, sequence: u64) -> u64 {
        if self.wraps { sequence % CYCLE } else { sequence }
    }
}

/// The first 16 bytes of the BLAKE3 hash of a key. Stored instead of the key; collisions are infeasible.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyDigest(pub [u8; 16]);

impl fmt::Debug for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

//! Decodes packets with a limit on their memory. A packet is the protobuf message in which one node sends messages to another.
//!
//! An element of a repeated field takes as little as two bytes on the wire and a hundred in memory. A limit on bytes
//! alone would let a packet of 16 MiB take 1 GiB. Therefore the elements are counted in the encoded bytes first, and a
//! packet with more than [`MAX_ELEMENTS`] is refused before decoding. The rest is bounded by the size of the packet:
//! payloads share its memory, and strings are part of it.
use crate::v1::Packet;
use bytes::Bytes;
use prost::{DecodeError, Message as _};

/// Maximum number of messages, entries and batches in a packet, including nested messages. They take about 4 MiB of
/// memory.
pub const MAX_ELEMENTS: usize = 16 << 10;

/// Why a packet was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// The packet has more than [`MAX_ELEMENTS`] elements.
    #[error("packet has more than {MAX_ELEMENTS} messages and entries")]
    TooMany,
    /// The bytes are not a protobuf message, or use the deprecated groups.
    #[error("packet is not a valid protobuf message")]
    Malformed,
    /// The bytes are a protobuf message, but not a packet.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Decodes a packet, if it is within the limit.
///
/// # Errors
/// [`PacketError`]. Retrying does not help.
pub fn decode(bytes: Bytes) -> Result<Packet, PacketError> {
    count(&bytes, &PACKET, &mut { MAX_ELEMENTS })?;
    Ok(Packet::decode(bytes)?)
}

/// The fields of a message whose elements are counted: field number and the counted fields inside of it.
#[derive(Debug, PartialEq)]
struct CountedFields(&'static [(usize, CountedFields)]);

const ENTRY: CountedFields = CountedFields(&[]);
const APPEND_BATCH: CountedFields = CountedFields(&[(5, ENTRY)]);
const PROCESSES_GONE: CountedFields = CountedFields(&[(1, ENTRY), (2, ENTRY)]);
const HEARTBEATS: CountedFields = CountedFields(&[(2, ENTRY)]);
const FEED_BATCHES: CountedFields = CountedFields(&[(2, ENTRY)]);
/// The services of a node, their builds, the replicas on which they have stopped, and its shared settings.
const NODE: CountedFields = CountedFields(&[(7, ENTRY), (8, ENTRY), (12, ENTRY), (14, ENTRY)]);
const JOIN_REQUEST: CountedFields = CountedFields(&[(3, NODE)]);
const JOINED: CountedFields = CountedFields(&[(2, NODE)]);
const PEER_MESSAGE: CountedFields = CountedFields(&[
    (5, APPEND_BATCH),
    (11, PROCESSES_GONE),
    (12, HEARTBEATS),
    (13, HEARTBEATS),
    (15, JOIN_REQUEST),
    (16, JOINED),
    (23, FEED_BATCHES),
]);
const PACKET: CountedFields = CountedFields(&[(1, PEER_MESSAGE)]);

/// Subtracts the elements of a message from `left`.
fn count(mut message: &[u8], counted: &CountedFields, left: &mut usize) -> Result<(), PacketError> {
    if counted.0.is_empty() {
        return Ok(());
    }

    while !message.is_empty() {
        let key = varint(&mut message)?;
        let field = key >> 3;
        let wire_type = key & 7;
        let value = match wire_type {
            0 => varint(&mut message).map(|_| &[][..])?,
            1 => take(&mut message, 8)?,
            2 => varint(&mut message).and_then(|len| take(&mut message, len))?,
            5 => take(&mut message, 4)?,
            _ => return Err(PacketError::Malformed),
        };

        if let Some((_, inside)) = counted.0.iter().find(|(number, _)| *number == field) {
            *left = left.checked_sub(1).ok_or(PacketError::TooMany)?;
            count(value, inside, left)?;
        }
    }
    Ok(())
}

/// Reads a varint as prost does.
fn varint(bytes: &mut &[u8]) -> Result<usize, PacketError> {
    prost::decode_length_delimiter(bytes).map_err(|_| PacketError::Malformed)
}

fn take<'m>(bytes: &mut &'m [u8], len: usize) -> Result<&'m [u8], PacketError> {
    let (taken, rest) = bytes.split_at_checked(len).ok_or(PacketError::Malformed)?;
    *bytes = rest;
    Ok(taken)
}

#[cfg(test)]
mod tests;

//! Fuzz targets: one function each, which takes any bytes.
//!
//! A target panics only if a guarantee is broken. `fuzz/` runs the targets with libFuzzer and keeps useful inputs in
//! `fuzz/inputs`. A test of this crate runs these inputs on every change.
//!
//! | target | guarantees that hold for every input |
//! |---|---|
//! | `frame` | encoding and decoding are inverse; a flipped bit is detected |
//! | `command_batch` | the same batches are accepted as by a simple model; a rejected one changes nothing |
//! | `records` | batches of records: encoding and decoding are inverse, for any content a client may send |
//! | `wal` | a damaged log opens in a state not older than the damage, or is refused; offline readers agree |
//! | `identity` | damaged copies give the identity or its previous version, or are refused; never another node's |
//! | `checkpoint` | a checkpoint file reads as written, or is refused; one of another directory is always refused |
//! | `peer` | invalid packets are refused or ignored; limits hold |
//!
//! **Invariant**: a target depends only on its input.
use arbitrary::Unstructured;

mod checkpoint;
mod command_batch;
mod frame;
mod identity;
mod peer;
mod records;
mod wal;

pub use checkpoint::checkpoint;
pub use command_batch::command_batch;
pub use frame::frame;
pub use identity::identity;
pub use peer::peer;
pub use records::records;
pub use wal::wal;

/// Takes any bytes. Panics if a guarantee is broken.
pub type Target = fn(&[u8]);

/// All targets, with their names in `fuzz/`.
pub const TARGETS: [(&str, Target); 7] = [
    ("checkpoint", checkpoint),
    ("command_batch", command_batch),
    ("frame", frame),
    ("identity", identity),
    ("peer", peer),
    ("records", records),
    ("wal", wal),
];

/// A number in `0..below`; 0 if the input is used up. `below` must not be 0.
fn number(input: &mut Unstructured<'_>, below: usize) -> usize {
    input.int_in_range(0..=below - 1).unwrap_or(0)
}

/// The next bytes of the input; zeros if it is too short.
fn array<const N: usize>(input: &mut Unstructured<'_>) -> [u8; N] {
    input.arbitrary().unwrap_or([0; N])
}

/// Damages bytes as faulty storage or an editor would. Has no effect on an empty vector.
fn damage(input: &mut Unstructured<'_>, bytes: &mut Vec<u8>) {
    if bytes.is_empty() {
        return;
    }
    let at = number(input, bytes.len());
    let len = (1 + number(input, 1024)).min(bytes.len() - at);
    match number(input, 6) {
        0 => bytes[at] ^= 1 << number(input, 8),
        1 => bytes[at..at + len].fill(number(input, 256) as u8),
        // A sector that was never written, or written and lost.
        2 => {
            let begin = at / 512 * 512;
            let end = (begin + 512).min(bytes.len());
            bytes[begin..end].fill(0);
        }
        // A misdirected write.
        3 => {
            let from = number(input, bytes.len() - len + 1);
            bytes.copy_within(from..from + len, at);
        }
        4 => bytes.truncate(at),
        _ => {
            let new: [u8; 16] = array(input);
            let len = len.min(new.len());
            bytes[at..at + len].copy_from_slice(&new[..len]);
        }
    }
}

//! Records of the audit log (the topic `_audit`). They form a chain, in which each has the hash of the one before it.
use super::AuditEvent;
use corduroy_log::Offset;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Maximum bytes of a text in a record.
const MAX_TEXT: usize = 500;

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The request was carried out.
    Succeeded,
    /// The sender had the rights, but the request ended with an error.
    Failed,
    /// The sender lacked credentials or a right.
    Refused,
    /// The request may have been carried out: it timed out, or its client left.
    Unknown,
}

/// A record of the topic `_audit`, stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Time of the request, in RFC 3339. Of several equal requests: that of the first.
    pub time: String,
    /// Name of the principal. Empty: nobody was signed in.
    pub principal: String,
    /// Address of the client.
    pub address: Option<IpAddr>,
    /// What was requested, with its object.
    pub action: String,
    /// How the request has ended.
    pub outcome: Outcome,
    /// Why the request has not succeeded. Empty otherwise.
    pub reason: String,
    /// Number of equal refusals, or of repetitions of a sign-in or a read, within a minute. 1 for everything else.
    pub count: u64,
    /// BLAKE3 hash of the value of the previous record, in hexadecimal. Empty if there was none, or retention had deleted it.
    pub previous: String,
}

impl AuditRecord {
    /// A record of something that happens now. It is not part of the chain yet.
    pub(crate) fn new(event: AuditEvent, outcome: Outcome, reason: &str) -> Self {
        let AuditEvent { principal, address, action } = event;
        AuditRecord {
            time: Timestamp::now().to_string(),
            principal: shorten(&principal),
            address,
            action: shorten(&action),
            outcome,
            reason: shorten(reason),
            count: 1,
            previous: String::new(),
        }
    }
}

fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT)].to_owned()
}

/// The hash of a record's value, for the record after it.
pub(crate) fn hash(value: &[u8]) -> String {
    blake3::hash(value).to_hex().to_string()
}

/// Checks the chain of all records of the topic `_audit`, from the first one that its retention has kept. `records`: their
/// offsets and values.
///
/// # Errors
/// The first offset whose record does not follow the one before it: one of these two was changed, or records between them were
/// removed or moved. This does not detect changes at the end of the chain, or a chain that was rewritten after a change.
pub fn verify<'a>(records: impl IntoIterator<Item = (Offset, &'a [u8])>) -> Result<(), Offset> {
    let mut expected = None;
    for (offset, value) in records {
        let record: Result<AuditRecord, _> = serde_json::from_slice(value);
        let follows = |record: AuditRecord| match &expected {
            Some(expected) => record.previous == *expected,
            None => offset > 0 || record.previous.is_empty(),
        };
        if !record.is_ok_and(follows) {
            return Err(offset);
        }
        expected = Some(hash(value));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of five records that form a chain.
    fn chain() -> Vec<Vec<u8>> {
        let mut values: Vec<Vec<u8>> = Vec::new();
        for number in 0..5 {
            let principal = "ada".to_owned();
            let action = format!("create topic {number}");
            let event = AuditEvent { principal, address: Some([10, 0, 0, 7].into()), action };
            let previous = values.last().map(|value| hash(value)).unwrap_or_default();
            let record = AuditRecord { previous, ..AuditRecord::new(event, Outcome::Succeeded, "") };
            values.push(serde_json::to_vec(&record).expect("JSON"));
        }
        values
    }

    fn check(values: &[Vec<u8>]) -> Result<(), Offset> {
        verify((0..).zip(values.iter().map(Vec::as_slice)))
    }

    #[test]
    fn changed_removed_and_reordered_records_are_found() {
        assert_eq!(check(&chain()), Ok(()));
        assert_eq!(check(&[]), Ok(()));

        let mut changed = chain();
        let text = String::from_utf8(changed[1].clone()).expect("JSON");
        // With the quotes, because a hash in hexadecimal may contain these letters.
        changed[1] = text.replace(r#""ada""#, r#""eve""#).into_bytes();
        assert_eq!(check(&changed), Err(2), "the record after the changed one");
        changed[1] = b"no JSON".to_vec();
        assert_eq!(check(&changed), Err(1));

        let mut removed = chain();
        removed.remove(3);
        assert_eq!(check(&removed), Err(3));
        removed.remove(0);
        assert_eq!(check(&removed), Err(0));

        let mut reordered = chain();
        reordered.swap(2, 3);
        assert_eq!(check(&reordered), Err(2));
    }

    #[test]
    fn long_texts_are_cut() {
        let principal = "ada".to_owned();
        let action = "ä".repeat(1 << 20);
        let record = AuditRecord::new(AuditEvent { principal, address: None, action }, Outcome::Refused, "");
        assert_eq!((record.principal.len(), record.action.len()), (3, MAX_TEXT));
    }
}

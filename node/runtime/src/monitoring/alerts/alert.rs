//! Alerts, the records of the topic `alerts`. Each stands for one or more equal errors.
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The kind of an error. [`fingerprint`] uses the names of the variants, so renaming one splits stored groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum AlertKind {
    /// A service could not process an input, and keeps it as a dead letter.
    DeadLetter,
    /// A defect has ended a loop of a service, which was restarted.
    Loop,
    /// A request was answered with 500, or its handler panicked.
    Request,
    /// A node is unreachable.
    Node,
    /// The file with the cluster key cannot be used, or the key expires soon.
    ClusterKey,
    /// `tls.certificate` is not valid now or expires soon, or its files cannot be used.
    TlsCertificate,
    /// The retention of a topic has deleted events before a webhook was called for them.
    MissedEvents,
}

/// One or more equal errors on one node. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Alert {
    /// Equal for errors whose texts differ only in numbers and ids.
    pub fingerprint: String,
    pub kind: AlertKind,
    /// The service with the error. Empty: the error is of the node.
    pub service: String,
    /// Text of the latest error.
    pub text: String,
    /// Number of errors.
    pub count: u64,
    #[serde(with = "instant")]
    pub first_at: Timestamp,
    #[serde(with = "instant")]
    pub last_at: Timestamp,
    /// The node that reports the alert.
    pub node: u64,
    /// The counted dead letters, if the kind is [`AlertKind::DeadLetter`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letters: Option<DeadLetterRange>,
}

/// The dead letters that an alert counts: those of one partition that have its fingerprint, by their numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadLetterRange {
    /// Service and partition, as in the ids of dead letters: `ticket-2`.
    #[serde(rename = "of")]
    pub partition: String,
    /// The range begins after this number. Earlier alerts count the dead letters up to it.
    #[serde(rename = "behind")]
    pub after: u64,
    /// Last number of the range.
    pub last: u64,
}

/// Maximum bytes of an alert's text.
const MAX_TEXT: usize = 500;

/// Cuts a text to the maximum length.
pub(crate) fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT)].to_owned()
}

/// A hash of kind, service and text, without the numbers in the text. See [`Alert::fingerprint`].
pub(crate) fn fingerprint(kind: AlertKind, service: &str, text: &str) -> String {
    format!("{:016x}", xxh3_64(format!("{kind:?}\0{service}\0{}", without_numbers(text)).as_bytes()))
}

/// Replaces each word that has a digit by `#`: offsets, times, sizes and ids.
fn without_numbers(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_.~:".contains(c);
    let mut plain = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        plain.push_str(if word.bytes().any(|byte| byte.is_ascii_digit()) { "#" } else { word });
        plain.push_str(&piece[word.len()..]);
    }
    plain
}

/// Converts a log time in microseconds.
pub(crate) fn to_timestamp(micros: u64) -> Timestamp {
    let instant = i64::try_from(micros).ok().and_then(|micros| Timestamp::from_microsecond(micros).ok());
    instant.unwrap_or(Timestamp::MAX)
}

/// Stores timestamps as RFC 3339.
pub(crate) mod instant {
    use jiff::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(at: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(at)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_ignores_numbers_and_ids() {
        let of = |text| fingerprint(AlertKind::DeadLetter, "ticket", text);
        let text = "the event was 3.2s old (order 0193a1-7f, offset 17)";
        assert_eq!(without_numbers(text), "the event was # old (order #, offset #)");
        assert_eq!(of(text), of("the event was 4m old (order 9, offset 1800)"));
        assert_ne!(of(text), of("the event was lost"));
        assert_ne!(of(text), fingerprint(AlertKind::DeadLetter, "seats", text));
        assert_ne!(of(text), fingerprint(AlertKind::Loop, "ticket", text));
        assert_eq!(without_numbers(""), "");
    }

    #[test]
    fn alert_is_stored_as_json_with_rfc_3339_times() {
        let alert = Alert {
            fingerprint: "1".into(),
            kind: AlertKind::DeadLetter,
            service: "ticket".into(),
            text: "no".into(),
            count: 2,
            first_at: to_timestamp(1_593_561_600_000_000),
            last_at: to_timestamp(1_593_561_601_500_000),
            node: 3,
            letters: Some(DeadLetterRange { partition: "ticket-2".into(), after: 0, last: 17 }),
        };
        let json = serde_json::to_string(&alert).expect("JSON");
        let expected = r#"{"fingerprint":"1","kind":"dead-letter","service":"ticket","text":"no","count":2,
            "firstAt":"2020-07-01T00:00:00Z","lastAt":"2020-07-01T00:00:01.5Z","node":3,
            "letters":{"of":"ticket-2","behind":0,"last":17}}"#;
        assert_eq!(json, expected.split("\n            ").collect::<String>());
        assert_eq!(serde_json::from_str::<Alert>(&json).expect("an alert"), alert);
    }
}

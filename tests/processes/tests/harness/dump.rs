//! Reads the records of a stopped node with `corduroy dump`.
use super::{NodeProcess, TOPIC, recorder::id_in, run};
use corduroy_tests::checker::{Entry, Replica, ValueHash};
use serde::Deserialize;
use std::path::Path;

/// One line of `dump --format json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Line {
    partition: u32,
    offset: u64,
    time: String,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    headers: Vec<HeaderOfLine>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct HeaderOfLine {
    name: String,
    value: Option<String>,
    value_base64: Option<String>,
}

/// The records of one partition in the data directory of a stopped node.
#[track_caller]
pub fn dump(node: &NodeProcess, partition: u32) -> Replica {
    assert!(!node.is_running(), "node {} must be stopped before its data directory is dumped", node.id);
    dump_of(&node.data, node.id, partition)
}

/// Like [`dump`], for the data directory of a node that no longer exists.
#[track_caller]
pub fn dump_of(data: &Path, node: u64, partition: u32) -> Replica {
    let place = format!("{TOPIC}/{partition}");
    let arguments = ["dump", "--format", "json", "--data", data.to_str().expect("a plain path"), &place];
    let output = run(arguments);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(0), "dump of {place} of node {node}: {stderr}");
    let entry = |text: &str| {
        let line: Line = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error} in {text}"));
        assert_eq!(line.partition, partition, "in {text}");
        line.entry()
    };
    let records = stdout.lines().map(entry).collect();
    Replica { node, partition, healthy: true, start_offset: 0, records }
}

impl Line {
    fn entry(self) -> Entry {
        // The load sends only UTF-8. Anything else is corrupt or foreign, so its hash must match no sent record.
        let bytes = |text: Option<String>, base64: Option<String>| match (text, base64) {
            (Some(text), None) => Some(text.into_bytes()),
            (None, Some(base64)) => Some([b"base64:", base64.as_bytes()].concat()),
            (None, None) => None,
            both => panic!("both text and base64 are present: {both:?}"),
        };
        let key = bytes(self.key, self.key_base64);
        let value = bytes(self.value, self.value_base64).expect("every record has a value");
        let headers: Vec<(String, Vec<u8>)> = self
            .headers
            .into_iter()
            .map(|header| (header.name, bytes(header.value, header.value_base64).expect("every header has a value")))
            .collect();
        let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
        let time: jiff::Timestamp = self.time.parse().unwrap_or_else(|error| panic!("{}: {error}", self.time));
        Entry {
            offset: self.offset,
            id: id_in(&value),
            value: ValueHash::of(key.as_deref(), headers, &value),
            time: u64::try_from(time.as_microsecond()).expect("log time is after 1970"),
        }
    }
}

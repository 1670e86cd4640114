//! Where the key of a forgotten person may still be: on which nodes, and in which backups. No I/O.
//!
//! `GET /_corduroy/people/{id}` returns a [`PersonReport`], and the command `people show` prints it.
//!
//! **Invariant**: a key counts as gone only where a node or a backup shows that. Missing information never does.
use super::status::Diagnostics;
use crate::engine::people::key_store::Erasure;
use corduroy_log::{NodeId, Offset, PEOPLE_TOPIC, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// An erasure counts as acknowledged this long after the log time of its event. That covers its commit, and the two seconds by which
/// clocks may differ.
const ACKNOWLEDGED_AFTER: Duration = Duration::from_secs(5);

/// A person, and the places that may have their key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PersonReport {
    /// Id of the person.
    pub id: String,
    /// When the person was forgotten. Null: their data can be opened, and the lists are empty.
    pub forgotten_at: Option<String>,
    /// When the node began this report.
    pub checked_at: String,
    /// The person is forgotten, and the key has left all nodes and all listed backups. Removed nodes do not count.
    pub is_key_gone: bool,
    /// The members of the cluster, by id.
    pub nodes: Vec<NodeKey>,
    /// The nodes that were removed since the key was created. Their data directories cannot be checked.
    pub removed_nodes: Vec<u64>,
    /// The backups that the nodes know of, by destination.
    pub backups: Vec<BackupKey>,
}

/// Whether a node has the key.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeKey {
    /// Id of the node.
    pub node: u64,
    /// The verdict.
    pub key: NodeVerdict,
}

/// Whether the files of a node have a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeVerdict {
    /// The node has not answered.
    Unknown,
    /// A file may still have the key.
    Stored,
    /// No file has the key.
    Gone,
}

/// Whether a backup has the key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupKey {
    /// Where the backup is.
    pub destination: String,
    /// The cluster writes to it all the time.
    pub is_continuous: bool,
    /// It has everything that was acknowledged before this time.
    pub as_of: String,
    /// The verdict.
    pub key: BackupVerdict,
}

/// Whether a backup has a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BackupVerdict {
    /// The cluster is held. Until `cluster resume` it writes no continuous backup, and knows nothing of it.
    Unknown,
    /// It has not recorded the erasure yet: a restore would bring the person back.
    Restorable,
    /// No restore brings the person back, but the key is still stored.
    Stored,
    /// It does not have the key.
    Gone,
}

/// What is known of the backup at one destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupFacts {
    pub destination: String,
    pub is_continuous: bool,
    /// The cluster neither writes nor reads this backup before it is resumed.
    pub awaits_resume: bool,
    /// The backup has everything that was acknowledged before this time.
    pub as_of: Timestamp,
    /// For each partition of `_people`: the backup has no record below this offset, and its base is not older. Empty: not known.
    pub key_starts: Vec<Offset>,
}

impl BackupFacts {
    fn unknown(destination: &str, is_continuous: bool) -> Self {
        BackupFacts {
            destination: destination.into(),
            is_continuous,
            awaits_resume: false,
            as_of: Timestamp(0),
            key_starts: Vec::new(),
        }
    }
}

/// The facts of each backup destination that the nodes know of. `is_held`: the cluster was restored, and is not resumed yet.
pub(crate) fn backup_facts(diagnostics: &Diagnostics, is_held: bool) -> Vec<BackupFacts> {
    let mut facts = BTreeMap::<&str, BackupFacts>::new();
    for run in diagnostics.backups.iter().rev() {
        // A run that has not completed may have copied keys, but promises nothing.
        let known = facts.entry(&run.destination).or_insert_with(|| BackupFacts::unknown(&run.destination, false));
        if run.state == "complete" {
            known.as_of = parse_time(&run.at).unwrap_or_default();
            known.key_starts.clone_from(&run.key_starts);
        }
    }

    if let Some(backup) = &diagnostics.continuous_backup {
        // Only the node that copies knows whether the last point has all keys.
        let lacks_keys = backup.skipped.iter().any(|partition| partition.starts_with(PEOPLE_TOPIC));
        let as_of = backup.as_of.as_deref().filter(|_| backup.node.is_some() && !lacks_keys).and_then(parse_time);
        let known = BackupFacts {
            awaits_resume: is_held,
            as_of: as_of.unwrap_or_default(),
            key_starts: backup.key_starts.clone(),
            ..BackupFacts::unknown(&backup.destination, true)
        };
        facts.insert(&backup.destination, known);
    }
    facts.into_values().collect()
}

fn backup_verdict(backup: &BackupFacts, erasure: &Erasure) -> BackupVerdict {
    if backup.awaits_resume {
        BackupVerdict::Unknown
    } else if backup.key_starts.get(erasure.partition as usize).is_some_and(|start| *start > erasure.offset) {
        BackupVerdict::Gone
    } else if backup.as_of >= erasure.time + ACKNOWLEDGED_AFTER {
        BackupVerdict::Stored
    } else {
        BackupVerdict::Restorable
    }
}

/// `erased`: the [`Log::erased_key_offsets`](corduroy_log::Log::erased_key_offsets) of the node. Empty if it has not answered.
fn node_verdict(erased: &[Offset], erasure: &Erasure) -> NodeVerdict {
    match erased.get(erasure.partition as usize) {
        None => NodeVerdict::Unknown,
        Some(below) if *below > erasure.offset => NodeVerdict::Gone,
        Some(_) => NodeVerdict::Stored,
    }
}

/// The places that may have keys.
pub(crate) struct KeyPlaces {
    /// Each member of the cluster, with the offsets below which it has erased the partitions of `_people`. Empty: it has not answered.
    pub members: BTreeMap<NodeId, Vec<Offset>>,
    /// The nodes that have left, with the times of their removals.
    pub removed: BTreeMap<NodeId, Timestamp>,
    pub backups: Vec<BackupFacts>,
}

impl PersonReport {
    /// The report for a person who is not forgotten.
    pub(crate) fn of_active(id: String, now: Timestamp) -> Self {
        PersonReport {
            id,
            forgotten_at: None,
            checked_at: show_time(now),
            is_key_gone: false,
            nodes: Vec::new(),
            removed_nodes: Vec::new(),
            backups: Vec::new(),
        }
    }

    pub(crate) fn of_forgotten(id: String, now: Timestamp, erasure: &Erasure, places: KeyPlaces) -> Self {
        let KeyPlaces { members, removed, backups } = places;
        let nodes = Vec::from_iter(
            members.into_iter().map(|(node, erased)| NodeKey { node, key: node_verdict(&erased, erasure) }),
        );
        let backups = Vec::from_iter(backups.into_iter().map(|backup| BackupKey {
            key: backup_verdict(&backup, erasure),
            as_of: show_time(backup.as_of),
            is_continuous: backup.is_continuous,
            destination: backup.destination,
        }));
        let may_have_had_key = removed.into_iter().filter(|(_, at)| *at + ACKNOWLEDGED_AFTER >= erasure.created);

        PersonReport {
            forgotten_at: Some(show_time(erasure.time)),
            is_key_gone: nodes.iter().all(|node| node.key == NodeVerdict::Gone)
                && backups.iter().all(|backup| backup.key == BackupVerdict::Gone),
            nodes,
            removed_nodes: may_have_had_key.map(|(node, _)| node).collect(),
            backups,
            ..PersonReport::of_active(id, now)
        }
    }

    /// The destinations of the continuous backups from which a restore may still bring the person back. `acknowledged` is the
    /// [`PersonReport::checked_at`] of a report in which the person was forgotten.
    pub fn backups_behind(&self, acknowledged: &str) -> Vec<&str> {
        let is_behind = |backup: &&BackupKey| match backup.key {
            BackupVerdict::Unknown | BackupVerdict::Restorable => true,
            BackupVerdict::Stored => parse_time(&backup.as_of) < parse_time(acknowledged),
            BackupVerdict::Gone => false,
        };
        let continuous = self.backups.iter().filter(|backup| backup.is_continuous);
        continuous.filter(is_behind).map(|backup| backup.destination.as_str()).collect()
    }

    /// Whether a backup can record the erasure only after `cluster resume`. Waiting for it does not help then.
    pub fn awaits_resume(&self) -> bool {
        self.backups.iter().any(|backup| backup.key == BackupVerdict::Unknown)
    }
}

fn parse_time(text: &str) -> Option<Timestamp> {
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_microsecond()).ok().map(Timestamp)
}

fn show_time(time: Timestamp) -> String {
    let instant = i64::try_from(time.0).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    instant.unwrap_or(jiff::Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::status::ContinuousBackup;

    const ERASURE: Erasure = Erasure { partition: 1, offset: 7, time: at(100), created: at(50) };

    const fn at(seconds: u64) -> Timestamp {
        Timestamp(seconds * 1_000_000)
    }

    fn backup(as_of: u64, key_starts: &[Offset]) -> BackupFacts {
        BackupFacts {
            destination: "s3://b".into(),
            is_continuous: true,
            awaits_resume: false,
            as_of: at(as_of),
            key_starts: key_starts.into(),
        }
    }

    fn report(members: &[&[Offset]], backups: Vec<BackupFacts>) -> PersonReport {
        let members = (1..).zip(members.iter().map(|erased| erased.to_vec())).collect();
        let places = KeyPlaces { members, removed: [(8, at(10)), (9, at(60))].into(), backups };
        PersonReport::of_forgotten("c-17".into(), at(200), &ERASURE, places)
    }

    #[test]
    fn backup_has_the_key_until_its_start_has_passed_the_erasure() {
        for (facts, expected) in [
            (backup(99, &[]), BackupVerdict::Restorable),
            (backup(101, &[9, 0]), BackupVerdict::Restorable),
            (backup(105, &[]), BackupVerdict::Stored),
            (backup(105, &[9, 7]), BackupVerdict::Stored),
            (backup(105, &[0, 8]), BackupVerdict::Gone),
        ] {
            assert_eq!(backup_verdict(&facts, &ERASURE), expected, "{facts:?}");
        }
    }

    #[test]
    fn key_is_gone_only_if_every_node_and_backup_shows_it() {
        let mixed = report(&[&[0, 8], &[9, 7], &[], &[0, Offset::MAX]], Vec::new());
        let verdicts = Vec::from_iter(mixed.nodes.iter().map(|node| node.key));
        assert_eq!(verdicts, [NodeVerdict::Gone, NodeVerdict::Stored, NodeVerdict::Unknown, NodeVerdict::Gone]);
        assert_eq!(mixed.removed_nodes, [9], "node 8 left before the key existed");

        assert!(!report(&[&[0, 8], &[]], Vec::new()).is_key_gone);
        assert!(!report(&[&[0, 8]], vec![backup(150, &[0, 7])]).is_key_gone);
        assert!(report(&[&[0, 8]], vec![backup(150, &[0, 8])]).is_key_gone);
    }

    #[test]
    fn continuous_backup_is_behind_until_it_passes_the_acknowledgement() {
        let is_behind = |facts| !report(&[], vec![facts]).backups_behind(&show_time(at(120))).is_empty();
        assert_eq!([99, 119, 120].map(|as_of| is_behind(backup(as_of, &[]))), [true, true, false]);
        assert!(!is_behind(BackupFacts { is_continuous: false, ..backup(99, &[]) }));
    }

    /// The nodes have the settings of a continuous backup, and know of no restore point.
    fn without_point() -> Diagnostics {
        let backup = ContinuousBackup {
            destination: "s3://b".into(),
            every_seconds: 10.0,
            as_of: None,
            age_seconds: None,
            node: None,
            failure: None,
            bytes: 0,
            skipped: Vec::new(),
            key_starts: Vec::new(),
        };
        Diagnostics { continuous_backup: Some(backup), ..Diagnostics::default() }
    }

    #[test]
    fn continuous_backup_is_unknown_only_while_the_cluster_is_held() {
        for (is_held, expected) in [(true, BackupVerdict::Unknown), (false, BackupVerdict::Restorable)] {
            let person = report(&[&[0, 8]], backup_facts(&without_point(), is_held));

            assert_eq!(person.backups[0].key, expected);
            assert_eq!(person.awaits_resume(), is_held);
            assert_eq!(person.backups_behind(&show_time(at(120))), ["s3://b"]);
            assert!(!person.is_key_gone);
        }
    }

    #[test]
    fn held_cluster_without_a_continuous_backup_awaits_no_resume() {
        let person = report(&[&[0, 8]], backup_facts(&Diagnostics::default(), true));
        assert!(!person.awaits_resume());
    }
}

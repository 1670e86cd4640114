//! The conformance suite of the entrances to the log. Each case goes through each entrance of one node, and the log itself tells what it
//! has done. `tests/processes/tests/entrances.md` has the table of the results; `CORDUROY_UPDATE_GOLDEN=1` writes it.
mod clients;

use self::clients::{Entrance, TestNode};
use crate::harness::TEST_TIMEOUT;
use corduroy_kafka::codec::Code;
use corduroy_log::{Consistency, NewRecord, NewTopic};
use futures::future::join_all;
use std::fs;
use tokio::time::timeout;

/// The partition that has three records from the start. No case appends to it.
const FILLED: u32 = 3;
/// The name of the sender that may read and write all topics, and of its cursor.
const OWNER: &str = "ada";
const RECORD_BYTES: usize = 16 << 10;

/// What a client sends.
#[derive(Clone)]
struct Request {
    topic: Topic,
    /// The sender has rights to another topic only.
    is_stranger: bool,
    action: Action,
}

#[derive(Clone, Copy)]
enum Topic {
    /// Four partitions. Each entrance has its own.
    Plain,
    Named(&'static str),
}

#[derive(Clone)]
enum Action {
    /// `sequence`: of a producer.
    Append {
        partition: Option<u32>,
        records: Vec<NewRecord>,
        sequence: Option<u32>,
    },
    /// In [`FILLED`], as are commits.
    Read {
        offset: u64,
    },
    Commit {
        name: &'static str,
        offset: u64,
        metadata: String,
    },
    DeleteCursor {
        name: &'static str,
    },
    /// With a linearizable read.
    ListCursors,
}

/// The name of the error, or the number of records that were read. `None`: the entrance cannot send such a request.
type Answer = Option<Result<usize, String>>;

struct Case {
    title: &'static str,
    request: Request,
    /// What the log has done, as [`describe`] says it.
    result: &'static str,
    /// The entrances with another result on purpose.
    differences: &'static [(Entrance, &'static str)],
}

const REFUSED: &str = "refused";
const DELETED: &str = "cursor deleted";

fn case(title: &'static str, action: Action, result: &'static str) -> Case {
    Case { title, request: Request { topic: Topic::Plain, is_stranger: false, action }, result, differences: &[] }
}

impl Case {
    fn at(mut self, topic: &'static str) -> Self {
        self.request.topic = Topic::Named(topic);
        self
    }

    fn by_stranger(mut self) -> Self {
        self.request.is_stranger = true;
        self
    }

    fn except(self, differences: &'static [(Entrance, &'static str)]) -> Self {
        Case { differences, ..self }
    }
}

/// Of four partitions, the keys `a`, `d` and `c` belong to 0, 1 and 2. An empty key stands for none.
fn append(partition: Option<u32>, keys: &[&'static str]) -> Action {
    let record =
        |key: &&'static str| NewRecord { key: (!key.is_empty()).then(|| (*key).into()), ..NewRecord::new("x") };
    Action::Append { partition, records: keys.iter().map(record).collect(), sequence: None }
}

fn produce(sequence: u32, value: &'static str) -> Action {
    Action::Append { partition: Some(1), records: vec![NewRecord::new(value)], sequence: Some(sequence) }
}

fn commit(name: &'static str, offset: u64) -> Action {
    Action::Commit { name, offset, metadata: String::new() }
}

/// In this order: some depend on the one before.
fn cases() -> Vec<Case> {
    use Entrance::{CommandLine, Embedded, Http};
    const SPLIT: &str = "appended to 0, 1, 2";
    let large = vec![NewRecord::new("x".repeat(RECORD_BYTES + 1))];
    let many = vec![NewRecord::new("x".repeat(100)); 2500];
    let headers = vec![(0..1001).fold(NewRecord::new("x"), |record, _| record.with_header("h", "v"))];
    vec![
        case("append to a partition", append(Some(1), &["c"]), "appended to 1"),
        case("append with a key", append(None, &["c"]), "appended to 2"),
        case("append without a key", append(None, &[""]), "appended to 0"),
        case("append keys of three partitions", append(None, &["a", "c", "d"]), REFUSED)
            .except(&[(Http, SPLIT), (CommandLine, SPLIT)]),
        case("append a key to another partition of a topic with a key index", append(Some(1), &["c"]), REFUSED)
            .at("keyed"),
        case("append to a partition that does not exist", append(Some(4), &[""]), REFUSED),
        case(
            "append above `limits.record`",
            Action::Append { partition: Some(0), records: large, sequence: None },
            REFUSED,
        ),
        case(
            "append a record with 1001 headers",
            Action::Append { partition: Some(0), records: headers, sequence: None },
            REFUSED,
        ),
        case(
            "append above `limits.batch`",
            Action::Append { partition: Some(0), records: many, sequence: None },
            REFUSED,
        )
        .except(&[(CommandLine, "appended to 0")]),
        case("append to a topic that does not exist", append(Some(0), &[""]), REFUSED).at("unknown"),
        case("append to an invalid name", append(Some(0), &[""]), REFUSED).at("a!b"),
        case("append to `_cluster`", append(Some(0), &[""]), REFUSED).at("_cluster"),
        case("append without the right", append(Some(0), &[""]), REFUSED).by_stranger(),
        case("append as a producer", produce(0, "x"), "appended to 1"),
        case("repeat that append", produce(0, "x"), "no change"),
        case("use its sequence number for another record", produce(0, "y"), REFUSED),
        case("skip a sequence number", produce(2, "x"), REFUSED),
        case("read", Action::Read { offset: 1 }, "2 records"),
        case("read at the end", Action::Read { offset: 3 }, "0 records"),
        case("read past the end", Action::Read { offset: 4 }, REFUSED),
        case("read a topic that does not exist", Action::Read { offset: 0 }, REFUSED).at("unknown"),
        case("read without the right", Action::Read { offset: 0 }, REFUSED).by_stranger(),
        case("commit", commit(OWNER, 2), "cursor at 2"),
        case("repeat that commit", commit(OWNER, 2), "no change"),
        case("commit a lower offset", commit(OWNER, 1), "cursor at 1"),
        case("commit past the end", commit(OWNER, 4), REFUSED),
        case(
            "commit with 4097 bytes of metadata",
            Action::Commit { name: OWNER, offset: 3, metadata: "x".repeat(4097) },
            REFUSED,
        ),
        case("commit in a topic that does not exist", commit(OWNER, 0), REFUSED).at("unknown"),
        case("commit without the right to read", commit("eve", 3), REFUSED).by_stranger(),
        case("commit a cursor beyond the 1000 of one name", commit("eve/more", 0), REFUSED).at("other").by_stranger(),
        case("commit the cursor of another name", commit("eve", 3), REFUSED).except(&[(Embedded, "cursor at 3")]),
        case("list cursors", Action::ListCursors, "no change"),
        case("delete a cursor", Action::DeleteCursor { name: OWNER }, DELETED),
        case("delete a cursor without the right to read", Action::DeleteCursor { name: "eve" }, REFUSED).by_stranger(),
        case("delete the cursor of another name", Action::DeleteCursor { name: "eve" }, REFUSED)
            .except(&[(Embedded, DELETED)]),
    ]
}

/// The kinds of load that the requests of this suite cause.
const PACED_KINDS: [&str; 4] = ["append", "cursor", "read", "page"];

fn paced_operations(node: &TestNode, kind: &str) -> u64 {
    node.metric(&format!(r#"corduroy_paced_operations_total{{node="1",kind="{kind}"}}"#))
}

/// Checks that a request that was carried out has counted as load of its sender. Embedded code has no share.
fn check_load(entrance: Entrance, action: &Action, read: usize, before: &Observation, after: &Observation) {
    let kinds = PACED_KINDS.iter().zip(before.paced.iter().zip(after.paced));
    let counted = Vec::from_iter(kinds.filter(|(_, (before, after))| *after > **before).map(|(kind, _)| *kind));

    let expected = match action {
        _ if entrance == Entrance::Embedded => return assert!(counted.is_empty(), "embedded code: {counted:?}"),
        Action::Append { .. } => "append",
        Action::Read { .. } if read == 0 => return,
        Action::Read { .. } => "page",
        Action::ListCursors => "read",
        Action::Commit { .. } | Action::DeleteCursor { .. } => "cursor",
    };
    assert!(counted.contains(&expected), "{entrance:?} has counted {counted:?}, but no {expected}");
}

/// What the log and its metrics say of a topic.
#[derive(Debug, PartialEq)]
struct Observation {
    ends: Vec<u64>,
    cursors: Vec<u64>,
    log_bytes: u64,
    appended_records: u64,
    read_records: u64,
    /// The operations of each of the [`PACED_KINDS`].
    paced: [u64; 4],
}

async fn observe(node: &TestNode, topic: &str) -> Observation {
    let mut seen = Observation {
        ends: Vec::new(),
        cursors: Vec::new(),
        log_bytes: 0,
        appended_records: node.metric("corduroy_append_records_total"),
        read_records: node.metric("corduroy_read_records_total"),
        paced: PACED_KINDS.map(|kind| paced_operations(node, kind)),
    };
    for partition in
        (0..4).filter_map(|number| node.log().partition(topic, number).ok()).filter(|_| topic != "_cluster")
    {
        seen.ends.push(partition.offsets(Consistency::Linearizable).await.unwrap().end);
        seen.cursors.extend(partition.cursors(Consistency::Stale).await.unwrap().values().map(|cursor| cursor.offset));
        seen.log_bytes += partition.log_bytes();
    }
    seen
}

/// Says what a request has done, and checks that the metrics agree.
fn describe(
    entrance: Entrance,
    request: &Request,
    answer: &Result<usize, String>,
    before: &Observation,
    after: &Observation,
) -> String {
    let appended = after.ends.iter().sum::<u64>() - before.ends.iter().sum::<u64>();
    assert_eq!(after.appended_records - before.appended_records, appended, "{entrance:?} counts appends");
    let sent = answer.as_ref().map_or(0, |read| if entrance == Entrance::Embedded { 0 } else { *read as u64 });
    assert_eq!(after.read_records - before.read_records, sent, "{entrance:?} counts reads");
    if let Ok(read) = answer {
        check_load(entrance, &request.action, *read, before, after);
    }

    let grown = (0..after.ends.len()).filter(|partition| after.ends[*partition] > before.ends[*partition]);
    match (answer, &request.action) {
        _ if appended > 0 && answer.is_ok() => {
            format!("appended to {}", Vec::from_iter(grown.map(|at| at.to_string())).join(", "))
        }
        (Ok(_), _) if after.cursors.len() < before.cursors.len() => DELETED.into(),
        _ if after.cursors != before.cursors && answer.is_ok() => {
            format!("cursor at {}", after.cursors.last().unwrap())
        }
        _ if after.log_bytes != before.log_bytes => format!("an entry, and {answer:?}"),
        (Ok(read), Action::Read { .. }) => format!("{read} records"),
        (Ok(_), _) => "no change".into(),
        (Err(_), _) => REFUSED.into(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_stops_a_kafka_request_between_its_batches() {
    const PARTITIONS: u32 = 32;

    // Each batch fills the window of its sender, so the next one waits until it is committed.
    let node = TestNode::start("in_flight = '256KiB'\nnode_in_flight = '256KiB'").await;
    node.create_topic(NewTopic::new("clicks", PARTITIONS)).await;
    let produce = node.produce_to_each("clicks", PARTITIONS, vec![NewRecord::new(vec![7; 10_000]); 7]);

    let log = node.log();
    let has_records = |index: &u32| log.partition("clicks", *index).unwrap().applied_offset() > 0;
    let stored = || (0..PARTITIONS).filter(has_records).count();
    let revoke = async {
        log.subscribe("clicks", 0, 0).unwrap().next().await.unwrap();
        log.revoke_access(OWNER).await.unwrap();
        while log.access_grant(OWNER).is_some() {
            tokio::task::yield_now().await;
        }
        stored()
    };
    let (codes, stored_before) = timeout(TEST_TIMEOUT, async { tokio::join!(produce, revoke) }).await.unwrap();

    // One batch may have been in flight, or about to be submitted.
    assert!(stored() <= stored_before + 1, "{stored_before} before the revocation: {codes:?}");
    assert_eq!(codes.iter().filter(|code| **code == Code::NONE).count(), stored(), "{codes:?}");
    assert!(codes.iter().skip(stored() + 1).all(|code| *code == Code::TOPIC_AUTHORIZATION_FAILED), "{codes:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_has_the_same_result_at_every_entrance() {
    let node = TestNode::start("").await;
    node.create_topic(NewTopic { key_index: true, ..NewTopic::new("keyed", 4) }).await;
    for entrance in Entrance::ALL {
        node.create_topic(NewTopic::new(entrance.topic(), 4)).await;
        node.log().append_to(entrance.topic(), FILLED, vec![NewRecord::new("x"); 3]).await.unwrap();
    }
    node.create_topic(NewTopic::new("other", 4)).await;
    let log = node.log();
    let commit =
        async |number: u32| log.commit_cursor("other", FILLED, &format!("eve/{number}"), 0, 0, "").await.unwrap();
    for hundred in 0..10 {
        join_all((0..100).map(|number| commit(100 * hundred + number))).await;
    }

    let mut table =
        "| request | result | embedded | gRPC | HTTP | Kafka | command line |\n|---|---|---|---|---|---|---|\n"
            .to_owned();
    let mut wrong = Vec::new();
    for Case { title, request, result, differences } in cases() {
        table += &format!("| {title} | {result} |");
        for entrance in Entrance::ALL {
            let topic = if let Topic::Named(name) = request.topic { name } else { entrance.topic() };
            let before = observe(&node, topic).await;
            let Some(answer) = node.send(entrance, topic, &request).await else {
                table += " – |";
                continue;
            };

            let found = describe(entrance, &request, &answer, &before, &observe(&node, topic).await);
            let difference = differences.iter().find(|(other, _)| *other == entrance).map(|(_, result)| *result);
            if found != difference.unwrap_or(result) {
                wrong.push(format!("{title}, at {entrance:?}: {found} ({answer:?})"));
            }
            table += &match (difference, answer) {
                (Some(other), _) => format!(" **{other}** |"),
                (None, Ok(_)) => " yes |".into(),
                (None, Err(error)) => format!(" {error} |"),
            };
        }
        table += "\n";
    }
    node.stop().await;
    assert!(wrong.is_empty(), "{wrong:#?}\n{table}");

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/entrances.md");
    let page = fs::read_to_string(path).unwrap();
    let current = page[..page.find("| request | result |").unwrap()].to_owned() + &table;
    if std::env::var_os("CORDUROY_UPDATE_GOLDEN").is_some() {
        fs::write(path, &current).unwrap();
    } else {
        assert!(page == current, "run this test with CORDUROY_UPDATE_GOLDEN=1:\n{table}");
    }
}

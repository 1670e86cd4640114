//! Append streams (one gRPC stream with many appends) in which some appends are refused.
use crate::harness::{Cluster, TOPIC};
use corduroy_client::ReadOptions;
use corduroy_proto::v1::{self, append_stream_response::Outcome, log_client::LogClient};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};
use tonic_types::StatusExt as _;

/// Sends appends of one record each over one stream to the leader of partition 0. Returns the correlation id of each
/// answer, which is the index of the append, with the offset or the reason for the refusal.
async fn append_over_stream(cluster: &Cluster, appends: Vec<(&str, String)>) -> Vec<(u64, Result<u64, String>)> {
    let leader = cluster.leaders(2).await[0];
    let address = format!("http://{}", cluster.grpc()[leader as usize - 1]);
    let mut client = LogClient::connect(address).await.expect("the leader listens");
    let request = |(id, (topic, value)): (u64, (&str, String))| {
        let records = vec![v1::Record { value: value.into(), ..v1::Record::default() }];
        let append = v1::AppendRequest { topic: topic.into(), partition: Some(0), records, ..Default::default() };
        v1::AppendStreamRequest { correlation_id: id, append: Some(append) }
    };
    let requests: Vec<_> = (0..).zip(appends).map(request).collect();
    let mut answers = client.append_stream(tokio_stream::iter(requests)).await.expect("the stream opens").into_inner();
    let mut outcomes = Vec::new();
    while let Some(answer) = answers.message().await.expect("the stream ends well") {
        let outcome = match answer.outcome.expect("every answer has an outcome") {
            Outcome::Ok(ack) => Ok(ack.first_offset),
            Outcome::Failed(failure) => Err(failure.reason),
        };
        outcomes.push((answer.correlation_id, outcome));
    }
    outcomes
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_appends_of_a_stream_do_not_affect_other_appends() {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    // Every third record is one byte too large. A retry cannot succeed, so later appends are not held back.
    let sizes: Vec<usize> = (0..30).map(|index| if index % 3 == 1 { 65_537 } else { 100 + index }).collect();
    let appends = sizes.iter().map(|size| (TOPIC, "x".repeat(*size))).collect();
    let outcome =
        |index: u64| if index % 3 == 1 { Err("RECORD_TOO_LARGE".into()) } else { Ok(index - (index + 1) / 3) };
    let expected: Vec<(u64, Result<u64, String>)> = (0..30).map(|index| (index, outcome(index))).collect();
    assert_eq!(append_over_stream(&cluster, appends).await, expected, "one answer for each append, in order");
    let client = cluster.client().await;
    let page = client.read(TOPIC, 0, 0, &ReadOptions::default()).await.expect("the cluster works");
    let read: Vec<usize> = page.records.iter().map(|record| record.value.len()).collect();
    let sent: Vec<usize> = sizes.into_iter().filter(|size| *size < 65_537).collect();
    assert_eq!(read, sent, "the log has exactly the acknowledged records");

    // An unknown topic may be created later. To keep the order, further appends to it are refused without an attempt.
    // Those to other topics are not.
    let appends = (0..9).map(|index| (if index % 3 == 1 { "later" } else { TOPIC }, "y".into())).collect();
    let (later, other): (Vec<_>, Vec<_>) =
        append_over_stream(&cluster, appends).await.into_iter().partition(|(index, _)| index % 3 == 1);
    let refused = |index, reason: &str| (index, Err(reason.to_owned()));
    let in_order = [refused(1, "UNKNOWN_TOPIC"), refused(4, "PRECEDING_FAILED"), refused(7, "PRECEDING_FAILED")];
    assert_eq!(later, in_order);
    assert_eq!(other, [(0, Ok(20)), (2, Ok(21)), (3, Ok(22)), (5, Ok(23)), (6, Ok(24)), (8, Ok(25))]);
    cluster.shut_down();
}

/// An append stream to one node, with one append in flight at a time.
struct AppendStream {
    requests: mpsc::Sender<v1::AppendStreamRequest>,
    answers: Streaming<v1::AppendStreamResponse>,
}

impl AppendStream {
    async fn open(address: &str) -> Self {
        let mut client = LogClient::connect(format!("http://{address}")).await.expect("the node listens");
        let (requests, sent) = mpsc::channel(1);
        let answers = client.append_stream(ReceiverStream::new(sent)).await.expect("the stream opens").into_inner();
        AppendStream { requests, answers }
    }

    /// Appends one record. Returns its offset, or the reason for the refusal.
    async fn append(&mut self, topic: &str, partition: Option<u32>) -> Result<u64, String> {
        let records = vec![v1::Record { value: "z".into(), ..v1::Record::default() }];
        let append = v1::AppendRequest { topic: topic.into(), partition, records, ..Default::default() };
        let request = v1::AppendStreamRequest { correlation_id: 0, append: Some(append) };
        self.requests.send(request).await.expect("the node reads");
        let answer = self.answers.message().await.expect("the stream goes on").expect("an answer for each request");
        match answer.outcome.expect("every answer has an outcome") {
            Outcome::Ok(ack) => Ok(ack.first_offset),
            Outcome::Failed(failure) => Err(failure.reason),
        }
    }
}

/// Waits until a node reports that it leads partition 0 of a topic, and returns its address.
async fn leader_address(cluster: &Cluster, topic: &str) -> String {
    let leader = async || {
        for (id, address) in (1..).zip(cluster.grpc()) {
            let mut client = LogClient::connect(format!("http://{address}")).await.expect("the node listens");
            let answer = client.metadata(v1::MetadataRequest { topic: topic.into() }).await;
            let partitions = answer.map_or_else(|_| Vec::new(), |answer| answer.into_inner().partitions);
            if partitions.first().is_some_and(|first| first.leader == Some(id)) {
                return Ok(address);
            }
        }
        Err("no leader".to_owned())
    };
    cluster.wait_until(&format!("a leader of {topic}/0"), leader).await
}

#[tokio::test(flavor = "multi_thread")]
async fn append_stream_remembers_limited_number_of_unknown_topics() {
    let mut cluster = Cluster::start();
    cluster.create_topic(1).await;
    let refused = |reason: &str| Err(reason.to_owned());

    // A stream to every node, because any of them may become the leader of the topic. Without a partition, the refused
    // append counts as one to partition 0.
    let mut early = Vec::new();
    for address in cluster.grpc() {
        let mut stream = AppendStream::open(&address).await;
        assert_eq!(stream.append("later", None).await, refused("UNKNOWN_TOPIC"));
        early.push(stream);
    }
    cluster.admin().create_topic("later", 1, Some(3)).await.expect("the cluster works");
    let leader = leader_address(&cluster, "later").await;
    for stream in &mut early {
        assert_eq!(stream.append("later", Some(0)).await, refused("PRECEDING_FAILED"));
        assert_eq!(stream.append("later", None).await, refused("PRECEDING_FAILED"));
    }
    let mut stream = AppendStream::open(&leader).await;
    assert_eq!(stream.append("later", Some(0)).await, Ok(0), "no refused append was written");

    // A name that is one byte too long can never be a topic, so the stream does not remember it.
    for number in 0..1100 {
        assert_eq!(stream.append(&format!("{number:0>250}"), None).await, refused("INVALID_ARGUMENT"));
    }
    assert_eq!(stream.append("later", None).await, Ok(1), "the stream goes on");
    for number in 0..1024 {
        assert_eq!(stream.append(&format!("{number:0>249}"), None).await, refused("UNKNOWN_TOPIC"), "{number}");
    }
    let end = stream.answers.message().await.expect_err("there are too many unknown topics");
    let reason = end.get_details_error_info().map(|info| info.reason);
    assert_eq!((end.code(), reason.as_deref()), (Code::ResourceExhausted, Some("TOO_MANY")), "{end}");
    cluster.shut_down();
}

//! The gRPC code, reason and details of every error of the log; server reflection; pings.
use super::{add_reflection, error_codes::Failure, server};
use crate::security::access::{NotSignedIn, Principal, Right};
use corduroy_log::{FreeSpace, LogError, ProducerId, Scope, world::real::ClientListener};
use corduroy_tls::Protocol;
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tonic::{Code, service::Routes};
use tonic_reflection::pb::v1alpha::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};
use tonic_types::StatusExt as _;

fn every_error() -> Vec<(LogError, Code, &'static str)> {
    let partition = || "orders/0".to_owned();
    let producer = ProducerId([7; 16]);
    let errors = vec![
        (
            LogError::NotLeader { asked: 1, partition: partition(), leader: None },
            Code::FailedPrecondition,
            "NOT_LEADER",
        ),
        (
            LogError::NotHosted { asked: 1, partition: partition(), replicas: vec![2, 3] },
            Code::FailedPrecondition,
            "NOT_HOSTED",
        ),
        (
            LogError::Busy {
                partition: partition(),
                scope: Scope::Node,
                in_flight: 2,
                limit: 1,
                retry_after: Duration::from_millis(7),
            },
            Code::ResourceExhausted,
            "BUSY",
        ),
        (
            LogError::Full {
                node: 1,
                partition: partition(),
                room: Some(FreeSpace { free: 5, needed: 9 }),
                retry_after: Duration::from_millis(8),
            },
            Code::ResourceExhausted,
            "FULL",
        ),
        (
            LogError::OffsetMismatch { partition: partition(), expected: 3, actual: 4 },
            Code::FailedPrecondition,
            "OFFSET_MISMATCH",
        ),
        (
            LogError::KeyMismatch { partition: partition(), expected: None, actual: Some(4) },
            Code::FailedPrecondition,
            "KEY_MISMATCH",
        ),
        (
            LogError::OutOfSequence { partition: partition(), producer, sequence: 9, expected: 7 },
            Code::FailedPrecondition,
            "OUT_OF_SEQUENCE",
        ),
        (
            LogError::ProducerFenced { partition: partition(), producer, epoch: 1, current: 2 },
            Code::FailedPrecondition,
            "PRODUCER_FENCED",
        ),
        (
            LogError::AlreadyAppended { partition: partition(), producer, sequence: 9 },
            Code::AlreadyExists,
            "ALREADY_APPENDED",
        ),
        (
            LogError::CursorFenced { partition: partition(), name: "mail".into(), fence: 1, current: 2 },
            Code::FailedPrecondition,
            "CURSOR_FENCED",
        ),
        (LogError::TooMany { what: "cursors", partition: partition(), limit: 5 }, Code::ResourceExhausted, "TOO_MANY"),
        (LogError::UnknownOutcome("?".into()), Code::Unknown, "UNKNOWN_OUTCOME"),
        (LogError::Unavailable("no majority".into()), Code::Unavailable, "UNAVAILABLE"),
        (LogError::Stopped("shutting down".into()), Code::Unavailable, "HALTED"),
        (LogError::UnknownTopic("orders".into()), Code::NotFound, "UNKNOWN_TOPIC"),
        (LogError::TopicExists("orders".into()), Code::AlreadyExists, "TOPIC_EXISTS"),
        (
            LogError::PartitionOutOfRange { topic: "orders".into(), partition: 9, count: 4 },
            Code::InvalidArgument,
            "PARTITION_OUT_OF_RANGE",
        ),
        (LogError::RecordTooLarge { index: 0, size: 2, limit: 1 }, Code::InvalidArgument, "RECORD_TOO_LARGE"),
        (LogError::BatchTooLarge { size: 2, limit: 1 }, Code::InvalidArgument, "BATCH_TOO_LARGE"),
        (
            LogError::OffsetOutOfRange { partition: partition(), offset: 9, end: 5 },
            Code::OutOfRange,
            "OFFSET_OUT_OF_RANGE",
        ),
        (LogError::Trimmed { partition: partition(), start: 5 }, Code::OutOfRange, "TRIMMED"),
        (LogError::Restored { topic: "order".into(), partition: 0, end: 5 }, Code::OutOfRange, "RESTORED"),
        (LogError::Invalid("no".into()), Code::InvalidArgument, "INVALID_ARGUMENT"),
    ];
    let kinds: BTreeSet<_> = errors.iter().map(|(error, ..)| kind(error)).collect();
    assert_eq!(kinds, (0..KINDS).collect(), "every_error() must have each kind once");
    errors
}

/// Number of variants of [`LogError`]. Each needs a number in [`kind`], and an entry in [`every_error`].
const KINDS: usize = 23;

fn kind(error: &LogError) -> usize {
    match error {
        LogError::NotLeader { .. } => 0,
        LogError::NotHosted { .. } => 1,
        LogError::Busy { .. } => 2,
        LogError::Full { .. } => 3,
        LogError::OffsetMismatch { .. } => 4,
        LogError::UnknownOutcome(_) => 5,
        LogError::Unavailable(_) => 6,
        LogError::Stopped(_) => 7,
        LogError::UnknownTopic(_) => 8,
        LogError::TopicExists(_) => 9,
        LogError::PartitionOutOfRange { .. } => 10,
        LogError::RecordTooLarge { .. } => 11,
        LogError::BatchTooLarge { .. } => 12,
        LogError::OffsetOutOfRange { .. } => 13,
        LogError::Invalid(_) => 14,
        LogError::KeyMismatch { .. } => 15,
        LogError::OutOfSequence { .. } => 16,
        LogError::ProducerFenced { .. } => 17,
        LogError::AlreadyAppended { .. } => 18,
        LogError::CursorFenced { .. } => 19,
        LogError::TooMany { .. } => 20,
        LogError::Trimmed { .. } => 21,
        LogError::Restored { .. } => 22,
        other => unreachable!("{other:?} needs a number"),
    }
}

#[test]
fn every_error_has_its_code_reason_and_text() {
    for (error, code, reason) in every_error() {
        let status = Failure::new(&error, None).into_status();
        let info = status.get_details_error_info().expect("every error carries its reason");
        assert_eq!(
            (status.code(), info.reason.as_str(), info.domain.as_str()),
            (code, reason, "corduroy"),
            "{error:?}"
        );
        assert_eq!(status.message(), error.to_string());
    }
}

#[test]
fn transient_errors_have_a_retry_delay() {
    let delay = |error: &LogError| {
        Failure::new(error, None).into_status().get_details_retry_info().and_then(|info| info.retry_delay)
    };
    for (error, ..) in every_error() {
        let is_transient = matches!(
            error,
            LogError::NotLeader { .. } | LogError::Busy { .. } | LogError::Full { .. } | LogError::Unavailable(_)
        );
        assert_eq!(delay(&error).is_some(), is_transient, "{error:?}");
    }
    let busy = every_error().remove(2).0;
    assert_eq!(delay(&busy), Some(Duration::from_millis(7)));
}

#[test]
fn leader_and_replicas_are_named_in_the_details() {
    let error = LogError::NotLeader { asked: 1, partition: "orders/0".into(), leader: Some(2) };
    let info = Failure::new(&error, None).into_status().get_details_error_info().expect("a reason");
    assert_eq!(info.metadata.get("leader").map(String::as_str), Some("2"));
    let error = LogError::NotHosted { asked: 1, partition: "orders/0".into(), replicas: vec![2, 3] };
    let info = Failure::new(&error, None).into_status().get_details_error_info().expect("a reason");
    assert_eq!(info.metadata.get("replicas").map(String::as_str), Some("2,3"));
}

#[test]
fn stream_continues_only_after_errors_that_a_retry_would_repeat() {
    let breaks = |error: &LogError| Failure::new(error, None).breaks_order();
    // A retry would get the same answer.
    let final_reasons = ["OFFSET_MISMATCH", "KEY_MISMATCH", "ALREADY_APPENDED", "TOO_MANY"];
    for (error, code, reason) in every_error() {
        let continues = code == Code::InvalidArgument || final_reasons.contains(&reason);
        assert_eq!(breaks(&error), !continues, "{error:?}");
    }
    assert!(Failure::preceding().breaks_order());
}

#[test]
fn refused_access_is_final_unless_the_node_cannot_check_it() {
    let denied = Principal::for_tests(&["metrics"]).require(Right::Write("orders")).expect_err("another rule");
    for (failure, code, reason) in [
        (Failure::not_signed_in(NotSignedIn::UnknownToken), Code::Unauthenticated, "NOT_SIGNED_IN"),
        (Failure::not_signed_in(NotSignedIn::Unavailable), Code::Unavailable, "UNAVAILABLE"),
        (Failure::not_allowed(&denied), Code::PermissionDenied, "NOT_ALLOWED"),
    ] {
        assert!(failure.breaks_order(), "{reason}: the right may be given before the next append");
        let status = failure.into_status();
        let info = status.get_details_error_info().expect("every error carries its reason");
        assert_eq!((status.code(), info.reason.as_str()), (code, reason));
        assert_eq!(status.get_details_retry_info().is_some(), code == Code::Unavailable, "{reason}");
    }
}

/// Many tools know only this version.
#[tokio::test]
async fn reflection_v1alpha_lists_the_services() {
    let routes = add_reflection(Routes::default(), &[]).expect("the descriptors are valid");
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = ServerReflectionRequest { message_request, ..ServerReflectionRequest::default() };
    let answers = ServerReflectionClient::new(routes).server_reflection_info(futures::stream::iter([request])).await;
    let answer = answers.expect("the method exists").into_inner().message().await.expect("the stream works");
    match answer.and_then(|answer| answer.message_response) {
        Some(MessageResponse::ListServicesResponse(list)) => {
            assert!(list.service.iter().any(|service| service.name == "corduroy.v1.Log"), "{list:?}");
        }
        other => panic!("expected a list of services, got {other:?}"),
    }
}

#[tokio::test]
async fn client_that_is_silent_after_the_http2_preface_is_disconnected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = server(Duration::from_millis(100)).add_routes(Routes::default());
    let listener = ClientListener::new(listener, Protocol::Grpc, None);
    drop(tokio::spawn(server.serve_with_incoming(super::connection::incoming(listener))));
    let mut client = TcpStream::connect(address).await.expect("the server listens");
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
    let mut received = Vec::new();
    let closed = timeout(Duration::from_secs(60), client.read_to_end(&mut received)).await;
    closed.expect("closed by the server").expect("no error");
    // The header of a PING frame: 8 bytes, type 6.
    let ping = [0_u8, 0, 8, 6, 0, 0, 0, 0, 0];
    assert!(received.windows(ping.len()).any(|bytes| bytes == ping), "closed without a ping: {received:?}");
}

#[test]
fn append_failure_has_code_reason_and_message_of_the_status() {
    for (error, code, reason) in every_error() {
        let failure = Failure::new(&error, None).into_append_failure();
        assert_eq!((failure.code, failure.reason.as_str()), (i32::from(code), reason));
        assert_eq!(failure.message, error.to_string());
    }
}

//! OffsetCommit, OffsetFetch and OffsetDelete. A group's offset is stored in the partition that it refers to, as a cursor with the name
//! of the group.
//!
//! Each commit carries a fence: a number that the coordinator raises with every generation. A cursor refuses a commit with a lower fence
//! than its own, so a member of an old generation cannot overwrite a newer offset.
//!
//! **Invariant**: a partition that does not answer is reported as an error, never as "no offset", which would reset the consumer.
use crate::{
    codec::{Code, Error, messages::*},
    context::{Context, code_of, flatten, for_each_partition, merge_repeated},
    groups::{CONSUMER, call, check_group, check_visible, group_error, sender},
    list_offsets::EARLIEST,
};
use corduroy_log::{Consistency, Cursor, LogError, check_topic_name};
use corduroy_proto::groups::{FenceRequest, Group, group_call::Action};
use corduroy_runtime::{access::Right, kafka_port::RequestError};
use std::collections::BTreeSet;

/// The longest metadata of a cursor.
const METADATA_BYTES: usize = 4096;

/// The error code that makes a client retry: at this node if it is the coordinator, otherwise after a new search for the coordinator.
fn try_again(cx: &Context) -> Code {
    match cx.coordinator() {
        Some(broker) if broker.id == cx.log().node() as i32 => Code::COORDINATOR_LOAD_IN_PROGRESS,
        _ => Code::NOT_COORDINATOR,
    }
}

fn check_committable(cx: &Context, topic: &str) -> Result<(), Error> {
    check_topic_name(topic).map_err(|error| match topic.starts_with('_') {
        true => cx.logged(
            Code::INVALID_TOPIC.because("groups have no offsets in the topics of the nodes: read them without commits"),
        ),
        false => Code::INVALID_TOPIC.because(error),
    })?;
    cx.check_read(topic)
}

/// Has the coordinator check the member and its generation, and returns the group's fence. `above`: the fence of a cursor that has
/// refused a commit, or 0. If it is higher than the group's fence, the coordinator raises the group's fence above it.
async fn fence(cx: &Context, request: &OffsetCommit, topics: Vec<String>, above: u64) -> Result<u64, Error> {
    let member = sender(request.member.clone(), request.instance.clone());
    Ok(call(cx, &request.group, member, request.generation, Action::Commit(FenceRequest { topics, above }))
        .await?
        .fence)
}

pub(crate) async fn commit(cx: &Context, request: OffsetCommit) -> OffsetCommitResponse {
    let names = request.topics.iter().map(|topic| topic.name.clone());
    let topics = names.filter(|name| check_committable(cx, name).is_ok() && cx.log().topic(name).is_some()).collect();
    let request = &request;
    let fence = &fence(cx, request, topics, 0).await;

    let answer = |topic, partition| async move {
        let error = match fence {
            Ok(fence) => code_of(commit_one(cx, request, topic, partition, *fence).await),
            Err(error) => error.code,
        };
        CommitResult { index: partition.index, error }
    };
    OffsetCommitResponse { topics: for_each_partition(&request.topics, answer).await, ..Default::default() }
}

async fn commit_one(
    cx: &Context,
    request: &OffsetCommit,
    topic: &str,
    partition: &CommitPartition,
    own_fence: u64,
) -> Result<(), Error> {
    check_committable(cx, topic)?;
    let CommitPartition { index, offset, metadata, .. } = partition;
    if metadata.len() > METADATA_BYTES {
        return Err(Code::OFFSET_METADATA_TOO_LARGE.because("the metadata has more than 4096 bytes"));
    }
    // After any other error, a member would retry for minutes. After this one it rejoins, and continues without the partition.
    if request.generation >= 0 && cx.lacks_majority(topic, *index) {
        return Err(Code::REBALANCE_IN_PROGRESS.because(format!("{topic}/{index} has no majority")));
    }

    let offset = match *offset {
        // KafkaJS resets a group to the start with this value, which a cursor cannot store. A group without an offset may skip to the end.
        EARLIEST => {
            let offsets = cx.log().offsets(topic, *index, Consistency::Linearizable).await;
            offsets.map_err(|error| cursor_error(cx, error.into()))?.start
        }
        // For clients, a negative offset means that the group has none.
        ..0 => return delete_cursor(cx, &request.group, topic, *index).await,
        offset => offset.cast_unsigned(),
    };

    let commit = |fence| cx.session.commit_cursor((topic, *index), &request.group, offset, fence, metadata);
    let committed = match commit(own_fence).await {
        // The cursor has a higher fence. If a later generation has set it, the coordinator now refuses this member. Otherwise the group
        // gets a fence above it, and the commit is repeated.
        Err(RequestError::Log(LogError::CursorFenced { current, .. })) => {
            commit(fence(cx, request, Vec::new(), current).await?).await
        }
        committed => committed,
    };

    committed.map(drop).map_err(|error| cursor_error(cx, error))
}

async fn delete_cursor(cx: &Context, group: &str, topic: &str, index: u32) -> Result<(), Error> {
    cx.session.delete_cursor(topic, index, group).await.map_err(|error| cursor_error(cx, error))
}

fn cursor_error(cx: &Context, error: RequestError) -> Error {
    match error {
        RequestError::Denied(denied) => cx.logged(Code::GROUP_AUTHORIZATION_FAILED.because(denied)),
        RequestError::Log(error @ (LogError::UnknownTopic(_) | LogError::PartitionOutOfRange { .. })) => error.into(),
        RequestError::Log(error @ LogError::OffsetOutOfRange { .. }) => cx.logged(error.into()),
        RequestError::Log(LogError::TooMany { .. }) => cx.logged(Code::INVALID_COMMIT_OFFSET_SIZE.because(error)),
        _ => try_again(cx).because(error),
    }
}

pub(crate) async fn delete(cx: &Context, request: OffsetDelete) -> OffsetDeleteResponse {
    let group = &match consumer_group(cx, &request.group).await {
        Ok(group) => group,
        Err(error) => return OffsetDeleteResponse { error: error.code, ..Default::default() },
    };
    let subscriptions = group.members.iter().flat_map(|member| &member.subscriptions);
    let subscribed = &BTreeSet::from_iter(subscriptions.map(|subscription| &*subscription.topic));

    let answer = |topic, &index| async move {
        let deleted = match check_committable(cx, topic) {
            Ok(()) if subscribed.contains(topic) => {
                Err(Code::GROUP_SUBSCRIBED_TO_TOPIC.because("a member reads the topic"))
            }
            Ok(()) => delete_cursor(cx, &group.name, topic, index).await,
            Err(error) => Err(error),
        };
        CommitResult { index, error: code_of(deleted) }
    };
    let topics = for_each_partition(&request.topics, answer).await;
    OffsetDeleteResponse { error: error_to_retry(&topics, |result| result.error), topics, ..Default::default() }
}

/// A group of which it is known what its members read.
async fn consumer_group(cx: &Context, name: &str) -> Result<Group, Error> {
    check_group(cx, name)?;
    let group = cx.session.groups().get(name).await.map_err(|error| group_error(cx, error))?;

    match &group.classic {
        Some(classic) if classic.protocol_type != CONSUMER && !group.members.is_empty() => {
            Err(Code::NON_EMPTY_GROUP.because("the group has members that are not consumers"))
        }
        _ => Ok(group),
    }
}

/// The first error of a partition that is from [`try_again`]. Clients look for these codes only in the response as a whole.
fn error_to_retry<P>(topics: &[Topic<P>], error_of: impl Fn(&P) -> Code) -> Code {
    let mut errors = topics.iter().flat_map(|topic| &topic.partitions).map(error_of);
    errors.find(|code| [Code::COORDINATOR_LOAD_IN_PROGRESS, Code::NOT_COORDINATOR].contains(code)).unwrap_or_default()
}

pub(crate) async fn fetch(cx: &Context, OffsetFetch { group, topics, .. }: OffsetFetch) -> OffsetFetchResponse {
    let is_all = topics.is_none();
    let (mut asked, refusal) = match (topics, check_visible(cx, &group)) {
        (None, Ok(())) => match partitions_of(cx, &group).await {
            Ok(all) => (all, None),
            Err(error) => (Vec::new(), Some(error.code).filter(|code| *code != Code::GROUP_ID_NOT_FOUND)),
        },
        (topics, checked) => (topics.unwrap_or_default(), checked.err().map(|error| error.code)),
    };

    // With its metadata, a partition in the response can be a thousand times as large as in the request.
    merge_repeated(&mut asked, |index| *index);
    let _memory = cx.session.memory(flatten(&asked).len() * METADATA_BYTES).await;

    let group = &group;
    let answer = |topic, &index| async move {
        let found = match refusal {
            Some(code) => Err(code),
            None => cursor(cx, group, topic, index).await.map_err(|error| error.code),
        };
        to_committed_offset(index, found)
    };
    let mut topics = for_each_partition(&asked, answer).await;

    let error = refusal.unwrap_or_else(|| error_to_retry(&topics, |partition| partition.error));

    if is_all {
        topics.iter_mut().for_each(|topic| topic.partitions.retain(|partition| partition.offset >= 0));
        topics.retain(|topic| !topic.partitions.is_empty());
    }
    OffsetFetchResponse { topics, error, ..Default::default() }
}

fn to_committed_offset(index: u32, found: Result<Option<Cursor>, Code>) -> CommittedOffset {
    match found {
        Ok(Some(Cursor { offset, metadata, .. })) => CommittedOffset {
            index,
            offset: offset.cast_signed(),
            metadata: metadata.to_string(),
            ..Default::default()
        },
        missing => CommittedOffset { index, error: missing.err().unwrap_or_default(), ..Default::default() },
    }
}

/// All partitions in which a group may have offsets that the sender may see.
async fn partitions_of(cx: &Context, group: &str) -> Result<Vec<Topic<u32>>, Error> {
    let names = cx.session.groups().get(group).await.map_err(|error| group_error(cx, error))?.topics;
    let topics = names
        .iter()
        .filter(|name| cx.session.principal().may(Right::Read(name)))
        .filter_map(|name| cx.log().topic(name));
    Ok(topics
        .map(|topic| Topic { name: topic.name, partitions: (0..topic.partitions.len() as u32).collect() })
        .collect())
}

async fn cursor(cx: &Context, group: &str, topic: &str, index: u32) -> Result<Option<Cursor>, Error> {
    cx.check_read(topic)?;

    let read = async {
        // Another node may have just created the topic, or added the partition.
        match cx.log().leadership(topic, index) {
            Err(LogError::UnknownTopic(_)) => drop(cx.session.find_topic(topic).await?),
            Err(LogError::PartitionOutOfRange { .. }) => cx.session.refresh_topics().await?,
            _ => {}
        }
        cx.log().cursor(topic, index, group, Consistency::Linearizable).await
    };
    match read.await {
        Err(LogError::UnknownTopic(_) | LogError::PartitionOutOfRange { .. }) => Ok(None),
        found => found.map_err(|error| try_again(cx).because(error)),
    }
}

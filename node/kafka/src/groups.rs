//! Kafka's consumer group requests. Each becomes a call to the group coordinator, the leader of `_groups/0`. The call is repeated while
//! the coordinator answers `Wait`, because it waits for other members. "Classic" is Kafka's protocol of JoinGroup and SyncGroup.
use crate::{
    codec::{Code, Error, Field, Reader, messages::*},
    context::{Context, NoResponse, code_of},
    produce::refuse_transactions,
    withheld,
};
use bytes::Bytes;
use corduroy_log::{check_cursor_name, check_topic_name};
use corduroy_proto::{
    Backoff,
    groups::{
        ClassicAssignment, ClassicGroup, ClassicJoin, ClassicSync, Group, GroupCall, GroupSummary, Member, Ownership,
        Protocol, Subscription, TopicPartitions, Verdict, group_call::Action,
    },
};
use corduroy_runtime::{
    access::{Right, consumer_of},
    groups::{GroupError, summary},
};
use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};
use tokio::time::sleep;

/// Kafka's default range of session timeouts, extended down to that of Corduroy's own groups.
const SESSION_TIMEOUT_MS: RangeInclusive<u32> = 1000..=1_800_000;
/// Pauses of a request that waits for other members.
const POLL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
/// Maximum number of assignors of a member. Each is compared with those of all others.
const MAX_PROTOCOLS: usize = 16;
/// The protocol type of groups that read topics.
pub(crate) const CONSUMER: &str = "consumer";
/// The type of all groups for tools: those of other types would need other requests.
const CLASSIC: &str = "classic";

pub(crate) fn check_group(cx: &Context, name: &str) -> Result<(), Error> {
    check_cursor_name(name).map_err(|error| Code::INVALID_GROUP_ID.because(error))?;
    cx.require(Right::Cursor(consumer_of(name)), name)
}

fn may_see(cx: &Context, name: &str) -> bool {
    [Right::Metrics, Right::Cursor(consumer_of(name))].into_iter().any(|right| cx.session.principal().may(right))
}

/// As [`check_group`], for a request that changes nothing.
pub(crate) fn check_visible(cx: &Context, name: &str) -> Result<(), Error> {
    if may_see(cx, name) && check_cursor_name(name).is_ok() { Ok(()) } else { check_group(cx, name) }
}

pub(crate) fn group_error(cx: &Context, error: GroupError) -> Error {
    // The client looks for the coordinator again, and keeps its partitions.
    let GroupError::Refused(verdict) = error else { return Code::NOT_COORDINATOR.because(error) };
    match verdict {
        Verdict::UnknownGroup => Code::GROUP_ID_NOT_FOUND.because(error),
        Verdict::NotEmpty => Code::NON_EMPTY_GROUP.because(error),
        Verdict::UnknownMember => Code::UNKNOWN_MEMBER_ID.because(error),
        Verdict::OldGeneration => Code::ILLEGAL_GENERATION.because(error),
        Verdict::FencedInstance => Code::FENCED_INSTANCE_ID.because(error),
        Verdict::Ok | Verdict::Wait | Verdict::Rebalancing => Code::REBALANCE_IN_PROGRESS.because(error),
        Verdict::OtherProtocol => cx.logged(Code::INCONSISTENT_GROUP_PROTOCOL.because(error)),
        Verdict::GroupTooLarge | Verdict::TooManyGroups => cx.logged(Code::GROUP_MAX_SIZE_REACHED.because(error)),
        Verdict::Unsupported => cx.logged(Code::COORDINATOR_NOT_AVAILABLE.because(error)),
    }
}

pub(crate) fn sender(id: String, instance: Option<String>) -> Member {
    Member { id, instance, ..Member::default() }
}

/// Calls the coordinator until it has a result.
pub(crate) async fn call(
    cx: &Context,
    group: &str,
    member: Member,
    generation: i32,
    action: Action,
) -> Result<Group, Error> {
    check_group(cx, group)?;

    let mut call = GroupCall { group: group.into(), member: Some(member), generation, action: Some(action), id: None };
    let mut pauses = POLL;
    loop {
        match cx.session.call_group(&call).await {
            Err(GroupError::Refused(Verdict::Wait)) => sleep(pauses.next_pause()).await,
            answer => return Ok(answer.map_err(|error| group_error(cx, error))?.group.unwrap_or_default()),
        }

        // A repeated join is not a new member. Otherwise two processes with the same instance id would keep replacing each other.
        if let Some(Action::Join(join)) = &mut call.action {
            join.is_new = false;
        }
    }
}

/// Decodes the start of a subscription or an assignment. The result is empty for members that are not consumers.
fn peek<T: Field + Default>(bytes: &Bytes) -> T {
    Reader::new(bytes.clone(), 0).read().unwrap_or_default()
}

fn metadata_for(member: &Member, protocol: &str) -> Bytes {
    member.protocols.iter().find(|own| own.name == protocol).map(|own| own.metadata.clone()).unwrap_or_default()
}

pub(crate) async fn find_coordinator(cx: &Context, request: FindCoordinator) -> FindCoordinatorResponse {
    let find = async {
        if request.kind != 0 {
            return Err(refuse_transactions(cx));
        }
        check_visible(cx, &request.key)?;

        let groups = cx.session.groups();
        groups.create_topic().await.map_err(|error| Code::COORDINATOR_NOT_AVAILABLE.because(error))?;
        if cx.coordinator().is_none() {
            // This call returns when there is a coordinator.
            drop(groups.get(&request.key).await);
        }
        cx.coordinator().ok_or_else(|| Code::COORDINATOR_NOT_AVAILABLE.because("_groups/0 has no leader"))
    };

    match find.await {
        Ok(Broker { id, host, port, .. }) => FindCoordinatorResponse { id, host, port, ..Default::default() },
        Err(Error { code, text }) => FindCoordinatorResponse { error: code, text: Some(text), ..Default::default() },
    }
}

/// `issued`: the id that this connection has given to a new member, which is yet to join with it.
pub(crate) async fn join(cx: &Context, issued: &mut Option<String>, request: JoinGroup) -> JoinGroupResponse {
    let JoinGroup {
        group,
        session_timeout_ms,
        rebalance_timeout_ms,
        member: given,
        instance,
        protocol_type,
        protocols,
    } = request;

    if !SESSION_TIMEOUT_MS.contains(&session_timeout_ms) {
        return refuse_join(Code::INVALID_SESSION_TIMEOUT, given);
    }
    if !(1..=MAX_PROTOCOLS).contains(&protocols.len()) {
        return refuse_join(Code::INCONSISTENT_GROUP_PROTOCOL, given);
    }

    // Assignors sort members by id. So, as in Kafka, the names of the clients decide who gets which partitions.
    let name = instance.as_ref().unwrap_or(&cx.header.client_id);
    let id = if given.is_empty() { format!("{name:.200}-{:016x}", rand::random::<u64>()) } else { given.clone() };
    if given.is_empty() && instance.is_none() && cx.header.version >= 4 {
        return refuse_join(Code::MEMBER_ID_REQUIRED, issued.insert(id).clone());
    }
    let is_new = given.is_empty() || issued.take_if(|issued| *issued == given).is_some();

    let member = Member {
        client: cx.header.client_id.clone(),
        host: cx.session.host(),
        session_timeout_ms,
        rebalance_timeout_ms: rebalance_timeout_ms.try_into().unwrap_or(session_timeout_ms),
        subscriptions: readable_subscriptions(cx, &protocols[0].bytes),
        // Copy the bytes: a slice would keep the buffer of the whole request alive at the coordinator.
        protocols: protocols
            .into_iter()
            .map(|NamedBytes { name, bytes }| Protocol { name, metadata: bytes.to_vec().into(), repeated_bytes: 0 })
            .collect(),
        join_id: rand::random(),
        ..sender(id.clone(), instance)
    };

    match call(cx, &group, member, -1, Action::Join(ClassicJoin { protocol_type, is_new })).await {
        Ok(joined) => accept_join(joined, id),
        Err(error) => refuse_join(error.code, given),
    }
}

/// The topics in a member's metadata that the sender may read.
fn readable_subscriptions(cx: &Context, metadata: &Bytes) -> Vec<Subscription> {
    let topics = BTreeSet::from_iter(peek::<ConsumerSubscription>(metadata).topics).into_iter();
    let readable =
        topics.filter(|topic| check_topic_name(topic).is_ok() && cx.session.principal().may(Right::Read(topic)));
    readable.map(|topic| Subscription { topic, ..Subscription::default() }).collect()
}

fn accept_join(Group { classic, members, .. }: Group, member_id: String) -> JoinGroupResponse {
    let ClassicGroup { generation, protocol, leader, .. } = classic.unwrap_or_default();
    let members = members.into_iter().map(|member| describe_metadata(member, &protocol)).collect();
    JoinGroupResponse { members, generation, protocol, leader, member: member_id, ..Default::default() }
}

fn describe_metadata(member: Member, protocol: &str) -> MemberMetadata {
    MemberMetadata { metadata: metadata_for(&member, protocol), member: member.id, instance: member.instance }
}

fn refuse_join(error: Code, member_id: String) -> JoinGroupResponse {
    JoinGroupResponse { error, member: member_id, ..Default::default() }
}

pub(crate) async fn sync(
    cx: &Context,
    SyncGroup { group, generation, member, instance, assignments }: SyncGroup,
) -> SyncGroupResponse {
    if assignments.iter().map(|assignment| assignment.bytes.len() as u64).sum::<u64>() > cx.log().limits().record_bytes
    {
        return SyncGroupResponse {
            error: group_error(cx, GroupError::Refused(Verdict::GroupTooLarge)).code,
            ..Default::default()
        };
    }

    let sync = Action::Sync(ClassicSync { assignments: assignments.into_iter().map(decode_assignment).collect() });
    let member = sender(member, instance);
    let assigned = async {
        let synced = call(cx, &group, member.clone(), generation, sync).await?;

        let withheld = withheld::due(cx, &synced);
        let own = withheld::own_assignment(&synced).cloned().unwrap_or_default();
        let bytes = withheld::remove(own.bytes, &withheld);
        if withheld != own.withheld {
            let withhold = Action::Withhold(ClassicAssignment { withheld, ..ClassicAssignment::default() });
            call(cx, &group, member, generation, withhold).await?;
        }
        Ok(bytes)
    };

    match assigned.await {
        Ok(assignment) => SyncGroupResponse { assignment, ..Default::default() },
        Err(Error { code, .. }) => SyncGroupResponse { error: code, ..Default::default() },
    }
}

fn decode_assignment(NamedBytes { name, bytes }: NamedBytes) -> ClassicAssignment {
    let topics = peek::<ConsumerAssignment>(&bytes).topics.into_iter();
    let topics = topics.map(|Topic { name, partitions }| TopicPartitions { topic: name, partitions }).collect();
    ClassicAssignment { member: name, bytes: bytes.to_vec().into(), topics, withheld: Vec::new() }
}

pub(crate) async fn heartbeat(
    cx: &Context,
    Heartbeat { group, generation, member, instance }: Heartbeat,
) -> HeartbeatResponse {
    let error = match call(cx, &group, sender(member, instance), generation, Action::ClassicHeartbeat(true)).await {
        Ok(group) if withheld::has_changed(cx, &group) => Code::REBALANCE_IN_PROGRESS,
        answer => code_of(answer),
    };
    HeartbeatResponse { error, ..Default::default() }
}

pub(crate) async fn leave(cx: &Context, request: LeaveGroup) -> LeaveGroupResponse {
    // Before version 3, a request names one member, and its response has only one error.
    let is_single = cx.header.version < 3;
    let single = is_single.then_some(MemberId { member: request.member, instance: None });

    let mut response = LeaveGroupResponse::default();
    for id in request.members.into_iter().chain(single) {
        let member = sender(id.member.clone(), id.instance.clone());
        match code_of(call(cx, &request.group, member, -1, Action::Leave(true)).await) {
            error @ (Code::NONE | Code::UNKNOWN_MEMBER_ID | Code::FENCED_INSTANCE_ID) if !is_single => {
                response.members.push(LeaveResult { id, error })
            }
            error => return LeaveGroupResponse { error, ..Default::default() },
        }
    }
    response
}

pub(crate) async fn list(cx: &Context, request: ListGroups) -> ListGroupsResponse {
    // Tools ask every broker and concatenate the lists, so only the coordinator returns groups.
    if cx.coordinator().is_some_and(|broker| broker.id != cx.log().node() as i32) {
        return ListGroupsResponse::default();
    }

    let Ok(all) = cx.session.groups().list().await else {
        return ListGroupsResponse { error: Code::COORDINATOR_NOT_AVAILABLE, ..Default::default() };
    };

    let visible = all.into_iter().filter(|group| may_see(cx, &group.name));
    let listings = visible.map(|group| GroupListing {
        state: state_of(&group).into(),
        kind: CLASSIC.into(),
        name: group.name,
        protocol_type: group.protocol_type.unwrap_or(CONSUMER.into()),
    });

    let states = BTreeSet::from_iter(request.states.iter().map(|state| state.to_ascii_lowercase()));
    let is_type_wanted =
        request.types.is_empty() || request.types.iter().any(|kind| kind.eq_ignore_ascii_case(CLASSIC));
    let is_state_wanted = |state: &str| states.is_empty() || states.contains(&state.to_ascii_lowercase());
    let groups = listings.filter(|group| is_type_wanted && is_state_wanted(&group.state)).collect();
    ListGroupsResponse { groups, ..Default::default() }
}

pub(crate) async fn describe(cx: &Context, request: DescribeGroups) -> Result<DescribeGroupsResponse, NoResponse> {
    let mut response = DescribeGroupsResponse::default();
    let mut memory = Vec::new();
    for name in BTreeSet::from_iter(request.names) {
        let found = async {
            check_visible(cx, &name)?;
            cx.session.groups().get(&name).await.map_err(|error| group_error(cx, error))
        };
        let group = match found.await {
            Ok(group) => description(group),
            Err(Error { code: Code::GROUP_ID_NOT_FOUND, .. }) => {
                GroupDescription { name, state: "Dead".into(), ..Default::default() }
            }
            Err(error) => GroupDescription { name, error: error.code, ..Default::default() },
        };

        let mut encoded = Vec::new();
        group.write(&mut encoded, cx.header.version);
        memory.push(cx.session.try_memory(2 * encoded.len()).ok_or(NoResponse::NoMemory)?);
        response.groups.push(group);
    }
    Ok(response)
}

fn state_of(group: &GroupSummary) -> &'static str {
    match group {
        GroupSummary { members: 0, .. } => "Empty",
        GroupSummary { awaits_assignment: true, .. } => "CompletingRebalance",
        GroupSummary { is_rebalancing: true, .. } => "PreparingRebalance",
        _ => "Stable",
    }
}

fn description(group: Group) -> GroupDescription {
    let state = state_of(&summary(&group));
    let Group { name, classic, members, partitions, .. } = group;
    let described = GroupDescription { name, state: state.into(), ..Default::default() };

    // Kafka's tools show partitions only for the protocol type of consumers.
    let Some(ClassicGroup { protocol_type, protocol, .. }) = classic else {
        let members = members.into_iter().map(|member| describe_worker(member, &partitions)).collect();
        return GroupDescription { protocol_type: CONSUMER.into(), protocol: "corduroy".into(), members, ..described };
    };

    let protocol = if state == "Stable" { protocol } else { String::new() };
    let members = members.into_iter().map(|member| describe_member(member, &protocol)).collect();
    GroupDescription { protocol_type, protocol, members, ..described }
}

/// Describes a member to which the coordinator assigns partitions, such as a Rust worker, as if it were a Kafka consumer.
fn describe_worker(member: Member, partitions: &[Ownership]) -> MemberDescription {
    let owned = Vec::from_iter(partitions.iter().filter(|partition| partition.owner == member.id));
    let assigned = member.subscriptions.iter().map(|subscription| {
        let of_topic = owned.iter().filter(|owned| owned.topic_id == subscription.topic_id);
        Topic { name: subscription.topic.clone(), partitions: of_topic.map(|owned| owned.partition).collect() }
    });
    let assigned = assigned.filter(|topic| !topic.partitions.is_empty()).collect();
    let subscribed = member.subscriptions.iter().map(|subscription| subscription.topic.clone()).collect();

    MemberDescription {
        metadata: without_user_data(&ConsumerSubscription { version: 0, topics: subscribed }),
        assignment: without_user_data(&ConsumerAssignment { version: 0, topics: assigned }),
        ..describe_member(member, "")
    }
}

/// Encodes a subscription or an assignment. Its last field, the data of the assignor, is empty.
fn without_user_data(fields: &impl Field) -> Bytes {
    let mut bytes = Vec::new();
    fields.write(&mut bytes, 0);
    Bytes::new().write(&mut bytes, 0);
    bytes.into()
}

fn describe_member(member: Member, protocol: &str) -> MemberDescription {
    MemberDescription {
        metadata: metadata_for(&member, protocol),
        member: member.id,
        instance: member.instance,
        client: member.client,
        host: format!("/{}", member.host),
        assignment: member.assignment.unwrap_or_default().bytes,
    }
}

pub(crate) async fn delete(cx: &Context, request: DeleteGroups) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    let mut session = cx.session.clone();
    for name in request.names {
        let deleted = async {
            check_group(cx, &name)?;
            let groups = cx.session.groups();
            let group = groups.get(&name).await.map_err(|error| group_error(cx, error))?;
            group.topics.iter().try_for_each(|topic| cx.require(Right::Read(topic), &name))?;

            let delete = async {
                session.entrance().check_recent()?;
                groups.delete(&name).await
            };
            cx.session.audited(format!("delete group {name}"), delete).await.map_err(|error| group_error(cx, error))
        };
        response.groups.push(DeletionResult { error: code_of(deleted.await), name });
        session.note_progress();
    }
    response
}

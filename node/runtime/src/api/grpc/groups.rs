//! The gRPC service `Groups`: validates the heartbeat of a consumer group member, and sends it to the group's coordinator.
use super::{access::Caller, error_codes::Failure};
use crate::{
    api::{entrance, shared::Shared},
    groups::GroupError,
    security::access::{Right, consumer_of},
};
use corduroy_log::{Log, LogError};
use corduroy_proto::groups::{
    GroupCall, HeartbeatRequest, HeartbeatResponse, Member, Subscription, group_call::Action, groups_server,
};
use prost::Message as _;
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

/// More partitions than fit into a group. This bounds the work for a request that is refused anyway.
const MAX_PARTITIONS: u32 = 16 << 10;

pub(super) struct GroupsApi(pub(super) Shared);

#[tonic::async_trait]
impl groups_server::Groups for GroupsApi {
    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> Result<Response<HeartbeatResponse>, Status> {
        let (caller, request) = Caller::split(&self.0, request)?;
        let group = request.group.clone();
        caller.require_for(Right::Cursor(consumer_of(&group)), &group)?;
        request.topics.iter().try_for_each(|topic| caller.require_for(Right::Read(topic), &group))?;

        let answer = async {
            let groups = self.0.registry().groups()?;
            let member = Member { host: caller.host(), ..member(&groups.log, &request)? };
            let action = Some(Action::Heartbeat(request));
            let call = GroupCall { group, member: Some(member), generation: 0, action, id: None };
            caller.entrance().share().paced_group_call(call.encoded_len(), groups.call(&call)).await
        };

        let error = match answer.await {
            Ok(answer) => return Ok(Response::new(answer.heartbeat.unwrap_or_default())),
            Err(GroupError::Log(error)) => error,
            Err(refusal) => LogError::Invalid(refusal.to_string()),
        };
        Err(Failure::new(&error, self.0.opened()).into_status())
    }
}

/// Checks a heartbeat, and returns the member that it describes.
fn member(log: &Log, request: &HeartbeatRequest) -> Result<Member, LogError> {
    let HeartbeatRequest { member: id, client, topics, session_timeout_ms, .. } = request;
    require((1..=64).contains(&id.len()), "the id of a member must have 1 to 64 bytes")?;
    require(client.len() <= 255, "the name of a client can have at most 255 bytes")?;
    require((1000..=1_800_000).contains(session_timeout_ms), "the session timeout must be from 1 s to 30 min")?;
    require(topics.len() <= 1000, "a member can read at most 1000 topics")?;

    let subscriptions: Vec<_> =
        BTreeSet::from_iter(topics).into_iter().map(|name| subscription(log, name)).collect::<Result<_, LogError>>()?;
    require(
        subscriptions.iter().map(|topic| topic.partitions).sum::<u32>() <= MAX_PARTITIONS,
        "a member can read at most 16384 partitions",
    )?;

    Ok(Member {
        id: id.clone(),
        client: client.clone(),
        session_timeout_ms: *session_timeout_ms,
        subscriptions,
        ..Member::default()
    })
}

fn subscription(log: &Log, name: &str) -> Result<Subscription, LogError> {
    entrance::check_cursors(name)?;
    let topic = log.find_topic(name)?;
    Ok(Subscription { topic: topic.name, topic_id: topic.id, partitions: topic.partitions.len() as u32 })
}

/// Refuses a request that breaks a rule. The rule is the text of the error.
fn require(holds: bool, rule: &str) -> Result<(), LogError> {
    if holds { Ok(()) } else { Err(LogError::Invalid(rule.into())) }
}

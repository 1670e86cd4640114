//! The classic protocol of Kafka, in which a member assigns the partitions. Pure.
//!
//! ```text
//!            a member joins              all have joined                  the leader syncs
//!   empty ──────────────────▶ rebalancing ───────────────▶ next generation ────────────────▶ assigned
//!                                  ▲───────────── a member joins, leaves or expires ───────────┘
//! ```
//!
//! Subscriptions and assignments are opaque bytes, so every assignor works. No call blocks: a member that has to wait gets
//! `Verdict::Wait`, and its call is repeated. Each repetition keeps its session alive, and checks the timeout of the rebalance.
//!
//! Each generation raises the group's *fence*, a number that commits carry, so that those of earlier generations can be rejected.
use super::coordinator::Draft;
use corduroy_proto::groups::{
    ClassicGroup, ClassicJoin, ClassicSync, FenceRequest, GroupAnswer, Member, Verdict, group_call::Action,
};
use std::time::Duration;

/// The first member waits this long for others that start with it.
const FIRST_DELAY: Duration = Duration::from_millis(500);
/// A commit updates the group's `used_at` at most once in this time, in microseconds, because each update must be stored.
const USE_STEP: u64 = 3600 * 1_000_000;

type Answer = Result<GroupAnswer, Verdict>;

pub(super) fn handle(draft: &mut Draft<'_>, sender: &Member, generation: i32, action: &Action) -> Answer {
    match action {
        Action::Join(request) => join(draft, sender, request),
        Action::Sync(request) => sync(draft, sender, generation, request),
        Action::ClassicHeartbeat(_) if check(draft, sender, generation)?.is_rebalancing => Err(Verdict::Rebalancing),
        Action::ClassicHeartbeat(_) => {
            let assignment = find(draft, sender)?.assignment.clone();
            Ok(draft.answer(vec![Member { assignment, ..Member::default() }]))
        }
        Action::Withhold(request) => {
            check(draft, sender, generation)?;
            let mut member = find(draft, sender)?.clone();
            member.assignment.as_mut().ok_or(Verdict::Rebalancing)?.withheld.clone_from(&request.withheld);
            draft.put_member(member);
            Ok(GroupAnswer::default())
        }
        Action::Commit(request) => commit(draft, sender, generation, request),
        Action::Leave(_) => {
            // An operator names a static member by its instance alone.
            let by_instance = holder(draft, sender).filter(|_| sender.id.is_empty());
            let id = by_instance.map_or_else(|| find(draft, sender), Ok)?.id.clone();
            draft.remove_members(|member| member.id == id);
            Ok(GroupAnswer::default())
        }
        _ => Err(Verdict::Unsupported),
    }
}

/// The member that has the instance id of the sender.
fn holder<'d>(draft: &'d Draft<'_>, sender: &Member) -> Option<&'d Member> {
    draft.group.members.iter().find(|member| member.instance.is_some() && member.instance == sender.instance)
}

fn find<'d>(draft: &'d Draft<'_>, sender: &Member) -> Result<&'d Member, Verdict> {
    if holder(draft, sender).is_some_and(|holder| holder.id != sender.id) {
        return Err(Verdict::FencedInstance);
    }
    let member = draft.group.members.iter().find(|member| member.id == sender.id);
    member.filter(|_| draft.group.classic.is_some()).ok_or(Verdict::UnknownMember)
}

/// Checks that the sender is a member of the current generation, and returns the state of the group.
fn check(draft: &Draft<'_>, sender: &Member, generation: i32) -> Result<ClassicGroup, Verdict> {
    find(draft, sender)?;
    Some(state(draft)).filter(|state| state.generation == generation).ok_or(Verdict::OldGeneration)
}

fn state(draft: &Draft<'_>) -> ClassicGroup {
    draft.group.classic.clone().unwrap_or_default()
}

fn state_mut<'d>(draft: &'d mut Draft<'_>) -> &'d mut ClassicGroup {
    draft.group.to_mut().classic.get_or_insert_default()
}

/// An answer with a verdict other than `Ok`. Unlike an error, it keeps the changes of its step.
fn interim(verdict: Verdict) -> Answer {
    Ok(GroupAnswer { verdict: verdict.into(), ..GroupAnswer::default() })
}

fn supports(member: &Member, protocol: &str) -> bool {
    member.protocols.iter().any(|own| own.name == protocol)
}

/// Whether the current phase has lasted longer than the rebalance timeouts of all members.
fn is_overdue(draft: &Draft<'_>) -> bool {
    draft.group.members.iter().all(|member| draft.phase_age.as_millis() >= member.rebalance_timeout_ms.into())
}

fn join(draft: &mut Draft<'_>, sender: &Member, request: &ClassicJoin) -> Answer {
    let old = match find(draft, sender) {
        Err(_) if request.is_new => holder(draft, sender).cloned(),
        found => Some(found?.clone()),
    };
    let before = state(draft);
    if old.as_ref().is_none_or(|old| old.join_id != sender.join_id) {
        admit(draft, sender, old, &request.protocol_type)?;
    }

    let ClassicGroup { is_rebalancing, leader, .. } = state(draft);
    let is_complete = draft.group.members.iter().all(|member| member.has_joined)
        && (!leader.is_empty() || draft.phase_age >= FIRST_DELAY);
    if is_rebalancing && find(draft, sender)?.has_joined {
        if !is_complete && !is_overdue(draft) {
            return interim(Verdict::Wait);
        }
        begin_generation(draft);
    }

    // The next rebalance may have begun. A cooperative member must not miss a generation, so it gets this one first.
    let ClassicGroup { leader, is_assigned, .. } = state(draft);
    let mut answer =
        draft.answer(if leader == sender.id && !is_assigned { draft.group.members.clone() } else { Vec::new() });
    if let Some(reported) = answer.group.as_mut().and_then(|group| group.classic.as_mut()).filter(|_| is_assigned) {
        // A static member that has replaced the leader must not assign the partitions again.
        reported.leader = if before.leader == sender.id { String::new() } else { before.leader };
    }
    Ok(answer)
}

/// Handles a new request to join. Begins a rebalance, unless the current generation fits the request.
fn admit(draft: &mut Draft<'_>, sender: &Member, old: Option<Member>, protocol_type: &str) -> Result<(), Verdict> {
    let current = state(draft);
    let others = || draft.group.members.iter().filter(|member| old.as_ref().is_none_or(|old| old.id != member.id));
    let has_common = sender.protocols.iter().any(|protocol| others().all(|other| supports(other, &protocol.name)));
    if !has_common || protocol_type.is_empty() || (others().next().is_some() && current.protocol_type != protocol_type)
    {
        return Err(Verdict::OtherProtocol);
    }

    let is_rebalancing =
        current.is_rebalancing || !old.as_ref().is_some_and(|old| fits_generation(&current, old, sender));
    if !current.is_rebalancing {
        draft.phase_age = Duration::ZERO;
    }
    let leader = match &old {
        _ if draft.group.members.is_empty() => String::new(),
        Some(old) if old.id == current.leader => sender.id.clone(),
        _ => current.leader.clone(),
    };
    *state_mut(draft) = ClassicGroup { protocol_type: protocol_type.into(), leader, is_rebalancing, ..current };

    if let Some(replaced) = old.as_ref().filter(|old| old.id != sender.id) {
        draft.group.to_mut().members.retain(|member| member.id != replaced.id);
        draft.raise_fence(0);
    }
    draft.put_member(Member {
        has_joined: is_rebalancing,
        assignment: old.and_then(|old| old.assignment),
        ..sender.clone()
    });
    Ok(())
}

/// Whether the current generation can go on when `sender` joins in the place of the member `old`.
fn fits_generation(current: &ClassicGroup, old: &Member, sender: &Member) -> bool {
    if old.id == sender.id {
        // A leader joins again to ask for a rebalance, because it has seen the topics change.
        old.protocols == sender.protocols && !(current.is_assigned && current.leader == old.id)
    } else {
        current.is_assigned && old.subscriptions == sender.subscriptions && supports(sender, &current.protocol)
    }
}

/// Begins a generation of the members that have joined, of which there is at least one.
fn begin_generation(draft: &mut Draft<'_>) {
    draft.raise_fence(0);
    let old = state(draft);

    let members = &mut draft.group.to_mut().members;
    members.retain(|member| member.has_joined);
    for member in members.iter_mut() {
        member.has_joined = false;
        member.assignment = None;
    }

    let leader = members.iter().find(|member| member.id == old.leader).unwrap_or(&members[0]);
    let common = leader.protocols.iter().find(|protocol| members.iter().all(|member| supports(member, &protocol.name)));
    *state_mut(draft) = ClassicGroup {
        generation: old.generation.checked_add(1).unwrap_or(1),
        protocol: common.map(|protocol| protocol.name.clone()).unwrap_or_default(),
        leader: leader.id.clone(),
        is_assigned: false,
        is_rebalancing: false,
        ..old
    };
}

fn sync(draft: &mut Draft<'_>, sender: &Member, generation: i32, request: &ClassicSync) -> Answer {
    match check(draft, sender, generation)? {
        ClassicGroup { is_assigned: true, .. } => {}
        ClassicGroup { is_rebalancing: true, .. } => return Err(Verdict::Rebalancing),
        ClassicGroup { leader, .. } if leader == sender.id => {
            state_mut(draft).is_assigned = true;
            for member in &mut draft.group.to_mut().members {
                member.assignment =
                    request.assignments.iter().find(|assignment| assignment.member == member.id).cloned();
            }
        }
        ClassicGroup { leader, .. } if is_overdue(draft) => {
            draft.remove_members(|member| member.id == leader);
            return interim(Verdict::Rebalancing);
        }
        _ => return Err(Verdict::Wait),
    }

    Ok(draft.answer(vec![find(draft, sender)?.clone()]))
}

fn commit(draft: &mut Draft<'_>, sender: &Member, generation: i32, request: &FenceRequest) -> Answer {
    // The sender is no member: it is a consumer that chooses its partitions itself, or a tool.
    let is_alone = generation < 0 && draft.group.members.is_empty();
    if !is_alone
        && let ClassicGroup { is_assigned: false, is_rebalancing: false, .. } = check(draft, sender, generation)?
    {
        return Err(Verdict::Rebalancing);
    }

    let is_new = draft.group.fence == 0;
    if is_new {
        state_mut(draft);
    }
    if is_new || request.above > draft.group.fence || draft.now.log_time.0 > draft.group.used_at + USE_STEP {
        draft.raise_fence(request.above);
    }

    draft.add_topics(&request.topics);
    Ok(draft.answer(Vec::new()))
}

//! Corduroy's own protocol for consumer groups (`groups.proto`), in which the coordinator assigns the partitions. No I/O.
//!
//! A partition moves by a *handover*. First, the heartbeat responses to its owner stop listing it. When the owner reports that it
//! has released the partition, the next owner gets it with a higher *fence*: a number that commits carry, so that late commits of
//! the old owner are rejected. All other partitions are read meanwhile.
use super::coordinator::Draft;
use corduroy_proto::groups::{
    Assignment, GroupAnswer, Handover, HeartbeatRequest, HeartbeatResponse, Member, Ownership, Verdict,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
};

/// Pause between heartbeats. It is also how long a member takes to learn of a rebalance.
const PAUSE_MS: u32 = 500;
/// Pause between the heartbeats of a member that is about to get a partition.
const SHORT_PAUSE_MS: u32 = 50;

pub(super) fn heartbeat(
    draft: &mut Draft<'_>,
    member: &Member,
    request: &HeartbeatRequest,
) -> Result<GroupAnswer, Verdict> {
    if draft.group.classic.is_some() && !draft.group.members.is_empty() {
        return Err(Verdict::OtherProtocol);
    }

    update_membership(draft, member);

    let topics = BTreeMap::from_iter(member.subscriptions.iter().map(|topic| (topic.topic_id, &*topic.topic)));
    if request.epoch > draft.group.fence {
        // The member has seen a higher fence than this coordinator. Either the cluster was restored from a backup, and the fence
        // must catch up. Or there is a later coordinator, in which case this change cannot be stored and is not answered.
        draft.raise_fence(request.epoch);
    } else {
        take_back(draft, &member.id, &topics, request);
    }

    Ok(GroupAnswer { heartbeat: Some(respond(draft, member, &topics)), ..GroupAnswer::default() })
}

/// Adds, changes or removes the sender of a heartbeat. A member without subscriptions leaves.
fn update_membership(draft: &mut Draft<'_>, member: &Member) {
    if member.subscriptions.is_empty() {
        draft.remove_members(|other| other.id == member.id);
    } else if !draft.group.members.iter().any(|known| is_unchanged(known, member)) {
        let group = draft.group.to_mut();
        group.classic = None;
        group.is_permanent = true;
        draft.put_member(member.clone());
        rebalance(draft);
    }
}

/// Whether a heartbeat describes a member as the group has it. The host is not compared: it differs if another node forwards the call.
fn is_unchanged(known: &Member, sent: &Member) -> bool {
    known.id == sent.id
        && known.subscriptions == sent.subscriptions
        && known.session_timeout_ms == sent.session_timeout_ms
}

/// The response to a heartbeat: the partitions that the member may read, and when to send the next one.
fn respond(draft: &Draft<'_>, member: &Member, topics: &BTreeMap<u32, &str>) -> HeartbeatResponse {
    let partitions = &draft.group.partitions;
    let assigned = partitions.iter().filter_map(|owned| {
        let topic = topics.get(&owned.topic_id).filter(|_| owned.owner == member.id && owned.handover.is_none())?;
        Some(Assignment { topic: (*topic).into(), partition: owned.partition, fence: owned.fence })
    });
    let gets_more = partitions.iter().flat_map(|owned| &owned.handover).any(|handover| handover.to == member.id);

    HeartbeatResponse {
        epoch: draft.group.fence,
        assigned: assigned.collect(),
        pause_ms: if gets_more { SHORT_PAUSE_MS } else { PAUSE_MS.min(member.session_timeout_ms / 4) },
    }
}

/// Hands over the partitions that a member has released. Also gives it a new fence for each of its partitions in which the committed
/// offset has a higher fence, so that its commits were rejected.
fn take_back(draft: &mut Draft<'_>, member: &str, topics: &BTreeMap<u32, &str>, request: &HeartbeatRequest) {
    let held = BTreeSet::from_iter(request.held.iter().map(|held| (&*held.topic, held.partition)));
    let fenced =
        BTreeMap::from_iter(request.fenced.iter().map(|fenced| ((&*fenced.topic, fenced.partition), fenced.fence)));
    let is_free = |owned: &Ownership| {
        let key = || (topics.get(&owned.topic_id).copied().unwrap_or_default(), owned.partition);
        owned.owner == member
            && match &owned.handover {
                // Only a heartbeat sent after the member has learned of the handover counts. An earlier one may lack the partition
                // because the member did not know yet that it owns it.
                Some(handover) => request.epoch >= handover.since && !held.contains(&key()),
                None => fenced.get(&key()).is_some_and(|fence| *fence > owned.fence),
            }
    };

    if draft.group.partitions.iter().any(is_free) {
        let fence = draft.raise_fence(fenced.values().copied().max().unwrap_or(0));
        for owned in draft.group.to_mut().partitions.iter_mut().filter(|owned| is_free(owned)) {
            owned.fence = fence;
            if let Some(handover) = owned.handover.take() {
                owned.owner = handover.to;
            }
        }
    }
}

/// A partition during a rebalance. Members are named by their index.
struct Slot {
    old: Ownership,
    owner: Option<usize>,
    /// The member that owns the partition after the rebalance.
    target: Option<usize>,
}

impl Slot {
    /// The ownership after a rebalance with this fence. A partition whose owner is still a member needs a handover to move.
    fn into_ownership(self, members: &[Member], fence: u64) -> Option<Ownership> {
        let Slot { old, owner, target } = self;
        let to = members[target?].id.clone();
        Some(match &old.handover {
            _ if owner.is_none() => Ownership { owner: to, fence, handover: None, ..old },
            None if owner == target => old,
            earlier => {
                let since = earlier.as_ref().map_or(fence, |earlier| earlier.since);
                Ownership { handover: Some(Handover { to, since }), ..old }
            }
        })
    }
}

/// Adapts the partitions to the members, after one has joined, left or changed its topics, or a topic has grown.
pub(super) fn rebalance(draft: &mut Draft<'_>) {
    let fence = draft.raise_fence(0);
    let group = draft.group.to_mut();

    let index = BTreeMap::from_iter(group.members.iter().enumerate().map(|(at, member)| (&*member.id, at)));
    let mut readers = BTreeMap::<u32, Vec<usize>>::new();
    let mut counts = BTreeMap::<u32, u32>::new();
    for (at, member) in group.members.iter().enumerate() {
        for topic in &member.subscriptions {
            readers.entry(topic.topic_id).or_default().push(at);
            // After partitions were added, the members report the new count one by one.
            let count = counts.entry(topic.topic_id).or_default();
            *count = topic.partitions.max(*count);
        }
    }

    // Each partition keeps its target, if that is still a member and reads the topic.
    let mut known =
        BTreeMap::from_iter(take(&mut group.partitions).into_iter().map(|old| ((old.topic_id, old.partition), old)));
    let mut slots = Vec::new();
    for (topic_id, partition) in counts.into_iter().flat_map(|(id, count)| (0..count).map(move |number| (id, number))) {
        let old =
            known.remove(&(topic_id, partition)).unwrap_or(Ownership { topic_id, partition, ..Ownership::default() });
        let target = index.get(&**old.handover.as_ref().map_or(&old.owner, |handover| &handover.to)).copied();
        let target = target.filter(|target| readers[&topic_id].contains(target));
        slots.push(Slot { owner: index.get(&*old.owner).copied(), target, old });
    }

    balance(&mut slots, &readers, group.members.len());
    group.partitions = slots.into_iter().filter_map(|slot| slot.into_ownership(&group.members, fence)).collect();
}

/// Gives each partition a target, so that no member has at least two partitions more than another member that could take one of
/// them. Among members with the same topics, it changes as few targets as possible.
fn balance(slots: &mut [Slot], readers: &BTreeMap<u32, Vec<usize>>, members: usize) {
    let mut shares: Vec<Vec<&mut Slot>> = (0..members).map(|_| Vec::new()).collect();

    // A member gives up its last partitions first: those that move anyway, and then some of each topic.
    slots.sort_by_key(|Slot { old, target, .. }| {
        (target.is_none(), old.handover.is_some(), target.map(|_| old.partition))
    });
    for slot in slots {
        let target = slot.target.unwrap_or_else(|| idlest_reader(readers, &shares, slot));
        shares[target].push(slot);
    }

    // Move one partition at a time, away from the busiest member that can give one up.
    let mut by_load = Vec::from_iter(0..members);
    loop {
        by_load.sort_by_key(|member| shares[*member].len());
        let next_move = by_load.iter().rev().find_map(|from| {
            let mut moves = shares[*from]
                .iter()
                .enumerate()
                .rev()
                .map(|(at, slot)| (*from, at, idlest_reader(readers, &shares, slot)));
            moves.find(|(.., to)| shares[*from].len() > shares[*to].len() + 1)
        });
        let Some((from, at, to)) = next_move else { break };
        let slot = shares[from].remove(at);
        shares[to].push(slot);
    }

    for (member, share) in shares.into_iter().enumerate() {
        share.into_iter().for_each(|slot| slot.target = Some(member));
    }
}

/// The member with the fewest partitions among those that read the topic of a slot.
fn idlest_reader(readers: &BTreeMap<u32, Vec<usize>>, shares: &[Vec<&mut Slot>], slot: &Slot) -> usize {
    *readers[&slot.old.topic_id].iter().min_by_key(|member| shares[**member].len()).expect("a topic has a reader")
}

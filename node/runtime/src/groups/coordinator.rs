//! The state machine of the coordinator: all consumer groups, and the sessions of their members. No I/O.
//!
//! A *step* handles one call. A *fence* is a rising number that each commit of an offset carries. A partition rejects a commit with
//! a lower fence than it has seen, so a former owner cannot overwrite the offset.
#[cfg(feature = "kafka")]
use super::classic;
use super::{lag, native, packing::pack};
use crate::security::access::consumer_of;
use corduroy_log::{Timestamp, world::real::is_fair_share};
use corduroy_proto::groups::{
    FenceRequest, ForgetRequest, Group, GroupAnswer, GroupCall, GroupSummary, Member, Verdict, group_call::Action,
};
use prost::Message as _;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    mem::take,
    ops::Bound,
    time::Duration,
};

const MAX_MEMBERS: usize = 1000;
/// A group may be this many times as large in memory as its limit when it is packed.
const UNPACKED_FACTOR: usize = 8;
/// Bytes of all groups together. The groups of one consumer may have a [share](is_fair_share).
pub(super) const TOTAL_BYTES: usize = 64 << 20;
/// A group counts in whole multiples of this, so there are at most 16,384.
const UNIT_BYTES: usize = 4 << 10;
/// A page of the list ends after this many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// A topic is not forgotten for this long after a commit or a reset has named it: its cursor may be on the way.
const COMMIT_TIME: Duration = Duration::from_secs(60);

/// The time of a step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    /// How long this coordinator has worked. Sessions use it.
    pub uptime: Duration,
    pub log_time: Timestamp,
}

/// A group during a step. It is copied by the first change, and the copy is dropped if the step is refused.
pub(super) struct Draft<'a> {
    pub group: Cow<'a, Group>,
    pub now: Now,
    /// Time since a rebalance or a generation of the classic protocol began.
    #[cfg(feature = "kafka")]
    pub phase_age: Duration,
}

impl Draft<'_> {
    /// Gives the group a fence that is higher than both its last one and `above`. A fence is also at least the log time, so fences
    /// keep rising when a group is deleted and created again.
    pub(super) fn raise_fence(&mut self, above: u64) -> u64 {
        let group = self.group.to_mut();
        group.fence = group.fence.max(above).saturating_add(1).max(self.now.log_time.0);
        group.fence
    }

    pub(super) fn add_topics<'t>(&mut self, topics: impl IntoIterator<Item = &'t String>) {
        for topic in topics {
            if let Err(at) = self.group.topics.binary_search(topic) {
                self.group.to_mut().topics.insert(at, topic.clone());
            }
        }
    }

    /// Adds a member, or replaces the one with its id.
    pub(super) fn put_member(&mut self, member: Member) {
        self.add_topics(member.subscriptions.iter().map(|subscription| &subscription.topic));
        let members = &mut self.group.to_mut().members;
        match members.iter_mut().find(|other| other.id == member.id) {
            Some(old) => *old = member,
            None => members.push(member),
        }
    }

    /// Removes members, and begins a rebalance if there were any.
    pub(super) fn remove_members(&mut self, is_gone: impl Fn(&Member) -> bool) {
        if self.group.members.iter().any(&is_gone) {
            let group = self.group.to_mut();
            group.members.retain(|member| !is_gone(member));
            match &mut group.classic {
                Some(classic) => classic.is_rebalancing = !group.members.is_empty(),
                None => native::rebalance(self),
            }
        }
    }

    /// An answer that has the fence and the generation, and these members.
    pub(super) fn answer(&self, members: Vec<Member>) -> GroupAnswer {
        let group = Group { fence: self.group.fence, classic: self.group.classic.clone(), members, ..Group::default() };
        GroupAnswer { group: Some(group), ..GroupAnswer::default() }
    }

    pub(super) fn reserve(&mut self, request: &FenceRequest) -> Result<GroupAnswer, Verdict> {
        if !self.group.members.is_empty() {
            return Err(Verdict::NotEmpty);
        }
        self.add_topics(&request.topics);
        self.raise_fence(request.above);
        Ok(self.answer(Vec::new()))
    }

    /// The group after the step. `None`: it has not changed.
    fn into_changed(self) -> Option<Group> {
        let Cow::Owned(mut group) = self.group else { return None };
        lag::update_subscribed(&mut group, self.now.log_time);
        Some(group)
    }
}

/// A group, and its state that is not stored. All times are [`Now::uptime`], so a new coordinator gives each member a whole timeout.
#[derive(Debug, Default)]
struct Entry {
    group: Group,
    /// Its encoded size, rounded up to [`UNIT_BYTES`].
    bytes: usize,
    /// The last call of each member.
    seen_at: BTreeMap<String, Duration>,
    /// The last commit or reset in each topic.
    committed_at: BTreeMap<String, Duration>,
    phase_began: Duration,
}

#[derive(Debug)]
pub(super) struct Coordinator {
    entries: BTreeMap<String, Entry>,
    /// The groups that must be stored before the next answer is sent.
    changed: BTreeSet<String>,
    /// Largest packed size to which a member can make a group grow.
    max_bytes: usize,
}

impl Coordinator {
    pub(super) fn new(groups: impl IntoIterator<Item = Group>, max_bytes: usize) -> Self {
        let entry =
            |group: Group| (group.name.clone(), Entry { bytes: counted_bytes(&group), group, ..Entry::default() });
        Coordinator { entries: groups.into_iter().map(entry).collect(), changed: BTreeSet::new(), max_bytes }
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.entries.values().map(|entry| &entry.group)
    }

    pub(super) fn group(&self, name: &str) -> Option<&Group> {
        self.entries.get(name).map(|entry| &entry.group)
    }

    pub(super) fn bytes(&self) -> usize {
        self.entries.values().map(|entry| entry.bytes).sum()
    }

    /// The names of the groups that were changed or deleted since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<String> {
        take(&mut self.changed)
    }

    pub(super) fn handle(&mut self, call: &GroupCall, now: Now) -> GroupAnswer {
        let answer = match &call.action {
            Some(Action::Get(_)) => {
                Ok(GroupAnswer { group: self.group(&call.group).cloned(), ..GroupAnswer::default() })
            }
            Some(Action::List(_)) => Ok(GroupAnswer { list: self.list(&call.group), ..GroupAnswer::default() }),
            Some(Action::Remove(fence)) => self.remove(&call.group, *fence),
            Some(Action::Forget(request)) => {
                self.forget(&call.group, request, now);
                Ok(GroupAnswer::default())
            }
            _ => self.step(call, now),
        };

        if let (Some(entry), Some(sender)) = (self.entries.get_mut(&call.group), &call.member)
            && entry.group.members.iter().any(|member| member.id == sender.id)
        {
            entry.seen_at.insert(sender.id.clone(), now.uptime);
        }

        answer.unwrap_or_else(|verdict| GroupAnswer { verdict: verdict.into(), ..GroupAnswer::default() })
    }

    fn step(&mut self, call: &GroupCall, now: Now) -> Result<GroupAnswer, Verdict> {
        let new = Entry { group: Group { name: call.group.clone(), ..Group::default() }, ..Entry::default() };
        let entry = self.entries.get(&call.group).unwrap_or(&new);
        let mut draft = entry.draft(now);
        let answer = match (&call.action, &call.member) {
            (Some(Action::Heartbeat(heartbeat)), Some(member)) => native::heartbeat(&mut draft, member, heartbeat),
            (Some(Action::Reserve(request)), _) => draft.reserve(request),
            #[cfg(feature = "kafka")]
            (Some(action), Some(member)) => classic::handle(&mut draft, member, call.generation, action),
            _ => Err(Verdict::Unsupported),
        }?;

        if let Some(group) = draft.into_changed() {
            self.check_growth(entry, &group)?;
            self.replace(group, now);
        }

        if let Some(Action::Commit(request) | Action::Reserve(request)) = &call.action
            && let Some(entry) = self.entries.get_mut(&call.group)
        {
            entry.committed_at.extend(request.topics.iter().map(|topic| (topic.clone(), now.uptime)));
        }
        Ok(answer)
    }

    /// Removes topics in which the sender has found no cursors, unless a cursor may have been created since it looked.
    fn forget(&mut self, name: &str, request: &ForgetRequest, now: Now) {
        // A member of the native protocol commits without the coordinator, but its arrival has raised the fence.
        let Some(entry) = self.entries.get_mut(name).filter(|entry| entry.group.fence == request.fence) else { return };
        let subscribed = BTreeSet::from_iter(lag::subscribed(&entry.group).map(|subscribed| &subscribed.topic));
        let is_unused = |topic: &&String| {
            let committed_at = entry.committed_at.get(*topic).copied().unwrap_or_default();
            now.uptime >= committed_at + COMMIT_TIME && !subscribed.contains(*topic)
        };
        let unused = BTreeSet::from_iter(request.topics.iter().filter(is_unused));
        if unused.is_empty() {
            return;
        }

        entry.committed_at.retain(|topic, _| !unused.contains(topic));
        entry.group.topics.retain(|topic| !unused.contains(topic));
        entry.bytes = counted_bytes(&entry.group);
        self.changed.insert(name.to_owned());
    }

    fn check_growth(&self, old: &Entry, new: &Group) -> Result<(), Verdict> {
        let packed_bytes = |group: &Group| pack(group.clone()).encoded_len();
        let exceeds = |limit: usize, size: &dyn Fn(&Group) -> usize| size(new) > limit && size(new) > size(&old.group);
        if new.members.len() > MAX_MEMBERS
            || exceeds(UNPACKED_FACTOR * self.max_bytes, &Group::encoded_len)
            || exceeds(self.max_bytes, &packed_bytes)
        {
            return Err(Verdict::GroupTooLarge);
        }

        let growth = counted_bytes(new).saturating_sub(old.bytes);
        let own = self
            .entries
            .iter()
            .filter(|(name, _)| consumer_of(name) == consumer_of(&new.name))
            .map(|(_, entry)| entry.bytes);
        match growth == 0 || is_fair_share(own.sum::<usize>() + growth, self.bytes() + growth, TOTAL_BYTES) {
            true => Ok(()),
            false => Err(Verdict::TooManyGroups),
        }
    }

    fn replace(&mut self, group: Group, now: Now) {
        self.changed.insert(group.name.clone());
        let entry = self.entries.entry(group.name.clone()).or_default();

        let phase = |group: &Group| group.classic.as_ref().map(|classic| (classic.generation, classic.is_rebalancing));
        if phase(&group) != phase(&entry.group) {
            entry.phase_began = now.uptime;
        }

        entry.seen_at = group.members.iter().filter_map(|member| entry.seen_at.remove_entry(&member.id)).collect();
        entry.group = Group { used_at: now.log_time.0, ..group };
        entry.bytes = counted_bytes(&entry.group);
    }

    /// Removes the members whose sessions have expired.
    pub(super) fn expire(&mut self, now: Now) {
        let mut changed = Vec::new();
        for entry in self.entries.values() {
            let mut draft = entry.draft(now);
            draft.remove_members(|member| {
                let seen_at = entry.seen_at.get(&member.id).copied().unwrap_or_default();
                now.uptime >= seen_at + Duration::from_millis(member.session_timeout_ms.into())
            });
            changed.extend(draft.into_changed());
        }

        changed.into_iter().for_each(|group| self.replace(group, now));
    }

    fn remove(&mut self, name: &str, fence: u64) -> Result<GroupAnswer, Verdict> {
        if self.group(name).is_some_and(|group| group.fence != fence || !group.members.is_empty()) {
            return Err(Verdict::NotEmpty);
        }
        self.changed.extend(self.entries.remove_entry(name).map(|(name, _)| name));
        Ok(GroupAnswer::default())
    }

    fn list(&self, after: &str) -> Vec<GroupSummary> {
        let mut bytes = 0;
        let has_room = |summary: &GroupSummary| {
            let before = bytes;
            bytes += summary.encoded_len();
            before < PAGE_BYTES
        };
        let later = self.entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        later.map(|(_, entry)| summary(&entry.group)).take_while(has_room).collect()
    }
}

impl Entry {
    fn draft(&self, now: Now) -> Draft<'_> {
        Draft {
            group: Cow::Borrowed(&self.group),
            now,
            #[cfg(feature = "kafka")]
            phase_age: now.uptime - self.phase_began,
        }
    }
}

fn counted_bytes(group: &Group) -> usize {
    group.encoded_len().next_multiple_of(UNIT_BYTES)
}

/// What a list of groups says about this one.
pub fn summary(group: &Group) -> GroupSummary {
    GroupSummary {
        name: group.name.clone(),
        protocol_type: group.classic.as_ref().map(|classic| classic.protocol_type.clone()),
        members: group.members.len() as u32,
        awaits_assignment: group
            .classic
            .as_ref()
            .is_some_and(|classic| !classic.is_rebalancing && !classic.is_assigned),
        is_rebalancing: match &group.classic {
            Some(classic) => classic.is_rebalancing || !classic.is_assigned,
            None => group.partitions.iter().any(|partition| partition.handover.is_some()),
        },
        topics: group.topics.clone(),
        subscribed: lag::subscribed(group).cloned().collect(),
    }
}

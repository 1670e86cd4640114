//! Properties that hold for any results of calls: no event is lost, calls are not repeated too often, and an ordered
//! subscription gets the events of a key in order.
use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
enum Step {
    /// Appends events with these keys, and makes their calls and all due retries. `true`: the receiver accepts them.
    Round(Vec<u8>, bool),
    /// A former leader sends the last report again.
    Late,
    Wait(u64),
    Redrive(u64),
    Discard(u64),
    Resume,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (proptest::collection::vec(0..3_u8, 0..4), any::<bool>()).prop_map(|(keys, well)| Step::Round(keys, well)),
        1 => Just(Step::Late),
        4 => (0..4000_u64).prop_map(Step::Wait),
        2 => (1..6_u64).prop_map(Step::Redrive),
        1 => (1..6_u64).prop_map(Step::Discard),
        1 => Just(Step::Resume),
    ]
}

/// The events and their results, as expected.
#[derive(Default)]
struct Expected {
    /// The key of each event.
    keys: Vec<u8>,
    /// Offset of the event of each dead letter, by its number.
    letters: BTreeMap<u64, u64>,
    dead_letters: u64,
    delivered: BTreeSet<u64>,
    discarded: BTreeSet<u64>,
    /// Number of failed calls of each event, and their maximum.
    failed: BTreeMap<u64, (u32, u32)>,
}

impl Expected {
    /// Makes a call. All earlier events with the same key must be settled (INV-37).
    fn call(&mut self, offset: u64, ordered: bool, well: bool) -> Outcome {
        let key = self.keys[offset as usize];
        let earlier = (0..offset).filter(|other| self.keys[*other as usize] == key);
        let is_settled = |other: &u64| self.delivered.contains(other) || self.discarded.contains(other);
        assert!(
            !ordered || earlier.clone().all(|other| is_settled(&other)),
            "event {offset} is sent before {:?} are settled",
            earlier.collect::<Vec<_>>()
        );
        assert!(!self.delivered.contains(&offset), "event {offset} is delivered twice");
        if well {
            self.delivered.insert(offset);
            return Outcome::Delivered;
        }
        let (failed, allowed) = self.failed.entry(offset).or_insert((0, 6));
        *failed += 1;
        assert!(failed <= allowed, "event {offset} has failed {failed} times");
        Outcome::Failed
    }

    /// Name of the group of an event.
    fn group_of(&self, offset: u64, ordered: bool) -> String {
        if ordered { format!("order/{}", self.keys[offset as usize]) } else { id_of(&call(offset)) }
    }

    /// Reports new events, and makes the calls that are due. Returns the last report.
    fn round(&mut self, rules: &mut Rules<Webhook>, new: &[u8], ordered: bool, well: bool) -> Option<Report> {
        let mut last = None;
        for key in new {
            let offset = self.keys.len() as u64;
            self.keys.push(*key);
            let report = last.insert(queued(offset, &self.group_of(offset, ordered)));
            assert_eq!(send(rules, Command::Report(report.clone())).refusal(), None);
        }
        for (key, _) in rules.states() {
            let Some(name) = key.strip_prefix(&group_prefix(ID)) else { continue };
            let Some(due) = group(rules, name).filter(is_due) else { continue };
            let first = &due.calls[0];
            let then = call_next(rules, name, self.call(first.offset, ordered, well));
            let is_dead = !well && (due.failed == 5 || first.redriven > 0);
            assert_eq!(then.added_dead_letters().len(), usize::from(is_dead));
            assert_eq!(then.effects::<MakeCall>().len(), group(rules, name).into_iter().filter(is_due).count());
            if is_dead {
                self.dead_letters += 1;
                self.letters.insert(self.dead_letters, first.offset);
            }
        }
        last
    }
}

/// Offsets of all events with a pending call.
fn waiting(rules: &Rules<Webhook>) -> BTreeSet<u64> {
    let groups = rules.states().into_values().filter_map(|state| match state.state {
        Some(State::Group(group)) => Some(group.calls),
        _ => None,
    });
    groups.flatten().map(|call| call.offset).collect()
}

proptest! {
    /// INV-35 to INV-37.
    #[test]
    fn every_event_is_delivered_or_pending_or_dead_letter(
        ordered in any::<bool>(),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let mut rules = subscribed(ordered);
        let mut expected = Expected::default();
        let mut last = None;
        for step in &steps {
            match step {
                Step::Round(keys, well) => last = expected.round(&mut rules, keys, ordered, *well),
                Step::Late => {
                    let Some(report) = last.clone().filter(|report| report.ranges[0].from < report.ranges[0].to) else { continue };
                    let before = rules.states();
                    prop_assert!(send(&mut rules, Command::Report(report)).refusal().is_some());
                    prop_assert_eq!(rules.states(), before);
                }
                Step::Wait(minutes) => drop(rules.wait(Duration::from_secs(60 * minutes))),
                Step::Redrive(letter) => {
                    let known = expected.letters.remove(letter);
                    prop_assert_eq!(rules.redrive(*letter).is_some(), known.is_some());
                    if let Some((_, allowed)) = known.and_then(|offset| expected.failed.get_mut(&offset)) {
                        *allowed += 1;
                    }
                }
                Step::Discard(letter) => {
                    if let Some(offset) = expected.letters.remove(letter) {
                        rules.discard(*letter);
                        expected.discarded.insert(offset);
                    }
                }
                Step::Resume => {
                    let active = pb::Change { status: Some(Status::Active.into()), ..pb::Change::default() };
                    send(&mut rules, Command::Change(active));
                }
            }
            // Let the commands run that unblock groups.
            rules.wait(Duration::ZERO);
            let dead: BTreeSet<u64> = expected.letters.values().copied().collect();
            let waiting = waiting(&rules);
            for offset in 0..expected.keys.len() as u64 {
                let places = [&expected.delivered, &expected.discarded, &dead, &waiting];
                let places = places.map(|place| u8::from(place.contains(&offset)));
                prop_assert_eq!(places.iter().sum::<u8>(), 1, "event {}: {:?}", offset, places);
            }
        }
        let hash = rules.hash();
        prop_assert_eq!(rules.restored().hash(), hash);
    }
}

//! Properties that hold for any sequence of commands.
use super::*;
use corduroy::testing::Keyed;
use proptest::prelude::*;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
enum Step {
    Create(Option<u64>, u64, u64),
    Change(bool, bool, u64, pb::Change),
    Delete(bool, u64, Option<u64>),
    Wait(u64),
}

/// Commands use ids below this number or twice of it, which often exist.
const IDS: u64 = 5;
const DAYS: u64 = 12;

fn condition(version: Option<u64>) -> Option<pb::Condition> {
    version.map(|version| pb::Condition { any: version == 0, versions: vec![version] })
}

fn change() -> impl Strategy<Value = pb::Change> {
    use proptest::option::{of, weighted};
    let name = weighted(0.3, "[a-c]{0,2}");
    let tenant = weighted(0.2, of("[x-z]"));
    (name, of(0..DAYS), of(0..DAYS), tenant, weighted(0.1, 0..IDS), weighted(0.2, 0..4_u64)).prop_map(
        |(name, start, end, tenant, campaign, version)| pb::Change {
            condition: condition(version),
            name,
            start: start.map(at),
            end: end.map(at),
            tenant: tenant.map(|name| pb::Tenant { name }),
            campaign,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let version = || proptest::option::weighted(0.2, 0..4_u64);
    prop_oneof![
        4 => (proptest::option::weighted(0.7, 0..IDS), 0..DAYS, 0..DAYS)
            .prop_map(|(campaign, one, other)| Step::Create(campaign, one.min(other), one.max(other))),
        4 => (any::<bool>(), any::<bool>(), 0..2 * IDS, change())
            .prop_map(|(event, patch, id, change)| Step::Change(event, patch, id, change)),
        2 => (any::<bool>(), 0..2 * IDS, version()).prop_map(|(event, id, version)| Step::Delete(event, id, version)),
        1 => (0..4_u64).prop_map(Step::Wait),
    ]
}

/// Executes steps, and checks the invariants after each.
struct Checked {
    rules: Rules<Campaign>,
    /// All emitted events, with their keys.
    log: Vec<Keyed<pb::Event>>,
    /// Number of created campaigns and events.
    created: (u64, u64),
    /// Deleted campaigns (`false`) and events (`true`), by id.
    deleted: BTreeSet<(bool, u64)>,
}

impl Checked {
    fn new() -> Self {
        Checked { rules: rules(), log: Vec::new(), created: (0, 0), deleted: BTreeSet::new() }
    }

    fn take(&mut self, step: &Step) {
        let key = |event: bool, id| if event { event_key(id) } else { campaign_key(id) };
        let thens = match step.clone() {
            Step::Create(campaign, start, end) => {
                vec![decide(&mut self.rules, "new", create_command(campaign, "a", start, end))]
            }
            Step::Change(event, true, id, change) => {
                vec![decide(&mut self.rules, &key(event, id), Command::Patch(change))]
            }
            Step::Change(event, false, id, change) => {
                vec![decide(&mut self.rules, &key(event, id), Command::Replace(change))]
            }
            Step::Delete(event, id, version) => {
                let delete = pb::Delete { condition: condition(version) };
                vec![decide(&mut self.rules, &key(event, id), Command::Delete(delete))]
            }
            Step::Wait(seconds) => self.rules.wait(SECOND * seconds as u32),
        };
        for then in &thens {
            assert!(then.fault().is_none() && then.retry().is_none(), "{then:?}");
            self.log.extend(then.keyed_events());
        }
        self.check_events(&thens);
        self.check();
        if let Step::Wait(_) = step {
            self.check_phases();
        }
    }

    /// INV-31: a created entry has the next id, and no event is about a deleted entry.
    fn check_events(&mut self, thens: &[Then<Campaign>]) {
        for (name, id, version) in emitted(thens) {
            let is_event = name.starts_with("Event");
            let created = if is_event { &mut self.created.1 } else { &mut self.created.0 };
            if name.ends_with("Created") {
                assert_eq!((id, version), (*created, 1), "{name}");
                *created += 1;
            }
            assert!(id < *created && !self.deleted.contains(&(is_event, id)), "{name} of {id}");
            if name.ends_with("Deleted") {
                self.deleted.insert((is_event, id));
            }
        }
    }

    fn check(&self) {
        let states = self.rules.states();
        let entries = |prefix: &str| states.iter().filter(|(key, _)| key.starts_with(prefix)).collect::<Vec<_>>();
        let (campaigns, events, members) = (entries("c/"), entries("e/"), entries("m/"));
        let deleted = |events: bool| self.deleted.iter().filter(|deleted| deleted.0 == events).count();
        assert_eq!((campaigns.len() + deleted(false)) as u64, self.created.0);
        assert_eq!((events.len() + deleted(true)) as u64, self.created.1);
        assert_eq!(events.len(), members.len(), "each event has two keys");
        for (key, event) in &events {
            // INV-30.
            let campaign = event.campaign.expect("an event is in a campaign");
            let within = self.rules.state(&campaign_key(campaign)).expect("the campaign exists");
            assert!(within.start <= event.start && event.end <= within.end, "{event:?} in {within:?}");
            let member = self.rules.state(&format!("m/{campaign:020}/{key}"));
            assert_eq!(member.as_ref(), Some(*event));
        }
        for (_, entry) in campaigns.iter().chain(&events) {
            assert!(entry.start <= entry.end && !entry.name.is_empty(), "{entry:?}");
        }
        let armed = campaigns.iter().chain(&events).filter(|(_, entry)| entry.phase() != Phase::Ended).count();
        assert_eq!(self.rules.timers(), armed, "each entry that has not ended has one timer");
    }

    /// Once all due timers have run, all starts and ends are announced.
    fn check_phases(&self) {
        for (_, entry) in self.rules.states() {
            let now = self.rules.now().0;
            assert_eq!(entry.phase() == Phase::Live, is_live(&entry, now), "{entry:?} at {now}");
            assert_eq!(entry.phase() == Phase::Ended, next_change(&entry, now).is_none(), "{entry:?} at {now}");
        }
    }
}

proptest! {
    #[test]
    fn events_always_lie_within_existing_campaigns(
        steps in proptest::collection::vec(step(), 1..120),
    ) {
        let mut checked = Checked::new();
        steps.iter().for_each(|step| checked.take(step));
        // After all dates no timer is left.
        checked.take(&Step::Wait(2 * DAYS));
        prop_assert_eq!(checked.rules.timers(), 0);
    }

    #[test]
    fn replayed_events_give_the_same_state(steps in proptest::collection::vec(step(), 1..80)) {
        let mut checked = Checked::new();
        steps.iter().for_each(|step| checked.take(step));
        let mut replayed = rules();
        for Keyed { key, value: event } in &checked.log {
            replayed = replayed.given(key, std::slice::from_ref(event));
        }
        prop_assert_eq!(replayed.states(), checked.rules.states());
        prop_assert_eq!(replayed.partition(), checked.rules.partition());
    }

    #[test]
    fn restored_state_behaves_like_the_original(
        steps in proptest::collection::vec(step(), 1..80),
        at in any::<proptest::sample::Index>(),
    ) {
        let mut straight = Checked::new();
        let mut stored = Checked::new();
        for (number, step) in steps.iter().enumerate() {
            if number == at.index(steps.len()) {
                stored.rules = stored.rules.restored();
            }
            straight.take(step);
            stored.take(step);
            prop_assert_eq!(straight.rules.hash(), stored.rules.hash());
        }
    }
}

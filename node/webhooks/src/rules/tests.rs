//! Tests of the rules without a cluster: subscriptions, and results of calls.
mod properties;

use super::*;
use corduroy_runtime::service::Contract as _;
use corduroy_runtime::testing::{Rules, Then};
use pb::{Attempt, Call, Cursor, GroupReport, Outcome, Range, Report, Status, Tried};
use prost::Message as _;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const ID: &str = "s";

fn send(rules: &mut Rules<Webhook>, command: Command) -> Then<Webhook> {
    rules.when(ID, &pb::Command { command: Some(command) })
}

/// Creates a subscription that reads `order/0` from the beginning.
fn subscribed(ordered: bool) -> Rules<Webhook> {
    let mut rules = Rules::new(Webhook::default());
    let cursors = vec![Cursor { topic: "order".into(), ..Cursor::default() }];
    let topics = vec!["order".into()];
    let url = "http://here/".into();
    let wanted = pb::Subscription { topics, url, ordered, cursors, ..pb::Subscription::default() };
    assert_eq!(
        send(&mut rules, Command::Create(wanted)).reply().and_then(|reply| reply.subscription).expect("created").id,
        ID
    );
    rules
}

fn call(offset: u64) -> Call {
    Call { topic: "order".into(), offset, ..Call::default() }
}

/// Reports a new event.
fn queued(offset: u64, group: &str) -> Report {
    Report { groups: vec![GroupReport { group: group.into(), calls: vec![call(offset)] }], ..read(offset, offset + 1) }
}

/// Reports a new event, and its first call.
fn first(rules: &mut Rules<Webhook>, offset: u64, group: &str, outcome: Outcome) -> Then<Webhook> {
    let then = send(rules, Command::Report(queued(offset, group)));
    assert_eq!((then.effects::<ReadEvents>().len(), then.effects::<MakeCall>().len()), (1, 1));
    call_next(rules, group, outcome)
}

fn tried(call: Call, group: &str, outcome: Outcome) -> Tried {
    let group = format!("{}{group}", group_prefix(ID));
    Tried { call: Some(call), group, outcome: outcome.into(), result: "500".into(), retry_after: 0 }
}

/// Reports that `order/0` was read, without calls.
fn read(from: u64, to: u64) -> Report {
    Report { ranges: vec![Range { topic: "order".into(), partition: 0, from, to }], ..Report::default() }
}

fn group(rules: &Rules<Webhook>, group: &str) -> Option<pb::Group> {
    match rules.state(&format!("{}{group}", group_prefix(ID)))?.state? {
        State::Group(group) => Some(group),
        State::Subscription(_) => panic!("a subscription has the key of a group"),
    }
}

fn subscription(rules: &Rules<Webhook>) -> pb::Subscription {
    match rules.state(ID).and_then(|state| state.state) {
        Some(State::Subscription(found)) => found,
        _ => panic!("the subscription is deleted"),
    }
}

/// Reports the next call of a group, which must be due.
fn call_next(rules: &mut Rules<Webhook>, name: &str, outcome: Outcome) -> Then<Webhook> {
    let found = group(rules, name).expect("the group has a call");
    assert!(is_due(&found), "no call is due: {found:?}");
    send(rules, Command::Tried(tried(found.calls[0].clone(), name, outcome)))
}

/// A11 and INV-36, with the default pauses. A12: a redrive makes one more call.
#[test]
fn failing_call_is_made_six_times_in_65_hours_then_dead_letter() {
    let mut rules = subscribed(false);
    let began = rules.now().0;
    first(&mut rules, 0, "order-0-0", Outcome::Failed);
    let mut times = vec![0];
    let mut dead_letters = Vec::new();
    while dead_letters.is_empty() {
        let due = group(&rules, "order-0-0").expect("the call is retried").due;
        let wait = Duration::from_micros(due - rules.now().0);
        assert!(rules.wait(wait - MINUTE).is_empty(), "the pause is not over");
        rules.wait(MINUTE);
        times.push((rules.now().0 - began) / 60_000_000);
        dead_letters = call_next(&mut rules, "order-0-0", Outcome::Failed)
            .added_dead_letters()
            .into_iter()
            .map(str::to_owned)
            .collect();
    }
    assert_eq!(times, [0, 5, 30, 155, 780, 3905]);
    assert_eq!((dead_letters, group(&rules, "order-0-0"), rules.timers()), (vec!["undeliverable".into()], None, 0));

    assert_eq!(rules.redrive(1).expect("dead letter 1 exists").fault(), None);
    assert!(rules.redrive(1).is_none(), "dead letter 1 is settled");
    let redriven = call_next(&mut rules, "order-0-0", Outcome::Failed);
    assert_eq!(redriven.added_dead_letters(), ["undeliverable"], "a redrive makes one call");
    rules.redrive(2).expect("dead letter 2 exists");
    assert!(call_next(&mut rules, "order-0-0", Outcome::Delivered).added_dead_letters().is_empty());
    assert_eq!((group(&rules, "order-0-0"), rules.timers()), (None, 0));
}

#[test]
fn call_with_highest_redrive_count_stays_redriven() {
    let mut rules = subscribed(false);
    let calls = vec![Call { redriven: u32::MAX, ..call(0) }];
    let groups = vec![GroupReport { group: "order-0-0".into(), calls }];
    send(&mut rules, Command::Report(Report { groups, ..read(0, 1) }));
    assert_eq!(call_next(&mut rules, "order-0-0", Outcome::Failed).added_dead_letters(), ["undeliverable"]);

    rules.redrive(1).expect("dead letter 1 exists");
    assert_eq!(group(&rules, "order-0-0").expect("the call is back").calls[0].redriven, u32::MAX);
}

/// INV-37: later calls wait behind a failed call, and behind its dead letter.
#[test]
fn ordered_group_waits_for_failed_call_and_its_dead_letter() {
    for discards in [false, true] {
        let mut rules = subscribed(true);
        first(&mut rules, 0, "order/7", Outcome::Failed);
        let held = GroupReport { group: "order/7".into(), calls: vec![call(1), call(2)] };
        send(&mut rules, Command::Report(Report { groups: vec![held], ..read(1, 3) }));
        for _ in 0..5 {
            rules.wait(3125 * MINUTE);
            call_next(&mut rules, "order/7", Outcome::Failed);
        }
        rules.wait(MINUTE);
        let parked = group(&rules, "order/7").expect("two calls are left");
        assert!(parked.parked && parked.calls == [call(1), call(2)], "{parked:?}");
        if discards {
            rules.discard(1);
        } else {
            rules.redrive(1).expect("dead letter 1 exists");
            let first = group(&rules, "order/7").expect("the group has three calls").calls[0].clone();
            assert_eq!((first.offset, first.redriven), (0, 1));
            call_next(&mut rules, "order/7", Outcome::Delivered);
        }
        rules.wait(MINUTE);
        for offset in [1, 2] {
            assert_eq!(group(&rules, "order/7").expect("the group has calls").calls[0], call(offset));
            call_next(&mut rules, "order/7", Outcome::Delivered);
        }
        assert_eq!(group(&rules, "order/7"), None);
    }
}

#[test]
fn repeated_create_keeps_cursors() {
    let mut rules = subscribed(false);
    send(&mut rules, Command::Report(read(0, 3)));
    let repeated = send(&mut rules, Command::Create(pb::Subscription::default())).reply().expect("a reply");
    assert_eq!(repeated.subscription.expect("the subscription").cursors[0].offset, 3);
}

#[test]
fn report_of_outdated_leader_has_no_effect() {
    let mut rules = subscribed(false);
    assert!(send(&mut rules, Command::Report(read(0, 3))).refusal().is_none());
    for (from, to) in [(0, 5), (2, 5), (4, 5)] {
        let refused = send(&mut rules, Command::Report(read(from, to))).refusal().expect("another offset");
        assert_eq!(refused.name(), "cursor-moved");
    }
    let known = subscription(&rules);
    assert_eq!((known.cursors[0].offset, known.delivered), (3, 0));
    // A failure that is reported again changes nothing.
    first(&mut rules, 3, "order-0-3", Outcome::Failed);
    let before = group(&rules, "order-0-3");
    send(&mut rules, Command::Tried(tried(call(3), "order-0-3", Outcome::Failed)));
    assert_eq!(group(&rules, "order-0-3"), before);
    // Neither does a delivery that is reported again.
    rules.wait(5 * MINUTE);
    for _ in 0..2 {
        send(&mut rules, Command::Tried(tried(call(3), "order-0-3", Outcome::Delivered)));
        assert_eq!((subscription(&rules).delivered, group(&rules, "order-0-3")), (1, None));
    }
}

#[test]
fn gone_receiver_pauses_subscription_until_resumed() {
    let mut rules = subscribed(false);
    first(&mut rules, 0, "order-0-0", Outcome::Gone);
    let paused = subscription(&rules);
    assert_eq!((paused.status(), paused.reason.is_empty()), (Status::Paused, false));
    assert_eq!(send(&mut rules, Command::Test(pb::Test {})).refusal().expect("paused").name(), "rule-violated");
    first(&mut rules, 1, "order-0-1", Outcome::Failed);
    let active = pb::Change { status: Some(Status::Active.into()), ..pb::Change::default() };
    first(&mut rules, 2, "order-0-2", Outcome::Skipped);
    assert_eq!(send(&mut rules, Command::Change(active)).effects::<MakeCall>().len(), 3);
    let overtaken = call_next(&mut rules, "order-0-2", Outcome::Skipped);
    assert_eq!(overtaken.effects::<MakeCall>().len(), 1, "its effect had seen the pause");
    assert_eq!((subscription(&rules).status(), rules.timers()), (Status::Active, 0), "all retries are due");
    for group in ["order-0-0", "order-0-1"] {
        call_next(&mut rules, group, Outcome::Delivered);
    }
}

#[test]
fn retry_waits_for_retry_after_of_receiver() {
    let mut rules = subscribed(false);
    send(&mut rules, Command::Report(queued(0, "order-0-0")));
    send(
        &mut rules,
        Command::Tried(Tried { retry_after: 7 * 60_000_000, ..tried(call(0), "order-0-0", Outcome::Failed) }),
    );
    assert!(rules.wait(6 * MINUTE).is_empty());
    assert_eq!(rules.wait(MINUTE).len(), 1);
}

#[test]
fn test_event_is_sent_once_and_leaves_no_state() {
    let mut rules = subscribed(false);
    for outcome in [Outcome::Delivered, Outcome::Failed] {
        send(&mut rules, Command::Test(pb::Test {}));
        let groups = rules.states().into_keys().filter(|key| is_group(key)).collect::<Vec<_>>();
        let [key] = &groups[..] else { panic!("{groups:?}") };
        let name = key.strip_prefix(&group_prefix(ID)).expect("a group of the subscription").to_owned();
        assert_eq!(group(&rules, &name).expect("the group exists").calls[0].topic, Webhook::NAME);
        assert!(call_next(&mut rules, &name, outcome).added_dead_letters().is_empty());
        assert_eq!((group(&rules, &name), rules.timers()), (None, 0));
    }
}

#[test]
fn expired_event_becomes_dead_letter_that_can_be_delivered() {
    let mut rules = subscribed(false);
    assert_eq!(first(&mut rules, 0, "order-0-0", Outcome::Expired).added_dead_letters(), ["expired"]);
    rules.redrive(1).expect("dead letter 1 exists");
    call_next(&mut rules, "order-0-0", Outcome::Delivered);
}

#[test]
fn deleted_subscription_leaves_only_dead_letters() {
    let mut rules = subscribed(false);
    first(&mut rules, 0, "order-0-0", Outcome::Expired);
    first(&mut rules, 1, "order-0-1", Outcome::Failed);
    assert_eq!(rules.timers(), 1);
    send(&mut rules, Command::Delete(pb::Delete {}));
    assert_eq!((rules.states().len(), rules.timers()), (0, 0));
    assert!(rules.redrive(1).expect("dead letter 1 exists").fault().is_some_and(|why| why.contains("deleted")));
    assert_eq!(
        send(&mut rules, Command::Report(read(2, 3))).refusal().expect("the subscription is deleted").name(),
        "unknown-subscription"
    );
}

/// One event cannot list the groups of all these calls, because its size is limited.
#[test]
fn subscription_with_many_pending_calls_is_deleted_in_steps() {
    const CALLS: u64 = 5_000;
    let mut rules = subscribed(true);
    let longest = "k".repeat(MAX_KEY - 4);
    for offset in 0..CALLS {
        first(&mut rules, offset, &group_of_key(&call(offset), &format!("{longest}{offset:04}")), Outcome::Failed);
    }
    assert_eq!((rules.states().len() as u64, rules.timers() as u64), (1 + CALLS, CALLS));
    let mut thens = vec![send(&mut rules, Command::Delete(pb::Delete {}))];
    assert_eq!(rules.state(ID), None);
    thens.extend(rules.wait(Duration::ZERO));
    let sizes: Vec<usize> = thens.iter().flat_map(Then::events).map(|event| event.encoded_len()).collect();
    assert!(sizes.iter().all(|size| *size < 1 << 19), "{sizes:?}");
    assert_eq!((rules.states().len(), rules.timers()), (0, 0));
}

#[test]
fn subscription_with_many_pending_calls_is_resumed_in_steps() {
    const CALLS: u64 = 2_000;
    let mut rules = subscribed(true);
    let longest = "k".repeat(MAX_KEY - 4);
    let name = |offset| group_of_key(&call(offset), &format!("{longest}{offset:04}"));
    for offset in 0..CALLS {
        first(&mut rules, offset, &name(offset), Outcome::Gone);
    }

    let active = pb::Change { status: Some(Status::Active.into()), ..pb::Change::default() };
    let mut thens = vec![send(&mut rules, Command::Change(active))];
    call_next(&mut rules, &name(0), Outcome::Failed);
    thens.extend(rules.wait(Duration::ZERO));

    let calls: Vec<usize> = thens.iter().map(|then| then.effects::<MakeCall>().len()).collect();
    assert_eq!(calls.iter().sum::<usize>() as u64, CALLS, "each call is made once, also the one that failed again");
    assert!(calls.iter().all(|calls| 3 * calls * longest.len() < 1 << 19), "{calls:?}");
}

#[test]
fn pending_calls_cannot_be_deleted_without_their_subscription() {
    let mut rules = subscribed(false);
    first(&mut rules, 0, "order-0-0", Outcome::Failed);
    let delete = pb::Command { command: Some(Command::Delete(pb::Delete {})) };
    let refused = rules.when(&format!("~{ID}"), &delete).refusal().expect("no subscription has this id");
    assert_eq!((refused.name(), rules.timers()), ("unknown-subscription", 1));
}

#[test]
fn group_of_a_long_key_has_a_short_name() {
    let group = |key: &str| group_of_key(&call(0), key);
    assert_eq!((group("7"), group(&"a".repeat(MAX_KEY)).len()), ("order/7".to_owned(), "order/".len() + MAX_KEY));
    let long = ["a", "b"].map(|letter| group(&letter.repeat(1 << 20)));
    assert!(long[0] != long[1] && long[0].len() < MAX_KEY, "{long:?}");
    let recreated = Call { topic_id: 3, ..call(0) };
    assert_eq!((group_of_key(&recreated, "7"), id_of(&recreated)), ("order@3/7".to_owned(), "order-0-0@3".to_owned()));
}

/// The new topic has more partitions, and the same offsets.
#[test]
fn recreated_topic_replaces_the_cursors_of_the_old_one_once() {
    let mut rules = subscribed(false);
    let cursor = |partition, topic_id| Cursor { topic: "order".into(), partition, topic_id, ..Cursor::default() };
    let recreated = |id| Report { recreated: vec![cursor(0, id), cursor(1, id)], ..Report::default() };
    send(&mut rules, Command::Report(read(0, 3)));
    assert!(send(&mut rules, Command::Report(recreated(7))).refusal().is_none());
    assert_eq!(subscription(&rules).cursors, [cursor(0, 7), cursor(1, 7)]);
    send(&mut rules, Command::Report(read(0, 2)));
    // A node that was the leader before, or does not know the new topic yet.
    for old in [7, 3] {
        let refused = send(&mut rules, Command::Report(recreated(old))).refusal().expect("it is outdated");
        assert_eq!(refused.name(), "cursor-moved");
    }
    assert_eq!(subscription(&rules).cursors[0].offset, 2);
}

#[test]
fn subscriptions_and_their_stored_attempts_are_limited() {
    let mut rules = subscribed(false);
    let create = pb::Command { command: Some(Command::Create(pb::Subscription::default())) };
    for other in 1..MAX_SUBSCRIPTIONS {
        assert!(rules.when(&format!("s{other}"), &create).refusal().is_none(), "{other}");
    }
    assert_eq!(rules.when("one-more", &create).refusal().expect("the limit is reached").name(), "rule-violated");
    for at in 0..25 {
        let attempts = vec![Attempt { at, ..Attempt::default() }];
        send(&mut rules, Command::Report(Report { attempts, ..Report::default() }));
    }
    let kept: Vec<u64> = subscription(&rules).attempts.iter().map(|attempt| attempt.at).collect();
    assert_eq!(kept, (15..25).collect::<Vec<_>>());
}

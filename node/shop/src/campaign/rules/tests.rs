mod properties;

use super::{Campaign, Command, Event, MAX_EVENTS, MAX_NAME, campaign_key, event_key, is_live, next_change, pb};
use corduroy::Timestamp;
use corduroy::{
    service::{At, Refusal, Service},
    testing::{Rules, Then},
};
use pb::Phase;
use std::time::Duration;

/// Log time at which each test begins, in microseconds.
const NOW: u64 = 1_000_000_000;
const SECOND: Duration = Duration::from_secs(1);

fn rules() -> Rules<Campaign> {
    let mut rules = Rules::new(Campaign);
    rules.set_now(Timestamp(NOW));
    rules
}

/// A time, in seconds after `NOW`.
fn at(seconds: u64) -> u64 {
    NOW + seconds * 1_000_000
}

fn decide(rules: &mut Rules<Campaign>, key: &str, command: Command) -> Then<Campaign> {
    let then = rules.when(key, &pb::Command { command: Some(command), tenant: None });
    assert_eq!((then.fault(), then.retry()), (None, None));
    then
}

/// Executes a command, and returns the resulting entry or the refusal.
fn execute(rules: &mut Rules<Campaign>, key: &str, command: Command) -> Result<Option<pb::Entry>, Refusal> {
    let then = decide(rules, key, command);
    match then.refusal() {
        Some(refusal) => {
            assert!(then.events().is_empty(), "{then:?}");
            Err(refusal)
        }
        None => Ok(then.reply().expect("a reply").entry),
    }
}

/// The command that creates a campaign, or an event of one. `start` and `end` are in seconds after `NOW`.
fn create_command(campaign: Option<u64>, name: &str, start: u64, end: u64) -> Command {
    let (start, end) = (at(start), at(end));
    Command::Create(pb::Create { name: name.into(), start, end, tenant: None, campaign })
}

fn create(rules: &mut Rules<Campaign>, campaign: Option<u64>, start: u64, end: u64) -> pb::Entry {
    let created = execute(rules, "new", create_command(campaign, "a name", start, end));
    created.expect("valid").expect("the entry")
}

fn dates(start: u64, end: u64) -> pb::Change {
    pb::Change { start: Some(at(start)), end: Some(at(end)), ..pb::Change::default() }
}

fn patch(rules: &mut Rules<Campaign>, key: &str, change: pb::Change) -> Result<pb::Entry, Refusal> {
    Ok(execute(rules, key, Command::Patch(change))?.expect("the entry"))
}

fn only(version: u64) -> Option<pb::Condition> {
    Some(pb::Condition { any: false, versions: vec![version] })
}

/// The path and the detail of a violated rule.
fn rule(refused: Result<impl std::fmt::Debug, Refusal>) -> (String, String) {
    let refusal = refused.expect_err("a rule is violated");
    assert_eq!(refusal.name(), "rule-violated");
    (refusal.fields()["path"].as_str().expect("a path").to_owned(), refusal.detail().to_owned())
}

fn path(refused: Result<impl std::fmt::Debug, Refusal>) -> String {
    rule(refused).0
}

/// The names of all emitted events, with the ids and versions of their entries.
fn emitted(thens: &[Then<Campaign>]) -> Vec<(&'static str, u64, u64)> {
    let name = |event: Event| match event {
        Event::OfferMade(_) | Event::OfferRedeemed(_) | Event::OfferDeleted(_) => {
            panic!("unexpected event of an offer")
        }
        Event::CampaignCreated(entry) => ("CampaignCreated", entry.id, entry.version),
        Event::CampaignReplaced(entry) => ("CampaignReplaced", entry.id, entry.version),
        Event::CampaignPatched(entry) => ("CampaignPatched", entry.id, entry.version),
        Event::CampaignDeleted(gone) => ("CampaignDeleted", gone.id, gone.version),
        Event::EventCreated(entry) => ("EventCreated", entry.id, entry.version),
        Event::EventReplaced(entry) => ("EventReplaced", entry.id, entry.version),
        Event::EventPatched(entry) => ("EventPatched", entry.id, entry.version),
        Event::EventDeleted(gone) => ("EventDeleted", gone.id, gone.version),
        Event::CampaignStarted(entry) => ("CampaignStarted", entry.id, entry.version),
        Event::CampaignEnded(entry) => ("CampaignEnded", entry.id, entry.version),
        Event::EventStarted(entry) => ("EventStarted", entry.id, entry.version),
        Event::EventEnded(entry) => ("EventEnded", entry.id, entry.version),
    };
    thens.iter().flat_map(Then::events).filter_map(|event| event.event).map(name).collect()
}

/// INV-31.
#[test]
fn ids_count_from_zero_and_are_never_reused() {
    let mut rules = rules();
    for id in 0..3 {
        assert_eq!(create(&mut rules, None, 0, 100).id, id);
        assert_eq!(create(&mut rules, Some(id), 1, 2).id, id, "events have ids of their own");
    }
    execute(&mut rules, &campaign_key(2), Command::Delete(pb::Delete::default())).expect("it exists");
    execute(&mut rules, &event_key(1), Command::Delete(pb::Delete::default())).expect("it exists");
    assert!(execute(&mut rules, "new", create_command(None, "", 0, 1)).is_err(), "a refused command takes no id");
    assert_eq!(create(&mut rules, None, 0, 100).id, 3);
    assert_eq!(create(&mut rules, Some(3), 1, 2).id, 3);
    assert_eq!(rules.partition(), &pb::Partition { next_campaign: 4, next_event: 4 });
}

#[test]
fn created_campaign_has_requested_fields() {
    let mut rules = rules();
    let tenant = Some("mall".to_owned());
    let create = pb::Create { name: "Sale".into(), start: at(5), end: at(9), tenant: tenant.clone(), campaign: None };
    let then = decide(&mut rules, "new", Command::Create(create));
    let entry = then.reply().and_then(|reply| reply.entry).expect("the entry");
    let expected = pb::Entry {
        offer: None,
        id: 0,
        campaign: None,
        name: "Sale".into(),
        start: at(5),
        end: at(9),
        created: NOW,
        version: 1,
        tenant,
        phase: Phase::Upcoming.into(),
    };
    assert_eq!(entry, expected);
    assert_eq!(then.events(), [pb::Event { event: Some(Event::CampaignCreated(expected.clone())) }]);
    assert_eq!(rules.state(&campaign_key(0)), Some(expected));
}

#[test]
fn name_must_have_1_to_500_characters() {
    let mut rules = rules();
    let longest = "\u{1f389}".repeat(MAX_NAME);
    for name in ["", " ", &format!("{longest}x"), &"x".repeat(10_000)] {
        assert_eq!(path(execute(&mut rules, "new", create_command(None, name, 0, 1))), "name");
    }
    assert!(execute(&mut rules, "new", create_command(None, &longest, 0, 1)).is_ok());
    let change = pb::Change { name: Some(String::new()), ..pb::Change::default() };
    assert_eq!(path(patch(&mut rules, &campaign_key(0), change)), "name");
}

#[test]
fn end_before_start_is_refused() {
    let mut rules = rules();
    assert_eq!(path(execute(&mut rules, "new", create_command(None, "a", 2, 1))), "end");
    assert!(execute(&mut rules, "new", create_command(None, "a", 2, 2)).is_ok(), "both can be equal");
    assert_eq!(path(patch(&mut rules, &campaign_key(0), dates(3, 2))), "end");
}

/// INV-30.
#[test]
fn event_needs_existing_campaign_and_cannot_move() {
    let mut rules = rules();
    let refused = execute(&mut rules, "new", create_command(Some(7), "a", 0, 1)).expect_err("unknown");
    assert_eq!((refused.name(), refused.detail()), ("unknown-campaign", "campaign 7 does not exist"));
    create(&mut rules, None, 0, 100);
    create(&mut rules, None, 0, 100);
    create(&mut rules, Some(0), 1, 2);
    let moved = pb::Change { campaign: Some(1), ..pb::Change::default() };
    assert_eq!(path(patch(&mut rules, &event_key(0), moved.clone())), "campaign");
    assert_eq!(path(execute(&mut rules, &event_key(0), Command::Replace(moved))), "campaign");
    let stays = pb::Change { campaign: Some(0), name: Some("b".into()), ..pb::Change::default() };
    assert_eq!(patch(&mut rules, &event_key(0), stays).expect("the same campaign").campaign, Some(0));
}

/// INV-30.
#[test]
fn event_outside_its_campaign_is_refused() {
    let mut rules = rules();
    create(&mut rules, None, 10, 20);
    assert_eq!(path(execute(&mut rules, "new", create_command(Some(0), "a", 9, 15))), "start");
    assert_eq!(path(execute(&mut rules, "new", create_command(Some(0), "a", 15, 21))), "end");
    let event = create(&mut rules, Some(0), 10, 20);
    assert_eq!(path(patch(&mut rules, &event_key(event.id), dates(9, 20))), "start");
    assert_eq!(path(patch(&mut rules, &event_key(event.id), dates(10, 21))), "end");
    patch(&mut rules, &event_key(event.id), dates(12, 18)).expect("inside");
    assert_eq!(rule(patch(&mut rules, &campaign_key(0), dates(13, 20))).1, "event 0 would be outside of the campaign");
    assert_eq!(path(patch(&mut rules, &campaign_key(0), dates(13, 20))), "start");
    assert_eq!(path(patch(&mut rules, &campaign_key(0), dates(10, 17))), "end");
    patch(&mut rules, &campaign_key(0), dates(12, 18)).expect("the event is still inside");
}

#[test]
fn change_of_unknown_entry_is_refused_with_its_id() {
    let mut rules = rules();
    let commands = || {
        let change = pb::Change { condition: only(1), ..dates(0, 1) };
        let delete = pb::Delete { condition: only(1) };
        [Command::Replace(change.clone()), Command::Patch(change), Command::Delete(delete)]
    };
    for command in commands() {
        let refused = execute(&mut rules, &campaign_key(3), command).expect_err("unknown");
        assert_eq!((refused.name(), refused.detail()), ("unknown-campaign", "campaign 3 does not exist"));
    }
    for command in commands() {
        let refused = execute(&mut rules, &event_key(4), command).expect_err("unknown");
        assert_eq!((refused.name(), refused.detail()), ("unknown-event", "event 4 does not exist"));
    }
}

#[test]
fn change_of_outdated_version_is_refused() {
    let mut rules = rules();
    create(&mut rules, None, 0, 100);
    let key = campaign_key(0);
    let change = |condition| pb::Change { condition, name: Some("b".into()), ..pb::Change::default() };
    assert_eq!(patch(&mut rules, &key, change(only(1))).expect("version 1").version, 2);
    let before = rules.hash();
    let delete = Command::Delete(pb::Delete { condition: only(1) });
    // The version is checked before other rules.
    let empty = pb::Change { name: Some(String::new()), ..change(only(3)) };
    for command in [Command::Patch(change(only(1))), Command::Replace(empty), delete] {
        let refused = execute(&mut rules, &key, command).expect_err("the version is 2");
        assert_eq!(refused.name(), "precondition-failed");
        assert_eq!(refused.fields()["etag"], "\"2\"");
    }
    assert_eq!(rules.hash(), before);
    let either = Some(pb::Condition { any: false, versions: vec![1, 2] });
    assert!(execute(&mut rules, &key, Command::Patch(change(either))).is_ok());
    let any = Some(pb::Condition { any: true, versions: Vec::new() });
    assert!(execute(&mut rules, &key, Command::Delete(pb::Delete { condition: any })).is_ok());
}

#[test]
fn change_emits_whole_entry_or_nothing_if_equal() {
    let mut rules = rules();
    create(&mut rules, None, 0, 100);
    create(&mut rules, Some(0), 1, 2);
    let mall = pb::Change { tenant: Some(pb::Tenant { name: Some("mall".into()) }), ..pb::Change::default() };
    let then = decide(&mut rules, &campaign_key(0), Command::Patch(mall.clone()));
    assert_eq!(emitted(&[then]), [("CampaignPatched", 0, 2)]);
    let again = decide(&mut rules, &campaign_key(0), Command::Patch(mall));
    assert_eq!(emitted(&[again]), []);
    let whole = |name: &str| pb::Change { name: Some(name.into()), ..dates(1, 3) };
    let no_tenant = Some(pb::Tenant::default());
    let then = decide(&mut rules, &campaign_key(0), Command::Replace(pb::Change { tenant: no_tenant, ..whole("b") }));
    let entry = rules.state(&campaign_key(0)).expect("it exists");
    assert_eq!((entry.version, entry.name.as_str(), entry.tenant.as_deref()), (3, "b", None));
    assert_eq!(then.events(), [pb::Event { event: Some(Event::CampaignReplaced(entry)) }]);
    for (command, event) in
        [(Command::Patch(whole("c")), "EventPatched"), (Command::Replace(whole("d")), "EventReplaced")]
    {
        let then = decide(&mut rules, &event_key(0), command);
        let version = rules.state(&event_key(0)).expect("it exists").version;
        assert_eq!(emitted(&[then]), [(event, 0, version)]);
    }
    assert_eq!(rules.state(&campaign_key(0)).map(|campaign| campaign.version), Some(3), "unchanged by its event");
}

#[test]
fn deleting_campaign_deletes_its_events() {
    let mut rules = rules();
    create(&mut rules, None, 0, 100);
    create(&mut rules, None, 0, 100);
    for campaign in [0, 1, 0] {
        create(&mut rules, Some(campaign), 1, 2);
    }
    let then = decide(&mut rules, &campaign_key(0), Command::Delete(pb::Delete::default()));
    assert_eq!(then.reply(), Some(pb::Reply::default()));
    assert_eq!(emitted(&[then]), [("EventDeleted", 0, 1), ("EventDeleted", 2, 1), ("CampaignDeleted", 0, 1)]);
    let left: Vec<String> = rules.states().into_keys().collect();
    assert_eq!(left, [campaign_key(1), event_key(1), format!("m/{:020}/{}", 1, event_key(1))]);
    assert_eq!(rules.timers(), 2, "the timers of the other campaign and its event");
    let then = decide(&mut rules, &event_key(1), Command::Delete(pb::Delete::default()));
    assert_eq!(emitted(&[then]), [("EventDeleted", 1, 1)]);
    assert_eq!((rules.states().len(), rules.timers()), (1, 1));
}

#[test]
fn number_of_events_of_campaign_is_limited() {
    let mut rules = rules();
    create(&mut rules, None, 0, 100);
    for _ in 0..MAX_EVENTS {
        create(&mut rules, Some(0), 1, 2);
    }
    assert_eq!(path(execute(&mut rules, "new", create_command(Some(0), "a", 1, 2))), "campaign");
    let then = decide(&mut rules, &campaign_key(0), Command::Delete(pb::Delete::default()));
    assert_eq!((then.events().len(), rules.timers(), rules.states().len()), (MAX_EVENTS + 1, 0, 0));
}

/// INV-29.
#[test]
fn entry_is_live_from_start_to_end_inclusive() {
    let entry = pb::Entry { start: 10, end: 20, ..pb::Entry::default() };
    let live = [9, 10, 15, 20, 21].map(|now| is_live(&entry, now));
    assert_eq!(live, [false, true, true, true, false]);
    let until = [9, 10, 15, 20, 21].map(|now| next_change(&entry, now));
    assert_eq!(until, [Some(10), Some(20), Some(20), Some(20), None]);
    let moment = pb::Entry { start: 10, end: 10, ..pb::Entry::default() };
    assert_eq!([9, 10, 11].map(|now| is_live(&moment, now)), [false, true, false]);
}

/// INV-29: the end itself is included, so it is announced one microsecond later.
#[test]
fn starts_and_ends_are_announced_on_time() {
    let mut rules = rules();
    create(&mut rules, None, 10, 40);
    create(&mut rules, Some(0), 20, 30);
    let micro = Duration::from_micros(1);
    for (wait, events) in [
        (SECOND * 10 - micro, vec![]),
        (micro, vec![("CampaignStarted", 0, 1)]),
        (SECOND * 10, vec![("EventStarted", 0, 1)]),
        (SECOND * 10, vec![]),
        (micro, vec![("EventEnded", 0, 1)]),
        (SECOND * 100, vec![("CampaignEnded", 0, 1)]),
    ] {
        assert_eq!(emitted(&rules.wait(wait)), events, "{:?}", rules.now());
        for (key, phase) in [(campaign_key(0), Phase::Live), (event_key(0), Phase::Live)] {
            let entry = rules.state(&key).expect("it exists");
            assert_eq!(entry.phase() == phase, is_live(&entry, rules.now().0), "{key}");
        }
    }
    assert_eq!(rules.timers(), 0);
}

#[test]
fn past_start_and_end_are_announced_at_once() {
    let mut rules = rules();
    rules.wait(SECOND * 50);
    create(&mut rules, None, 0, 60);
    create(&mut rules, Some(0), 0, 10);
    let now = rules.wait(Duration::ZERO);
    assert_eq!(emitted(&now), [("CampaignStarted", 0, 1), ("EventStarted", 0, 1), ("EventEnded", 0, 1)]);
    assert_eq!(rules.timers(), 1);
}

#[test]
fn moved_dates_are_announced_at_their_new_times() {
    let mut rules = rules();
    let key = campaign_key(0);
    create(&mut rules, None, 10, 20);
    let name = pb::Change { name: Some("b".into()), ..pb::Change::default() };
    patch(&mut rules, &key, name).expect("it exists");
    patch(&mut rules, &key, dates(12, 20)).expect("valid dates");
    assert_eq!(emitted(&rules.wait(SECOND * 11)), [], "not at the old time");
    assert_eq!(emitted(&rules.wait(SECOND)), [("CampaignStarted", 0, 3)]);
    // A live campaign is extended: its start is not announced again.
    patch(&mut rules, &key, dates(11, 30)).expect("valid dates");
    assert_eq!(emitted(&rules.wait(SECOND * 17)), []);
    assert_eq!(emitted(&rules.wait(SECOND * 2)), [("CampaignEnded", 0, 4)]);
    // An ended campaign is extended and live again. Then a live one is moved into the future.
    patch(&mut rules, &key, dates(11, 60)).expect("valid dates");
    assert_eq!(emitted(&rules.wait(Duration::ZERO)), [("CampaignStarted", 0, 5)]);
    patch(&mut rules, &key, dates(50, 60)).expect("valid dates");
    assert_eq!(emitted(&rules.wait(Duration::ZERO)), []);
    assert_eq!(emitted(&rules.wait(SECOND * 40)), [("CampaignStarted", 0, 6), ("CampaignEnded", 0, 6)]);
    assert_eq!(rules.timers(), 0);
}

#[test]
fn timer_of_another_version_is_ignored() {
    let mut rules = rules();
    create(&mut rules, None, 0, 20);
    for version in [0, 2] {
        assert_eq!(emitted(&[decide(&mut rules, &campaign_key(0), Command::Due(pb::Due { version }))]), []);
    }
    assert_eq!(emitted(&[decide(&mut rules, &campaign_key(1), Command::Due(pb::Due { version: 1 }))]), []);
    assert_eq!(emitted(&rules.wait(SECOND)), [("CampaignStarted", 0, 1)]);
    let again = decide(&mut rules, &campaign_key(0), Command::Due(pb::Due { version: 1 }));
    assert_eq!(emitted(&[again]), [], "already announced");
}

#[test]
fn unreadable_command_becomes_dead_letter() {
    let mut rules = rules();
    assert!(rules.when("c", &pb::Command::default()).fault().is_some());
    let mut state = None;
    Campaign::evolve(&mut state, "c", &pb::Event::default(), At { offset: 0, time: rules.now() });
    assert_eq!((state, Campaign::knows(&pb::Event::default())), (None, false));
    let start = u64::MAX;
    let end = u64::MAX;
    let create = pb::Create { name: "a".into(), start, end, ..pb::Create::default() };
    assert!(execute(&mut rules, "new", Command::Create(create)).is_ok(), "the largest time is valid");
}

fn offer_to(customer: &str, discount_percent: u32) -> Command {
    Command::MakeOffer(pb::MakeOffer { customer: customer.into(), name: "welcome".into(), discount_percent })
}

#[test]
fn offer_is_redeemed_once_by_its_customer_while_its_campaign_is_live() {
    let mut rules = rules();
    let key = campaign_key(create(&mut rules, None, 10, 20).id);
    let refusal =
        |rules: &mut Rules<Campaign>, command| execute(rules, &key, command).err().map(|why| why.name().to_owned());
    let redeem = |customer: &str| Command::RedeemOffer(customer.into());

    for (seconds, command, expected) in [
        (0, offer_to("ada", 101), Some("rule-violated")),
        (0, offer_to("ada", 15), None),
        (0, offer_to("bob", 15), None),
        (0, redeem("ada"), Some("campaign-not-live")),
        (10, redeem("eve"), Some("unknown-offer")),
        (0, redeem("ada"), None),
        (0, redeem("ada"), Some("offer-redeemed")),
        (0, offer_to("ada", 20), Some("offer-redeemed")),
        (0, Command::WithdrawOffer("ada".into()), Some("offer-redeemed")),
        (11, redeem("bob"), Some("campaign-not-live")),
        (0, Command::WithdrawOffer("bob".into()), None),
        (0, redeem("bob"), Some("unknown-offer")),
    ] {
        rules.wait(seconds * SECOND);
        assert_eq!(refusal(&mut rules, command.clone()).as_deref(), expected, "{command:?}");
    }
}

#[test]
fn offers_of_a_deleted_campaign_are_deleted_in_several_batches() {
    let mut rules = rules();
    let key = campaign_key(create(&mut rules, None, 10, 20).id);
    for customer in 0..=2 * super::offers::SWEEP_SIZE {
        execute(&mut rules, &key, offer_to(&customer.to_string(), 5)).expect("valid");
    }

    execute(&mut rules, &key, Command::Delete(pb::Delete::default())).expect("it exists");
    assert_eq!(rules.wait(SECOND).len(), 2);
    assert_eq!((rules.states().len(), rules.timers()), (0, 0));
}

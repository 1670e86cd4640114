//! Clients that create and change campaigns and their events. At the end the log must match the answers that they got
//! (INV-29 to INV-32 of `node/shop/README.md`).
use super::{
    history::{History, key_of},
    run::{AnsweredCommand, Run},
    tally::Event as TallyEvent,
};
use crate::driver::SeededRng;
use corduroy_log::Consistency;
use corduroy_runtime::{
    calls::{CommandError, Services},
    service::Contract as _,
};
use corduroy_shop::campaign::rules::Campaign;
use corduroy_shop_proto::campaign::{self as pb, Phase, command::Command, event::Event};
use prost::Message as _;
use std::sync::{Arc, Mutex, MutexGuard};

/// Clients only change the newest campaigns and events, this many, so that they often conflict.
const NEWEST: usize = 4;
/// Number of commands that are repeated at the end of a run.
const REPEATED: usize = 30;
/// Refusals that a client may get if its data is outdated.
const REFUSALS: [&str; 4] = ["precondition-failed", "unknown-campaign", "unknown-event", "rule-violated"];

/// All answers that the clients got.
#[derive(Default)]
pub(super) struct Campaigns(Mutex<ClientView>);

#[derive(Default)]
struct ClientView {
    asked: Vec<Arc<AnsweredCommand<Campaign>>>,
    /// Campaigns and events as last returned to any client, oldest first.
    entries: Vec<pb::Entry>,
    /// The latest log time that any client saw.
    now: u64,
}

impl Campaigns {
    fn known(&self) -> MutexGuard<'_, ClientView> {
        self.0.lock().expect("bookkeeping does not panic")
    }

    /// Runs a client, which creates and changes campaigns all the time.
    pub(super) async fn client(self: Arc<Self>, run: Arc<Run>, number: u64) {
        let mut draw = SeededRng::named(run.sim().initial_seed(), &format!("campaigns {number}"));
        let mut count = 0;
        while !run.is_over() {
            count += 1;
            // Every command sets a different name.
            let (key, command) = self.known().draw(&mut draw, format!("{number}.{count}"));
            self.ask(&run, key, command, run.node(draw.below(12))).await;
            run.sim().sleep(draw.millis(5..=30)).await;
        }
    }

    async fn ask(&self, run: &Run, key: String, command: Command, node: u64) {
        let id = run.shop.id();
        let command = pb::Command { command: Some(command), tenant: None };
        let answer = match run.track(run.shop.command_as::<Campaign>(id, &key, &command)).await {
            Ok(answered) => Ok(answered.value),
            Err(CommandError::Refused(refusal)) => Err(refusal.value.name().to_owned()),
            Err(CommandError::Mismatch) => {
                return run.fail(format_args!("{key}: a new idempotency key is treated as used"));
            }
            Err(_) => return run.record(TallyEvent::Unknown),
        };
        run.answered();
        if let Err(refusal) = &answer {
            run.check(REFUSALS.contains(&refusal.as_str()), || format!("{key}: {refusal} for {command:?}"));
            run.record(if refusal == "precondition-failed" {
                TallyEvent::VersionConflict
            } else {
                TallyEvent::Forbidden
            });
        }
        self.known().update(&key, &answer);
        if let Ok(pb::Reply { entry: Some(entry) }) = &answer {
            let seen = expected_version(&command).is_none_or(|seen| entry.version == seen + 1);
            run.check(seen, || {
                format!("{command:?} of {key} returned {entry:?}, which is not the next version (INV-32)")
            });
            check_read(run, node, entry).await;
        }
        self.known().asked.push(Arc::new(AnsweredCommand { id, key, command, answer }));
    }

    /// Repeats commands from all over the run.
    pub(super) async fn repeat(&self, run: &Run) {
        let asked = self.known().asked.clone();
        let step = (asked.len() / REPEATED).max(1);
        let other = pb::Command { command: Some(Command::Delete(pb::Delete::default())), tenant: None };
        for (turn, asked) in (0..).zip(asked.iter().step_by(step)) {
            run.repeat(run.node(turn), asked, &other).await;
        }
    }

    /// Checks that the log is a valid history, has every answered command and no refused one, and that every node has
    /// the resulting state.
    pub(super) async fn judge(&self, run: &Run) {
        let mut history = History::default();
        for record in run.records(Campaign::NAME, 0).await {
            let event = pb::Event::decode(record.value).ok().and_then(|event| event.event);
            let told = event.ok_or_else(|| "it cannot be decoded".to_owned()).and_then(|event| {
                run.record_many(TallyEvent::PhaseChanged, u64::from(is_phase_change(&event)));
                history.take(event, record.time.0)
            });
            if let Err(wrong) = told {
                return run.fail(format_args!("event {} of campaigns: {wrong}", record.offset));
            }
        }
        for asked in &self.known().asked {
            if let Err(wrong) = history.has(asked) {
                run.fail(format_args!("{:?} of {} was answered {:?}: {wrong}", asked.command, asked.key, asked.answer));
            }
        }
        let late = history.entries.iter().find(|(_, entry)| entry.phase() != Phase::Ended);
        run.check(late.is_none(), || format!("all dates are past, but the log has no end of {late:?} (INV-29)"));
        for node in run.nodes() {
            let mut entries = run.shop.aggregates::<Campaign>(node).await;
            // An event is also stored under its campaign, with a key that starts with `m/`.
            entries.retain(|key, _| !key.starts_with("m/"));
            run.check(entries == history.entries, || {
                format!("node {node} has {entries:?}, but the log says {:?}", history.entries)
            });
        }
    }
}

impl ClientView {
    /// Draws the next command, and its aggregate key.
    fn draw(&self, draw: &mut SeededRng, name: String) -> (String, Command) {
        let newest: Vec<&pb::Entry> = self.entries.iter().rev().take(NEWEST).collect();
        let what = if newest.is_empty() { 0 } else { draw.below(12) };
        if what < 2 {
            let start = self.now + draw.below(1_000_000);
            let end = start + draw.within(100_000..=2_000_000);
            return ("new".into(), Command::Create(pb::Create { name, start, end, ..pb::Create::default() }));
        }
        let entry = draw.pick(&newest);
        let condition = Some(pb::Condition { any: false, versions: vec![entry.version] });
        let command = match what {
            2..5 => {
                // An event within the dates of its campaign, as last seen.
                let campaign = entry.campaign.or(Some(entry.id));
                let part = (entry.end - entry.start) / 4;
                let start = entry.start + part;
                let end = entry.end - part;
                return ("new".into(), Command::Create(pb::Create { name, start, end, campaign, tenant: None }));
            }
            5 => Command::Delete(pb::Delete { condition }),
            6..9 => {
                let end = Some(entry.end + draw.below(500_000));
                Command::Patch(pb::Change { condition, name: Some(name), end, ..pb::Change::default() })
            }
            _ => Command::Replace(pb::Change { condition, name: Some(name), ..pb::Change::default() }),
        };
        (key_of(entry), command)
    }

    fn update(&mut self, key: &str, answer: &Result<pb::Reply, String>) {
        let known = self.entries.iter().position(|entry| key_of(entry) == key);
        match answer {
            Ok(pb::Reply { entry: Some(entry) }) => {
                self.now = self.now.max(entry.created);
                match known {
                    // Another client may have got a newer version.
                    Some(at) if self.entries[at].version > entry.version => {}
                    Some(at) => self.entries[at] = entry.clone(),
                    None => self.entries.push(entry.clone()),
                }
            }
            // The entry is gone or has changed. Clients with outdated data create something new.
            Ok(_) | Err(_) => {
                if let Some(at) = known {
                    self.entries.remove(at);
                }
            }
        }
    }
}

/// The version that a command expects.
fn expected_version(command: &pb::Command) -> Option<u64> {
    match command.command.as_ref()? {
        Command::Patch(change) | Command::Replace(change) => change.condition.as_ref()?.versions.first().copied(),
        _ => None,
    }
}

fn is_phase_change(event: &Event) -> bool {
    matches!(event, Event::CampaignStarted(_) | Event::CampaignEnded(_) | Event::EventStarted(_) | Event::EventEnded(_))
}

/// Checks that any node returns the answered version or a later one.
async fn check_read(run: &Run, node: u64, entry: &pb::Entry) {
    let key = key_of(entry);
    let found = run
        .shop
        .on(node, async move |services: Services| services.get::<Campaign>(&key, Consistency::Linearizable).await.ok());
    let Some(Some(found)) = found.await else { return };
    let is_older = found.value.as_ref().is_some_and(|found| found.version < entry.version);
    run.check(!is_older, || format!("node {node} returns {:?} after {entry:?} was answered (INV-32)", found.value));
    run.record(TallyEvent::Read);
}

//! Checks webhook deliveries with the log of subscriptions: each event is settled once, as delivered or as a dead
//! letter (INV-35 to INV-37 of `node/shop/README.md`), and the receivers must have answered accordingly.
use super::{
    receivers::{DEAF, RETRY, Receivers, STRICT, letters},
    run::Run,
    tally::Event as TallyEvent,
};
use corduroy_log::Record;
use corduroy_runtime::service::Contract as _;
use corduroy_shop::campaign::rules::Campaign;
use corduroy_shop_proto::campaign;
use corduroy_webhooks::{
    proto::{self as pb, Call, Outcome, event::Event, state::State},
    rules::{Webhook, id_of, subscription_of},
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

/// A receiver, and the id of an event that it subscribed to.
type Delivery = (String, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryState {
    Delivered,
    /// The call failed, or waits for an earlier one.
    Waiting,
    Dead,
}

/// The state of all deliveries, rebuilt from the log of subscriptions.
#[derive(Default)]
struct Deliveries {
    wanted: BTreeSet<Delivery>,
    states: BTreeMap<Delivery, DeliveryState>,
    /// Next offset to read, by receiver, topic and partition.
    cursors: BTreeMap<(String, String, u32), u64>,
    /// Deliveries of the last report that were not queued since.
    reported: BTreeSet<Delivery>,
    groups: BTreeMap<String, VecDeque<Call>>,
    failed: BTreeMap<Delivery, usize>,
}

/// Waits until every event is settled, and compares this with the answers of the receivers.
pub(super) async fn judge(run: &Run, receivers: &Receivers) {
    let mut delivered = 0;
    let mut progressed = run.sim().elapsed();
    let deliveries = loop {
        receivers.repair_and_redrive(run).await;
        run.sim().sleep(Duration::from_secs(2)).await;
        let deliveries = match Deliveries::read(run).await {
            Ok(deliveries) => deliveries,
            Err(wrong) => return run.fail(wrong),
        };
        let Some(open) = deliveries.open() else { break deliveries };
        // One receiver pauses every fifty events until the next round, so a long backlog takes many rounds.
        let now_delivered = deliveries.of(DeliveryState::Delivered).count();
        if now_delivered > delivered {
            (delivered, progressed) = (now_delivered, run.sim().elapsed());
        }
        if run.sim().elapsed() > progressed + Duration::from_secs(60) {
            return run.fail(format_args!("{open} (INV-35)"));
        }
    };
    if let Err(wrong) = deliveries.judge_calls(run, receivers) {
        run.fail(wrong);
    }
    let order = run.records(Campaign::NAME, 0).await;
    if let Err(wrong) = judge_order(&order, receivers) {
        run.fail(wrong);
    }
    deliveries.judge_letters(run).await;
    deliveries.judge_counters(run).await;
}

impl Deliveries {
    async fn read(run: &Run) -> Result<Self, String> {
        let mut deliveries = Deliveries::default();
        for record in run.records(Webhook::NAME, 0).await {
            let event = pb::Event::decode(record.value).ok().and_then(|event| event.event);
            let key = record.key.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
            let deliveries = match event {
                Some(Event::SubscriptionCreated(subscription)) => deliveries.subscribe(run, &subscription).await,
                Some(event) => deliveries.take(&key, event),
                None => Err("it cannot be decoded".into()),
            };
            deliveries.map_err(|wrong| format!("event {} of webhooks, {key}: {wrong}", record.offset))?;
        }
        Ok(deliveries)
    }

    /// Adds all events that are in the subscribed topics by now and match the subscription.
    async fn subscribe(&mut self, run: &Run, subscription: &pb::Subscription) -> Result<(), String> {
        for cursor in &subscription.cursors {
            let (topic, partition) = (&cursor.topic, cursor.partition);
            for record in run.records(topic, partition).await {
                let call = Call { topic: topic.clone(), partition, offset: record.offset, ..Call::default() };
                if subscription.types.is_empty() || is_creation(&record) {
                    self.wanted.insert((subscription.id.clone(), id_of(&call)));
                }
            }
            self.cursors.insert((subscription.id.clone(), topic.clone(), partition), cursor.offset);
        }
        Ok(())
    }

    fn take(&mut self, key: &str, event: Event) -> Result<(), String> {
        let receiver = subscription_of(key).to_owned();
        match event {
            Event::Reported(report) => {
                self.reported.clear();
                report.ranges.iter().try_for_each(|range| self.report(&receiver, range))?;
            }
            Event::CallsQueued(queued) => {
                for call in queued.calls {
                    let wanted = (receiver.clone(), id_of(&call));
                    if !self.reported.remove(&wanted) {
                        return Err(format!("{wanted:?} is queued, but was settled before"));
                    }
                    self.states.insert(wanted, DeliveryState::Waiting);
                    self.groups.entry(key.into()).or_default().push_back(call);
                }
            }
            Event::CallFailed(_) => {
                let first = self.groups.get(key).and_then(VecDeque::front).ok_or("the queue is empty")?;
                let failed = self.failed.entry((receiver, id_of(first))).or_default();
                *failed += 1;
                if *failed > RETRY.len() {
                    return Err(format!("{} has failed {failed} times, but is retried again (INV-36)", id_of(first)));
                }
            }
            Event::CallDelivered(_) => self.settle(receiver, key, DeliveryState::Delivered)?,
            Event::CallGivenUp(_) => self.settle(receiver, key, DeliveryState::Dead)?,
            Event::CallRedriven(redriven) => {
                let call = redriven.call.unwrap_or_default();
                let before = self.states.insert((receiver, id_of(&call)), DeliveryState::Waiting);
                if before != Some(DeliveryState::Dead) {
                    return Err(format!("{call:?} is redriven, but was {before:?}"));
                }
                self.groups.entry(key.into()).or_default().push_front(call);
            }
            _ => {}
        }
        Ok(())
    }

    /// Marks all matching events of a range as waiting. The next events must queue them.
    fn report(&mut self, receiver: &str, range: &pb::Range) -> Result<(), String> {
        let pb::Range { topic, partition, from, to } = range;
        let read = self.cursors.insert((receiver.into(), topic.clone(), *partition), *to);
        if read != Some(*from) {
            return Err(format!("{range:?} is reported, but the topic was read up to {read:?}"));
        }
        for offset in *from..*to {
            let call = Call { topic: topic.clone(), partition: *partition, offset, ..Call::default() };
            let wanted = (receiver.to_owned(), id_of(&call));
            if self.wanted.contains(&wanted) {
                self.states.insert(wanted.clone(), DeliveryState::Waiting);
                self.reported.insert(wanted);
            }
        }
        Ok(())
    }

    fn settle(&mut self, receiver: String, key: &str, state: DeliveryState) -> Result<(), String> {
        let first = self.groups.get_mut(key).and_then(VecDeque::pop_front).ok_or("the queue is empty")?;
        let wanted = (receiver, id_of(&first));
        let failed = self.failed.get(&wanted).copied().unwrap_or_default();
        if state == DeliveryState::Dead && failed < RETRY.len() {
            return Err(format!("{wanted:?} became a dead letter after {failed} failures (INV-36)"));
        }
        self.states.insert(wanted, state);
        Ok(())
    }

    /// Returns a delivery that is not settled yet.
    fn open(&self) -> Option<String> {
        let is_open = |wanted: &&Delivery| match self.states.get(wanted) {
            Some(DeliveryState::Delivered) => false,
            Some(DeliveryState::Dead) => wanted.0 != DEAF,
            Some(DeliveryState::Waiting) | None => true,
        };
        let open = self.wanted.iter().find(is_open)?;
        Some(format!("{open:?} was never delivered: {:?}", self.states.get(open)))
    }

    fn of(&self, state: DeliveryState) -> impl Iterator<Item = &Delivery> {
        self.states.iter().filter(move |(_, is)| **is == state).map(|(wanted, _)| wanted)
    }

    /// Checks that delivered events were accepted, and that dead letters were refused often enough.
    fn judge_calls(&self, run: &Run, receivers: &Receivers) -> Result<(), String> {
        let mut taken = BTreeSet::new();
        let mut refused = BTreeMap::<Delivery, usize>::new();
        for (receiver, id, outcome) in &receivers.received().calls {
            let wanted = (receiver.clone(), id.clone());
            match outcome {
                Outcome::Skipped | Outcome::Lost => unreachable!("no receiver answers this"),
                Outcome::Delivered => {
                    run.record(if taken.insert(wanted) {
                        TallyEvent::WebhookDelivered
                    } else {
                        TallyEvent::WebhookRepeated
                    });
                }
                Outcome::Gone => run.record(TallyEvent::ReceiverGone),
                Outcome::Failed | Outcome::Expired => {
                    *refused.entry(wanted).or_default() += 1;
                    run.record(TallyEvent::WebhookFailed);
                }
            }
        }
        let unaccepted = self.of(DeliveryState::Delivered).find(|wanted| !taken.contains(*wanted));
        let unaccepted =
            unaccepted.map(|wanted| format!("{wanted:?} counts as delivered, but was never accepted (INV-35)"));
        let too_early =
            self.of(DeliveryState::Dead).find(|wanted| refused.get(*wanted).is_none_or(|times| *times <= RETRY.len()));
        let too_early =
            too_early.map(|wanted| format!("{wanted:?} became a dead letter after {:?} calls", refused.get(wanted)));
        unaccepted.or(too_early).map_or(Ok(()), Err)
    }

    /// Checks that each event that was given up has one dead letter.
    async fn judge_letters(&self, run: &Run) {
        let of = |letter: corduroy_proto::runtime::DeadLetter| {
            let input = letter.input.unwrap_or_default();
            let source = input.source.unwrap_or_default();
            let call =
                Call { topic: source.topic, partition: source.partition, offset: source.offset, ..Call::default() };
            (subscription_of(&input.key).to_owned(), id_of(&call))
        };
        let mut letters: Vec<Delivery> = letters(run).await.into_iter().map(of).collect();
        letters.sort();
        run.check(letters.iter().eq(self.of(DeliveryState::Dead)), || {
            format!(
                "the events given up are {:?}, but the dead letters are {letters:?} (INV-35)",
                self.of(DeliveryState::Dead).collect::<Vec<_>>()
            )
        });
        run.record_many(TallyEvent::Undeliverable, letters.len() as u64);
    }

    /// Checks the number of deliveries that each subscription reports.
    async fn judge_counters(&self, run: &Run) {
        for (id, state) in run.shop.aggregates::<Webhook>(run.node(0)).await {
            let Some(State::Subscription(subscription)) = state.state else { continue };
            let delivered = self.of(DeliveryState::Delivered).filter(|(receiver, _)| *receiver == id).count() as u64;
            run.check(subscription.delivered == delivered, || {
                format!("{delivered} events were delivered to {id}, but its counter is {}", subscription.delivered)
            });
        }
    }
}

fn is_creation(record: &Record) -> bool {
    let event = campaign::Event::decode(record.value.clone()).ok().and_then(|event| event.event);
    matches!(event, Some(campaign::event::Event::CampaignCreated(_)))
}

/// Checks that an ordered receiver accepts an event before it gets the next one with the same key (INV-37).
fn judge_order(campaigns: &[Record], receivers: &Receivers) -> Result<(), String> {
    let mut of_key = BTreeMap::<_, Vec<String>>::new();
    let mut earlier = BTreeMap::new();
    for record in campaigns {
        let call = Call { topic: Campaign::NAME.into(), offset: record.offset, ..Call::default() };
        let before = of_key.entry(&record.key).or_default();
        earlier.insert(id_of(&call), before.last().cloned());
        before.push(id_of(&call));
    }
    let mut taken = BTreeSet::new();
    for (_, id, outcome) in receivers.received().calls.iter().filter(|(receiver, ..)| receiver == STRICT) {
        if let Some(Some(before)) = earlier.get(id)
            && !taken.contains(before)
        {
            return Err(format!("{STRICT} was called for {id} before it accepted {before} (INV-37)"));
        }
        if *outcome == Outcome::Delivered {
            taken.insert(id);
        }
    }
    Ok(())
}

//! Webhook receivers: one fails sometimes, one wants events in order, one always fails, and one pauses sometimes.
//!
//! Their records are outside of the simulated machines, so no fault affects them.
use super::{run::Run, tally::Event};
use corduroy_log::world;
use corduroy_proto::runtime::{DeadLetter, query_call};
use corduroy_runtime::{
    Registry,
    calls::{CommandOptions, Services},
    service::{Consistency, Contract as _},
};
use corduroy_shop::{campaign::rules::Campaign, order::rules::Order};
use corduroy_webhooks::{
    proto::{self as pb, Cursor, Outcome, Status, command::Command},
    rules::{Webhook, subscription_of},
    testing::{Transport, WebhookRequest, WebhookResponse},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MS: Duration = Duration::from_millis(1);
/// Delay before each retry. After the last one the event becomes a dead letter.
pub(super) const RETRY: [Duration; 5] = [
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_millis(400),
];

/// Wants events with the same key in order. It refuses some events until it is repaired, and the events behind them
/// must wait.
pub(super) const STRICT: &str = "strict";
/// Refuses every event. It subscribed only to created campaigns.
pub(super) const DEAF: &str = "deaf";
/// Answers sometimes that it is gone, which pauses its subscription.
const LEAVING: &str = "leaving";
/// Fails sometimes. It also gets events of orders.
const MOODY: &str = "moody";

/// The receivers, and the calls they got.
#[derive(Default)]
pub(super) struct Receivers(Mutex<ReceivedCalls>);

#[derive(Default)]
pub(super) struct ReceivedCalls {
    /// Receiver, event id and answer of each call, in order.
    pub calls: Vec<(String, String, Outcome)>,
    /// Number of calls, by receiver and event id.
    times: BTreeMap<(String, String), u32>,
    /// Whether `STRICT` accepts all events now.
    repaired: bool,
}

/// Adds the services for campaigns and webhooks.
pub(super) fn services(node: Registry, receivers: &Arc<Receivers>) -> Registry {
    corduroy_webhooks::testing::call_webhooks(node, receivers.webhook_sender())
        .service(Campaign)
        .service(Webhook::new(RETRY.into()))
}

impl Receivers {
    pub(super) fn received(&self) -> MutexGuard<'_, ReceivedCalls> {
        self.0.lock().expect("bookkeeping does not panic")
    }

    /// Subscribes all receivers to campaigns, and one also to orders if there are any.
    pub(super) async fn subscribe(self: &Arc<Self>, run: &Run, has_orders: bool) -> Result<(), String> {
        for name in [MOODY, STRICT, DEAF, LEAVING] {
            let mut partitions = vec![(Campaign::NAME, 0)];
            if name == MOODY && has_orders {
                partitions.extend([(Order::NAME, 0), (Order::NAME, 1)]);
            }
            let cursor =
                |(topic, partition): (&str, u32)| Cursor { topic: topic.into(), partition, ..Cursor::default() };
            let wanted = pb::Subscription {
                cursors: partitions.into_iter().map(cursor).collect(),
                url: name.into(),
                types: if name == DEAF { vec!["CampaignCreated".into()] } else { Vec::new() },
                ordered: name == STRICT,
                ..pb::Subscription::default()
            };
            let wanted = pb::Command { command: Some(Command::Create(wanted)) };
            let made = run.shop.command::<Webhook>(name, &wanted).await;
            made.map_err(|error| format!("{name} cannot subscribe: {error}"))?;
        }
        Ok(())
    }

    fn webhook_sender(self: &Arc<Self>) -> Transport {
        let receivers = self.clone();
        Arc::new(move |request| {
            let receivers = receivers.clone();
            Box::pin(async move {
                let slow = xxh3_64_with_seed(request.id.as_bytes(), 1).is_multiple_of(40);
                world::sleep(if slow { 100 * MS } else { MS }).await;
                let response = receivers.answer(request);
                // The caller may have died before it gets the answer.
                world::sleep(MS).await;
                response
            })
        })
    }

    fn answer(&self, WebhookRequest { url, id, .. }: WebhookRequest) -> WebhookResponse {
        let mut received = self.received();
        let repaired = received.repaired;
        let times = received.times.entry((url.clone(), id.clone())).or_default();
        *times += 1;
        let event = xxh3_64_with_seed(id.as_bytes(), 0);
        let call = xxh3_64_with_seed(id.as_bytes(), u64::from(*times));
        let (outcome, retry_after) = match url.as_str() {
            DEAF => (Outcome::Failed, Duration::ZERO),
            MOODY if call.is_multiple_of(4) => (Outcome::Failed, (call % 3) as u32 * 100 * MS),
            STRICT if event.is_multiple_of(30) && !repaired => (Outcome::Failed, Duration::ZERO),
            STRICT if event.is_multiple_of(6) && *times < 3 => (Outcome::Failed, Duration::ZERO),
            LEAVING if event.is_multiple_of(50) && *times < 2 => (Outcome::Gone, Duration::ZERO),
            _ => (Outcome::Delivered, Duration::ZERO),
        };
        received.calls.push((url, id, outcome));
        WebhookResponse { outcome, result: outcome.as_str_name().into(), retry_after }
    }

    /// Runs an operator, which resumes the paused subscription all the time.
    pub(super) async fn operator(self: Arc<Self>, run: Arc<Run>) {
        while !run.is_over() {
            run.sim().sleep(300 * MS).await;
            resume(&run).await;
        }
    }

    /// Repairs `STRICT`, resumes the paused subscription, and redrives the dead letters of all receivers but `DEAF`.
    pub(super) async fn repair_and_redrive(&self, run: &Run) {
        self.received().repaired = true;
        resume(run).await;
        for letter in letters(run).await {
            if subscription_of(&letter.input.unwrap_or_default().key) == DEAF {
                continue;
            }
            let id = run.shop.id();
            let redriven = run.shop.on(run.node(0), async move |services: Services| {
                services.redrive(Webhook::NAME, 0, letter.id, &CommandOptions::new(id)).await.is_ok()
            });
            run.record_many(Event::Redriven, u64::from(redriven.await == Some(true)));
        }
    }
}

async fn resume(run: &Run) {
    let change = pb::Change { status: Some(Status::Active.into()), ..pb::Change::default() };
    let resumed = run.shop.command::<Webhook>(LEAVING, &pb::Command { command: Some(Command::Change(change)) }).await;
    if resumed.is_err() {
        run.record(Event::Unknown);
    }
}

/// All dead letters of webhooks.
pub(super) async fn letters(run: &Run) -> Vec<DeadLetter> {
    let found = run.shop.on(run.node(0), async |services: Services| {
        let what = query_call::What::Letters(true);
        services.query(Webhook::NAME, 0, what, Consistency::Linearizable).await.ok()
    });
    found.await.flatten().map(|found| found.value.letters).unwrap_or_default()
}

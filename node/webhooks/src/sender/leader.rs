//! Runs a sender for each subscription, while this node leads the partition of webhooks.
use super::{
    Transport, state,
    subscription_sender::{SenderContext, SubscriptionSender},
};
use crate::{
    BodyFormat,
    rules::{Webhook, subscription_of},
};
use corduroy_log::{Log, LogError, Partition, Term, world::World};
use corduroy_node::{LeaderClock, client::Services, service::Service as _, streams};
use futures::{StreamExt as _, future, stream::FuturesUnordered};
use openraft_rt::Select3;
use std::{collections::BTreeMap, pin::pin, sync::Mutex, time::Duration};
use tokio::sync::watch;

/// How often leadership is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Name of the loop of this module. The loop of a subscription has the same name, followed by its id.
const LOOP_NAME: &str = "webhook/0 calls";

/// Makes the calls of all subscriptions while this node leads their partition. Never ends.
pub(crate) async fn send_while_leader<W: World>(services: Services<W>, transport: Transport, formats: Vec<BodyFormat>) {
    loop {
        W::sleep(POLL_INTERVAL).await;
        let Ok(log) = services.log() else { continue };
        let Ok(partition) = log.partition(Webhook::NAME, 0) else { continue };
        let Some(term) = partition.await_leadership().await else { continue };
        tracing::debug!(term, "sending webhooks");
        let send_in_term = || send_in_term(&services, log, &partition, term, &transport, &formats);
        let why = match services.loops().supervise(LOOP_NAME, send_in_term).await {
            Ok(()) => "this node is not the leader any more".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::debug!(term, why, "stopped sending webhooks");
    }
}

/// Runs until this node loses leadership. This also drops the calls in flight: the next leader repeats calls that were
/// not reported.
async fn send_in_term<W: World>(
    services: &Services<W>,
    log: &Log<W>,
    partition: &Partition<W>,
    term: Term,
    transport: &Transport,
    formats: &[BodyFormat],
) -> Result<(), LogError> {
    let reporter = services.loops().register(LOOP_NAME.into(), false);
    // Follow changes before the state is read, so that none is missed.
    let mut changes =
        streams::follow_partition(log, Webhook::NAME, 0, partition.applied_offset(), streams::OnTrim::Fail)?;
    let found = state::subscriptions(services).await?;
    let context =
        SenderContext { services, log, transport, formats, time: Mutex::new(LeaderClock::new(log, found.time)) };
    let mut senders = FuturesUnordered::new();
    let mut running: BTreeMap<String, watch::Sender<()>> = BTreeMap::new();
    for id in found.value.into_iter().map(|subscription| subscription.id) {
        let (changes, changed) = watch::channel(());
        senders.push(run_sender(&context, id.clone(), changed));
        running.insert(id, changes);
    }
    while partition.leader_term() == Some(term) {
        reporter.report(true, format!("for {} subscriptions", running.len()));
        let ended = async {
            match senders.next().await {
                Some(ended) => ended,
                None => future::pending().await,
            }
        };
        let sleep = W::sleep(POLL_INTERVAL);
        let event = W::select3(pin!(changes.next()), pin!(ended), pin!(sleep)).await;
        match event {
            Select3::First(Some(change)) => {
                let key = change?.1.key.unwrap_or_default();
                let id = subscription_of(std::str::from_utf8(&key).unwrap_or_default());
                match running.get(id) {
                    Some(changes) => changes.send_replace(()),
                    None => {
                        let (changes, changed) = watch::channel(());
                        senders.push(run_sender(&context, id.to_owned(), changed));
                        running.insert(id.to_owned(), changes);
                    }
                }
            }
            Select3::First(None) => {
                return Err(LogError::Unavailable("the log of webhook/0 has ended on this node".into()));
            }
            // The sender has nothing to do, unless its subscription has changed since it looked.
            Select3::Second((id, changed)) => match changed.has_changed() {
                Ok(true) => senders.push(run_sender(&context, id, changed)),
                Ok(false) | Err(_) => drop(running.remove(&id)),
            },
            Select3::Third(()) => {}
        }
    }
    Ok(())
}

/// Runs the sender of a subscription until it has nothing to do. Restarts it if it panics, without delaying others.
async fn run_sender<W: World>(
    context: &SenderContext<'_, W>,
    id: String,
    changed: watch::Receiver<()>,
) -> (String, watch::Receiver<()>) {
    let loops = context.services.loops();
    let name = format!("{LOOP_NAME} {id}");
    let run = || SubscriptionSender::new(context, &id, loops.register(name.clone(), true)).run(changed.clone());
    let changed = loops.supervise(&name, run).await;
    (id, changed)
}

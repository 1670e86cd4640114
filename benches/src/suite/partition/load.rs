//! The load: appends at a fixed rate, without waiting for responses.
use super::ledger::{Ledger, Outcome};
use crate::suite::{
    cluster::Cluster,
    pace::{Pace, ScheduledRequest},
    targets::Target,
    values::value_of,
};
use corduroy::cli::Failure;
use corduroy_client::{Client, Error, NewRecord};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
};

/// Maximum number of requests in flight, over all targets. At usual rates it is not reached, even if no request is
/// answered until its timeout.
const IN_FLIGHT: usize = 60_000;

/// Rate and size of the load.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadOptions {
    /// Records per second, over all targets.
    pub(super) rate: u32,
    /// Records per request.
    pub(super) batch: u32,
    /// Size of a record's value.
    pub(super) record_bytes: u32,
}

/// A running load. Dropping it aborts the load.
pub(super) struct Load {
    ledger: Arc<Ledger>,
    stop: Arc<AtomicBool>,
    /// The task that runs [`dispatch`].
    dispatcher: JoinSet<()>,
}

/// Sends the requests.
struct Sender {
    /// The targets with their clients. Each has its own connections, so that a blocked one does not delay the others.
    targets: Vec<(Target, Client)>,
    options: LoadOptions,
    ledger: Arc<Ledger>,
    room: Arc<Semaphore>,
}

impl Load {
    pub(super) async fn start(cluster: &Cluster, targets: &[Target], options: LoadOptions) -> Result<Self, Failure> {
        let mut clients = Vec::new();
        for target in targets {
            clients.push((target.clone(), cluster.client(8 << 20).await?));
        }
        let ledger = Arc::new(Ledger::new(u32::try_from(targets.len()).expect("made from a u32"), options.batch));
        let room = Arc::new(Semaphore::new(IN_FLIGHT));
        let sender = Arc::new(Sender { targets: clients, options, ledger: ledger.clone(), room });
        let stop = Arc::new(AtomicBool::new(false));
        let pace = Pace { begin: Instant::now(), per_second: f64::from(options.rate) / f64::from(options.batch) };
        let stopped = stop.clone();
        let requests = pace.start(move |_| !stopped.load(Ordering::Relaxed));
        let mut dispatcher = JoinSet::new();
        dispatcher.spawn(dispatch(requests, sender));
        Ok(Load { ledger, stop, dispatcher })
    }

    /// Stops the load, and waits until all requests are answered.
    pub(super) async fn stop(mut self) -> Result<Arc<Ledger>, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        match self.dispatcher.join_next().await {
            Some(Err(error)) => Err(Failure::refused(format!("the load failed: {error}"))),
            _ => Ok(self.ledger),
        }
    }
}

/// Sends each request at its scheduled time, and adds it to the ledger. Ends when all are answered.
async fn dispatch(mut requests: mpsc::Receiver<ScheduledRequest>, sender: Arc<Sender>) {
    let mut pending = JoinSet::new();
    while let Some(next) = requests.recv().await {
        let (number, target, first) = sender.ledger.begin(next.at);
        match sender.room.clone().try_acquire_owned() {
            Ok(room) => drop(pending.spawn(sender.clone().send(number, target, first, room))),
            Err(_) => sender.ledger.settle(number, Outcome::Withheld),
        }
        while pending.try_join_next().is_some() {}
    }
    while pending.join_next().await.is_some() {}
}

impl Sender {
    async fn send(self: Arc<Self>, number: u64, target: u32, first: u64, _room: OwnedSemaphorePermit) {
        let (Target { topic, partition, .. }, client) = &self.targets[target as usize];
        let LoadOptions { batch, record_bytes, .. } = self.options;
        let records =
            (first..first + u64::from(batch)).map(|number| NewRecord::new(value_of(target, number, record_bytes)));
        let outcome = match client.append(topic, Some(*partition), records.collect()).await {
            Ok(appended) => Outcome::Acked(appended.first_offset),
            Err(Error::UnknownOutcome(_)) => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        self.ledger.settle(number, outcome);
    }
}

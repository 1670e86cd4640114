//! State shared by all parts of a run: the cluster, the counters, and the first violation.
use super::tally::{Event, Tally};
use corduroy_log::{Consistency, Halt, LogError, NodeId, Record, testing::Sim};
use corduroy_runtime::{
    calls::{CommandAnswer, CommandError, CommandOptions, Services},
    service::{CommandId, Service},
    testing::SimServices,
};
use std::{
    fmt::Display,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

/// A run, shared by all of its tasks.
pub(super) struct Run {
    pub shop: SimServices,
    state: Mutex<RunState>,
}

/// A command and its answer.
pub(super) struct AnsweredCommand<S: Service> {
    pub id: CommandId,
    pub key: String,
    pub command: S::Command,
    /// `Err`: the name of the refusal.
    pub answer: Result<S::Reply, String>,
}

#[derive(Default)]
struct RunState {
    tally: Tally,
    broken: Option<String>,
    /// Whether clients must stop.
    over: bool,
    /// Number of commands without an answer.
    open: u64,
    /// Times at which commands were answered.
    answered: Vec<Duration>,
}

impl Run {
    pub(super) fn new(shop: SimServices) -> Self {
        Run { shop, state: Mutex::default() }
    }

    pub(super) fn sim(&self) -> &Sim {
        self.shop.logs().sim()
    }

    /// The nodes that belong to the cluster, running or not.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let has_left = |node: &NodeId| matches!(self.sim().halted(*node), Some(Halt::Removed(_)));
        self.shop.logs().nodes().into_iter().filter(|node| !has_left(node)).collect()
    }

    /// One of the nodes that belong to the cluster. Each has its turn.
    pub(super) fn node(&self, turn: u64) -> NodeId {
        let nodes = self.nodes();
        nodes[(turn % nodes.len() as u64) as usize]
    }

    fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().expect("bookkeeping does not panic")
    }

    pub(super) fn record(&self, event: Event) {
        self.state().tally.record(event, 1);
    }

    pub(super) fn record_many(&self, event: Event, times: u64) {
        self.state().tally.record(event, times);
    }

    pub(super) fn tally(&self) -> Tally {
        self.state().tally.clone()
    }

    /// Records a violation. The first one fails the run.
    pub(super) fn fail(&self, what: impl Display) {
        let what = what.to_string();
        self.sim().trace(format_args!("violation: {what}"));
        self.state().broken.get_or_insert(what);
    }

    /// Records a violation unless `holds`.
    pub(super) fn check(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.fail(what());
        }
    }

    /// Returns the first violation, if any. Every halted node is one, because no fault here may halt a node. Only a
    /// removed node must.
    pub(super) fn result(&self) -> Result<(), String> {
        halted(self.sim()).or_else(|| self.state().broken.clone()).map_or(Ok(()), Err)
    }

    /// Stops the clients.
    pub(super) fn end(&self) {
        self.state().over = true;
    }

    /// Whether clients must stop.
    pub(super) fn is_over(&self) -> bool {
        self.state().over
    }

    /// Sends a command to one node, without retries. Returns `None` if the node died meanwhile.
    pub(super) async fn send<S: Service>(
        &self,
        node: NodeId,
        id: CommandId,
        key: &str,
        command: &S::Command,
    ) -> Option<Result<CommandAnswer<S::Reply>, CommandError>> {
        let options =
            CommandOptions { is_client_key: true, timeout: Duration::from_secs(20), ..CommandOptions::new(id) };
        let key = key.to_owned();
        let command = command.clone();
        let ask = async move |services: Services| services.command::<S>(&key, &command, &options).await;
        self.shop.on(node, ask).await
    }

    /// Repeats a command, which must get the same answer from any node. Then sends `other` with the same idempotency
    /// key, which must be refused.
    pub(super) async fn repeat<S: Service<Reply: PartialEq>>(
        &self,
        node: NodeId,
        asked: &AnsweredCommand<S>,
        other: &S::Command,
    ) {
        let AnsweredCommand { id, key, command, answer } = asked;
        let now = match self.send::<S>(node, *id, key, command).await {
            Some(Ok(now)) => Some((Ok(now.value), now.replayed)),
            Some(Err(CommandError::Refused(now))) => Some((Err(now.value.name().to_owned()), now.replayed)),
            Some(Err(CommandError::Mismatch)) => {
                self.fail(format_args!("{key}: a repeated command is refused as a different one"));
                None
            }
            Some(Err(_)) | None => None,
        };
        if let Some((now, replayed)) = now {
            self.check(replayed && now == *answer, || {
                let when = if replayed { "now" } else { "executed again, and" };
                format!("{key}: a command that was answered {answer:?} is {when} answered {now:?}")
            });
            self.record(Event::Repeated);
        }
        match self.send::<S>(node, *id, key, other).await {
            Some(Err(CommandError::Mismatch)) => self.record(Event::KeyReuseRefused),
            Some(Ok(_) | Err(CommandError::Refused(_))) => {
                self.fail(format_args!("{key}: another command with a used idempotency key is not refused"));
            }
            Some(Err(_)) | None => {}
        }
    }

    /// Reads the whole log of a partition at its leader.
    pub(super) async fn records(&self, topic: &str, partition: u32) -> Vec<Record> {
        let node = self.shop.logs().await_leader(topic, partition).await;
        let name = topic.to_owned();
        let read = self.shop.logs().on(node, async move |log| {
            let partition = log.partition(&name, partition)?;
            let mut records = Vec::new();
            loop {
                let page = partition.read(records.len() as u64, 1 << 20, 10_000, Consistency::Stale).await?;
                if page.records.is_empty() {
                    return Ok::<_, LogError>(records);
                }
                records.extend(page.records);
            }
        });
        match read.await {
            Ok(Ok(records)) => records,
            failed => {
                self.fail(format_args!("cannot read {topic}/{partition} on node {node}: {failed:?}"));
                Vec::new()
            }
        }
    }

    /// Counts a command as in flight until it is answered.
    pub(super) async fn track<T>(&self, asking: impl Future<Output = T>) -> T {
        self.state().open += 1;
        let answer = asking.await;
        self.state().open -= 1;
        answer
    }

    /// Number of commands in flight.
    pub(super) fn in_flight(&self) -> u64 {
        self.state().open
    }

    /// Counts an answer, including a refusal.
    pub(super) fn answered(&self) {
        let now = self.sim().elapsed();
        let mut state = self.state();
        state.answered.push(now);
        state.tally.record(Event::Answered, 1);
    }

    /// Number of answers between two times.
    pub(super) fn answered_within(&self, from: Duration, to: Duration) -> usize {
        self.state().answered.iter().filter(|at| (from..to).contains(*at)).count()
    }
}

/// Returns a node that has halted or has stopped a service, with the reason. A removed node does not count.
pub(super) fn halted(sim: &Sim) -> Option<String> {
    super::faults::MACHINES.into_iter().find_map(|node| match sim.halted(node) {
        Some(Halt::Removed(_)) => None,
        Some(halt) => Some(format!("node {node} halts: {halt}")),
        None => Some(format!("node {node} stops a service: {}", sim.stopped_service(node)?)),
    })
}

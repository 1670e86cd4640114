//! The *plan* of a simulation run, drawn from its seed: the actions of clients, and the faults. Each has a fixed time, so that
//! removing one, to shrink a failing run, does not move the others.
use super::Script;
use crate::{
    Registry,
    engine::calls::CommandError,
    service::{CommandId, Service, Storable, checked},
    testing::{
        SimServices,
        driver::SeededRng,
        faults::{Fault, FaultKind},
    },
};
use corduroy_log::{Header, NewRecord, NodeId};
use futures::future::LocalBoxFuture;
use std::{cell::RefCell, fmt, ops::RangeInclusive, rc::Rc, time::Duration};

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];
/// A longer wait is skipped instead of simulated.
const LONGEST_SLEEP: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Plan {
    pub seed: u64,
    pub setup: Vec<(Duration, Action)>,
    /// Actions and faults are sorted by their times. These do not count the time that is skipped.
    pub actions: Vec<(Duration, Action)>,
    pub faults: Vec<(Duration, Disturbance)>,
}

#[derive(Clone)]
pub(super) enum Action {
    Send(SentCommand, Rc<SendCommand>),
    Append(String, NewRecord),
    Skip(Duration),
}

type SendCommand = dyn Fn(SimServices, CommandId) -> LocalBoxFuture<'static, Result<(), CommandError>>;

#[derive(Clone)]
pub(super) struct SentCommand {
    pub service: &'static str,
    pub key: String,
    pub command: Vec<u8>,
}

/// What disturbs the workload.
#[derive(Clone, Copy)]
pub(super) enum Disturbance {
    Fault(Fault),
    /// All nodes lose their power, until the next timer is due and this time has passed.
    Outage(Duration),
    /// Effects have a fault for this time.
    Effects(EffectFault, Duration),
    /// This node is stopped for this time, and gets the new build.
    Update(NodeId, Duration),
}

/// What happens to the attempts that begin during a fault.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum EffectFault {
    Fail,
    LoseResult,
    Delay,
}

impl Plan {
    pub(super) fn draw(seed: u64, setup: &[Script], workloads: &[Script], program: &Registry) -> Self {
        let actions = run_scripts(SeededRng::named(seed, "workload"), workloads, program);
        let targets: Vec<_> =
            program.hosts().flat_map(|host| (0..host.partitions).map(|at| (host.name(), at))).collect();
        assert!(!targets.is_empty(), "the program has no service");

        let mut rng = SeededRng::named(seed, "faults");
        let mut faults = Vec::new();
        let times: Vec<Duration> = actions.iter().map(|(at, _)| *at).chain([Duration::ZERO]).collect();
        for _ in 0..rng.within(1..=3 + actions.len() as u64 / 20) {
            // Shortly after a command, while its consequences are under way.
            let near = rng.pick(&times);
            let at = near + rng.scaled_millis(1..=100);
            let lasts = rng.scaled_millis(200..=3000);

            // Outages are frequent, because they let timers fire before late results, which services often get wrong.
            if rng.one_in(4) {
                faults.push((at, Disturbance::Outage(lasts)));
            } else {
                let (topic, partition) = rng.pick(&targets);
                let fault = Fault {
                    kind: rng.pick(&FaultKind::ALL),
                    topic,
                    partition,
                    lasts,
                    detail: rng.below(Fault::DETAILS),
                };
                faults.push((at, Disturbance::Fault(fault)));
            }

            if !program.effects.is_empty() {
                let fault = rng.pick(&[EffectFault::Fail, EffectFault::LoseResult, EffectFault::Delay]);
                let at = if rng.one_in(2) { near } else { rng.pick(&times) }.saturating_sub(rng.millis(0..=300));
                faults.push((at, Disturbance::Effects(fault, rng.scaled_millis(400..=4000))));
            }
        }
        faults.sort_by_key(|(at, _)| *at);

        let setup = run_scripts(SeededRng::named(seed, "setup"), setup, program);
        Plan { seed, setup, actions, faults }
    }

    /// Adds the steps of a rolling update. A majority gets the new build early, because it leads only then. The last node gets it
    /// later, or after the workload.
    pub(super) fn with_updates(mut self) -> Self {
        let mut rng = SeededRng::named(self.seed, "updates");
        let times: Vec<Duration> = [Duration::ZERO].into_iter().chain(self.actions.iter().map(|(at, _)| *at)).collect();
        let (early, late) = times.split_at(times.len().div_ceil(3));

        for node in NODES {
            let update = Disturbance::Update(node, rng.millis(0..=300));
            if Some(&node) != NODES.last() {
                self.faults.push((rng.pick(early), update));
            } else if !late.is_empty() && rng.pick(&[true, false]) {
                self.faults.push((rng.pick(late), update));
            }
        }
        self.faults.sort_by_key(|(at, _)| *at);
        self
    }
}

/// Runs scripts, and returns the actions that they add, each with its time.
fn run_scripts(rng: SeededRng, scripts: &[Script], program: &Registry) -> Vec<(Duration, Action)> {
    let mut workload =
        Workload { rng: RefCell::new(rng), services: program.names(), now: Duration::ZERO, actions: Vec::new() };
    scripts.iter().for_each(|script| script(&mut workload));
    workload.actions
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count: usize, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        write!(f, "{} and {}", counted(self.actions.len(), "action"), counted(self.faults.len(), "fault"))
    }
}

/// Collects what clients do in one run. Take all random choices from it, so that a seed repeats them.
pub struct Workload {
    /// In a cell, so that a choice can be an argument of an action.
    rng: RefCell<SeededRng>,
    services: Vec<&'static str>,
    now: Duration,
    actions: Vec<(Duration, Action)>,
}

impl Workload {
    /// Sends a command, up to 300 ms after the last action. Its client retries with one idempotency key until it has an
    /// answer, which may be a refusal.
    ///
    /// # Panics
    /// The program has no such service, or the command cannot be stored.
    pub fn send<S: Service>(&mut self, key: impl Into<String>, command: S::Command) {
        assert!(self.services.contains(&S::NAME), "the program has no service {:?}: add it with `service`", S::NAME);
        let key = key.into();
        let sent = SentCommand { service: S::NAME, key: key.clone(), command: checked(&command) };

        let call = async move |cluster: SimServices, id| cluster.command_as::<S>(id, &key, &command).await.map(drop);
        let send: Rc<SendCommand> = Rc::new(move |cluster, id| {
            let call = call.clone();
            Box::pin(async move { call(cluster, id).await })
        });
        self.push(Action::Send(sent, send));
    }

    /// Appends a record, exactly once, to a plain topic that a service reads.
    pub fn append(&mut self, topic: &str, key: impl Into<String>, value: impl Storable) {
        self.append_with_headers(topic, key, value, []);
    }

    /// As [`Workload::append`], with these headers.
    pub fn append_with_headers(
        &mut self,
        topic: &str,
        key: impl Into<String>,
        value: impl Storable,
        headers: impl IntoIterator<Item = Header>,
    ) {
        assert!(!self.services.contains(&topic), "only the service {topic} appends to its topic: send it a command");
        let mut record = NewRecord::new(checked(&value)).with_key(key.into());
        record.headers.extend(headers);
        self.push(Action::Append(topic.to_owned(), record));
    }

    /// Lets time pass. For more than 5 s, the commands and faults so far end first, and the clock then jumps from timer to
    /// timer. It makes at most 50 jumps, so a schedule with more times misses some.
    pub fn wait(&mut self, duration: Duration) {
        if duration > LONGEST_SLEEP {
            self.push(Action::Skip(duration));
        } else {
            self.now += duration;
        }
    }

    /// One of the choices, of which there must be some.
    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        assert!(!choices.is_empty(), "there is nothing to pick from");
        choices[self.rng.borrow_mut().below(choices.len() as u64) as usize].clone()
    }

    /// A number in a range, which must not be empty.
    pub fn number(&self, range: RangeInclusive<u64>) -> u64 {
        assert!(!range.is_empty(), "the range {range:?} is empty");
        if range == (0..=u64::MAX) { self.rng.borrow_mut().next_u64() } else { self.rng.borrow_mut().within(range) }
    }

    fn push(&mut self, action: Action) {
        self.now += self.rng.borrow_mut().scaled_millis(2..=300);
        self.actions.push((self.now, action));
    }
}

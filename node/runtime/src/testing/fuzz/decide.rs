//! Runs a leader and a replica of a service that uses every feature, and breaks the rules for services.
use super::number;
use crate::{
    engine::{
        leader::executor::{Executor, StepResult},
        replica::{Replica, ReplicaMachine},
    },
    service::{At, CommandId, Decide, Head, Input, Place, Refusal, Service, Sources, Start, contract, erase, protobuf},
};
use arbitrary::Unstructured;
use corduroy_log::{
    CommandBatch, CommittedEntry, Limits, LogId, Machine as _, NewRecord, Timestamp, testing::FoldBench,
    world::panic_message,
};
use corduroy_proto::runtime as pb;
use prost::Message as _;
use std::{collections::BTreeMap, panic, sync::Arc, time::Duration};

/// Adds numbers, for each key and for the partition. Its commands choose what else it does.
struct FuzzService;

/// An amount with which `evolve` panics.
const POISON: u64 = 13;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
struct FuzzCommand {
    /// Selects what the service does.
    #[prost(uint64, tag = "1")]
    action: u64,
    #[prost(uint64, tag = "2")]
    amount: u64,
    #[prost(string, tag = "3")]
    other_key: String,
}

#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
struct Total {
    #[prost(uint64, tag = "1")]
    sum: u64,
    /// Id of the last command whose reply was deferred.
    #[prost(bytes = "vec", tag = "2")]
    deferred: Vec<u8>,
}

/// An event: an amount to add.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
struct Addition {
    #[prost(uint64, tag = "1")]
    amount: u64,
    /// Id of the command, if its reply is deferred.
    #[prost(bytes = "vec", tag = "2")]
    deferred: Vec<u8>,
}

protobuf!(FuzzCommand, Total, Addition);
contract!(FuzzService { name: "wild", command: FuzzCommand, event: Addition, state: Total });

impl Service for FuzzService {
    type Partition = Total;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let FuzzCommand { action, amount, other_key } = input.command;
        let add = |amount| Addition { amount, deferred: Vec::new() };
        match action {
            0 => return Err(Refusal::new("no", "refused")),
            1 => panic!("decide fails"),
            2 => cx.emit(add(POISON)),
            3 => cx.fault("a fault"),
            4 => cx.retry(Duration::from_secs(1)),
            5 => cx.timer((amount % 8).to_string()).cancel(),
            6 => cx
                .timer_for(other_key, (amount % 8).to_string())
                .after(Duration::from_secs(*amount % 4), FuzzCommand { action: 7, ..input.command.clone() }),
            8 => {
                if let Some(command_id) = cx.defer() {
                    cx.emit(Addition { amount: 0, deferred: command_id.0.to_vec() });
                }
            }
            9 => {
                let deferred = head.get(input.key).unwrap_or_default().deferred;
                if let Some(command_id) = CommandId::from_bytes(&deferred) {
                    cx.emit(add(*amount % 100));
                    let key = input.key.to_owned();
                    cx.reply_to(command_id, move |head| head.get(&key).unwrap_or_default());
                }
            }
            10 => cx.reply_with(|_| panic!("the reply fails")),
            _ => {
                // Events of two keys.
                cx.emit(add(*amount % 100));
                let drawn = cx.random() % 3;
                cx.emit_for(other_key.as_str(), add(drawn));
            }
        }
        Ok(())
    }

    fn evolve(state: &mut Option<Total>, _: &str, event: &Addition, _: At) {
        assert_ne!(event.amount, POISON, "evolve fails");
        let sum = state.get_or_insert_default();
        (sum.sum, sum.deferred) = (sum.sum + event.amount, event.deferred.clone());
    }

    fn evolve_partition(partition: &mut Total, _: &str, event: &Addition, _: At) {
        partition.sum += event.amount;
    }

    /// Each event becomes two commands.
    fn sources(&self, on: &mut Sources<Self>) {
        on.topic::<FuzzCommand>("peer", Start::Earliest, |event, to| {
            let command: FuzzCommand = event.data;
            assert_ne!(command.amount, POISON, "route fails");
            to.send(event.key, command.clone());
            to.send(command.other_key.clone(), FuzzCommand { action: 7, ..command });
        });
    }
}

/// A leader, a replica that applies its batches, and the rest of the fuzzer's input.
struct Harness<'a, 'b> {
    input: &'a mut Unstructured<'b>,
    leader: Executor,
    replica: Arc<Replica<()>>,
    machine: ReplicaMachine<()>,
    now: u64,
    /// Number of commands so far. Gives each its id.
    commands: u64,
    /// Number of events of peers so far: the next offset.
    events: u64,
    /// Sequence number of the next batch.
    sequence: u64,
    /// Raft index of the last batch.
    index: u64,
}

/// The target `decide`; see [`fuzz`](super).
pub fn decide(data: &[u8]) {
    quietly(|| {
        let mut input = Unstructured::new(data);
        let replica = Arc::new(Replica::new(erase(Arc::new(FuzzService)), 0, 0));
        let place = Place { partition: 0, partitions: 1, ..Place::default() };
        let limits = Limits { record_bytes: 256, batch_bytes: 4096, ..Limits::default() };
        let max_age = (number(&mut input, 2) == 1).then_some(Duration::from_secs(5));
        let mut drawn = 0;
        let draw = move || {
            drawn += 1;
            drawn
        };
        let leader = Executor::new(replica.service.clone(), place, &limits, draw).max_age(max_age);
        let machine = ReplicaMachine::new(replica.clone(), Arc::new(|objection| panic!("{objection:?}")), ());
        let now = 10_000_000;
        let commands = 0;
        let events = 0;
        let sequence = 0;
        let index = 0;
        let mut run = Harness { input: &mut input, leader, replica, machine, now, commands, events, sequence, index };
        for _ in 0..number(run.input, 40) {
            run.batch();
        }
    });
}

impl Harness<'_, '_> {
    /// Decides some inputs, and commits them as a batch or deposes the leader.
    fn batch(&mut self) {
        self.now += number(self.input, 3) as u64 * 1_000_000;
        self.leader.set_time(Timestamp(self.now));
        for _ in 0..1 + number(self.input, 6) {
            if self.one() == StepResult::Poison {
                // As a real leader does. The unsealed inputs are lost.
                self.leader.replace_state(self.replica.state());
                self.leader.set_time(Timestamp(self.now));
            }
        }
        let (batch, commands) = self.leader.seal(BTreeMap::new());
        let batch = CommandBatch { term: 1, sequence: self.sequence, ..batch };
        if number(self.input, 5) == 0 {
            // The leader was deposed: its batch is fenced, and no replica applies it.
            self.leader.replace_state(self.replica.state());
        } else {
            let id = LogId { term: 1, index: self.index + 1 };
            let sealed = FoldBench::command_batch(&batch);
            let applied = self.machine.apply(CommittedEntry { id, base: self.replica.state().end(), batch: &sealed });
            applied.unwrap_or_else(|fault| panic!("{fault}"));
            self.leader.remove_applied(&commands);
            (self.index, self.sequence) = (id.index, self.sequence + 1);
        }
        let state = self.replica.state();
        let head = self.leader.state();
        assert_eq!((state.hash(), state.end()), (head.hash(), head.end()), "replica and leader differ");
        let sum: u64 = state.scan::<FuzzService>("").map(|(_, state)| state.sum).sum();
        assert_eq!(sum, state.partition::<FuzzService>().sum, "an input was applied in part");
        for (key, inputs) in state.parked() {
            assert!(!inputs.is_empty() && state.is_blocked(key));
        }
    }

    fn command(&mut self) -> FuzzCommand {
        let action = number(self.input, 14) as u64;
        FuzzCommand { action, amount: number(self.input, 200) as u64, other_key: self.key().into() }
    }

    fn key(&mut self) -> &'static str {
        KEYS[number(self.input, KEYS.len())]
    }

    /// Bytes of the input, usually not a valid command.
    fn bytes(&mut self) -> Vec<u8> {
        let len = number(self.input, 16).min(self.input.len());
        self.input.bytes(len).unwrap_or_default().to_vec()
    }

    fn encoded(&mut self) -> Vec<u8> {
        if number(self.input, 8) == 0 { self.bytes() } else { self.command().encode_to_vec() }
    }

    fn cause(&mut self) -> pb::CommandCause {
        self.commands += 1;
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.commands.to_le_bytes());
        let key = self.key().into();
        let expires = self.now + 60_000_000;
        pb::CommandCause { id: CommandId(id).to_bytes(), fingerprint: 1, expires, key, ..pb::CommandCause::default() }
    }

    /// Decides one input of any kind.
    fn one(&mut self) -> StepResult {
        match number(self.input, 8) {
            0 => self.leader.execute_unblocked().unwrap_or(StepResult::Added),
            1 => match self.leader.state().due_timer(Timestamp(self.now)) {
                Some(timer) => self.leader.execute_timer(&timer),
                None => StepResult::Added,
            },
            2 => {
                let cause = self.cause();
                let letter = number(self.input, 6) as u64;
                self.leader.redrive(cause, letter)
            }
            3 => {
                let cause = self.cause();
                let letter = number(self.input, 6) as u64;
                self.leader.discard(cause, letter, "why not".into())
            }
            4 | 5 => {
                let offset = self.events;
                let time = self.now.saturating_sub(number(self.input, 10) as u64 * 1_000_000);
                self.events += 1;
                let key = Some(self.key().into());
                let value = self.encoded().into();
                let record = NewRecord { key, value, ..NewRecord::default() }.at(offset, Timestamp(time));
                let source = pb::SourceCause { topic: "peer".into(), partition: 0, offset, time, is_state: false };
                self.leader.execute_event(&source, &record)
            }
            _ => {
                let cause = self.cause();
                let command = self.encoded().into();
                self.leader.execute_command(cause, &command)
            }
        }
    }
}

/// Runs the target without printing the panics of the service, which the leader catches. The panic of a failed check
/// still ends the run, with its message.
fn quietly(run: impl FnOnce() + panic::UnwindSafe) {
    thread_local!(static QUIET: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !QUIET.get() {
                before(info);
            }
        }));
    });
    QUIET.set(true);
    let outcome = panic::catch_unwind(run);
    QUIET.set(false);
    if let Err(panic) = outcome {
        panic!("{}", panic_message(&*panic));
    }
}

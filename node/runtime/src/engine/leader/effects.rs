//! Carries out the *effects* of a partition (the calls to the outside that its service has asked for), during one term of its
//! leader. A pending effect is stored as a timer that is due at its next attempt. The mailbox is the channel to the leader loop.
//!
//! ```text
//!   decide ─▶ timer of the effect ─ committed and due ─▶ task: the function ─▶ mailbox ─▶ one step:
//!                  ▲                                                                     deletes the timer, and
//!                  └──────────────────────── sets the next one, or executes the command, or adds a dead letter
//! ```
//!
//! Nothing is written when an attempt begins. So the next leader finds the same timer, and calls again.
//!
//! **Invariant**: no attempt begins before its timer is committed.
use super::{
    LeaderContext, LeaderMessage,
    executor::{Executor, StepResult},
};
use crate::{
    engine::replica::Replica,
    service::{
        Attempt, AttemptResult, EffectFunction,
        state::{EffectQueue, State},
    },
    telemetry::trace::{self, Traced},
};
use corduroy_log::{
    Timestamp,
    world::{self, panic_message},
};
use corduroy_proto::runtime as pb;
use futures::FutureExt as _;
use openraft_rt::Select3;
use std::{
    collections::{BTreeMap, VecDeque},
    panic::AssertUnwindSafe,
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// An attempt that has ended.
pub(crate) struct EndedAttempt {
    queue: EffectQueue,
    timer: u64,
    result: AttemptResult,
}

/// The attempts of one leader. They are dropped when its mailbox is closed.
pub(super) struct Effects {
    context: Arc<LeaderContext>,
    mailbox: mpsc::UnboundedSender<LeaderMessage>,
    /// The timers whose attempts have begun, and whose results are not executed yet. Dropping a sender ends its attempt.
    running: BTreeMap<EffectQueue, BTreeMap<u64, oneshot::Sender<()>>>,
    pub(super) ended: VecDeque<EndedAttempt>,
    /// Log time of the next attempt that only waits to become due, and not for a free place in its queue.
    pub(super) next_due: Option<u64>,
}

impl Effects {
    pub(super) fn new(context: Arc<LeaderContext>, mailbox: mpsc::UnboundedSender<LeaderMessage>) -> Self {
        Effects { context, mailbox, running: BTreeMap::new(), ended: VecDeque::new(), next_due: None }
    }

    /// Begins the attempts that are due in the leader state.
    pub(super) fn start(&mut self, state: &State, replica: &Replica<LeaderMessage>, now: Timestamp) {
        let service = replica.service.info().name;
        self.next_due = None;
        for (queue, timers) in state.effect_queues() {
            let function = self.context.effects.get(&(service, queue.effect.as_str()));
            let function = function.cloned().unwrap_or_else(EffectFunction::missing);

            for timer in timers {
                let running = self.running.get(queue);
                if running.is_some_and(|running| running.len() >= function.concurrency) {
                    break;
                }
                if running.is_some_and(|running| running.contains_key(&timer.id)) {
                    continue;
                }
                if timer.due > now.0 {
                    self.next_due = self.next_due.into_iter().chain([timer.due]).min();
                    break;
                }
                // The timer is not committed yet.
                if replica.with_state(|applied| applied.effect(timer.id) != Some(timer)) {
                    break;
                }

                let attempt = Attempt {
                    timer: Arc::new(pb::Timer { due: now.0, ..(**timer).clone() }),
                    applied: replica.with_state(State::end),
                    node: self.context.node.clone(),
                };
                self.spawn(service, queue.clone(), function.clone(), attempt);
            }
        }
    }

    /// Runs an attempt in a task, which sends its result to the mailbox.
    fn spawn(&mut self, service: &'static str, queue: EffectQueue, function: EffectFunction, attempt: Attempt) {
        let timer = attempt.timer.clone();
        let (keep_running, cancelled) = oneshot::channel();
        let is_new = self.running.entry(queue.clone()).or_default().insert(timer.id, keep_running).is_none();
        assert!(is_new, "timer {} of the effect {} has a running attempt already", timer.id, queue.effect);

        let mailbox = self.mailbox.clone();
        let call = AssertUnwindSafe((function.call)(attempt)).catch_unwind();
        drop(world::spawn(async move {
            let traced = Traced::input(format_args!("{service} effect {}", queue.effect), "client", &timer.trace);
            let call = trace::within(traced.as_ref(), call);
            let limit = function.timeout;
            let call = async {
                if limit == Duration::MAX { Some(call.await) } else { world::timeout(limit, call).await.ok() }
            };

            let result = match world::select3(pin!(mailbox.closed()), pin!(cancelled), pin!(call)).await {
                Select3::First(()) | Select3::Second(_) => return,
                Select3::Third(Some(Ok(result))) => result,
                Select3::Third(Some(Err(panic))) => {
                    Err(format!("its function panicked: {}", panic_message(&*panic)).into())
                }
                Select3::Third(None) => Err(format!("no result within {limit:?}").into()),
            };

            if let Some(traced) = &traced {
                traced.set_outcome(if result.is_ok() { "ok" } else { "failed" }, result.is_err());
            }
            let _entered = traced.as_ref().map(|traced| traced.span.enter());
            let result = result.map(AttemptResult::Command).unwrap_or_else(|error| {
                tracing::warn!(service, effect = queue.effect, attempt = timer.tries + 1, %error, "an attempt of an effect has failed");
                function.after_failure(&timer, error)
            });
            mailbox.send(LeaderMessage::Effect(EndedAttempt { queue, timer: timer.id, result })).ok();
        }));
    }

    /// Ends the attempts whose timers an operator has cancelled, so that they do not keep their places in their queues.
    pub(super) fn drop_cancelled(&mut self, state: &State) {
        self.running.retain(|_, attempts| {
            attempts.retain(|timer, _| state.effect(*timer).is_some());
            !attempts.is_empty()
        });
    }

    /// Executes the results of ended attempts until the draft (the next batch) is full.
    pub(super) fn fill(&mut self, executor: &mut Executor) -> StepResult {
        while !executor.is_full() {
            let Some(EndedAttempt { queue, timer, result }) = self.ended.pop_front() else { break };
            let running = self.running.get_mut(&queue);
            if running.is_some_and(|running| running.remove(&timer).is_some() && running.is_empty()) {
                self.running.remove(&queue);
            }
            if executor.end_attempt(timer, result) == StepResult::Poison {
                return StepResult::Poison;
            }
        }
        StepResult::Added
    }
}

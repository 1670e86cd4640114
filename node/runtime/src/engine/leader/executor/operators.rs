//! The commands with which an operator removes an input before it is executed. They call no rules, so they work while the service is
//! paused. Each is a step in the log, with the operator and a reason.
//!
//! **Invariant**: a dead letter that an operator has made is not redriven automatically.
use super::{Executor, StepResult, dead_letters::shortened, input_of_effect, plain_answer};
use crate::service::{DeadLetterKind, Refusal, is_declared_schedule};
use corduroy_log::PartitionId;
use corduroy_proto::runtime::{self as pb, step::Cause};

/// Skipped events of a partition that are not read yet, at most. Each event of a source is compared with all of them.
const MAX_SKIPPED: usize = 1000;

impl Executor {
    /// Refuses a command without asking the rules.
    pub(crate) fn refuse(&mut self, cause: pb::CommandCause, refusal: Refusal) -> StepResult {
        let command_id = self.add_command(&cause);
        self.answer_only(Cause::Command(cause), command_id, Err(refusal))
    }

    /// Deletes a timer. An effect becomes a dead letter, and the result of its running attempt is ignored.
    pub(crate) fn cancel(&mut self, cause: pb::CommandCause, call: pb::CancelCall) -> StepResult {
        let Some(timer) = self.state.find_timer(call.timer) else {
            let why = "the timer or effect is not pending: it has ended, was replaced, or has never existed";
            return self.refuse(cause, Refusal::new("unknown-timer", why));
        };
        let service = self.service.info();
        if !service.is_cancellable {
            let why =
                format!("the service {} needs all its timers and effects, so none can be cancelled", service.name);
            return self.refuse(cause, Refusal::rule("id", why));
        }
        if is_declared_schedule(&timer) {
            let why = "a schedule that the program declares cannot be cancelled: pause the service, or deploy a build without it";
            return self.refuse(cause, Refusal::rule("id", why));
        }

        let command_id = self.add_command(&cause);
        let reason = shortened(call.reason);
        let letter = timer.effect.as_ref().map(|effect| pb::DeadLetter {
            input: Some(input_of_effect(&timer)),
            reason: DeadLetterKind::Cancelled.name().into(),
            error: format!("effect {} was cancelled by {}: {reason}", effect.name, operator_of(&cause)),
            redriven: effect.redriven,
            first: self.draft.time.0,
            last: self.draft.time.0,
            ..pb::DeadLetter::default()
        });

        // With this key, `why` finds the step among those of the aggregate.
        let command = Some(pb::CommandCause { key: timer.key.clone(), ..cause });
        self.add(pb::Step {
            cause: Some(Cause::Cancel(pb::Cancel { timer: timer.id, reason, command })),
            answers: plain_answer(command_id, Ok(())),
            dead_letter: letter.map(Box::new),
            ..pb::Step::default()
        });
        StepResult::Added
    }

    /// Notes that an unread event of `source` becomes a dead letter. Only routers that are created afterwards know that.
    pub(crate) fn skip(&mut self, cause: pb::CommandCause, source: PartitionId, call: pb::SkipCall) -> StepResult {
        if self.state.skipped().count() >= MAX_SKIPPED {
            let why = format!(
                "{MAX_SKIPPED} skipped events are not read yet: resume the service, and let it pass them first"
            );
            return self.refuse(cause, Refusal::rule("offset", why));
        }

        let command_id = self.add_command(&cause);
        let pb::SkipCall { topic, partition, offset, reason } = call;
        let why = shortened(format!("skipped by {}: {reason}", operator_of(&cause)));
        let event = Some(pb::SkippedEvent { topic, topic_id: source.topic(), partition, offset, why });
        self.answer_only(Cause::Skip(pb::Skip { event, command: Some(cause) }), command_id, Ok(()))
    }

    /// Whether the draft has a step of [`Executor::skip`].
    pub(crate) fn has_new_skip(&self) -> bool {
        self.draft.steps.iter().any(|step| matches!(step.cause, Some(Cause::Skip(_))))
    }
}

fn operator_of(cause: &pb::CommandCause) -> &str {
    if cause.principal.is_empty() { "an operator" } else { &cause.principal }
}

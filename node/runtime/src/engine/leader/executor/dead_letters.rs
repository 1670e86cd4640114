//! Stores, *redrives* (executes again) and discards dead letters. An input that cannot be executed becomes a dead letter, and later
//! events and timers with the same key are *parked*: they wait behind it (R58). Commands of an event are also parked if their batch
//! has no more room.
//!
//! The command of a client is redriven in the name of that client. Its answer then replaces the fault that the idempotency key had.
use super::{Executor, PoisonInput, StepResult, routing::route};
use crate::service::{CommandId, DeadLetterKind, Fault, Message, Refusal};
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use prost::Message as _;
use std::time::Duration;

/// Number of poison inputs to remember: those that failed after they had changed the leader state. Each is executed again soon after
/// it failed.
const MAX_POISON: usize = 1024;
/// Bytes of an error that a dead letter keeps.
const MAX_ERROR: usize = 2048;
/// Ends the answer to a client whose command has become a dead letter.
const MAY_TAKE_EFFECT: &str =
    ", and may take effect later. Repeat it only with the same idempotency key, which then returns its result";

/// The part of a cause that stays the same when its input is executed again. The expiry time of a command does not.
pub(crate) fn identity(cause: &Cause) -> Cause {
    let without_expiry = |cause: &pb::CommandCause| pb::CommandCause { expires: 0, ..cause.clone() };
    match cause {
        Cause::Command(command) => Cause::Command(without_expiry(command)),
        Cause::Redrive(redrive) => Cause::Redrive(pb::Redrive {
            letter: redrive.letter,
            command: redrive.command.as_ref().map(without_expiry),
        }),
        other => other.clone(),
    }
}

/// The part of an error that is stored.
pub(super) fn shortened(mut error: String) -> String {
    error.truncate(error.floor_char_boundary(MAX_ERROR));
    error
}

impl Executor {
    /// Executes the first parked input that need not wait for a dead letter. `None`: there is none.
    pub(crate) fn execute_unblocked(&mut self) -> Option<StepResult> {
        let input = self.state.next_unblocked()?;
        Some(self.execute_again(Cause::Parked(input.key.clone()), &input, None, None))
    }

    /// Executes a dead letter again, for a caller who gets the result.
    pub(crate) fn redrive(&mut self, cause: pb::CommandCause, letter: u64) -> StepResult {
        let command_id = self.add_command(&cause);
        match self.state.letter(letter).cloned() {
            Some(found) => {
                let input = found.input.clone().unwrap_or_default();
                let redrive = Cause::Redrive(pb::Redrive { letter, command: Some(cause) });
                self.execute_again(redrive, &input, command_id, Some(&found))
            }
            None => {
                let refusal = self.missing_letter(letter);
                self.answer_only(Cause::Command(cause), command_id, Err(refusal))
            }
        }
    }

    /// Executes the first dead letter whose automatic retry is due. `None`: there is none.
    pub(crate) fn redrive_due(&mut self, now: Timestamp) -> Option<StepResult> {
        let letter = self.state.due_letter(now)?;
        let input = letter.input.clone().unwrap_or_default();
        let redrive = Cause::Redrive(pb::Redrive { letter: letter.id, command: None });
        Some(self.execute_again(redrive, &input, None, Some(&letter)))
    }

    /// Sets the time of the next automatic retry of a dead letter, if it has one left. An input that was skipped or got stuck has none.
    pub(crate) fn with_retry_time(&self, letter: pb::DeadLetter) -> pb::DeadLetter {
        if [DeadLetterKind::Skipped, DeadLetterKind::Stuck].iter().any(|kind| kind.name() == letter.reason) {
            return letter;
        }

        let delay = usize::try_from(letter.redriven).ok().and_then(|redriven| self.auto_redrive.get(redriven));
        let micros = |delay: &Duration| u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        let again = delay.map_or(0, |delay| letter.last.saturating_add(micros(delay)));
        pb::DeadLetter { again, ..letter }
    }

    /// Discards a dead letter. If it is the command of a client, its idempotency key then says that it never takes effect.
    /// A service that has sent it gets the same refusal.
    pub(crate) fn discard(&mut self, cause: pb::CommandCause, letter: u64, reason: String) -> StepResult {
        let command_id = self.add_command(&cause);
        let Some(found) = self.state.letter(letter) else {
            let refusal = self.missing_letter(letter);
            return self.answer_only(Cause::Command(cause), command_id, Err(refusal));
        };

        let client = found.client.as_ref().and_then(|client| CommandId::from_bytes(&client.command_id));
        let discarded =
            Refusal::new("fault", "the service failed, and an operator has discarded the request: it has no effect");
        let reply = found.input.as_ref().and_then(|input| {
            Some(Message::reply(input.sender.as_ref()?, Err(discarded.clone())).to_record(&input.key))
        });
        let answers = [super::plain_answer(command_id, Ok(())), super::plain_answer(client, Err(discarded))].concat();

        let discard = Cause::Discard(pb::Discard { letter, reason, command: Some(cause) });
        self.state.skip_messages(reply.iter().count());
        self.add_with_records(pb::Step { cause: Some(discard), answers, ..pb::Step::default() }, Vec::from_iter(reply));
        StepResult::Added
    }

    fn missing_letter(&self, letter: u64) -> Refusal {
        if letter < self.state.next_letter() && letter > 0 {
            Refusal::new("dead-letter-settled", "the dead letter was retried or discarded before").text("state", "gone")
        } else {
            Refusal::new("unknown-dead-letter", "the dead letter does not exist").text("id", letter.to_string())
        }
    }

    /// Executes an input, or parks it if its key has dead letters and the service wants order ([`Service::PARKS`](crate::service::Service::PARKS)).
    pub(crate) fn execute_or_park(&mut self, cause: Cause, input: pb::Input) -> StepResult {
        if self.state.must_park(&input.key) {
            self.park(cause, input);
            return StepResult::Added;
        }
        self.execute(cause, &input, None, None)
    }

    /// Stores an input, to execute it after the earlier ones of its key.
    pub(crate) fn park(&mut self, cause: Cause, input: pb::Input) {
        self.add(pb::Step { cause: Some(cause), parks: Some(input.into()), ..pb::Step::default() });
    }

    /// Executes a stored input again. An event that could not be routed is routed again. An effect gets new attempts.
    fn execute_again(
        &mut self,
        cause: Cause,
        input: &pb::Input,
        command_id: Option<CommandId>,
        letter: Option<&pb::DeadLetter>,
    ) -> StepResult {
        if let Some(effect) = &input.effect {
            let effect = Some(pb::Effect { redriven: effect.redriven + 1, first_timer: 0, ..effect.clone() });
            let timer = pb::Timer { tries: 0, effect, ..super::retry_timer(input, self.draft.time, Duration::ZERO) };
            let answers = super::plain_answer(command_id, Ok(()));
            self.add(pb::Step { cause: Some(cause), timers: vec![timer], answers, ..pb::Step::default() });
            return StepResult::Added;
        }

        let Some(event) = &input.event else { return self.execute(cause, input, command_id, letter) };
        let source = input.source.clone().unwrap_or_default();
        match route(&*self.service, &self.watch, &self.place, self.input_limit, &source, event) {
            Ok(commands) => {
                // The first command takes the event's place. The others wait if their keys are blocked.
                let mut inputs = commands.inputs.into_iter();
                let Some(first) = inputs.next() else { return self.answer_only(cause, command_id, Ok(())) };
                match self.execute(cause, &first, command_id, letter) {
                    StepResult::Added => self.execute_inputs(&source, inputs),
                    StepResult::Poison => StepResult::Poison,
                }
            }
            Err(Fault { kind, why }) => {
                self.add_dead_letter(cause, input.clone(), kind, why, letter);
                StepResult::Added
            }
        }
    }

    /// The error for an event that is too old. Retries never expire: a redrive is wanted in any case, and a postponed
    /// input was young enough at its first attempt. A state is current, however old its last event is.
    pub(crate) fn expiry_error(&self, cause: &Cause, input: &pb::Input) -> Option<String> {
        let max_age =
            self.max_age.filter(|_| matches!(cause, Cause::Source(_) | Cause::Parked(_)) && input.tries == 0)?;
        let source = input.source.as_ref().filter(|source| !source.is_state)?;
        let age = Duration::from_micros(self.draft.time.0.saturating_sub(source.time));
        (age > max_age).then(|| format!("the event expired: it was {age:.1?} old, and the maximum age is {max_age:?}"))
    }

    /// Remembers an input that has failed after it changed the leader state, so that its next execution makes it a dead letter.
    pub(crate) fn mark_as_poison(&mut self, cause: &Cause, input: &pb::Input, why: String) -> StepResult {
        if self.poison.len() == MAX_POISON {
            self.poison.pop_front();
        }
        self.poison.push_back(PoisonInput { cause: identity(cause), input: input.clone(), why });
        StepResult::Poison
    }

    /// Stores an input as a dead letter. `before` is the dead letter that was retried, if any.
    pub(crate) fn add_dead_letter(
        &mut self,
        cause: Cause,
        input: pb::Input,
        kind: DeadLetterKind,
        error: String,
        before: Option<&pb::DeadLetter>,
    ) {
        self.start_batch();
        let command_id = match &cause {
            Cause::Command(command) => CommandId::from_bytes(&command.id),
            Cause::Redrive(redrive) => redrive.command.as_ref().and_then(|command| CommandId::from_bytes(&command.id)),
            _ => None,
        };

        let error = shortened(error);
        let is_of_client = matches!(cause, Cause::Command(_));
        // Do not show a client the text of a defect, such as a panic. Operators find it in the dead letter.
        let failed = match is_of_client && kind == DeadLetterKind::Fault {
            true => "the service failed".to_owned(),
            false => format!("the service failed: {error}"),
        };

        if is_of_client && input.encoded_len() as u64 > super::largest_input(self.input_limit) {
            tracing::error!(
                service = self.service.info().name,
                error,
                "a command has failed, and is too large for a dead letter"
            );
            let why = format!("{failed}. The request is too large to be stored as a dead letter");
            self.answer_only(cause, command_id, Err(Refusal::new("fault", why)));
            return;
        }

        let id = before.map_or(0, |letter| letter.id);
        let number = if id == 0 { self.state.next_letter() } else { id };
        let name = format!("{}-{}-{number}", self.service.info().name, self.place.partition);
        let advice = if is_of_client { MAY_TAKE_EFFECT } else { "" };
        let refusal = Refusal::new("fault", format!("{failed}. The request is stored as dead letter {name}{advice}"))
            .text("deadLetterId", name);
        let answers = command_id.map(|id| pb::Answer {
            id: id.to_bytes(),
            outcome: Some(answer::Outcome::Refusal(refusal.0)),
            positions: Vec::new(),
        });

        let client = match &cause {
            Cause::Command(command) => {
                Some(pb::Client { command_id: command.id.clone(), principal: command.principal.clone() })
            }
            _ => before.and_then(|letter| letter.client.clone()),
        };
        let now = self.draft.time.0;
        let redriven = input.effect.as_ref().map_or(0, |effect| effect.redriven);
        let letter = self.with_retry_time(pb::DeadLetter {
            id,
            input: Some(input),
            reason: kind.name().into(),
            error,
            redriven: before.map_or(redriven, |letter| letter.redriven + 1),
            first: before.map_or(now, |letter| letter.first),
            last: now,
            again: 0,
            client,
        });

        let step = pb::Step {
            cause: Some(cause),
            answers: answers.into_iter().collect(),
            dead_letter: Some(letter.into()),
            ..pb::Step::default()
        };
        self.add(step);
    }
}

//! Encodes the answers that a decision gives to commands: replies, and refusals (rejections for a business reason). They are stored
//! in the log, so that a repeated command gets the same answer.
//!
//! The exception is a large *implicit* reply, which by default is the whole state. The log stores only a marker for it, or each
//! command would cost the size of its aggregate. `leader/replies.rs` gives such a reply to its caller.
//!
//! The answer to the command of another service becomes a message, which that service reads from this topic.
use super::{Execution, Executor, plain_answer, size_of_event};
use crate::service::{CodecError, CommandId, Message, Outcome, Payload, Refusal, Reply};
use crate::telemetry::trace;
use corduroy_log::{NewRecord, world::panic_message};
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use prost::Message as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The largest implicit reply that is stored in the log.
const MAX_STORED_REPLY: usize = 4 << 10;

impl Executor {
    /// Adds the answers for clients to the step of an input, and returns those for other services. The events of the input must be in
    /// the leader state. The error says why the answers cannot be stored.
    pub(super) fn add_answers(
        &mut self,
        execution: &Execution<'_>,
        outcome: Outcome,
        refusal: Option<Refusal>,
        step: &mut pb::Step,
    ) -> Result<Vec<NewRecord>, CodecError> {
        let mut messages = Vec::new();
        let mut waiting = execution.input.sender.clone();
        for answer in self.encode_answers(execution, outcome, refusal)? {
            if let Some(sender) = waiting.take_if(|sender| sender.command_id == answer.id) {
                messages.push(reply_message(&sender, answer));
            } else if let Some(sender) =
                self.state.deferred_sender(&answer.id).filter(|_| !step.replies.contains(&answer.id))
            {
                step.replies.push(answer.id.clone());
                messages.push(reply_message(sender, answer));
            } else {
                step.answers.push(answer);
            }
        }
        step.defers = waiting;

        let mut records = Vec::from_iter(messages.iter().map(|message| message.to_record(&execution.input.key)));
        let limit = self.event_limit.min(self.input_limit);
        let bytes = records.iter().map(size_of_event).sum::<u64>();
        let answer_bytes = step.answers.iter().map(|answer| answer.encoded_len() as u64).sum::<u64>();
        if bytes > 0 && bytes + answer_bytes > limit {
            return Err(CodecError::new(format!("{bytes} bytes of replies to services: at most {limit} are allowed")));
        }

        // As for events, the trace ends here if its context does not fit.
        let has_room = bytes + answer_bytes + trace::STORED_BYTES * records.len() as u64 <= limit;
        if let Some(trace) = execution.trace.filter(|_| has_room) {
            records.iter_mut().for_each(|record| record.headers.push(trace.to_header()));
            self.draft.bytes += trace::STORED_BYTES as usize * records.len();
        }
        Ok(records)
    }

    fn encode_answers(
        &mut self,
        execution: &Execution<'_>,
        outcome: Outcome,
        refusal: Option<Refusal>,
    ) -> Result<Vec<pb::Answer>, CodecError> {
        let Outcome { answers: mut replies, deferred, positions, .. } = outcome;
        let mut is_last_implicit = false;
        match (execution.client(), refusal) {
            (Some(client), Some(refusal)) => replies.push((client, Reply::Refusal(refusal))),
            (Some(client), None) if !deferred && replies.iter().all(|(other, _)| *other != client) => {
                replies.push((client, self.service.implicit_reply(&execution.input.key)));
                is_last_implicit = execution.input.sender.is_none();
            }
            _ => {}
        }

        let answers = replies.into_iter().map(|(command_id, reply)| self.encode_answer(command_id, reply, &positions));
        let answers = catch_unwind(AssertUnwindSafe(|| Vec::from_iter(answers)));
        let mut answers =
            answers.map_err(|panic| CodecError::new(format!("an answer panicked: {}", panic_message(&*panic))))?;
        if let Some(implicit) = answers.last_mut().filter(|_| is_last_implicit) {
            self.set_aside_if_large(implicit, &execution.input.key);
        }

        let bytes = answers.iter().map(pb::Answer::encoded_len).sum::<usize>() as u64;
        if bytes > self.input_limit {
            return Err(CodecError::new(format!("{bytes} bytes of answers: at most {} are allowed", self.input_limit)));
        }
        if let Cause::Redrive(_) = execution.cause {
            answers.extend(plain_answer(execution.command_id, Ok(())));
        }
        Ok(answers)
    }

    /// Replaces a large implicit reply for the aggregate `key` by a marker, and keeps it until the batch is written.
    fn set_aside_if_large(&mut self, implicit: &mut pb::Answer, key: &str) {
        let size = match &implicit.outcome {
            Some(answer::Outcome::Reply(reply)) if reply.len() > MAX_STORED_REPLY => reply.len(),
            _ => return,
        };

        // The reply is not in the batch, but counts towards its size. That limits the memory of these replies.
        self.draft.bytes += size;
        self.draft.large_replies.push(implicit.clone());
        implicit.outcome = Some(answer::Outcome::LargeReply(key.to_owned()));
    }

    /// Takes the replies for which the draft has only markers.
    pub(crate) fn take_large_replies(&mut self) -> Vec<pb::Answer> {
        std::mem::take(&mut self.draft.large_replies)
    }

    fn encode_answer(&self, command_id: CommandId, reply: Reply, positions: &[pb::Position]) -> pb::Answer {
        let outcome = reply.encode(&self.state, &self.place);
        pb::Answer { id: command_id.to_bytes(), outcome: Some(outcome), positions: positions.to_vec() }
    }
}

fn reply_message(sender: &pb::Sender, answer: pb::Answer) -> Message {
    let result = match answer.outcome {
        Some(answer::Outcome::Reply(reply)) => Ok(Payload::from_bytes(&reply)),
        Some(answer::Outcome::Refusal(refusal)) => Err(Refusal(refusal)),
        other => unreachable!("a reply to a service is stored in full, but this is {other:?}"),
    };
    Message::reply(sender, result)
}

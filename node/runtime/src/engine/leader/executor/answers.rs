//! Encodes the answers that a decision gives to commands: replies, and refusals (rejections for a business reason). They are stored
//! in the log, so that a repeated command gets the same answer.
//!
//! The exception is a large *implicit* reply, which by default is the whole state. The log stores only a marker for it, or each
//! command would cost the size of its aggregate. `leader/replies.rs` gives such a reply to its caller.
use super::{Execution, Executor, plain_answer};
use crate::service::{CodecError, CommandId, Outcome, Refusal, Reply};
use corduroy_log::world::panic_message;
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use prost::Message;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The largest implicit reply that is stored in the log.
const MAX_STORED_REPLY: usize = 4 << 10;

impl Executor {
    /// The answers to an input, whose events must be in the leader state. The error says why they cannot be stored.
    pub(super) fn encode_answers(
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
                is_last_implicit = true;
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

        let bytes = answers.iter().map(Message::encoded_len).sum::<usize>() as u64;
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

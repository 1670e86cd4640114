//! Encodes the answers that a decision gives to commands: replies, and refusals (rejections for a business reason). They are stored
//! in the log, so that a repeated command gets the same answer.
use super::{Execution, Executor, plain_answer};
use crate::service::{CodecError, CommandId, Outcome, Refusal, Reply};
use corduroy_log::world::panic_message;
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use prost::Message;
use std::panic::{AssertUnwindSafe, catch_unwind};

impl Executor {
    /// The answers to an input, whose events must be in the leader state. The error says why they cannot be stored.
    pub(super) fn encode_answers(
        &self,
        execution: &Execution<'_>,
        outcome: Outcome,
        refusal: Option<Refusal>,
    ) -> Result<Vec<pb::Answer>, CodecError> {
        let Outcome { answers: mut replies, deferred, positions, .. } = outcome;
        match (execution.client(), refusal) {
            (Some(client), Some(refusal)) => replies.push((client, Reply::Refusal(refusal))),
            (Some(client), None) if !deferred && replies.iter().all(|(other, _)| *other != client) => {
                replies.push((client, self.service.implicit_reply(&execution.input.key)));
            }
            _ => {}
        }

        let answers = replies.into_iter().map(|(command_id, reply)| self.encode_answer(command_id, reply, &positions));
        let answers = catch_unwind(AssertUnwindSafe(|| Vec::from_iter(answers)));
        let mut answers =
            answers.map_err(|panic| CodecError::new(format!("an answer panicked: {}", panic_message(&*panic))))?;

        let bytes = answers.iter().map(Message::encoded_len).sum::<usize>() as u64;
        if bytes > self.input_limit {
            return Err(CodecError::new(format!("{bytes} bytes of answers: at most {} are allowed", self.input_limit)));
        }
        if let Cause::Redrive(_) = execution.cause {
            answers.extend(plain_answer(execution.command_id, Ok(())));
        }
        Ok(answers)
    }

    fn encode_answer(&self, command_id: CommandId, reply: Reply, positions: &[pb::Position]) -> pb::Answer {
        let outcome = match reply {
            Reply::Value(encode) => answer::Outcome::Reply(encode(&self.state, &self.place).into()),
            Reply::Refusal(refusal) => answer::Outcome::Refusal(refusal.0),
        };
        pb::Answer { id: command_id.to_bytes(), outcome: Some(outcome), positions: positions.to_vec() }
    }
}

//! Answers that do not come straight from applying a log entry: those to repeated commands, and *large replies*, for which the log
//! has only a marker.
//!
//! **Invariant**: a large reply is sent only after its own batch was accepted. Another leader may execute the same command on another
//! state, so an applied marker alone does not prove that this reply is the right one.
use super::{BatchResult, LeaderMessage, failure_answer};
use crate::{
    engine::replica::{Replica, stored_answer},
    service::{CommandId, Place, state::State},
};
use corduroy_log::{Partition, WriteOutcome, world::panic_message};
use corduroy_proto::runtime::{self as pb, answer, service_answer::Outcome};
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

/// Answers the callers that still wait for a batch whose outcome is known.
pub(super) fn answer_callers(replica: &Replica<LeaderMessage>, result: &BatchResult) {
    if let Some(answer) = failure_answer(&result.outcome) {
        replica.refuse(&result.commands, &answer);
    }
    if let Ok(WriteOutcome::Accepted { end, .. }) = result.outcome {
        result.large_replies.iter().for_each(|answer| replica.reply(answer, end));
    }
}

/// A command that was answered before.
pub(super) struct RepeatedCommand {
    pub replica: Arc<Replica<LeaderMessage>>,
    pub partition: Partition,
    pub place: Place,
    pub id: CommandId,
    /// Index of the entry with its answer.
    pub index: u64,
}

impl RepeatedCommand {
    /// Reads the answer from the log. A large reply is computed from the current state.
    pub(super) async fn answer(self) -> pb::ServiceAnswer {
        let effects = self.partition.effects(self.index).await;

        // Use the applied offset, not the end of the leader state: batches in flight may be lost, and reads would wait for an offset
        // that never comes.
        let mut stored = stored_answer(effects, &self.id, self.replica.with_state(State::end));
        let Some(Outcome::Answered(pb::Answered { answer: Some(found), .. })) = &mut stored.outcome else {
            return stored;
        };
        let Some(answer::Outcome::LargeReply(key)) = &found.outcome else { return stored };

        let state = self.replica.state();
        let reply = self.replica.service.implicit_reply(key);
        match catch_unwind(AssertUnwindSafe(|| reply.encode(&state, &self.place))) {
            Ok(outcome) => found.outcome = Some(outcome),
            Err(panic) => {
                let why =
                    format!("the command was executed before, but its reply panicked: {}", panic_message(&*panic));
                return pb::ServiceAnswer { outcome: Some(Outcome::Unknown(why)) };
            }
        }

        if let Some(own) = found.positions.last_mut() {
            own.offset = state.end();
        }
        stored
    }
}

//! The retry rules, as pure functions.
use crate::Error;
use corduroy_proto::Backoff;
use std::time::Duration;

/// Pauses between the attempts of a call. They are short, because a new leader can be found within milliseconds of its election,
/// and asking a node takes microseconds.
pub(crate) const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

/// Whether a call can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// Changes nothing.
    Read,
    /// Changes something, but repeating the call has no further effect.
    Idempotent,
    /// Can be repeated only if the earlier attempt had no effect.
    NonIdempotent,
}

impl CallKind {
    /// Whether the call can be repeated although the outcome of the first attempt is unknown.
    pub(crate) fn may_repeat(self) -> bool {
        self != CallKind::NonIdempotent
    }

    /// Returns the error for the caller. `doubt`: some attempt may have taken effect.
    pub(crate) fn final_error(self, error: Error, doubt: bool) -> Error {
        match (self, error) {
            (CallKind::Read, error) => error,
            // Nodes detect duplicates before they check conditions. So these errors prove that no earlier attempt took
            // effect.
            (_, error @ (Error::OffsetMismatch { .. } | Error::KeyMismatch { .. } | Error::CursorFenced { .. })) => {
                error
            }
            // A service stores a refusal under the idempotency key, so it holds for all attempts.
            (_, error @ Error::Refused { .. }) => error,
            (_, error @ (Error::UnknownOutcome(_) | Error::AlreadyAppended(_))) => error,
            (_, Error::Lost(text) | Error::Timeout(text)) => Error::UnknownOutcome(text),
            (_, error) if doubt => Error::UnknownOutcome(error.to_string()),
            (_, error) => error,
        }
    }
}

/// Whether an attempt that ended with this error may have taken effect, or may still do so.
pub(crate) fn may_have_taken_effect(error: &Error) -> bool {
    matches!(error, Error::Lost(_) | Error::Timeout(_) | Error::UnknownOutcome(_) | Error::Protocol(_))
}

/// What to do after a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Try this address immediately.
    Follow(String),
    /// Try another node.
    Elsewhere,
    /// Try again after this time.
    After(Duration),
    /// Return the error to the caller.
    GiveUp,
}

/// Decides what to do after an error. `asked` is the address that returned it.
pub(crate) fn next_step(error: &Error, kind: CallKind, asked: &str) -> NextStep {
    match error {
        Error::NotLeader { leader_grpc: Some(leader), .. } if leader != asked => NextStep::Follow(leader.clone()),
        Error::NotHosted { replicas_grpc, .. } => match replicas_grpc.iter().find(|replica| *replica != asked) {
            Some(replica) => NextStep::Follow(replica.clone()),
            None => NextStep::Elsewhere,
        },
        Error::Busy { retry_after, .. } | Error::Full { retry_after, .. } => NextStep::After(*retry_after),
        Error::NotLeader { .. }
        | Error::Unreachable(_)
        | Error::Unavailable(_)
        | Error::Halted(_)
        | Error::PrecedingFailed(_)
        | Error::UnknownTopic(_) => NextStep::Elsewhere,
        Error::Lost(_) | Error::Timeout(_) | Error::UnknownOutcome(_) if kind.may_repeat() => NextStep::Elsewhere,
        _ => NextStep::GiveUp,
    }
}

/// Returns the pause between two rounds of a leader search that has run for `asked_for`. It starts short, because most
/// elections end soon, and stays a small part of the time that has passed.
pub(crate) fn between_rounds(asked_for: Duration) -> Duration {
    jittered(PAUSES.limit(asked_for / 16))
}

/// The next pause between attempts.
pub(crate) fn pause(backoff: &mut Backoff) -> Duration {
    jittered(backoff.next_pause())
}

/// Takes off up to half of a pause, so that clients do not retry at the same time.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}

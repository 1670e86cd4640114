//! *Effects*, the calls to the outside that a service asks for: their types, their retry rules, and the functions that carry them out.
//!
//! The log stores a pending effect as a timer that is due at its next attempt. `engine/leader/effects.rs` runs the attempts.
use super::{CodecError, Consistency, Contract, Refusal, Storable, Timestamp};
use crate::telemetry::trace::TraceContext;
use bytes::Bytes;
use corduroy_proto::runtime as pb;
use futures::future::BoxFuture;
use std::{any::Any, collections::BTreeMap, error::Error, fmt, sync::Arc, time::Duration};
use uuid::Uuid;

/// A call to the outside, such as the charge of a card. [`Decide::effect`](super::Decide::effect) asks for it, and the
/// function from [`Builder::effect`](crate::Builder::effect) carries it out.
///
/// The leader calls the function **at least once**, after the decision is committed. The command that it returns is
/// executed **exactly once**. Effects run concurrently, in any order. One that fails for good becomes a dead letter,
/// which blocks no other input. A redrive begins its attempts again.
pub trait Effect: Storable {
    /// Its name in the log, unique within the service. It must stay the same in later builds.
    const NAME: &'static str;
    /// An attempt that takes longer is dropped, and has failed. [`Duration::MAX`]: it may wait for ever.
    const TIMEOUT: Duration = Duration::from_secs(30);
    /// Number of failed attempts after which it has failed for good.
    const ATTEMPTS: u32 = 12;
    /// Pause after the first failure. It doubles with each further one, up to an hour.
    const BACKOFF: Duration = Duration::from_secs(1);
    /// Attempts that run at once, for each partition of the service and each [`Effect::queue`].
    const CONCURRENCY: usize = 16;

    /// The service that asks for it.
    type Service: Contract;

    /// Names what the outside is asked to do, such as `charge 5f3a`. Effects of one aggregate have the same
    /// [idempotency key](Job::idempotency_key) exactly if they have the same id.
    ///
    /// A restore from a backup resets the state to an earlier time. Afterwards the same effect may be decided again, or a different
    /// one may be decided at the same position. Only the id can tell these two cases apart. So build the id from an id that the
    /// client has sent, or that was drawn for its request. Do not use a counter of the state, an offset, `cx.now()` or `cx.random()`
    /// of this decision.
    ///
    /// If the function ignores the key, any text will do.
    fn id(&self) -> String;

    /// Effects in different queues do not wait for each other, such as those for different hosts. Use up to some hundred.
    fn queue(&self) -> String {
        String::new()
    }

    /// The command that takes the place of the dead letter, if the effect fails for good. The outside may have acted
    /// nevertheless.
    fn fallback(self, _error: &str) -> Option<<Self::Service as Contract>::Command> {
        None
    }
}

/// What the function of an effect returns: a command for the aggregate that has asked for it.
pub type EffectResult<E> = Result<<<E as Effect>::Service as Contract>::Command, EffectError>;

/// One attempt of an effect.
#[derive(Debug)]
pub struct Job<E> {
    /// The effect.
    pub data: E,
    /// Key of the aggregate that has asked for it.
    pub key: String,
    /// A UUID with which the outside can recognize a repeated call. It follows from the service, [`Effect::NAME`], the aggregate and
    /// [`Effect::id`]. So it is the same in all attempts, and after a restore.
    pub idempotency_key: String,
    /// Number of this attempt, from 1. One that was interrupted by a change of the leader is not counted.
    pub attempt: u32,
    /// Log time at which this attempt began.
    pub time: Timestamp,
    /// The W3C trace context of this attempt, if the effect belongs to a trace. Send it as the header `traceparent`.
    pub traceparent: Option<String>,
    /// Read the aggregates of the effect's own partition with this, to see the decision that has asked for the effect.
    /// [`Consistency::Stale`] is not enough: while the partition moves, another replica may answer.
    pub consistency: Consistency,
    /// The `Services` of the node. The type is erased, because this module must not depend on `engine`.
    pub(crate) node: Arc<dyn Any + Send + Sync>,
}

impl<E> Job<E> {
    /// The same attempt with other data, for a function that wraps another one.
    pub fn map<T>(self, convert: impl FnOnce(E) -> T) -> Job<T> {
        let Job { data, key, idempotency_key, attempt, time, traceparent, consistency, node } = self;
        Job { data: convert(data), key, idempotency_key, attempt, time, traceparent, consistency, node }
    }
}

impl<E: Effect> Job<E> {
    fn of_attempt(Attempt { timer, applied, node }: Attempt) -> Result<Self, EffectError> {
        let data = E::from_stored(&timer.command).map_err(|why| format!("cannot decode it: {why}"))?;
        let id = timer.effect.as_ref().and_then(|effect| effect.idempotency_key.first_chunk().copied());

        Ok(Job {
            data,
            key: timer.key.clone(),
            idempotency_key: Uuid::new_v8(id.unwrap_or_default()).to_string(),
            attempt: timer.tries + 1,
            time: Timestamp(timer.due),
            traceparent: TraceContext::current().map(|context| context.to_string()),
            consistency: Consistency::Session(applied),
            node,
        })
    }
}

/// Why an attempt has failed. `?` converts any error or text into one that is retried, and a [`Refusal`] into one that is not.
#[derive(Debug)]
pub struct EffectError {
    why: String,
    /// Minimum pause before the next attempt. `None`: there is no next attempt.
    retry: Option<Duration>,
    refusal: Option<Box<Refusal>>,
}

impl EffectError {
    /// Another attempt would not help: the effect has failed for good.
    pub fn permanent(why: impl fmt::Display) -> Self {
        EffectError { why: why.to_string(), retry: None, refusal: None }
    }

    /// The next attempt must wait at least this long, as after a response with `Retry-After`.
    pub fn retry_after(pause: Duration, why: impl fmt::Display) -> Self {
        EffectError { why: why.to_string(), retry: Some(pause), refusal: None }
    }

    /// The refusal that this error was made from. It says that the outside has not acted.
    pub fn refusal(&self) -> Option<&Refusal> {
        self.refusal.as_deref()
    }
}

impl From<Refusal> for EffectError {
    fn from(refusal: Refusal) -> Self {
        EffectError { why: refusal.to_string(), retry: None, refusal: Some(Box::new(refusal)) }
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for EffectError {
    fn from(error: E) -> Self {
        EffectError::retry_after(Duration::ZERO, with_causes(&*error.into()))
    }
}

impl fmt::Display for EffectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// The bytes of [`Job::idempotency_key`] for an effect of the aggregate `key`. This must not change: the outside compares the keys of
/// different builds.
pub(crate) fn idempotency_key<E: Effect>(key: &str, effect: &E) -> Bytes {
    Bytes::copy_from_slice(&hash_parts(&[E::Service::NAME, E::NAME, key, &effect.id()]))
}

/// The first 16 bytes of the BLAKE3 hash of some texts.
pub(crate) fn hash_parts(parts: &[&str]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        // The lengths tell ("a", "bc") from ("ab", "c").
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part.as_bytes());
    }

    let mut hash = [0; 16];
    hasher.finalize_xof().fill(&mut hash);
    hash
}

/// The text of an error, and those of its sources.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

const NO_FUNCTION: &str = "it has no function: add one with `App::effect`";
/// The pause between attempts doubles up to this.
const MAX_BACKOFF: Duration = Duration::from_hours(1);

/// An attempt of an effect of any type.
pub(crate) struct Attempt {
    pub(crate) timer: Arc<pb::Timer>,
    /// The offset of the next event in a state that has the timer.
    pub(crate) applied: u64,
    /// See [`Job::node`].
    pub(crate) node: Arc<dyn Any + Send + Sync>,
}

/// Makes an attempt, and returns the encoded command.
type Call = dyn Fn(Attempt) -> BoxFuture<'static, Result<Bytes, EffectError>> + Send + Sync;

/// The function of an effect of any type, with the constants of that type.
#[derive(Clone)]
pub(crate) struct EffectFunction {
    pub(crate) call: Arc<Call>,
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    pub(crate) concurrency: usize,
    pub(crate) type_name: &'static str,
    /// Checks that the stored data of an effect decodes.
    pub(crate) check: fn(&[u8]) -> Result<(), CodecError>,
    backoff: Duration,
    fallback: fn(&[u8], &str) -> Option<Bytes>,
}

/// The functions of effects, by the name of the service and the name of the effect.
pub(crate) type EffectFunctions = BTreeMap<(&'static str, &'static str), EffectFunction>;

/// What the leader has to write after an attempt.
#[derive(Debug, PartialEq)]
pub(crate) enum AttemptResult {
    Command(Bytes),
    Retry { pause: Duration, why: String },
    DeadLetter(String),
}

impl EffectFunction {
    pub(crate) fn new<E: Effect, F>(function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = EffectResult<E>> + Send + 'static,
    {
        const { assert!(E::ATTEMPTS > 0 && E::CONCURRENCY > 0, "ATTEMPTS and CONCURRENCY must be at least 1") };

        let call: Arc<Call> = Arc::new(move |attempt| {
            let function = function.clone();
            Box::pin(async move {
                let job = Job::<E>::of_attempt(attempt)?;
                function(job).await?.to_stored_checked().map(Bytes::from).map_err(EffectError::permanent)
            })
        });

        EffectFunction {
            call,
            timeout: E::TIMEOUT,
            attempts: E::ATTEMPTS,
            concurrency: E::CONCURRENCY,
            type_name: std::any::type_name::<E>(),
            check: |data| E::from_stored(data).map(drop),
            backoff: E::BACKOFF,
            fallback: |data, why| Some(E::from_stored(data).ok()?.fallback(why)?.to_stored_checked().ok()?.into()),
        }
    }

    /// For an effect that this build has no function for. It is retried, because the next leader may have one.
    pub(crate) fn missing() -> Self {
        EffectFunction {
            call: Arc::new(|_| Box::pin(async { Err(NO_FUNCTION.into()) })),
            timeout: Duration::from_secs(1),
            attempts: 12,
            concurrency: 16,
            type_name: "",
            check: |_| Err(CodecError::new(NO_FUNCTION)),
            backoff: Duration::from_secs(1),
            fallback: |_, _| None,
        }
    }

    /// Decides what follows a failed attempt: another attempt, the fallback command, or a dead letter.
    pub(crate) fn after_failure(
        &self,
        timer: &pb::Timer,
        EffectError { why, retry, .. }: EffectError,
    ) -> AttemptResult {
        if let Some(minimum) = retry.filter(|_| timer.tries + 1 < self.attempts) {
            let backoff = self.backoff.saturating_mul(2_u32.saturating_pow(timer.tries)).min(MAX_BACKOFF);
            return AttemptResult::Retry { pause: backoff.max(self.backoff).max(minimum), why };
        }

        let fallback = self.fallback;
        let data = &timer.command[..];
        let command = std::panic::catch_unwind(|| fallback(data, &why)).unwrap_or_default();
        command.map_or(AttemptResult::DeadLetter(why), AttemptResult::Command)
    }
}

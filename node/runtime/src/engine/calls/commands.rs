//! Sends commands to the leader of a service's partition, and retries them across changes of the leader. All attempts carry the same
//! idempotency key, so a command takes effect once.
use super::{ELECTION_TIMEOUT, QUORUM_TIMEOUT, Services};
use crate::{
    config::ServiceConfig,
    engine::leader::pause::needs_rules,
    service::{CommandId, Contract, Refusal, Storable as _, partition_of},
    telemetry::{
        catalog::{COMMAND_SECONDS, COMMANDS},
        trace::TraceContext,
    },
};
use bytes::Bytes;
use corduroy_log::{
    LeaderSearch, LogError,
    world::{self, Instant},
};
use corduroy_proto::{
    PartitionOffset,
    runtime::{self as pb, answer, command_call, service_answer::Outcome, service_call},
};
use prost::Message as _;
use std::{fmt, time::Duration};
use xxhash_rust::xxh3::xxh3_64;

/// How to execute a command: its idempotency key, its caller and its timeout.
#[derive(Clone, Debug)]
pub struct CommandOptions {
    /// Idempotency key. A command that is sent again with the same key takes effect once.
    pub id: CommandId,
    /// The client supplied the idempotency key, so it is kept for longer (24 h instead of 10 min by default).
    pub is_client_key: bool,
    /// [`hash_of_key`](super::hash_of_key) of the request that sends the command, so that the command `why` finds it by that key. 0:
    /// none.
    pub request: u64,
    /// Hash of the content, to detect another command with the same key. 0: the hash of the encoded command is used.
    pub fingerprint: u64,
    /// Name of the principal that asks for the command. The leader checks its rules, and quotas of idempotency keys apply
    /// per principal. `None`: no rules are checked, because the program itself asks, or nobody signs in to this cluster.
    pub principal: Option<String>,
    /// The end user that the principal acts for. Each has a quota of idempotency keys of their own.
    pub user: Option<String>,
    /// Maximum time to wait for the answer, including retries.
    pub timeout: Duration,
}

impl CommandOptions {
    /// Creates the options for a command of this node. `id` is the idempotency key, and the timeout is 30 s.
    pub fn new(id: CommandId) -> Self {
        CommandOptions {
            id,
            is_client_key: false,
            request: 0,
            fingerprint: 0,
            principal: None,
            user: None,
            timeout: ServiceConfig::default().timeout,
        }
    }

    /// The cause that the log stores for a command with these options. The leader sets its expiry and its content.
    fn to_cause(&self, key: &str, fingerprint: u64) -> pb::CommandCause {
        pb::CommandCause {
            id: self.id.to_bytes(),
            fingerprint,
            expires: 0,
            principal: self.principal.clone().unwrap_or_default(),
            user: self.user.as_ref().map_or(0, |user| xxh3_64(user.as_bytes()).max(1)),
            by_client: self.is_client_key,
            request: self.request,
            key: key.to_owned(),
            trace: TraceContext::current().map(TraceContext::to_stored).unwrap_or_default(),
            content: None,
        }
    }
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandAnswer<T> {
    /// The reply of the service, or its refusal.
    pub value: T,
    /// A read that has reached these positions sees the result of the command.
    pub positions: Vec<PartitionOffset>,
    /// The command was executed earlier, and this is its stored answer. An [implicit reply](crate::service::Service::implicit_reply)
    /// of more than 4 KiB is not stored, but computed from the current state.
    pub replayed: bool,
}

/// Why a command has no reply. "Not executed" applies to this call only: an earlier one with the same idempotency key
/// and an unknown outcome may still take effect.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum CommandError {
    /// The service refused the command for a business reason. This answer is final, except for the refusal `fault`: that command is
    /// a dead letter, and its idempotency key returns the result once it is redriven.
    Refused(CommandAnswer<Refusal>),
    /// The idempotency key was used for another command.
    Mismatch,
    /// Not executed: too many commands are waiting. Retry later.
    Busy(String),
    /// Not executed: the disks are full.
    Full(String),
    /// Not executed: this caller has too many idempotency keys. Some of them expire after the given time.
    Quota(String, Duration),
    /// Not executed: the cluster was restored, and no operator has resumed it yet.
    Held,
    /// Not executed: an operator has paused the service with this name.
    Paused(String),
    /// Not executed: the partition has no leader that can be reached.
    NoQuorum(String),
    /// The command may have been executed, or may be executed later. Retry with the same idempotency key to get the
    /// result.
    Unknown(String),
    /// The cluster has no such service.
    NoService(String),
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CommandError::Refused(refusal) => write!(f, "refused: {}", refusal.value),
            CommandError::Mismatch => f.write_str("another command was sent with this idempotency key"),
            CommandError::Busy(why) => write!(f, "busy: {why}"),
            CommandError::Full(why) => write!(f, "full: {why}"),
            CommandError::Quota(why, _) => write!(f, "quota exceeded: {why}"),
            CommandError::Held => {
                f.write_str("the cluster is held since its restore, and executes no commands until `cluster resume`")
            }
            CommandError::Paused(name) => {
                write!(f, "service {name} is paused, and executes no commands until `services resume {name}`")
            }
            CommandError::NoQuorum(why) => write!(f, "no quorum: {why}"),
            CommandError::Unknown(why) => write!(f, "unknown outcome: {why}"),
            CommandError::NoService(name) => write!(f, "no service {name:?} in this cluster"),
        }
    }
}

impl std::error::Error for CommandError {}

/// Adds the name of the partition to an error that does not contain it.
pub(super) fn with_partition(service: &str, partition: u32, why: String) -> String {
    let name = format!("{service}/{partition}");
    if why.contains(&name) { why } else { format!("{name}: {why}") }
}

/// Converts the answer of a leader into a reply or a refusal.
fn into_result(answer: pb::Answer, replayed: bool) -> Result<CommandAnswer<Bytes>, CommandError> {
    let positions = answer.positions;
    match answer.outcome {
        Some(answer::Outcome::Reply(value)) => Ok(CommandAnswer { value, positions, replayed }),
        Some(answer::Outcome::Refusal(refusal)) => {
            Err(CommandError::Refused(CommandAnswer { value: Refusal(refusal), positions, replayed }))
        }
        Some(answer::Outcome::LargeReply(_)) | None => Err(CommandError::Unknown("the answer has no outcome".into())),
    }
}

impl Services {
    /// Sends a command to the leader of its partition and waits for the answer. If the leader changes, sends the
    /// command to the new one with the same idempotency key.
    ///
    /// # Errors
    /// [`CommandError`]. Each variant tells whether the command may be retried.
    pub async fn command<S: Contract>(
        &self,
        key: &str,
        command: &S::Command,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        let partitions = self.partitions(S::NAME).ok_or_else(|| self.missing_service(S::NAME))?;
        self.command_to::<S>(partition_of(key, partitions), key, command, options).await
    }

    /// The error for a service without a topic.
    fn missing_service(&self, name: &str) -> CommandError {
        self.registry
            .describe_shortage(name)
            .map_or_else(|| CommandError::NoService(name.into()), CommandError::NoQuorum)
    }

    /// Like [`Services::command`], for a partition that is given by number.
    ///
    /// # Errors
    /// As [`Services::command`].
    pub async fn command_to<S: Contract>(
        &self,
        partition: u32,
        key: &str,
        command: &S::Command,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        let command = Bytes::from(command.to_stored_checked().map_err(|why| {
            let value = Refusal::malformed(why);
            CommandError::Refused(CommandAnswer { value, positions: Vec::new(), replayed: false })
        })?);

        let fingerprint = match options.fingerprint {
            0 => xxh3_64(&command),
            given => given,
        };
        let answered =
            self.send(S::NAME, partition, key, command_call::What::Command(command), fingerprint, options).await?;

        let value = S::Reply::from_answer(&answered.value).map_err(|why| {
            CommandError::Unknown(format!(
                "the command was executed, but its reply does not fit the contract of {}: {why}",
                S::NAME
            ))
        })?;
        Ok(CommandAnswer { value, positions: answered.positions, replayed: answered.replayed })
    }

    /// Executes a dead letter again and waits for the result. If it fails again, it is a dead letter again, and the
    /// answer is a refusal. Otherwise the command of a client gets its reply or refusal, when it is repeated with its idempotency key.
    ///
    /// # Errors
    /// As [`Services::command`]. Refusals are `unknown-dead-letter`, `dead-letter-settled` and `fault`.
    pub async fn redrive(
        &self,
        service: &str,
        partition: u32,
        letter: u64,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let what = command_call::What::Redrive(letter);
        let answered = self.send(service, partition, "", what, letter.wrapping_add(1), options).await?;
        Ok(CommandAnswer { value: (), positions: answered.positions, replayed: answered.replayed })
    }

    /// Discards a dead letter. Inputs that waited behind it are executed.
    ///
    /// # Errors
    /// As [`Services::redrive`].
    pub async fn discard(
        &self,
        service: &str,
        partition: u32,
        letter: u64,
        reason: &str,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let fingerprint = xxh3_64(reason.as_bytes()) ^ letter.wrapping_add(1);
        let what = command_call::What::Discard(pb::DiscardCall { letter, reason: reason.into() });
        let answered = self.send(service, partition, "", what, fingerprint, options).await?;
        Ok(CommandAnswer { value: (), positions: answered.positions, replayed: answered.replayed })
    }

    /// Cancels a timer or a pending effect, also while its service is paused. `timer` is the number at the end of the id that the
    /// command `timers` shows. An effect becomes a dead letter.
    ///
    /// # Errors
    /// As [`Services::command`]. Refusals are `unknown-timer`, and `rule-violated` for a schedule that the program declares, or if
    /// the service is not [`CANCELLABLE`](crate::service::Service::CANCELLABLE).
    pub async fn cancel_timer(
        &self,
        service: &str,
        partition: u32,
        timer: u64,
        reason: &str,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let call = pb::CancelCall { timer, reason: reason.into() };
        let fingerprint = xxh3_64(&call.encode_to_vec());
        let answered =
            self.send(service, partition, "", command_call::What::Cancel(call), fingerprint, options).await?;
        Ok(CommandAnswer { value: (), positions: answered.positions, replayed: answered.replayed })
    }

    /// Makes a partition of a service skip the event of a source at `event.offset`, also while the service is paused. When the
    /// partition reaches that event, it stores it as a dead letter without calling any rules. Each partition reads all events, so
    /// send this to each.
    ///
    /// # Errors
    /// As [`Services::command`]. Refusals are `event-already-read`, and `rule-violated` if the event is in no source of the service.
    pub async fn skip_event(
        &self,
        service: &str,
        partition: u32,
        event: PartitionOffset,
        reason: &str,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let call = pb::SkipCall {
            topic: event.topic,
            partition: event.partition,
            offset: event.offset,
            reason: reason.into(),
        };
        let fingerprint = xxh3_64(&call.encode_to_vec());
        let answered = self.send(service, partition, "", command_call::What::Skip(call), fingerprint, options).await?;
        Ok(CommandAnswer { value: (), positions: answered.positions, replayed: answered.replayed })
    }

    /// Sends any kind of command, and counts it in the metrics.
    pub(crate) async fn send(
        &self,
        service: &str,
        partition: u32,
        key: &str,
        what: command_call::What,
        fingerprint: u64,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<Bytes>, CommandError> {
        let began = Instant::now();
        let answer = self.send_to_leader(service, partition, key, what, fingerprint, options).await;

        let outcome = match &answer {
            Ok(_) => "ok",
            Err(CommandError::Refused(_)) => "refused",
            Err(CommandError::Mismatch) => "mismatch",
            Err(CommandError::Busy(_)) => "busy",
            Err(CommandError::Full(_)) => "full",
            Err(CommandError::Quota(..)) => "quota",
            Err(CommandError::Held) => "held",
            Err(CommandError::Paused(_)) => "paused",
            Err(CommandError::NoQuorum(_)) => "no-quorum",
            Err(CommandError::Unknown(_)) => "unknown",
            // Not counted: a client may have made up the name of the service, which is a label.
            Err(CommandError::NoService(_)) => return answer,
        };
        if let Ok(log) = self.log() {
            log.recorder().count(&COMMANDS, &[service, outcome]);
            log.timer(&COMMAND_SECONDS, service).record(began.elapsed());
        }

        if let Err(CommandError::Busy(why) | CommandError::Quota(why, _)) = &answer {
            let sender = options.principal.as_ref().map_or_else(String::new, |name| format!(" of {name:?}"));
            self.registry.refusals.record(format!("commands{sender} are not executed: {why}"));
        }
        answer
    }

    async fn send_to_leader(
        &self,
        service: &str,
        partition: u32,
        key: &str,
        what: command_call::What,
        fingerprint: u64,
        options: &CommandOptions,
    ) -> Result<CommandAnswer<Bytes>, CommandError> {
        let cause = options.to_cause(key, fingerprint);
        let call = pb::CommandCall { cause: Some(cause), what: Some(what), time_limit: 0 };

        let began = Instant::now();
        // The last report of full disks, and the last other reason for which a node has not accepted the command.
        let mut full = None;
        let mut why = String::from("no node has answered as the leader");
        let mut unaccepted_since = began;
        let mut search = LeaderSearch::new(None);

        // The loop ends with the error that applies if no attempt was executed.
        let failure = loop {
            // This node checks for a pause, because the partition may have no leader that works.
            if needs_rules(call.what.as_ref()) && self.is_paused(service).await {
                break CommandError::Paused(service.into());
            }

            let left = options.timeout.saturating_sub(began.elapsed());
            // Decide whether to wait for an election. After an attempt with an unknown outcome (a doubt), wait until the timeout,
            // because the next leader knows the outcome. Otherwise wait only briefly, and not at all for full disks.
            let waited = unaccepted_since.elapsed();
            let needs_leader = search.doubt().is_some() || (full.is_none() && waited < ELECTION_TIMEOUT);
            let node = match self.next_node(&mut search, (service, partition), waited, needs_leader) {
                Ok(Some(node)) if !left.is_zero() => node,
                Ok(_) => break self.not_accepted(service, partition, full, why),
                Err(LogError::UnknownTopic(topic)) => break self.missing_service(&topic),
                Err(error) => break CommandError::NoQuorum(error.to_string()),
            };

            let call = pb::CommandCall { time_limit: left.as_micros() as u64, ..call.clone() };
            let asked = Instant::now();
            let mut hint = None;
            match self.call_node(node, service, partition, service_call::What::Command(call), left).await {
                Outcome::Answered(pb::Answered { answer: Some(answer), replayed }) => {
                    match into_result(answer, replayed) {
                        // Without positions, the leader has not executed the command: the principal lacks the right. An
                        // earlier attempt may have been executed.
                        Err(CommandError::Refused(refused)) if refused.positions.is_empty() => {
                            break CommandError::Refused(refused);
                        }
                        result => return result,
                    }
                }
                Outcome::Mismatch(_) => return Err(CommandError::Mismatch),
                Outcome::TooLarge(why) => {
                    return Err(CommandError::Unknown(format!("the command was executed, but {why}")));
                }
                // Not a final answer, because an earlier attempt may have been executed.
                Outcome::Busy(_) | Outcome::Quota(_) if search.doubt().is_some() => {}
                Outcome::Held(_) => break CommandError::Held,
                Outcome::Busy(why) => break CommandError::Busy(why),
                Outcome::Quota(after) => {
                    let why =
                        format!("{service}/{partition} stores the maximum number of idempotency keys for this caller");
                    break CommandError::Quota(why, Duration::from_micros(after));
                }
                Outcome::NotLeader(0) => why = format!("node {node} is not the leader"),
                // Keep `why`: an earlier answer of the leader names a cause, and a redirection does not.
                Outcome::NotLeader(leader) => hint = Some(leader),
                Outcome::Unavailable(reason) => {
                    why = reason;
                    // The node led the partition until now, so there may soon be another leader.
                    if asked.elapsed() >= QUORUM_TIMEOUT {
                        unaccepted_since = Instant::now();
                    }
                }
                // The partition may move to replicas that have free space.
                Outcome::Full(reason) => full = Some(reason),
                Outcome::Unknown(reason) => {
                    search.set_doubt(reason);
                    unaccepted_since = Instant::now();
                }
                Outcome::Answered(_) | Outcome::Query(_) => {
                    search.set_doubt(format!("unexpected answer from node {node}"));
                }
            }

            world::sleep(search.failed(hint).min(left)).await;
        };

        // An attempt without an answer may have been executed, or may be executed later.
        Err(match search.doubt() {
            Some(why) => CommandError::Unknown(with_partition(service, partition, why.to_owned())),
            None => failure,
        })
    }

    async fn is_paused(&self, service: &str) -> bool {
        let Ok(log) = self.log() else { return false };
        log.confirm_paused(service).await
    }

    /// The error for a command that no node has accepted in time. `full` is a report of full disks, `why` any other reason.
    fn not_accepted(&self, service: &str, partition: u32, full: Option<String>, why: String) -> CommandError {
        match full {
            Some(full) => CommandError::Full(full),
            None if self.log().is_ok_and(|log| log.time().is_disputed) => CommandError::NoQuorum(
                "the clocks of the nodes disagree: correct them, or start the nodes that are down".into(),
            ),
            None => CommandError::NoQuorum(with_partition(service, partition, why)),
        }
    }
}

//! Receives a command at the node that leads its partition: checks the sender's rights, queues the command for the leader loop, and
//! waits for the answer. A *held* cluster (restored from a backup, and not resumed yet) refuses the commands of
//! [held services](Log::is_service_held).
use super::{ServiceHost, unavailable};
use crate::{
    engine::leader::{LeaderMessage, MAX_WAITING_COMMANDS},
    security::access::{AccessDenied, Principal, Right},
    service::{AnyService, Refusal, Unreadable},
};
use corduroy_log::{
    Log,
    world::{self, Instant},
};
use corduroy_proto::runtime::{self as pb, answer, command_call::What, service_answer::Outcome};
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// How often a waiting caller re-checks that this node still leads.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(500);

impl ServiceHost {
    /// Executes a command, if this node leads the partition.
    pub(crate) async fn execute_command(&self, partition: u32, call: pb::CommandCall) -> pb::ServiceAnswer {
        let service = self.name();
        let (Some(local), Some(log)) =
            (self.local_replica(partition).filter(|_| self.leads(partition)), self.log.get())
        else {
            return self.not_leader(partition);
        };

        if let Err(denied) = require_access(log, service, &call).await {
            return refused(Refusal::new("not-allowed", denied.to_string()));
        }
        if let Some(What::PublicCommand(command)) = &call.what
            && let Err(refusal) = require_public(&*self.service, command)
        {
            return refused(refusal);
        }
        // Boxed, because this future is large and rarely needed.
        if log.is_service_held(service) && Box::pin(log.confirm_held()).await.unwrap_or(true) {
            return pb::ServiceAnswer { outcome: Some(Outcome::Held(true)) };
        }

        let queue = local.queue();
        let Ok(permit) = queue.clone().try_acquire_owned() else {
            let why = format!("{service}/{partition}: the queue of {MAX_WAITING_COMMANDS} commands is full");
            return pb::ServiceAnswer { outcome: Some(Outcome::Busy(why)) };
        };
        let timeout = Duration::from_micros(call.time_limit);
        let (waiter, answer) = oneshot::channel();
        if local.send(LeaderMessage::Command { call, waiter, permit }).is_err() {
            return self.not_leader(partition);
        }

        // A new mailbox means that the leader has started again. If a rule has hung, the old one never answers.
        let still_leads = || self.leads(partition) && Arc::ptr_eq(&queue, &local.queue());
        self.await_answer(partition, answer, timeout, still_leads).await
    }

    /// Waits for the answer of the leader. The outcome is unknown if the time is up, or if the leader changes first.
    async fn await_answer(
        &self,
        partition: u32,
        mut answer: oneshot::Receiver<pb::ServiceAnswer>,
        timeout: Duration,
        still_leads: impl Fn() -> bool,
    ) -> pb::ServiceAnswer {
        let service = self.name();
        let began = Instant::now();
        let mut has_led = true;
        loop {
            let left = timeout.saturating_sub(began.elapsed());
            return match world::timeout(left.min(LEADERSHIP_CHECK), &mut answer).await {
                Ok(Ok(mut answer)) => {
                    if let Some(Outcome::Answered(answered)) = &mut answer.outcome
                        && let Some(own) = answered.answer.as_mut().and_then(|answer| answer.positions.last_mut())
                    {
                        own.topic = service.into();
                        own.partition = partition;
                    }
                    answer
                }
                Err(_) if left <= LEADERSHIP_CHECK => {
                    unknown_outcome(format!("{service}/{partition} did not answer within {timeout:.1?}"))
                }
                // A leader that stops still answers its callers, so wait for one more interval after the leadership has ended.
                Err(_) if has_led => {
                    has_led = still_leads();
                    continue;
                }
                _ => unknown_outcome(format!("{service}/{partition} got another leader before it answered")),
            };
        }
    }

    /// Whether this node leads the partition.
    fn leads(&self, partition: u32) -> bool {
        let here = self.log.get().and_then(|log| log.partition(self.name(), partition).ok());
        here.is_some_and(|here| here.leader_term().is_some())
    }

    /// The answer that redirects the caller to the leader. If no other node is known to lead, it names node 0, or says that the service
    /// has stopped here.
    fn not_leader(&self, partition: u32) -> pb::ServiceAnswer {
        let leadership = self.log.get().and_then(|log| log.leadership(self.name(), partition).ok());
        let leader = leadership.and_then(|known| known.leader);
        let leader = leader.filter(|leader| self.log.get().is_none_or(|log| log.node() != *leader));
        match self.describe_stop(partition).filter(|_| leader.is_none()) {
            Some(why) => unavailable(why),
            None => pb::ServiceAnswer { outcome: Some(Outcome::NotLeader(leader.unwrap_or_default())) },
        }
    }
}

/// Checks again whether the sender of a command may send it. The node that received the request has checked it, too,
/// but may not know of a revocation yet. Commands of the nodes themselves have no principal, and neither has any command
/// if nobody signs in.
async fn require_access(log: &Log, service: &str, call: &pb::CommandCall) -> Result<(), AccessDenied> {
    let principal = call.cause.as_ref().map_or("", |cause| cause.principal.as_str());
    let right = match call.what {
        Some(What::Redrive(_) | What::Discard(_) | What::Cancel(_) | What::Skip(_)) => Right::Operate,
        // A route has made this command. Only that route knows whether it serves tenants.
        Some(What::Command(_)) => Right::TenantWrite(service),
        Some(What::PublicCommand(_)) | None => Right::Write(service),
    };
    if principal.is_empty() { Ok(()) } else { Principal::require_again(log, principal, right).await }
}

fn require_public(service: &dyn AnyService, command: &[u8]) -> Result<(), Refusal> {
    match service.is_public(command) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Refusal::new(
            "not-allowed",
            format!("{} does not take this command from clients: see its `is_public`", service.info().name),
        )),
        Err(Unreadable(why)) => Err(Refusal::malformed(why)),
    }
}

fn refused(refusal: Refusal) -> pb::ServiceAnswer {
    let answer = pb::Answer { outcome: Some(answer::Outcome::Refusal(refusal.0)), ..pb::Answer::default() };
    pb::ServiceAnswer { outcome: Some(Outcome::Answered(pb::Answered { answer: Some(answer), replayed: false })) }
}

fn unknown_outcome(why: String) -> pb::ServiceAnswer {
    pb::ServiceAnswer { outcome: Some(Outcome::Unknown(why)) }
}

//! Answers the commands and queries that a [`client`](crate::client) on any node sends.
//!
//! ```text
//!   call from another node ─▶ answer_call ─┐
//!   call from this node ───────────────────┴─▶ execute ─▶ ServiceHost ─▶ commands: sent to the leader of the partition
//!                                                                     └▶ queries: read from the replica, or the log
//! ```
//!
//! - `host`: a service on this node, with its replicas.
//! - `events`: reads events by their offsets. `response_size`: limits the size of an answer.
mod commands;
mod events;
mod host;
mod queries;
pub(crate) mod response_size;

pub(crate) use host::{AnyHost, Backlog, DeadLetters, ServiceHost};

use crate::registry::Registry;
use bytes::Bytes;
use corduroy_log::world::World;
use corduroy_proto::runtime::{self as pb, service_answer::Outcome, service_call};
use prost::Message;
use std::sync::Arc;

/// Handles a call from another node.
pub(crate) async fn answer_call<W: World>(registry: Arc<Registry<W>>, call: Bytes) -> Result<Bytes, String> {
    let call = pb::ServiceCall::decode(call).map_err(|error| format!("invalid call: {error}"))?;
    if let Some(service_call::What::Group(call)) = call.what {
        let call = Message::decode(call).map_err(|error| format!("invalid call: {error}"))?;
        return Ok(registry.group_mailbox.ask(call).await?.encode_to_vec().into());
    }
    Ok(execute(&registry, call).await.encode_to_vec().into())
}

/// Executes a call on this node.
pub(crate) async fn execute<W: World>(registry: &Registry<W>, call: pb::ServiceCall) -> pb::ServiceAnswer {
    let Some(host) = registry.host(&call.service).cloned() else {
        return unavailable(format!("service {:?} does not run on this node", call.service));
    };
    match call.what {
        Some(service_call::What::Command(command)) => host.command(call.partition, command).await,
        Some(service_call::What::Query(query)) => host.query(call.partition, query).await,
        Some(service_call::What::Objection(objection)) => {
            host.take_objection(call.partition, objection);
            pb::ServiceAnswer::default()
        }
        Some(service_call::What::Group(_)) | None => unavailable("the call is empty".into()),
    }
}

/// The answer to a call that was not executed.
fn unavailable(why: String) -> pb::ServiceAnswer {
    pb::ServiceAnswer { outcome: Some(Outcome::Unavailable(why)) }
}

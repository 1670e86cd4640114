//! A service on this node. It answers the commands and queries that any node sends.
//!
//! ```text
//!   Registry::execute ─▶ ServiceHost ─▶ commands: sent to the leader of the partition
//!                                    └▶ queries: read from the replica, its view (`find`), or the log (`events`)
//! ```
mod commands;
mod events;
mod find;
mod queries;
mod replicas;
mod response_size;

pub(crate) use replicas::{Backlog, DeadLetters, ServiceHost};
pub(crate) use response_size::fit_for_peer;

use corduroy_proto::runtime::{self as pb, service_answer::Outcome};

/// The answer to a call that was not executed.
pub(crate) fn unavailable(why: String) -> pb::ServiceAnswer {
    pb::ServiceAnswer { outcome: Some(Outcome::Unavailable(why)) }
}

//! Authorization. A principal is the sender of a request: a name, and rules that say which rights it has.
//!
//! ```text
//!   token or session ─▶ authenticate ─▶ Principal ─▶ require(Right) ─▶ handler ─▶ command ─▶ leader checks again
//!                            │                            └▶ 403, PERMISSION_DENIED
//!                            └▶ 401, UNAUTHENTICATED
//! ```
//!
//! - The module `authentication` finds the sender of a request.
//! - `lease`: whether this node may rely on its cluster map.
//! - `pace`: how long a principal pauses after it has taken time from others. `pacer` makes it wait, at all nodes.
//! - `principal`: the sender of a request, and its rules.
//! - `quota`: limits each principal's share of a common resource, such as memory.
//! - `rounds`: counts the reads that wait for other nodes as load.
//! - `rules`: rights, rules and roles.
//! - `share`: the memory, threads and waiting calls that each principal gets of a node.
//! - `window`: the appends, changes of cursors and commands that each principal may have in flight.
//!
//! The rules of each principal are stored as an [`AccessGrant`](corduroy_log::AccessGrant) in the cluster map, the replicated
//! metadata of the cluster. So every node knows them.
//!
//! **Invariant**: a request without a [`Principal`] is refused. It is never treated as an internal request of the node.
mod lease;
mod pace;
mod pacer;
mod principal;
mod quota;
mod rounds;
mod rules;
mod share;
mod window;

pub use corduroy_tls::CLUSTER_KEY;
pub(crate) use lease::AccessLease;
pub(crate) use pacer::Pacer;
pub(crate) use principal::check_new_name;
pub use principal::{AccessDenied, Principal};
pub use quota::QuotaPermit;
pub(crate) use quota::{Quota, describe_used_share, take_turns_by_owner};
pub(crate) use rules::Rules;
pub use rules::{Right, consumer_of};
pub use share::{Share, Slot};
pub(crate) use share::{Shares, Turns, charging_rest};
pub use window::WritePermit;
pub(crate) use window::{Write, WriteKind};

use crate::program;
use std::time::Duration;

/// How long a check waits for this node's cluster map, because another node may have changed access just now.
pub(crate) const MAP_DELAY: Duration = Duration::from_secs(1);

/// Why the sender of a request is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSignedIn {
    /// The request has neither a token nor a session.
    #[error(
        "the request has no credentials: `{program} access new` creates some, `{program} access token` a token for curl",
        program = program::name()
    )]
    NoCredentials,
    /// No grant has this token. Another node may have created it just now.
    #[error("the token is not valid: it was revoked, or it belongs to another cluster")]
    UnknownToken,
    /// The grant or the session has expired.
    #[error("the credentials have expired: `{} access renew` creates others", program::name())]
    Expired,
    /// This node may not know all tokens: it is starting, or has no connection to a majority of the nodes. Another
    /// attempt may succeed, or another node.
    #[error(
        "this node cannot check credentials now: it is starting, or cannot reach the leader of _cluster/0. The cluster key still works on the admin port"
    )]
    Unavailable,
    /// The credentials are valid, but their holder has used up its share of the node's connections, calls or memory.
    #[error("these credentials have too many connections or requests in progress at this node: try again later")]
    OverQuota,
}

//! The adapters between openraft and the rest of the crate.
//!
//! ```text
//!   partition ──▶ Raft ──▶ LogStore ──▶ wal::PartitionLog              entries, votes, commit marks: one ordered writer
//!                  │  └──▶ StateMachine ──▶ partition::AppliedState    gives batches their offsets
//!                  └─────▶ Network ──▶ peer::Peers                     streams on the connections between nodes
//! ```
//!
//! `partition` and `server` use openraft's types, too. The rest of the crate uses the aliases below and
//! our own `LogId` and `Vote`.
//!
//! These settings in `config` and `types` are needed for safety. There is one leader per term (`leader_id_std`). Pre-vote is on.
//! There are no lease reads. openraft takes no snapshot by itself.
mod commit_clock;
mod config;
mod convert;
mod log_store;
mod network;
mod snapshot;
mod state_machine;
mod types;
mod window;

pub(crate) use commit_clock::CommitClock;
pub(crate) use config::config;
pub(crate) use convert::{InvalidMembership, last_member, wal_entry_from_wire, wal_entry_to_wire};
pub(crate) use convert::{from_log_id, from_vote, to_append_request, to_log_id, to_vote, transfer_request};
pub(crate) use convert::{heartbeat_request, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire};
pub(crate) use log_store::{LogStore, become_sole_member, has_only_voted, write_first_entry};
pub(crate) use network::{Network, StreamFloor};
pub(crate) use state_machine::{StateMachine, to_snapshot};
pub(crate) use types::{ApplyResult, Metrics, Raft, RaftConfig, TypeConfig};

#[cfg(test)]
mod tests;

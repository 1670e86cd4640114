//! Tests of the WAL in the simulated world, whose disk loses data that was not synced.
mod harness;

mod appends;
mod closing;
mod crashes;
mod damage;
mod failures;
mod footers;
mod formats;
mod identities;
mod idle;
mod interleaved;
mod manifests;
mod model;
mod offline;
mod real;
mod recovery;
mod relocation;
mod space;
mod tails;

use super::{EntryKind, PeerIdentity, WalEntry};
use crate::{
    error::OpenError,
    halt::Halt,
    id::{LogId, Vote},
};
use harness::*;

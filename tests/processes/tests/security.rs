//! Clusters with a cluster key, as real processes.
//!
//! - `strangers`: clients and nodes that do not belong to a cluster, at each of its ports. They send what `calls` and
//!   `routes` have.
//! - `floods`: what strangers can cost a node. `rights`: cursors, renewals, and what the audit log says.
//! - `rotation`: the cluster key is replaced under load.
//! - `revocation`: a node is alone, and may have missed a revocation.
//! - `hosts`: a cluster on three hosts of a `network`, started as the README says.
mod calls;
mod routes;
mod strangers;

mod floods;
mod revocation;
mod rights;
mod rotation;

mod hosts;
mod network;

use corduroy_tls::ClusterKey;
use std::time::Duration;

/// A cluster key with a new authority, which expires after `time`. It trusts the authority of `key`, too. Nodes with
/// `key` do not trust the new one.
fn with_new_authority(key: &ClusterKey, time: Duration) -> ClusterKey {
    let new = ClusterKey::generate_valid_for(key.cluster(), time).to_text();
    let old = key.to_text();
    let value = |name: &str| old.lines().find_map(|line| line.strip_prefix(name)).expect("each key file has it");
    let text = format!("{}old_secret = {}\ntrusted = {}\n", *new, value("secret = "), value("authority = "));
    ClusterKey::parse(&text).expect("a key file as during a rotation")
}

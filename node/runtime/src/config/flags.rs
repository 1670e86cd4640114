//! The settings that have flags: the identity of a node, and its addresses.
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, str::FromStr};

/// The keys of [`Flags`] in a configuration file. `nodes` is a list of tables with the keys of [`NodeEntry`].
pub(super) const FLAG_KEYS: &[&str] = &[
    "cluster_key",
    "cluster_id",
    "node_id",
    "data",
    "insecure_dev",
    "services",
    "listen.http",
    "listen.grpc",
    "listen.peer",
    "listen.admin",
    "nodes",
    "nodes.id",
    "nodes.peer",
    "nodes.grpc",
    "nodes.http",
    "nodes.admin",
    "nodes.services",
    "join",
    "address",
];

/// The settings that have a flag. `None`: not given.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Flags {
    /// `--cluster-key`. Not serialized: that fails for a path that is not UTF-8.
    #[serde(skip_serializing)]
    pub cluster_key: Option<PathBuf>,
    /// `--cluster-id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// `--id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
    /// `--data`. Not serialized, as `cluster_key`.
    #[serde(skip_serializing)]
    pub data: Option<PathBuf>,
    /// `--insecure-dev`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insecure_dev: Option<bool>,
    /// `--services`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// `--listen-http`, `--listen-grpc`, `--listen-peer`, `--listen-admin`.
    pub listen: ListenSettings,
    /// `--peers`. Replaces the list in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<NodeEntry>>,
    /// `--join`. With it, `nodes` only says which services the other nodes run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join: Option<Vec<String>>,
    /// `--address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// Addresses on which a node listens, as host:port. `None`: the defaults in `docs/reference/settings.md`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenSettings {
    /// HTTP: JSON routes, console, health and metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// gRPC for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// Connections from other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// gRPC for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
}

/// An entry of `[[nodes]]`: a node of the cluster. Addresses are host:port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Node id, from 1.
    pub id: u64,
    /// Address for other nodes.
    pub peer: String,
    /// gRPC address for clients. Optional: nodes send their addresses to each other.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub grpc: String,
    /// HTTP address. Optional.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub http: String,
    /// gRPC address for operators. Optional.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub admin: String,
    /// Services that the node runs. Missing or empty: all. The setting `services` overrides it on the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
}

/// A text is not a [`NodeEntry`] of the form `ID=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not ID=HOST:PORT")]
pub struct InvalidNodeEntry {
    text: String,
}

/// Parses `ID=HOST:PORT`, an element of `--peers`.
impl FromStr for NodeEntry {
    type Err = InvalidNodeEntry;

    fn from_str(text: &str) -> Result<Self, InvalidNodeEntry> {
        let wrong = || InvalidNodeEntry { text: text.to_owned() };
        let (id, peer) = text.split_once('=').ok_or_else(wrong)?;
        Ok(NodeEntry {
            id: id.trim().parse().map_err(|_| wrong())?,
            peer: peer.trim().to_owned(),
            grpc: String::new(),
            http: String::new(),
            admin: String::new(),
            services: None,
        })
    }
}

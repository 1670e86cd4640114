//! The advice that is printed when a node halts (stops itself) because its data is damaged or lost: the command that starts a new
//! node in its place. `corduroy up` finds this advice in the log file of the node, and repeats it.
use crate::{commands::up::program_name, exit::halt_name};
use corduroy_runtime::config::{ADMIN_PORT, GRPC_PORT, HTTP_PORT, NodeConfig, PEER_PORT};
use std::{net::SocketAddr, path::Path};

/// First line of the advice.
pub(crate) const KEEP: &str =
    "  Keep this directory, and let a new node take its place. The others refuse it if they need the old one:";

/// First line of the advice for the only node of a cluster.
const RESTORE: &str = "  Keep this directory. No other node has its data, so restore a backup, or what is left of it:";

/// Whether a node that halted with this exit code cannot continue with its data.
pub(crate) fn is_needed(exit_code: i32) -> bool {
    matches!(halt_name(exit_code), Some("CORRUPT" | "DATA_LOSS"))
}

/// Two lines: what to do, and the command for it. `file`: the configuration file of the node.
pub(super) fn advice(file: Option<&Path>, config: &NodeConfig) -> String {
    let NodeConfig { log, listen, .. } = config;
    let (own, others): (Vec<_>, Vec<_>) = log.nodes.iter().partition(|node| node.id == log.node);
    let contacts = match &config.join {
        Some(join) => join.contacts.join(","),
        None => others.iter().map(|node| node.peer.as_str()).collect::<Vec<_>>().join(","),
    };
    if contacts.is_empty() {
        return format!("{RESTORE}\n    {} help restore", program_name());
    }

    // The peer address is unknown if the node chooses it when it joins.
    let address = own.first().map(|node| node.peer.clone()).filter(|address| !address.is_empty());
    let mut flags = Vec::new();
    let mut add = |flag: &str, value: String| flags.push(format!("--{flag} {value}"));
    if let Some(file) = file {
        add("config", file.display().to_string());
    }
    add("join", contacts);
    if let Some(address) = &address {
        add("address", address.clone());
    }

    for (name, listening, usual) in [
        ("http", listen.http, HTTP_PORT),
        ("grpc", listen.grpc, GRPC_PORT),
        ("peer", listen.peer, PEER_PORT),
        ("admin", listen.admin, ADMIN_PORT),
    ] {
        let is_known = name == "peer" && address.as_ref().is_some_and(|address| is_default(listening, address));
        if listening.port() != 0 && !is_known && !(listening.ip().is_unspecified() && listening.port() == usual) {
            add(&format!("listen-{name}"), listening.to_string());
        }
    }

    if !log.services.is_empty() {
        add("services", log.services.join(","));
    }
    let dir = log.dir.display();
    add("data", dir.to_string());
    match &config.cluster_key {
        Some(key) => add("cluster-key", key.path.display().to_string()),
        None => add("insecure-dev --cluster-id", log.cluster.to_string()),
    }

    format!("{KEEP}\n    mv {dir} {dir}.damaged && {} node {}", program_name(), flags.join(" "))
}

/// The last advice in the output of a node.
pub(crate) fn advice_in(output: &str) -> Option<&str> {
    let advice = &output[output.rfind(KEEP).max(output.rfind(RESTORE))?..];
    let (end, _) = advice.match_indices('\n').nth(1).unwrap_or((advice.len(), ""));
    Some(&advice[..end])
}

/// Whether a node that is reached at `address` listens here by default.
fn is_default(listening: SocketAddr, address: &str) -> bool {
    let is_same_port = address.ends_with(&format!(":{}", listening.port()));
    listening.to_string() == address || (listening.ip().is_unspecified() && is_same_port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_runtime::config::{ConfigSources, Flags, NodeEntry};

    const CLUSTER: &str = "01920000-0000-7000-8000-000000000001";

    /// The flags in the advice for a node without security.
    fn flags_for(flags: Flags) -> String {
        let cluster_id = Some(CLUSTER.into());
        let data = Some("node-3".into());
        let flags = Flags { cluster_id, data, insecure_dev: Some(true), ..flags };
        let config = NodeConfig::load(&ConfigSources { flags, ..ConfigSources::default() }).expect("valid");
        let advice = advice(None, &config);
        let (lines, flags) = advice.split_once(" node --").expect("a command");
        assert!(lines.starts_with(&format!("{KEEP}\n    mv node-3 node-3.damaged && ")), "{lines}");
        flags.replace(CLUSTER, "UUID")
    }

    #[test]
    fn advice_names_the_other_nodes_and_the_old_addresses() {
        let entry = |id: u64| NodeEntry {
            id,
            peer: format!("127.0.0.1:{}", 7100 + id),
            grpc: String::new(),
            http: String::new(),
            admin: String::new(),
            services: None,
        };
        let nodes = Some((1..=3).map(entry).collect());
        assert_eq!(
            flags_for(Flags { node_id: Some(3), nodes, services: Some(vec!["none".into()]), ..Flags::default() }),
            "join 127.0.0.1:7101,127.0.0.1:7102 --address 127.0.0.1:7103 --listen-http 127.0.0.1:8003 \
             --listen-grpc 127.0.0.1:7003 --listen-admin 127.0.0.1:7203 --services none --data node-3 --insecure-dev \
             --cluster-id UUID"
        );
    }

    #[test]
    fn node_that_joined_is_started_as_before() {
        let join = Some(vec!["127.0.0.1:7101".into()]);
        let expected = "join 127.0.0.1:7101 --data node-3 --insecure-dev --cluster-id UUID";
        assert_eq!(flags_for(Flags { join, ..Flags::default() }), expected);
    }

    #[test]
    fn only_damaged_and_lost_data_need_a_new_node() {
        let needed: Vec<i32> = (0..=80).filter(|code| is_needed(*code)).collect();
        assert_eq!(needed, [71, 72]);
    }
}

//! Validates the settings that have flags: the cluster key (the secret file that all nodes share), the identity of a node, and its
//! addresses. Also has the default ports.
use super::{
    ADMIN_PORT, ClusterKeyFile, ConfigError, GRPC_PORT, HTTP_PORT, Listen, PEER_PORT, SettingsReader, flags::NodeEntry,
};
use corduroy_log::{ClusterId, NodeAddress, check_name};
use corduroy_tls::ClusterKey;
use std::{
    net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs},
    path::PathBuf,
};

/// The highest id in the list of nodes.
const MAX_NODE_ID: u64 = 9_999;

impl SettingsReader {
    /// The cluster key. `None`: the node runs without security.
    pub(super) fn cluster_key(&self) -> Result<Option<ClusterKeyFile>, ConfigError> {
        let path = self.flags.cluster_key.clone().filter(|path| !path.as_os_str().is_empty());
        let refuse = |text: &str| Err(ConfigError::ClusterKey(text.into()));
        match (path, self.is_insecure()) {
            (Some(path), false) => match ClusterKey::load(&path) {
                Ok(key) => Ok(Some(ClusterKeyFile { path, key })),
                Err(error) => refuse(&error.to_string()),
            },
            (None, true) => Ok(None),
            (Some(_), true) => refuse(
                "there is a cluster key, and --insecure-dev, which runs a node without security: omit one of them",
            ),
            (None, false) => refuse(
                "this node has no cluster key: make one with `corduroy cluster new cluster.key` and give --cluster-key \
                 cluster.key, or give --insecure-dev to run without security on this machine",
            ),
        }
    }

    /// The cluster id, which a cluster key contains.
    pub(super) fn cluster(&self, key: Option<&ClusterKeyFile>) -> Result<ClusterId, ConfigError> {
        let of_key = key.map(|file| ClusterId(file.key.cluster()));
        let Some(text) = self.flags.cluster_id.as_ref().filter(|text| !text.is_empty()) else {
            return of_key.ok_or_else(|| self.missing_cluster_id());
        };

        let wrong = |problem: &str| self.wrong("cluster_id", format!("{text:?}"), problem);
        let invalid = "is not a UUID; create one with `uuidgen` and use it on all nodes of the cluster";
        let cluster: ClusterId = text.parse().map_err(|_| wrong(invalid))?;
        match of_key.filter(|of_key| *of_key != cluster) {
            Some(of_key) => Err(wrong(&format!("the cluster key has another one, {of_key}; omit this setting"))),
            None => Ok(cluster),
        }
    }

    fn missing_cluster_id(&self) -> ConfigError {
        let joins = self.flags.join.iter().flatten().any(|contact| !contact.is_empty());
        let problem = if joins {
            "the id of the running cluster is missing: give --cluster-id, or the --config of its nodes. \
             `corduroy up` writes that to .corduroy/cluster.toml"
        } else {
            "the cluster id is missing: give --cluster-id (a UUID, equal on all nodes) or set cluster_id in \
             the configuration file"
        };
        ConfigError::Missing(problem.into())
    }

    pub(super) fn data(&self) -> Result<PathBuf, ConfigError> {
        self.flags.data.clone().filter(|data| !data.as_os_str().is_empty()).ok_or_else(|| {
            ConfigError::Missing(
                "the data directory is missing: give --data or set data in the configuration file".into(),
            )
        })
    }

    /// The entry of this node in the list of nodes.
    pub(super) fn own_entry(&self) -> Result<&NodeEntry, ConfigError> {
        let Some(own) = self.flags.node_id.filter(|id| *id != 0) else {
            return Err(ConfigError::Missing(
                "the node id is missing: give --id (from 1) or set node_id in the configuration file. To join a running \
                 cluster, give --join"
                    .into(),
            ));
        };
        if own > MAX_NODE_ID {
            return Err(self.wrong("node_id", own, "must be from 1 to 9999"));
        }

        let nodes = self.flags.nodes.as_deref().unwrap_or_default();
        if nodes.is_empty() {
            return Err(ConfigError::Missing(
                "the list of nodes is missing: give --peers \"1=127.0.0.1:7101,2=127.0.0.1:7102,...\" or add \
                 [[nodes]] to the configuration file"
                    .into(),
            ));
        }

        let mut ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
        ids.sort_unstable();
        if let Some(equal) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(self.wrong("nodes", equal[0], "two nodes have this id"));
        }
        if ids[0] == 0 {
            return Err(self.wrong("nodes", 0, "node ids start at 1"));
        }
        if let Some(id) = ids.iter().find(|id| **id > MAX_NODE_ID) {
            return Err(self.wrong("nodes", *id, "node ids must be from 1 to 9999"));
        }

        let entry = nodes.iter().find(|node| node.id == own);
        entry.ok_or_else(|| self.wrong("node_id", own, format!("is not one of the cluster's nodes {ids:?}")))
    }

    /// The services that this node runs; empty: all. Their names are also names of topics.
    pub(super) fn services(&self, own: &NodeEntry) -> Result<Vec<String>, ConfigError> {
        let given = self.flags.services.clone().filter(|services| !services.is_empty());
        let mut services = given.or_else(|| own.services.clone()).unwrap_or_default();
        services.sort();
        services.dedup();

        for service in services.iter().filter(|service| *service != corduroy_log::PEOPLE_TOPIC) {
            check_name(service).map_err(|_| {
                let problem = "is not a valid service name: use up to 63 of a-z, 0-9, '.', '_' and '-'";
                self.wrong("services", format!("{service:?}"), problem)
            })?;
        }
        Ok(services)
    }

    pub(super) fn listen(&mut self, own: &NodeEntry) -> Result<Listen, ConfigError> {
        let listed = [(&own.http, HTTP_PORT), (&own.grpc, GRPC_PORT), (&own.peer, PEER_PORT), (&own.admin, ADMIN_PORT)];
        self.listen_or(listed.map(|(listed, port)| self.default_listen(own, listed, port)))
    }

    /// The configured addresses, and these defaults for HTTP, gRPC, other nodes and operators.
    pub(super) fn listen_or(&mut self, [http, grpc, peer, admin]: [String; 4]) -> Result<Listen, ConfigError> {
        let given = self.flags.listen.clone();
        let mut address =
            |key: &str, given: &Option<String>, default: String| self.listener(key, given.as_ref().unwrap_or(&default));
        Ok(Listen {
            http: address("listen.http", &given.http, http)?,
            grpc: address("listen.grpc", &given.grpc, grpc)?,
            peer: address("listen.peer", &given.peer, peer)?,
            admin: address("listen.admin", &given.admin, admin)?,
        })
    }

    /// Where this node listens unless it is configured. `listed`: its address in `nodes`, or empty.
    fn default_listen(&self, own: &NodeEntry, listed: &str, port: u16) -> String {
        if self.is_insecure() || is_loopback(&own.peer) {
            let port = u64::from(port) + own.id;
            return if listed.is_empty() { format!("127.0.0.1:{port}") } else { listed.to_owned() };
        }

        // Listen on all interfaces, because on this machine its own name may resolve to another address, such as 127.0.1.1.
        let all = all_interfaces(&own.peer);
        let port = split_address(listed).map_or(port, |(_, port)| port);
        format!("{all}:{port}")
    }

    /// The addresses of all nodes, as they are told to others.
    pub(super) fn nodes(&self, own: u64, listen: &Listen) -> Result<Vec<NodeAddress>, ConfigError> {
        self.flags.nodes.iter().flatten().map(|node| self.node(node, own, listen)).collect()
    }

    fn node(&self, node: &NodeEntry, own: u64, listen: &Listen) -> Result<NodeAddress, ConfigError> {
        let key = |name: &str| format!("nodes[id={}].{name}", node.id);
        self.check_address(&key("peer"), &node.peer)?;
        for (name, address) in [("grpc", &node.grpc), ("http", &node.http), ("admin", &node.admin)] {
            if !address.is_empty() {
                self.check_address(&key(name), address)?;
            }
        }

        let host = split_address(&node.peer).map_or("", |(host, _)| host);
        let advertised = |listed: &str, listening: SocketAddr| match listed {
            "" if node.id == own => reachable_address(listening, host),
            listed => listed.to_owned(),
        };
        Ok(NodeAddress {
            id: node.id,
            peer: node.peer.clone(),
            grpc: advertised(&node.grpc, listen.grpc),
            http: advertised(&node.http, listen.http),
            admin: advertised(&node.admin, listen.admin),
        })
    }

    /// Checks the address of a node. With a cluster key its name need not resolve: that machine may not be up yet.
    pub(super) fn check_address(&self, key: &str, text: &str) -> Result<(), ConfigError> {
        if self.is_insecure() {
            return self.address(key, text).map(drop);
        }
        split_address(text)
            .map(drop)
            .ok_or_else(|| self.wrong(key, format!("{text:?}"), "is not an address (host:port)"))
    }

    /// An address to listen on (`host:port`). Without a cluster key it must be a loopback address. `None`: it is not set, empty or invalid.
    pub fn listen_address(&mut self, key: &str) -> Option<SocketAddr> {
        let text = self.get::<String>(key).filter(|text| !text.is_empty())?;
        self.listener(key, &text).map_err(|error| self.errors.push(error)).ok()
    }

    /// An address that clients are told (`host:port`). Its name need not resolve here.
    pub fn public_address(&mut self, key: &str) -> Option<String> {
        let text = self.get::<String>(key).filter(|text| !text.is_empty())?;
        if split_address(&text).is_none_or(|(host, _)| ["0.0.0.0", "[::]"].contains(&host)) {
            self.refuse(key, format!("{text:?}"), "is not an address that a client can connect to (host:port)");
        }
        Some(text)
    }

    /// Resolves the host:port of a listener. No other listener may have it.
    fn listener(&mut self, key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
        let address = self.address(key, text)?;
        if let Some((other, _)) =
            self.listeners.iter().find(|(other, taken)| *other != key && overlap(**taken, address))
        {
            return Err(self.wrong(key, format!("{text:?}"), format!("has the same port as {other}")));
        }

        self.listeners.insert(key.to_owned(), address);
        Ok(address)
    }

    /// Resolves host:port. Without a cluster key it must be a loopback address.
    fn address(&self, key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
        let quoted = || format!("{text:?}");
        let mut found =
            text.to_socket_addrs().map_err(|_| self.wrong(key, quoted(), "is not an address (host:port)"))?;
        let address = found.next().ok_or_else(|| self.wrong(key, quoted(), "does not resolve to an address"))?;

        if self.is_insecure() && !address.ip().is_loopback() {
            let problem = "is not a loopback address: --insecure-dev is for those alone; give --cluster-key instead";
            return Err(self.wrong(key, quoted(), problem));
        }
        Ok(address)
    }
}

/// Whether two listeners cannot both be open. With port 0, each gets a free one.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.is_ipv4() == other.is_ipv4() && (one.ip().is_unspecified() || other.ip().is_unspecified());
    one.port() != 0 && one.port() == other.port() && (one.ip() == other.ip() || has_wildcard)
}

/// The host to listen on, for a node that is reached at `address`. A name may have addresses of either family, and may not resolve yet.
/// So for a name the node listens on both, if this machine has IPv6 and one socket can take both.
pub(super) fn all_interfaces(address: &str) -> &'static str {
    let is_v6 = address.parse::<SocketAddr>().map_or_else(|_| has_dual_stack(), |literal| literal.is_ipv6());
    if is_v6 { "[::]" } else { "0.0.0.0" }
}

/// Whether this machine has IPv6, and its IPv6 sockets accept IPv4 connections, too.
fn has_dual_stack() -> bool {
    let v6_only = std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|flag| flag.trim() != "0");
    !v6_only && TcpListener::bind("[::1]:0").is_ok()
}

/// The address at which others reach a port of this machine, whose name or IP address is `host`.
pub(crate) fn reachable_address(listening: SocketAddr, host: &str) -> String {
    if listening.ip().is_unspecified() { format!("{host}:{}", listening.port()) } else { listening.to_string() }
}

/// Host and port of an address. An IPv6 host is in brackets.
pub(crate) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (!host.is_empty() && !host.contains('/')).then_some((host, port))
}

/// Whether the host of an address is `localhost` or a loopback address. Other names are not resolved.
pub(super) fn is_loopback(address: &str) -> bool {
    let host = split_address(address).map_or("", |(host, _)| host);
    let ip: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    host.eq_ignore_ascii_case("localhost") || ip.is_some_and(|ip| ip.is_loopback())
}

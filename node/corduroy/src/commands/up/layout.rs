//! The *layout* of `corduroy up`: the nodes of its cluster, with their ports and directories. `cluster.toml` keeps it for the next run.
use super::{
    Args,
    folder::{
        self, FILE, SETTINGS, SavedCluster, SavedNode, config_of, data_of, delete_cluster, identity_of, key_of,
        left_of, load, lock, lock_nodes, log_of, open_key,
    },
    nodes::{self, Nodes},
};
use crate::{exit::Failure, http_client::HttpClient, output::confirm};
use corduroy_client::{Admin, Credentials};
use corduroy_log::world::DiskLock;
use corduroy_runtime::{
    config::{ADMIN_PORT, GRPC_PORT, HTTP_PORT},
    program,
};
use corduroy_tls::{Addresses, ClusterKey};
use std::{
    ffi::OsString,
    io,
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};
use uuid::Uuid;

/// A cluster on this machine.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) dir: PathBuf,
    pub(super) cluster: String,
    /// `None`: the cluster runs without security.
    key: Option<ClusterKey>,
    /// The nodes that started the cluster, as all nodes have them in their configuration.
    first: Vec<Member>,
    /// The nodes to run.
    pub(super) members: Vec<Member>,
    /// Lock on `dir`. `None` in tests.
    _lock: Option<Box<dyn DiskLock>>,
}

/// A node of a layout.
#[derive(Clone, Debug)]
pub(super) struct Member {
    /// Number of the node in the directory. It is also its id in the cluster, unless the node [joins](Member::joins).
    pub(super) id: u64,
    pub(super) http: u16,
    pub(super) grpc: u16,
    pub(super) peer: u16,
    pub(super) admin: u16,
    pub(super) kafka: Option<u16>,
    /// Services to run. `None`: all.
    pub(super) services: Option<Vec<String>>,
    /// The node joins the running cluster, or has done so, and got its id from there.
    pub(super) joins: bool,
}

impl Member {
    pub(super) fn http(&self) -> String {
        address(self.http)
    }

    pub(super) fn grpc(&self) -> String {
        address(self.grpc)
    }

    pub(super) fn peer(&self) -> String {
        address(self.peer)
    }

    pub(super) fn admin(&self) -> String {
        address(self.admin)
    }

    pub(super) fn kafka(&self) -> Option<String> {
        self.kafka.map(address)
    }

    fn ports(&self) -> impl Iterator<Item = Port> {
        let node = self.id;
        [
            Port { number: self.http, purpose: "HTTP", flag: "--http-port", node },
            Port { number: self.grpc, purpose: "gRPC", flag: "--grpc-port", node },
            Port { number: self.peer, purpose: "other nodes", flag: "--peer-port", node },
            Port { number: self.admin, purpose: "admin", flag: "--admin-port", node },
        ]
        .into_iter()
        .chain(self.kafka.map(|number| Port { number, purpose: "Kafka", flag: "--kafka-port", node }))
    }
}

/// A port of a node. Ports are ordered by number first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    number: u16,
    purpose: &'static str,
    /// The flag that changes the port.
    flag: &'static str,
    node: u64,
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

impl Layout {
    /// Loads or creates the layout, checks that its ports are free, and writes `cluster.toml`.
    pub(super) fn prepare(args: &Args) -> Result<Self, Failure> {
        // Change nothing before the directory is known to be one of `corduroy up` that no process uses.
        let saved = load(&args.data)?;
        let args = &with_saved_ports(args, saved.as_ref());
        let created = nodes::create(args)?;
        check_distinct_ports(&created)?;

        let lock = lock(&args.data)?;
        let _nodes = lock_nodes(&args.data)?;
        if !args.fresh {
            check_program(args, saved.as_ref())?;
            check_security(args, saved.is_some())?;
        } else if saved.is_some() && !args.yes {
            confirm(&format!("--fresh deletes the cluster in {} with all its records", args.data.display()))?;
        }

        let settings = saved.as_ref().map_or(String::new(), |saved| saved.settings.clone());
        let (cluster, Nodes { first, members }) = match saved.filter(|_| !args.fresh) {
            Some(saved) => (Some(saved.cluster_id.clone()), nodes::resume(args, &saved)?),
            None => (None, Nodes { first: created.clone(), members: created }),
        };
        check_distinct_ports(&members)?;
        check_unused_ports(&members)?;

        if args.fresh {
            delete_cluster(&args.data).map_err(|error| {
                Failure::start(format!("cannot delete the cluster in {}: {error}", args.data.display()))
            })?;
        }

        let is_secure = args.secure || key_of(&args.data).exists();
        let key = is_secure.then(|| open_key(&args.data)).transpose()?;
        let cluster = cluster_id(key.as_ref(), cluster);
        let layout = Layout { dir: args.data.clone(), cluster, key, first, members, _lock: Some(lock) };
        layout.write(&settings)?;
        Ok(layout)
    }

    /// Creates the layout of one node without services in an empty directory, on ports that are not checked.
    #[cfg(test)]
    pub(super) fn single(dir: PathBuf, is_secure: bool) -> Self {
        let services = Some(vec!["none".to_owned()]);
        let members = vec![Member { id: 1, http: 1, grpc: 2, peer: 3, admin: 4, kafka: None, services, joins: false }];
        let key = is_secure.then(|| open_key(&dir).expect("the directory is writable"));
        let cluster = cluster_id(key.as_ref(), None);
        Layout { dir, cluster, key, first: members.clone(), members, _lock: None }
    }

    /// Path of the cluster key. `None`: the nodes run without security.
    pub(super) fn key_file(&self) -> Option<PathBuf> {
        self.key.as_ref().map(|_| key_of(&self.dir))
    }

    /// Path of the credentials for commands on this machine.
    pub(super) fn credentials_file(&self) -> PathBuf {
        folder::credentials_of(&self.dir)
    }

    /// The addresses of all nodes for clients.
    pub(super) fn addresses(&self) -> Addresses {
        let all = |of: fn(&Member) -> String| self.members.iter().map(of).collect();
        Addresses { grpc: all(Member::grpc), admin: all(Member::admin), http: all(Member::http) }
    }

    /// Credentials of the owner of the cluster key. `None`: the nodes run without security.
    pub(super) fn credentials(&self) -> Option<Credentials> {
        self.key.as_ref().map(|key| key.credentials(self.addresses()))
    }

    /// Creates a client for the admin API of all nodes.
    pub(super) fn admin(&self, timeout: Duration) -> Result<Admin, Failure> {
        Ok(match self.credentials() {
            Some(credentials) => Admin::with_credentials(credentials, timeout)?,
            None => Admin::new(self.members.iter().map(Member::admin), timeout)?,
        })
    }

    /// Creates a client for the HTTP API of all nodes. Their loopback addresses have no encryption.
    pub(super) fn http_client(&self, credentials: Option<&Credentials>) -> Result<HttpClient, Failure> {
        HttpClient::on_loopback(self.members.iter().map(Member::http).collect(), credentials)
    }

    /// Path of `cluster.toml`, which is also the configuration file of the nodes.
    pub(super) fn file(&self) -> PathBuf {
        self.dir.join(FILE)
    }

    /// Path of the configuration file of one node.
    fn file_of(&self, member: &Member) -> PathBuf {
        match member.joins {
            true => config_of(&self.dir, member.id),
            false => self.file(),
        }
    }

    pub(super) fn data_of(&self, member: &Member) -> PathBuf {
        data_of(&self.dir, member.id)
    }

    pub(super) fn log_of(&self, member: &Member) -> PathBuf {
        log_of(&self.dir, member.id)
    }

    pub(super) fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|member| member.id == id).expect("children are members")
    }

    /// The id of a node in the cluster. `None`: it has not joined yet.
    pub(super) fn id_of(&self, member: &Member) -> Option<u64> {
        if member.joins { identity_of(&self.dir, member.id).map(|identity| identity.node) } else { Some(member.id) }
    }

    /// Whether a node has left the cluster, according to [`Layout::mark_left`].
    pub(super) fn has_left(&self, member: &Member) -> bool {
        left_of(&self.dir, member.id).exists()
    }

    /// Records that a node has left the cluster. The next `corduroy up` does not start it.
    pub(super) fn mark_left(&self, member: &Member) -> Result<(), Failure> {
        folder::replace(&left_of(&self.dir, member.id), "This node has left the cluster. Its data can be deleted.\n")
    }

    /// The arguments that start one node.
    pub(super) fn arguments(&self, member: &Member) -> Vec<OsString> {
        let file = self.file_of(member).into_os_string();
        let data = self.data_of(member).into_os_string();
        let id = member.id.to_string().into();

        let mut arguments: Vec<OsString> = vec!["node".into(), "--config".into(), file];
        if !member.joins {
            arguments.extend(["--id".into(), id]);
        }
        arguments.extend(["--data".into(), data]);
        arguments.extend(member.kafka().into_iter().flat_map(|address| ["--listen-kafka".into(), address.into()]));
        match self.key_file() {
            Some(key) => arguments.extend(["--cluster-key".into(), key.into_os_string()]),
            None => arguments.push("--insecure-dev".into()),
        }
        arguments
    }

    /// The environment variables that commands need to find this cluster, as assignments for a shell. `found`: the credentials file
    /// that commands use by default, which may be for another cluster.
    pub(super) fn variables(&self, found: Option<&Path>) -> Vec<String> {
        let own = self.key.as_ref().map(|_| self.credentials_file());
        let mut variables = Vec::new();
        if own.as_deref() != found {
            let file = own.as_ref().map_or("none".into(), |file| program::shell_word(&file.to_string_lossy()));
            variables.push(format!("CORDUROY_CREDENTIALS={file}"));
        }
        // Credentials contain the addresses.
        if own.is_some() {
            return variables;
        }

        let usual = |base: u16| Vec::from_iter((1..=3).map(|id| address(base + id)));
        let usual = || Addresses { http: usual(HTTP_PORT), grpc: usual(GRPC_PORT), admin: usual(ADMIN_PORT) };
        let known = folder::addresses_in(Path::new(super::DIR)).unwrap_or_else(usual);
        let Addresses { http, grpc, admin } = self.addresses();
        for (name, actual, known) in
            [("HTTP", http, known.http), ("GRPC", grpc, known.grpc), ("ADMIN", admin, known.admin)]
        {
            if !actual.first().is_some_and(|first| known.contains(first)) {
                variables.push(format!("CORDUROY_{name}={}", actual.join(",")));
            }
        }
        variables
    }

    /// Writes `cluster.toml`, and the configurations of the nodes that join. `settings`: those that its user has added.
    fn write(&self, settings: &str) -> Result<(), Failure> {
        let text = format!("{}\n{SETTINGS}{settings}", cluster_toml(&self.cluster, "", &self.first));
        folder::replace(&self.file(), &text)?;
        for member in self.members.iter().filter(|member| member.joins) {
            let text = format!("{}\n# Settings in {FILE}:\n{settings}", self.joining_toml(member));
            folder::replace(&config_of(&self.dir, member.id), &text)?;
        }
        Ok(())
    }

    /// The configuration of a node that joins, without the settings of all nodes.
    fn joining_toml(&self, own: &Member) -> String {
        let is_contact = |member: &&Member| member.id != own.id && self.id_of(member).is_some();
        let mut contacts: Vec<String> = self.members.iter().filter(is_contact).map(Member::peer).collect();
        if contacts.is_empty() {
            // This is the only node left. It has joined already, so it will not use the list, but an empty one is invalid.
            contacts.push(own.peer());
        }

        let services = own.services.as_ref().map_or(String::new(), |services| format!("services = {services:?}\n"));
        let own_settings = format!("join = {contacts:?}\naddress = {:?}\n{services}", own.peer());
        // The list of nodes says which services the others run.
        cluster_toml(&self.cluster, &own_settings, &self.first) + &listen_toml(own)
    }
}

/// The cluster id of the key. Without a key: the saved one, or else a new one.
fn cluster_id(key: Option<&ClusterKey>, saved: Option<String>) -> String {
    let of_key = key.map(|key| Uuid::from_bytes(key.cluster()).to_string());
    of_key.or(saved).unwrap_or_else(|| Uuid::now_v7().to_string())
}

/// Completes the flags with the ports of the last run.
fn with_saved_ports(args: &Args, saved: Option<&SavedCluster>) -> Args {
    let first = saved.and_then(|saved| saved.nodes.first());
    let base = |of: fn(&SavedNode) -> &str| first.and_then(|node| node.base_port(of));
    Args {
        http_port: args.http_port.or(base(|node| &node.http)),
        grpc_port: args.grpc_port.or(base(|node| &node.grpc)),
        peer_port: args.peer_port.or(base(|node| &node.peer)),
        admin_port: args.admin_port.or(base(|node| &node.admin)),
        ..args.clone()
    }
}

/// Fails if the cluster belongs to another program, which has other services.
fn check_program(args: &Args, saved: Option<&SavedCluster>) -> Result<(), Failure> {
    let Some(other) = saved.map(|saved| &saved.program).filter(|other| *other != program::name()) else {
        return Ok(());
    };
    Err(Failure::usage(format!(
        "{} holds a cluster of the program {other}: choose another --data, or use --fresh to delete the cluster and start \
         a new one",
        args.data.display()
    )))
}

/// Refuses `--secure` for a cluster that has no key.
fn check_security(args: &Args, has_cluster: bool) -> Result<(), Failure> {
    if !args.secure || !has_cluster || key_of(&args.data).exists() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} holds a cluster without security, and that cannot change: omit --secure, or choose another --data, or use \
         --fresh to delete the cluster and start a new one",
        args.data.display()
    )))
}

/// The text of `cluster.toml`. `settings`: those of a node that has a file of its own.
fn cluster_toml(cluster: &str, settings: &str, members: &[Member]) -> String {
    let program = program::name();
    let mut text = format!(
        "# Written by `{program} up`, which resumes this cluster. `{program} node --config` can read it, too.\n\
         cluster_id = {cluster:?}\n{settings}"
    );
    for member in members {
        text += &format!(
            "\n[[nodes]]\nid = {}\npeer = {:?}\ngrpc = {:?}\nhttp = {:?}\nadmin = {:?}\n",
            member.id,
            member.peer(),
            member.grpc(),
            member.http(),
            member.admin()
        );
        if let Some(services) = &member.services {
            text += &format!("services = {services:?}\n");
        }
    }
    text
}

/// The addresses on which a node listens.
fn listen_toml(member: &Member) -> String {
    format!(
        "\n[listen]\nhttp = {:?}\ngrpc = {:?}\npeer = {:?}\nadmin = {:?}\n",
        member.http(),
        member.grpc(),
        member.peer(),
        member.admin()
    )
}

/// Fails if a port is assigned twice.
fn check_distinct_ports(members: &[Member]) -> Result<(), Failure> {
    let mut all: Vec<Port> = members.iter().flat_map(Member::ports).collect();
    all.sort();

    for pair in all.windows(2) {
        let [first, second] = pair else { continue };
        if first.number == second.number {
            return Err(Failure::usage(format!(
                "port {} is assigned twice, to node {} ({}) and to node {} ({}): choose another {}",
                first.number, first.node, first.purpose, second.node, second.purpose, first.flag
            )));
        }
    }
    Ok(())
}

/// Fails if a port is in use. The error lists all such ports.
fn check_unused_ports(members: &[Member]) -> Result<(), Failure> {
    let taken = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse);
    let busy: Vec<String> = members
        .iter()
        .flat_map(Member::ports)
        .filter(|port| taken(port.number))
        .map(|Port { number, purpose, flag, node }| format!("{number} (node {node}, {purpose}, {flag})"))
        .collect();

    match busy.as_slice() {
        [] => Ok(()),
        [one] => {
            Err(Failure::start(format!("port {one} is in use by another process: stop it, or choose other ports")))
        }
        all => Err(Failure::start(format!(
            "ports {} are in use by other processes: stop them, or choose other ports",
            all.join(", ")
        ))),
    }
}

#[cfg(test)]
#[path = "layout_tests.rs"]
mod tests;

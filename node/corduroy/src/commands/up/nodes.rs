//! Decides which nodes `corduroy up` starts: the *first* nodes, with which the cluster was created, and those that join it later.
//!
//! ```text
//! DATA/cluster.toml   the first nodes, and settings of all nodes
//! DATA/node-4.toml    a node that joins or has joined: with --nodes, or because the data of a first node is lost
//! DATA/node-2.left    a node that has left the cluster. It is not started again
//! ```
//!
//! N in these names is the number of a node in the directory. The id that the cluster gives to a node that joins may
//! differ from it.
use super::{
    Args,
    folder::{self, SavedCluster, config_of, data_of, identity_of, left_of},
    layout::Member,
};
use crate::exit::Failure;
use corduroy_runtime::config::{ADMIN_PORT, GRPC_PORT, HTTP_PORT, NO_SERVICES, PEER_PORT};
use std::{collections::BTreeMap, fs, path::Path};

/// Number of nodes of a new cluster, unless it is given.
const DEFAULT_NODES: u64 = 3;

/// The nodes of an existing cluster.
pub(super) struct Nodes {
    /// The first nodes, including those that have left.
    pub(super) first: Vec<Member>,
    /// The nodes to start.
    pub(super) members: Vec<Member>,
}

/// The nodes of a new cluster.
pub(super) fn create(args: &Args) -> Result<Vec<Member>, Failure> {
    let services = args.layout.as_deref().map(parse_layout).transpose()?;
    let count = services.as_ref().map_or(args.nodes.unwrap_or(DEFAULT_NODES), |services| services.len() as u64);
    let services_of = |id: u64| services.as_ref().map_or(args.services.clone(), |services| services.get(&id).cloned());
    (1..=count).map(|id| member(args, id, services_of(id))).collect()
}

/// The nodes of an existing cluster, and those that `--nodes` adds. Fails if the flags ask for something that cannot
/// change.
pub(super) fn resume(args: &Args, saved: &SavedCluster) -> Result<Nodes, Failure> {
    let dir = &args.data;
    check_services(args, saved)?;
    let first = saved.nodes.iter().map(|node| member(args, node.id, node.services.clone()));
    let first: Vec<Member> = first.collect::<Result<_, _>>()?;
    let services = common_services(saved);
    let joining = |id| Ok::<_, Failure>(Member { joins: true, ..member(args, id, services.clone())? });

    let mut members: Vec<Member> = first.clone();
    for member in &mut members {
        member.joins = is_successor(dir, saved, member.id);
    }
    let joined = folder::numbers_of(dir, config_of);
    let left = folder::numbers_of(dir, left_of);
    for id in joined.into_iter().filter(|id| !first.iter().any(|member| member.id == *id)) {
        members.push(joining(id)?);
    }
    let last = members.iter().map(|member| member.id).max().unwrap_or(0);
    members.retain(|member| !left.contains(&member.id));
    check_peer_ports(dir, saved, &first, &members)?;

    let count = members.len() as u64;
    let requested = args.nodes.unwrap_or(count);
    if requested < count {
        return Err(Failure::usage(format!(
            "{} holds a cluster of {count} nodes: start it and use `corduroy members remove ID` to make it smaller, or \
             use --fresh to delete it and start {requested} nodes",
            dir.display()
        )));
    }
    for id in last + 1..=last + requested - count {
        members.push(joining(id)?);
    }
    Ok(Nodes { first, members })
}

/// A node with the ports that the flags give it.
fn member(args: &Args, id: u64, services: Option<Vec<String>>) -> Result<Member, Failure> {
    let port = |flag: &str, base: u16| {
        u16::try_from(u64::from(base) + id).map_err(|_| {
            Failure::usage(format!("{flag} {base} is too high: node {id} would get port {}", u64::from(base) + id))
        })
    };
    Ok(Member {
        id,
        http: port("--http-port", args.http_port.unwrap_or(HTTP_PORT))?,
        grpc: port("--grpc-port", args.grpc_port.unwrap_or(GRPC_PORT))?,
        peer: port("--peer-port", args.peer_port.unwrap_or(PEER_PORT))?,
        admin: port("--admin-port", args.admin_port.unwrap_or(ADMIN_PORT))?,
        kafka: args.kafka.then(|| port("--kafka-port", args.kafka_port)).transpose()?,
        services,
        joins: false,
    })
}

/// Fails if the flags ask for other services than those of the cluster.
fn check_services(args: &Args, saved: &SavedCluster) -> Result<(), Failure> {
    let is_same = match (&args.layout, &args.services) {
        (Some(layout), _) => {
            let before = saved.nodes.iter().map(|node| (node.id, node.services.clone()));
            parse_layout(layout)?.into_iter().map(|(id, services)| (id, Some(services))).eq(before)
        }
        (None, Some(_)) => saved.nodes.iter().all(|node| node.services == args.services),
        (None, None) => true,
    };
    if is_same {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the cluster in {} has another layout, which cannot change: omit --layout and --services, or choose another --data",
        args.data.display()
    )))
}

/// Services of a node that joins: those of the first nodes, if they all run the same, or else all.
fn common_services(saved: &SavedCluster) -> Option<Vec<String>> {
    let services = &saved.nodes.first()?.services;
    services.clone().filter(|_| saved.nodes.iter().all(|node| node.services == *services))
}

/// Whether one of the first nodes is replaced by a node that joins with a new id. That is so if an earlier run has replaced it, or if
/// its data is gone although the cluster has started.
fn is_successor(dir: &Path, saved: &SavedCluster, id: u64) -> bool {
    // `corduroy up` itself has created the lock file.
    let is_empty =
        || fs::read_dir(data_of(dir, id)).map_or(true, |files| files.flatten().all(|file| file.file_name() == "LOCK"));
    let has_started = || saved.nodes.iter().any(|node| identity_of(dir, node.id).is_some_and(|found| found.joined));
    match identity_of(dir, id) {
        Some(identity) => identity.node != id,
        None => config_of(dir, id).exists() || (is_empty() && has_started()),
    }
}

/// Nodes that have joined remember the addresses of the others. They would not find them at new ports.
fn check_peer_ports(dir: &Path, saved: &SavedCluster, first: &[Member], members: &[Member]) -> Result<(), Failure> {
    let has_joined = |member: &&Member| member.joins && identity_of(dir, member.id).is_some();
    let moved = saved.nodes.iter().zip(first).find(|(node, member)| node.peer != member.peer());
    let (Some(joined), Some((node, _))) = (members.iter().find(has_joined), moved) else { return Ok(()) };
    Err(Failure::usage(format!(
        "node-{} has joined the cluster in {} and looks for node {} at {}: use the same --peer-port as before",
        joined.id,
        dir.display(),
        node.id,
        node.peer
    )))
}

/// Parses `--layout`, such as `seats=1,2,3;billing=4,5,6`, into the services of each node. Ids that are left out below
/// the highest one are nodes without services.
fn parse_layout(layout: &str) -> Result<BTreeMap<u64, Vec<String>>, Failure> {
    let wrong =
        |why: &str| Failure::usage(format!("--layout {layout:?}: {why}; expected it as seats=1,2,3;billing=4,5,6"));
    let mut services: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for part in layout.split(';').filter(|part| !part.trim().is_empty()) {
        let (service, nodes) = part.split_once('=').ok_or_else(|| wrong(&format!("{part:?} names no nodes")))?;
        for node in nodes.split(',') {
            let id: u64 = node.trim().parse().map_err(|_| wrong(&format!("{node:?} is not a node id")))?;
            if !(1..=9).contains(&id) {
                return Err(wrong(&format!("node {id} is not from 1 to 9")));
            }
            services.entry(id).or_default().push(service.trim().to_owned());
        }
    }

    let Some(last) = services.keys().next_back().copied() else { return Err(wrong("it names no service")) };
    for id in 1..=last {
        services.entry(id).or_insert_with(|| vec![NO_SERVICES.into()]);
    }
    Ok(services)
}

//! How a new node becomes a member of a running cluster, before its log is opened.
//!
//! Until it has an id, the node is known by its *incarnation*: random bytes that identify its data directory. The *cluster map* is
//! the replicated metadata that lists the members.
//!
//! ```text
//!   newcomer ── writes DIR/joining: incarnation, addresses
//!      │ ─────── JoinRequest ──────▶ any member
//!      │ ◀────── JoinCheck ───────── connects to the newcomer's address, and must meet this incarnation there
//!      │ ◀────── Joined: id, nodes ─ once the cluster map has the newcomer
//!      └── writes DIR/joining: id, nodes ──▶ Config::joined ──▶ Log::open
//! ```
//!
//! **Invariant**: an incarnation is on disk before any member learns of it, and the cluster map gives it one id. So after a crash
//! at any point, the node asks again with the same incarnation, and gets the same id.
use crate::{
    address::NodeAddress,
    config::JoinedNode,
    connection_audit::ConnectionAudit,
    error::OpenError,
    halt::Halt,
    id::ClusterId,
    peer::{self, JoinFailure},
    protocol,
    wal::{
        Identity,
        recover::{disk_failed, io_error},
    },
    world::{self, Disk, Env, Instant, Net},
};
use corduroy_proto::v1::{self as pb, JoiningNode, NodeRegistered};
use openraft_rt::Select2;
use prost::Message as _;
use std::{
    io,
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

/// Pause before all contacts are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the caller is told why the node still waits.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Name of the file in the data directory, and of the temporary file through which it is replaced.
const FILE: &str = "joining";
const SIDE_FILE: &str = "joining.new";
/// A longer file is damaged.
const MAX_LEN: u64 = 1 << 20;
/// Length of the checksum at the start of the file, in bytes.
const CRC_LEN: usize = 4;

/// A node that is to join a running cluster.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// The data directory. Created if missing.
    pub dir: PathBuf,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Peer addresses (host:port) of existing members. They are asked in turn.
    pub contacts: Vec<String>,
    /// The addresses of this node, with any id. If a member with this peer address does not run any more, this node
    /// replaces it. So it does if that member has another name for the address.
    pub address: NodeAddress,
    /// Address on which this node listens for other nodes. `None`: `address.peer`.
    pub listen: Option<String>,
    /// As [`Config::zone`](crate::Config::zone).
    pub zone: String,
    /// The services this node will run.
    pub services: Vec<String>,
}

/// Why a node cannot join. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The cluster does not admit the node.
    #[error("{0}")]
    Refused(String),
    /// The node cannot listen at its address for other nodes.
    #[error("cannot listen for other nodes on {address}: {source}")]
    Listen {
        /// The address, from the request.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// Joins a running cluster: asks the contacts until one answers. While no contact admits or refuses the node, `waiting` is called
/// with the reason, every ten seconds. After a success, start the node with [`Config::joined()`](crate::Config::joined()).
///
/// If the data directory belongs to a member already, this returns at once and needs no network. So a node can call it
/// at every start.
///
/// # Errors
/// See [`JoinError`]. Another attempt is always safe: it never gives the directory a second id.
pub async fn join(
    request: JoinRequest,
    env: &Env,
    mut waiting: impl FnMut(&str) + Send,
) -> Result<JoinedNode, JoinError> {
    let disk = &env.disk;
    let dir = &request.dir;
    let _lock = Identity::claim(disk.as_ref(), dir)?;
    let saved = load(disk.as_ref(), dir)?.filter(|saved| saved.cluster_id[..] == request.cluster.0);
    let identity = Identity::find(disk.as_ref(), dir)?;
    if let Some(member) = known_member(dir, identity.as_ref(), saved.as_ref())? {
        return Ok(member);
    }

    let address = request.listen.clone().unwrap_or_else(|| request.address.peer.clone());
    let incoming = env.net.listen(&address, ConnectionAudit::default()).await;
    let incoming = incoming.map_err(|source| JoinError::Listen { address, source })?;

    // The incarnation is saved before any member learns of it.
    let incarnation = saved.as_ref().and_then(incarnation).unwrap_or_else(|| env.rng.next_id());
    let node = NodeRegistered {
        id: 0,
        incarnation: incarnation.to_vec().into(),
        zone: request.zone,
        services: request.services,
        protocol: protocol::LATEST,
        ..request.address.to_wire()
    };
    let cluster_id = bytes::Bytes::from(request.cluster.0.to_vec());
    let joining = JoiningNode { cluster_id: cluster_id.clone(), node: Some(node.clone()), nodes: Vec::new() };
    save(disk.as_ref(), dir, &joining)?;

    let question = pb::JoinRequest {
        protocol: protocol::OLDEST,
        protocol_max: protocol::LATEST,
        cluster_id: cluster_id.clone(),
        node: Some(node.clone()),
    };
    let asking = ask_contacts(&env.net, &request.contacts, &question, &mut waiting);
    let answering = peer::answer_checks(incoming, node.incarnation.clone());
    let pb::Joined { node: id, nodes } = match world::select2(pin!(asking), pin!(answering)).await {
        Select2::First(answer) => answer?,
        Select2::Second(never) => match never {},
    };

    let joined = JoiningNode { cluster_id, node: Some(NodeRegistered { id, ..node }), nodes: nodes.clone() };
    save(disk.as_ref(), dir, &joined)?;
    Ok(JoinedNode { id, incarnation, nodes: addresses(nodes) })
}

/// The address with which the node in this directory joined a running cluster, or tried to. `None`: it never did.
///
/// # Errors
/// If the directory cannot be read.
pub fn saved_address(disk: &dyn Disk, dir: &Path) -> Result<Option<NodeAddress>, OpenError> {
    Ok(load(disk, dir)?.and_then(|saved| saved.node).map(NodeAddress::from_wire))
}

/// The node in this directory, if it has joined the running cluster.
pub(crate) fn saved_member(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<Option<JoinedNode>, OpenError> {
    Ok(load(disk, dir)?.filter(|saved| saved.cluster_id[..] == cluster.0).as_ref().and_then(member))
}

/// Asks the contacts in turn until one admits or refuses this node.
async fn ask_contacts(
    net: &Arc<dyn Net>,
    contacts: &[String],
    question: &pb::JoinRequest,
    waiting: &mut (dyn FnMut(&str) + Send),
) -> Result<pb::Joined, JoinError> {
    let mut reported: Option<Instant> = None;
    loop {
        let mut undecided = None;
        let mut unreachable = String::new();
        for contact in contacts {
            match peer::ask_to_join(net, contact, question).await {
                Ok(joined) => return Ok(joined),
                Err(JoinFailure::Refused(why)) => return Err(JoinError::Refused(why)),
                Err(JoinFailure::Removed(why)) => return Err(OpenError::Halt(Halt::Removed(why)).into()),
                Err(JoinFailure::OutdatedBuild(why)) => return Err(OpenError::Halt(Halt::UnknownEntry(why)).into()),
                Err(JoinFailure::Undecided(why)) => undecided = Some(why),
                Err(JoinFailure::NoAnswer(error)) => unreachable = error.to_string(),
            }
        }

        if reported.is_none_or(|when| when.elapsed() >= REPORT_INTERVAL) {
            waiting(&undecided.unwrap_or_else(|| format!("none of {} answers ({unreachable})", contacts.join(", "))));
            reported = Some(Instant::now());
        }
        world::sleep(RETRY_PAUSE).await;
    }
}

/// The member to which the data directory `dir` belongs already, if there is one.
fn known_member(
    dir: &Path,
    identity: Option<&Identity>,
    saved: Option<&JoiningNode>,
) -> Result<Option<JoinedNode>, JoinError> {
    let joined = saved.and_then(member);
    let Some(&Identity { node: id, incarnation, joined: has_joined, .. }) = identity else { return Ok(joined) };
    match joined.filter(|joined| (joined.id, joined.incarnation) == (id, incarnation)) {
        None if !has_joined => Err(JoinError::Refused(format!(
            "{} belongs to node {id}, which was never part of its cluster. Delete the directory. If a restore was \
             writing it, restore again; otherwise the node gets a new id",
            dir.display()
        ))),
        None => Ok(Some(JoinedNode { id, incarnation, nodes: Vec::new() })),
        joined => Ok(joined),
    }
}

/// The node that the file describes. `None`: the node has no id yet.
fn member(saved: &JoiningNode) -> Option<JoinedNode> {
    let id = saved.node.as_ref()?.id;
    let incarnation = incarnation(saved)?;
    (id != 0).then(|| JoinedNode { id, incarnation, nodes: addresses(saved.nodes.clone()) })
}

fn incarnation(saved: &JoiningNode) -> Option<[u8; 16]> {
    saved.node.as_ref()?.incarnation[..].try_into().ok()
}

fn addresses(nodes: Vec<NodeRegistered>) -> Vec<NodeAddress> {
    nodes.into_iter().map(NodeAddress::from_wire).collect()
}

/// Writes the file. Durable when this returns.
fn save(disk: &dyn Disk, dir: &Path, node: &JoiningNode) -> Result<(), OpenError> {
    let path = dir.join(FILE);
    replace_file(disk, dir, &path, &encode(node)).map_err(disk_failed("write", &path))
}

/// Replaces the file at `path` atomically, through the side file.
fn replace_file(disk: &dyn Disk, dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let side = dir.join(SIDE_FILE);
    if disk.exists(&side)? {
        disk.remove_file(&side)?;
    }

    let file = disk.create_new(&side)?;
    file.write_all_at(0, &[bytes])?;
    file.sync_all()?;

    disk.rename(&side, path)?;
    disk.sync_dir(dir)
}

/// Reads the file. `None`: there is none, or it is damaged.
fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<JoiningNode>, OpenError> {
    let path = dir.join(FILE);
    if !disk.exists(&path).map_err(io_error("cannot look for", &path))? {
        return Ok(None);
    }

    let bytes = read_file(disk, &path).map_err(io_error("cannot read", &path))?;
    Ok(decode(&bytes))
}

/// Reads at most [`MAX_LEN`] bytes of a file.
fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open_read(path)?;
    let mut bytes = vec![0; file.len()?.min(MAX_LEN) as usize];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

fn encode(node: &JoiningNode) -> Vec<u8> {
    let content = node.encode_to_vec();
    [&crc32c::crc32c(&content).to_le_bytes()[..], &content].concat()
}

fn decode(bytes: &[u8]) -> Option<JoiningNode> {
    let (crc, content) = bytes.split_first_chunk::<CRC_LEN>()?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(content) {
        return None;
    }
    JoiningNode::decode(content).ok()
}

#[cfg(test)]
mod tests;

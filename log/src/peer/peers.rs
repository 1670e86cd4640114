//! The links (connections that reopen after a loss) to all other members. They are started and stopped as members join and leave.
//! This is also where a node broadcasts its own state to its peers.
use super::{
    MemberList, OnConnect,
    handshake::PeerDirectory,
    link::{Link, LinkContext},
    router::Router,
    session::Session,
};
use crate::{
    address::NodeAddress,
    id::NodeId,
    vitals::{Condition, Leaderships, Processes, Vitals},
    world::{Net, Purpose},
};
use corduroy_proto::{Timestamp, v1::ProcessesGone};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

/// The links to all other members.
pub(crate) struct Peers {
    shared: LinkContext,
    members: Arc<dyn MemberList>,
    /// Whether the application makes calls.
    has_calls: bool,
    current: Mutex<CurrentLinks>,
}

struct CurrentLinks {
    links: Links,
    /// This node is stopping, so no further link may start.
    stopped: bool,
}

type Links = Arc<BTreeMap<NodeId, PeerLinks>>;

/// The links to one member.
#[derive(Clone)]
struct PeerLinks {
    consensus: Arc<Link>,
    /// For entries.
    bulk: Arc<Link>,
    /// For calls. `None`: the application makes none.
    calls: Option<Arc<Link>>,
}

impl PeerLinks {
    fn all(&self) -> impl Iterator<Item = &Arc<Link>> {
        [&self.consensus, &self.bulk].into_iter().chain(&self.calls)
    }
}

impl Peers {
    /// Starts the links to every other member.
    pub(crate) fn start(
        net: &Arc<dyn Net>,
        directory: &Arc<PeerDirectory>,
        vitals: &Arc<Vitals>,
        processes: &Arc<Processes>,
        on_connect: OnConnect,
        members: Arc<dyn MemberList>,
        has_calls: bool,
    ) -> Arc<Self> {
        let router = Router::new(directory.me(), net.clone(), vitals.telemetry.clone());
        let shared = LinkContext {
            router,
            directory: directory.clone(),
            vitals: vitals.clone(),
            processes: processes.clone(),
            on_connect,
        };

        let current = Mutex::new(CurrentLinks { links: Arc::default(), stopped: false });
        let peers = Peers { shared, members, has_calls, current };
        peers.update();
        Arc::new(peers)
    }

    /// Starts links to new members, and ends those to nodes that left or whose address has changed. The peers of ended links count
    /// as disconnected when this returns.
    pub(crate) fn update(&self) {
        let others = reachable(self.members.all(), &self.members.replaced(), self.shared.directory.me());
        let mut current = self.current();
        if current.stopped {
            return;
        }

        let links = current.links.iter().map(|(node, links)| (*node, links.clone()));
        let (mut links, ended): (BTreeMap<_, _>, BTreeMap<_, _>) =
            links.partition(|(node, links)| others.get(node).is_some_and(|to| to.peer == links.consensus.address()));
        ended.values().flat_map(PeerLinks::all).for_each(|link| link.stop());

        self.shared.router.set_members(&others);
        for (node, to) in others {
            links.entry(node).or_insert_with(|| self.start_links(&to));
        }
        current.links = Arc::new(links);
    }

    fn start_links(&self, to: &NodeAddress) -> PeerLinks {
        let start = |purpose| Link::start(to.clone(), purpose, self.shared.clone());
        let calls = self.has_calls.then(|| start(Purpose::Calls));
        PeerLinks { consensus: start(Purpose::Consensus), bulk: start(Purpose::Bulk), calls }
    }

    fn current(&self) -> MutexGuard<'_, CurrentLinks> {
        self.current.lock().expect("bookkeeping does not panic")
    }

    fn links(&self) -> Links {
        self.current().links.clone()
    }

    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.shared.router
    }

    /// The link for everything except entries and calls.
    pub(crate) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.current().links.get(&node).map(|links| links.consensus.clone())
    }

    /// The link for entries, and for appends at their leader.
    pub(crate) fn bulk(&self, node: NodeId) -> Option<Arc<Link>> {
        self.current().links.get(&node).map(|links| links.bulk.clone())
    }

    /// The link for calls.
    pub(crate) fn calls(&self, node: NodeId) -> Option<Arc<Link>> {
        self.current().links.get(&node)?.calls.clone()
    }

    /// Whether this node is connected to another one.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.link(node).is_some_and(|link| link.session().is_some())
    }

    /// The open connections for everything except entries and calls.
    fn sessions(&self) -> Vec<Arc<Session>> {
        self.links().values().filter_map(|links| links.consensus.session()).collect()
    }

    /// Reconnects to a peer at once, because it has just connected to this node.
    pub(crate) fn reconnect_now(&self, node: NodeId) {
        let links = self.links();
        let all = links.get(&node).into_iter().flat_map(PeerLinks::all);
        all.filter(|link| link.session().is_none()).for_each(|link| link.retry_now());
    }

    /// Ends the connections to peers that are silent, and that a majority has replaced as a leader. All calls that wait for them fail,
    /// so that their callers find the new leader.
    pub(crate) fn give_up_replaced_leaders(&self) {
        self.shared.router.give_up(|peer| self.shared.vitals.leaders.is_replaced(peer));
    }

    /// The peers, each with the reason why it is not connected; `None`: it is connected, or about to be on a new route.
    pub(crate) fn health(&self) -> Vec<(NodeId, Option<String>)> {
        let trouble = |node, link: &Link| link.trouble().filter(|_| !self.shared.router.is_reconnecting(node));
        self.links().iter().map(|(node, links)| (*node, trouble(*node, &links.consensus))).collect()
    }

    /// The peers at whose addresses a process answers but the handshake fails, each with the reason.
    pub(crate) fn rejections(&self) -> Vec<(NodeId, String)> {
        self.links().iter().filter_map(|(node, links)| Some((*node, links.consensus.rejection()?))).collect()
    }

    /// Why the link for entries is not connected.
    pub(crate) fn bulk_trouble(&self, node: NodeId) -> Option<String> {
        self.bulk(node)?.trouble()
    }

    /// Sends this node's condition (disk space, overdue writes, wrong clock, shutdown) to every peer.
    pub(crate) fn announce(&self, condition: Condition) {
        self.sessions().iter().for_each(|session| session.send_condition(condition));
    }

    /// Sends this node's clock reading to every peer.
    pub(crate) fn announce_clock(&self, wall: Timestamp) {
        self.sessions().iter().for_each(|session| session.send_clock(wall));
    }

    /// Tells every peer which partitions this node leads, also those that connect later.
    pub(crate) fn announce_leaderships(&self, led: &Leaderships) {
        let leaders = &self.shared.vitals.leaders;
        leaders.set_own(led);
        self.sessions().iter().for_each(|session| leaders.send_own(|list| session.send_leaderships(list)));
    }

    /// Sends every peer the list of processes that this node believes dead.
    pub(crate) fn announce_deaths(&self, gone: &ProcessesGone) {
        self.sessions().iter().for_each(|session| session.send_death_report(gone.clone()));
    }

    /// Holds the heartbeats to each peer back until there are this many; see [`Peers::flush_beats`].
    pub(crate) fn hold_beats(&self, counts: &BTreeMap<NodeId, usize>) {
        for (node, count) in counts {
            if let Some(session) = self.link(*node).and_then(|link| link.session()) {
                session.hold_beats(*count);
            }
        }
    }

    /// Sends the heartbeats that are held back.
    pub(crate) fn flush_beats(&self) {
        self.sessions().iter().for_each(|session| session.flush_beats());
    }

    /// Waits until every peer has accepted this node once.
    pub(crate) async fn wait_until_accepted(&self) {
        let links = self.links();
        for links in links.values() {
            links.consensus.wait_until_accepted().await;
        }
    }

    /// Closes the links for good.
    pub(crate) fn stop(&self) {
        self.current().stopped = true;
        self.links().values().flat_map(PeerLinks::all).for_each(|link| link.stop());
        self.shared.router.set_members(&BTreeMap::new());
    }
}

/// The members to connect to: all others, except a replaced member whose address a newer node has. A member that shares its address
/// but was not replaced is kept, because the newer node may have registered a wrong address.
fn reachable(members: Vec<NodeAddress>, replaced: &BTreeSet<NodeId>, me: NodeId) -> BTreeMap<NodeId, NodeAddress> {
    let latest: BTreeMap<String, NodeId> = members.iter().map(|node| (node.peer.clone(), node.id)).collect();
    let is_there = |node: &NodeAddress| latest[&node.peer] == node.id || !replaced.contains(&node.id);
    let others = members.into_iter().filter(|node| node.id != me && is_there(node));
    others.map(|node| (node.id, node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_member_is_not_looked_for_at_the_address_of_its_successor() {
        let members: Vec<NodeAddress> =
            [(1, "a"), (2, "b"), (3, "c"), (5, "c"), (6, "a")].map(|(id, peer)| NodeAddress::new(id, peer)).into();
        let replaced = BTreeSet::from([1, 3]);
        let found = |me| reachable(members.clone(), &replaced, me).into_keys().collect::<Vec<_>>();
        assert_eq!(found(2), [5, 6]);
        assert_eq!(found(5), [2, 6], "this node has replaced node 3");
        assert_eq!(found(3), [2, 5, 6]);
    }

    #[test]
    fn member_stays_reachable_if_another_registers_its_address() {
        let members = [(1, "a"), (2, "b"), (5, "b")].map(|(id, peer)| NodeAddress::new(id, peer));
        assert_eq!(reachable(members.into(), &BTreeSet::new(), 1).into_keys().collect::<Vec<_>>(), [2, 5]);
    }
}

//! The network between the nodes of a temporary cluster: one proxy for each ordered pair of nodes, so that each
//! direction of each link can be cut.
//!
//! ```text
//!            node i ── requests of i ──▶ proxy (i, j) ──▶ peer port of node j
//!            node i ◀── answers of j ─── proxy (i, j) ◀── node j
//! ```
//!
//! Each node connects to every other one. So i sends data to j on two connections: as requests through (i, j), and as
//! answers through (j, i). To cut the direction from i to j, both are held. Clients can use proxies, too.
use super::proxy::{Direction, Proxy, Traffic};
use corduroy::{
    cli::Failure,
    cluster::{Cluster, unused_port},
};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// All proxies of a cluster.
pub struct Mesh {
    /// Proxies between nodes: by the node that connects and the node it connects to.
    between: BTreeMap<(u64, u64), Proxy>,
    /// Proxies for clients, by node. Empty if clients connect directly.
    clients: BTreeMap<u64, Proxy>,
}

impl Mesh {
    /// Starts proxies between the nodes of a cluster, and configures each node to use them. No node may be running.
    ///
    /// # Errors
    /// No free port, or a configuration file cannot be written.
    pub async fn start(cluster: &mut Cluster, with_clients: bool) -> Result<Self, Failure> {
        let ids = cluster.ids();
        let mut mesh = Mesh { between: BTreeMap::new(), clients: BTreeMap::new() };
        for to in &ids {
            let peer = cluster.node(*to).ports.peer;
            let grpc = cluster.node(*to).ports.grpc;
            if with_clients {
                mesh.clients.insert(*to, start_proxy(grpc).await?);
            }
            for from in ids.iter().filter(|from| *from != to) {
                mesh.between.insert((*from, *to), start_proxy(peer).await?);
            }
        }
        let client_ports = mesh.clients.iter().map(|(id, proxy)| (*id, proxy.port())).collect();
        for id in ids {
            let own = mesh.between.iter().filter(|((from, _), _)| *from == id);
            cluster.use_proxies(id, &own.map(|((_, to), proxy)| (*to, proxy.port())).collect(), &client_ports)?;
        }
        Ok(mesh)
    }

    /// All ordered pairs of nodes: (from, to).
    pub fn directions(&self) -> Vec<(u64, u64)> {
        self.between.keys().copied().collect()
    }

    /// Cuts one direction: nothing that `from` sends reaches `to`.
    pub fn cut(&self, from: u64, to: u64) {
        self.connections(from, to).for_each(|(proxy, direction)| proxy.hold(direction));
    }

    /// Delays all that `from` sends to `to`.
    pub fn delay(&self, from: u64, to: u64, time: Duration) {
        self.connections(from, to).for_each(|(proxy, direction)| proxy.delay(direction, time));
    }

    /// Cuts a node off from the clients, in both directions. Returns `false` if clients connect directly.
    pub fn cut_clients(&self, node: u64) -> bool {
        let proxy = self.clients.get(&node);
        proxy.into_iter().for_each(|proxy| {
            [Direction::ToTarget, Direction::ToCaller].iter().for_each(|direction| proxy.hold(*direction));
        });
        proxy.is_some()
    }

    /// Ends all cuts and delays. Data that was held is delivered.
    pub fn heal(&self) {
        for proxy in self.between.values().chain(self.clients.values()) {
            for direction in [Direction::ToTarget, Direction::ToCaller] {
                proxy.release(direction);
                proxy.delay(direction, Duration::ZERO);
            }
        }
    }

    /// Resets every connection between a node and the others.
    pub fn reset(&self, node: u64) {
        self.between.iter().filter(|((from, to), _)| *from == node || *to == node).for_each(|(_, proxy)| proxy.reset());
    }

    /// Data that `from` has sent to `to` so far.
    pub fn traffic(&self, from: u64, to: u64) -> Traffic {
        let both = self.connections(from, to).map(|(proxy, direction)| proxy.traffic(direction));
        both.fold(Traffic::default(), Traffic::plus)
    }

    /// Data between the clients and a node so far, in both directions.
    pub fn client_traffic(&self, node: u64) -> Traffic {
        let proxies = self.clients.get(&node).into_iter();
        let both = proxies
            .flat_map(|proxy| [Direction::ToTarget, Direction::ToCaller].map(|direction| proxy.traffic(direction)));
        both.fold(Traffic::default(), Traffic::plus)
    }

    /// Number of connections between nodes that [`Mesh::reset`] has ended.
    pub fn connections_reset(&self) -> u64 {
        self.between.values().map(Proxy::connections_reset).sum()
    }

    /// The two proxies, each with a direction, through which `from` sends data to `to`.
    fn connections(&self, from: u64, to: u64) -> impl Iterator<Item = (&Proxy, Direction)> {
        let requests = self.between.get(&(from, to)).map(|proxy| (proxy, Direction::ToTarget));
        let answers = self.between.get(&(to, from)).map(|proxy| (proxy, Direction::ToCaller));
        requests.into_iter().chain(answers)
    }
}

/// Starts a proxy on the next free port, for a target port on this machine.
async fn start_proxy(target: u16) -> Result<Proxy, Failure> {
    let port = unused_port()?;
    let listening = Proxy::listen(port, SocketAddr::from(([127, 0, 0, 1], target))).await;
    listening.map_err(|error| Failure::start(format!("a proxy cannot listen on port {port}: {error}")))
}

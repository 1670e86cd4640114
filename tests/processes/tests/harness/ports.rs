//! Free ports for nodes.
use corduroy_log::world::real::reserve_ports;

/// The four ports of a node.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// HTTP: the shop, health checks and metrics.
    pub http: u16,
    /// gRPC for clients.
    pub grpc: u16,
    /// Connections from other nodes.
    pub peer: u16,
    /// gRPC for operators.
    pub admin: u16,
}

impl Ports {
    /// Returns four ports that no other test gets.
    pub fn free() -> Self {
        let first = reserve_ports(4).expect("free ports");
        Ports { http: first, grpc: first + 1, peer: first + 2, admin: first + 3 }
    }

    /// All four, with their names.
    pub fn all(&self) -> [(&'static str, u16); 4] {
        [("http", self.http), ("grpc", self.grpc), ("peer", self.peer), ("admin", self.admin)]
    }
}

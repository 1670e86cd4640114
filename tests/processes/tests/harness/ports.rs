//! Free ports for nodes. They are below the kernel's range for outgoing connections, so that no connection takes the
//! port of a killed node before it restarts.
use corduroy_log::testing::free_port;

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
    /// Returns four ports that no process listens on. This process returns no port twice.
    pub fn free() -> Self {
        Ports { http: free(), grpc: free(), peer: free(), admin: free() }
    }

    /// All four, with their names.
    pub fn all(&self) -> [(&'static str, u16); 4] {
        [("http", self.http), ("grpc", self.grpc), ("peer", self.peer), ("admin", self.admin)]
    }
}

fn free() -> u16 {
    free_port().expect("a free port").port()
}

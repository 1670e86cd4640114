//! Free loopback ports for temporary clusters.
//!
//! A node binds its ports some time after they were chosen, and again after a restart. Meanwhile nothing else may get them:
//!
//! - The kernel does not assign them, because the ports are below its range for outgoing connections.
//! - Other callers in this process do not get them, because no port is returned twice.
//! - Other processes that use this module do not get them. A process claims a block of ports by binding the first one for UDP,
//!   and holds that socket until it ends.
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};
use tokio::net::TcpSocket;

/// The ports to choose from.
const PORTS: Range<u16> = 10_000..30_000;
/// Number of ports in a block.
const BLOCK: u16 = 100;

static CLAIMS: Mutex<Claims> = Mutex::new(Claims::NONE);

/// Reserves `count` consecutive TCP ports on 127.0.0.1 until this process ends, and returns the first.
///
/// # Errors
/// `count` is not from 1 to 100, or too few ports from 10000 to 29999 are free.
pub fn reserve_ports(count: u16) -> io::Result<u16> {
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).reserve(count)
}

/// The blocks of one process.
struct Claims {
    sockets: Vec<UdpSocket>,
    /// The ports of the latest block that were not returned yet.
    left: Range<u16>,
}

impl Claims {
    const NONE: Claims = Claims { sockets: Vec::new(), left: 0..0 };

    fn reserve(&mut self, count: u16) -> io::Result<u16> {
        if !(1..=BLOCK).contains(&count) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("cannot reserve {count} ports at once")));
        }

        loop {
            if self.left.len() < count.into() {
                self.claim_block()?;
            }

            let first = self.left.start;
            self.left.start += count;
            if (first..first + count).all(is_free) {
                return Ok(first);
            }
        }
    }

    fn claim_block(&mut self) -> io::Result<()> {
        // A process that has just ended may have left clients behind that still call its ports. So begin anywhere.
        let mut blocks: Vec<u16> = PORTS.step_by(BLOCK.into()).collect();
        let start = rand::random_range(0..blocks.len());
        blocks.rotate_left(start);

        for first in blocks {
            match UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                Ok(socket) => {
                    self.sockets.push(socket);
                    self.left = first..first + BLOCK;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::new(io::ErrorKind::AddrInUse, format!("no free port from {} to {}", PORTS.start, PORTS.end - 1)))
    }
}

/// Whether a node could bind the port. This socket does not listen: a child process that another thread is just starting
/// has a copy of it for a moment, and a listening copy would keep the node out.
fn is_free(port: u16) -> bool {
    let Ok(socket) = TcpSocket::new_v4() else { return false };
    socket.set_reuseaddr(true).is_ok() && socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, net::TcpListener};

    #[test]
    fn processes_never_get_the_same_port() {
        // By chance alone, two of this many blocks would be the same.
        let mut processes = [Claims::NONE; 4];
        let mut ports = BTreeSet::new();
        for _ in 0..30 {
            for process in &mut processes {
                let first = process.reserve(40).unwrap();
                assert!((first..first + 40).all(|port| ports.insert(port)), "{first} was returned before");
            }
        }
    }

    #[test]
    fn port_of_another_program_is_skipped() {
        let mut claims = Claims::NONE;
        let first = claims.reserve(2).unwrap();
        claims.left.start = first;
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).unwrap();

        assert!(claims.reserve(1).unwrap() != first);
    }
}

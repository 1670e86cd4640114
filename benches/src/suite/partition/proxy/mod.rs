//! A TCP proxy that simulates network faults between two processes, without root privileges: it holds data, delays it, or
//! resets connections.
//!
//! ```text
//!   caller ──connect──▶ listener ──connect──▶ target
//!          ─ to target ─▶   pump   ─ to target ─▶
//!          ◀─ to caller ─   pump   ◀─ to caller ─
//!                            └ held: data that was read stays here, later data stays with its sender
//! ```
//!
//! *Hold* works like an unplugged cable: data, and the end of a connection, is neither delivered nor refused until the
//! direction is released. Each direction is held separately. *Reset* ends all connections at once, like a firewall that
//! lost its connection table.
//!
//! A proxy does not hide that its target is down. When the target ends or refuses a connection, the proxy checks
//! whether it still accepts connections. If not, the proxy refuses connections, too, until the target is back.
//!
//! **Invariant**: bytes are delivered in order, without loss or duplicates, also after a hold.
//!
//! **Invariant**: memory is bounded: one buffer per direction of a connection, and a limit for delayed data.
//!
//! Difference to a real network: while a direction is held, the kernel still acknowledges data to its sender, and a new
//! connection is accepted and then silent. A node detects both cases by the same deadlines as on a real network.
mod listener;

mod pump;

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, task::JoinHandle};

/// One of the two directions through a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the process that connects (the caller) to the target.
    ToTarget,
    /// From the target to the caller.
    ToCaller,
}

/// A proxy for one target. Dropping it ends all of its connections.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<ProxyState>,
    listening: JoinHandle<()>,
}

/// State that the proxy and its connections share.
struct ProxyState {
    target: SocketAddr,
    to_target: DirectionState,
    to_caller: DirectionState,
    /// Number of resets. Every connection ends when it changes.
    resets: watch::Sender<u64>,
    /// Number of connections so far.
    connections: AtomicU64,
    /// Number of connections that a reset ended.
    connections_reset: AtomicU64,
    /// Whether the target accepted a connection when it was last checked.
    target_is_up: watch::Sender<bool>,
    /// Whether the proxy accepts connections, and how often it has stopped doing so.
    listening: watch::Sender<(bool, u64)>,
}

/// State of one direction, for all connections.
struct DirectionState {
    is_held: watch::Sender<bool>,
    passed_bytes: AtomicU64,
    held_bytes: AtomicU64,
    /// In microseconds.
    delay: AtomicU64,
    delayed_bytes: AtomicU64,
}

/// Data that went through one direction so far, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes delivered.
    pub passed: u64,
    /// Bytes received while the direction was held. They are delivered later, or lost if their connection ends.
    pub held: u64,
    /// Bytes received while the direction was delayed.
    pub delayed: u64,
}

impl Traffic {
    /// The sum of both.
    pub fn plus(self, other: Traffic) -> Traffic {
        Traffic {
            passed: self.passed + other.passed,
            held: self.held + other.held,
            delayed: self.delayed + other.delayed,
        }
    }
}

impl Proxy {
    /// Listens on a port of 127.0.0.1 and forwards connections to `target`.
    ///
    /// # Errors
    /// The port cannot be bound.
    pub async fn listen(port: u16, target: SocketAddr) -> io::Result<Self> {
        let listener = listener::bind(SocketAddr::from(([127, 0, 0, 1], port)))?;
        let address = listener.local_addr()?;
        let state = Arc::new(ProxyState {
            target,
            to_target: DirectionState::new(),
            to_caller: DirectionState::new(),
            resets: watch::Sender::new(0),
            connections: AtomicU64::new(0),
            connections_reset: AtomicU64::new(0),
            target_is_up: watch::Sender::new(true),
            listening: watch::Sender::new((true, 0)),
        });
        let listening = tokio::spawn(listener::serve(listener, state.clone()));
        Ok(Proxy { address, state, listening })
    }

    /// The port to connect to.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Holds one direction: its data is not delivered until [`Proxy::release`].
    pub fn hold(&self, direction: Direction) {
        self.state.direction(direction).is_held.send_replace(true);
    }

    /// Releases one direction. The data that was held is delivered first.
    pub fn release(&self, direction: Direction) {
        self.state.direction(direction).is_held.send_replace(false);
    }

    /// Delivers the data of one direction this much later, without slowing down its flow.
    pub fn delay(&self, direction: Direction, time: Duration) {
        self.state.direction(direction).delay.store(time.as_micros() as u64, Ordering::Relaxed);
    }

    /// Resets all open connections.
    pub fn reset(&self) {
        self.state.resets.send_modify(|count| *count += 1);
    }

    /// Data that went through one direction so far.
    pub fn traffic(&self, direction: Direction) -> Traffic {
        let state = self.state.direction(direction);
        Traffic {
            passed: state.passed_bytes.load(Ordering::Relaxed),
            held: state.held_bytes.load(Ordering::Relaxed),
            delayed: state.delayed_bytes.load(Ordering::Relaxed),
        }
    }

    /// Number of connections that [`Proxy::reset`] has ended.
    pub fn connections_reset(&self) -> u64 {
        self.state.connections_reset.load(Ordering::Relaxed)
    }

    /// Number of connections to the target so far.
    #[cfg(test)]
    fn connections(&self) -> u64 {
        self.state.connections.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // The connections are child tasks of the listener, and end with it.
        self.listening.abort();
    }
}

impl ProxyState {
    fn direction(&self, direction: Direction) -> &DirectionState {
        match direction {
            Direction::ToTarget => &self.to_target,
            Direction::ToCaller => &self.to_caller,
        }
    }
}

impl DirectionState {
    fn new() -> Self {
        DirectionState {
            is_held: watch::Sender::new(false),
            passed_bytes: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            delay: AtomicU64::new(0),
            delayed_bytes: AtomicU64::new(0),
        }
    }
}

#[cfg(test)]
mod tests;

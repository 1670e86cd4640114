//! Latency, loss and bandwidth of one direction of a link.
//!
//! Connections behave like TCP: the kernel sends lost packets again, so a loss appears as a delay of everything behind
//! it. TCP cannot prevent that a *request* arrives twice or late, because its sender retried or a proxy held it back.
//! [`SimLink::late_percent`] simulates that for requests that may be repeated, over any later connection between the
//! nodes.
use crate::testing::{LinkStats, rng::Stream};
use corduroy_proto::v1::{PeerMessage, peer_message::Body};
use std::{ops::RangeInclusive, time::Duration};

/// Delay of the first retransmission of a lost packet. It doubles each time.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// Maximum number of times one packet is lost.
const LOSSES: u32 = 4;
/// Maximum delay of a repeated request.
const LATEST_MILLIS: u64 = 3_000;

/// Settings of one direction of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimLink {
    /// Latency of a packet. `None`: [`SimConfig::latency`](crate::testing::SimConfig::latency).
    pub latency: Option<RangeInclusive<Duration>>,
    /// Percentage of packets lost at each attempt to send them, below 100. They are sent again later, and delay the
    /// packets behind them on the same connection.
    pub loss_percent: u64,
    /// Bandwidth of each connection. `None`: unlimited.
    pub bytes_per_second: Option<u64>,
    /// Percentage of packets whose requests arrive a second time, up to three seconds later.
    pub late_percent: u64,
    /// A connection delivers nothing from its first larger packet on, as with a wrong MTU.
    pub max_packet_bytes: Option<usize>,
}

/// One direction of a link: its settings, counters and randomness.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) quality: SimLink,
    pub(super) stats: LinkStats,
    usual: RangeInclusive<Duration>,
    rng: Stream,
}

impl Link {
    pub(super) fn new(usual: RangeInclusive<Duration>, rng: Stream) -> Self {
        Link { quality: SimLink::default(), stats: LinkStats::default(), usual, rng }
    }

    pub(super) fn draw_latency(&mut self) -> Duration {
        let latency = self.rng.duration(self.quality.latency.as_ref().unwrap_or(&self.usual));
        let lost = |rng: &mut Stream| self.quality.loss_percent > 0 && rng.below(100) < self.quality.loss_percent;
        let losses = (0..LOSSES).take_while(|_| lost(&mut self.rng)).count() as u32;
        self.stats.slowed += u64::from(latency > *self.usual.end());
        self.stats.resent += u64::from(losses > 0);
        latency + RETRANSMIT * (2_u32.pow(losses) - 1)
    }

    /// Time that a packet of this many bytes occupies the connection.
    pub(super) fn transmission(&mut self, bytes: usize) -> Duration {
        let of = |rate: u64| Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / rate.max(1));
        let taken = self.quality.bytes_per_second.map_or(Duration::ZERO, of);
        self.stats.throttled += u64::from(!taken.is_zero());
        taken
    }

    /// Draws whether the requests of the next packet arrive a second time.
    pub(super) fn draw_repeat(&mut self) -> bool {
        self.quality.late_percent > 0 && self.rng.below(100) < self.quality.late_percent
    }

    pub(super) fn draw_lateness(&mut self) -> Duration {
        Duration::from_millis(self.rng.below(LATEST_MILLIS))
    }
}

/// Whether a message may arrive twice. True for requests and heartbeats: Raft tolerates that, and appends are numbered.
pub(super) fn may_come_late(message: &PeerMessage) -> bool {
    match &message.body {
        Some(Body::Request(request)) => request.body.is_some(),
        Some(Body::Heartbeats(_)) => true,
        _ => false,
    }
}

pub(super) fn renumber(message: &mut PeerMessage, id: u64) {
    match &mut message.body {
        Some(Body::Request(request)) => request.id = id,
        Some(Body::Heartbeats(heartbeats)) => heartbeats.id = id,
        _ => {}
    }
}

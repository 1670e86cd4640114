//! Forwards the bytes of one connection.
use super::{Direction, DirectionState, ProxyState, listener};
use std::{io, sync::atomic::Ordering, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

/// Size of the buffer of each direction, in bytes. No more than this is held here.
const CHUNK: usize = 128 << 10;

/// Forwards bytes in both directions until both have ended, one has failed, or the connection is reset.
pub async fn run(caller: TcpStream, target: TcpStream, state: &ProxyState) {
    let mut resets = state.resets.subscribe();
    // Adds no delay to small writes. If this fails, the connection is only a little slower.
    let _ = (caller.set_nodelay(true), target.set_nodelay(true));
    let (mut from_caller, mut to_caller) = caller.into_split();
    let (mut from_target, mut to_target) = target.into_split();
    let both = async {
        tokio::try_join!(
            pass(&mut from_caller, &mut to_target, state, Direction::ToTarget),
            pass(&mut from_target, &mut to_caller, state, Direction::ToCaller),
        )
    };
    let failed = tokio::select! {
        ended = both => ended.is_err(),
        _ = resets.changed() => {
            state.connections_reset.fetch_add(1, Ordering::Relaxed);
            true
        }
    };
    if failed {
        for (read, write) in [(from_caller, to_caller), (from_target, to_target)] {
            read.reunite(write).map(abort).expect("both halves are of one socket");
        }
    }
}

/// Closes a connection with a reset, instead of a regular end.
pub fn abort(stream: TcpStream) {
    // If this fails, the connection ends regularly.
    let _ = rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
    drop(stream);
}

/// Forwards one direction until its end, and then the end itself.
async fn pass(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
    state: &ProxyState,
    direction: Direction,
) -> io::Result<()> {
    let own_state = state.direction(direction);
    let mut buffer = vec![0; CHUNK];
    loop {
        let read = from.read(&mut buffer).await;
        if !matches!(read, Ok(1..)) && direction == Direction::ToCaller {
            // Before the caller notices the end and connects again.
            listener::check_target(state).await;
        }
        let count = match read {
            Ok(count) => count,
            Err(error) => {
                own_state.until_released(0).await;
                return Err(error);
            }
        };
        own_state.until_released(count).await;
        if count == 0 {
            return to.shutdown().await;
        }
        let written = to.write_all(&buffer[..count]).await;
        if written.is_err() && direction == Direction::ToTarget {
            listener::check_target(state).await;
        }
        written?;
        own_state.passed_bytes.fetch_add(count as u64, Ordering::Relaxed);
    }
}

impl DirectionState {
    /// Waits until the direction is not held. `count` is the number of bytes in the buffer, which count as held if it
    /// is.
    async fn until_released(&self, count: usize) {
        let mut is_held = self.is_held.subscribe();
        if *is_held.borrow_and_update() {
            self.held_bytes.fetch_add(count as u64, Ordering::Relaxed);
            // Cannot fail: `self` has the sender.
            let _ = is_held.wait_for(|is_held| !is_held).await;
        }
    }
}

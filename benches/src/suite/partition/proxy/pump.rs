//! Forwards the bytes of one connection.
use super::{Direction, DirectionState, ProxyState, listener};
use std::{collections::VecDeque, io, sync::atomic::Ordering, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::{Instant, sleep_until},
};

/// Size of the buffer of each direction, in bytes. No more than this is held here.
const CHUNK: usize = 128 << 10;
/// Reads that wait for their delay, in each direction. Further data stays with its sender.
const MAX_DELAYED: usize = 1024;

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
    let mut write = async |bytes: &[u8]| {
        let written = to.write_all(bytes).await;
        if written.is_err() && direction == Direction::ToTarget {
            listener::check_target(state).await;
        }
        written?;
        own_state.passed_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        io::Result::Ok(())
    };

    let mut buffer = vec![0; CHUNK];
    let mut delayed = VecDeque::<(Instant, Vec<u8>)>::new();
    let ended = loop {
        let due = delayed.front().map(|(due, _)| *due);
        let read = tokio::select! {
            biased;
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                write(&delayed.pop_front().expect("one is due").1).await?;
                continue;
            }
            read = from.read(&mut buffer), if delayed.len() < MAX_DELAYED => read,
        };
        let Ok(count @ 1..) = read else { break read };
        own_state.until_released(count).await;

        let delay = Duration::from_micros(own_state.delay.load(Ordering::Relaxed));
        if delay.is_zero() && delayed.is_empty() {
            write(&buffer[..count]).await?;
        } else {
            own_state.delayed_bytes.fetch_add(count as u64, Ordering::Relaxed);
            delayed.push_back((Instant::now() + delay, buffer[..count].to_vec()));
        }
    };

    if direction == Direction::ToCaller {
        // Before the caller notices the end and connects again.
        listener::check_target(state).await;
    }
    own_state.until_released(0).await;
    for (due, bytes) in delayed {
        sleep_until(due).await;
        write(&bytes).await?;
    }
    ended?;
    to.shutdown().await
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

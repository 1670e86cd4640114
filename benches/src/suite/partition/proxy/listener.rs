//! Accepts connections as long as the target does.
use super::{ProxyState, pump};
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

/// Pause between two checks of a target that is down.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Pause after an error of the system, such as too many open files, or a port that is not free yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for connecting to the target, which is on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 128;

/// Listens on an address, also if it was in use a moment ago.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts and forwards connections until this task is aborted.
pub async fn serve(mut listener: TcpListener, state: Arc<ProxyState>) {
    let Ok(address) = listener.local_addr() else { return };
    let mut connections = JoinSet::new();
    let mut target_is_up = state.target_is_up.subscribe();
    loop {
        while *target_is_up.borrow_and_update() {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((caller, _)) => drop(connections.spawn(forward(caller, state.clone()))),
                    Err(_) => sleep(RETRY_INTERVAL).await,
                },
                _ = target_is_up.changed() => {}
                Some(_) = connections.join_next() => {}
            }
        }
        // The target is down. Stop listening, so that new connections are refused.
        drop(listener);
        state.listening.send_modify(|(open, stops)| (*open, *stops) = (false, *stops + 1));
        while !is_up(state.target).await {
            sleep(POLL_INTERVAL).await;
        }
        listener = loop {
            match bind(address) {
                Ok(listener) => break listener,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };
        state.target_is_up.send_replace(true);
        state.listening.send_modify(|(open, _)| *open = true);
    }
}

/// Connects to the target and forwards one connection until its end.
async fn forward(caller: TcpStream, state: Arc<ProxyState>) {
    match connect(state.target).await {
        Ok(target) => {
            state.connections.fetch_add(1, Ordering::Relaxed);
            pump::run(caller, target, &state).await;
        }
        Err(_) => {
            stop_listening(&state).await;
            pump::abort(caller);
        }
    }
}

/// Checks whether the target still accepts connections. If not, returns when the proxy refuses them, too.
pub async fn check_target(state: &ProxyState) {
    if !is_up(state.target).await {
        stop_listening(state).await;
    }
}

/// Reports the target as down, and waits until [`serve`] has stopped listening.
async fn stop_listening(state: &ProxyState) {
    let mut listening = state.listening.subscribe();
    let (_, before) = *listening.borrow_and_update();
    state.target_is_up.send_replace(false);
    // Cannot fail: `state` has the sender.
    let _ = listening.wait_for(|(open, stops)| !open || *stops > before).await;
}

async fn is_up(target: SocketAddr) -> bool {
    connect(target).await.is_ok()
}

async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await.map_err(|_| io::ErrorKind::TimedOut)?
}

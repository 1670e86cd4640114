//! Signals: SIGTERM and SIGINT shut a node down, and at SIGHUP it reads its cluster key again.
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Exit code after a second signal: 128 + SIGINT, as in shells.
pub const INTERRUPTED: i32 = 130;

/// Resolves at the first SIGTERM or SIGINT. The second one ends the process with exit code [`INTERRUPTED`].
///
/// # Panics
/// Outside of a Tokio runtime with I/O.
pub async fn shutdown_signal() {
    let mut terminate = listen(SignalKind::terminate());
    let mut interrupt = listen(SignalKind::interrupt());
    either(&mut terminate, &mut interrupt).await;

    tokio::spawn(async move {
        either(&mut terminate, &mut interrupt).await;
        eprintln!("stopped at once by a second signal");
        std::process::exit(INTERRUPTED);
    });
}

/// Receives SIGHUP. From then on, this signal does not end the process.
pub(crate) fn reload_signal() -> Signal {
    listen(SignalKind::hangup())
}

/// Waits for one of two signals.
async fn either(terminate: &mut Signal, interrupt: &mut Signal) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

fn listen(kind: SignalKind) -> Signal {
    signal(kind).expect("a runtime with I/O, and signals that can be caught")
}

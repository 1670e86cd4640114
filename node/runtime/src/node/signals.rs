//! Signals: SIGTERM and SIGINT shut a node down, and at SIGHUP it reads its cluster key again. SIGABRT ends it after a moment.
use signal_hook::{consts::SIGABRT, low_level};
use std::{
    io::{self, Read as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Exit code after a second signal: 128 + SIGINT, as in shells.
pub const INTERRUPTED: i32 = 130;

/// How long an abort is delayed, at most.
const ABORT_DELAY: Duration = Duration::from_secs(2);

static IS_ABORTING: AtomicBool = AtomicBool::new(false);
static MAY_ABORT: AtomicBool = AtomicBool::new(false);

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

/// Delays the end of the process when one of its threads aborts, as after a stack overflow. In that moment the node tells the others
/// which input was the reason, so that the next leader does not die of it, too. Call it once.
///
/// # Errors
/// The process cannot open two pipes, or start a thread.
pub fn delay_aborts() -> io::Result<()> {
    let (mut wakes, wake) = io::pipe()?;
    low_level::pipe::register(SIGABRT, wake)?;

    // The process ends when the signal handler returns. A handler of our own would need unsafe code, so let a second one of the library
    // write to a full pipe. Registering makes the pipe non-blocking, which is how it is filled.
    let (never_read, mut full) = io::pipe()?;
    low_level::pipe::register(SIGABRT, full.try_clone()?)?;
    while full.write(&[0; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&full, false)?;

    // This thread allocates nothing, because the one that aborts may hold a lock of the allocator.
    let end_process = move || {
        let _never_read = never_read;
        wakes.read_exact(&mut [0]).ok();
        IS_ABORTING.store(true, Ordering::SeqCst);

        let began = Instant::now();
        while !MAY_ABORT.load(Ordering::SeqCst) && began.elapsed() < ABORT_DELAY {
            thread::sleep(Duration::from_millis(5));
        }
        low_level::emulate_default_handler(SIGABRT).ok();
    };
    thread::Builder::new().name("abort".into()).spawn(end_process).map(drop)
}

/// Whether a thread has aborted, and the process is about to end.
pub(super) fn is_aborting() -> bool {
    IS_ABORTING.load(Ordering::SeqCst)
}

/// Lets a process that aborts end now.
pub(super) fn finish_abort() {
    MAY_ABORT.store(true, Ordering::SeqCst);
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

//! Carries out a *halt*: the log stops itself after a fatal error, such as a failed disk. That ends the process, or only the log.
use super::{real, scheduler::simulation};
use crate::{halt::Halt, stop::StopSignal};
use std::{
    fmt,
    sync::{Arc, OnceLock},
};

type ExitHandler = Arc<dyn Fn(&Halt) -> i32 + Send + Sync>;

/// What happens when it would be wrong for a log to continue ([`Config::on_halt`](crate::Config::on_halt)).
///
/// By default the process prints the reason on stderr, and exits with [`Halt::exit_code`]. In a simulation, its node dies.
#[derive(Clone, Default)]
pub struct OnHalt(Action);

#[derive(Clone, Default)]
enum Action {
    #[default]
    Exit,
    ExitWith(ExitHandler),
    StopLog,
}

impl OnHalt {
    /// As the default, but calls `handler` before the process exits. It returns the exit code. The process exits after half a second,
    /// even if the handler has not returned.
    pub fn exit_with(handler: impl Fn(&Halt) -> i32 + Send + Sync + 'static) -> Self {
        OnHalt(Action::ExitWith(Arc::new(handler)))
    }

    /// Stops the log and lets the process go on: the log writes no more files, sends no more packets, and refuses appends and reads.
    /// [`Log::halted`](crate::Log::halted) returns the reason. To the other nodes, it looks like a crash.
    pub fn stop_log() -> Self {
        OnHalt(Action::StopLog)
    }

    /// Whether a halt ends the process.
    pub fn exits(&self) -> bool {
        !matches!(self.0, Action::StopLog)
    }
}

impl fmt::Debug for OnHalt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.exits() { "Exit" } else { "StopLog" })
    }
}

/// Halts one log. Clones share it. The default ends the process.
#[derive(Clone, Debug, Default)]
pub struct Halter(Arc<HaltState>);

#[derive(Debug, Default)]
struct HaltState {
    on_halt: OnHalt,
    /// The first reason. Later ones are its consequences.
    reason: OnceLock<Halt>,
    halted: StopSignal,
}

impl Halter {
    /// A halter that has not halted yet.
    pub fn new(on_halt: OnHalt) -> Self {
        Halter(Arc::new(HaltState { on_halt, ..HaltState::default() }))
    }

    /// Halts the log: nothing after this call is sent or written. Unless the process exits, the call returns, and its caller must give
    /// up what it was doing.
    pub fn halt(&self, reason: Halt) {
        match (&self.0.on_halt.0, simulation()) {
            (Action::StopLog, _) => self.stop_log(reason),
            (_, Some(scheduler)) => scheduler.halt(reason),
            (Action::Exit, None) => real::tasks::exit(&reason, &Halt::exit_code),
            (Action::ExitWith(handler), None) => real::tasks::exit(&reason, &**handler),
        }
    }

    fn stop_log(&self, reason: Halt) {
        if self.0.reason.set(reason.clone()).is_ok() {
            tracing::error!(reason = reason.name(), detail = reason.detail(), "halted");
            self.0.halted.set();
        }
    }

    /// Why the log has halted, if it has.
    pub(crate) fn reason(&self) -> Option<&Halt> {
        self.0.reason.get()
    }

    /// Resolves when the log has halted.
    pub(crate) async fn halted(&self) -> Halt {
        self.0.halted.wait().await;
        self.reason().expect("the reason is set before the signal").clone()
    }
}

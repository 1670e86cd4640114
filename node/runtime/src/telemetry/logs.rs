//! Sets up logging: to standard error, as text on a terminal and as JSON lines otherwise. If configured, also as JSON
//! lines to a file, and spans to an OTLP endpoint.
//!
//! A node writes its `logs.file` through the `tracing` subscriber of this module, and installs that if the process has
//! none. With a subscriber of the program's own it cannot, and refuses to start with that setting.
use super::log_file::LogQueue;
#[cfg(feature = "opentelemetry")]
use crate::telemetry::otlp;
use crate::{
    config::{ConfigError, LogFile},
    telemetry::trace::has_endpoint,
};
use std::{io::IsTerminal as _, sync::OnceLock};
use tracing_subscriber::{EnvFilter, Layer as _, fmt::layer, layer::SubscriberExt as _, util::SubscriberInitExt as _};

/// The default filter. While a node is down, openraft warns about each heartbeat. Its module `raft` logs the errors that it
/// returns to us, even those of a clean shutdown.
pub const DEFAULT_FILTER: &str = "info,openraft=error,openraft::raft=off";

/// The log file of this process.
static FILE: OnceLock<OpenLogFile> = OnceLock::new();

struct OpenLogFile {
    settings: LogFile,
    queue: LogQueue,
}

/// Format of the log lines on standard error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// `human` on a terminal, otherwise `json`.
    #[default]
    Auto,
    /// Readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// Sets up logging for this process. `filter` is a level or a list of directives (`info,corduroy_log=debug`). If the
/// process has a subscriber already, that one stays.
///
/// # Errors
/// The filter is invalid. The file cannot be opened, or it would get no lines because another subscriber stays.
pub fn init(format: LogFormat, filter: &str, file: Option<&LogFile>) -> Result<(), ConfigError> {
    let filter =
        EnvFilter::try_new(filter).map_err(|error| ConfigError::Logs(format!("--log-level {filter:?}: {error}")))?;
    let open =
        |file| LogQueue::open(file).map_err(|error| refuse_file(file, &format!("cannot open the file: {error}")));
    let queue = file.map(open).transpose()?;

    let is_terminal = std::io::stderr().is_terminal();
    let human = match format {
        LogFormat::Auto => is_terminal,
        LogFormat::Human => true,
        LogFormat::Json => false,
    };
    let stderr = layer().with_writer(std::io::stderr);
    let stderr = if human {
        stderr.with_ansi(is_terminal).with_target(false).boxed()
    } else {
        stderr.json().flatten_event(true).with_span_list(false).boxed()
    };

    let lines = queue.clone().map(|queue| layer().json().flatten_event(true).with_span_list(false).with_writer(queue));
    let subscriber = tracing_subscriber::registry().with(filter).with(stderr).with(lines);
    #[cfg(feature = "opentelemetry")]
    let subscriber = {
        let spans = has_endpoint().then(otlp::layer).transpose();
        subscriber.with(spans?)
    };
    let installed = subscriber.try_init();

    if has_endpoint() && !cfg!(feature = "opentelemetry") {
        tracing::warn!(
            "an OTLP endpoint is set, but no traces are exported: build with the feature `opentelemetry` of corduroy"
        );
    }

    let Some((file, queue)) = file.zip(queue) else { return Ok(()) };
    let why = "this program has a tracing subscriber of its own. Omit this setting, or let \
               corduroy_runtime::telemetry::logs::init set up logging with this file";
    installed.map_err(|_| refuse_file(file, why))?;
    FILE.get_or_init(|| OpenLogFile { settings: file.clone(), queue });
    Ok(())
}

fn refuse_file(file: &LogFile, why: &str) -> ConfigError {
    ConfigError::Logs(format!("logs.file = {:?}: {why}", file.path))
}

/// Makes sure that the log lines of this process go to a file.
pub(crate) fn write_to(file: &LogFile) -> Result<(), ConfigError> {
    match FILE.get() {
        Some(open) if open.settings == *file => Ok(()),
        _ => init(LogFormat::Auto, DEFAULT_FILTER, Some(file)),
    }
}

/// Waits until the log file has all earlier lines, but not longer than 100 ms, and up to a second until the last spans are sent.
pub fn flush() {
    #[cfg(feature = "opentelemetry")]
    otlp::flush();
    if let Some(open) = FILE.get() {
        open.queue.flush();
    }
}

//! The W3C trace context, on its way through the services.
//!
//! ```text
//!   header `traceparent` ─▶ request ─▶ command ─▶ step ─┬▶ header of its events ─▶ steps of other services, consumers
//!                                                       └▶ its timers and effects ─▶ later steps, `Job::traceparent`
//! ```
//!
//! A *step* is one input of a service with its results. An *effect* is a call to the outside.
//!
//! The context is stored in the log with its command, event or timer, so a trace continues after a failover. Requests, steps and
//! attempts of effects with a context run in a span of `tracing`, which puts the trace id into log lines. With `otlp` the spans are
//! exported, and each passes on its own id. Without it, the context of the client is passed on as it came.
//!
//! **Invariant**: without a context nothing is stored and no span is made. Spans have no keys, and no content of messages.
use bytes::Bytes;
use corduroy_log::Header;
use std::fmt;
use tracing::{Instrument as _, Span, field::Empty};

/// Name of the header, in requests and in records.
pub(crate) const HEADER: &str = "traceparent";
/// What a context adds to an event or a timer, at most.
pub(crate) const STORED_BYTES: u64 = 80;
/// A context ends after this many timers and effects in a row. Otherwise a loop of them would be one trace for ever.
const MAX_TIMERS: u8 = 32;

tokio::task_local! {
    static CURRENT: TraceContext;
}

/// A trace, and the span in it that causes what follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceContext {
    pub(crate) trace_id: u128,
    pub(crate) span_id: u64,
    pub(crate) flags: u8,
    /// Number of timers and effects that the context has passed through.
    pub(crate) timers: u8,
}

impl TraceContext {
    /// Parses the value of a header. As the standard demands, an invalid one counts as none.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(value).ok()?.split('-');
        let version = parse_hex(fields.next()?, 2)?;
        let trace_id = parse_hex(fields.next()?, 32)?;
        let span_id = parse_hex(fields.next()?, 16)?;
        let flags = parse_hex(fields.next()?, 2)?;

        let is_valid = version != 0xff && trace_id != 0 && span_id != 0 && (version > 0 || fields.next().is_none());
        is_valid.then_some(TraceContext { trace_id, span_id: span_id as u64, flags: flags as u8, timers: 0 })
    }

    /// The context in the headers of a record.
    pub(crate) fn of_record(headers: &[Header]) -> Option<Self> {
        Self::parse(&headers.iter().find(|header| header.name == HEADER)?.value)
    }

    pub(crate) fn to_header(self) -> Header {
        Header::new(HEADER, self.to_string())
    }

    pub(crate) fn from_stored(bytes: &[u8]) -> Option<Self> {
        let (trace_id, rest) = bytes.split_first_chunk()?;
        let (span_id, &[flags, timers]) = rest.split_first_chunk()? else { return None };
        Some(TraceContext {
            trace_id: u128::from_be_bytes(*trace_id),
            span_id: u64::from_be_bytes(*span_id),
            flags,
            timers,
        })
    }

    pub(crate) fn to_stored(self) -> Bytes {
        [&self.trace_id.to_be_bytes()[..], &self.span_id.to_be_bytes(), &[self.flags, self.timers]].concat().into()
    }

    /// The stored context for a timer that is set in this context.
    pub(crate) fn for_timer(self) -> Bytes {
        if self.timers < MAX_TIMERS {
            TraceContext { timers: self.timers + 1, ..self }.to_stored()
        } else {
            Bytes::new()
        }
    }

    /// The context of the request or the effect that this task is working on.
    pub(crate) fn current() -> Option<Self> {
        // The program may have entered spans of its own.
        exported(&Span::current(), None).or_else(|| CURRENT.try_with(|current| *current).ok())
    }
}

/// Parses exactly this many hexadecimal digits in lower case.
fn parse_hex(field: &str, digits: usize) -> Option<u128> {
    let is_valid = field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(field, 16).ok().filter(|_| is_valid)
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, self.flags)
    }
}

/// Whether an endpoint for traces is set, with the variables of OpenTelemetry.
pub(crate) fn has_endpoint() -> bool {
    static HAS_ENDPOINT: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        is_set("OTEL_EXPORTER_OTLP_ENDPOINT") || is_set("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
    });
    *HAS_ENDPOINT
}

fn is_exporting() -> bool {
    cfg!(feature = "opentelemetry") && has_endpoint()
}

/// The context of a span, if it is exported.
#[cfg_attr(not(feature = "opentelemetry"), expect(unused_variables))]
fn exported(span: &Span, parent: Option<TraceContext>) -> Option<TraceContext> {
    #[cfg(feature = "opentelemetry")]
    if is_exporting() {
        return super::otlp::context_of(span, parent);
    }
    None
}

/// A span, and the context for what it causes.
pub(crate) struct Traced {
    pub(crate) span: Span,
    pub(crate) context: TraceContext,
}

impl Traced {
    /// The span has the level `ERROR`, so it is enabled at any log level, and every log line in it has the trace id.
    fn new(name: fmt::Arguments<'_>, kind: &str, parent: Option<TraceContext>) -> Option<Self> {
        let span = tracing::error_span!(parent: None, "corduroy", otel.name = name, otel.kind = kind, trace_id = Empty);
        let context = exported(&span, parent).or(parent)?;
        span.record("trace_id", format_args!("{:032x}", context.trace_id));
        Some(Traced { span, context })
    }

    /// For a request. `may_begin`: without a context from its client, the request begins a trace if spans are exported.
    pub(crate) fn request(name: fmt::Arguments<'_>, headers: &http::HeaderMap, may_begin: bool) -> Option<Self> {
        let parent = headers.get(HEADER).and_then(|value| TraceContext::parse(value.as_bytes()));
        (parent.is_some() || may_begin && is_exporting()).then(|| Traced::new(name, "server", parent))?
    }

    /// For a step or an attempt, whose input has this stored context.
    pub(crate) fn input(name: fmt::Arguments<'_>, kind: &str, stored: &[u8]) -> Option<Self> {
        Traced::new(name, kind, Some(TraceContext::from_stored(stored)?))
    }

    /// Sets the outcome of an exported span. `outcome`: a status or the name of a refusal.
    #[cfg_attr(not(feature = "opentelemetry"), expect(unused_variables))]
    pub(crate) fn set_outcome(&self, outcome: &str, is_error: bool) {
        #[cfg(feature = "opentelemetry")]
        super::otlp::set_outcome(&self.span, outcome, is_error);
    }
}

/// Runs a future in a span, if there is one. Commands that it sends belong to the trace.
pub(crate) async fn within<F: Future>(traced: Option<&Traced>, future: F) -> F::Output {
    match traced {
        Some(Traced { span, context }) => Box::pin(CURRENT.scope(*context, future.instrument(span.clone()))).await,
        None => future.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn only_a_valid_header_is_a_context() {
        let parse = |text: &str| TraceContext::parse(text.as_bytes());
        let context = parse(VALID).expect("the example of the standard");
        assert_eq!(
            TraceContext::from_stored(&context.to_stored()).map(|stored| stored.to_string()).as_deref(),
            Some(VALID)
        );
        assert_eq!(parse(&format!("01{}-later", &VALID[2..])), Some(context));
        let wrong = [
            format!("{VALID}-later"),
            format!("ff{}", &VALID[2..]),
            VALID.to_uppercase(),
            VALID.replace("b7ad6b7169203331", &"0".repeat(16)),
            VALID.replace("-b7", "-+7"),
            VALID[..54].to_owned(),
            String::new(),
        ];
        assert_eq!(wrong.iter().find(|text| parse(text).is_some()), None);
    }

    #[test]
    fn context_ends_in_a_loop_of_timers() {
        let first = TraceContext::parse(VALID.as_bytes());
        let all = std::iter::successors(first, |context| TraceContext::from_stored(&context.for_timer()));
        assert_eq!(all.count(), usize::from(MAX_TIMERS) + 1);
    }
}

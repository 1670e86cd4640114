//! The wall clock. No safety property depends on it.
use corduroy_proto::Timestamp;
use std::fmt;

/// A wall clock. It may jump in either direction; callers that need order take the maximum with the last value they
/// saw.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Reads the clock.
    fn now(&self) -> Timestamp;
}

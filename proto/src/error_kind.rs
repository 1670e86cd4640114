//! What a caller can do about an error.

/// The kind of an error of the log or of its client, by what the caller does next. The error itself has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// Nothing has happened, and the same call can succeed later or at another node. Retry it after a pause.
    Unavailable,
    /// The call may have taken effect, or may still do so. Repeat it only if that is harmless.
    UnknownOutcome,
    /// The state is not what the call expected, because an earlier call or another caller has changed it. Read it, and decide again.
    Conflict,
    /// The position of a reader is not in the log. Continue at another offset.
    OutOfRange,
    /// The credentials are missing or lack a right. Only clients get this kind.
    Denied,
    /// The same call will fail again. Correct the request, or report the error.
    Rejected,
}

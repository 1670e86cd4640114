//! Reads and writes the header `Corduroy-Session`. Its session token has the offsets that a client has seen, so that a later
//! read sees at least these. It is unrelated to the sign-in session of a browser.
use axum::http::{HeaderMap, HeaderName, HeaderValue};
pub(crate) use corduroy_proto::session_token::Session;

pub(crate) const HEADER: HeaderName = HeaderName::from_static(corduroy_proto::session_token::HEADER);

/// The positions in the session token of a request. Empty if there is no readable token.
pub(crate) fn of(headers: &HeaderMap) -> Session {
    let mut session = Session::default();
    headers.get_all(HEADER).iter().for_each(|value| session.read(value.as_bytes()));
    session
}

/// The session as a header. `None` if it has no positions.
pub(crate) fn header(session: &Session) -> Option<HeaderValue> {
    HeaderValue::from_str(&session.token()?).ok()
}

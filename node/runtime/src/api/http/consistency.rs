//! The consistency of reads: `session` (the default), `linearizable` or `stale`. A `session` read sees at least the offsets in
//! the client's session token, which comes from an earlier response. Routes for cacheable data have another default:
//! [`Freshness::Nearby`].
use super::{problem::Problem, session_token::Session};
use axum::http::{HeaderMap, HeaderName, request::Parts};
use corduroy_log::Consistency;
use corduroy_proto::runtime::Position;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Request header for the consistency of a read. The query parameter `consistency` overrides it.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("corduroy-consistency");
/// Response header with the age of the data in milliseconds. Absent if all partitions that were read were never written.
pub(crate) const AGE: HeaderName = HeaderName::from_static("corduroy-age-ms");
/// Response header with the positions of the data.
pub(crate) const POSITION: HeaderName = HeaderName::from_static("corduroy-position");

/// The positions up to which this node has returned data, for [`Freshness::Nearby`].
///
/// A restarted replica can be behind what it returned before the restart. So the first `Nearby` read of a partition
/// asks a majority. Later ones return nothing older than earlier ones.
#[derive(Debug, Default)]
pub(crate) struct ReturnedPositions(Mutex<Session>);

impl ReturnedPositions {
    pub(super) fn record(&self, positions: &[Position]) {
        self.lock().observe(positions);
    }

    fn lock(&self) -> MutexGuard<'_, Session> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The consistency that a client requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Freshness {
    /// At least everything that the client has seen, by its session token.
    #[default]
    Session,
    /// Everything that was acknowledged before the request.
    Linearizable,
    /// The data of this node, but at least everything that the client has seen, and everything that this node has
    /// returned to any client. No request can ask for it: see [`Endpoint::consistency`](super::Endpoint::consistency).
    Nearby,
    /// The data of this node, without waiting. Works without a quorum.
    Stale,
}

impl Freshness {
    /// Parses a value. `default` applies if it is missing.
    fn read(text: Option<&str>, default: Freshness) -> Result<Self, Problem> {
        match text {
            None => Ok(default),
            Some("session") => Ok(Freshness::Session),
            Some("linearizable") => Ok(Freshness::Linearizable),
            Some("stale") => Ok(Freshness::Stale),
            Some(_) => Err(Problem::malformed("consistency", "expected session, linearizable or stale")),
        }
    }

    /// Reads the query parameter of a request, or else its header.
    pub(super) fn of_request(parts: &Parts, default: Freshness) -> Result<Self, Problem> {
        let parameters = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let parameter = parameters.filter(|(name, _)| name == "consistency").last();
        Freshness::read(parameter.as_ref().map(|(_, value)| &**value), Freshness::of_headers(&parts.headers, default)?)
    }

    /// Reads the header `corduroy-consistency`.
    pub(crate) fn of_headers(headers: &HeaderMap, default: Freshness) -> Result<Self, Problem> {
        Freshness::read(headers.get(HEADER).map(|value| value.to_str().unwrap_or_default()), default)
    }

    /// The consistency for a read from a partition. A client without a session token may have seen anything, so its
    /// `session` reads are linearizable.
    pub(super) fn of(
        self,
        session: &Session,
        returned: &ReturnedPositions,
        topic: &str,
        partition: u32,
    ) -> Consistency {
        match (self, session.offset(topic, partition)) {
            (Freshness::Stale, _) => Consistency::Stale,
            (Freshness::Nearby, seen) => match returned.lock().offset(topic, partition) {
                Some(offset) => Consistency::Session(seen.unwrap_or(0).max(offset)),
                None => Consistency::Linearizable,
            },
            (Freshness::Session, Some(offset)) => Consistency::Session(offset),
            (Freshness::Session, None) | (Freshness::Linearizable, _) => Consistency::Linearizable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn session_read_needs_a_token_with_the_partition() {
        let mut session = Session::default();
        session.observe(&[Position { topic: "order".into(), partition: 2, offset: 9 }]);
        let read = |text| Freshness::read(text, Freshness::Session);
        let state = ReturnedPositions::default();
        let of = |text, partition| read(text).expect("a valid value").of(&session, &state, "order", partition);
        assert_eq!(of(None, 2), Consistency::Session(9));
        assert_eq!(of(Some("session"), 1), Consistency::Linearizable);
        assert_eq!(of(Some("linearizable"), 2), Consistency::Linearizable);
        assert_eq!(of(Some("stale"), 2), Consistency::Stale);
        assert_eq!(read(Some("Stale")).expect_err("an invalid value").name(), "malformed");
    }
    #[test]
    fn nearby_read_is_never_older_than_earlier_responses() {
        let mut session = Session::default();
        let state = ReturnedPositions::default();
        let at = |offset| Position { topic: "order".into(), partition: 2, offset };
        session.observe(&[at(9)]);
        let nearby = Freshness::read(None, Freshness::Nearby).expect("a valid value");
        let of = |session: &Session| nearby.of(session, &state, "order", 2);
        assert_eq!(of(&session), Consistency::Linearizable, "it may have returned newer data before a restart");
        state.record(&[at(7)]);
        assert_eq!((of(&session), of(&Session::default())), (Consistency::Session(9), Consistency::Session(7)));
        state.record(&[at(12)]);
        state.record(&[at(11)]);
        assert_eq!((of(&session), of(&Session::default())), (Consistency::Session(12), Consistency::Session(12)));
        let other = nearby.of(&session, &state, "order", 1);
        assert_eq!(other, Consistency::Linearizable, "another partition");
    }
}

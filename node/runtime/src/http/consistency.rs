//! The consistency of reads: `?consistency=session` (the default), `linearizable` or `stale`. Routes for cacheable data
//! have another default: [`Freshness::Nearby`].
use super::{
    problem::{Problem, ProblemKinds},
    session::Session,
};
use axum::http::{Extensions, HeaderMap, HeaderName};
use corduroy_log::Consistency;
use corduroy_proto::runtime::Position;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Request header for the consistency of a read. The parameter of the node's routes overrides it.
const HEADER: &str = "corduroy-consistency";
/// Header with the age of the data in milliseconds.
pub const AGE: HeaderName = HeaderName::from_static("corduroy-age-ms");
/// Header with the positions of the data.
pub const POSITION: HeaderName = HeaderName::from_static("corduroy-position");

/// State that the request handlers of a node share: the positions it has returned, for [`Freshness::Nearby`], and any
/// other values.
///
/// A restarted replica can be behind what it returned before the restart. So the first `Nearby` read of a partition
/// asks a majority. Later ones return nothing older than earlier ones.
#[derive(Debug, Default)]
pub(crate) struct HandlerState {
    seen: Mutex<Session>,
    /// Shared values, by type.
    pub(crate) shared: Extensions,
    pub(crate) problems: ProblemKinds,
}

impl HandlerState {
    pub(crate) fn new(shared: Extensions, problems: ProblemKinds) -> Self {
        HandlerState { seen: Mutex::default(), shared, problems }
    }

    /// Records that this node has returned data up to a position.
    pub(crate) fn record(&self, position: &Position) {
        self.seen().observe(std::slice::from_ref(position));
    }

    fn seen(&self) -> MutexGuard<'_, Session> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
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
    /// returned to any client. The default of some routes ([`Route::nearby`](super::Route::nearby)).
    Nearby,
    /// The data of this node, without waiting. Works without a quorum.
    Stale,
}

impl Freshness {
    /// Parses the query parameter. `default` applies if it is missing.
    pub fn read(text: Option<&str>, default: Freshness) -> Result<Self, Problem> {
        match text {
            None => Ok(default),
            Some("session") => Ok(Freshness::Session),
            Some("linearizable") => Ok(Freshness::Linearizable),
            Some("stale") => Ok(Freshness::Stale),
            Some(_) => Err(Problem::malformed("consistency", "expected session, linearizable or stale")),
        }
    }

    /// Reads the header `corduroy-consistency`.
    pub(crate) fn of_headers(headers: &HeaderMap, default: Freshness) -> Result<Self, Problem> {
        Freshness::read(headers.get(HEADER).map(|value| value.to_str().unwrap_or_default()), default)
    }

    /// The consistency for a read from a partition. A client without a session token may have seen anything, so its
    /// `session` reads are linearizable.
    pub(crate) fn of(self, session: &Session, state: &HandlerState, topic: &str, partition: u32) -> Consistency {
        match (self, session.offset(topic, partition)) {
            (Freshness::Stale, _) => Consistency::Stale,
            (Freshness::Nearby, seen) => match state.seen().offset(topic, partition) {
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
        let state = HandlerState::default();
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
        let state = HandlerState::default();
        let at = |offset| Position { topic: "order".into(), partition: 2, offset };
        session.observe(&[at(9)]);
        let nearby = Freshness::read(None, Freshness::Nearby).expect("a valid value");
        let of = |session: &Session| nearby.of(session, &state, "order", 2);
        assert_eq!(of(&session), Consistency::Linearizable, "it may have returned newer data before a restart");
        state.record(&at(7));
        assert_eq!((of(&session), of(&Session::default())), (Consistency::Session(9), Consistency::Session(7)));
        state.record(&at(12));
        state.record(&at(11));
        assert_eq!((of(&session), of(&Session::default())), (Consistency::Session(12), Consistency::Session(12)));
        let other = nearby.of(&session, &state, "order", 1);
        assert_eq!(other, Consistency::Linearizable, "another partition");
    }
}

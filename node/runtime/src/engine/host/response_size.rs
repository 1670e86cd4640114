//! Limits the size of a response. It is sent to another node as one message, and a message that is too large would
//! close the connection, which all calls share.
use corduroy_proto::runtime::{ServiceAnswer, StoredAggregate, service_answer::Outcome};
use prost::Message as _;

/// Maximum bytes of aggregates or events, not counting the last one.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// Maximum bytes of a whole response. Nodes receive packets of up to 16 MiB, which may begin with some small messages.
const MAX_MESSAGE_BYTES: usize = 15 << 20;

/// The response of a service for another node, or an error in its place if it is too large.
pub(crate) fn fit_for_peer(service: &str, answer: ServiceAnswer) -> ServiceAnswer {
    let bytes = answer.encoded_len();
    if bytes <= MAX_MESSAGE_BYTES {
        return answer;
    }

    let why = format!(
        "the answer of service {service} has {bytes} bytes, and nodes send each other at most {MAX_MESSAGE_BYTES}: split its largest \
         aggregates (see docs/operate/sizing.md)"
    );
    ServiceAnswer { outcome: Some(Outcome::TooLarge(why)) }
}

/// The aggregates that fit into a response.
pub(super) struct Fitting {
    pub aggregates: Vec<StoredAggregate>,
    /// The response has reached its size before it had the requested number of aggregates.
    pub is_full: bool,
}

/// Takes up to `limit` aggregates, but stops when the response is full. Takes at least one, if there is one. The
/// others stay in `found`.
pub(super) fn take_fitting(found: &mut impl Iterator<Item = StoredAggregate>, limit: usize) -> Fitting {
    let mut aggregates = Vec::new();
    let mut bytes = 0;
    while aggregates.len() < limit {
        if bytes >= MAX_BYTES {
            return Fitting { aggregates, is_full: true };
        }
        let Some(next) = found.next() else { break };
        bytes += next.key.len() + next.state.len();
        aggregates.push(next);
    }
    Fitting { aggregates, is_full: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::runtime::QueryAnswer;

    #[test]
    fn response_that_would_close_the_connection_becomes_an_error() {
        let is_replaced = |bytes: usize| {
            let found = QueryAnswer { partition: vec![0; bytes].into(), ..QueryAnswer::default() };
            let sent = fit_for_peer("notes", ServiceAnswer { outcome: Some(Outcome::Query(found)) });
            matches!(sent.outcome, Some(Outcome::TooLarge(why)) if why.contains("service notes"))
        };
        assert_eq!([MAX_MESSAGE_BYTES - 100, MAX_MESSAGE_BYTES].map(is_replaced), [false, true]);
    }

    #[test]
    fn response_stops_at_its_size_limit() {
        let of = |bytes: usize| StoredAggregate { state: vec![0; bytes].into(), ..StoredAggregate::default() };
        let taken = |sizes: &[usize], limit| {
            let mut found = sizes.iter().map(|size| of(*size));
            let Fitting { aggregates, is_full } = take_fitting(&mut found, limit);
            (aggregates.len(), is_full, found.count())
        };
        assert_eq!(taken(&[1, 1, 1], 2), (2, false, 1));
        assert_eq!(taken(&[1, 1, 1], 4), (3, false, 0));
        assert_eq!(taken(&[MAX_BYTES / 2, MAX_BYTES / 2, 1], 4), (2, true, 1));
        assert_eq!(taken(&[9 * MAX_BYTES, 1], 4), (1, true, 1), "at least one, or a list could never continue");
    }
}

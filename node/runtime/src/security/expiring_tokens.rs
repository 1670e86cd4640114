//! Remembers which tokens with an expiry are used at this node, so that `status` can warn before and after their clients are refused.
//! A token that nobody uses may expire in silence.
use crate::security::keys::expires_soon;
use corduroy_log::{AccessGrant, Timestamp};
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// A token is in use for this long after a request.
const IN_USE: Duration = Duration::from_mins(10);
/// A token that is not used for this long is forgotten.
const MEMORY: Duration = Duration::from_hours(14 * 24);
/// Tokens that are reported, at most.
const MAX_REPORTED: usize = 20;

/// The uses of tokens, by their hashes. Only tokens of grants are here, so a client cannot add others.
#[derive(Default)]
pub(crate) struct ExpiringTokens(Mutex<BTreeMap<[u8; 32], TokenUse>>);

struct TokenUse {
    expires: Timestamp,
    /// The first request with this expiry. It stands for the start of the validity, which a renewed grant does not have.
    first: Timestamp,
    last: Timestamp,
}

/// Zero if `to` is earlier.
fn between(from: Timestamp, to: Timestamp) -> Duration {
    Duration::from_micros(to.0.saturating_sub(from.0))
}

impl ExpiringTokens {
    /// Records a request with the token of this grant, also if it has expired.
    pub(crate) fn record_use(&self, grant: &AccessGrant, now: Timestamp) {
        let Some(expires) = grant.expires else { return };
        let mut uses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = uses.get_mut(&grant.token_hash).filter(|known| known.expires == expires) {
            known.last = now;
            return;
        }

        uses.retain(|_, known| between(known.last, now) < MEMORY);
        uses.insert(grant.token_hash, TokenUse { expires, first: now, last: now });
    }

    /// The tokens in use that have expired or soon will, as clauses. `grant_of` finds the current grant of a token.
    pub(crate) fn report(&self, now: Timestamp, grant_of: impl Fn(&[u8; 32]) -> Option<AccessGrant>) -> Vec<String> {
        let uses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let describe = |(token, known): (&[u8; 32], &TokenUse)| {
            let TokenUse { expires, first, last } = *known;
            let has_expired = expires <= now;
            let is_due = has_expired || expires_soon(between(now, expires), between(first, expires));
            if !is_due || between(last, now) >= IN_USE {
                return None;
            }

            // A revocation or a renewal since the last request ends the warning.
            let grant = grant_of(token).filter(|grant| grant.expires == Some(expires))?;
            let verb = if has_expired { "expired" } else { "expire" };
            let time = jiff::Timestamp::from_second((expires.0 / 1_000_000) as i64).unwrap_or(jiff::Timestamp::MAX);
            Some(format!("a client uses credentials of {:?} that {verb} at {time}", grant.name))
        };
        uses.iter().filter_map(describe).take(MAX_REPORTED).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp(number * 86_400_000_000)
    }

    #[test]
    fn token_is_reported_near_its_expiry_only_while_it_is_in_use() {
        let grant = AccessGrant {
            name: "ada".into(),
            token_hash: [1; 32],
            rules: Vec::new(),
            expires: Some(day(90)),
            created: day(0),
            replaced: BTreeMap::new(),
        };
        let tokens = ExpiringTokens::default();
        let report = |today| tokens.report(day(today), |_| Some(grant.clone())).concat();
        let report_after_use = |today| {
            tokens.record_use(&grant, day(today));
            report(today)
        };

        assert_eq!(report_after_use(0), "");
        assert_eq!(report_after_use(76), "");
        assert!(report_after_use(77).contains(r#""ada" that expire at"#));
        assert_eq!(report(78), "");
        assert!(report_after_use(91).contains("that expired at 19"));
        assert!(tokens.report(day(91), |_| None).is_empty(), "it is revoked");
    }
}

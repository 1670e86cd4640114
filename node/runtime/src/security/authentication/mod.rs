//! Finds the principal (the sender of a request, with its rules) by its bearer token, or by the session cookie of a browser.
//!
//! Tokens are looked up in this node's copy of the cluster map, the replicated metadata of the cluster. The node trusts that
//! copy only while its lease is valid, that is, while a majority has recently confirmed the copy.
pub(crate) mod anonymous;
mod browser_session;
mod late_body;
mod request_audit;

#[cfg(test)]
pub(crate) use late_body::rights_changed;
pub(crate) use late_body::{check_late_body, late_refusal};
pub(crate) use request_audit::RequestAudit;

use crate::security::{
    access::{CLUSTER_KEY, MAP_DELAY, NotSignedIn, Principal},
    guard::Guard,
};
use axum::http::{HeaderMap, header};
use corduroy_log::Timestamp;
use corduroy_tls::Token;
use tokio::time::timeout;

/// Finds the principal of a request by its token or, if it has none, by its session.
pub(crate) async fn authenticate(guard: &Guard, headers: &HeaderMap) -> Result<Principal, NotSignedIn> {
    if headers.contains_key(header::AUTHORIZATION) {
        return authenticate_token(guard, bearer_token(headers)).await;
    }
    wait_for_map(guard, || principal_of_session(guard, headers)).await
}

/// Finds the principal of a token. `None`: the request has none.
///
/// gRPC ports accept only tokens, not sessions. Browsers send their session cookie to all ports of a host, and only the HTTP
/// port refuses requests from pages of other sites.
pub(crate) async fn authenticate_token(guard: &Guard, token: Option<&str>) -> Result<Principal, NotSignedIn> {
    if token.and_then(Token::parse).is_none() {
        // No change of the map can make a missing or malformed token valid.
        return principal_of_token(guard, token);
    }
    wait_for_map(guard, || principal_of_token(guard, token)).await
}

/// The token in a header such as `Authorization: Bearer cdy_...`.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Calls `find`. Updates the cluster map and calls it again if the token is unknown (another node may have created it just now),
/// or if the lease has expired (the token may have been revoked).
async fn wait_for_map(
    guard: &Guard,
    find: impl Fn() -> Result<Principal, NotSignedIn>,
) -> Result<Principal, NotSignedIn> {
    let lease = &guard.lease;
    let mut found = find();
    let may_be_outdated = match &found {
        Ok(principal) => principal.has_grant() && !lease.is_valid(),
        Err(reason) => *reason == NotSignedIn::UnknownToken,
    };

    if may_be_outdated {
        timeout(MAP_DELAY, lease.renewed()).await.map_err(|_| NotSignedIn::Unavailable)?;
        found = find();
    }
    found.map(|principal| principal.under(lease))
}

fn principal_of_token(guard: &Guard, token: Option<&str>) -> Result<Principal, NotSignedIn> {
    let Some(security) = &guard.keys else { return Ok(Principal::anyone()) };
    let token = Token::parse(token.ok_or(NotSignedIn::NoCredentials)?).ok_or(NotSignedIn::UnknownToken)?;
    if security.key().is_root_token(&token) {
        return Ok(Principal::of_cluster_key(security.clone(), token));
    }

    let log = guard.life.opened().ok_or(NotSignedIn::Unavailable)?;
    let grant = log.access_grant_of_token(&token.hash()).ok_or(NotSignedIn::UnknownToken)?;
    let now = log.env().clock.now();
    guard.expiring_tokens.record_use(&grant, now);
    Principal::of_grant(&grant, now).ok_or(NotSignedIn::Expired)
}

fn principal_of_session(guard: &Guard, headers: &HeaderMap) -> Result<Principal, NotSignedIn> {
    let (Some(security), Some(sessions)) = (&guard.keys, guard.sessions(headers)) else {
        return Ok(Principal::anyone());
    };

    let log = guard.life.opened().ok_or(NotSignedIn::Unavailable);
    let principal = match sessions.principal_of(headers) {
        Some(name) if name == CLUSTER_KEY => Principal::of_cluster_key(security.clone(), security.key().root_token()),
        Some(name) => Principal::named(log?, &name).ok_or(NotSignedIn::Expired)?,
        None if sessions.has_cookie(headers) => return log.and(Err(NotSignedIn::UnknownToken)),
        None => return Err(NotSignedIn::NoCredentials),
    };

    let end = sessions.end_of(headers).unwrap_or_default();
    Ok(principal.until(Timestamp(end.saturating_mul(1_000_000))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::NodeConfig, security::keys::tests::config};
    use axum::http::{HeaderName, HeaderValue};
    use corduroy_log::{Config, Env, Log, testing::quick_config};
    use corduroy_tls::ClusterKey;

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_str(value).expect("plain text"))])
    }

    /// Without the log, a node knows only the token of the cluster key.
    #[tokio::test]
    async fn starting_node_accepts_only_the_token_of_its_cluster_key() {
        let key = ClusterKey::generate([7; 16]);
        let secured = Guard::for_tests(config(&key));
        let insecure = Guard::for_tests(NodeConfig { cluster_key: None, ..config(&key) });
        let bearer = |token: &Token| format!("Bearer {}", token.as_str());
        for (name, value, expected) in [
            (header::ACCEPT, "text/html".to_owned(), Err(NotSignedIn::NoCredentials)),
            (header::AUTHORIZATION, "Basic YTpi".to_owned(), Err(NotSignedIn::NoCredentials)),
            (header::AUTHORIZATION, "Bearer a".to_owned(), Err(NotSignedIn::UnknownToken)),
            (header::AUTHORIZATION, bearer(&Token::generate()), Err(NotSignedIn::Unavailable)),
            (header::AUTHORIZATION, bearer(&key.root_token()), Ok(CLUSTER_KEY)),
            (header::COOKIE, "corduroy-07070707=cds_a".to_owned(), Err(NotSignedIn::Unavailable)),
            (header::COOKIE, "a=b".to_owned(), Err(NotSignedIn::NoCredentials)),
        ] {
            let headers = headers(name, &value);
            let principal = authenticate(&secured, &headers).await;
            assert_eq!(principal.as_ref().map(Principal::name).map_err(|refused| *refused), expected, "{value}");
            assert!(authenticate(&insecure, &headers).await.is_ok_and(|anyone| anyone.name().is_empty()), "{value}");
        }
    }

    #[tokio::test]
    async fn session_of_a_browser_is_no_token() {
        let guard = Guard::for_tests(config(&ClusterKey::generate([7; 16])));
        let cookie = guard
            .sessions(&HeaderMap::new())
            .and_then(|sessions| sessions.sign_in(CLUSTER_KEY))
            .expect("there is a key");
        let headers = headers(header::COOKIE, &cookie);
        assert!(authenticate(&guard, &headers).await.is_ok_and(|principal| principal.name() == CLUSTER_KEY));
        let refused = authenticate_token(&guard, bearer_token(&headers)).await;
        assert_eq!(refused.map(drop), Err(NotSignedIn::NoCredentials));
    }

    /// Clients try again after this answer, and give up after another one.
    #[tokio::test(flavor = "multi_thread")]
    async fn node_without_a_majority_cannot_tell_that_a_token_is_invalid() {
        let key = ClusterKey::generate([7; 16]);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = config(&key);
        let log = Config { dir: dir.path().into(), listen: Some("127.0.0.1:0".into()), ..config.log.clone() };
        let log = quick_config(log);
        let guard = Guard::for_tests(NodeConfig { log: log.clone(), ..config });
        guard.life.set_log(Log::open(log, Env::real()).await.expect("a new directory"));
        let token = Token::generate();
        let refused = authenticate_token(&guard, Some(token.as_str())).await;
        assert_eq!(refused.map(drop), Err(NotSignedIn::Unavailable));
        guard.life.opened().expect("it is open").shutdown().await;
    }
}

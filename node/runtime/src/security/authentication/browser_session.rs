//! Sessions of browsers. A browser signs in with a token, and then sends a session in a cookie.
//!
//! The text of a session is `cds_` and base64url of a MAC, the time when it expires, and the name of the principal. All
//! nodes derive the key of the MAC from the cluster key, so each accepts the sessions of the others, and stores none.
use crate::security::access::CLUSTER_KEY;
use crate::security::guard::Guard;
use axum::http::{HeaderMap, header};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use blake3::Hash;
use corduroy_tls::ClusterKey;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long a session is valid.
const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
const PREFIX: &str = "cds_";

/// Creates and verifies sessions. `F` returns the hash of the token of a principal, by its name.
pub(crate) struct Sessions<F> {
    /// The first key signs. During a rotation of the cluster key there are several.
    keys: Vec<[u8; 32]>,
    /// Name of the cookie. It contains a part of the cluster id, because a browser sends a host's cookies to all clusters on
    /// that host.
    cookie: String,
    is_https: bool,
    /// Seconds since 1970.
    now: u64,
    token_hash: F,
}

/// A session whose MAC is correct, and that has not expired.
struct ValidSession {
    principal: String,
    form_token: Hash,
    /// Seconds since 1970.
    end: u64,
}

impl<F: Fn(&str) -> Option<[u8; 32]>> Sessions<F> {
    /// `is_https`: whether browsers connect with TLS.
    pub(crate) fn new(key: &ClusterKey, is_https: bool, now: SystemTime, token_hash: F) -> Self {
        let [a, b, c, d, ..] = key.cluster();
        // Browsers accept a cookie with this prefix only from this host, and only over TLS.
        let prefix = if is_https { "__Host-" } else { "" };
        let cookie = format!("{prefix}corduroy-{a:02x}{b:02x}{c:02x}{d:02x}");
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Sessions { keys: key.session_keys(), cookie, is_https, now, token_hash }
    }

    /// The header `Set-Cookie` that signs a principal in. `None`: it has no token.
    pub(crate) fn sign_in(&self, principal: &str) -> Option<String> {
        let expires = (self.now + LIFETIME.as_secs()).to_be_bytes();
        let content = [&expires, principal.as_bytes()].concat();
        let mac = mac(self.keys.first()?, &(self.token_hash)(principal)?, &content);
        let session = URL_SAFE_NO_PAD.encode([mac.as_bytes(), &content[..]].concat());
        Some(self.set_cookie(&format!("{PREFIX}{session}"), LIFETIME))
    }

    /// The header `Set-Cookie` that signs out.
    pub(crate) fn sign_out(&self) -> String {
        self.set_cookie("", Duration::ZERO)
    }

    fn set_cookie(&self, value: &str, max_age: Duration) -> String {
        let name = &self.cookie;
        let max_age = max_age.as_secs();
        let secure = if self.is_https { "; Secure" } else { "" };
        format!("{name}={value}; Max-Age={max_age}; Path=/; HttpOnly; SameSite=Strict{secure}")
    }

    /// The principal that is signed in by the cookies of a request.
    pub(crate) fn principal_of(&self, headers: &HeaderMap) -> Option<String> {
        self.find(headers).map(|session| session.principal)
    }

    /// The CSRF token that the forms of a session must contain. A page of another site cannot know it. `None`: the request has
    /// no session.
    pub(crate) fn form_token(&self, headers: &HeaderMap) -> Option<Hash> {
        self.find(headers).map(|session| session.form_token)
    }

    /// When the session of a request ends, in seconds since 1970.
    pub(crate) fn end_of(&self, headers: &HeaderMap) -> Option<u64> {
        self.find(headers).map(|session| session.end)
    }

    /// Whether a request has the cookie of a session, valid or not.
    pub(crate) fn has_cookie(&self, headers: &HeaderMap) -> bool {
        self.cookies(headers).next().is_some()
    }

    /// The first valid session in the cookies of a request.
    fn find(&self, headers: &HeaderMap) -> Option<ValidSession> {
        self.cookies(headers).find_map(|session| self.verify(session))
    }

    /// The sessions in a request.
    fn cookies<'a>(&'a self, headers: &'a HeaderMap) -> impl Iterator<Item = &'a str> {
        let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        let cookies = cookies.flat_map(|cookies| cookies.split(';')).filter_map(|cookie| cookie.split_once('='));
        cookies.filter(move |(name, _)| name.trim() == self.cookie).map(|(_, session)| session.trim())
    }

    fn verify(&self, session: &str) -> Option<ValidSession> {
        let session = URL_SAFE_NO_PAD.decode(session.strip_prefix(PREFIX)?).ok()?;
        let (signature, content) = session.split_first_chunk::<32>()?;
        let (end, principal) = content.split_first_chunk::<8>()?;
        let end = u64::from_be_bytes(*end);
        let principal = str::from_utf8(principal).ok()?;

        let token_hash = (self.token_hash)(principal).filter(|_| self.now < end)?;
        let key = self.keys.iter().find(|key| mac(key, &token_hash, content) == *signature)?;

        // Pages reveal the form token, but it cannot serve as the MAC of a session: that always covers more than these 32 bytes.
        Some(ValidSession { principal: principal.to_owned(), form_token: blake3::keyed_hash(key, signature), end })
    }
}

/// The MAC of a session. It covers the hash of the principal's token. So the session becomes invalid when the token is revoked
/// or replaced, even if a new principal gets the same name.
fn mac(key: &[u8; 32], token_hash: &[u8; 32], content: &[u8]) -> Hash {
    blake3::keyed_hash(key, &[token_hash, content].concat())
}

impl Guard {
    /// Whether a client uses TLS, up to this node or to a proxy. A client that lies only gets stricter rules.
    pub(crate) fn uses_https(&self, headers: &HeaderMap) -> bool {
        self.life.config.is_https()
            || headers.get("x-forwarded-proto").is_some_and(|scheme| scheme.as_bytes().starts_with(b"https"))
    }

    /// Creates and verifies sessions for a request with these headers. `None`: the node runs without security.
    pub(crate) fn sessions<'a>(
        &'a self,
        headers: &HeaderMap,
    ) -> Option<Sessions<impl Fn(&str) -> Option<[u8; 32]> + use<'a>>> {
        let key = self.cluster_key()?;
        let root = key.root_token().hash();
        let token_hash = move |principal: &str| match principal {
            CLUSTER_KEY => Some(root),
            _ => Some(self.life.opened()?.access_grant(principal)?.token_hash),
        };
        Some(Sessions::new(&key, self.uses_https(headers), SystemTime::now(), token_hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    const CLUSTER: [u8; 16] = [0x1f; 16];
    const NOW: SystemTime = UNIX_EPOCH;

    /// The sessions of a cluster in which only ada has a token.
    fn sessions(key: &ClusterKey, now: SystemTime, token: u8) -> Sessions<impl Fn(&str) -> Option<[u8; 32]>> {
        Sessions::new(key, false, now, move |principal| (principal == "ada").then_some([token; 32]))
    }

    /// The headers of a request that a browser sends after this `Set-Cookie`, with a cookie of another server.
    fn headers(set_cookie: &str) -> HeaderMap {
        let cookie = set_cookie.split(';').next().unwrap_or_default();
        let cookies = HeaderValue::from_str(&format!("other=1; {cookie}")).expect("a header");
        HeaderMap::from_iter([(header::COOKIE, cookies)])
    }

    #[test]
    fn session_ends_after_twelve_hours_or_with_the_token() {
        let key = ClusterKey::generate(CLUSTER);
        let cookie = sessions(&key, NOW, 1).sign_in("ada").expect("ada has a token");
        assert!(sessions(&key, NOW, 1).sign_in("bob").is_none());
        let principal = |now, token| sessions(&key, now, token).principal_of(&headers(&cookie));
        let end = NOW + LIFETIME;
        assert_eq!(principal(end - Duration::from_secs(1), 1).as_deref(), Some("ada"));
        assert_eq!(principal(end, 1), None);
        assert_eq!(sessions(&key, NOW, 1).end_of(&headers(&cookie)), Some(LIFETIME.as_secs()));
        assert_eq!(principal(NOW, 2), None, "another token of the same name");
        assert_eq!(sessions(&key, NOW, 1).principal_of(&headers(&sessions(&key, NOW, 1).sign_out())), None);
    }

    #[test]
    fn session_is_valid_with_its_cluster_key_alone() {
        let key = ClusterKey::generate(CLUSTER);
        let cookie = sessions(&key, NOW, 1).sign_in("ada").expect("ada has a token");
        let is_valid = |key: &ClusterKey| sessions(key, NOW, 1).principal_of(&headers(&cookie)).is_some();
        let rotated = key.rotated().expect("it is not rotating");
        let finished = rotated.finished().expect("it is rotating");
        assert!(is_valid(&key) && is_valid(&rotated));
        assert!(!is_valid(&finished) && !is_valid(&ClusterKey::generate(CLUSTER)));
    }

    #[test]
    fn changed_session_is_refused() {
        let key = ClusterKey::generate(CLUSTER);
        let sessions = sessions(&key, NOW, 1);
        let cookie = sessions.sign_in("ada").expect("ada has a token");
        let (name, value) = cookie.split(';').next().and_then(|cookie| cookie.split_once('=')).expect("a cookie");
        let valid = URL_SAFE_NO_PAD.decode(value.strip_prefix(PREFIX).expect("the prefix")).expect("base64");
        let accepts = |session: &[u8]| {
            let session = URL_SAFE_NO_PAD.encode(session);
            sessions.principal_of(&headers(&format!("{name}={PREFIX}{session}"))).is_some()
        };
        assert!(accepts(&valid));
        for changed in 0..valid.len() {
            let mut session = valid.clone();
            session[changed] ^= 1;
            assert!(!accepts(&session), "byte {changed}");
            assert!(!accepts(&valid[..changed]), "the first {changed} bytes");
        }
    }

    #[test]
    fn form_token_belongs_to_one_session() {
        let key = ClusterKey::generate(CLUSTER);
        let token = |now| {
            let sessions = sessions(&key, now, 1);
            sessions.form_token(&headers(&sessions.sign_in("ada").expect("ada has a token")))
        };
        assert!(token(NOW).is_some() && token(NOW) == token(NOW));
        assert_ne!(token(NOW), token(NOW + Duration::from_secs(1)));
        assert_eq!(sessions(&key, NOW, 1).form_token(&HeaderMap::new()), None);
    }

    #[test]
    fn cookie_is_restricted_to_this_host_and_to_requests_of_its_pages() {
        let key = ClusterKey::generate(CLUSTER);
        let cookie = |is_https| Sessions::new(&key, is_https, NOW, |_| Some([1; 32])).sign_in("ada").expect("a token");
        let (http, https) = (cookie(false), cookie(true));
        assert!(http.starts_with("corduroy-1f1f1f1f=cds_"), "{http}");
        assert!(http.ends_with("; Max-Age=43200; Path=/; HttpOnly; SameSite=Strict"), "{http}");
        assert!(https.starts_with("__Host-corduroy-1f1f1f1f=cds_") && https.ends_with("; Secure"), "{https}");
    }
}

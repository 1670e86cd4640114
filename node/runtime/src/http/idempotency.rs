//! Idempotency keys: a request that is sent again with the same key, to any node, takes effect once and gets the same
//! answer.
//!
//! The key becomes the id of a command, and the partition that executes the command stores its answer. Keys from
//! clients are stored for longer than keys that a node has generated.
use super::problem::Problem;
pub use crate::client::derived_id as derived;
use crate::{client::id_of_key, service::Ticket};
use axum::http::{HeaderMap, HeaderName};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

/// Request header with the idempotency key.
pub const HEADER: HeaderName = HeaderName::from_static("idempotency-key");
/// Response header: the request was executed earlier, and this is the stored answer.
pub const REPLAY: HeaderName = HeaderName::from_static("idempotent-replay");

/// Maximum length of a key, in characters.
const MAX_LENGTH: usize = 255;

/// The idempotency key of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    text: String,
    is_from_client: bool,
}

impl IdempotencyKey {
    /// Reads the key from the headers. `None`: the request has no key.
    pub fn of(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all(HEADER).iter();
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(Problem::malformed("Idempotency-Key", "expected one value, got several"));
        }
        // The line feed is an invalid character, so a header that is not a text is refused like one.
        IdempotencyKey::parse(value.to_str().unwrap_or("\n")).map(Some)
    }

    /// Parses a key that a client supplied.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        if text.is_empty() || text.len() > MAX_LENGTH || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Problem::malformed("Idempotency-Key", "expected 1 to 255 visible ASCII characters"));
        }
        Ok(IdempotencyKey { text: text.to_owned(), is_from_client: true })
    }

    /// The key of a request without one, from a generated id.
    pub fn generated(id: Ticket) -> Self {
        IdempotencyKey { text: text_of(id), is_from_client: false }
    }

    /// The key as text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether the client supplied the key. Otherwise this node generated it.
    pub fn is_from_client(&self) -> bool {
        self.is_from_client
    }

    /// The id of the command that a request of this principal sends to a service.
    pub fn id(&self, principal: &str, service: &str) -> Ticket {
        id_of_key(principal, service, &self.text)
    }
}

/// An id as a UUID text. Also used for the ids of new resources.
pub fn text_of(id: Ticket) -> String {
    Uuid::from_bytes(id.0).to_string()
}

/// Derives a seed for random numbers. The same id gives the same seed.
pub fn seed_of(id: Ticket) -> u64 {
    xxh3_64(&id.0)
}

/// Hash of a request, to detect another one with the same idempotency key. Never 0.
pub fn fingerprint(method: &str, path: &str, body: &[u8]) -> u64 {
    let content = [method.as_bytes(), b"\0", path.as_bytes(), b"\0", body].concat();
    xxh3_64(&content).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    fn key(values: &[&[u8]]) -> Result<Option<IdempotencyKey>, Problem> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(HEADER, HeaderValue::from_bytes(value).expect("a header"));
        }
        IdempotencyKey::of(&headers)
    }

    #[test]
    fn key_must_be_visible_ascii() {
        assert_eq!(key(&[]).expect("a key is optional"), None);
        let longest = "k".repeat(255);
        for good in ["a", "!~", &longest] {
            let key = key(&[good.as_bytes()]).expect("a valid key").expect("the key is present");
            assert_eq!((key.text(), key.is_from_client()), (good, true));
        }
        for bad in [&b""[..], b"a b", "\u{e4}".as_bytes(), b"\t", "k".repeat(256).as_bytes()] {
            assert_eq!(key(&[bad]).expect_err("an invalid key").name(), "malformed");
        }
        assert_eq!(key(&[b"a", b"b"]).expect_err("two keys").name(), "malformed");
    }

    #[test]
    fn generated_key_can_be_sent_again() {
        let id = Ticket(Uuid::now_v7().into_bytes());
        let made = IdempotencyKey::generated(id);
        assert_eq!(made.id("", "order"), id);
        assert!(!made.is_from_client());
        let again = IdempotencyKey::parse(made.text()).expect("a valid key");
        for principal in ["", "ada"] {
            let first = made.id(principal, "order");
            let second = again.id(principal, "order");
            assert_eq!(first, second, "the key in the response identifies the same command");
        }
    }

    #[test]
    fn derived_ids_are_stable_and_different() {
        let key = IdempotencyKey::parse("mine").expect("a valid key");
        let id = key.id("ada", "order");
        assert_eq!(derived(id, "1"), derived(id, "1"));
        assert_ne!(derived(id, "1"), derived(id, "2"));
        assert_ne!(id, key.id("ada", "seats"));
        assert_ne!(id, key.id("bob", "order"), "another principal has other keys");
        assert_eq!(text_of(id).len(), 36);
    }

    #[test]
    fn fingerprint_depends_on_method_path_and_body() {
        let print = fingerprint("POST", "/order", b"{}");
        assert_ne!(print, 0);
        assert_ne!(print, fingerprint("DELETE", "/order", b"{}"));
        assert_ne!(print, fingerprint("POST", "/orders", b"{}"));
        assert_ne!(print, fingerprint("POST", "/order", b"{ }"));
    }
}

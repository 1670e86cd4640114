//! Idempotency keys: a request that is sent again with the same key, to any node, takes effect once and gets the same
//! answer.
//!
//! The key becomes the id of a command, and the partition that executes the command stores its answer. Keys from
//! clients are stored for longer than keys that a node has generated.
use super::problem::Problem;
use crate::{
    engine::calls::{derived_id, id_of_key},
    service::CommandId,
};
use axum::http::{HeaderMap, HeaderName};
use uuid::Uuid;

/// Request header with the idempotency key.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("idempotency-key");
/// Response header: the request was executed earlier, and this is the stored answer.
pub(crate) const REPLAY: HeaderName = HeaderName::from_static("idempotent-replay");

/// Maximum length of a key, in characters.
const MAX_LENGTH: usize = 255;

/// The idempotency key of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    text: String,
    is_from_client: bool,
}

impl IdempotencyKey {
    /// Reads the key from the headers. `None`: the request has no key.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all(HEADER).iter();
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(Problem::malformed("Idempotency-Key", "expected one value, got several"));
        }
        // A value that is not text is replaced by a line feed, which `parse` refuses with the usual error.
        IdempotencyKey::parse(value.to_str().unwrap_or("\n")).map(Some)
    }

    /// Parses a key that a client supplied.
    pub(crate) fn parse(text: &str) -> Result<Self, Problem> {
        if text.is_empty() || text.len() > MAX_LENGTH || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Problem::malformed("Idempotency-Key", "expected 1 to 255 visible ASCII characters"));
        }
        Ok(IdempotencyKey { text: text.to_owned(), is_from_client: true })
    }

    /// The key of a request without one, from a generated id.
    pub(crate) fn generated(id: CommandId) -> Self {
        IdempotencyKey { text: text_of(id), is_from_client: false }
    }

    /// The key as text.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Whether the client supplied the key. Otherwise this node generated it.
    pub(crate) fn is_from_client(&self) -> bool {
        self.is_from_client
    }

    /// The id of the command that a request of this principal sends to a service.
    pub(crate) fn id(&self, principal: &str, service: &str) -> CommandId {
        id_of_key(principal, service, &self.text)
    }
}

/// An id as a UUID text.
pub(crate) fn text_of(id: CommandId) -> String {
    Uuid::from_bytes(id.0).to_string()
}

/// The key of a new aggregate. `first`: the id of the request's first command. `number` counts the keys of the request.
pub(crate) fn new_key(first: CommandId, number: u32) -> String {
    // Keep the first six bytes, which are the time in a UUIDv7. Then keys sort by creation time, and new states are stored close
    // together.
    let mut key = derived_id(first, &format!("key {number}"));
    key.0[..6].copy_from_slice(&first.0[..6]);
    text_of(key)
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
        let id = CommandId(Uuid::now_v7().into_bytes());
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
        assert_eq!(derived_id(id, "1"), derived_id(id, "1"));
        assert_ne!(derived_id(id, "1"), derived_id(id, "2"));
        assert_ne!(id, key.id("ada", "seats"));
        assert_ne!(id, key.id("bob", "order"), "another principal has other keys");
        assert_eq!(text_of(id).len(), 36);
    }

    #[test]
    fn new_keys_are_different_and_in_the_order_of_time() {
        let id =
            |millis| CommandId(uuid::Builder::from_unix_timestamp_millis(millis, &[0; 10]).into_uuid().into_bytes());
        assert_ne!(new_key(id(1), 0), new_key(id(1), 1));
        assert_ne!(new_key(id(1), 0), text_of(id(1)), "a client could choose the aggregate");
        assert!((1..100).map(|millis| new_key(id(millis), 0)).is_sorted());
    }
}

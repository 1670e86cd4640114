//! Session tokens: for each partition, the offset up to which a client has seen events.
//!
//! A client sends its token with each request, so that it reads its own writes at any node. A read waits until the replica has
//! applied the offset in the token. Partitions that are not in the token are read from their leader. So if a token is unreadable, or
//! has dropped positions because of its size limit, reads are slower but still correct.
use crate::runtime::Position;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use prost::Message;

/// Name of the HTTP header and gRPC metadata key that carries the token.
pub const HEADER: &str = "corduroy-session";

/// Maximum number of partitions in a token.
const MAX_POSITIONS: usize = 64;
/// Longer tokens are ignored.
const MAX_TEXT: usize = 8 * 1024;
/// Topics with longer names are ignored: no service has such a name.
const MAX_TOPIC: usize = 64;

#[derive(Clone, PartialEq, Eq, Message)]
struct Token {
    /// In a [`Session`] they are sorted by topic and partition, and each partition has one.
    #[prost(message, repeated, tag = "1")]
    positions: Vec<Position>,
}

/// The content of a session token: for each partition, the offset after the last event that the client has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session(Token);

impl Session {
    /// Adds the positions of a token. Ignores a token that cannot be read.
    pub fn read(&mut self, text: &[u8]) {
        if text.len() > MAX_TEXT {
            return;
        }
        let Ok(bytes) = URL_SAFE_NO_PAD.decode(text) else { return };
        let Ok(encoded) = Token::decode(&bytes[..]) else { return };
        self.observe(&encoded.positions);
    }

    /// Adds positions. For each partition, the larger offset is kept.
    pub fn observe(&mut self, positions: &[Position]) {
        for position in positions.iter().filter(|position| position.topic.len() <= MAX_TOPIC) {
            match self.search(&position.topic, position.partition) {
                Ok(index) => {
                    let known = &mut self.0.positions[index];
                    known.offset = known.offset.max(position.offset);
                }
                Err(index) if self.0.positions.len() < MAX_POSITIONS => {
                    self.0.positions.insert(index, position.clone())
                }
                Err(_) => {}
            }
        }
    }

    /// The index of the position of a partition, or else the index that it would get.
    fn search(&self, topic: &str, partition: u32) -> Result<usize, usize> {
        self.0.positions.binary_search_by_key(&(topic, partition), |known| (&known.topic, known.partition))
    }

    /// Combines two sessions. For each partition, the larger offset is kept.
    pub fn merged(mut self, other: &Session) -> Self {
        self.observe(&other.0.positions);
        self
    }

    /// The applied offset that a read of a partition must wait for, if the client has seen the partition.
    pub fn offset(&self, topic: &str, partition: u32) -> Option<u64> {
        self.search(topic, partition).ok().map(|index| self.0.positions[index].offset)
    }

    /// The positions in these topics.
    pub fn of_topics(&self, topics: &[&str]) -> Vec<Position> {
        self.0.positions.iter().filter(|position| topics.contains(&position.topic.as_str())).cloned().collect()
    }

    /// A readable list of the positions: `topic/partition:offset, ...`.
    pub fn describe(&self) -> String {
        let describe = |Position { topic, partition, offset }: &Position| format!("{topic}/{partition}:{offset}");
        Vec::from_iter(self.0.positions.iter().map(describe)).join(", ")
    }

    /// The encoded token. `None` if there are no positions.
    pub fn token(&self) -> Option<String> {
        (!self.0.positions.is_empty()).then(|| URL_SAFE_NO_PAD.encode(self.0.encode_to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(positions: &[(&str, u32, u64)]) -> Session {
        let mut session = Session::default();
        let position = |(topic, partition, offset): &(&str, u32, u64)| Position {
            topic: (*topic).into(),
            partition: *partition,
            offset: *offset,
        };
        session.observe(&positions.iter().map(position).collect::<Vec<_>>());
        session
    }

    fn round_trip(session: &Session) -> Session {
        read(&session.token().expect("the session is not empty"))
    }

    fn read(token: &str) -> Session {
        let mut session = Session::default();
        session.read(token.as_bytes());
        session
    }

    #[test]
    fn token_round_trips() {
        let original = session(&[("order", 0, 7), ("seats", 3, u64::MAX)]);
        assert_eq!(round_trip(&original), original);
        assert_eq!(original.offset("seats", 3), Some(u64::MAX));
        assert_eq!(original.offset("seats", 2), None);
        assert_eq!(original.describe(), "order/0:7, seats/3:18446744073709551615");
        assert_eq!(Session::default().token(), None);
    }

    #[test]
    fn merge_keeps_larger_offset() {
        let merged = session(&[("order", 0, 7), ("order", 1, 2)]).merged(&session(&[("order", 0, 5), ("order", 1, 3)]));
        assert_eq!(merged, session(&[("order", 0, 7), ("order", 1, 3)]));
    }

    #[test]
    fn unreadable_token_is_ignored() {
        for text in ["", "?", "AAAA", &"A".repeat(MAX_TEXT + 4)] {
            assert_eq!(read(text), Session::default(), "{text:.10}");
        }
    }

    #[test]
    fn token_size_is_bounded() {
        let names: Vec<String> = (0..500).map(|number| format!("{number:0>60}")).collect();
        let positions: Vec<_> = names.iter().map(|name| (name.as_str(), 1, u64::MAX)).collect();
        let original = session(&positions);
        assert_eq!(original.0.positions.len(), MAX_POSITIONS);
        assert!(original.token().expect("the session is not empty").len() <= MAX_TEXT);
        assert_eq!(round_trip(&original), original);
        assert_eq!(session(&[(&"x".repeat(65), 0, 1)]), Session::default());
    }
}

//! The rules of the built-in service `_people`. Each aggregate is one person:
//!
//! ```text
//!   absent ── create ──▶ has a key ── forget ──▶ forgotten, for ever
//!      └──────────────── forget ────────────────────▲
//! ```
//!
//! **Invariant**: a key is only in the event that creates it, and in the state. No command, reply, JSON or `Debug` text has it.
use super::cipher::Key;
use crate::service::{At, Decide, Head, Input, Refusal, Service, Timestamp, contract, protobuf};
use corduroy_log::PEOPLE_TOPIC;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The service.
pub(crate) struct KeyStore;

contract!(KeyStore { name: PEOPLE_TOPIC, command: KeyCommand, event: KeyEvent, state: PersonState, reply: () });
protobuf!(KeyEvent, PersonState);

/// A command that is repeated changes nothing.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum KeyCommand {
    Create,
    Forget,
}

/// Either a new key, or the erasure of the person.
#[derive(Clone, PartialEq, prost::Message, Serialize)]
#[prost(skip_debug)]
pub(crate) struct KeyEvent {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(skip)]
    key: Vec<u8>,
    #[prost(bool, tag = "2")]
    forgets: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize)]
#[prost(skip_debug)]
pub(crate) struct PersonState {
    /// Empty once the person is forgotten.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(skip)]
    key: Vec<u8>,
    /// Log time of the first event, in microseconds.
    #[prost(uint64, tag = "2")]
    created: u64,
    #[prost(message, optional, tag = "3")]
    forgotten: Option<Forgotten>,
}

/// The event that has forgotten a person.
#[derive(Clone, Copy, PartialEq, prost::Message, Serialize)]
struct Forgotten {
    /// Log time, in microseconds.
    #[prost(uint64, tag = "1")]
    time: u64,
    #[prost(uint64, tag = "2")]
    offset: u64,
}

/// What the service knows of a person.
pub(crate) enum Person {
    Unknown,
    Active(Key),
    Forgotten(Erasure),
}

/// When and where a person was forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Erasure {
    /// The partition of `_people`, and the offset of the event in it.
    pub partition: u32,
    pub offset: u64,
    /// Log time of the event.
    pub time: Timestamp,
    /// Log time at which the key was created.
    pub created: Timestamp,
}

impl PersonState {
    /// `None`: the state has neither a valid key nor an erasure.
    pub(super) fn to_person(&self, partition: u32) -> Option<Person> {
        Some(match self.forgotten {
            Some(Forgotten { time, offset }) => Person::Forgotten(Erasure {
                partition,
                offset,
                time: Timestamp(time),
                created: Timestamp(self.created),
            }),
            None => Person::Active(Key(self.key[..].try_into().ok()?)),
        })
    }
}

impl fmt::Debug for KeyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEvent").field("forgets", &self.forgets).finish_non_exhaustive()
    }
}

impl fmt::Debug for PersonState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PersonState").field("forgotten", &self.forgotten).finish_non_exhaustive()
    }
}

impl Service for KeyStore {
    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let event = match (input.command, head.get(input.key)) {
            // The random numbers of a real node come from a cryptographically secure generator.
            (KeyCommand::Create, None) => {
                KeyEvent { key: (0..4).flat_map(|_| cx.random().to_le_bytes()).collect(), forgets: false }
            }
            (KeyCommand::Forget, None | Some(PersonState { forgotten: None, .. })) => {
                KeyEvent { key: Vec::new(), forgets: true }
            }
            _ => return Ok(()),
        };

        cx.emit(event);
        Ok(())
    }

    fn evolve(state: &mut Option<PersonState>, _person: &str, event: &KeyEvent, at: At) {
        let created = state.as_ref().map_or(at.time.0, |before| before.created);
        let forgotten = event.forgets.then_some(Forgotten { time: at.time.0, offset: at.offset });
        *state = Some(PersonState { key: event.key.clone(), created, forgotten });
    }

    fn knows(event: &KeyEvent) -> bool {
        event.key.len() == if event.forgets { 0 } else { size_of::<Key>() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Rules;

    #[test]
    fn key_is_created_once_and_never_after_an_erasure() {
        let mut rules = Rules::new(KeyStore);
        let mut events = |person: &str, command| rules.when(person, &command).events().len();

        assert_eq!([KeyCommand::Create; 2].map(|command| events("ada", command)), [1, 0]);
        assert_eq!([KeyCommand::Forget; 2].map(|command| events("ada", command)), [1, 0]);
        assert_eq!(events("ada", KeyCommand::Create), 0);
        assert_eq!([KeyCommand::Forget, KeyCommand::Create].map(|command| events("bob", command)), [1, 0]);

        let ada = rules.state("ada").expect("the erasure is kept");
        assert_eq!((ada.key.len(), ada.forgotten.map(|forgotten| forgotten.offset)), (0, Some(1)));
    }

    #[test]
    fn key_is_in_no_json_and_no_debug_text() {
        let event = KeyEvent { key: vec![251; 32], forgets: false };
        let state = PersonState { key: event.key.clone(), ..PersonState::default() };
        let shown = format!("{event:?} {state:?} {}", serde_json::json!([event, state]));
        assert!(!shown.contains("251"), "{shown}");
    }
}

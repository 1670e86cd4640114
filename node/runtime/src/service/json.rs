//! Shows the stored events, commands and states of a service as JSON.
use super::{Message, Service, Storable as _};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Serialize;
use serde_json::Value;
use std::{any::type_name, fmt::Debug};

/// An event, a command or a state as JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct Content {
    /// Of an event or a command: the variant of its enum or `oneof`, such as `SeatHeld`, or else the name of its type. Empty: it
    /// is a state, or cannot be decoded.
    pub name: String,
    /// Its fields, as its [`Serialize`] writes them. If it cannot be decoded: its bytes, as JSON if they are an object, else in base64.
    pub data: Value,
}

impl Content {
    fn undecoded(bytes: &[u8]) -> Self {
        let object = serde_json::from_slice(bytes).ok().filter(Value::is_object);
        Content { name: String::new(), data: object.unwrap_or_else(|| STANDARD.encode(bytes).into()) }
    }

    /// An effect, with its stored data.
    pub(crate) fn of_effect(name: &str, data: &[u8]) -> Self {
        Content { name: name.into(), ..Content::untyped(data) }
    }

    /// A value that a service has stored, whose type this build lacks.
    fn untyped(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes)
            .map_or_else(|_| Content::undecoded(bytes), |data| Content { name: String::new(), data })
    }

    /// Splits a message into its name and its data. serde writes the variant of an enum as an object with one member.
    fn named<M: Serialize + Debug>(message: &M) -> Option<Self> {
        let data = serde_json::to_value(message).ok()?;

        // `Debug` begins with the name of the variant, however serde writes that.
        let debug = format!("{message:?}");
        let variant = debug.split([' ', '(']).next().filter(|name| name.starts_with(char::is_uppercase));
        let variant = variant.filter(|name| *name != short_name::<M>());
        if let (Some(_), Value::String(name)) = (variant, &data) {
            return Some(Content { name: name.clone(), data: Value::Object(Default::default()) });
        }

        let is_renamed =
            |name: &str| variant.is_some_and(|own| own.eq_ignore_ascii_case(&name.replace(['_', '-'], "")));
        let is_variant = |(name, _): &(&String, &Value)| name.starts_with(char::is_uppercase) || is_renamed(name);
        // prost puts a `oneof` into a field. A map with one entry has the same JSON, but not the same `Debug`.
        let is_oneof = |(name, _): &(&String, &Value)| debug.contains(&format!("Some({name}("));
        let in_field = || only_member(only_member(&data)?.1).filter(is_oneof);

        Some(match only_member(&data).filter(is_variant).or_else(in_field) {
            Some((name, data)) => Content { name: name.clone(), data: data.clone() },
            None => Content { name: variant.unwrap_or(short_name::<M>()).to_owned(), data },
        })
    }
}

fn only_member(value: &Value) -> Option<(&String, &Value)> {
    value.as_object().filter(|members| members.len() == 1)?.iter().next()
}

/// The name of a type, without its module and its arguments.
fn short_name<T>() -> &'static str {
    let path = type_name::<T>().split('<').next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or(path)
}

/// Decodes the messages of one service. [`Decoder::default`] knows none.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    event: fn(&[u8]) -> Option<Content>,
    message: fn(&[u8]) -> Option<Content>,
    command: fn(&[u8]) -> Option<Content>,
    state: fn(&[u8]) -> Option<Value>,
    reply: fn(&[u8]) -> Option<Value>,
    is_event: fn(&[u8]) -> bool,
    event_names: fn() -> Vec<String>,
}

impl Default for Decoder {
    fn default() -> Self {
        Decoder {
            event: |_| None,
            message: |_| None,
            command: |_| None,
            state: |_| None,
            reply: |_| None,
            is_event: |_| false,
            event_names: Vec::new,
        }
    }
}

impl Decoder {
    /// The decoder for a service.
    pub fn of<S: Service>() -> Self {
        Decoder {
            event: |bytes| Content::named(&S::read_event(bytes).ok().filter(S::knows)?),
            message: |bytes| Content::named(&serde_json::from_slice::<Message>(bytes).ok()?),
            command: |bytes| Content::named(&S::Command::from_stored(bytes).ok()?),
            state: |bytes| serde_json::to_value(S::State::from_answer(bytes).ok()?).ok(),
            reply: |bytes| serde_json::to_value(S::Reply::from_answer(bytes).ok()?).ok(),
            is_event: |bytes| {
                S::Event::from_stored(bytes)
                    .is_ok_and(|event| event.to_stored().is_ok_and(|again| again.len() == bytes.len()))
            },
            event_names: S::event_names,
        }
    }

    /// Decodes an event, or a message to another service.
    pub fn event(&self, bytes: &[u8]) -> Content {
        (self.message)(bytes).or_else(|| (self.event)(bytes)).unwrap_or_else(|| Content::undecoded(bytes))
    }

    /// Decodes a record that may be anything. `None`: it is not an event, or has fields that this build does not know.
    pub fn complete_event(&self, bytes: &[u8]) -> Option<Content> {
        (self.message)(bytes).or_else(|| self.knows_all_of(bytes).then(|| (self.event)(bytes))?)
    }

    /// Whether this is an event without fields that this build does not know.
    pub(crate) fn knows_all_of(&self, bytes: &[u8]) -> bool {
        (self.is_event)(bytes)
    }

    /// Decodes a command.
    pub fn command(&self, bytes: &[u8]) -> Content {
        (self.command)(bytes).unwrap_or_else(|| Content::untyped(bytes))
    }

    /// Decodes the state of an aggregate.
    pub fn state(&self, bytes: &[u8]) -> Content {
        (self.state)(bytes).map_or_else(|| Content::untyped(bytes), |data| Content { name: String::new(), data })
    }

    /// Decodes the reply to a command.
    pub(crate) fn reply(&self, bytes: &[u8]) -> Value {
        (self.reply)(bytes).unwrap_or_else(|| Content::untyped(bytes).data)
    }

    /// See [`Service::event_names`].
    pub fn event_names(&self) -> Vec<String> {
        (self.event_names)()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{At, Decide, Head, Input, Refusal, contract, protobuf};
    use prost::Message;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[derive(Clone, PartialEq, Message, Serialize)]
    struct Event {
        #[prost(oneof = "Kind", tags = "1")]
        kind: Option<Kind>,
    }

    #[derive(Clone, PartialEq, prost::Oneof, Serialize)]
    enum Kind {
        #[prost(message, tag = "1")]
        Held(Seats),
    }

    #[derive(Clone, PartialEq, Message, Serialize)]
    struct Seats {
        #[prost(btree_map = "string, uint32", tag = "1")]
        rows: BTreeMap<String, u32>,
    }

    struct Hall;

    protobuf!(Event, Seats);
    contract!(Hall { name: "hall", command: Seats, event: Event, state: u64, reply: () });

    impl Service for Hall {
        type Partition = ();

        fn decide(&self, _: &Head<'_, Self>, _: Input<'_, Self>, _: &mut Decide<'_, Self>) -> Result<(), Refusal> {
            Ok(())
        }

        fn evolve(_: &mut Option<u64>, _: &str, _: &Event, _: At) {}

        fn knows(event: &Event) -> bool {
            event.kind.is_some()
        }
    }

    fn seats() -> Seats {
        Seats { rows: [("A".to_owned(), 2)].into() }
    }

    #[test]
    fn name_is_that_of_the_variant_or_of_the_type() {
        let decoder = Decoder::of::<Hall>();
        let content = |name: &str| Content { name: name.into(), data: json!({ "rows": { "A": 2 } }) };
        assert_eq!(decoder.event(&Event { kind: Some(Kind::Held(seats())) }.encode_to_vec()), content("Held"));
        assert_eq!(decoder.command(&seats().encode_to_vec()), content("Seats"), "the key of a map is no variant");
        assert_eq!(decoder.state(b"7").data, 7);
    }

    #[test]
    fn variants_of_serde_have_their_names() {
        #[derive(Debug, Serialize)]
        #[serde(rename_all = "snake_case")]
        enum Door {
            WideOpen { angle: u8 },
            Shut,
        }
        let named = |door| Content::named(&door).map(|content| format!("{} {}", content.name, content.data));
        assert_eq!(named(Door::WideOpen { angle: 90 }).as_deref(), Some(r#"wide_open {"angle":90}"#));
        assert_eq!(named(Door::Shut).as_deref(), Some("shut {}"));
    }

    #[test]
    fn unknown_message_is_shown_in_base64() {
        for (decoder, bytes) in
            [(Decoder::default(), &b"\x0a\x00"[..]), (Decoder::of::<Hall>(), b"\xff"), (Decoder::of::<Hall>(), b"")]
        {
            assert_eq!(decoder.event(bytes), Content::undecoded(bytes));
            assert_eq!(decoder.complete_event(bytes), None);
        }
    }

    #[test]
    fn event_with_an_unknown_field_is_not_complete() {
        let mut bytes = Event { kind: Some(Kind::Held(seats())) }.encode_to_vec();
        assert!(Decoder::of::<Hall>().complete_event(&bytes).is_some());
        bytes.extend(b"\x10\x01");
        assert_eq!(Decoder::of::<Hall>().complete_event(&bytes), None);
    }
}

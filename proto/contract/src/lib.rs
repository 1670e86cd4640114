//! The *contract* of a Corduroy service: its name and the types of its messages, without its rules. It is all that
//! another service or a client needs to read its events and states, and to send it commands.
//!
//! A service keeps one state for each key, called an *aggregate*. Commands ask to change an aggregate, and events record its changes.
//!
//! ```
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Debug, Serialize, Deserialize)]
//! pub enum Command { Open, Close }
//!
//! #[derive(Clone, Debug, Serialize, Deserialize)]
//! pub enum Event { Opened, Closed }
//!
//! pub struct Doors;
//!
//! corduroy_contract::contract!(Doors { name: "doors", command: Command, event: Event, state: bool });
//! ```
//!
//! The crate `corduroy` exports all of this. Depend on this one in a crate that has only contracts.
mod json;
mod payload;
mod sealed;

#[cfg(test)]
mod tests;

pub use payload::Payload;
#[cfg(feature = "protobuf")]
#[doc(hidden)]
pub use prost;
pub use sealed::{SEALED_PREFIX, Sealed, check_person};

use serde::{Serialize, de::DeserializeOwned};
use std::{
    any::type_name,
    error::Error,
    fmt::{self, Debug, Display},
};

/// A value cannot be stored, or stored bytes are no value of the expected type. Trying again does not help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodecError(String);

impl CodecError {
    /// Creates an error from a text for people, or from another error.
    pub fn new(why: impl Display) -> Self {
        CodecError(why.to_string())
    }

    /// Puts a text before the reason, such as the name of the value.
    pub fn context(self, what: impl Display) -> Self {
        CodecError(format!("{what}: {self}"))
    }
}

impl Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for CodecError {}

/// The name of a service, and the types of its messages. Implement it with [`contract!`].
#[diagnostic::on_unimplemented(
    note = "name its types: `contract!({Self} {{ name: \"..\", command: .., event: .., state: .. }});`"
)]
pub trait Contract: 'static {
    /// Name of the service and of its topic: up to 63 of a-z, 0-9, '.', '_' and '-'. `none` and `alerts` are reserved.
    const NAME: &'static str;
    /// A request to change an aggregate. It comes from a client, a timer, an effect (a call to the outside that returns its result as
    /// a command), or a source (another topic that the service reads).
    type Command: Storable + Serialize;
    /// What has happened to an aggregate. Events are permanent: later builds must be able to read them.
    type Event: Storable + Serialize;
    /// State of one aggregate.
    type State: Storable + Serialize + Default;
    /// The answer to a command.
    type Reply: Storable + Serialize + Default;

    /// Decodes an event, which may have an earlier form: see `upcast` in [`contract!`].
    ///
    /// # Errors
    /// As [`Storable::from_stored`].
    fn read_event(bytes: &[u8]) -> Result<Self::Event, CodecError> {
        Self::Event::from_stored(bytes)
    }
}

/// Implements [`Contract`] for a type. Without `reply`, the reply has the type of the state.
///
/// `upcast`, which comes last, is a function from an earlier type of the events to the current one. It gets the stored
/// events that do not decode as the current type.
///
/// `contract!(Rules = Doors)` gives the type `Rules` the contract `Doors` of another crate.
#[macro_export]
macro_rules! contract {
    ($service:ty { name: $name:expr, command: $command:ty, event: $event:ty, state: $state:ty $(, upcast: $upcast:expr)? $(,)? }) => {
        $crate::contract!($service { name: $name, command: $command, event: $event, state: $state, reply: $state $(, upcast: $upcast)? });
    };
    ($service:ty {
        name: $name:expr, command: $command:ty, event: $event:ty, state: $state:ty, reply: $reply:ty $(, upcast: $upcast:expr)? $(,)?
    }) => {
        impl $crate::Contract for $service {
            const NAME: &'static str = $name;
            type Command = $command;
            type Event = $event;
            type State = $state;
            type Reply = $reply;

            $(fn read_event(bytes: &[u8]) -> ::std::result::Result<$event, $crate::CodecError> {
                let earlier = |why| $crate::Storable::from_stored(bytes).map($upcast).map_err(|_| why);
                <$event as $crate::Storable>::from_stored(bytes).or_else(earlier)
            })?
        }
    };
    ($service:ty = $contract:ty) => {
        impl $crate::Contract for $service {
            const NAME: &'static str = <$contract as $crate::Contract>::NAME;
            type Command = <$contract as $crate::Contract>::Command;
            type Event = <$contract as $crate::Contract>::Event;
            type State = <$contract as $crate::Contract>::State;
            type Reply = <$contract as $crate::Contract>::Reply;

            fn read_event(bytes: &[u8]) -> ::std::result::Result<Self::Event, $crate::CodecError> {
                <$contract as $crate::Contract>::read_event(bytes)
            }
        }
    };
}

/// A type whose values can be in the log.
///
/// Each type with `#[derive(Clone, Debug, Serialize, Deserialize)]` is one, and is stored as JSON. Maps and hash sets are
/// sorted, so that equal values have equal bytes on all nodes.
#[diagnostic::on_unimplemented(note = "add `#[derive(Clone, Debug, Serialize, Deserialize)]` to `{Self}`")]
pub trait Storable: Clone + Debug + Send + Sync + 'static {
    /// Whether every value can be stored, and is read back unchanged.
    const IS_LOSSLESS: bool = false;

    /// Encodes a value. Equal values must have equal bytes.
    ///
    /// # Errors
    /// The format cannot express the value. The text says why.
    fn to_stored(&self) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// The bytes are no value of this type. The text names the field.
    fn from_stored(bytes: &[u8]) -> Result<Self, CodecError>;

    /// Decodes a state or a reply from a node that may run an older build. Missing fields of a struct get their values from
    /// [`Default`]. Nested structs need `#[serde(default)]` for that.
    ///
    /// # Errors
    /// As [`Storable::from_stored`].
    fn from_answer(bytes: &[u8]) -> Result<Self, CodecError>
    where
        Self: Default,
    {
        let completed = || Self::from_stored(&json::merge(&Self::default().to_stored().ok()?, bytes)?).ok();
        Self::from_stored(bytes).or_else(|why| completed().ok_or(why))
    }

    /// Encodes a value, and checks that it can be read again.
    ///
    /// # Errors
    /// The value cannot be stored. The text names the type, and says why.
    fn to_stored_checked(&self) -> Result<Vec<u8>, CodecError> {
        self.to_stored()
            .and_then(check_round_trip::<Self>)
            .map_err(|why| why.context(format_args!("cannot store a {}", type_name::<Self>())))
    }
}

/// Returns the bytes of a value, if decoding and encoding them again gives the same bytes.
fn check_round_trip<T: Storable>(bytes: Vec<u8>) -> Result<Vec<u8>, CodecError> {
    let unreadable = |why: CodecError| why.context("it cannot be read again");
    let is_same = T::IS_LOSSLESS || T::from_stored(&bytes).map_err(unreadable)?.to_stored()? == bytes;
    if is_same { Ok(bytes) } else { Err(CodecError::new("it is another value when it is read again")) }
}

impl<T: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static> Storable for T {
    fn to_stored(&self) -> Result<Vec<u8>, CodecError> {
        json::to_vec(self).map_err(CodecError::new)
    }

    fn from_stored(bytes: &[u8]) -> Result<Self, CodecError> {
        serde_json::from_slice(bytes).map_err(|error| {
            // The path of the field is tracked only after an error, because tracking copies the name of every field.
            let again = serde_path_to_error::deserialize::<_, Self>(&mut serde_json::Deserializer::from_slice(bytes));
            again.err().map_or_else(|| CodecError::new(error), CodecError::new)
        })
    }
}

/// Any bytes, as they are: for a topic whose records are not JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raw(pub Vec<u8>);

impl Storable for Raw {
    fn to_stored(&self) -> Result<Vec<u8>, CodecError> {
        Ok(self.0.clone())
    }

    fn from_stored(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(Raw(bytes.into()))
    }
}

/// Stores these types as Protocol Buffers. They implement `prost::Message`, and not `Deserialize`. Their maps must be
/// `BTreeMap`s.
#[cfg(feature = "protobuf")]
#[macro_export]
macro_rules! protobuf {
    ($($message:ty),+ $(,)?) => {$(
        impl $crate::Storable for $message {
            const IS_LOSSLESS: bool = true;

            fn to_stored(&self) -> ::std::result::Result<Vec<u8>, $crate::CodecError> {
                Ok($crate::prost::Message::encode_to_vec(self))
            }

            fn from_stored(bytes: &[u8]) -> ::std::result::Result<Self, $crate::CodecError> {
                $crate::prost::Message::decode(bytes).map_err($crate::CodecError::new)
            }
        }
    )+};
}

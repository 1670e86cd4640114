//! A stored value within another one, without its type.
use crate::{CodecError, Storable};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use std::{borrow::Cow, fmt};

/// The name by which the serializer for stored values recognizes a payload.
pub(crate) const TYPE_NAME: &str = "$corduroy::Payload";

/// The JSON around bytes that are not JSON themselves.
const BASE64_START: &str = "{\"$base64\":\"";
const BASE64_END: &str = "\"}";

/// A stored value of any [`Storable`] type. It can be a field of an event or a state that must stay readable when that type changes.
///
/// JSON is embedded as it is. Other bytes become `{"$base64":"..."}`. Serde cannot read a payload inside of an enum with
/// `#[serde(tag)]` or `#[serde(untagged)]`, or of a field with `#[serde(flatten)]`.
///
/// ```
/// # use corduroy_contract::Payload;
/// let payload = Payload::of(&vec![1, 2])?;
/// assert_eq!(payload.to_string(), "[1,2]");
/// assert_eq!(payload.decode::<(u8, u8)>()?, (1, 2));
/// # Ok::<(), corduroy_contract::CodecError>(())
/// ```
#[derive(Clone, Default)]
pub struct Payload(Box<RawValue>);

impl Payload {
    /// Encodes a value.
    ///
    /// # Errors
    /// As [`Storable::to_stored_checked`].
    pub fn of(value: &impl Storable) -> Result<Self, CodecError> {
        value.to_stored_checked().map(|bytes| Payload::from_bytes(&bytes))
    }

    /// Wraps a value that is encoded already.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        // White space around JSON would be lost.
        let is_exact = |json: &&RawValue| json.get().len() == bytes.len() && !json.get().starts_with(BASE64_START);
        if let Some(json) = serde_json::from_slice(bytes).ok().filter(is_exact) {
            return Payload(json.to_owned());
        }

        let json = [BASE64_START, &STANDARD.encode(bytes), BASE64_END].concat();
        Payload(RawValue::from_string(json).expect("base64 needs no escapes"))
    }

    /// The encoded value.
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        let json = self.as_json();
        let base64 = json.strip_prefix(BASE64_START).and_then(|rest| rest.strip_suffix(BASE64_END));
        base64.and_then(|text| STANDARD.decode(text).ok()).map_or(json.as_bytes().into(), Cow::Owned)
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// As [`Storable::from_stored`].
    pub fn decode<T: Storable>(&self) -> Result<T, CodecError> {
        T::from_stored(&self.to_bytes())
    }

    /// The text that is stored. By default that is `null`.
    pub fn as_json(&self) -> &str {
        self.0.get()
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.as_json() == other.as_json()
    }
}

impl Eq for Payload {}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_json())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_json())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_newtype_struct(TYPE_NAME, &self.0)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Box::deserialize(from).map(Payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_unchanged_after_they_were_stored() {
        for bytes in
            [&b"{\"b\":1.50,\"a\":[]}"[..], b"", b" 7", b"7\n", b"\xff\x00", b"{\"$base64\":\"AA==\"}", b"null"]
        {
            let stored = vec![Payload::from_bytes(bytes)].to_stored_checked().expect("any payload can be stored");
            let read = Vec::<Payload>::from_stored(&stored).expect("it was checked");
            assert_eq!(read[0].to_bytes(), bytes, "{read:?}");
        }
    }

    #[test]
    fn json_is_embedded_without_quotes() {
        let stored = [Payload::from_bytes(b"{\"a\":1}"), Payload::from_bytes(b"\xff")].to_stored();
        assert_eq!(stored.as_deref(), Ok(&br#"[{"a":1},{"$base64":"/w=="}]"#[..]));
    }
}

//! `Sealed<T>`: a value that is encrypted with the key of one person. This module has only its text form, and no cryptography.
use crate::CodecError;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{
    fmt,
    hash::{Hash, Hasher},
    marker::PhantomData,
    str::FromStr,
};

/// The beginning of the text of each sealed value. The digit is the version of the format.
#[doc(hidden)]
pub const SEALED_PREFIX: &str = "sealed1:";
/// Maximum length of the id of a person, in bytes.
const PERSON_BYTES: usize = 200;

/// Personal data: a `T` that is encrypted with the key of one person. Once that person is forgotten, nobody can open it.
///
/// `People::seal` creates one, and `People::open` decrypts it. Rules can store, copy and compare it: equal values of one person have
/// equal ciphertext. It is stored as a text. In a protobuf message, put that text into a `string`:
///
/// ```
/// # use corduroy_contract::Sealed;
/// let field = String::from("sealed1:GtR0bQx3n-4u_8mKfJ2Yc7dWvA1sLe9HpZo5iTqN:c-17");
///
/// let address: Sealed<String> = field.parse().unwrap();
/// assert_eq!(address.person(), "c-17");
/// assert_eq!(address.to_string(), field);
/// ```
pub struct Sealed<T> {
    person: String,
    /// In base64url without padding.
    ciphertext: String,
    value: PhantomData<fn() -> T>,
}

impl<T> Sealed<T> {
    /// Joins the id of a person, and a ciphertext in base64url without padding.
    ///
    /// # Errors
    /// One of them is invalid.
    #[doc(hidden)]
    pub fn from_parts(person: &str, ciphertext: &str) -> Result<Self, CodecError> {
        check_person(person)?;
        let is_base64 = ciphertext.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if ciphertext.is_empty() || !is_base64 {
            return Err(not_sealed());
        }
        Ok(Sealed { person: person.to_owned(), ciphertext: ciphertext.to_owned(), value: PhantomData })
    }

    /// The id of the person whose key opens it. The id is not encrypted.
    pub fn person(&self) -> &str {
        &self.person
    }

    /// The ciphertext, in base64url without padding.
    #[doc(hidden)]
    pub fn ciphertext(&self) -> &str {
        &self.ciphertext
    }
}

/// Checks the id of a person.
///
/// # Errors
/// The rule for ids.
#[doc(hidden)]
pub fn check_person(id: &str) -> Result<(), CodecError> {
    if id.is_empty() || id.len() > PERSON_BYTES || id.contains(char::is_control) {
        return Err(CodecError::new(format!(
            "invalid id of a person: expected 1 to {PERSON_BYTES} bytes without control characters"
        )));
    }
    Ok(())
}

/// The error does not quote the text, because that may be personal data which was not sealed.
fn not_sealed() -> CodecError {
    CodecError::new(format!("not a sealed value: expected {SEALED_PREFIX}CIPHERTEXT:PERSON"))
}

impl<T> FromStr for Sealed<T> {
    type Err = CodecError;

    fn from_str(text: &str) -> Result<Self, CodecError> {
        let parts = text.strip_prefix(SEALED_PREFIX).and_then(|rest| rest.split_once(':'));
        let (ciphertext, person) = parts.ok_or_else(not_sealed)?;
        Sealed::from_parts(person, ciphertext)
    }
}

impl<T> fmt::Display for Sealed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SEALED_PREFIX}{}:{}", self.ciphertext, self.person)
    }
}

impl<T> fmt::Debug for Sealed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sealed").field(&self.person).field(&self.ciphertext).finish()
    }
}

// Not derived, because these traits must not depend on `T`.
impl<T> Clone for Sealed<T> {
    fn clone(&self) -> Self {
        Sealed { person: self.person.clone(), ciphertext: self.ciphertext.clone(), value: PhantomData }
    }
}

impl<T> PartialEq for Sealed<T> {
    fn eq(&self, other: &Self) -> bool {
        self.person == other.person && self.ciphertext == other.ciphertext
    }
}

impl<T> Eq for Sealed<T> {}

impl<T> Hash for Sealed<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.person, &self.ciphertext).hash(hasher);
    }
}

impl<T> Serialize for Sealed<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.to_string())
    }
}

impl<'de, T> Deserialize<'de> for Sealed<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(feature = "schemars")]
impl<T> schemars::JsonSchema for Sealed<T> {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Sealed".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({ "type": "string", "description": "Encrypted personal data." })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Storable as _;

    #[test]
    fn sealed_value_is_stored_as_its_text() {
        let sealed = Sealed::<u8>::from_parts("eu:17", "AB-_").expect("valid parts");
        let stored = sealed.to_stored_checked().expect("it can be stored");
        assert_eq!(stored, br#""sealed1:AB-_:eu:17""#);
        assert_eq!(Sealed::from_stored(&stored), Ok(sealed));
    }

    #[test]
    fn other_text_is_refused_and_not_quoted() {
        for text in
            ["ada@example.com", "sealed1:ada", "sealed1::ada", "sealed1:ada@:1", "sealed1:ada:", "sealed2:AB:ada"]
        {
            let error = text.parse::<Sealed<u8>>().expect_err(text).to_string();
            assert!(error.contains("expected") && !error.contains("ada"), "{error}");
        }
    }
}

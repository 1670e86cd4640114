//! Encrypts values with the key of a person. No I/O. `docs/internals/disk-format.md` has the format, which must not change.
//!
//! The cipher is ChaCha20-Poly1305. Its nonce is a keyed BLAKE3 hash of the plaintext (a synthetic IV), so a request that is sent again
//! gives the same ciphertext. The cipher and the hash have separate subkeys.
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// The contexts of BLAKE3's key derivation.
const CIPHER_CONTEXT: &str = "corduroy 2027-01-02 sealed value: cipher key";
const NONCE_CONTEXT: &str = "corduroy 2027-01-02 sealed value: nonce key";

/// The key of one person. It has no `Debug`, so that no log line can have it.
pub(crate) struct Key(pub [u8; 32]);

impl Key {
    /// The key of a person in tests. It is no secret.
    #[cfg(feature = "testing")]
    pub(crate) fn for_tests(person: &str) -> Self {
        Key(blake3::derive_key("corduroy 2027-01-02 sealed value: key for tests", person.as_bytes()))
    }

    /// Returns the nonce, the encrypted bytes and the tag, in base64url. The tag also covers the id of the person.
    pub(crate) fn encrypt(&self, person: &str, mut bytes: Vec<u8>) -> String {
        let hash = blake3::keyed_hash(&blake3::derive_key(NONCE_CONTEXT, &self.0), &bytes);
        let nonce: [u8; NONCE_LEN] = *hash.as_bytes().first_chunk().expect("a hash is longer than a nonce");

        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(person), &mut bytes)
            .expect("a value has less than 256 GiB");
        URL_SAFE_NO_PAD.encode([&nonce[..], &bytes[..]].concat())
    }

    /// `None`: the ciphertext was changed, or belongs to another key or person.
    pub(super) fn decrypt(&self, person: &str, ciphertext: &str) -> Option<Vec<u8>> {
        let mut bytes = URL_SAFE_NO_PAD.decode(ciphertext).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;

        let plaintext =
            self.cipher().open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(person), rest).ok()?;
        Some(plaintext.to_vec())
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &blake3::derive_key(CIPHER_CONTEXT, &self.0));
        LessSafeKey::new(key.expect("the cipher takes 32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = Key([7; 32]);
    /// `"Ada"` of the person `c-17`. Another implementation has computed it from the documented format.
    const ADA: &str = "Fw7Tc9u_o6wYZ6J1rZmYpeH8q07U0SmkYHTgMqm-nuPL";

    #[test]
    fn ciphertext_has_the_documented_format() {
        assert_eq!(KEY.encrypt("c-17", br#""Ada""#.into()), ADA);
        assert_eq!(KEY.decrypt("c-17", ADA).as_deref(), Some(&br#""Ada""#[..]));
    }

    #[test]
    fn other_value_or_key_gives_another_nonce() {
        let nonce = |key: &Key, value: &[u8]| key.encrypt("c-17", value.into())[..16].to_owned();
        assert_ne!(nonce(&KEY, b"a"), nonce(&KEY, b"b"));
        assert_ne!(nonce(&KEY, b"a"), nonce(&Key([8; 32]), b"a"));
    }

    #[test]
    fn other_key_person_or_ciphertext_is_refused() {
        assert_eq!(Key([8; 32]).decrypt("c-17", ADA), None);
        assert_eq!(KEY.decrypt("c-18", ADA), None);
        for length in 0..ADA.len() {
            let other = if &ADA[length..=length] == "A" { "B" } else { "A" };
            assert_eq!(KEY.decrypt("c-17", &ADA[..length]), None);
            assert_eq!(KEY.decrypt("c-17", &[&ADA[..length], other, &ADA[length + 1..]].concat()), None);
        }
    }
}

//! Tokens, by which clients sign in.
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use std::fmt;
use zeroize::Zeroizing;

const PREFIX: &str = "cdy_";
/// Characters of a token: the prefix, and 256 bits in base64.
const LENGTH: usize = PREFIX.len() + 43;

/// A secret that signs a client in: `cdy_` and 43 characters of base64url, for 256 random bits.
#[derive(Clone)]
pub struct Token(Zeroizing<String>);

impl Token {
    /// Makes a random token.
    pub fn generate() -> Self {
        Token::from_secret(&rand::random())
    }

    pub(crate) fn from_secret(secret: &[u8; 32]) -> Self {
        let mut text = Zeroizing::new(String::with_capacity(LENGTH));
        text.push_str(PREFIX);
        URL_SAFE_NO_PAD.encode_string(secret, &mut text);
        Token(text)
    }

    /// Reads a token. `None` if the text is not a token.
    pub fn parse(text: &str) -> Option<Self> {
        let secret = Zeroizing::new(URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?);
        Some(Token::from_secret(secret.as_slice().try_into().ok()?))
    }

    /// The token as it is sent (`Authorization: Bearer cdy_...`).
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// What a cluster stores to recognize the token. The token cannot be found from it.
    pub fn hash(&self) -> [u8; 32] {
        blake3::derive_key("corduroy 2026-12-23 hash of a token", self.0.as_bytes())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_can_be_parsed_and_keeps_its_hash() {
        let token = Token::generate();
        let parsed = Token::parse(token.as_str()).expect("a token");
        assert_eq!((parsed.as_str(), parsed.hash()), (token.as_str(), token.hash()));
        assert_eq!(token.as_str().len(), LENGTH);
        assert_ne!(Token::generate().hash(), token.hash());
    }

    #[test]
    fn malformed_tokens_are_refused() {
        let zeros = "A".repeat(43);
        assert!(Token::parse(&format!("cdy_{zeros}")).is_some());
        // Another prefix, too short, too long, another alphabet, and bits that no token has.
        for text in [format!("cds_{zeros}"), format!("cdy_{}", &zeros[1..]), format!("cdy_{zeros}A")] {
            assert!(Token::parse(&text).is_none(), "{text}");
        }
        for last in ['+', 'B'] {
            assert!(Token::parse(&format!("cdy_{}{last}", &zeros[1..])).is_none(), "{last}");
        }
    }
}

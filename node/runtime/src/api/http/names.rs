//! Checks ids and names in requests. `path` names the checked field in the error.
use super::problem::Problem;

/// Maximum length of an id, in characters.
const MAX: usize = 64;

/// Whether a text is a valid id: 1 to 64 characters of `A-Z a-z 0-9 . _ ~ -`.
pub fn is_id(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'~' | b'-');
    (1..=MAX).contains(&text.len()) && text.bytes().all(allowed)
}

/// Checks an id.
pub fn id<'a>(path: &str, text: &'a str) -> Result<&'a str, Problem> {
    if is_id(text) {
        return Ok(text);
    }
    Err(Problem::malformed(path, "an id has 1 to 64 characters of A-Z a-z 0-9 . _ ~ -"))
}

/// Checks that an optional filter is one of the allowed names, ignoring case. Otherwise a misspelled name would silently match
/// nothing.
pub fn one_of(path: &str, name: Option<&str>, allowed: &[&str]) -> Result<(), Problem> {
    if name.is_none_or(|name| allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))) {
        return Ok(());
    }
    Err(Problem::malformed(path, format!("expected one of: {}", allowed.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_with_other_characters_or_length_is_refused() {
        let longest = "x".repeat(64);
        for good in ["0", "PRODUCT_001", "a.b~c-d_E", &longest] {
            assert!(is_id(good), "{good}");
        }
        let longer = "x".repeat(65);
        for bad in ["", " ", "a b", "ref/1", "\u{e4}", "a%20", "a:b", &longer] {
            assert!(!is_id(bad), "{bad}");
        }
        assert_eq!(id("user", "a b").expect_err("a space").name(), "malformed");
    }
}

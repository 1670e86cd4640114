//! Checks and parses ids, numbers and names. `path` names the checked field in the error.
//!
//! A batch init, or seed, creates many users, items or orders at once, with the ids `0` to `n - 1`.
use corduroy::Problem;

pub(crate) use corduroy::http::names::{id, is_id, one_of};

/// Maximum number of users, items or orders that a batch init creates.
const MAX_SEED: i64 = 1_000_000_000;

/// Checks an optional id. An empty text means that there is none.
pub(crate) fn id_or_none<'a>(path: &str, text: &'a str) -> Result<&'a str, Problem> {
    if text.is_empty() { Ok(text) } else { id(path, text) }
}

/// Parses a whole number that is not negative.
pub(crate) fn amount(path: &str, text: &str) -> Result<i64, Problem> {
    not_negative(path, integer(path, text)?)
}

/// Parses how many users, items or orders a batch init creates.
pub(crate) fn seed_count(path: &str, text: &str) -> Result<u64, Problem> {
    let count = amount(path, text)?;
    if count > MAX_SEED {
        return Err(Problem::rule(path, format!("expected at most {MAX_SEED}")));
    }
    Ok(count.unsigned_abs())
}

/// [`seed_count`], but at least one: the users and items that the orders of a batch init refer to.
pub(crate) fn nonzero(path: &str, text: &str) -> Result<u64, Problem> {
    match seed_count(path, text)? {
        0 => Err(Problem::rule(path, "expected at least one")),
        count => Ok(count),
    }
}

/// Checks that a number is not negative.
pub(crate) fn not_negative(path: &str, number: i64) -> Result<i64, Problem> {
    if number < 0 { Err(Problem::rule(path, "the number is negative")) } else { Ok(number) }
}

/// The number that is the id of a seeded user, item or order, such as `17`. `None`: the text is not a number, or has a
/// sign or leading zeros.
pub(crate) fn decimal(text: &str) -> Option<u64> {
    if text == "0" || !text.starts_with(['0', '+']) { text.parse().ok() } else { None }
}

/// Parses digits, optionally after a minus sign. A number that does not fit is `rule-violated`, not `malformed`.
pub(crate) fn integer(path: &str, text: &str) -> Result<i64, Problem> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Problem::malformed(path, "expected a whole number"));
    }
    text.parse().map_err(|_| Problem::rule(path, "the number is too large"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_has_no_sign_and_no_leading_zeros() {
        for number in [0, 7, 10, u64::MAX] {
            assert_eq!(decimal(&number.to_string()), Some(number));
        }
        for text in ["", "+", "+1", "-0", "-1", "00", "01", "1.0", " 1", "x", "18446744073709551616"] {
            assert_eq!(decimal(text), None, "{text}");
        }
    }

    #[test]
    fn number_with_other_characters_is_refused() {
        for (text, number) in [("0", 0), ("007", 7), ("-3", -3), ("9223372036854775807", i64::MAX)] {
            assert_eq!(integer("n", text).expect(text), number);
        }
        for text in ["", "-", "+1", "1.0", "1e3", " 1", "x"] {
            assert_eq!(integer("n", text).expect_err(text).name(), "malformed");
        }
        assert_eq!(integer("n", "9223372036854775808").expect_err("too large").name(), "rule-violated");
        assert_eq!(not_negative("n", -1).expect_err("negative").name(), "rule-violated");
    }
}

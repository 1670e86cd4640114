//! Converts between decimal amounts with at most two places and cents. Uses no floats, not even to read JSON numbers.
use askama::filters::HtmlSafe;
use corduroy::http::Problem;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::fmt;

/// Parses an amount such as `150`, `150.5` or `-0.05`. Returns cents.
pub(crate) fn parse(path: &str, text: &str) -> Result<i64, Problem> {
    let malformed =
        || Problem::malformed(path, format!("invalid amount {text:?}: expected a number such as 150 or 84.03"));

    let (sign, plain) = text.strip_prefix('-').map_or((1, text), |plain| (-1, plain));
    let (whole, places) = match plain.split_once('.') {
        Some((whole, places)) if (1..=2).contains(&places.len()) => (whole, places),
        Some(_) => return Err(malformed()),
        None => (plain, ""),
    };
    if whole.is_empty() || ![whole, places].iter().all(|part| part.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(malformed());
    }

    // "150.5" is "150.50": the places are padded to two.
    let digits = format!("{whole}{places:0<2}");
    let cents = digits.parse::<i64>().map_err(|_| Problem::rule(path, "the amount is too large"))?;
    Ok(sign * cents)
}

/// Parses the amount of a JSON number or string, from its original text. Returns cents.
pub(crate) fn of_json(path: &str, raw: &RawValue) -> Result<i64, Problem> {
    if raw.get().starts_with('"') {
        let text = serde_json::from_str::<String>(raw.get());
        return parse(path, &text.map_err(|error| Problem::malformed(path, error.to_string()))?);
    }
    parse(path, raw.get())
}

/// Formats cents as an amount with two places.
pub(crate) fn show(cents: i64) -> String {
    let sign = if cents < 0 { "-" } else { "" };
    let cents = cents.unsigned_abs();
    format!("{sign}{}.{:02}", cents / 100, cents % 100)
}

/// An amount in cents on a page of the console. Shown with two decimal places: `178.50`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Money(i64);

impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&show(self.0))
    }
}

impl HtmlSafe for Money {}

/// A tax rate in basis points on a page of the console. Shown in percent: `19 %`, `7.50 %`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Rate(u32);

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0 / 100, self.0 % 100) {
            (whole, 0) => write!(f, "{whole} %"),
            (whole, part) => write!(f, "{whole}.{part:02} %"),
        }
    }
}

impl HtmlSafe for Rate {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn amount_is_parsed_to_cents() {
        for (text, cents) in [
            ("150", 15_000),
            ("150.00", 15_000),
            ("150.5", 15_050),
            ("0.05", 5),
            ("-0.05", -5),
            ("0", 0),
            ("00.10", 10),
            ("92233720368547758.07", i64::MAX),
        ] {
            assert_eq!(parse("net", text).expect(text), cents, "{text}");
        }
    }

    #[test]
    fn amount_in_another_format_is_refused() {
        for text in
            ["", "-", ".", ".5", "1.", "99.999", "1e2", "+1", "1,5", "0x1", " 1", "1.-5", "--1", "NaN", "\u{0661}"]
        {
            assert_eq!(parse("net", text).expect_err(text).name(), "malformed", "{text}");
        }
        assert_eq!(parse("net", "92233720368547758.08").expect_err("too large").name(), "rule-violated");
    }

    #[test]
    fn json_amount_is_parsed_without_rounding() {
        let of = |text: &str| {
            let raw: Box<RawValue> = serde_json::from_str(text).expect("valid JSON");
            of_json("net", &raw).map_err(|problem| problem.name().to_owned())
        };
        assert_eq!(of("84.03"), Ok(8403));
        assert_eq!(of("\"84.03\""), Ok(8403));
        assert_eq!(of("\"8\\u0034\""), Ok(8400));
        assert_eq!(of("0.1000000000000000055"), Err("malformed".into()), "although a float would take it for 0.1");
        for other in ["true", "[]", "{}", "\"x\""] {
            assert_eq!(of(other), Err("malformed".into()), "{other}");
        }
    }

    #[test]
    fn rate_shows_decimals_only_when_needed() {
        assert_eq!([Rate(1900), Rate(750), Rate(5)].map(|rate| rate.to_string()), ["19 %", "7.50 %", "0.05 %"]);
    }

    proptest! {
        #[test]
        fn shown_amount_is_parsed_to_the_same_cents(cents in (i64::MIN + 1)..) {
            prop_assert_eq!(parse("net", &show(cents)).ok(), Some(cents));
        }
    }
}

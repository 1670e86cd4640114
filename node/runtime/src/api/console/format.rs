//! Formats times, counts and tables for pages.
use askama::filters::HtmlSafe;
use jiff::Timestamp;
use serde::Deserialize;
use std::{borrow::Borrow, fmt};

/// An instant, shown in UTC to the second. Its tooltip has all digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct UtcTime(Timestamp);

impl TryFrom<String> for UtcTime {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, jiff::Error> {
        text.parse().map(UtcTime)
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = self.0;
        let date = self.0.strftime("%Y-%m-%d");
        let time = self.0.strftime("%H:%M:%S");
        write!(f, "<time datetime=\"{exact}\" title=\"{exact}\"><span>{date}</span> <span>{time}</span></time>")
    }
}

impl HtmlSafe for UtcTime {}

/// A table, or the text `empty` if it has no rows. All arguments are HTML.
pub fn table(headings: &str, rows: impl Iterator<Item = String>, empty: &str) -> String {
    let rows: String = rows.collect();
    if rows.is_empty() {
        return format!(r#"<p class="empty">{empty}</p>"#);
    }
    format!(r#"<div class="scroll"><table><thead><tr>{headings}</tr></thead><tbody>{rows}</tbody></table></div>"#)
}

/// The time of an input with the type `datetime-local`, which has no zone and is labeled as UTC.
pub(super) fn in_utc(input: &str) -> String {
    format!("{}Z", input.trim_end_matches('Z'))
}

/// Formats a time from a JSON route. Empty if the text is not a time.
pub(super) fn time(text: &str) -> askama::filters::Safe<String> {
    askama::filters::Safe(UtcTime::try_from(text.to_owned()).map(|time| time.to_string()).unwrap_or_default())
}

/// A number of seconds, in a fitting unit.
pub(super) fn seconds(seconds: impl Borrow<f64>) -> String {
    crate::monitoring::status::show_seconds(*seconds.borrow())
}

/// A number of bytes, in a fitting unit.
pub(super) fn size(bytes: impl Borrow<u64>) -> String {
    crate::monitoring::status::show_size(*bytes.borrow())
}

/// A number, in groups of digits.
pub(super) fn count(number: impl Borrow<u64>) -> Count {
    Count(*number.borrow())
}

/// The lag of a consumer: a number, or a range if a group has no committed offset.
pub(super) fn lag(lag: impl Borrow<Option<u64>>, max_lag: impl Borrow<Option<u64>>) -> askama::filters::Safe<String> {
    const NOTE: &str = r#"<span class="note">uncommitted</span>"#;
    askama::filters::Safe(match (*lag.borrow(), *max_lag.borrow()) {
        (None, _) => "unknown".into(),
        (Some(lag), None) => Count(lag).to_string(),
        (Some(lag), Some(max)) if max > lag => format!("{NOTE} {} to {}", Count(lag), Count(max)),
        (Some(lag), Some(_)) => format!("{NOTE} {}", Count(lag)),
    })
}

/// A number, shown in groups of three digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Count(pub u64);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.0.to_string();
        for (place, digit) in digits.char_indices() {
            if place > 0 && (digits.len() - place).is_multiple_of(3) {
                // A narrow no-break space.
                f.write_str("\u{202f}")?;
            }
            write!(f, "{digit}")?;
        }
        Ok(())
    }
}

impl HtmlSafe for Count {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_shown_in_groups_of_three_digits() {
        for (number, expected) in [(0, "0"), (999, "999"), (1000, "1 000"), (1_234_567, "1 234 567")] {
            assert_eq!(Count(number).to_string().replace('\u{202f}', " "), expected);
        }
    }
}

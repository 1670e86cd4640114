//! Durations as text, in settings, on the command line and in HTTP requests.
use jiff::{
    SpanRelativeTo,
    fmt::friendly::{SpanParser, SpanPrinter},
};
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);
/// 30.44 days.
pub(crate) const MONTH: Duration = Duration::from_secs(2_630_016);
/// 365.25 days.
pub(crate) const YEAR: Duration = Duration::from_secs(31_557_600);

/// A text that [`parse_duration`] refuses.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0:?} is not a time; write it like \"250ms\", \"1m 30s\" or \"7d\"")]
pub struct InvalidDuration(String);

/// Parses a duration such as `250ms`, `1.5h`, `1m 30s` or `2days`, as all settings and commands do.
///
/// This is the [friendly format](jiff::fmt::friendly) of jiff, without signs and commas. Larger units come first, and
/// only hours and smaller units take a fraction. A day has 24 hours, a month 30.44 days, and a year 365.25 days. Only
/// `0` needs no unit.
///
/// # Errors
///
/// The text has another form, is negative, or has a part of about 20,000 years or more.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    parse(text.trim()).ok_or_else(|| InvalidDuration(text.to_owned()))
}

fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    // jiff takes a comma for a decimal point, so `1,000s` would be one second.
    if text.starts_with(['+', '-']) || text.contains(',') {
        return None;
    }

    let span = SpanParser::new().parse_span(text).ok()?;
    let years = YEAR * u32::try_from(span.get_years()).ok()?;
    let months = MONTH * u32::try_from(span.get_months()).ok()?;
    let rest = span.years(0).months(0).to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;

    Some(years + months + Duration::try_from(rest).ok()?)
}

/// Shows a duration in the form that [`parse_duration`] takes: `1m 30s`, `90d`, or `2y` for whole years.
pub fn show_duration(duration: Duration) -> String {
    let days = duration.as_secs() / DAY.as_secs();
    let rest = Duration::new(duration.as_secs() % DAY.as_secs(), duration.subsec_nanos());
    let shown_rest = SpanPrinter::new().unsigned_duration_to_string(&rest);

    if days == 0 {
        shown_rest
    } else if duration.as_nanos().is_multiple_of(YEAR.as_nanos()) {
        format!("{}y", duration.as_secs() / YEAR.as_secs())
    } else if rest.is_zero() {
        format!("{days}d")
    } else {
        format!("{days}d {shown_rest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_have_fixed_lengths() {
        let seconds = [
            ("0", 0),
            (" 90min ", 5400),
            ("1.5h", 5400),
            ("1m30s", 90),
            ("2 days", 172_800),
            ("1w 1d", 691_200),
            ("1month", 2_630_016),
            ("1year 1s", 31_557_601),
        ];
        for (text, seconds) in seconds {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn shown_duration_is_parsed_again() {
        for text in ["0s", "1µs", "250ms", "1m 40s", "23h 59m", "1d", "90d", "400d", "1d 12h", "1y", "365d 6h 1ns"] {
            assert_eq!(parse_duration(text).map(show_duration), Ok(text.to_owned()));
        }
    }

    #[test]
    fn unclear_and_negative_durations_are_refused() {
        for text in ["", "7", "s", "soon", "5M", "1,000s", "1s 1s", "+1s", "-1s", "1s ago", "1y ago", "1mo 1s ago"] {
            assert_eq!(parse_duration(text), Err(InvalidDuration(text.to_owned())));
        }
    }

    #[test]
    fn huge_durations_do_not_overflow() {
        for text in ["18446744073709551615s 1000000000ns", "18446744073709551616s", "584542046090y", "20000y"] {
            assert_eq!(parse_duration(text), Err(InvalidDuration(text.to_owned())));
        }

        let longest = parse_duration("19998y 239976mo 1043497w 7304484d 175307616h 10518456960m 631107417600s");
        assert!(longest.is_ok_and(|longest| i64::try_from(longest.as_micros()).is_ok()));
        assert!(show_duration(Duration::MAX).starts_with("213503982334601d 7h 15s"));
    }
}

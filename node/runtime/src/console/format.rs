//! Formats times and counts for pages.
use askama::filters::HtmlSafe;
use jiff::Timestamp;
use serde::Deserialize;
use std::fmt;

/// An instant, shown relative to now (`5 min ago`) with the exact time as tooltip. After a day: the date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct RelativeTime(Timestamp);

impl TryFrom<String> for RelativeTime {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, jiff::Error> {
        text.parse().map(RelativeTime)
    }
}

impl RelativeTime {
    fn relative_to(self, now: Timestamp) -> String {
        let seconds = now.as_second() - self.0.as_second();
        let about = match seconds.unsigned_abs() {
            // Clocks of nodes differ a little.
            0 | 1 => return "now".into(),
            seconds @ ..60 => format!("{seconds} s"),
            seconds @ ..3600 => format!("{} min", seconds / 60),
            seconds @ ..86_400 => format!("{} h", seconds / 3600),
            _ => return self.0.strftime("%Y-%m-%d").to_string(),
        };
        if seconds > 0 { format!("{about} ago") } else { format!("in {about}") }
    }
}

impl fmt::Display for RelativeTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = self.0;
        let about = self.relative_to(Timestamp::now());
        write!(f, "<time datetime=\"{exact}\" title=\"{exact}\">{about}</time>")
    }
}

impl HtmlSafe for RelativeTime {}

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
    fn time_is_shown_relative_to_now() {
        let now: Timestamp = "2024-07-02T12:00:00Z".parse().expect("an instant");
        for (at, expected) in [
            ("2024-07-02T11:59:59.5Z", "now"),
            ("2024-07-02T11:59:30Z", "30 s ago"),
            ("2024-07-02T11:00:01Z", "59 min ago"),
            ("2024-07-01T12:00:01Z", "23 h ago"),
            ("2024-07-01T12:00:00Z", "2024-07-01"),
            ("2024-07-02T12:00:10Z", "in 10 s"),
            ("2024-07-04T12:00:00Z", "2024-07-04"),
        ] {
            let when = RelativeTime::try_from(at.to_owned()).expect("an instant");
            assert_eq!(when.relative_to(now), expected, "{at}");
        }
    }

    #[test]
    fn number_is_shown_in_groups_of_three_digits() {
        for (number, expected) in [(0, "0"), (999, "999"), (1000, "1 000"), (1_234_567, "1 234 567")] {
            assert_eq!(Count(number).to_string().replace('\u{202f}', " "), expected);
        }
    }
}

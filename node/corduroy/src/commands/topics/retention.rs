//! The retention of a topic as text: `7d`, `50GB`, `7d,50GB` or `all`.
use crate::output::show_size;
use bytesize::ByteSize;
use corduroy_client::Retention;
use corduroy_runtime::{config::parse_duration, data_loss::show_age};
use std::time::Duration;

/// The value of `--retain`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetentionChange {
    pub(super) limits: Retention,
    /// The value begins with `all`, which removes the limits that the topic has.
    resets: bool,
}

impl RetentionChange {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("all,");
        Ok(RetentionChange { limits: parse(rest.unwrap_or(text))?, resets: rest.is_some() || text == "all" })
    }

    pub(super) fn apply_to(self, old: Retention) -> Retention {
        let old = if self.resets { Retention::ALL } else { old };
        Retention { age: self.limits.age.or(old.age), bytes: self.limits.bytes.or(old.bytes) }
    }
}

fn parse(text: &str) -> Result<Retention, String> {
    let mut retention = Retention::ALL;
    for limit in text.split(',').map(str::trim).filter(|_| text != "all") {
        let invalid = || format!("invalid limit {limit:?}: expected a time such as 7d, a size such as 50GB, or all");
        // 50M could be minutes, months or megabytes.
        if limit.split(|c: char| !c.is_alphabetic()).any(|unit| unit.eq_ignore_ascii_case("m")) {
            return Err(format!(
                "{limit:?} is ambiguous: write min for minutes, months for months, or MB for megabytes"
            ));
        }

        let is_repeated = if limit.ends_with(['B', 'b']) {
            // Sizes that do not fit are parsed as the maximum.
            let size =
                limit.parse::<ByteSize>().ok().filter(|size| (1..u64::MAX).contains(&size.0)).ok_or_else(invalid)?;
            retention.bytes.replace(size.0).is_some()
        } else {
            let age = parse_duration(limit).ok().filter(|age| *age >= Duration::from_secs(1));
            retention.age.replace(age.ok_or_else(invalid)?).is_some()
        };
        if is_repeated {
            return Err("give at most one time and one size".into());
        }
    }
    Ok(retention)
}

/// What a topic keeps, as the end of a sentence.
pub(super) fn show(Retention { age, bytes }: Retention, partitions: u32) -> String {
    let size = |bytes: u64| match partitions {
        ..=1 => show_size(bytes),
        _ => format!("{} per partition ({} in all)", show_size(bytes / u64::from(partitions)), show_size(bytes)),
    };
    match (age.map(show_age), bytes.map(size)) {
        (None, None) => "keeps all records".into(),
        (Some(age), None) => format!("keeps at least {age}"),
        (None, Some(size)) => format!("keeps at least {size}"),
        (Some(age), Some(size)) => format!("keeps at least {age} or {size}, whichever is less"),
    }
}

/// The limits, as `--retain` takes them.
pub(super) fn show_limits(Retention { age, bytes }: Retention) -> String {
    let limits: Vec<String> = age.map(show_age).into_iter().chain(bytes.map(show_size)).collect();
    if limits.is_empty() { "all".into() } else { limits.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_size_are_parsed_in_any_order() {
        let both = Retention { age: Some(Duration::from_secs(7 * 86_400)), bytes: Some(50_000_000_000) };
        assert_eq!((parse("7d,50GB"), parse("50 GB, 7 days")), (Ok(both), Ok(both)));
        assert_eq!(parse("1MiB"), Ok(Retention { bytes: Some(1 << 20), age: None }));
        assert_eq!(parse("all"), Ok(Retention::ALL));
        assert_eq!(show(both, 2), "keeps at least 7d or 25.0 GB per partition (50.0 GB in all), whichever is less");
        for age in ["1y", "3months", "365d", "36h", "90min", "61s"] {
            assert_eq!(parse(age).map(show_limits), Ok(age.to_owned()));
        }
    }

    #[test]
    fn unclear_limits_are_refused() {
        for text in [
            "", "7", "0s", "0B", "5ms", "50M", "1m", "12 m", "1m 2d", "1d,2d", "all,1d", "1d,", "-1GB", "99EiB",
            "muchB",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}

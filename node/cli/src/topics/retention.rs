//! The retention of a topic as text: `7d`, `50GB`, `7d,50GB` or `all`.
use crate::output::show_size;
use bytesize::ByteSize;
use corduroy_client::Retention;
use std::time::Duration;

/// Parses the value of `--retain`.
pub(super) fn parse(text: &str) -> Result<Retention, String> {
    let mut retention = Retention::ALL;
    for limit in text.split(',').map(str::trim).filter(|_| text != "all") {
        let invalid = || format!("invalid limit {limit:?}: expected a time such as 7d, a size such as 50GB, or all");
        // 50M could be minutes, months or megabytes.
        if limit.ends_with('M') {
            return Err(format!("{limit:?} is ambiguous: write {limit}B, or a time in min, h or d"));
        }
        let is_repeated = if limit.ends_with(['B', 'b']) {
            let size = limit.parse::<ByteSize>().ok().filter(|size| size.0 > 0).ok_or_else(invalid)?;
            retention.bytes.replace(size.0).is_some()
        } else {
            let age = humantime::parse_duration(limit).ok().filter(|age| *age >= Duration::from_secs(1));
            retention.age.replace(age.ok_or_else(invalid)?).is_some()
        };
        if is_repeated {
            return Err("give at most one time and one size".into());
        }
    }
    Ok(retention)
}

/// What a topic keeps, as the end of a sentence.
pub(super) fn show(Retention { age, bytes }: Retention) -> String {
    match (age.map(show_age), bytes.map(show_size)) {
        (None, None) => "keeps all records".into(),
        (Some(age), None) => format!("keeps at least {age}"),
        (None, Some(size)) => format!("keeps at least {size}"),
        (Some(age), Some(size)) => format!("keeps at least {age} or {size}, whichever is less"),
    }
}

/// A time in its largest whole unit, up to days. Months and years have no whole number of them.
fn show_age(age: Duration) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "min")];
    let (seconds, unit) =
        units.into_iter().find(|(seconds, _)| age.as_secs().is_multiple_of(*seconds)).unwrap_or((1, "s"));
    format!("{}{unit}", age.as_secs() / seconds)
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
        assert_eq!(show(both), "keeps at least 7d or 50.0 GB, whichever is less");
        for age in ["365d", "36h", "90min", "61s"] {
            assert_eq!(parse(age).map(show), Ok(format!("keeps at least {age}")));
        }
    }

    #[test]
    fn unclear_limits_are_refused() {
        for text in ["", "7", "0s", "0B", "5ms", "50M", "1d,2d", "all,1d", "1d,", "-1GB", "muchB"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}

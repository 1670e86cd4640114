//! Points in time on the command line.
use corduroy_runtime::config::parse_duration;
use std::time::SystemTime;

/// Parses a time (RFC 3339), a day (its start in UTC), seconds since 1970 as `date -d` does, or `-5m` for five minutes
/// before `now`.
pub(super) fn parse_time(text: &str, now: SystemTime) -> Result<SystemTime, String> {
    parse(text, now).map_err(|why| {
        format!("@{text} is not a time: {why}; try @2026-11-27T10:00:00Z, @2026-11-27, or @-5m for five minutes ago")
    })
}

/// As [`parse_time`], for a flag that takes only times. It needs no `@`, and an age needs no sign.
pub(super) fn parse_time_or_age(text: &str, now: SystemTime) -> Result<SystemTime, String> {
    let is_age = text.ends_with(char::is_alphabetic) && parse_duration(text).is_ok();
    let sign = if is_age { "-" } else { "" };
    let signed = format!("{sign}{}", text.strip_prefix('@').unwrap_or(text));

    parse(&signed, now).map_err(|why| format!("{why}; try 2026-11-27T10:00:00Z, 2026-11-27, or 15m for 15 minutes ago"))
}

/// For showing a time as RFC 3339. Times before 1970 and after 9999 are moved to these limits.
pub(super) fn to_timestamp(time: SystemTime) -> jiff::Timestamp {
    jiff::Timestamp::try_from(time.max(SystemTime::UNIX_EPOCH)).unwrap_or(jiff::Timestamp::MAX)
}

/// The error is only the reason. The caller adds the forms that its argument takes.
fn parse(text: &str, now: SystemTime) -> Result<SystemTime, String> {
    match text.strip_prefix('-') {
        Some(ago) => {
            let ago = parse_duration(ago).map_err(|_| "invalid age")?;
            now.checked_sub(ago).ok_or_else(|| "too long ago".into())
        }
        None => {
            let day = || format!("{text}T00:00:00Z").parse::<jiff::Timestamp>();
            let time = match text.parse::<i64>() {
                Ok(seconds) => jiff::Timestamp::from_second(seconds),
                Err(_) => text.parse::<jiff::Timestamp>().or_else(|error| day().map_err(|_| error)),
            };
            time.and_then(SystemTime::try_from).map_err(|error| error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn time_is_rfc_3339_a_day_seconds_or_an_age() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000);
        assert_eq!(parse_time("-5m", now), Ok(now - Duration::from_secs(300)));
        assert_eq!(parse_time("-1h 30s", now), Ok(now - Duration::from_secs(3630)));
        assert_eq!(parse_time("1970-01-01T00:00:01.5Z", now), Ok(UNIX_EPOCH + Duration::from_millis(1500)));
        assert_eq!(parse_time("1970-01-01T02:00:00+02:00", now), Ok(UNIX_EPOCH));
        assert_eq!(parse_time("1970-01-02", now), Ok(UNIX_EPOCH + Duration::from_secs(86_400)));
        assert_eq!(parse_time("1700000000", now), Ok(UNIX_EPOCH + Duration::from_secs(1_700_000_000)));
        for wrong in ["yesterday", "5m", "-", "-soon", "2026-11", "2026-11-27T10:00:00", ""] {
            let why = parse_time(wrong, now).expect_err("not a time");
            assert!(why.starts_with(&format!("@{wrong} is not a time: ")) && why.contains("try @2026"), "{why}");
        }
    }

    #[test]
    fn invalid_time_of_a_flag_shows_the_forms_of_that_flag() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000);
        for age in ["15m", "-15m", "@-15m"] {
            assert_eq!(parse_time_or_age(age, now), Ok(now - Duration::from_secs(900)));
        }

        let why = parse_time_or_age("yesterday", now).expect_err("not a time");
        assert!(why.ends_with("try 2026-11-27T10:00:00Z, 2026-11-27, or 15m for 15 minutes ago"), "{why}");
        assert!(!why.contains('@'), "{why}");
    }
}

//! Points in time on the command line.
use std::time::SystemTime;

/// Parses a time (RFC 3339), a day (its start in UTC), seconds since 1970 as `date -d` does, or `-5m` for five minutes
/// before `now`.
pub(super) fn parse_time(text: &str, now: SystemTime) -> Result<SystemTime, String> {
    let wrong = |why: String| {
        format!("@{text} is not a time: {why}; try @2026-11-27T10:00:00Z, @2026-11-27, or @-5m for five minutes ago")
    };
    match text.strip_prefix('-') {
        Some(ago) => {
            let ago = humantime::parse_duration(ago).map_err(|error| wrong(error.to_string()))?;
            now.checked_sub(ago).ok_or_else(|| wrong("too long ago".into()))
        }
        None => {
            let day = || format!("{text}T00:00:00Z").parse::<jiff::Timestamp>();
            let time = match text.parse::<i64>() {
                Ok(seconds) => jiff::Timestamp::from_second(seconds),
                Err(_) => text.parse::<jiff::Timestamp>().or_else(|error| day().map_err(|_| error)),
            };
            time.map(SystemTime::from).map_err(|error| wrong(error.to_string()))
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
}

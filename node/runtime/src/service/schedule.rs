//! Repeating timers with cron schedules. Only the leader evaluates a schedule: it writes each next occurrence to the log as a new
//! timer. That change is a *step* (`pb::Step`), the unit in which the log records the results of one input.
use super::{Place, Service, Sources, encoded, sources::DeclaredSchedule, state::State};
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{self as pb, step::Cause};

/// The prefix of the names of the timers that [`Sources::schedule`] declares.
const DECLARED: &str = "_schedule";

/// Whether a timer belongs to a schedule that [`Sources::schedule`] declares.
pub(crate) fn is_declared_schedule(timer: &pb::Timer) -> bool {
    timer.name.starts_with(DECLARED)
}

/// Why a schedule has no next time.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum ScheduleError {
    #[cfg(feature = "cron")]
    #[error("invalid schedule {schedule:?}: {why}")]
    Invalid { schedule: String, why: String },
    #[cfg(not(feature = "cron"))]
    #[error("the schedule {schedule:?} needs the feature `cron` of the crate corduroy")]
    Unsupported { schedule: String },
}

/// The first time of a schedule after `now`.
///
/// As in Vixie cron, a fixed hour fires once on the days when the clocks change: at its first occurrence, or an hour
/// later if it is skipped. An hour field that matches all 24 hours, such as `*/1`, is not fixed.
#[cfg(feature = "cron")]
pub(super) fn next_time(schedule: &str, now: Timestamp) -> Result<Timestamp, ScheduleError> {
    evaluate_cron(schedule, now)
        .map_err(|error| ScheduleError::Invalid { schedule: schedule.into(), why: error.to_string() })
}

#[cfg(not(feature = "cron"))]
pub(super) fn next_time(schedule: &str, _now: Timestamp) -> Result<Timestamp, ScheduleError> {
    Err(ScheduleError::Unsupported { schedule: schedule.into() })
}

#[cfg(feature = "cron")]
fn evaluate_cron(schedule: &str, now: Timestamp) -> Result<Timestamp, Box<dyn std::error::Error>> {
    use jiff::tz::TimeZone;

    let fields: Vec<&str> = schedule.split_whitespace().collect();
    let [_, hour, _, _, _, zone] = fields[..] else {
        return Err(r#"expected minute, hour, day, month, weekday and time zone, such as "30 2 * * * UTC""#.into());
    };
    let zone = TimeZone::get(zone)?;
    let now = jiff::Timestamp::from_microsecond(now.0.try_into()?)?;

    let crontab = cronexpr::parse_crontab(schedule)?;
    let mut next = if matches_every_hour(hour)? { crontab.find_next(now)?.timestamp() } else { now };

    // Search a fixed hour in UTC, where each local time exists exactly once.
    let in_utc = cronexpr::parse_crontab(&format!("{} UTC", fields[..5].join(" ")))?;
    let mut local = zone.to_datetime(now);
    while next <= now {
        local = in_utc.find_next(TimeZone::UTC.to_timestamp(local)?)?.datetime();
        next = zone.to_timestamp(local)?;
    }
    Ok(Timestamp(next.as_microsecond().try_into()?))
}

/// Whether the hour field of a schedule means the same as `*`.
#[cfg(feature = "cron")]
fn matches_every_hour(field: &str) -> Result<bool, Box<dyn std::error::Error>> {
    let crontab = cronexpr::parse_crontab(&format!("0 {field} * * * UTC"))?;
    for hour in 0..24 {
        if !crontab.matches(jiff::Timestamp::from_second(hour * 3600)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The step that replaces a repeating timer by its successor. It comes before the decision, which may fail, or cancel
/// the successor. `None`: the timer does not repeat.
pub(crate) fn next_occurrence(timer: &pb::Timer, now: Timestamp) -> Result<Option<pb::Step>, ScheduleError> {
    if timer.schedule.is_empty() {
        return Ok(None);
    }
    let due = next_time(&timer.schedule, now.max(Timestamp(timer.due)))?.0;
    Ok(Some(step(vec![timer.id], vec![pb::Timer { id: 0, due, ..timer.clone() }])))
}

/// The step that sets a timer for each schedule that this build declares, and cancels those of schedules that it no longer declares.
/// `None`: nothing has to change.
pub(crate) fn set_schedules<S: Service>(
    sources: &Sources<S>,
    state: &State,
    place: &Place,
    now: Timestamp,
) -> Option<pb::Step> {
    let mut outdated: Vec<pb::Timer> = state.reserved_timers().filter(is_declared_schedule).collect();
    let mut new = Vec::new();
    for DeclaredSchedule { key, schedule, command } in
        sources.schedules.iter().filter(|declared| place.has(&declared.key))
    {
        let command = encoded(command);
        let is_same = |timer: &pb::Timer| timer.key == *key && timer.schedule == *schedule && timer.command == command;
        match outdated.iter().position(is_same) {
            Some(at) => _ = outdated.swap_remove(at),
            None => new.push(pb::Timer {
                due: next_time(schedule, now).expect("schedules are checked at the start").0,
                name: format!("{DECLARED}-{}", state.next_timer() + new.len() as u64),
                key: key.clone(),
                schedule: schedule.clone(),
                command: command.into(),
                ..pb::Timer::default()
            }),
        }
    }

    (!outdated.is_empty() || !new.is_empty()).then(|| step(outdated.iter().map(|timer| timer.id).collect(), new))
}

fn step(cancelled: Vec<u64>, timers: Vec<pb::Timer>) -> pb::Step {
    pb::Step { cause: Some(Cause::Schedule(true)), cancelled, timers, ..pb::Step::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Berlin's clocks change on March 28 and October 31 of 2027, at 01:00 UTC.
    #[test]
    fn each_time_fires_once_when_the_clocks_change() {
        let time = |text: &str| {
            let time: jiff::Timestamp = format!("2027-{text}Z").parse().expect("a time");
            Timestamp(time.as_microsecond().cast_unsigned())
        };
        for (schedule, times) in [
            ("30 2 * * * Europe/Berlin", ["03-27T01:30", "03-28T01:30", "03-29T00:30"]),
            ("30 2 * * * Europe/Berlin", ["10-30T00:30", "10-31T00:30", "11-01T01:30"]),
            ("30 2 * * * Europe/Berlin", ["10-31T01:10", "11-01T01:30", "11-02T01:30"]),
            ("30 * * * * Europe/Berlin", ["10-31T00:30", "10-31T01:30", "10-31T02:30"]),
            ("0 */1 * * * Europe/Berlin", ["10-31T00:00", "10-31T01:00", "10-31T02:00"]),
            ("0 0-23 * * * Europe/Berlin", ["10-31T00:00", "10-31T01:00", "10-31T02:00"]),
            ("0 0-22 * * * Europe/Berlin", ["10-31T00:00", "10-31T02:00", "10-31T03:00"]),
            ("0 9 * * MON UTC", ["01-04T08:59:59.9", "01-04T09:00", "01-11T09:00"]),
        ] {
            for pair in times.windows(2) {
                assert_eq!(next_time(schedule, time(pair[0])), Ok(time(pair[1])), "{schedule}: {pair:?}");
            }
        }
    }

    #[test]
    fn invalid_schedule_is_refused() {
        for schedule in
            ["", "0 3 * * *", "0 25 * * * UTC", "0 3 * * * Mars/Olympus", "0 3 30 2 * UTC", "*/0 * * * * UTC"]
        {
            assert!(
                next_time(schedule, Timestamp(0)).is_err_and(|error| error.to_string().contains(schedule)),
                "{schedule}"
            );
        }
    }
}

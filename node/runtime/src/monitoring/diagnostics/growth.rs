//! The growth of the topics of a node and of other files, and the time until they fill its disk. Pure.
use super::micros;
use corduroy_log::{Retention, TopicSize, wal::DiskSpace};
use corduroy_proto::v1::{DiskGrowth, OtherFiles, TopicGrowth};
use std::{collections::BTreeMap, time::Duration};

/// Time between two samples. Growth is measured since the one before the last.
const SAMPLE_INTERVAL: Duration = Duration::from_mins(30);
/// The same for a second series of samples, which shows other files that fill the disk within minutes.
const SHORT_INTERVAL: Duration = Duration::from_mins(1);
/// Other files come and go. They count only if the room that is left is at most this many times what they have taken.
const OTHER_FILES_FACTOR: u64 = 20;
/// Growth is averaged over at least this time, so that a burst of appends right after the start is not extrapolated to a whole day.
const MIN_OBSERVED: Duration = Duration::from_secs(60);
/// Before [`MIN_OBSERVED`] has passed, there is a forecast only if the disk is full within this many seconds.
const IMMINENT: u64 = 3600;
const DAY: f64 = 86_400.0;
/// A disk that lasts longer than this many days never fills.
const MAX_DAYS: f64 = 36_500.0;

type Sizes = BTreeMap<String, TopicSize>;

/// Two series of samples. Each has its last two, oldest first.
#[derive(Default)]
pub(super) struct Growth {
    long: Vec<Sample>,
    short: Vec<Sample>,
}

struct Sample {
    /// Uptime of the node when the sizes were measured.
    uptime: Duration,
    sizes: Sizes,
    /// Free bytes of the file system.
    free: u64,
}

impl Sample {
    /// The free space that was lost since this sample, but not to topics. `None`: too little to matter.
    fn other_files(&self, now: Duration, sizes: &Sizes, disk: &DiskSpace) -> Option<OtherFiles> {
        let total = |sizes: &Sizes| sizes.values().map(bytes).sum::<u64>();
        let of_topics = total(sizes).saturating_sub(total(&self.sizes));
        let taken = self.free.saturating_sub(disk.free).saturating_sub(of_topics);

        let observed = micros(now.saturating_sub(self.uptime).max(MIN_OBSERVED));
        let matters = taken > 0 && taken >= disk.free.saturating_sub(disk.low) / OTHER_FILES_FACTOR;
        matters.then_some(OtherFiles { bytes: taken, observed })
    }
}

/// Seconds until other files have taken this many more bytes.
fn seconds_to_take(other: &OtherFiles, room: u64) -> u64 {
    (room as f64 / other.bytes as f64 * other.observed as f64 / 1e6).ceil() as u64
}

/// The settings of a topic that limit its size on one node.
pub(super) struct TopicLimits {
    pub(super) retention: Retention,
    pub(super) partitions: u64,
}

fn bytes(size: &TopicSize) -> u64 {
    size.log_bytes + size.state_bytes
}

/// Estimates the disk space for this many bytes of a topic's records, assuming the overhead (headers, commits) that the topic has now.
fn on_disk(record_bytes: u64, size: &TopicSize) -> u64 {
    let scaled = (u128::from(record_bytes) * u128::from(size.log_bytes)).checked_div(size.retained_bytes.into());
    scaled.map_or(record_bytes, |bytes| bytes.try_into().unwrap_or(u64::MAX))
}

impl Growth {
    pub(super) fn sample(&mut self, now: Duration, free: u64, sizes: impl Fn() -> Sizes) {
        for (samples, interval) in [(&mut self.long, SAMPLE_INTERVAL), (&mut self.short, SHORT_INTERVAL)] {
            if samples.last().is_none_or(|last| now >= last.uptime + interval) {
                samples.drain(..samples.len().saturating_sub(1));
                samples.push(Sample { uptime: now, sizes: sizes(), free });
            }
        }
    }

    /// Forecasts the growth of the disk. `limits_of` looks a topic up by its name. Returns `None` if there is no sample yet.
    pub(super) fn forecast(
        &self,
        now: Duration,
        sizes: &Sizes,
        disk: &DiskSpace,
        limits_of: impl Fn(&str) -> Option<TopicLimits>,
    ) -> Option<DiskGrowth> {
        let before = self.long.first()?;
        let observed = now.saturating_sub(before.uptime);

        let mut topics = Vec::new();
        for (topic, size) in sizes {
            let grown = bytes(size) as f64 - before.sizes.get(topic).map_or(0, bytes) as f64;
            let per_second = grown / observed.max(MIN_OBSERVED).as_secs_f64();
            let limit = limits_of(topic).and_then(|limits| final_size(&limits, size, per_second));
            let bytes_per_day = (per_second * DAY) as i64;
            topics.push(TopicGrowth { topic: topic.clone(), bytes: bytes(size), bytes_per_day, limit });
        }

        let room = disk.free.saturating_sub(disk.low);
        let by_topics = days_left(&topics, room).map(|days| (days * DAY) as u64);
        let other_files = [&self.long, &self.short]
            .into_iter()
            .filter_map(|samples| samples.first()?.other_files(now, sizes, disk))
            .min_by_key(|other| seconds_to_take(other, room))
            .filter(|other| by_topics.is_none_or(|left| seconds_to_take(other, room) < left));

        let seconds_left = other_files.map(|other| seconds_to_take(&other, room)).or(by_topics);
        let seconds_left = seconds_left.filter(|left| observed >= MIN_OBSERVED || *left < IMMINENT);

        Some(DiskGrowth {
            free_bytes: disk.free,
            total_bytes: disk.total,
            low_bytes: disk.low,
            observed: micros(observed),
            seconds_left,
            other_files: seconds_left.and(other_files),
            topics,
        })
    }
}

/// The size at which its retention ends the growth of a topic. `None`: the topic keeps all records.
fn final_size(limits: &TopicLimits, size: &TopicSize, bytes_per_second: f64) -> Option<u64> {
    let Retention { age, bytes: limit } = limits.retention;
    let by_size = limit.map(|limit| on_disk((limit / limits.partitions).saturating_mul(size.replicas.into()), size));
    let by_age = age.map(|age| (bytes_per_second * age.as_secs_f64()) as u64);
    by_size.into_iter().chain(by_age).min().map(|limit| limit.saturating_add(size.state_bytes))
}

/// A topic that grows.
struct GrowingTopic {
    /// Bytes per day.
    rate: f64,
    /// Days until the topic reaches its limit.
    days: f64,
}

impl GrowingTopic {
    fn new(topic: &TopicGrowth) -> Self {
        let rate = topic.bytes_per_day as f64;
        let days = topic.limit.map_or(f64::INFINITY, |limit| limit.saturating_sub(topic.bytes) as f64 / rate);
        GrowingTopic { rate, days }
    }
}

/// Days until the topics have grown by `room` bytes, each up to its limit.
fn days_left(topics: &[TopicGrowth], room: u64) -> Option<f64> {
    let mut growing: Vec<_> = topics.iter().filter(|topic| topic.bytes_per_day > 0).map(GrowingTopic::new).collect();
    growing.sort_by(|one, other| one.days.total_cmp(&other.days));

    let mut room = room as f64;
    let mut total_rate: f64 = growing.iter().map(|topic| topic.rate).sum();
    for GrowingTopic { rate, days } in growing {
        if room / total_rate <= days {
            return Some(room / total_rate).filter(|days| *days <= MAX_DAYS);
        }
        room -= rate * days;
        total_rate -= rate;
    }
    (room <= 0.0).then_some(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::wal::Space;

    #[test]
    fn topics_fill_the_disk_only_up_to_their_limits() {
        let topic = |bytes_per_day, limit| TopicGrowth { topic: String::new(), bytes: 100, bytes_per_day, limit };
        assert_eq!(days_left(&[topic(10, None), topic(-50, None), topic(40, None)], 1000), Some(20.0));
        assert_eq!(days_left(&[topic(10, None), topic(40, Some(500))], 1000), Some(60.0));
        assert_eq!(days_left(&[topic(10, Some(5000)), topic(40, Some(9000))], 1000), Some(20.0));
        assert_eq!(days_left(&[topic(10, Some(300)), topic(40, Some(50))], 1000), None);
        assert_eq!(days_left(&[], 1000), None);
        assert_eq!(days_left(&[], 0), Some(0.0));
    }

    #[test]
    fn growth_is_measured_over_the_last_half_hour_at_least() {
        let sizes =
            |log_bytes| Sizes::from([("clicks".into(), TopicSize { replicas: 1, log_bytes, ..TopicSize::default() })]);
        let mut growth = Growth::default();
        for minute in 0..=89 {
            growth.sample(Duration::from_mins(minute), 0, || sizes(minute));
        }
        let kept: Vec<_> = growth.long.iter().map(|sample| sample.sizes["clicks"].log_bytes).collect();
        assert_eq!(kept, [30, 60]);
    }

    #[test]
    fn short_measurement_forecasts_only_a_disk_that_is_full_soon() {
        let mut growth = Growth::default();
        growth.sample(Duration::ZERO, 0, Sizes::new);
        let sizes = Sizes::from([("clicks".into(), TopicSize { replicas: 1, log_bytes: 60, ..TopicSize::default() })]);
        let has_forecast = |seconds, free| {
            let disk = DiskSpace { space: Space::Plenty, free, total: free, low: 0, resume: 0 };
            let forecast = growth.forecast(Duration::from_secs(seconds), &sizes, &disk, |_| None);
            forecast.expect("there is a sample").seconds_left.is_some()
        };

        assert!(!has_forecast(7, 500_000));
        assert!(has_forecast(7, 600));
        assert!(has_forecast(60, 500_000));
    }

    #[test]
    fn free_space_that_other_files_take_shortens_the_forecast() {
        let mut growth = Growth::default();
        for minute in 0..=50 {
            growth.sample(Duration::from_mins(minute), 1300, Sizes::new);
        }
        let seconds_left = |free| {
            let disk = DiskSpace { space: Space::Plenty, free, total: 2000, low: 200, resume: 250 };
            let forecast = growth.forecast(Duration::from_secs(50 * 60 + 20), &Sizes::new(), &disk, |_| None);
            forecast.expect("there are samples").seconds_left
        };

        assert_eq!([1400, 1300, 1280].map(seconds_left), [None; 3]);
        assert_eq!(seconds_left(420), Some(20), "880 bytes in 80 s, and room for 220");
    }
}

//! Counts the delivery slots that are taken on each day, and finds a day with a free one.
use crate::settings::Settings;
use corduroy::Timestamp;
use corduroy_shop_proto::delivery::{self as pb, event::Event};

const MICROS_A_DAY: u64 = 24 * 60 * 60 * 1_000_000;
/// Days that are older than this, counted from the time of an event, are dropped.
const KEPT_DAYS: i64 = 60;

/// The UTC day of a time, in days since 1970-01-01.
fn day_of(time: Timestamp) -> i64 {
    i64::try_from(time.0 / MICROS_A_DAY).unwrap_or(i64::MAX)
}

/// The days on which a new delivery is possible, and the slots that are taken.
pub(crate) struct Calendar<'a> {
    settings: &'a Settings,
    /// The first possible day.
    first: i64,
    taken: &'a [pb::Day],
}

impl<'a> Calendar<'a> {
    pub(crate) fn new(settings: &'a Settings, now: Timestamp, partition: &'a pb::Partition) -> Self {
        let first = day_of(now).saturating_add(settings.delivery_lead_days);
        Calendar { settings, first, taken: &partition.days }
    }

    /// The first possible day.
    pub(crate) fn first_day(&self) -> i64 {
        self.first
    }

    /// The last possible day.
    pub(crate) fn last_day(&self) -> i64 {
        self.first.saturating_add(self.settings.delivery_horizon_days).saturating_sub(1)
    }

    /// The earliest possible day with a free slot.
    pub(crate) fn first_free(&self) -> Option<i64> {
        self.earliest().filter(|day| *day <= self.last_day())
    }

    /// A day for a delivery that cannot be refused: the earliest one with a free slot, even beyond the horizon. If the
    /// capacity is 0, it is the first possible day. Needed for orders that were checked out before a capacity was set.
    pub(crate) fn guaranteed_day(&self) -> i64 {
        self.earliest().unwrap_or(self.first)
    }

    /// The earliest day with a free slot, without a horizon. `None`: the capacity is 0.
    fn earliest(&self) -> Option<i64> {
        let Some(capacity) = self.settings.delivery_capacity else { return Some(self.first) };
        if capacity <= 0 {
            return None;
        }

        // Days without an entry are free, so one of the first `taken.len() + 1` days is free.
        let tries = i64::try_from(self.taken.len()).unwrap_or(i64::MAX);
        (0..=tries).map(|day| self.first.saturating_add(day)).find(|day| self.taken_on(*day) < capacity)
    }

    fn taken_on(&self, day: i64) -> i64 {
        let place = self.taken.binary_search_by_key(&day, |taken| taken.day);
        place.ok().and_then(|place| self.taken.get(place)).map_or(0, |taken| taken.taken)
    }
}

/// Updates the number of taken slots after an event.
pub(crate) fn count(partition: &mut pb::Partition, event: &Event, time: Timestamp) {
    let (slot, change) = match event {
        Event::Held(slot) | Event::Scheduled(slot) => (slot, 1),
        Event::Voided(slot) => (slot, -1),
        Event::Refused(_) | Event::Delivered(_) => return,
    };

    let oldest = day_of(time).saturating_sub(KEPT_DAYS);
    let days = &mut partition.days;
    days.retain(|day| day.day >= oldest);

    if !slot.counted {
        return;
    }
    match days.binary_search_by_key(&slot.day, |day| day.day) {
        Ok(place) => {
            if let Some(day) = days.get_mut(place) {
                day.taken = day.taken.saturating_add(change);
            }
        }
        Err(place) => days.insert(place, pb::Day { day: slot.day, taken: change }),
    }
    days.retain(|day| day.taken > 0);
}

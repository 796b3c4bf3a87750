//! Calendar periods: days, weeks and months in a time zone.

use std::sync::Arc;

use arc_swap::ArcSwap;
use jiff::{Timestamp, ToSpan, ZonedDateTime, tz::TimeZone};
use limits::{PolicyId, Rule, Timeframe};

const MINUTE_S: i64 = 60;
const HOUR_S: i64 = 3_600;
/// Marks the counter kind of a calendar period. No window is long enough to have this bit.
const KIND_CALENDAR: u32 = 1 << 31;
/// The low bits of a counter kind, which hold a hash of the time zone. The length is above them.
const KIND_ZONE_BITS: u32 = 28;

/// The length of a calendar period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Length {
    /// A day, from midnight.
    Day,
    /// A week, from Monday (ISO 8601).
    Week,
    /// A calendar month.
    Month,
}

/// A limit for each calendar period.
#[derive(Debug)]
pub(super) struct Calendar {
    /// The limit, for any period.
    rule: Rule,
    length: Length,
    zone: TimeZone,
    /// The last computed period, which is usually the current one.
    cached: ArcSwap<Period>,
}

/// A calendar period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    /// The start, in microseconds since the Unix epoch.
    pub(super) begins_us: u64,
    /// The start of the next period, in microseconds since the Unix epoch.
    pub(super) ends_us: u64,
    pub(super) rule: Rule,
}

impl Calendar {
    /// Returns `None` if the limit is 0 or too large.
    pub(super) fn new(
        limit: u32,
        length: Length,
        zone: TimeZone,
        policy: PolicyId,
    ) -> Option<Self> {
        // An empty period, so that the first use computes the real one.
        let timeframe = Timeframe::Period(limits::Period {
            number: 1,
            ends_at_minute: 0,
        });
        let rule = Rule::new(limit, timeframe, policy)?;
        let empty = Period {
            begins_us: 0,
            ends_us: 0,
            rule,
        };
        Some(Self {
            rule,
            length,
            zone,
            cached: ArcSwap::from(Arc::new(empty)),
        })
    }

    pub(super) fn limit(&self) -> u32 {
        self.rule.limit()
    }

    /// Returns the counter kind, which keeps these counters apart from counters for windows, other
    /// period lengths and other time zones.
    pub(super) fn kind(&self) -> u32 {
        let zone_name = self.zone.iana_name().unwrap_or_default();
        // A simple hash is enough, because few time zones are used together.
        let zone_hash = zone_name.bytes().fold(0_u32, |hash, byte| {
            hash.wrapping_mul(31).wrapping_add(byte.into())
        });
        let zone_bits = zone_hash >> (u32::BITS - KIND_ZONE_BITS);
        let length_bits = self.order() << KIND_ZONE_BITS;
        KIND_CALENDAR | length_bits | zone_bits
    }

    /// Describes the periods, as `month (UTC)`. Equal texts mean equal counters.
    pub(super) fn describe(&self) -> String {
        let length = match self.length {
            Length::Day => "day",
            Length::Week => "week",
            Length::Month => "month",
        };
        format!("{length} ({})", self.zone.iana_name().unwrap_or_default())
    }

    /// Returns a sort key that is larger for longer periods.
    pub(super) fn order(&self) -> u32 {
        match self.length {
            Length::Day => 1,
            Length::Week => 2,
            Length::Month => 3,
        }
    }

    /// Returns the period that contains this time.
    pub(super) fn at(&self, now_us: u64) -> Period {
        let cached = **self.cached.load();
        if (cached.begins_us..cached.ends_us).contains(&now_us) {
            return cached;
        }

        // Outside the range of the calendar, keep the last period.
        let period = self.compute_period(now_us).unwrap_or(cached);
        self.cached.store(Arc::new(period));
        period
    }

    fn compute_period(&self, now_us: u64) -> Option<Period> {
        let now = Timestamp::from_microsecond(now_us.try_into().ok()?)
            .ok()?
            .to_zoned_datetime(self.zone.clone());
        let today = now.start_of_day().ok()?;
        let (begins, length) = match self.length {
            Length::Day => (today, 1.day()),
            Length::Week => {
                let days = i64::from(today.weekday().to_monday_zero_offset()).days();
                (today.checked_sub(days).ok()?, 1.week())
            }
            Length::Month => (today.first_of_month().ok()?, 1.month()),
        };
        let ends = begins.checked_add(length).ok()?;

        // In some time zones a day starts after midnight, when clocks go forward.
        let begins = begins.start_of_day().ok()?;
        let ends = ends.start_of_day().ok()?;

        // Periods are longer than an hour, so each has a unique number.
        let number = u32::try_from(begins.timestamp().as_second().div_euclid(HOUR_S)).ok()?;
        let ends_at_minute =
            u32::try_from(ends.timestamp().as_second().div_euclid(MINUTE_S)).ok()?;
        Some(Period {
            begins_us: unix_us(&begins)?,
            ends_us: unix_us(&ends)?,
            rule: self.rule.for_period(limits::Period {
                number,
                ends_at_minute,
            }),
        })
    }
}

fn unix_us(time: &ZonedDateTime) -> Option<u64> {
    u64::try_from(time.timestamp().as_microsecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn us(text: &str) -> u64 {
        u64::try_from(text.parse::<Timestamp>().unwrap().as_microsecond()).unwrap()
    }

    fn period(length: Length, zone: &str, at: &str) -> (String, String) {
        let calendar =
            Calendar::new(5, length, TimeZone::get(zone).unwrap(), PolicyId::default()).unwrap();
        let period = calendar.at(us(at));
        assert_eq!(calendar.at(period.begins_us), period);
        assert_eq!(calendar.at(period.ends_us - 1), period);

        let next = calendar.at(period.ends_us);
        assert_eq!(next.begins_us, period.ends_us);
        assert!(next.rule.period().unwrap().number > period.rule.period().unwrap().number);
        assert_eq!(
            period.rule.period().unwrap().ends_at().as_micros(),
            period.ends_us
        );

        let text = |us: u64| {
            Timestamp::from_microsecond(us.try_into().unwrap())
                .unwrap()
                .to_string()
        };
        (text(period.begins_us), text(period.ends_us))
    }

    #[test]
    fn periods_are_those_of_the_calendar_in_the_zone() {
        let is = |length, zone, at, begins: &str, ends: &str| {
            assert_eq!(
                period(length, zone, at),
                (begins.to_owned(), ends.to_owned()),
                "{zone} {at}"
            );
        };
        is(
            Length::Day,
            "UTC",
            "2026-11-28T20:00:00Z",
            "2026-11-28T00:00:00Z",
            "2026-11-29T00:00:00Z",
        );

        // The day on which clocks go back has 25 hours.
        is(
            Length::Day,
            "Europe/Berlin",
            "2026-10-25T12:00:00Z",
            "2026-10-24T22:00:00Z",
            "2026-10-25T23:00:00Z",
        );
        is(
            Length::Month,
            "Asia/Kolkata",
            "2026-02-28T20:00:00Z",
            "2026-02-28T18:30:00Z",
            "2026-03-31T18:30:00Z",
        );
        is(
            Length::Month,
            "UTC",
            "2026-12-31T23:59:59Z",
            "2026-12-01T00:00:00Z",
            "2027-01-01T00:00:00Z",
        );
        is(
            Length::Week,
            "UTC",
            "2026-11-29T20:00:00Z",
            "2026-11-23T00:00:00Z",
            "2026-11-30T00:00:00Z",
        );

        // This day has no midnight: clocks go from 24:00 to 01:00.
        is(
            Length::Day,
            "America/Asuncion",
            "2023-10-01T12:00:00Z",
            "2023-10-01T04:00:00Z",
            "2023-10-02T03:00:00Z",
        );
    }
}

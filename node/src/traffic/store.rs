//! The traffic summaries on the disk, in three series: minutes, hours and days. When an hour or a
//! day has ended, it is *closed*: its summary is added up from the next shorter series.
//!
//! A fourth series has only the bill of each day. It has its own archive without a quota, so it is
//! never deleted for room.
//!
//! While the disk is full, summaries wait in memory, and are read from there. A mark on the disk
//! makes the bill incomplete if the process ends meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use journal::{Archive, Files, Series, SystemFiles};
use parking_lot::{Mutex, MutexGuard};
use traffic::{Counts, Parts, Selection, Summary};

pub(crate) const MINUTE_S: u64 = 60;
pub(crate) const HOUR_S: u64 = 60 * MINUTE_S;
pub(super) const DAY_S: u64 = 24 * HOUR_S;
/// How many days are kept.
pub(super) const DAYS_MAX: u64 = 400;
/// The parts of a daily summary. It omits client addresses, which are personal data and are only
/// retained in minute and hour summaries.
pub(super) const DAY_PARTS: Parts = Parts {
    sampled: false,
    ..Parts::ALL
};
/// The name of the folders with summaries that have only totals and a bill.
pub(super) const BILLS_FOLDER: &str = "bills";
/// How far out of order a summary may be, after the clock was set back a little.
const OUT_OF_ORDER_MAX_S: u64 = 2 * MINUTE_S;
/// The maximum size of the summaries that wait for the disk. Further minutes are lost.
const UNSTORED_BYTES_MAX: usize = 64 << 20;

/// The lengths of summaries, in the order of [`SERIES`]. If there is no room, the oldest minutes
/// are deleted first, then the oldest hours, but none that the next series has not added up yet.
const LENGTHS_S: [u64; 4] = [MINUTE_S, HOUR_S, DAY_S, DAY_S];
const SERIES: [Series; 4] = [
    Series {
        name: "minutes",
        retention: Duration::from_secs(7 * DAY_S),
        retention_min: Duration::from_secs(2 * HOUR_S),
        lateness_max: Duration::from_secs(OUT_OF_ORDER_MAX_S),
    },
    Series {
        name: "hours",
        retention: Duration::from_secs(60 * DAY_S),
        retention_min: Duration::from_secs(2 * DAY_S),
        lateness_max: Duration::from_secs(OUT_OF_ORDER_MAX_S),
    },
    Series {
        name: "days",
        retention: Duration::from_secs(DAYS_MAX * DAY_S),
        retention_min: Duration::from_secs(2 * DAY_S),
        lateness_max: Duration::from_secs(OUT_OF_ORDER_MAX_S),
    },
    Series {
        name: BILLS_FOLDER,
        retention: Duration::from_secs(DAYS_MAX * DAY_S),
        retention_min: Duration::from_secs(DAYS_MAX * DAY_S),
        lateness_max: Duration::from_secs(OUT_OF_ORDER_MAX_S),
    },
];

// Indexes into `SERIES`.
const MINUTES: usize = 0;
const HOURS: usize = 1;
const DAYS: usize = 2;
const BILLS: usize = 3;

/// How many hours are scanned for missing summaries after a start.
const OPEN_HOURS_MAX: u64 = 7 * 24;
/// How many days are scanned for missing summaries after a start.
const OPEN_DAYS_MAX: u64 = 60;

/// Returns the summary of a day for other nodes. If the counts come from a stored bill, it has only
/// that, because empty parts would say that no route had requests.
pub(super) fn summarize_day(counts: &Counts, times_s: Range<u64>) -> Summary {
    let has_requests = counts.totals().stats.tally.requests > 0;
    let parts = if has_requests && counts.routes().next().is_none() {
        Parts::BILL
    } else {
        DAY_PARTS
    };
    counts.summary(Timestamp::range_from_secs(times_s), parts)
}

/// Returns the stand-in for summaries that can't be read. It makes each sum's bill incomplete.
pub(super) fn summarize_loss(times_s: Range<u64>) -> Summary {
    let period = Timestamp::range_from_secs(times_s);
    Counts::default()
        .summary(period, Parts::BILL)
        .with_lost_bill()
}

fn overlap(left: &Range<u64>, right: &Range<u64>) -> Option<Range<u64>> {
    Some(left.start.max(right.start)..left.end.min(right.end)).filter(|both| !both.is_empty())
}

/// A summary that is not on the disk yet.
#[derive(Clone)]
struct Unstored {
    series: usize,
    time_s: u64,
    record: Arc<[u8]>,
    /// True for a minute with requests. Hours and days can be added up again.
    is_irreplaceable: bool,
}

/// The summaries on disk. Empty if there is no disk quota, or if the disk failed at startup.
#[derive(Default)]
pub(super) struct Store {
    /// True if there is a disk quota. Then a missing archive is unreadable.
    has_quota: bool,
    /// The minutes, hours and days.
    archive: Option<Mutex<Archive>>,
    bills: Option<Mutex<Archive>>,
    /// The oldest first. Locked before an archive, so that a reader finds each summary once.
    unstored: Mutex<Vec<Unstored>>,
    unstored_bytes_max: usize,
    /// The cached result of [`Store::days`]. Storing another day invalidates it.
    days: Mutex<Option<Vec<(u64, u64)>>>,
}

fn open_archive(
    files: Arc<dyn Files>,
    folder: &Path,
    series: &[Series],
    bytes_max: u64,
) -> Option<Mutex<Archive>> {
    let opened = Archive::open(files, folder, series, bytes_max);
    let archive = opened.inspect_err(|error| {
        tracing::warn!(
            %error,
            "can't read the stored traffic statistics; new ones are not stored"
        );
    });
    archive.ok().map(Mutex::new)
}

fn warn_unreadable(error: &impl std::fmt::Display) {
    tracing::warn!(%error, "some stored traffic statistics can't be read");
}

impl Store {
    pub(super) fn open(folder: &Path, bytes_max: u64) -> Self {
        Self::open_in(Arc::new(SystemFiles), folder, bytes_max)
    }

    fn open_in(files: Arc<dyn Files>, folder: &Path, bytes_max: u64) -> Self {
        if bytes_max == 0 {
            return Self::default();
        }
        let (limited, bills) = SERIES.split_at(BILLS);
        Self {
            has_quota: true,
            archive: open_archive(files.clone(), folder, limited, bytes_max),
            bills: open_archive(files, folder, bills, u64::MAX),
            unstored: Mutex::default(),
            unstored_bytes_max: UNSTORED_BYTES_MAX,
            days: Mutex::default(),
        }
    }

    /// Locks the archive of a series, and also returns the index of the series in that archive.
    /// Returns `None` if nothing is stored.
    fn lock_series(&self, series: usize) -> Option<(MutexGuard<'_, Archive>, usize)> {
        match series {
            BILLS => Some((self.bills.as_ref()?.lock(), 0)),
            _ => Some((self.archive.as_ref()?.lock(), series)),
        }
    }

    fn archives(&self) -> impl Iterator<Item = &Mutex<Archive>> {
        self.archive.iter().chain(&self.bills)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.archives().map(|archive| archive.lock().bytes()).sum()
    }

    /// Sets the disk quota of the minutes, hours and days.
    pub(super) fn set_bytes_max(&self, bytes_max: u64) {
        let result = self
            .archive
            .as_ref()
            .map(|archive| archive.lock().set_bytes_max(bytes_max));
        if let Some(Err(error)) = result {
            tracing::warn!(%error, "can't delete old traffic statistics");
        }
    }

    /// Returns each completed day as days since the Unix epoch, with its request count.
    pub(super) fn days(&self) -> Vec<(u64, u64)> {
        let mut days = self.days.lock();
        days.get_or_insert_with(|| self.read_days()).clone()
    }

    fn read_days(&self) -> Vec<(u64, u64)> {
        let mut days = BTreeMap::new();
        let selection = Selection::from(Parts::default());
        for series in [DAYS, BILLS] {
            self.read_series(series, 0..u64::MAX, selection, &mut |time_s, summary| {
                days.insert(time_s / DAY_S, summary.requests());
            });
        }
        days.into_iter().collect()
    }

    /// Returns the days whose bills lack requests at this time, in days since the Unix epoch.
    pub(super) fn incomplete_days(&self, now_s: u64) -> BTreeSet<u64> {
        let mut days = BTreeSet::new();
        let times_s = (now_s / DAY_S).saturating_sub(DAYS_MAX) * DAY_S..now_s;
        let series = [BILLS, DAYS, HOURS, MINUTES].into_iter();
        let lost = self.cover(series, times_s, Parts::default().into(), &mut |summary| {
            if summary.has_gap {
                days.insert(summary.from_s / DAY_S);
            }
        });
        for lost_s in lost {
            days.extend(lost_s.start / DAY_S..lost_s.end.div_ceil(DAY_S));
        }
        days
    }

    /// Stores the summary of a minute.
    pub(super) fn add_minute(&self, minute: &Summary) {
        self.append(MINUTES, minute.from_s, minute);
    }

    /// True if a minute that begins at this time is stored.
    pub(super) fn has_minute(&self, from_s: u64) -> bool {
        self.has_summary(MINUTES, from_s..from_s.saturating_add(1))
    }

    /// Deletes the summaries that are too old at this time.
    pub(super) fn remove_expired(&self, now_s: u64) {
        let now = Timestamp::from_secs(now_s);
        for archive in self.archives() {
            let result = archive.lock().remove_expired(now);
            if let Err(error) = result {
                tracing::warn!(%error, "can't delete old traffic statistics");
            }
        }
        *self.days.lock() = None;
    }

    /// Stores a summary after those that wait for the disk, or lets it wait too.
    fn append(&self, series: usize, time_s: u64, summary: &Summary) {
        let new = Unstored {
            series,
            time_s,
            record: summary.encode_with_pages().into(),
            is_irreplaceable: series == MINUTES && summary.requests() > 0,
        };
        let is_irreplaceable = new.is_irreplaceable;
        let mut unstored = self.unstored.lock();
        unstored.push(new);

        // Each series keeps its order.
        let mut has_failed = [false; SERIES.len()];
        unstored.retain(|waiting| {
            let must_wait = has_failed[waiting.series] || !self.write(waiting);
            has_failed[waiting.series] = must_wait;
            must_wait
        });

        let bytes: usize = unstored.iter().map(|waiting| waiting.record.len()).sum();
        if is_irreplaceable
            && has_failed[MINUTES]
            && bytes > self.unstored_bytes_max
            && let Some(newest) = unstored.last_mut()
        {
            let mut loss = summarize_loss(summary.from_s..summary.to_s);
            loss.has_gap = true;
            newest.record = loss.encode().into();
        }

        if unstored.iter().any(|waiting| waiting.is_irreplaceable)
            && let Some((mut archive, index)) = self.lock_series(MINUTES)
            && let Err(error) = archive.mark_loss(index)
        {
            tracing::warn!(%error, "can't record that traffic statistics are missing");
        }
    }

    /// Writes a summary to the disk. Returns `false` if it must be tried again.
    fn write(&self, summary: &Unstored) -> bool {
        let Some((mut archive, index)) = self.lock_series(summary.series) else {
            return true;
        };
        let time = Timestamp::from_secs(summary.time_s);
        let Err(error) = archive.append(index, time, &summary.record) else {
            return true;
        };
        tracing::warn!(
            %error,
            series = SERIES[summary.series].name,
            "can't store the traffic statistics"
        );
        // A minute of that size exceeds `UNSTORED_BYTES_MAX`, and so becomes a stand-in.
        !summary.is_irreplaceable && matches!(error, journal::Error::TooLarge { .. })
    }

    /// Stores the summaries of hours and days that have ended and have none yet.
    pub(super) fn close_hours(&self, now_s: u64) {
        self.close_ended(HOURS, OPEN_HOURS_MAX, now_s);
        self.close_ended(DAYS, OPEN_DAYS_MAX, now_s);
        // This includes all days that an earlier release has stored.
        self.close_ended(BILLS, DAYS_MAX, now_s);
    }

    /// Closes up to `periods_max` periods that follow the newest summary of a series, in order.
    fn close_ended(&self, series: usize, periods_max: u64, now_s: u64) {
        let length_s = LENGTHS_S[series];
        // The end of the last complete period.
        let end_s = now_s / length_s * length_s;
        // Walk back from the last complete period, until one has a summary.
        let open_periods: Vec<Range<u64>> = (1..=periods_max)
            .map_while(|periods_back| end_s.checked_sub(periods_back * length_s))
            .map(|from_s| from_s..from_s + length_s)
            .take_while(|period| !self.has_summary(series, period.clone()))
            .collect();
        for period in open_periods.into_iter().rev() {
            self.close(series, period);
        }
    }

    /// Adds up the summaries that the previous series have for an hour or a day.
    fn close(&self, series: usize, times_s: Range<u64>) {
        let parts = match series {
            DAYS => DAY_PARTS,
            BILLS => Parts::BILL,
            _ => Parts::ALL,
        };
        let mut counts = Counts::default();
        let mut from_s = None::<u64>;
        let previous = (0..series).rev();
        self.cover(previous, times_s.clone(), parts.into(), &mut |summary| {
            from_s = Some(from_s.unwrap_or(u64::MAX).min(summary.from_s));
            counts.add(summary);
        });

        let Some(from_s) = from_s else { return };
        let period = Timestamp::range_from_secs(from_s..times_s.end);
        let mut summary = counts.summary(period, parts);
        // Unlike the flag of the bill, this one can be read without unpacking the bill.
        summary.has_gap = summary.has_incomplete_bill();
        self.append(series, times_s.start, &summary);
        if series == DAYS {
            *self.days.lock() = None;
        }
    }

    /// Also true if the series can't be opened, so that no period gets a second summary.
    fn has_summary(&self, series: usize, times_s: Range<u64>) -> bool {
        let mut has_record = false;
        let lost = self.read_records(series, times_s, &mut |_, _| has_record = true);
        has_record || lost.is_none()
    }

    /// Calls `each` with the time and the bytes of each record. Returns the times that unreadable
    /// records can have, or `None` if the series can't be opened.
    fn read_records(
        &self,
        series: usize,
        times_s: Range<u64>,
        each: &mut dyn FnMut(u64, &[u8]),
    ) -> Option<Vec<Range<u64>>> {
        let unstored = self.unstored.lock();
        let Some((archive, index)) = self.lock_series(series) else {
            return (!self.has_quota).then(Vec::new);
        };
        let in_memory: Vec<Unstored> = unstored
            .iter()
            .filter(|waiting| waiting.series == series && times_s.contains(&waiting.time_s))
            .cloned()
            .collect();
        let selected = archive.select(index, Timestamp::range_from_secs(times_s));
        // The archive is not locked while its files are read.
        drop(archive);
        drop(unstored);

        let selected = selected.inspect_err(warn_unreadable).ok()?;
        let mut lost = Vec::new();
        for unreadable in selected.read(|time, record| each(time.as_secs(), record)) {
            warn_unreadable(&unreadable.error);
            lost.push(unreadable.times_s);
        }
        for waiting in in_memory {
            each(waiting.time_s, &waiting.record);
        }
        Some(lost)
    }

    /// Calls `each` with the time and the summary of each record. Returns the periods whose
    /// summaries may be unreadable.
    fn read_series(
        &self,
        series: usize,
        times_s: Range<u64>,
        selection: Selection<'_>,
        each: &mut dyn FnMut(u64, &Summary),
    ) -> Vec<Range<u64>> {
        let mut lost = Vec::new();
        let mut decode = |time_s: u64, record: &[u8]| match Summary::decode(record, selection) {
            Ok(summary) => each(time_s, &summary),
            Err(error) => {
                warn_unreadable(&error);
                lost.push(time_s..time_s + 1);
            }
        };
        match self.read_records(series, times_s.clone(), &mut decode) {
            Some(unreadable) => lost.extend(unreadable),
            None => lost.push(times_s.clone()),
        }

        let lost = lost.iter().filter_map(|lost| overlap(lost, &times_s));
        if series == MINUTES {
            return lost.collect();
        }
        // The record of an hour or a day has the time of its start, and is written after its end.
        let length_s = LENGTHS_S[series];
        let closed_s = Timestamp::now().as_secs() / length_s * length_s;
        let round_up = |time_s: u64| time_s.min(closed_s).next_multiple_of(length_s);
        lost.map(|lost| round_up(lost.start)..round_up(lost.end))
            .collect()
    }

    /// Calls `each` with non-overlapping summaries that cover `times_s`, preferring the longest
    /// ones up to `length_max_s`. The first minute is included in full.
    pub(super) fn read<'a>(
        &self,
        length_max_s: u64,
        times_s: Range<u64>,
        selection: impl Into<Selection<'a>>,
        each: &mut dyn FnMut(&Summary),
    ) {
        let selection: Selection<'_> = selection.into();
        let parts = selection.parts;
        // Daily summaries have no samples.
        let length_max_s = if parts.sampled {
            length_max_s.min(HOUR_S)
        } else {
            length_max_s
        };

        // Cover the range with days, then the remaining gaps with hours, and the rest with minutes.
        // A bill stands in for a day that was deleted for room.
        let first_minute_s = times_s.start / MINUTE_S * MINUTE_S;
        let full_range = first_minute_s..times_s.end;
        // A deleted day is added up again from the hours that are left, so its bill knows better.
        let order = if parts == Parts::BILL {
            [BILLS, DAYS, HOURS, MINUTES]
        } else {
            [DAYS, BILLS, HOURS, MINUTES]
        };
        let series = order.into_iter().filter(|series| {
            LENGTHS_S[*series] <= length_max_s && (*series != BILLS || parts.bill)
        });
        self.cover(series, full_range, selection, each);
    }

    /// Covers `times_s` with the summaries of these series, each filling the gaps of those before.
    /// Returns the unreadable times that no series covers. A bill gets a
    /// [stand-in](summarize_loss) for each.
    fn cover(
        &self,
        all_series: impl Iterator<Item = usize>,
        times_s: Range<u64>,
        selection: Selection<'_>,
        each: &mut dyn FnMut(&Summary),
    ) -> Vec<Range<u64>> {
        let mut gaps = vec![times_s];
        let mut lost = Vec::new();
        for series in all_series {
            for gap in std::mem::take(&mut gaps) {
                gaps.extend(self.fill_gap(series, gap, selection, each, &mut lost));
            }
        }

        let uncovered: Vec<Range<u64>> = gaps
            .iter()
            .flat_map(|gap| lost.iter().filter_map(move |lost| overlap(lost, gap)))
            .collect();
        if selection.parts.bill {
            for times_s in &uncovered {
                each(&summarize_loss(times_s.clone()));
            }
        }
        uncovered
    }

    /// Calls `each` with the summaries of a series that lie in `gap`. Returns the remaining gaps,
    /// and adds the unreadable periods to `lost`.
    fn fill_gap(
        &self,
        series: usize,
        gap: Range<u64>,
        selection: Selection<'_>,
        each: &mut dyn FnMut(&Summary),
        lost: &mut Vec<Range<u64>>,
    ) -> Vec<Range<u64>> {
        // An hour or a day must lie fully inside the gap. A minute only has to begin in it.
        let length_s = LENGTHS_S[series];
        let first_s = gap
            .start
            .checked_next_multiple_of(length_s)
            .unwrap_or(u64::MAX);
        let end_s = if series == MINUTES {
            gap.end
        } else {
            gap.end / length_s * length_s
        };

        let mut remaining = Vec::new();
        let mut covered_to_s = gap.start;
        if first_s < end_s {
            let mut seen_s = BTreeSet::new();
            let unreadable =
                self.read_series(series, first_s..end_s, selection, &mut |time_s, summary| {
                    // A period is closed again if its summary can't be read at that time.
                    if series != MINUTES && !seen_s.insert(time_s) {
                        return;
                    }
                    each(summary);
                    if covered_to_s < time_s {
                        remaining.push(covered_to_s..time_s);
                    }
                    covered_to_s = covered_to_s.max(time_s + length_s);
                });
            // A minute can have several parts, so a readable part covers no other.
            if series == MINUTES {
                remaining.extend_from_slice(&unreadable);
            }
            lost.extend(unreadable);
        }
        if covered_to_s < gap.end {
            remaining.push(covered_to_s..gap.end);
        }
        remaining
    }
}

#[cfg(test)]
mod tests {
    use journal::fuzzing::MemoryFiles;
    use traffic::Record;

    use super::*;

    const FIRST_S: u64 = 20_000 * DAY_S;

    fn store(folder: &Path) -> Store {
        Store::open(folder, 64 << 20)
    }

    /// Stores every tenth of these minutes, with one request each.
    fn add(store: &Store, minutes: Range<u64>) {
        for minute in minutes.step_by(10) {
            let from_s = FIRST_S + minute * MINUTE_S;
            let to_s = FIRST_S + (minute + 10) * MINUTE_S;
            let mut counts = Counts::default();
            let route = counts.route_id("orders");
            counts.count(&Record {
                route,
                ended_at: Timestamp::from_secs(from_s),
                ..Record::default()
            });
            counts.sampled.addresses.add("10.0.0.7", 1);
            store.add_minute(&counts.summary(Timestamp::range_from_secs(from_s..to_s), Parts::ALL));
            if to_s.is_multiple_of(HOUR_S) {
                store.close_hours(to_s);
            }
        }
    }

    /// The number of requests between two minutes, and of the summaries that were read.
    fn requests(store: &Store, minutes: Range<u64>) -> (u64, usize) {
        let mut counts = Counts::default();
        let mut summaries = 0;
        let times_s = FIRST_S + minutes.start * MINUTE_S..FIRST_S + minutes.end * MINUTE_S;
        store.read(DAY_S, times_s, Parts::default(), &mut |summary| {
            counts.add(summary);
            summaries += 1;
        });
        (counts.totals().stats.tally.requests, summaries)
    }

    #[test]
    fn each_minute_counts_once_and_long_times_need_few_summaries() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        let days = 3 * 24 * 60;
        add(&store, 0..days + 90);
        assert_eq!(requests(&store, 0..days), (days / 10, 3));

        // Two days, an hour, and half an hour on both sides.
        assert_eq!(
            requests(&store, 24 * 60 - 30..days + 90),
            (2 * 24 * 6 + 12, 3 + 2 + 1 + 3)
        );
        assert_eq!(requests(&store, 20..21), (1, 1));
        assert_eq!(requests(&store, days + 90..days + 100), (0, 0));

        store.read(DAY_S, u64::MAX - 9..u64::MAX, Parts::ALL, &mut |_| {
            panic!("this time has no numbers")
        });
        assert_eq!(store.days(), [(20_000, 144), (20_001, 144), (20_002, 144)]);

        // Only hours and minutes have addresses.
        let mut hours = Counts::default();
        let mut days = Counts::default();
        store.read(
            DAY_S,
            FIRST_S..FIRST_S + DAY_S,
            Parts::ALL,
            &mut |summary| hours.add(summary),
        );
        store.read_series(DAYS, 0..u64::MAX, Parts::ALL.into(), &mut |_, summary| {
            days.add(summary)
        });
        assert_eq!(
            hours.sampled.addresses.top(1),
            traffic::TopNames {
                rows: vec![("10.0.0.7", 144)],
                others: 0
            }
        );
        assert_eq!(
            days.sampled.addresses.top(1),
            traffic::TopNames {
                rows: vec![],
                others: 0
            }
        );
    }

    #[test]
    fn hours_that_ended_while_the_node_was_off_get_their_summaries_later() {
        let folder = tempfile::tempdir().unwrap();
        add(&store(folder.path()), 0..50);
        let store = store(folder.path());
        assert_eq!(requests(&store, 0..60), (5, 5));
        store.close_hours(FIRST_S + 5 * HOUR_S);
        assert_eq!(requests(&store, 0..60), (5, 1));
        // Nothing is added up twice.
        store.close_hours(FIRST_S + 5 * HOUR_S);
        assert_eq!(requests(&store, 0..5 * 60), (5, 1));
    }

    #[test]
    fn a_minute_in_two_parts_counts_as_a_whole() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        add(&store, 0..30);
        add(&store, 20..50);
        assert_eq!(requests(&store, 0..50), (6, 6));
    }

    /// Stores a minute with a request of `acme`, and closes the hours that have ended with it.
    fn add_billed(store: &Store, from_s: u64) {
        let mut counts = Counts::default();
        let record = Record {
            route: counts.route_id("orders"),
            consumer: counts.consumer_id("acme"),
            groups: counts.key_id("paid"),
            ..Record::default()
        };
        counts.count(&record);
        let to_s = from_s + MINUTE_S;
        store.add_minute(&counts.summary(Timestamp::range_from_secs(from_s..to_s), Parts::ALL));
        if to_s.is_multiple_of(HOUR_S) {
            store.close_hours(to_s);
        }
    }

    /// Returns the groups and the admitted requests of each row of the bill.
    fn bill(store: &Store, days: u64) -> Vec<String> {
        let mut counts = Counts::default();
        let times_s = FIRST_S..FIRST_S + days * DAY_S;
        store.read(DAY_S, times_s, Parts::BILL, &mut |summary| {
            counts.add(summary);
        });
        let rows = counts.bill.rows().into_iter();
        rows.map(|row| format!("{} {}", row.groups, row.counts.admitted))
            .collect()
    }

    #[test]
    fn a_store_without_room_keeps_every_request_of_the_bill() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), 1);
        for day in 0..8 {
            for minute in [0, 1, 59, 24 * 60 - 1] {
                let from_s = FIRST_S + day * DAY_S + minute * MINUTE_S;
                add_billed(&store, from_s);
            }
        }
        assert_eq!(requests(&store, 0..24 * 60), (0, 0), "the day is deleted");
        assert_eq!(bill(&store, 8), ["paid 32"]);
        assert_eq!(store.days().len(), 8);
    }

    #[test]
    fn the_days_of_an_earlier_release_get_bills() {
        let folder = tempfile::tempdir().unwrap();
        let old_parts = Parts {
            bill: false,
            ..DAY_PARTS
        };
        let mut counts = Counts::default();
        let consumer = counts.consumer_id("acme");
        counts.count(&Record {
            consumer,
            ..Record::default()
        });
        let period = Timestamp::range_from_secs(FIRST_S..FIRST_S + DAY_S);
        store(folder.path()).append(DAYS, FIRST_S, &counts.summary(period, old_parts));

        let upgraded = store(folder.path());
        add_billed(&upgraded, FIRST_S + 390 * DAY_S - MINUTE_S);
        drop(upgraded);
        std::fs::remove_dir_all(folder.path().join(SERIES[DAYS].name)).unwrap();
        assert_eq!(bill(&store(folder.path()), 390), ["(unknown) 1", "paid 1"]);
    }

    fn is_incomplete(store: &Store, times_s: Range<u64>) -> bool {
        let mut counts = Counts::default();
        store.read(DAY_S, times_s, Parts::BILL, &mut |summary| {
            counts.add(summary)
        });
        counts.bill.is_incomplete
    }

    /// Changes the only file of the minutes.
    fn damage(folder: &Path, change: fn(&mut [u8])) {
        let mut files = std::fs::read_dir(folder.join(SERIES[MINUTES].name)).unwrap();
        let path = files.next().unwrap().unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        change(&mut bytes);
        std::fs::write(path, bytes).unwrap();
    }

    /// Stores three minutes, the last one in two parts, and damages their file.
    fn check_damaged_minutes(change: fn(&mut [u8])) {
        let folder = tempfile::tempdir().unwrap();
        let restart = || store(folder.path());
        for offset_s in [0, 60, 120, 150] {
            add_billed(&restart(), FIRST_S + offset_s);
        }
        let day = FIRST_S..FIRST_S + DAY_S;
        assert!(!is_incomplete(&restart(), day.clone()));

        damage(folder.path(), change);
        assert_eq!(bill(&restart(), 1), ["paid 3"]);
        add_billed(&restart(), FIRST_S + 180);
        assert!(is_incomplete(&restart(), FIRST_S..FIRST_S + 240));

        add_billed(&restart(), day.end - MINUTE_S);
        assert!(is_incomplete(&restart(), day.clone()));
        assert!(restart().incomplete_days(day.end).contains(&20_000));
        assert!(!is_incomplete(
            &restart(),
            day.end + HOUR_S..day.end + DAY_S
        ));
    }

    #[test]
    fn a_damaged_minute_makes_the_bill_incomplete_also_after_it_was_added_up() {
        check_damaged_minutes(|bytes| bytes[40] ^= 1);
    }

    #[test]
    fn a_damaged_header_leaves_the_bill_complete() {
        let folder = tempfile::tempdir().unwrap();
        add_billed(&store(folder.path()), FIRST_S);
        damage(folder.path(), |bytes| bytes[6] ^= 1);
        let restarted = store(folder.path());
        assert_eq!(bill(&restarted, 1), ["paid 1"]);
        assert!(!is_incomplete(&restarted, FIRST_S..FIRST_S + DAY_S));
    }

    fn store_in(files: &Arc<MemoryFiles>) -> Store {
        Store::open_in(files.clone(), Path::new("/traffic"), 64 << 20)
    }

    /// Stores a minute, and then the last two minutes of that day on a disk with this much room.
    fn fill_disk(files: &MemoryFiles, store: &Store, room: usize) {
        add_billed(store, FIRST_S);
        files.set_room(Some(room));
        add_billed(store, FIRST_S + DAY_S - 2 * MINUTE_S);
        add_billed(store, FIRST_S + DAY_S - MINUTE_S);
        files.set_room(None);
    }

    #[test]
    fn minutes_that_wait_for_room_count_once_and_are_stored_later() {
        for room in [0, 20] {
            let files = Arc::new(MemoryFiles::default());
            let store = store_in(&files);
            fill_disk(&files, &store, room);
            assert_eq!(bill(&store, 2), ["paid 3"]);
            assert!(!is_incomplete(&store, FIRST_S..FIRST_S + 2 * DAY_S));

            add_billed(&store, FIRST_S + DAY_S);
            for store in [store, store_in(&files)] {
                assert_eq!(bill(&store, 2), ["paid 4"]);
                assert_eq!(requests(&store, 24 * 60 - 2..24 * 60), (2, 2));
                assert_eq!(store.days(), [(20_000, 3)]);
                assert!(store.incomplete_days(FIRST_S + 2 * DAY_S).is_empty());
            }
        }
    }

    #[test]
    fn minutes_that_still_wait_at_a_stop_make_only_their_time_incomplete() {
        let files = Arc::new(MemoryFiles::default());
        fill_disk(&files, &store_in(&files), 0);

        let restarted = store_in(&files);
        add_billed(&restarted, FIRST_S + DAY_S);
        assert_eq!(bill(&restarted, 1), ["paid 1"]);
        assert!(is_incomplete(&restarted, FIRST_S..FIRST_S + DAY_S));
        let later = FIRST_S + DAY_S + HOUR_S..FIRST_S + 2 * DAY_S;
        assert!(!is_incomplete(&restarted, later));
        assert!(!is_incomplete(&restarted, 0..FIRST_S - HOUR_S));
    }

    #[test]
    fn minutes_beyond_the_limit_of_memory_make_the_bill_incomplete() {
        let files = Arc::new(MemoryFiles::default());
        let store = Store {
            unstored_bytes_max: 1,
            ..store_in(&files)
        };
        fill_disk(&files, &store, 0);
        add_billed(&store, FIRST_S + DAY_S);
        for store in [store, store_in(&files)] {
            assert_eq!(bill(&store, 2), ["paid 2"]);
            assert!(is_incomplete(&store, FIRST_S..FIRST_S + DAY_S));
            let days = store.incomplete_days(FIRST_S + 2 * DAY_S);
            assert_eq!(days, BTreeSet::from([20_000]));
        }
    }

    #[test]
    fn a_damaged_length_makes_the_bill_incomplete() {
        // The header has 16 bytes.
        check_damaged_minutes(|bytes| bytes[18] ^= 1);
    }

    #[test]
    fn a_damaged_last_record_makes_the_bill_incomplete() {
        check_damaged_minutes(|bytes| *bytes.last_mut().unwrap() ^= 1);
    }

    #[test]
    fn a_day_that_was_deleted_and_closed_again_does_not_hide_its_bill() {
        let folder = tempfile::tempdir().unwrap();
        let last_minute_s = FIRST_S + DAY_S - MINUTE_S;
        add_billed(&store(folder.path()), FIRST_S);
        add_billed(&store(folder.path()), last_minute_s);
        for series in &SERIES[..BILLS] {
            std::fs::remove_dir_all(folder.path().join(series.name)).unwrap();
        }

        let store = store(folder.path());
        add_billed(&store, last_minute_s);
        assert_eq!(requests(&store, 0..24 * 60), (1, 1));
        assert_eq!(bill(&store, 1), ["paid 2"]);
    }

    #[test]
    fn an_hour_that_was_closed_twice_counts_once() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        add_billed(&store, FIRST_S + HOUR_S - MINUTE_S);
        store.close(HOURS, FIRST_S..FIRST_S + HOUR_S);
        assert_eq!(bill(&store, 1), ["paid 1"]);
    }

    #[test]
    fn an_unreadable_day_is_a_gap_unless_its_bill_covers_it() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        let day = FIRST_S..FIRST_S + DAY_S;
        let (mut archive, index) = store.lock_series(DAYS).unwrap();
        let time = Timestamp::from_secs(FIRST_S);
        archive.append(index, time, b"damaged").unwrap();
        drop(archive);
        assert!(is_incomplete(&store, day.clone()));

        let bill = Counts::default().summary(Timestamp::range_from_secs(day.clone()), Parts::BILL);
        store.append(BILLS, FIRST_S, &bill);
        assert!(!is_incomplete(&store, day));
    }
}

//! Copies of other nodes' daily summaries, one file per node and day
//! (docs/design/statistics.md#copies-of-days).
//!
//! Followers keep copies too, so that any surviving node has the history of the whole cluster. This
//! work grows with the cluster, so a larger cluster does it less often.
//!
//! Each file has a checksum. Copies arrive in any order and are replaced, which the append-only
//! files of a node's own summaries don't allow. There are copies of at most 1,024 nodes a day, and
//! none of days after tomorrow. They take at most half of `traffic_disk`. Beyond that, the oldest
//! are *reduced* to their totals and their bill, which have no quota.
//!
//! A member answers for itself. Copies stand in only for silent and former members, and node ids
//! are never reused, so nothing counts twice. A copy counts only if the query covers its whole day.
//! Otherwise the answer says that requests are missing. `--unused` counts every day that overlaps,
//! because wrongly calling a route unused does more harm.
//!
//! Why not the Raft log: these numbers need no agreement, and would swell every snapshot. Why not
//! copy the minutes: that multiplies their space by the number of nodes.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    ops::Range,
    path::PathBuf,
};

use model::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use traffic::{Parts, Summary};

use super::store::{BILLS_FOLDER, DAY_S, DAYS_MAX, summarize_loss};

/// The maximum number of nodes with copies of the same day. Members can be replaced several times a
/// day.
const NODES_MAX: usize = 4 * model::cluster::NODES_MAX;

/// The traffic of a node on a day (UTC).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Day {
    /// The number of days since 1970.
    pub(super) number: u64,
    pub(super) node: NodeId,
    /// The request count. A copy of a partial day is replaced by one with more requests.
    pub(super) requests: u64,
}

impl Day {
    /// Returns the stand-in for a copy of this day that can't be read.
    fn loss(self) -> Summary {
        let start_s = self.number.saturating_mul(DAY_S);
        summarize_loss(start_s..start_s.saturating_add(DAY_S))
    }

    fn file_name(self) -> String {
        format!("{}-{}-{}", self.number, self.node.0, self.requests)
    }

    fn from_file_name(name: &str) -> Option<Self> {
        let numbers: Vec<u64> = name
            .split('-')
            .map(|number| number.parse().ok())
            .collect::<Option<_>>()?;
        let [number, node, requests] = numbers[..] else {
            return None;
        };
        Some(Self {
            number,
            node: NodeId(node),
            requests,
        })
    }
}

/// The copies on the disk.
pub(super) struct Copies {
    folder: PathBuf,
    bytes_max: u64,
    index: Mutex<Index>,
}

/// The file of one copy.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StoredDay {
    day: Day,
    bytes: u64,
    is_reduced: bool,
}

impl StoredDay {
    /// Of two files for the same day and node, the greater one is kept.
    fn completeness(self) -> (u64, bool) {
        (self.day.requests, !self.is_reduced)
    }
}

#[derive(Default)]
struct Index {
    /// The copies, by the number of the day and the node.
    files: BTreeMap<(u64, NodeId), StoredDay>,
    /// Days before this one are too old.
    first_number: u64,
    /// When this process has last copied all days of each member, in Unix seconds.
    complete_until_s: BTreeMap<NodeId, u64>,
}

impl Index {
    /// True if there is room for this day, or if it has more requests than the stored copy.
    fn lacks(&self, day: Day) -> bool {
        if day.number < self.first_number {
            return false;
        }
        if let Some(stored) = self.files.get(&(day.number, day.node)) {
            return stored.day.requests < day.requests;
        }

        let same_day = (day.number, NodeId(0))..=(day.number, NodeId(u64::MAX));
        self.files.range(same_day).count() < NODES_MAX
    }

    /// Returns the copies that count towards the quota, the oldest first.
    fn unreduced(&self) -> impl Iterator<Item = &StoredDay> {
        self.files.values().filter(|stored| !stored.is_reduced)
    }

    fn unreduced_bytes(&self) -> u64 {
        self.unreduced().map(|stored| stored.bytes).sum()
    }
}

impl Copies {
    /// Opens the copies in this folder, which may take `bytes_max` bytes.
    pub(super) fn open(folder: PathBuf, bytes_max: u64) -> Self {
        let copies = Self {
            folder,
            bytes_max,
            index: Mutex::default(),
        };

        for is_reduced in [false, true] {
            copies.index_folder(is_reduced);
        }
        if bytes_max == 0 {
            copies.remove_before(u64::MAX);
        }
        copies
    }

    fn folder_for(&self, is_reduced: bool) -> PathBuf {
        if is_reduced {
            self.folder.join(BILLS_FOLDER)
        } else {
            self.folder.clone()
        }
    }

    fn index_folder(&self, is_reduced: bool) {
        // The folder is missing until the first copy is stored.
        let entries = fs::read_dir(self.folder_for(is_reduced));
        for entry in entries.into_iter().flatten().flatten() {
            let day = entry.file_name().to_str().and_then(Day::from_file_name);
            if let Some(day) = day
                && let Ok(metadata) = entry.metadata()
            {
                self.insert(StoredDay {
                    day,
                    bytes: metadata.len(),
                    is_reduced,
                });
            } else if entry.file_name() != BILLS_FOLDER {
                // Remove the leftover of an interrupted write.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// The size of all files.
    pub(super) fn bytes(&self) -> u64 {
        let index = self.index.lock();
        index.files.values().map(|stored| stored.bytes).sum()
    }

    /// The part of their quota that the copies use.
    pub(super) fn quota_bytes(&self) -> u64 {
        self.index.lock().unreduced_bytes().min(self.bytes_max)
    }

    /// Returns the Unix time until which the copies of a member are known to be complete, or 0.
    pub(super) fn complete_until_s(&self, node: NodeId) -> u64 {
        let index = self.index.lock();
        index.complete_until_s.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn set_complete_until(&self, node: NodeId, time_s: u64) {
        self.index.lock().complete_until_s.insert(node, time_s);
    }

    /// All copies, the oldest first.
    pub(super) fn days(&self) -> Vec<Day> {
        let index = self.index.lock();
        index.files.values().map(|stored| stored.day).collect()
    }

    /// Returns the nodes with copies that overlap `times_s`.
    pub(super) fn nodes(&self, times_s: &Range<u64>) -> BTreeSet<NodeId> {
        self.days()
            .into_iter()
            .filter(|day| overlaps(*day, times_s))
            .map(|day| day.node)
            .collect()
    }

    /// True if this day is missing and may fit. Days after tomorrow are rejected, because such
    /// bogus days would evict all real ones.
    pub(super) fn lacks(&self, day: Day, now_s: u64) -> bool {
        let tomorrow = now_s / DAY_S + 1;
        if self.bytes_max == 0 || day.number > tomorrow {
            return false;
        }
        self.index.lock().lacks(day)
    }

    /// Stores the summary of a day. It is durable when this returns.
    pub(super) fn store(&self, day: Day, summary: &[u8]) -> io::Result<()> {
        if self.bytes_max == 0 {
            return Ok(());
        }
        let written = self.write(day, summary, false)?;
        self.insert(written);
        self.make_room();
        Ok(())
    }

    /// Makes the bill of a node's day say that requests are missing, and keeps the counts. The
    /// node's own summary would not replace a copy that has as many requests.
    pub(super) fn mark_incomplete(&self, node: NodeId, number: u64, now_s: u64) -> io::Result<()> {
        if number < (now_s / DAY_S).saturating_sub(DAYS_MAX) {
            return Ok(());
        }

        let empty = Day {
            number,
            node,
            requests: 0,
        };
        if self.lacks(empty, now_s) {
            return self.store(empty, &empty.loss().encode());
        }

        let stored = self.index.lock().files.get(&(number, node)).copied();
        if let Some(StoredDay { day, .. }) = stored
            && let Some(encoded) = self.load(day)
            && let Ok(summary) = Summary::decode(&encoded, Parts::ALL)
            && !summary.has_incomplete_bill()
        {
            self.store(day, &summary.with_incomplete_bill().encode())?;
        }
        Ok(())
    }

    /// True if the bill in the copy of a node's day says that requests are missing. The stand-in
    /// for a damaged copy does not count, because the other copies are intact.
    pub(super) fn is_marked(&self, node: NodeId, number: u64) -> bool {
        let stored = self.index.lock().files.get(&(number, node)).copied();
        stored
            .filter(|stored| stored.day.requests > 0 || !stored.is_reduced)
            .and_then(|stored| self.load(stored.day))
            .and_then(|encoded| Summary::decode(&encoded, Parts::BILL).ok())
            .is_some_and(|summary| summary.has_incomplete_bill())
    }

    fn write(&self, day: Day, summary: &[u8], is_reduced: bool) -> io::Result<StoredDay> {
        let name = day.file_name();
        let record = journal::seal(name.as_bytes(), summary);

        let folder = self.folder_for(is_reduced);
        fs::create_dir_all(&folder)?;
        let mut file = tempfile::NamedTempFile::new_in(&folder)?;
        file.write_all(&record)?;
        file.as_file().sync_data()?;
        file.persist(folder.join(name))?;
        fs::File::open(&folder)?.sync_all()?;
        Ok(StoredDay {
            day,
            bytes: record.len() as u64,
            is_reduced,
        })
    }

    /// Adds a file to the index. Of two files for the same day, the less complete one is deleted.
    fn insert(&self, new: StoredDay) {
        let mut index = self.index.lock();
        let key = (new.day.number, new.day.node);
        let stored = index.files.entry(key).or_insert(new);
        match stored.completeness().cmp(&new.completeness()) {
            Ordering::Less => self.remove_file(std::mem::replace(stored, new)),
            Ordering::Equal => *stored = new,
            Ordering::Greater => self.remove_file(new),
        }
    }

    /// Removes the days that are too old at this time, and makes the rest fit.
    pub(super) fn remove_expired(&self, now_s: u64) {
        self.remove_before((now_s / DAY_S).saturating_sub(DAYS_MAX));
        self.make_room();
    }

    /// Removes the days before this one, and keeps them from being fetched again.
    fn remove_before(&self, number: u64) {
        let mut index = self.index.lock();
        index.first_number = index.first_number.max(number);
        while let Some(oldest) = index.files.first_entry()
            && oldest.get().day.number < number
        {
            self.remove_file(oldest.remove());
        }
    }

    /// Reduces the oldest copies until the others fit.
    fn make_room(&self) {
        while let Some(oldest) = self.oldest_beyond_quota() {
            if let Err(error) = self.reduce(oldest) {
                tracing::warn!(%error, "can't make room for the statistics of other nodes");
                return;
            }
        }
    }

    fn oldest_beyond_quota(&self) -> Option<StoredDay> {
        let index = self.index.lock();
        if index.unreduced_bytes() <= self.bytes_max {
            return None;
        }
        index.unreduced().next().copied()
    }

    /// Replaces a copy by its totals and its bill.
    fn reduce(&self, full: StoredDay) -> io::Result<()> {
        let encoded = self.load(full.day).unwrap_or_default();
        let Ok(bill) = Summary::decode(&encoded, Parts::BILL) else {
            return self.replace_damaged(full.day);
        };
        let reduced = self.write(full.day, &bill.encode(), true)?;

        // Another thread may have replaced the copy meanwhile.
        let mut index = self.index.lock();
        let key = (full.day.number, full.day.node);
        if index.files.get(&key) == Some(&full) {
            index.files.insert(key, reduced);
            self.remove_file(full);
        }
        Ok(())
    }

    /// Replaces a copy by a stand-in that keeps the loss known. It has no requests, so the day is
    /// fetched again if another node has it.
    fn replace_damaged(&self, day: Day) -> io::Result<()> {
        let mut index = self.index.lock();
        if let Some(stored) = index.files.get_mut(&(day.number, day.node))
            && stored.day == day
        {
            let stand_in = self.write(Day { requests: 0, ..day }, &day.loss().encode(), true)?;
            let damaged = std::mem::replace(stored, stand_in);
            // Otherwise, the stand-in has overwritten the file.
            if damaged.completeness() != stand_in.completeness() {
                self.remove_file(damaged);
            }
        }
        Ok(())
    }

    fn remove_file(&self, stored: StoredDay) {
        let folder = self.folder_for(stored.is_reduced);
        if let Err(error) = fs::remove_file(folder.join(stored.day.file_name())) {
            tracing::warn!(
                %error,
                folder = %folder.display(),
                "can't delete old statistics of another node"
            );
        }
    }

    /// Returns the encoded summary of a day. A damaged copy is replaced by a stand-in.
    pub(super) fn load(&self, day: Day) -> Option<Vec<u8>> {
        let name = day.file_name();
        let read = |is_reduced| fs::read(self.folder_for(is_reduced).join(&name));
        // A newer copy may have replaced the file just now.
        let record = read(false).or_else(|_| read(true)).ok()?;
        match journal::open(name.as_bytes(), &record) {
            Ok(summary) => Some(summary.to_vec()),
            Err(error) => {
                tracing::warn!(
                    %error,
                    file = name,
                    "the daily statistics of another node are damaged"
                );
                if let Err(error) = self.replace_damaged(day) {
                    tracing::warn!(%error, file = name, "can't replace damaged statistics");
                }
                None
            }
        }
    }

    /// Calls `each` with the summaries of `node` that overlap `times_s`. Skips the reduced
    /// ones, unless they have these parts. A bill gets a stand-in for each unreadable copy.
    pub(super) fn read(
        &self,
        node: NodeId,
        times_s: &Range<u64>,
        parts: Parts,
        each: &mut dyn FnMut(&Summary),
    ) {
        let days = self
            .days()
            .into_iter()
            .filter(|day| day.node == node && overlaps(*day, times_s));
        let summaries = days.filter_map(|day| {
            let encoded = self.load(day).unwrap_or_default();
            let summary = Summary::decode(&encoded, parts).ok();
            summary.or_else(|| parts.bill.then(|| day.loss()))
        });
        for summary in summaries {
            let is_in_range = summary.from_s < times_s.end && times_s.start < summary.to_s;
            if is_in_range && !summary.lacks_details(parts) {
                each(&summary);
            }
        }
    }
}

fn overlaps(day: Day, times_s: &Range<u64>) -> bool {
    (times_s.start / DAY_S..times_s.end.div_ceil(DAY_S)).contains(&day.number)
}

#[cfg(test)]
mod tests {
    use traffic::{Counts, Record};

    use super::*;
    use crate::traffic::store::summarize_day;

    const TODAY: u64 = 20_000;
    const NOW_S: u64 = TODAY * DAY_S;

    fn day(days_ago: u64, requests: u64) -> Day {
        Day {
            number: TODAY - days_ago,
            node: NodeId(2),
            requests,
        }
    }

    #[test]
    fn a_day_is_stored_once_and_a_damaged_copy_is_fetched_again() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Copies::open(folder.path().to_owned(), 1 << 20);
        let copies = open();
        for requests in [5, 9, 7, 9] {
            copies
                .store(day(0, requests), requests.to_string().as_bytes())
                .unwrap();
        }
        fs::write(folder.path().join(".tmp-half-written"), "x").unwrap();

        let copies = open();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        assert_eq!(copies.load(day(0, 9)).unwrap(), b"9");
        assert!(copies.lacks(day(0, 10), NOW_S) && !copies.lacks(day(0, 9), NOW_S));

        fs::write(folder.path().join(day(0, 9).file_name()), "damaged").unwrap();
        assert_eq!(copies.load(day(0, 9)), None);
        assert!(copies.lacks(day(0, 9), NOW_S));
        assert!(!copies.is_marked(NodeId(2), TODAY));
    }

    #[test]
    fn days_that_are_too_old_are_deleted_and_not_fetched_again() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        for days_ago in [DAYS_MAX, DAYS_MAX + 1] {
            copies.store(day(days_ago, 1), b"summary").unwrap();
        }
        copies.remove_expired(NOW_S);
        assert_eq!(copies.days(), [day(DAYS_MAX, 1)]);
        assert!(copies.lacks(day(DAYS_MAX, 2), NOW_S));
        assert!(!copies.lacks(day(DAYS_MAX + 1, 2), NOW_S));
    }

    #[test]
    fn days_that_do_not_fit_keep_their_bills() {
        let mut counts = Counts::default();
        let consumer = counts.consumer_id("acme");
        counts.count(&Record {
            consumer,
            ..Record::default()
        });
        let encode = |day: Day| {
            let times_s = day.number * DAY_S..(day.number + 1) * DAY_S;
            summarize_day(&counts, times_s).encode()
        };

        let folder = tempfile::tempdir().unwrap();
        let room_for_one = encode(day(0, 1)).len() as u64 * 3 / 2;
        let open = || Copies::open(folder.path().to_owned(), room_for_one);
        let days = [3, 1, 0, 2].map(|days_ago| day(days_ago, 1));
        for day in days {
            open().store(day, &encode(day)).unwrap();
        }

        let copies = open();
        let sum = |parts| {
            let mut sum = Counts::default();
            copies.read(NodeId(2), &(0..2 * NOW_S), parts, &mut |day| sum.add(day));
            sum
        };
        assert_eq!(sum(Parts::BILL).bill.rows()[0].counts.admitted, 4);
        assert_eq!(sum(Parts::ROUTES).totals().stats.tally.requests, 1);
        assert!(days.iter().all(|day| !copies.lacks(*day, NOW_S)));
    }

    #[test]
    fn a_marked_day_is_incomplete_and_keeps_the_requests_of_its_copy() {
        let mut counts = Counts::default();
        let consumer = counts.consumer_id("acme");
        counts.count(&Record {
            consumer,
            ..Record::default()
        });
        let folder = tempfile::tempdir().unwrap();
        let open = || Copies::open(folder.path().to_owned(), 1 << 20);
        for day in [day(2, 1), day(1, 1)] {
            let times_s = day.number * DAY_S..(day.number + 1) * DAY_S;
            let encoded = summarize_day(&counts, times_s).encode();
            open().store(day, &encoded).unwrap();
        }
        for number in [TODAY - 1, TODAY, TODAY + 2] {
            open().mark_incomplete(NodeId(2), number, NOW_S).unwrap();
        }

        let mut days = Vec::new();
        open().read(NodeId(2), &(0..2 * NOW_S), Parts::BILL, &mut |day| {
            let mut sum = Counts::default();
            sum.add(day);
            days.push((sum.bill.rows().len(), sum.bill.is_incomplete));
        });
        assert_eq!(days, [(1, false), (1, true), (0, true)]);
    }

    #[test]
    fn a_member_cannot_fill_the_disk_with_invented_days_and_nodes() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        let is_wanted = |number| {
            copies.lacks(
                Day {
                    number,
                    ..day(0, 1)
                },
                NOW_S,
            )
        };
        assert_eq!(
            [TODAY + 1, TODAY + 2, u64::MAX].map(is_wanted),
            [true, false, false]
        );

        for id in 0..NODES_MAX as u64 {
            copies.insert(StoredDay {
                day: Day {
                    node: NodeId(id),
                    ..day(0, 1)
                },
                bytes: 1,
                is_reduced: false,
            });
        }
        assert!(!copies.lacks(
            Day {
                node: NodeId(999),
                ..day(0, 1)
            },
            NOW_S
        ));
        assert!(copies.lacks(day(0, 2), NOW_S) && copies.lacks(day(1, 1), NOW_S));
    }
}

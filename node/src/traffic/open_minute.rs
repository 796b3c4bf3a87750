//! Saves the minute that has not ended yet, before another node or a backup gets its requests.
//!
//! After a crash, a member answers for itself again. Without this file, it would have fewer
//! requests than its copies, and the bill would fall. Why not store the minute in parts: that would
//! multiply the space of the minutes.

use std::{fs, io::ErrorKind};

use base::clock::Timestamp;
use traffic::{Counts, Parts, Summary};

use super::{Traffic, store::DAY_S};
use crate::os::stored_file::StoredFile;

const FILE: StoredFile = StoredFile("open-minute");

impl Traffic {
    /// Saves the requests that no stored minute has, if this day can have some of them. Blocks on
    /// file I/O.
    pub(super) fn save_open_minute(&self, day_number: u64) {
        // This lock admits readers, but neither the end of a step nor a second save.
        let steps = self.steps.upgradable_read();
        let open_day = self.current.lock().from_s / DAY_S;
        if self.bytes_max == 0 || day_number < open_day {
            return;
        }

        let mut counts = Counts::default();
        let ended_s = steps.add_unstored(&mut counts);
        let current = self.current.lock();
        let step_s = current.from_s..Timestamp::now().as_secs().max(current.from_s) + 1;
        let step = current
            .counts
            .summary(Timestamp::range_from_secs(step_s), Parts::ALL);
        drop(current);
        counts.add(&step);

        let from_s = ended_s.map_or(step.from_s, |times_s| times_s.start);
        let period = Timestamp::range_from_secs(from_s..step.to_s.max(from_s));
        let minute = counts.summary(period, Parts::ALL);
        if minute.requests() > 0 {
            FILE.save(&self.folder, &minute.encode());
        }
    }

    /// Stores the minute that an earlier process has saved. A stored minute with the same start
    /// already has its requests, so none counts twice.
    pub(super) fn recover_open_minute(&self) {
        let saved: Option<Summary> = FILE.load(&self.folder, |encoded| {
            Ok(Some(Summary::decode(encoded, Parts::ALL)?))
        });
        if let Some(minute) = saved
            && !self.store.has_minute(minute.from_s)
        {
            self.store.add_minute(&minute);
        }
    }

    /// Deletes the file, after the whole minute was stored.
    pub(super) fn delete_open_minute(&self) {
        if let Err(error) = fs::remove_file(self.folder.path().join(FILE.0))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "can't delete old traffic statistics");
        }
    }
}

#[cfg(test)]
mod tests {
    use model::NodeId;
    use traffic::Record;

    use super::*;
    use crate::traffic::copies::Day;

    const FIRST_S: u64 = 20_000 * DAY_S;

    fn count_request(traffic: &Traffic) {
        let counts = &mut traffic.current.lock().counts;
        let consumer = counts.consumer_id("acme");
        counts.count(&Record {
            consumer,
            ..Record::default()
        });
    }

    #[test]
    fn handing_out_an_earlier_day_writes_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        let count = || count_request(&traffic);
        traffic.current.lock().from_s = FIRST_S;
        count();
        traffic.end_step(FIRST_S + DAY_S, false);
        count();

        for (number, is_saved) in [(20_000, false), (20_001, true)] {
            let day = Day {
                number,
                node: NodeId(7),
                requests: 1,
            };
            traffic.load_day(day.node, "gw", day).unwrap();
            assert_eq!(folder.path().join(FILE.0).exists(), is_saved);
        }
    }

    #[test]
    fn requests_that_were_copied_survive_a_crash_and_count_once() {
        let day = Day {
            number: 20_000,
            node: NodeId(7),
            requests: 2,
        };
        for has_minute_ended in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let traffic = Traffic::for_tests(folder.path());
            let count = || count_request(&traffic);
            traffic.current.lock().from_s = FIRST_S;
            count();
            traffic.end_step(FIRST_S + 10, false);
            count();
            traffic.load_day(day.node, "gw", day).unwrap();
            count();

            if has_minute_ended {
                let file = folder.path().join(FILE.0);
                let link = folder.path().join("link");
                fs::hard_link(&file, &link).unwrap();
                traffic.end_step(FIRST_S + 60, false);
                assert!(!file.exists());
                // The node crashes just before it deletes the file.
                fs::rename(link, file).unwrap();
            }

            for _restart in 0..2 {
                let restarted = Traffic::for_tests(folder.path());
                let (counts, _) = restarted.sum(&(FIRST_S..FIRST_S + DAY_S), Parts::BILL);
                let admitted = counts.bill.rows()[0].counts.admitted;
                assert_eq!(admitted, if has_minute_ended { 3 } else { 2 });
            }
        }
    }
}

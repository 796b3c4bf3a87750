//! Prepares the daily traffic summaries of a node that is no longer a member. They are stored as
//! *copies*, like the summaries of other members (docs/design/statistics.md#copies-of-days).
//!
//! A node that gets a new id, because it joins again or is restored, turns its own days into copies
//! under its old id. So each request has only one id, and counts once.

use std::{io, ops::Range, path::Path};

use base::clock::Timestamp;
use model::{NodeId, cluster::ClusterMember};
use tokio::sync::watch;
use traffic::{Counts, Parts, Summary};

use super::{
    Traffic,
    copies::{Copies, Day},
    store::{DAY_S, DAYS_MAX, summarize_day},
};
use crate::cluster::clocks::Clocks;

/// Stores the days that a removed member has counted in `folder` as copies, under its old id and
/// this name. They replace the older copies that other nodes have.
///
/// # Errors
/// Fails if a copy can't be written.
pub(crate) fn copy_own_days(folder: &Path, id: NodeId, name: &str) -> anyhow::Result<()> {
    let (_, clocks) = watch::channel(Clocks::default());
    // The node applies its `traffic_disk` when it starts.
    let traffic = Traffic::open(folder, u64::MAX, clocks, &gateway_proxy::Registry::new())?;
    traffic.store.close_hours(Timestamp::now().as_secs());
    for day in traffic.own_days(id) {
        if let Some(summary) = traffic.load_day(id, name, day) {
            traffic.copies.store(day, &summary)?;
        }
    }
    // A day that has lost all its requests is not among the own days.
    traffic.mark_copies(id, &traffic.incomplete_days())?;
    Ok(())
}

/// Records that the counts of a member are lost after its newest copy, within this range of Unix
/// seconds. Days without a copy get an empty one. The gap is thus backed up like any day.
pub(super) fn record_gap(
    copies: &Copies,
    id: NodeId,
    node: &ClusterMember,
    times_s: Range<u64>,
) -> io::Result<()> {
    let start_s = times_s.start.max(node.joined_at_ms / 1_000);
    let last_day = times_s.end / DAY_S;
    let newest = copies.days().into_iter().rfind(|day| day.node == id);
    let first_day = newest
        .map_or(0, |day| day.number)
        .max(start_s / DAY_S)
        .clamp(last_day.saturating_sub(DAYS_MAX), last_day);

    for number in first_day..=last_day {
        let stored = newest
            .filter(|day| day.number == number)
            .and_then(|day| copies.load(day))
            .and_then(|encoded| Summary::decode(&encoded, Parts::ALL).ok());
        let mut gap_from_s = (number * DAY_S).max(start_s.min(times_s.end));
        let mut from_s = gap_from_s;
        // Extend the summary to the end of the day, or on the last day to the end of the gap.
        let mut to_s = ((number + 1) * DAY_S).min(times_s.end + 1);
        let mut counts = Counts::default();
        if let Some(stored) = &stored {
            counts.add(stored);
            // A copy ends with its last request, but may be known to be complete for longer.
            gap_from_s = stored.gap_from_s.unwrap_or(stored.to_s.max(gap_from_s));
            from_s = stored.from_s;
            to_s = to_s.max(stored.to_s);
        }

        let mut summary = summarize_day(&counts, from_s..gap_from_s);
        summary.gap_from_s = Some(gap_from_s);
        summary.to_s = to_s;
        summary.node_name.clone_from(&node.name);
        summary.has_gap = true;

        let day = Day {
            number,
            node: id,
            requests: summary.requests(),
        };
        copies.store(day, &summary.encode())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use traffic::Record;

    use super::*;

    /// Returns a summary of the first minute of a day, with one request.
    fn first_minute(number: u64) -> Summary {
        let mut counts = Counts::default();
        counts.count(&Record::default());
        let period = Timestamp::range_from_secs(number * DAY_S..number * DAY_S + 60);
        counts.summary(period, Parts::ALL)
    }

    #[test]
    fn a_gap_begins_with_the_newest_copy_and_keeps_its_requests() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeId(7);
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        for number in [10, 11] {
            copies
                .store(
                    Day {
                        number,
                        node,
                        requests: 1,
                    },
                    &first_minute(number).encode(),
                )
                .unwrap();
        }

        record_gap(&copies, node, &ClusterMember::default(), 0..12 * DAY_S + 5).unwrap();
        let mut days = Vec::new();
        copies.read(node, &(0..20 * DAY_S), Parts::ALL, &mut |day| {
            days.push((day.requests(), day.has_gap))
        });
        assert_eq!(days, [(1, false), (1, true), (0, true)]);
    }

    #[test]
    fn the_gap_of_a_node_without_requests_begins_when_it_was_last_asked() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeId(7);
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        let times_s = 11 * DAY_S + 30..12 * DAY_S + 5;
        record_gap(&copies, node, &ClusterMember::default(), times_s).unwrap();

        let mut days = Vec::new();
        copies.read(node, &(0..20 * DAY_S), Parts::ALL, &mut |day| {
            days.push(day.gap_from_s);
        });
        assert_eq!(days, [Some(11 * DAY_S + 30), Some(12 * DAY_S)]);
    }

    #[test]
    fn the_gap_of_a_node_that_was_idle_since_its_copy_begins_when_it_was_last_asked() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeId(7);
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        let day = Day {
            number: 11,
            node,
            requests: 1,
        };
        copies.store(day, &first_minute(11).encode()).unwrap();
        let times_s = 11 * DAY_S + 5_000..11 * DAY_S + 6_000;
        record_gap(&copies, node, &ClusterMember::default(), times_s).unwrap();

        let marked = Summary::decode(&copies.load(day).unwrap(), Parts::ALL).unwrap();
        assert_eq!(marked.gap_from_s, Some(11 * DAY_S + 5_000));
    }

    #[test]
    fn a_day_that_has_lost_all_its_requests_becomes_an_incomplete_copy() {
        let folder = tempfile::tempdir().unwrap();
        let number = Timestamp::now().as_secs() / DAY_S - 3;
        Traffic::for_tests(folder.path())
            .store
            .add_minute(&first_minute(number));
        let file = journal::fuzzing::path(&folder.path().join("minutes"), 0);
        let bytes = std::fs::read(&file).unwrap();
        std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
        copy_own_days(folder.path(), NodeId(7), "gw").unwrap();

        let mut counts = Counts::default();
        let times_s = number * DAY_S..(number + 1) * DAY_S;
        let copies = &Traffic::for_tests(folder.path()).copies;
        copies.read(NodeId(7), &times_s, Parts::BILL, &mut |day| counts.add(day));
        assert!(counts.bill.is_incomplete);
    }

    #[test]
    fn the_last_minutes_of_a_removed_member_become_a_copy() {
        let folder = tempfile::tempdir().unwrap();
        let number = Timestamp::now().as_secs() / DAY_S - 3;
        Traffic::for_tests(folder.path())
            .store
            .add_minute(&first_minute(number));
        copy_own_days(folder.path(), NodeId(7), "gw").unwrap();

        let days = Traffic::for_tests(folder.path()).copies.days();
        assert_eq!(
            days,
            [Day {
                number,
                node: NodeId(7),
                requests: 1
            }]
        );
    }
}

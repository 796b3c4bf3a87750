//! Remembers the time between a backup and its restore, whose requests are in no statistics.
//!
//! The time is stored as a gap of a node that has never existed. So it reaches the other members
//! and later backups like any copy.

use std::{io, ops::Range, sync::Arc};

use model::{NodeId, api::RestoreGap, cluster::ClusterMember};
use traffic::Parts;

use super::{Traffic, copies::Copies, former::record_gap};

/// No member has this id.
pub(super) const NO_NODE: NodeId = NodeId(0);

/// Records that a restore has lost the requests in this range of Unix seconds.
pub(super) fn record(copies: &Copies, times_s: Range<u64>) -> io::Result<()> {
    record_gap(copies, NO_NODE, &ClusterMember::default(), times_s)
}

/// Returns the gaps that overlap `times_s`, the oldest first. Blocks on file I/O.
pub(super) fn read(copies: &Copies, times_s: &Range<u64>) -> Vec<RestoreGap> {
    let mut gaps = Vec::<RestoreGap>::new();
    copies.read(
        NO_NODE,
        times_s,
        Parts::default(),
        &mut |day| match gaps.last_mut() {
            Some(gap) if gap.to_s == day.from_s => gap.to_s = day.to_s,
            _ => gaps.push(RestoreGap {
                from_s: day.from_s,
                to_s: day.to_s,
            }),
        },
    );
    gaps
}

/// Returns the times in this range of Unix seconds whose requests a restore has lost.
pub(crate) async fn find_restores(traffic: &Arc<Traffic>, times_s: Range<u64>) -> Vec<RestoreGap> {
    let reading = traffic.run_blocking(move |traffic| read(&traffic.copies, &times_s));
    // This fails only if the node is stopping.
    reading.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::store::DAY_S;

    #[test]
    fn each_restore_is_one_gap_in_the_periods_that_overlap_it() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::open(folder.path().to_owned(), 1 << 20);
        record(&copies, 10 * DAY_S + 30..12 * DAY_S + 5).unwrap();
        record(&copies, 14 * DAY_S + 30..14 * DAY_S + 90).unwrap();

        let gaps = |times_s: Range<u64>| -> Vec<Range<u64>> {
            let found = read(&copies, &times_s);
            found.iter().map(|gap| gap.from_s..gap.to_s).collect()
        };
        assert_eq!(
            gaps(0..20 * DAY_S),
            [
                10 * DAY_S + 30..12 * DAY_S + 6,
                14 * DAY_S + 30..14 * DAY_S + 91
            ]
        );
        assert!(gaps(0..10 * DAY_S + 30).is_empty());
        assert!(gaps(12 * DAY_S + 6..14 * DAY_S).is_empty());
    }
}

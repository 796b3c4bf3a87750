//! Commits quota usage to the Raft log, so that it survives the nodes that counted it.
//!
//! Every few seconds each node reports its new counts. One log entry
//! holds up to a thousand keys, however many requests there were. If all nodes fail at once, the
//! counts of these few seconds are lost. If at least one node survives, it knows the last counts of
//! the others from gossip and reports them.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use limits::Period;
use model::{Usage, cluster::ClusterChange};
use raft::Consensus;
use tokio::sync::watch;

use crate::{
    background::every,
    cluster::{clocks::Clocks, counters::View, member::Member},
};

/// The time between two reports.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a report may take to be committed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for all final reports at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of keys in a report.
const ITEMS_MAX: usize = 1_000;
/// The maximum number of reports in a row. The remaining keys are reported after the next
/// [`INTERVAL`].
const REPORTS_MAX: usize = 10;
/// The maximum number of keys that one log entry deletes.
const DELETIONS_MAX: usize = 10_000;

/// Reports at intervals, and deletes the usage of old periods.
pub(crate) async fn report_periodically(member: Arc<Member>, clocks: watch::Receiver<Clocks>) {
    tokio::time::sleep(INTERVAL).await;
    every(
        || INTERVAL,
        |()| panics::contain(panics::Operation::Background, run_round(&member, &clocks)),
    )
    .await;
}

async fn run_round(member: &Member, clocks: &watch::Receiver<Clocks>) {
    let clocks = clocks.borrow().clone();
    let committed = member.consensus.usage().borrow().clone();
    if member.leading_term().is_some() {
        let keys = deletions(&committed, &clocks, Timestamp::now().as_secs());
        delete(&member.consensus, keys).await;
    }
    report(&member.consensus, &member.limits).await;
}

/// Passes each change of the committed usage to the limiter at once.
pub(crate) async fn follow(mut usage: watch::Receiver<Usage>, view: Arc<View>) {
    usage.mark_changed();
    while usage.changed().await.is_ok() {
        let committed = usage.borrow_and_update().clone();
        view.set_usage(committed);
    }
}

/// Returns the keys that have expired. If there is no room for new keys, returns keys of any period
/// that has ended, in the order of their expiry.
fn deletions(usage: &Usage, clocks: &Clocks, now_s: u64) -> Vec<u64> {
    let needs_room = usage.is_full() && clocks.is_reliable();
    let mut obsolete = Vec::new();
    for used in usage.iter() {
        let has_expired = used.expires_at().as_secs() < now_s;
        let has_ended = used.ends_at_s.saturating_add(Period::END_GRACE.as_secs()) < now_s;
        if (has_expired && clocks.is_settled) || (has_ended && needs_room) {
            obsolete.push((used.expires_at(), used.key));
        }
    }

    obsolete.sort_unstable();
    obsolete
        .into_iter()
        .take(DELETIONS_MAX)
        .map(|(_, key)| key)
        .collect()
}

async fn delete(consensus: &Consensus, keys: Vec<u64>) {
    if keys.is_empty() {
        return;
    }

    let change = ClusterChange::DeleteUsage { keys };
    let deleting = consensus.cluster_change(change, "expiry", None, TIMEOUT);
    if let Err(error) = deleting.await {
        tracing::debug!(%error, "the usage of old periods is deleted later");
    }
}

/// Reports the last counts before the node stops. Gives up after [`SHUTDOWN_TIMEOUT`].
pub(crate) async fn report_last(consensus: &Consensus, view: &View) {
    let reported = tokio::time::timeout(SHUTDOWN_TIMEOUT, report(consensus, view)).await;
    if reported.is_err() {
        tracing::warn!("the last quota usage is not saved: no majority of the voters answers");
    }
}

/// Reports the counts that are not in the Raft log yet.
async fn report(consensus: &Consensus, view: &View) {
    let unreported = view.unreported(REPORTS_MAX * ITEMS_MAX);
    for items in unreported.chunks(ITEMS_MAX).take(REPORTS_MAX) {
        if let Err(error) = consensus.report_usage(items.to_vec(), TIMEOUT).await {
            // The next round reports these counts again. Until then the nodes know them from
            // gossip.
            tracing::debug!(%error, "quota usage is not saved yet; the node tries again");
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use model::usage::{KEYS_MAX, QuotaUsage};

    use super::*;

    const DAY_S: u64 = 86_400;

    #[test]
    fn usage_is_deleted_by_a_settled_time_or_to_make_room() {
        let of_day = |key: u64, day: u32| QuotaUsage {
            key,
            period: day * 24,
            ends_at_s: u64::from(day + 1) * DAY_S,
            ..QuotaUsage::default()
        };
        let mut usage = Usage::default();
        for used in [of_day(1, 19), of_day(2, 1), of_day(3, 20)] {
            usage.insert(used);
        }

        let unknown = Clocks::default();
        let now_s = 20 * DAY_S + 3_600;
        let confirmed = Clocks {
            is_confirmed: true,
            ..Clocks::default()
        };
        let settled = Clocks {
            is_settled: true,
            ..Clocks::default()
        };
        assert!(deletions(&usage, &confirmed, now_s).is_empty());
        assert_eq!(deletions(&usage, &settled, now_s), [2]);

        for key in 4..=KEYS_MAX as u64 {
            usage.insert(of_day(key, 20));
        }
        assert!(deletions(&usage, &unknown, now_s).is_empty());
        assert_eq!(deletions(&usage, &confirmed, now_s), [2, 1]);
    }
}

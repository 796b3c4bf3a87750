//! Commits quota usage to the Raft log, so that it survives the nodes that counted it.
//!
//! Every few seconds each node reports its new counts. One log entry
//! holds up to a thousand keys, however many requests there were. If all nodes fail at once, the
//! counts of these few seconds are lost. If at least one node survives, it knows the last counts of
//! the others from gossip and reports them.

use std::{sync::Arc, time::Duration};

use raft::Consensus;

use crate::{cluster::counters::View, tokens};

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

/// Reports at intervals.
pub(crate) async fn report_periodically(consensus: Consensus, view: Arc<View>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let reporting = async {
            view.end_periods();
            report(&consensus, &view).await;
        };
        panics::contain(panics::Operation::Background, reporting).await;
    }
}

/// Reports the last counts before the node stops. Gives up after [`SHUTDOWN_TIMEOUT`].
pub(crate) async fn report_last(consensus: &Consensus, view: &View) {
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, report(consensus, view)).await.is_err() {
        tracing::warn!("the last quota usage is not saved: no majority of the voters answers");
    }
}

/// Reports the counts that are not in the Raft log yet.
async fn report(consensus: &Consensus, view: &View) {
    if view.me().0 == 0 {
        // The node doesn't know its id yet.
        return;
    }
    let committed = consensus.usage().borrow().clone();
    let unreported = view.unreported(&committed);
    // If there are too many keys for one round, each round starts at a random report, so that every
    // key gets its turn.
    let reports = unreported.len().div_ceil(ITEMS_MAX);
    let skipped = if reports > REPORTS_MAX { usize::from(tokens::random::<1>()[0]) % reports } else { 0 };
    for items in unreported.chunks(ITEMS_MAX).cycle().skip(skipped).take(reports.min(REPORTS_MAX)) {
        if let Err(error) = consensus.report_usage(items.to_vec(), TIMEOUT).await {
            // The next round reports these counts again. Until then the nodes know them from
            // gossip.
            tracing::debug!(%error, "quota usage is not saved yet; the node tries again");
            return;
        }
    }
}

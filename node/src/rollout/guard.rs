//! The traffic of a guarded change: each node counts its own, and any node can add it up.

pub(super) mod lead;

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, sync::Arc};

use base::clock;
use model::{
    NodeId, Revision,
    api::{OpenChange, RolloutPhase},
    rollout::{GuardRow, NO_ROUTE},
    usage::NodeProcess,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use traffic::{Baseline, NONE, Series};

use super::{
    ANSWER_TIMEOUT, Rollouts,
    counter::{Counter, Responses, counts, next_slice_s},
    serving::includes,
};
use crate::{
    cluster::{member::Member, questions::Question},
    node::Node,
    traffic::Traffic,
};

/// The maximum number of rows in a report, and of routes in each. The report must fit into one record.
const LISTED_MAX: usize = 10;
/// The length of the baseline, in seconds.
const BASELINE_S: u64 = 300;

/// The counters of a guarded change on this node.
pub(super) struct ChangeCounters {
    pub(super) revision: Revision,
    /// The start of the first whole slice with the change.
    pub(super) from_s: u64,
    rows: Vec<RowCounter>,
}

struct RowCounter {
    routes: Vec<String>,
    /// `None` if the routes had no request in the last 5 minutes.
    baseline: Option<Baseline>,
    after: Counter,
}

/// Adds up the recent traffic of routes on this node.
fn series_of(routes: &[String], traffic: &Traffic) -> Series {
    let mut sum = Series::default();
    for route in routes {
        let is_route = route != NO_ROUTE;
        let series = traffic.history().series(if is_route { route } else { NONE }).unwrap_or_default();
        // Any client can cause a 5xx before routing, for example with an unknown HTTP version.
        if is_route { sum.merge(&series) } else { sum.merge_client_errors(&series) }
    }
    sum
}

impl ChangeCounters {
    /// Takes the baseline of each row, without the times in `ignored_s`.
    pub(super) fn start(
        revision: Revision,
        rows: Vec<Vec<String>>,
        traffic: &Traffic,
        ignored_s: &[Range<u64>],
    ) -> Self {
        let now_s = traffic.update_history();
        let start = |routes: Vec<String>| {
            let series = series_of(&routes, traffic);
            let had_requests = series.sum(&(now_s.saturating_sub(BASELINE_S)..u64::MAX)).requests > 0;
            let baseline = had_requests.then(|| Baseline::new(&series, now_s, ignored_s));
            RowCounter { routes, baseline, after: Counter::start(&series, now_s) }
        };
        Self { revision, from_s: next_slice_s(now_s), rows: rows.into_iter().map(start).collect() }
    }

    fn read(&mut self, traffic: &Traffic) -> ChangeTraffic {
        let now_s = traffic.update_history();
        let rows = self.rows.iter_mut().enumerate().filter_map(|(index, row)| {
            let after = row.after.read(&series_of(&row.routes, traffic), now_s);
            let routes = row.routes.iter().take(LISTED_MAX).cloned().collect();
            let has_requests = row.baseline.is_some() || after.total.requests > 0;
            has_requests.then(|| {
                (index, RowTraffic { routes, baseline: row.baseline.clone().unwrap_or_default(), after })
            })
        });
        ChangeTraffic { from_s: self.from_s, rows: rows.collect() }
    }
}

/// The traffic of a guarded change on one or several nodes.
#[derive(Default, Serialize, Deserialize)]
struct ChangeTraffic {
    /// The start of the first whole slice in which these nodes served the change.
    from_s: u64,
    /// The rows with requests, by their index.
    rows: BTreeMap<usize, RowTraffic>,
}

#[derive(Default, Serialize, Deserialize)]
struct RowTraffic {
    routes: Vec<String>,
    baseline: Baseline,
    after: Responses,
}

impl ChangeTraffic {
    /// Adds up the traffic of nodes. Returns `None` if none of them has counted.
    fn add_up(reports: &BTreeMap<NodeId, NodeReport>) -> Option<Self> {
        let mut sum = None;
        for traffic in reports.values().filter_map(|report| report.traffic.as_ref()) {
            let sum: &mut Self = sum.get_or_insert_default();
            sum.from_s = sum.from_s.max(traffic.from_s);
            for (index, row) in &traffic.rows {
                let known = sum.rows.entry(*index).or_default();
                known.routes = row.routes.iter().take(LISTED_MAX).cloned().collect();
                known.baseline += &row.baseline;
                known.after.merge(&row.after);
            }
        }
        sum
    }

    /// Returns the rows for users: those with an index in `worse`, and then the busiest.
    fn list(&self, worse: &[usize]) -> Vec<GuardRow> {
        let mut rows: Vec<(&usize, &RowTraffic)> = self.rows.iter().collect();
        rows.sort_by_key(|(index, row)| {
            let requests = row.baseline.total().requests.saturating_add(row.after.total.requests);
            (!worse.contains(index), Reverse(requests))
        });
        let list = |(_, row): (_, &RowTraffic)| GuardRow {
            routes: row.routes.clone(),
            before: counts(row.baseline.total()),
            after: counts(row.after.total),
        };
        rows.into_iter().take(LISTED_MAX).map(list).collect()
    }
}

/// Asks a node how it serves the guarded change of this revision.
#[derive(Serialize, Deserialize)]
pub(super) struct GetGuardState(Revision);

/// The part of one node in a guarded change.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeReport {
    process: NodeProcess,
    /// True if the data plane has got the change.
    is_serving: bool,
    /// Why the node has given up as the first node.
    fault: Option<String>,
    /// `None` if the node has no baseline: it doesn't serve the change, or has restarted since.
    traffic: Option<ChangeTraffic>,
    /// On the leader: the time until the phase ends, in milliseconds.
    left_ms: Option<u64>,
}

impl Question for GetGuardState {
    const NAME: &'static str = "guard_state";
    type Answer = NodeReport;
}

pub(super) async fn respond(
    (rollouts, node): (Arc<Rollouts>, Arc<Node>),
    GetGuardState(revision): GetGuardState,
) -> Result<NodeReport, String> {
    let member = node.member.require()?;
    let (process, is_leader) = (member.process(), member.leading_term().is_some());
    let reading = node.traffic.run_blocking(move |traffic| {
        let is_serving = includes(&rollouts.served.borrow(), revision);
        let mut local = rollouts.local.lock();
        let left = local
            .phase_end
            .filter(|(of, _)| is_leader && *of == revision)
            .map(|(_, end)| end - Instant::now().min(end));
        NodeReport {
            process,
            is_serving,
            fault: local.fault.clone().filter(|(of, _)| *of == revision).map(|(_, fault)| fault),
            traffic: local
                .change
                .as_mut()
                .filter(|one| one.revision == revision)
                .map(|one| one.read(traffic)),
            left_ms: left.map(clock::millis),
        }
    });
    reading.await.map_err(|error| error.to_string())
}

/// Describes the open change, with the traffic of the nodes that answer.
pub(crate) async fn open_change(member: &Member) -> Option<OpenChange> {
    let (open, left) = member.consensus.unconfirmed()?;
    let node = open.first_node().map(|first| member.name_of(first.node));
    let mut change = OpenChange {
        revision: open.revision,
        author: open.author,
        phase: if node.is_some() { RolloutPhase::OneNode } else { RolloutPhase::AllNodes },
        node,
        guard_ms: open.guard.map(|guard| guard.duration_ms),
        left_ms: clock::millis(left),
        rows: Vec::new(),
    };
    if let Some(guard_ms) = change.guard_ms {
        let reports = member.ask_within(&GetGuardState(change.revision), ANSWER_TIMEOUT).await.answers;
        change.left_ms = reports.values().find_map(|report| report.left_ms).unwrap_or(guard_ms);
        change.rows = ChangeTraffic::add_up(&reports).unwrap_or_default().list(&[]);
    }
    Some(change)
}

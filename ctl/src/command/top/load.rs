//! Fetches the content of the screen from the admin API.

use std::time::Duration;

use clap::ValueEnum;
use model::{
    Kind, Revision,
    api::{
        ClusterStatus, EventFilter, FoundProblem, GetChange, GetCluster, GetObject,
        GetTargetHealth, GetTraffic, ListChanges, ListProblems, MemberStatus, Revert, TargetHealth,
        TrafficPeriod, TrafficReport, TrafficRow, UndoRequest,
    },
    gate,
};
use serde::Serialize;

use crate::{
    client::{Client, NodeNames},
    command::history::describe_change,
    error::CommandError,
    input::parse_name,
    output,
};

/// The request timeout. It is short, because stale statistics look current until it expires.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The recent period whose traffic is shown.
const PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of rows in a traffic report.
const ROWS_MAX: usize = 1_000;

/// The kind of object that the table lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(super) enum View {
    #[default]
    Routes,
    Consumers,
    Upstreams,
    Nodes,
}

impl View {
    /// All views, in the order of their keys.
    pub(super) const ALL: [Self; 4] = [Self::Routes, Self::Consumers, Self::Upstreams, Self::Nodes];

    /// The name of one row, such as `route`.
    pub(super) fn singular(self) -> &'static str {
        match self {
            Self::Routes => "route",
            Self::Consumers => "consumer",
            Self::Upstreams => "upstream",
            Self::Nodes => "node",
        }
    }
}

/// The view and filter that select the traffic in a table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Scope {
    pub(super) view: View,
    /// Counts only the requests of one route, consumer or node: its view and its [`Row::id`].
    pub(super) only: Option<(View, String)>,
}

impl Scope {
    /// All requests, in this view.
    pub(super) fn all(view: View) -> Self {
        Self { view, only: None }
    }

    /// True if the rows have an average duration instead of quantiles, as all statistics per
    /// consumer do.
    pub(super) fn has_averages(&self) -> bool {
        self.view == View::Consumers || matches!(self.only, Some((View::Consumers, _)))
    }

    fn traffic_query(&self, names: &NodeNames) -> Result<GetTraffic, CommandError> {
        // The view of upstreams has a row for each target.
        let by = if self.view == View::Upstreams {
            "target"
        } else {
            self.view.singular()
        };
        let filter_for = |wanted: View| match &self.only {
            Some((view, id)) if *view == wanted => Some(id.clone()),
            _ => None,
        };

        Ok(GetTraffic {
            period: TrafficPeriod {
                since: Some(PERIOD),
                ..TrafficPeriod::default()
            },
            by: Some(by.to_owned()),
            limit: Some(ROWS_MAX),
            route: filter_for(View::Routes),
            consumer: filter_for(View::Consumers),
            upstream: None,
            node: filter_for(View::Nodes)
                .map(|node| names.id(&node))
                .transpose()?,
        })
    }
}

/// A request for the data to display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    Table(Scope),
    /// The config of an upstream.
    Upstream(String),
    /// The last change of this object, or of the whole config.
    LastChange(Option<(Kind, String)>),
    /// The change that created this revision.
    Change(Revision),
}

/// The result of a [`Request`].
#[derive(Debug)]
pub(super) enum Loaded {
    Snapshot(Snapshot),
    Text(String),
}

/// The cluster and its traffic in the last 10 to 20 s. `--once` prints this.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(super) struct Snapshot {
    pub(super) nodes: usize,
    pub(super) healthy_nodes: usize,
    /// The names of the nodes whose requests are missing, because they did not respond.
    pub(super) silent: Vec<String>,
    pub(super) quorum: bool,
    pub(super) revision: Revision,
    pub(super) requests_per_s: f64,
    /// The error rate, from 0 to 1.
    pub(super) errors: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    /// The problems that the nodes have found, the most urgent first.
    pub(super) problems: Vec<FoundProblem>,
    pub(super) rows: Vec<Row>,
}

/// A route, a consumer, a target or a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(super) struct Row {
    pub(super) name: String,
    /// The name that selects the requests of this row. For a target, the name of its upstream.
    #[serde(skip)]
    pub(super) id: String,
    pub(super) requests_per_s: f64,
    /// The fraction of 4xx responses, from 0 to 1.
    pub(super) client_errors: Option<f64>,
    /// The error rate, from 0 to 1.
    pub(super) errors: Option<f64>,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    pub(super) average_ms: Option<f64>,
    /// For a route: its busiest consumer. For a target or a node: its state.
    pub(super) note: String,
    /// True for a target or node that is not healthy.
    pub(super) is_unhealthy: bool,
}

/// Fetches the data for a request from the admin API.
pub(super) async fn fetch(client: &Client, request: &Request) -> Result<Loaded, CommandError> {
    let loading = async {
        match request {
            Request::Table(scope) => fetch_snapshot(client, scope).await.map(Loaded::Snapshot),
            Request::Upstream(name) => fetch_upstream(client, name).await.map(Loaded::Text),
            Request::LastChange(object) => fetch_last_change(client, object.as_ref())
                .await
                .map(Loaded::Text),
            Request::Change(revision) => fetch_change(client, *revision).await.map(Loaded::Text),
        }
    };
    let loaded = tokio::time::timeout(TIMEOUT, Box::pin(loading)).await;
    loaded.unwrap_or_else(|_| Err(CommandError::unknown("no node has answered in time")))
}

/// Fetches the data for a table.
pub(super) async fn fetch_snapshot(
    client: &Client,
    scope: &Scope,
) -> Result<Snapshot, CommandError> {
    let names = match &scope.only {
        Some((View::Nodes, _)) => client.node_names().await,
        _ => NodeNames::default(),
    };
    let query = scope.traffic_query(&names)?;

    // Each call may wait for a node that does not respond, so they run at the same time.
    let fetch_status = Box::pin(client.call(&GetCluster {}));
    let fetch_report = Box::pin(client.call(&query));
    let fetch_problems = Box::pin(client.call(&ListProblems {}));
    let fetch_targets = Box::pin(fetch_target_health(client, scope.view));
    let (status, report, found, targets) =
        tokio::try_join!(fetch_status, fetch_report, fetch_problems, fetch_targets)?;

    Ok(Snapshot {
        problems: found.problems,
        ..combine(scope.view, &status, &report, &targets)
    })
}

/// Fetches the health of all targets, if the view shows it.
async fn fetch_target_health(
    client: &Client,
    view: View,
) -> Result<Vec<TargetHealth>, CommandError> {
    if view != View::Upstreams {
        return Ok(Vec::new());
    }
    let request = GetTargetHealth {
        upstream: None,
        target: None,
    };
    Ok(client.call(&request).await?.items)
}

async fn fetch_upstream(client: &Client, name: &str) -> Result<String, CommandError> {
    let get = GetObject {
        kind: Kind::Upstream,
        name: parse_name(name)?,
    };
    let object = client.call(&get).await?;
    Ok(format!(
        "upstream {name}, last changed at revision {}\n\n{}",
        object.changed,
        output::yaml(&object.spec)?
    ))
}

async fn fetch_last_change(
    client: &Client,
    object: Option<&(Kind, String)>,
) -> Result<String, CommandError> {
    let filter_for = |wanted: Kind| match object {
        Some((kind, name)) if *kind == wanted => parse_name(name).map(Some),
        _ => Ok(None),
    };
    let list = ListChanges {
        filter: EventFilter {
            limit: Some(1),
            ..EventFilter::default()
        },
        route: filter_for(Kind::Route)?,
        consumer: filter_for(Kind::Consumer)?,
        upstream: filter_for(Kind::Upstream)?,
        ..ListChanges::default()
    };

    let history = client.call(&list).await?;
    match history.items.first().and_then(|event| event.revision) {
        Some(revision) => fetch_change(client, revision).await,
        None => Ok("The history has no such change.".to_owned()),
    }
}

async fn fetch_change(client: &Client, revision: Revision) -> Result<String, CommandError> {
    let change = client.call(&GetChange { revision }).await?;
    // Changes of the Kubernetes controller are undone in Kubernetes, and those of keys can't be
    // undone. So they get no hint.
    if change.event.is_by_controller() || change.steps.is_empty() {
        return Ok(describe_change(&change));
    }

    let request = UndoRequest {
        revision,
        keep: Vec::new(),
        dry_run: true,
    };
    // The dry run fails for a viewer, or after a conflicting change. The change is still shown.
    let planned = client.call_with(&Revert {}, &request).await;
    let unprotect = planned.map(|planned| planned.unprotect).unwrap_or_default();
    Ok(format!(
        "{}\nTo undo this change: {}",
        describe_change(&change),
        revert_command(revision, &unprotect)
    ))
}

/// Returns the command that reverts a revision, and confirms the names in `unprotect`.
fn revert_command(revision: Revision, unprotect: &[String]) -> String {
    match gate::flag(unprotect) {
        Some(flag) => format!("gwctl revert {revision} {flag}"),
        None => format!("gwctl revert {revision}"),
    }
}

/// Returns `part / total`, or `None` if the part is unknown or the total is 0.
fn share(part: Option<u64>, total: u64) -> Option<f64> {
    if total == 0 {
        return None;
    }
    Some(part? as f64 / total as f64)
}

/// Merges the API responses into a snapshot without problems. Targets and nodes get a row even
/// without traffic.
pub(super) fn combine(
    view: View,
    status: &ClusterStatus,
    report: &TrafficReport,
    targets: &[TargetHealth],
) -> Snapshot {
    let names = NodeNames::from(status);
    let seconds = report.to_s.saturating_sub(report.from_s).max(1) as f64;
    let traffic_for = |keys: &[&str]| match report.rows.iter().find(|row| row.keys == keys) {
        Some(row) => traffic_row(row, seconds),
        None => Row::default(),
    };

    let rows = match view {
        View::Routes | View::Consumers => report
            .rows
            .iter()
            .map(|row| traffic_row(row, seconds))
            .collect(),
        View::Upstreams => targets
            .iter()
            .map(|target| {
                let keys = [target.target.as_str(), target.upstream.as_str()];
                target_row(target, traffic_for(&keys))
            })
            .collect(),
        View::Nodes => status
            .members
            .iter()
            .map(|node| {
                let key = node.id.to_string();
                node_row(node, names.name(node.id), traffic_for(&[key.as_str()]))
            })
            .collect(),
    };

    Snapshot {
        nodes: status.expected_members().count(),
        healthy_nodes: status
            .members
            .iter()
            .filter(|member| member.health == "healthy")
            .count(),
        quorum: status.quorum,
        revision: status.revision,
        requests_per_s: report.total.requests as f64 / seconds,
        errors: share(Some(report.total.errors), report.total.requests),
        p99_ms: report.total.ms.map(|ms| ms.p99),
        rows,
        silent: report.silent.iter().map(|id| names.name(*id)).collect(),
        problems: Vec::new(),
    }
}

/// Converts the counts of a period of `seconds` to rates.
fn traffic_row(row: &TrafficRow, seconds: f64) -> Row {
    let name = row.keys.first().cloned().unwrap_or_default();
    let busiest = row.busiest.as_ref().map(|busiest| {
        let percent = 100.0 * share(Some(busiest.requests), row.requests).unwrap_or_default();
        format!("{} ({percent:.0} %)", busiest.consumer)
    });
    Row {
        id: name.clone(),
        name,
        requests_per_s: row.requests as f64 / seconds,
        client_errors: share(row.client_errors, row.requests),
        errors: share(row.errors, row.requests),
        p50_ms: row.ms.map(|ms| ms.p50),
        p99_ms: row.ms.map(|ms| ms.p99),
        average_ms: row.average_ms,
        note: busiest.unwrap_or_default(),
        is_unhealthy: false,
    }
}

/// Adds the name and the state of a target to its `traffic`.
fn target_row(target: &TargetHealth, traffic: Row) -> Row {
    let note = match &target.why {
        Some(reason) => format!("{}: {reason}", target.summary),
        None => target.summary.clone(),
    };
    Row {
        name: format!("{} {}", target.upstream, target.target),
        id: target.upstream.to_string(),
        note,
        // Drained and terminating targets are out of service on purpose.
        is_unhealthy: !matches!(target.state.as_str(), "in_use" | "drained" | "terminating"),
        ..traffic
    }
}

/// Adds the name and the state of a node to its `traffic`.
fn node_row(node: &MemberStatus, name: String, traffic: Row) -> Row {
    let is_unhealthy = node.health != "healthy";
    let note = if is_unhealthy {
        node.health.clone()
    } else if let Some(revision) = node.installed {
        format!("{}, revision {revision}", node.role)
    } else {
        node.role.clone()
    };
    Row {
        id: name.clone(),
        name,
        note,
        is_unhealthy,
        ..traffic
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_to_revert_has_the_flag_that_the_gate_needs() {
        assert_eq!(revert_command(Revision(7), &[]), "gwctl revert 7");
        assert_eq!(
            revert_command(Revision(7), &["admin".to_owned()]),
            "gwctl revert 7 --unprotect admin"
        );
    }
}

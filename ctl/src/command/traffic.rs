//! `gwctl traffic`: statistics of requests, errors and latency.

mod csv;
pub(crate) mod format;

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use model::{
    Kind, Name, NodeId, Revision,
    api::{
        CompareTraffic, FoundProblem, GetTraffic, ListProblems, ListUnusedRoutes, Severity,
        TrafficPeriod, TrafficReport,
    },
    duration,
};

use crate::{
    client::{Client, NodeNames},
    command::doctor,
    error::CommandError,
    global::Global,
    output::{self, Format, fit::line_width},
};

/// The maximum number of routes of a consumer or upstream whose problems are shown.
const ROUTES_MAX: usize = 1_000;

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl traffic
  gwctl traffic --route orders --by consumer --since 1h
  gwctl traffic --route orders --by upstream
  gwctl traffic --consumer acme --by reason
  gwctl traffic --by address
  gwctl traffic --compare 42
  gwctl traffic --unused 90d")]
pub(crate) struct Traffic {
    /// Group requests by `route`, `consumer`, `route,consumer`, `upstream`, `target`, `node`,
    /// `status`, `reason`, `reason,policy`, `label:NAME`, `label:NAME,consumer`, `address` of the
    /// client, or `path` if no route matches.
    #[arg(long, default_value = "route", conflicts_with_all = ["compare", "unused"])]
    by: String,
    /// Count only requests of this route.
    #[arg(long, conflicts_with_all = ["compare", "unused"])]
    route: Option<Name>,
    /// Count only requests of this consumer.
    #[arg(long, conflicts_with_all = ["compare", "unused"])]
    consumer: Option<Name>,
    /// Count only requests to this upstream.
    #[arg(long, conflicts_with_all = ["compare", "unused", "consumer"])]
    upstream: Option<Name>,
    /// Count only requests to the node with this name or id.
    #[arg(long, conflicts_with_all = ["compare", "unused"])]
    node: Option<String>,
    /// Count only requests that are newer than this, such as `1h` or `90d`.
    #[arg(
        long,
        default_value = "5m",
        value_name = "DURATION",
        value_parser = duration::parse,
        conflicts_with_all = ["compare", "unused"]
    )]
    since: Duration,
    /// Count the requests from this time on, such as `2026-12-24T14:00`.
    #[arg(
        long,
        value_name = "TIME",
        value_parser = parse_time,
        conflicts_with_all = ["compare", "unused", "since"]
    )]
    from: Option<u64>,
    /// Count the requests before this time.
    #[arg(
        long,
        value_name = "TIME",
        value_parser = parse_time,
        conflicts_with_all = ["compare", "unused"]
    )]
    to: Option<u64>,
    /// Number of rows to show, the busiest first.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Compare up to 10 minutes before and after this revision, and show regressions.
    #[arg(long, value_name = "REVISION")]
    compare: Option<u64>,
    /// Show the routes without a request in this time.
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = duration::parse,
        conflicts_with = "compare"
    )]
    unused: Option<Duration>,
}

/// Parses a local time, or a time with an offset. Returns seconds since the Unix epoch.
fn parse_time(text: &str) -> Result<u64, String> {
    let time = text
        .parse::<Timestamp>()
        .or_else(|_| parse_local_time(text))
        .map_err(|_| {
            format!("{text:?} is not a time: write 2026-12-24T14:00 or 2026-12-24T14:00Z")
        })?;
    u64::try_from(time.as_second()).map_err(|_| format!("{text:?} is before 1970"))
}

/// Parses a time without an offset, in the time zone of this machine.
fn parse_local_time(text: &str) -> Result<Timestamp, jiff::Error> {
    let time: DateTime = text.parse()?;
    Ok(time.to_zoned_datetime(TimeZone::system())?.timestamp())
}

impl Traffic {
    /// True if the command can print CSV with these options.
    pub(crate) fn has_csv(&self) -> bool {
        self.compare.is_none() && self.unused.is_none()
    }

    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        if let Some(revision) = self.compare {
            let request = CompareTraffic {
                revision: Revision(revision),
            };
            let (compared, names) = client.with_node_names(client.call(&request)).await?;
            return output::print(global.output, &compared, |compared| {
                format::comparison(compared, &names)
            });
        }

        if let Some(since) = self.unused {
            let request = ListUnusedRoutes { since: Some(since) };
            let (unused, names) = client.with_node_names(client.call(&request)).await?;
            return output::print(global.output, &unused, |unused| {
                format::unused(unused, since.as_secs(), &names)
            });
        }

        self.show_report(global, &client).await
    }

    async fn show_report(self, global: &Global, client: &Client) -> Result<(), CommandError> {
        let node = match &self.node {
            Some(node) => Some(client.node_names().await.id(node)?),
            None => None,
        };
        let query = GetTraffic {
            period: TrafficPeriod {
                since: Some(self.since),
                from_s: self.from,
                to_s: self.to,
            },
            by: Some(self.by),
            limit: Some(self.limit),
            route: self.route.as_ref().map(Name::to_string),
            consumer: self.consumer.as_ref().map(Name::to_string),
            upstream: self.upstream.as_ref().map(Name::to_string),
            node,
        };

        // Current problems say nothing about a period that has ended.
        let includes_now = self.to.is_none();
        let shows_problems = includes_now && !matches!(global.output, Format::Json | Format::Csv);
        let fetch_problems = Box::pin(async {
            if shows_problems {
                related_problems(client, &query).await
            } else {
                Ok(Vec::new())
            }
        });
        let fetch_report = client.with_node_names(client.call(&query));
        let ((mut report, names), related) = tokio::try_join!(fetch_report, fetch_problems)?;

        // The report may count requests of nodes that have since left the cluster.
        let names = names.with_former(&report.former);
        if report.by == "node" {
            replace_node_ids(&mut report, &names);
        }
        if global.output == Format::Csv {
            output::note_lines(&format::omissions(&report, &names));
            return output::write(&csv::report(&report));
        }

        let mut problems = String::new();
        for problem in &related {
            problems += &doctor::headline(problem, line_width());
        }

        let mut legend = String::new();
        if report.by.starts_with("reason") {
            let reasons = report.rows.iter().filter_map(|row| row.keys.first());
            legend = client.legend(global.output).await.explain(reasons);
        }
        output::print(global.output, &report, |report| {
            format::report(report, &names, &problems) + &legend
        })
    }
}

/// Replaces the node ids in the keys of a `--by node` report with the names of the nodes.
fn replace_node_ids(report: &mut TrafficReport, names: &NodeNames) {
    for key in report.rows.iter_mut().flat_map(|row| &mut row.keys) {
        if let Ok(id) = key.parse() {
            *key = names.name(NodeId(id));
        }
    }
}

/// Returns the problems of the selected route, consumer or upstream, or else all critical problems.
async fn related_problems(
    client: &Client,
    query: &GetTraffic,
) -> Result<Vec<FoundProblem>, CommandError> {
    let request = ListProblems {};
    let fetch_problems = Box::pin(client.call(&request));
    let fetch_routes = Box::pin(selected_routes(client, query));
    let (report, routes) = tokio::try_join!(fetch_problems, fetch_routes)?;

    let mut problems = report.problems;
    problems.retain(|problem| match &routes {
        Some(routes) => is_related(problem, routes, query.upstream.as_deref()),
        None => problem.severity == Severity::Critical,
    });
    Ok(problems)
}

/// Returns the routes that had the selected requests, or `None` if the query selects no route,
/// consumer or upstream.
async fn selected_routes(
    client: &Client,
    query: &GetTraffic,
) -> Result<Option<BTreeSet<String>>, CommandError> {
    if let Some(route) = &query.route {
        return Ok(Some(BTreeSet::from([route.clone()])));
    }
    if query.upstream.is_none() && query.consumer.is_none() {
        return Ok(None);
    }

    let by_route = GetTraffic {
        by: Some("route".to_owned()),
        limit: Some(ROUTES_MAX),
        ..query.clone()
    };
    let report = client.call(&by_route).await?;
    let routes = report.rows.into_iter().flat_map(|row| row.keys);
    Ok(Some(routes.collect()))
}

/// True if the problem affects any of the routes. But if `upstream` is selected, a problem of an
/// upstream must have that name, because a route can have several upstreams.
fn is_related(problem: &FoundProblem, routes: &BTreeSet<String>, upstream: Option<&str>) -> bool {
    match (upstream, problem.about.name_of(Kind::Upstream)) {
        (Some(upstream), Some(blamed_upstream)) => upstream == blamed_upstream,
        _ => problem
            .routes
            .iter()
            .any(|route| routes.contains(route.as_str())),
    }
}

#[cfg(test)]
mod tests {
    use model::api::{ProblemKind, ProblemSubject};

    use super::*;

    #[test]
    fn times_have_an_offset_or_are_local() {
        assert_eq!(parse_time("2026-12-24T14:00Z"), Ok(1_798_120_800));
        assert_eq!(parse_time("2026-12-24T14:00+02:00"), Ok(1_798_113_600));
        assert!(parse_time("2026-12-24T14:00").is_ok());
        assert!(
            parse_time("2pm")
                .unwrap_err()
                .contains("write 2026-12-24T14:00")
        );
    }

    #[test]
    fn an_upstream_has_its_own_problems_and_those_of_its_routes() {
        let routes = BTreeSet::from(["shop".to_owned()]);
        let upstream = |name: &str| ProblemSubject::object(Kind::Upstream, name);
        let change = ProblemSubject::Revision {
            revision: Revision(7),
        };
        for (kind, subject, route, expected) in [
            (ProblemKind::TargetsOut, upstream("stable"), "idle", true),
            (ProblemKind::TargetsOut, upstream("canary"), "shop", false),
            (ProblemKind::ErrorsUp, upstream("canary"), "shop", false),
            (ProblemKind::ErrorsUp, change.clone(), "shop", true),
            (ProblemKind::ErrorsUp, change, "forum", false),
        ] {
            let found = FoundProblem {
                routes: vec![Name::new(route).unwrap()],
                ..FoundProblem::new(kind, subject, "", "", "")
            };
            assert_eq!(
                is_related(&found, &routes, Some("stable")),
                expected,
                "{found:?}"
            );
            assert_eq!(
                is_related(&found, &routes, None),
                route == "shop",
                "{found:?}"
            );
        }
    }
}

//! Formats the reports of `gwctl traffic` as text.

use base::clock::Timestamp;
use model::{
    NodeId,
    api::{
        ComparedRoute, ComparedSide, TrafficComparison, TrafficReport, TrafficRow, UnusedRoutes,
        Worse,
    },
};

use crate::{
    client::NodeNames,
    output::{
        number::{count, duration, part, size},
        table::{Table, omitted_rows},
        time::{format_span, local_time},
    },
};

/// A period that ended at most this long ago is shown as "last 5m" instead of with its times.
const RECENT_END_S: u64 = 60;

fn format_silent_nodes(nodes: &[NodeId], names: &NodeNames) -> String {
    let mut text = String::new();
    for node in nodes.iter().map(|id| names.name(*id)) {
        text.push_str(&format!(
            "node {node}: no response, so its newest requests are missing here\n"
        ));
    }
    text
}

/// Returns notes on the rows and the nodes that are missing from the report.
pub(super) fn omissions(report: &TrafficReport, names: &NodeNames) -> String {
    let mut text = omitted_rows(report.more);
    for node in report.left.iter().map(|id| names.name(*id)) {
        text.push_str(&format!(
            "node {node}: has left the cluster, so some of its requests are missing here\n"
        ));
    }
    for gap in &report.restores {
        let [from, to] = [gap.from_s, gap.to_s].map(local_time);
        text.push_str(&format!(
            "a backup was restored, so the requests between {from} and {to} are missing here\n"
        ));
    }
    text + &format_silent_nodes(&report.silent, names)
}

/// Formats the report: a summary line, the lines of `problems`, and a table with the rows.
pub(super) fn report(report: &TrafficReport, names: &NodeNames, problems: &str) -> String {
    let mut text = summary(report) + problems;
    if !report.rows.is_empty() {
        text.push('\n');
        text.push_str(&table(report));
    } else if report.by == "path" && report.total.requests > 0 {
        text.push_str("No request without a route was found\n");
    } else if report.by.starts_with("reason") && report.total.requests > 0 {
        text.push_str("No request has failed\n");
    }
    text + &omissions(report, names)
}

/// Formats the requests per second. Only low rates have a decimal.
fn format_rate(requests: u64, seconds: u64) -> String {
    let rate = requests as f64 / seconds as f64;
    if rate >= 10.0 {
        let rounded = (requests + seconds / 2) / seconds;
        count(rounded)
    } else {
        format!("{rate:.1}")
    }
}

/// Formats the totals and the period of a report as one line.
fn summary(report: &TrafficReport) -> String {
    let TrafficReport {
        from_s,
        to_s,
        total,
        nodes,
        ..
    } = report;
    let seconds = to_s.saturating_sub(*from_s).max(1);
    let rate = format_rate(total.requests, seconds);
    let noun = if total.requests == 1 {
        "request"
    } else {
        "requests"
    };

    let mut text = format!("{} {noun} ({rate}/s)", count(total.requests));
    if total.requests > 0 {
        text.push_str(&format!(", {} errors", part(total.errors, total.requests)));
    }
    if let Some(ms) = total.ms {
        text.push_str(&format!(", p99 {}", duration(ms.p99)));
    }
    if total.cost > 0 {
        text.push_str(&format!(", cost {}", count(total.cost)));
    }

    let period = match Timestamp::now().as_secs().saturating_sub(*to_s) {
        0..=RECENT_END_S => format!("last {}", format_span(seconds)),
        _ => format!("{} to {}", local_time(*from_s), local_time(*to_s)),
    };
    let responded = nodes.len();
    let queried = responded + report.silent.len();
    format!("{text} ({period}, {responded} of {queried} nodes)\n")
}

/// Returns the headings of the key columns.
pub(super) fn headings(by: &str) -> Vec<String> {
    // Upstreams can share a target, so the key of a target includes its upstream.
    let by = if by == "target" {
        "target,upstream"
    } else {
        by
    };
    by.split(',')
        .map(|word| word.trim_start_matches("label:").to_uppercase())
        .collect()
}

/// Returns the headings of the columns that follow the keys.
pub(super) fn columns(report: &TrafficReport) -> Vec<&'static str> {
    let has_bytes = report.rows.iter().any(|row| row.bytes.is_some());
    let has_averages = report.rows.iter().any(|row| row.average_ms.is_some());
    let mut columns = match report.by.as_str() {
        "status" | "reason" | "reason,policy" => vec!["REQUESTS", "SHARE"],
        "address" | "path" => vec!["REQUESTS (APPROXIMATE)"],
        _ if !has_bytes => {
            vec!["REQUESTS", "4XX", "ERRORS", "P50", "P95", "P99"]
        }
        // Per-consumer rows, also with `--consumer`, have averages instead of quantiles.
        _ if has_averages => {
            vec![
                "REQUESTS", "REFUSED", "4XX", "ERRORS", "AVERAGE", "BYTES", "LAST",
            ]
        }
        _ => vec![
            "REQUESTS",
            "4XX",
            "ERRORS",
            "P50",
            "P95",
            "P99",
            "BYTES",
            "BUSIEST CONSUMER",
        ],
    };

    if report.rows.iter().any(|row| row.cost > 0) {
        let position = columns
            .iter()
            .position(|column| *column == "BYTES")
            .unwrap_or(columns.len());
        columns.insert(position, "COST");
    }
    columns
}

/// Formats the rows. If long names make the table too wide, it has fewer columns.
fn table(report: &TrafficReport) -> String {
    let columns = columns(report);
    let keys = headings(&report.by);
    let head: Vec<&str> = keys
        .iter()
        .map(String::as_str)
        .chain(columns.iter().copied())
        .collect();

    // The busiest consumer is always last, and is the only text after the keys.
    let mut numeric_columns = keys.len()..head.len();
    if columns.contains(&"BUSIEST CONSUMER") {
        numeric_columns.end -= 1;
    }
    let optional = &["P95", "BYTES", "P50", "BUSIEST CONSUMER"];
    let mut table = Table::new(&head)
        .with_numbers(numeric_columns)
        .with_optional(optional);

    for row in &report.rows {
        let cells = columns.iter().map(|column| match *column {
            "SHARE" => part(row.requests, report.total.requests),
            column => cell(row, column),
        });
        table.row(row.keys.iter().cloned().chain(cells));
    }
    table.text()
}

/// Formats the cell below the heading `column`. It is empty if the row has no such value.
pub(crate) fn cell(row: &TrafficRow, column: &str) -> String {
    let cell = match column {
        "REQUESTS" | "REQUESTS (APPROXIMATE)" => Some(count(row.requests)),
        "REFUSED" => row.refused.map(count),
        "4XX" => row.client_errors.map(|errors| part(errors, row.requests)),
        "ERRORS" => row.errors.map(|errors| part(errors, row.requests)),
        "P50" => row.ms.map(|ms| duration(ms.p50)),
        "P95" => row.ms.map(|ms| duration(ms.p95)),
        "P99" => row.ms.map(|ms| duration(ms.p99)),
        "AVERAGE" => row.average_ms.map(duration),
        "COST" => Some(count(row.cost)),
        "BYTES" => row.bytes.map(size),
        "LAST" => row.last_s.map(|last_s| {
            let age_s = Timestamp::now().as_secs().saturating_sub(last_s);
            format!("{} ago", format_span(age_s))
        }),
        // The only remaining heading is `BUSIEST CONSUMER`.
        _ => row.busiest.as_ref().map(|busiest| {
            let share = part(busiest.requests, row.requests);
            format!("{} ({share})", busiest.consumer)
        }),
    };
    cell.unwrap_or_default()
}

/// Formats the traffic before and after a revision.
pub(super) fn comparison(compared: &TrafficComparison, names: &NodeNames) -> String {
    let TrafficComparison {
        revision,
        installed_s,
        routes,
        ..
    } = compared;
    let mut text = format!(
        "revision {revision}, installed at {}: ",
        local_time(*installed_s)
    );
    text.push_str(&format_verdict(routes));
    for route in routes.iter().filter(|route| route.has_lost_requests) {
        text.push_str(&format!(
            "Requests of route `{}` now get no route, or another owner's. Their responses are \
             missing here.\n",
            route.route
        ));
    }
    for other in &compared.together_with {
        text.push_str(&format!(
            "This includes the effects of revision {other}, which is too near to tell them apart.\n"
        ));
    }

    if !routes.is_empty() {
        let head = [
            "ROUTE", "REQUESTS", "AFTER", "4XX", "AFTER", "ERRORS", "AFTER", "P99", "AFTER",
            "WORSE",
        ];
        let mut table = Table::new(&head).with_numbers(1..head.len() - 1);
        for route in routes {
            table.row(compared_row(route));
        }
        text.push('\n');
        text.push_str(&table.text());
        text.push_str("Each pair of columns has up to 10 minutes before and after the revision.\n");
    }
    text + &format_silent_nodes(&compared.silent, names)
}

/// Returns a line that says how many routes have become worse, or why that is unknown.
fn format_verdict(routes: &[ComparedRoute]) -> String {
    let worse = routes.iter().filter(|route| route.worse.is_some()).count();
    match worse {
        0 if routes.iter().any(|route| route.has_lost_requests) => {
            "requests have left your routes\n".to_owned()
        }
        0 if routes.iter().all(|route| route.before.requests == 0) => {
            "there were no requests before it to compare with\n".to_owned()
        }
        0 if routes.iter().all(|route| route.after.requests == 0) => {
            "no requests to compare yet; they count from the next full minute\n".to_owned()
        }
        0 => "no route has become worse\n".to_owned(),
        1 => "1 route has become worse\n".to_owned(),
        _ => format!("{worse} routes have become worse\n"),
    }
}

fn compared_row(compared: &ComparedRoute) -> [String; 10] {
    let ComparedRoute {
        route,
        before,
        after,
        worse,
        ..
    } = compared;
    let errors = |side: &ComparedSide| part(side.errors, side.requests);
    let p99 = |side: &ComparedSide| side.p99_ms.map(duration).unwrap_or_default();
    let worse = worse.map(|worse| match worse {
        Worse::Errors { .. } => "errors",
        Worse::ClientErrors { .. } => "4xx",
        Worse::Redirects { .. } => "redirects",
        Worse::Slower { .. } => "slower",
    });
    [
        route.clone(),
        count(before.requests),
        count(after.requests),
        part(before.client_errors, before.requests),
        part(after.client_errors, after.requests),
        errors(before),
        errors(after),
        p99(before),
        p99(after),
        worse.unwrap_or_default().to_owned(),
    ]
}

/// Lists unused routes. `period_s` is the length of the requested period.
pub(super) fn unused(unused: &UnusedRoutes, period_s: u64, names: &NodeNames) -> String {
    let mut text = match unused.routes.len() {
        0 => "every route was used".to_owned(),
        1 => "1 route was not used".to_owned(),
        routes => format!("{routes} routes were not used"),
    };
    text.push_str(&format!(" since {}\n", local_time(unused.from_s)));

    let covered_s = Timestamp::now().as_secs().saturating_sub(unused.from_s);
    // Warn if the statistics cover less than 90 % of the requested period.
    if covered_s < period_s - period_s / 10 {
        text.push_str(&format!(
            "Warning: the nodes have statistics for only {}\n",
            format_span(covered_s)
        ));
    }
    for route in &unused.routes {
        text.push_str(&format!("{route}\n"));
    }
    text + &format_silent_nodes(&unused.silent, names)
}

#[cfg(test)]
mod tests {
    use model::{
        Revision,
        api::{BusiestConsumer, Quantiles, TrafficTotal},
    };

    use super::*;

    fn comparison(compared: &TrafficComparison) -> String {
        super::comparison(compared, &NodeNames::default())
    }

    fn example() -> TrafficReport {
        let ms = Some(Quantiles {
            p50: 4.04,
            p95: 9.9,
            p99: 18.3,
        });
        TrafficReport {
            from_s: Timestamp::now().as_secs() - 300,
            to_s: Timestamp::now().as_secs(),
            total: TrafficTotal {
                requests: 372_000,
                client_errors: 3,
                errors: 10_044,
                bytes: 1,
                cost: 0,
                ms,
            },
            by: "route".into(),
            rows: vec![TrafficRow {
                keys: vec!["orders".into()],
                requests: 243_600,
                client_errors: Some(731),
                errors: Some(9_988),
                bytes: Some(3 << 20),
                ms,
                busiest: Some(BusiestConsumer {
                    consumer: "acme".into(),
                    requests: 148_596,
                }),
                ..TrafficRow::default()
            }],
            more: 2,
            nodes: vec![NodeId(1), NodeId(2)],
            silent: vec![NodeId(3)],
            left: Vec::new(),
            former: Vec::new(),
            restores: Vec::new(),
        }
    }

    #[test]
    fn a_report_says_first_whether_all_is_well() {
        let text = report(&example(), &NodeNames::default(), "a problem\n");
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[0],
            "372,000 requests (1,240/s), 2.7 % errors, p99 18 ms (last 5m, 2 of 3 nodes)"
        );
        assert_eq!(lines[1], "a problem");
        assert!(
            lines[4].contains("243,600") && lines[4].ends_with("3.0 MiB  acme (61.0 %)"),
            "{text}"
        );
        assert!(text.ends_with(
            "2 more are not shown\nnode 3: no response, so its newest requests are missing here\n"
        ));
        assert!(lines.iter().all(|line| line.len() <= 100), "{text}");
    }

    #[test]
    fn costs_are_shown_only_if_there_are_any() {
        let text = |shown: &TrafficReport| report(shown, &NodeNames::default(), "");
        let csv = crate::command::traffic::csv::report;
        let mut shown = example();
        assert!(!text(&shown).to_lowercase().contains("cost") && !csv(&shown).contains("cost"));
        shown.total.cost = 52_000;
        shown.rows[0].cost = 41_000;
        for part in [", cost 52,000 (", " COST ", " 41,000 "] {
            assert!(text(&shown).contains(part), "{}", text(&shown));
        }
        assert!(csv(&shown).contains("p99_ms,cost") && csv(&shown).contains(",18.3,41000"));
    }

    #[test]
    fn a_comparison_names_what_is_worse() {
        let side = |errors| ComparedSide {
            requests: 1_000,
            client_errors: 0,
            errors,
            p99_ms: Some(12.0),
        };
        let worse = Some(Worse::Errors { from: 0.0, to: 0.1 });
        let routes = vec![ComparedRoute {
            route: "orders".into(),
            before: side(0),
            after: side(100),
            worse,
            has_lost_requests: false,
        }];
        let compared = TrafficComparison {
            revision: Revision(42),
            installed_s: Timestamp::now().as_secs(),
            routes,
            together_with: vec![Revision(43)],
            silent: Vec::new(),
        };
        let text = comparison(&compared);
        assert!(text.contains("the effects of revision 43"), "{text}");
        assert!(
            text.contains("1 route has become worse") && text.contains("  errors\n"),
            "{text}"
        );
    }

    #[test]
    fn missing_numbers_are_no_all_clear() {
        let compared = |before: u64, after: u64, has_lost_requests: bool| {
            let [before, after] = [before, after].map(|requests| ComparedSide {
                requests,
                client_errors: 0,
                errors: 0,
                p99_ms: None,
            });
            let routes = vec![ComparedRoute {
                route: "orders".into(),
                before,
                after,
                worse: None,
                has_lost_requests,
            }];
            comparison(&TrafficComparison {
                revision: Revision(42),
                installed_s: 0,
                routes,
                together_with: Vec::new(),
                silent: Vec::new(),
            })
        };
        assert!(compared(9, 9, false).contains("no route has become worse"));
        assert!(!compared(9, 9, true).contains("no route has become worse"));
        assert!(compared(9, 0, false).contains("no requests to compare yet"));
        assert!(compared(0, 9, false).contains("no requests before it"));

        let routes = UnusedRoutes {
            from_s: Timestamp::now().as_secs() - 3_600,
            routes: Vec::new(),
            silent: Vec::new(),
        };
        let text = |period_s| unused(&routes, period_s, &NodeNames::default());
        assert!(text(86_400).contains("only 60m") && !text(3_600).contains("only"));
    }

    #[test]
    fn only_the_cluster_says_what_is_worse() {
        let side = |requests, errors| ComparedSide {
            requests,
            client_errors: 0,
            errors,
            p99_ms: None,
        };
        let route = ComparedRoute {
            route: "a".into(),
            before: side(44, 0),
            after: side(3, 3),
            worse: None,
            has_lost_requests: false,
        };
        assert_eq!(compared_row(&route)[9], "");

        let worse = Some(Worse::Redirects { from: 0.0, to: 1.0 });
        assert_eq!(
            compared_row(&ComparedRoute { worse, ..route })[9],
            "redirects"
        );
    }
}

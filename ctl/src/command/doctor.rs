//! `gwctl doctor`: checks the cluster for problems, and suggests fixes.

use base::clock::Timestamp;
use clap::Args;
use model::{
    Name, NodeId,
    api::{AcceptTraffic, FoundProblem, ListProblems, ProblemKind, ProblemReport, Severity},
};

use crate::{
    failure::Failure,
    global::Global,
    output::{
        self,
        fit::line_width,
        number::share,
        time::{age, local_time},
    },
    text::{join, paragraph},
};

/// The options of `gwctl doctor`.
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// End the problem of this route's traffic. Its present traffic counts as usual from now on.
    #[arg(long, value_name = "ROUTE")]
    accept: Option<Name>,
}

impl Doctor {
    /// Runs the command. Exits with [`crate::failure::FOUND`] if there is a problem.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        if let Some(route) = self.accept {
            client
                .call(&AcceptTraffic {
                    route: route.clone(),
                })
                .await?;
            output::note(&format!(
                "The present traffic of route {route} counts as usual from now on."
            ));
            return Ok(());
        }

        let report = client.call(&ListProblems {}).await?;
        let names = client.node_names().await;
        output::print(global.output, &report, |report| {
            describe(
                report,
                |id| names.name(id),
                Timestamp::now().as_millis(),
                line_width(),
            )
        })?;

        let is_well = report.problems.iter().all(|found| found.ended_ms.is_some())
            && report.silent.is_empty();
        if is_well {
            Ok(())
        } else {
            Err(Failure::found())
        }
    }
}

/// Formats a problem as one sentence, with its start or its end.
pub(super) fn headline(found: &FoundProblem, width: usize) -> String {
    let when = match found.ended_ms {
        Some(ended_ms) => format!("recovered at {}", local_time(ended_ms / 1_000)),
        None => format!("since {}", local_time(found.since_ms / 1_000)),
    };
    paragraph("", &format!("{} ({when})", found.what), width)
}

fn describe(
    report: &ProblemReport,
    name: impl Fn(NodeId) -> String,
    now_ms: u64,
    width: usize,
) -> String {
    let wrapped = |indent: &str, line: &str| paragraph(indent, line, width);
    let names = |ids: &[NodeId]| join(ids.iter().copied().map(&name), ", ");
    let mut text = String::new();
    for found in &report.problems {
        let FoundProblem {
            problem,
            what,
            clients,
            next,
            since_ms,
            nodes,
            ..
        } = found;
        if found.ended_ms.is_some() {
            text += &headline(found, width);
            continue;
        }

        let severity = if found.severity == Severity::Critical {
            "critical"
        } else {
            "warning"
        };
        let reporters = if nodes.len() == report.nodes.len() && nodes.len() > 1 {
            "all nodes".to_owned()
        } else {
            names(nodes)
        };
        let now = found.impact.map(|impact| {
            format!(
                " (now {}, peak {})",
                share(impact.share),
                share(impact.peak)
            )
        });
        text += &wrapped("", &format!("{}: {what}", problem.as_str()));
        text += &wrapped(
            "  ",
            &format!(
                "Found: {} by {reporters} ({severity})",
                age(*since_ms, now_ms)
            ),
        );
        text += &wrapped(
            "  ",
            &format!("Clients: {clients}{}", now.unwrap_or_default()),
        );
        text += &wrapped("  ", &format!("Next: {next}"));
    }

    if !report.silent.is_empty() {
        text += &wrapped(
            "",
            &format!(
                "No response from {}: gwctl cluster status",
                names(&report.silent)
            ),
        );
    }

    let open = || {
        report
            .problems
            .iter()
            .filter(|found| found.ended_ms.is_none())
    };
    let is_passed = |kind: &&ProblemKind| !open().any(|found| found.problem == **kind);
    let passed = ProblemKind::ALL
        .iter()
        .filter(is_passed)
        .count()
        .min(report.checks);
    let problems = match open().count() {
        0 if report.silent.is_empty() => "No problems".to_owned(),
        0 => "Not all nodes were checked".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let answered = report.nodes.len();
    let all = report.nodes.len() + report.silent.len();
    text + &format!("{problems}, {passed} checks passed on {answered} of {all} nodes\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_says_what_to_do_next() {
        let found = FoundProblem {
            nodes: vec![NodeId(1), NodeId(2)],
            ..FoundProblem::new(
                ProblemKind::TargetsOut,
                "orders",
                "1 of 3 targets of upstream orders is unavailable",
                "not affected",
                "gwctl targets --upstream orders",
            )
        };
        let mut report = ProblemReport {
            problems: vec![found],
            checks: 13,
            nodes: vec![NodeId(1), NodeId(2)],
            silent: Vec::new(),
        };
        let name = |id| format!("gw-{id}");
        let want = "\
TargetsOut: 1 of 3 targets of upstream orders is unavailable
  Found: 5m ago by all nodes (warning)
  Clients: not affected
  Next: gwctl targets --upstream orders
1 problem, 13 checks passed on 2 of 2 nodes
";
        assert_eq!(describe(&report, name, 300_000, 100), want);

        let narrow = describe(&report, name, 300_000, 48);
        assert!(narrow.lines().all(|line| line.len() <= 48), "{narrow}");
        report.problems.clear();
        report.silent.push(NodeId(3));

        let text = describe(&report, name, 0, 100);
        assert!(
            text.starts_with("No response from gw-3") && text.ends_with("on 2 of 3 nodes\n"),
            "{text}"
        );
    }
}

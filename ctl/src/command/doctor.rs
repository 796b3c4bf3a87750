//! `gwctl doctor`: checks the cluster for problems, and suggests fixes.

use base::clock;
use clap::Args;
use model::api::{FoundProblem, ListProblems, ProblemKind, ProblemReport};

use crate::{
    command::history::age,
    failure::Failure,
    global::Global,
    output,
    text::{LINE_WIDTH, join, sanitize, wrap},
};

/// The command has no options.
#[derive(Debug, Args)]
pub(crate) struct Doctor {}

impl Doctor {
    /// Runs the command. Exits with [`crate::failure::FOUND`] if there is a problem.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let report = global.client()?.call(&ListProblems {}).await?;
        output::print(global.output, &report, |report| describe(report, clock::unix_ms()))?;
        if report.problems.is_empty() && report.silent.is_empty() { Ok(()) } else { Err(Failure::found()) }
    }
}

fn describe(report: &ProblemReport, now_ms: u64) -> String {
    let mut text = String::new();
    for found in &report.problems {
        let FoundProblem { problem, what, clients, next, since_ms, nodes, .. } = found;
        let reporters = match nodes.len() {
            count if count == report.nodes.len() && count > 1 => "all nodes".to_owned(),
            _ => format!("node {}", join(nodes, ", ")),
        };
        let lines = [
            ("", format!("{}: {what}", problem.as_str())),
            ("  ", format!("Found: {} by {reporters}", age(*since_ms, now_ms))),
            ("  ", format!("Clients: {clients}")),
            ("  ", format!("Next: {next}")),
        ];
        for (indent, line) in lines {
            text.push_str(&format!("{indent}{}\n", wrap(&sanitize(&line), LINE_WIDTH - 4).join("\n    ")));
        }
    }
    if !report.silent.is_empty() {
        text.push_str(&format!(
            "No response from node {}: gwctl cluster status\n",
            join(&report.silent, ", ")
        ));
    }
    let is_passed = |kind: &&ProblemKind| !report.problems.iter().any(|found| found.problem == **kind);
    let passed = ProblemKind::ALL.iter().filter(is_passed).count().min(report.checks);
    let problems = match report.problems.len() {
        0 => "No problems".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let (answered, all) = (report.nodes.len(), report.nodes.len() + report.silent.len());
    text.push_str(&format!("{problems}, {passed} checks passed on {answered} of {all} nodes\n"));
    text
}

#[cfg(test)]
mod tests {
    use model::NodeId;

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
            checks: ProblemKind::ALL.len(),
            nodes: vec![NodeId(1), NodeId(2)],
            silent: Vec::new(),
        };
        let want = "\
TargetsOut: 1 of 3 targets of upstream orders is unavailable
  Found: 5m ago by all nodes
  Clients: not affected
  Next: gwctl targets --upstream orders
1 problem, 13 checks passed on 2 of 2 nodes
";
        assert_eq!(describe(&report, 300_000), want);
        report.problems.clear();
        report.silent.push(NodeId(3));
        let text = describe(&report, 0);
        assert!(text.starts_with("No response from node 3") && text.ends_with("on 2 of 3 nodes\n"), "{text}");
    }
}

//! The JSON of a [`CheckReport`] between nodes.
//!
//! A node of 0.1.0 can't parse a report with an unknown kind in `problems`, and would list its sender
//! as silent. It ignores unknown fields, so such problems have their own field.

use std::collections::BTreeMap;

use model::api::{FoundProblem, ProblemKind};
use serde::{Deserialize, Serialize};

use super::CheckReport;

/// The kinds that a node of 0.1.0 does not know.
const NEWER_KINDS: [ProblemKind; 2] = [ProblemKind::BackupFailed, ProblemKind::FloatingIpDown];

#[derive(Serialize, Deserialize)]
pub(super) struct WireReport {
    problems: Vec<FoundProblem>,
    #[serde(default)]
    newer_problems: Vec<FoundProblem>,
    settings: BTreeMap<String, String>,
}

impl From<CheckReport> for WireReport {
    fn from(report: CheckReport) -> Self {
        let (newer_problems, problems) =
            report.problems.into_iter().partition(|found| NEWER_KINDS.contains(&found.problem));
        Self { problems, newer_problems, settings: report.settings }
    }
}

impl From<WireReport> for CheckReport {
    fn from(mut report: WireReport) -> Self {
        report.problems.append(&mut report.newer_problems);
        Self { problems: report.problems, settings: report.settings }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_node_gets_only_the_kinds_that_it_knows() {
        let kinds = [ProblemKind::DiskFull, ProblemKind::BackupFailed, ProblemKind::FloatingIpDown];
        let problems = kinds.map(|kind| FoundProblem::new(kind, "", "", "", "")).to_vec();
        let report = CheckReport { problems, settings: BTreeMap::new() };
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["problems"].as_array().unwrap().len(), 1);
        assert_eq!(serde_json::from_value::<CheckReport>(json).unwrap(), report);
        assert!(serde_json::from_str::<CheckReport>(r#"{"problems": [], "settings": {}}"#).is_ok());
    }
}

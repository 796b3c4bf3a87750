//! `gwctl targets`: shows the state of upstream targets in the cluster.

use std::time::Duration;

use clap::Args;
use model::{
    Name,
    api::{GetTargetHealth, TargetHealth, TargetHealthReport},
    duration,
};

use crate::{
    client::NodeNames,
    error::CommandError,
    global::Global,
    output::{
        self,
        table::{Columns, omitted_rows},
    },
};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Targets {
    /// Show only the targets of this upstream.
    #[arg(long)]
    upstream: Option<Name>,
}

impl Targets {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let request = GetTargetHealth {
            upstream: self.upstream,
            target: None,
        };
        let (health, names) = client.with_node_names(client.call(&request)).await?;
        output::print(global.output, &health, |health| {
            format_health(health, &names)
        })
    }
}

/// Formats the targets. Columns without information are left out.
fn format_table(items: &[TargetHealth], names: &NodeNames) -> String {
    let has_dynamic_source = items
        .iter()
        .any(|item| !matches!(item.source.as_str(), "" | "config" | "dns"));

    let mut table = Columns::new(items)
        .column("UPSTREAM", |item| &item.upstream)
        .column("TARGET", |item| &item.target);
    if has_dynamic_source {
        table = table.column("SOURCE", |item| &item.source);
    }
    table = table
        .column("WEIGHT", |item| item.weight)
        .column("OPEN", |item| item.open_requests)
        .column("STATE", format_state);
    if items.iter().any(|item| item.checked) {
        table = table.column("CHECKS", |item| format_checks(item, names));
    }
    table
        .column("WHY", |item| item.why.as_deref().unwrap_or_default())
        .with_optional(&["CHECKS", "WEIGHT"])
        .text()
}

fn format_health(health: &TargetHealthReport, names: &NodeNames) -> String {
    let items = &health.items;
    let mut text = format_table(items, names);
    text.push_str(&omitted_rows(health.targets.saturating_sub(items.len())));
    for source in &health.empty {
        text.push_str(&format!(
            "upstream {} has no target from {}: {}\n",
            source.upstream, source.target, source.why
        ));
    }

    // `out` counts all targets that get no requests, including those drained on purpose.
    let drained = items.iter().filter(|item| item.state == "drained").count();
    let failing = health.out.saturating_sub(drained);
    text.push_str(&format!(
        "{failing} of {} targets are unavailable",
        health.targets
    ));
    if drained > 0 {
        text.push_str(&format!(", {drained} drained"));
    }
    if !health.silent.is_empty() {
        text.push_str(&format!("; no answer from {}", names.list(&health.silent)));
    }
    text + "\n"
}

/// Formats the state with its remaining time, unless the summary says more than the state.
fn format_state(item: &TargetHealth) -> String {
    match item.back_in_ms {
        Some(ms) if item.summary == item.state => {
            let left = Duration::from_secs(ms.div_ceil(1_000));
            format!("{} for {}", item.state, duration::format(left))
        }
        _ => item.summary.clone(),
    }
}

/// Formats the results of health checks by node.
fn format_checks(item: &TargetHealth, names: &NodeNames) -> String {
    if item.checked && item.found.is_empty() {
        return "not yet".to_owned();
    }

    let mut parts = Vec::new();
    for (verb, is_healthy) in [("fail", false), ("pass", true)] {
        let nodes: Vec<_> = item
            .found
            .iter()
            .filter(|check| check.healthy == is_healthy)
            .map(|check| check.node_id)
            .collect();
        if !nodes.is_empty() {
            parts.push(format!("{verb} on {}", names.list(&nodes)));
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use model::NodeId;
    use serde_json::json;

    use super::*;

    #[test]
    fn unused_targets_are_shown_with_the_reason_and_nodes_by_name() {
        let ejected = json!({
            "upstream": "u",
            "target": "a:1",
            "state": "ejected",
            "summary": "ejected",
            "why": "reset",
            "back_in_ms": 9_100,
            "failures": 5,
            "checked": true,
            "found": [{"node_id": 1, "healthy": false, "age_ms": 10}],
        });
        let drained = json!({
            "upstream": "u", "target": "b:1", "state": "drained", "summary": "drained", "weight": 2,
            "open_requests": 7, "failures": 0, "checked": false,
        });
        let report = json!({"targets": 3, "out": 2, "items": [ejected, drained], "silent": [2]});
        let names: NodeNames = [(NodeId(1), "gw-1"), (NodeId(2), "gw-2")]
            .into_iter()
            .collect();
        let text = format_health(&serde_json::from_value(report).unwrap(), &names);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            words.contains("ejected for 10s fail on gw-1 reset u b:1 2 7 drained"),
            "{text}"
        );

        let end = "1 more are not shown\n1 of 3 targets are unavailable, 1 drained; no answer \
                   from gw-2\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn an_empty_source_is_shown_with_the_reason() {
        let empty = json!([{"upstream": "u", "target": "dc1:billing[v3]", "why": "wrong tag"}]);
        let report = json!({"targets": 0, "out": 0, "items": [], "empty": empty});
        let names: NodeNames = [(NodeId(1), "gw-1")].into_iter().collect();
        let text = format_health(&serde_json::from_value(report).unwrap(), &names);
        assert!(
            text.contains("upstream u has no target from dc1:billing[v3]: wrong tag\n"),
            "{text}"
        );
    }
}

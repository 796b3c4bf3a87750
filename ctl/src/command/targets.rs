//! `gwctl targets`: shows the health of upstream targets on a node.

use std::time::Duration;

use clap::Args;
use model::{
    Name,
    api::{GetTargetHealth, TargetCheckResult, TargetHealth, TargetHealthReport},
    duration,
};

use crate::{
    failure::Failure,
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
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let health = global.client()?.call(&GetTargetHealth { upstream: self.upstream }).await?;
        output::print(global.output, &health, format_health)
    }
}

fn format_health(health: &TargetHealthReport) -> String {
    let table = Columns::new(&health.items)
        .column("UPSTREAM", |item| &item.upstream)
        .column("TARGET", |item| &item.target)
        .column("STATE", format_state)
        .column("CHECKS", format_checks)
        .column("WHY", |item| item.why.as_deref().unwrap_or_default());
    let (out, targets) = (health.out, health.targets);
    let omitted_rows = omitted_rows(targets.saturating_sub(health.items.len()));
    format!("{}{omitted_rows}{out} of {targets} targets are unavailable on this node\n", table.text())
}

fn format_state(item: &TargetHealth) -> String {
    match item.back_in_ms {
        Some(ms) => {
            format!("{} for {}", item.state, duration::format(Duration::from_secs(ms.div_ceil(1_000))))
        }
        None => item.state.clone(),
    }
}

/// Formats the results of health checks by node.
fn format_checks(item: &TargetHealth) -> String {
    let by = |is_healthy: bool| {
        let node = |found: &TargetCheckResult| match found.node_id.0 {
            0 => "this node".to_owned(),
            node => node.to_string(),
        };
        let nodes: Vec<String> =
            item.found.iter().filter(|found| found.well == is_healthy).map(node).collect();
        let word = if is_healthy { "healthy" } else { "unhealthy" };
        let (last, others) = nodes.split_last()?;
        let nodes = match others {
            [] if last == "this node" => last.clone(),
            [] => format!("node {last}"),
            others => format!("nodes {} and {last}", others.join(", ")),
        };
        Some(format!("{word} according to {nodes}"))
    };
    let found: Vec<String> = [by(false), by(true)].into_iter().flatten().collect();
    match (item.checked, found.is_empty()) {
        (false, _) => "none".to_owned(),
        (true, true) => "not yet".to_owned(),
        (true, false) => found.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    #[test]
    fn unused_targets_are_shown_with_the_reason() {
        let item = TargetHealth {
            upstream: Name::new("orders").unwrap(),
            target: "10.0.0.1:80".into(),
            state: "ejected".into(),
            why: Some("there was no response in time".into()),
            back_in_ms: Some(9_100),
            failures: 5,
            checked: true,
            found: [(1, false), (2, true), (3, false)]
                .map(|(node, well)| TargetCheckResult { node_id: NodeId(node), well, age_ms: 10 })
                .to_vec(),
        };
        let text = format_health(&TargetHealthReport { targets: 2, out: 1, items: vec![item] });
        assert!(text.contains("ejected for 10s  unhealthy according to nodes 1 and 3; healthy according to node 2  there was no"), "{text}");
        assert!(
            text.ends_with("1 more are not shown\n1 of 2 targets are unavailable on this node\n"),
            "{text}"
        );
    }
}

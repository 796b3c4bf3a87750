//! `gwctl limits`: shows the usage of rate limits by client and node.

use clap::Args;
use model::{
    Name,
    api::{ConcurrencyReportItem, GetLimits, LimitReport, LimitReportItem},
    duration,
};

use crate::{
    failure::Failure,
    global::Global,
    output::{self, table::Table},
};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Limits {
    /// Number of limits to show, sorted by usage.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Show only the limits of this policy.
    #[arg(long)]
    policy: Option<Name>,
}

impl Limits {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let used = global.client()?.call(&GetLimits { limit: Some(self.limit), policy: self.policy }).await?;
        output::print(global.output, &used, format_usage)
    }
}

fn format_usage(used: &LimitReport) -> String {
    let mut table =
        Table::new(&["POLICY", "LIMIT", "BY", "ADMITTED", "REMAINING", "REFUSED HERE", "BY NODE"]);
    for item in &used.items {
        table.row(row(item));
    }
    let sharing = match (used.cut_off, used.nodes) {
        (true, nodes) => {
            let reached = if nodes == 1 {
                "no other node".to_owned()
            } else {
                format!("only {} other nodes", nodes - 1)
            };
            format!("node {} reaches {reached}, so it can use only a part of each limit", used.node_id)
        }
        (false, 1) => format!("node {} shares limits with no other node", used.node_id),
        (false, nodes) => format!("{nodes} nodes share the limits"),
    };
    let mut text = String::new();
    if !used.items.is_empty() || used.in_flight.is_empty() {
        text.push_str(&table.text());
    }
    if !used.in_flight.is_empty() {
        let mut table = Table::new(&["POLICY", "AT ONCE", "BY", "HERE", "ELSEWHERE", "REFUSED HERE"]);
        used.in_flight.iter().for_each(|item| table.row(row_in_flight(item)));
        text.push_str(&table.text());
    }
    format!("{text}{} of {} keys; {sharing}\n", used.items.len(), used.keys)
}

fn row(item: &LimitReportItem) -> [String; 7] {
    let policy = match (&item.policy, &item.limit) {
        (Some(policy), Some(limit)) => format!("{policy}/{limit}"),
        (Some(policy), None) => policy.to_string(),
        (None, _) => format!("key {}", item.key),
    };
    let each = if item.each_node { " a node" } else { "" };
    let nodes: Vec<String> =
        item.nodes.iter().map(|node| format!("{}: {}", node.node_id, node.admitted)).collect();
    [
        policy,
        format!("{} in {}{each}", item.requests, duration::format(item.per)),
        item.by.clone(),
        item.admitted.to_string(),
        item.remaining.to_string(),
        item.refused.to_string(),
        nodes.join(", "),
    ]
}

fn row_in_flight(item: &ConcurrencyReportItem) -> [String; 6] {
    let each = if item.each_node { " a node" } else { "" };
    [
        item.policy.as_ref().map_or_else(|| format!("key {}", item.key), ToString::to_string),
        format!("{}{each}", item.limit),
        item.by.clone(),
        item.here.to_string(),
        item.elsewhere.to_string(),
        item.refused.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use model::{NodeId, api::NodeCount};

    use super::*;

    #[test]
    fn limits_are_shown_by_name_if_it_is_known() {
        let item = LimitReportItem {
            key: "00000000000000ff".into(),
            policy: Some(Name::new("per-client").unwrap()),
            limit: Some(Name::new("day").unwrap()),
            by: "consumer acme".into(),
            requests: 100,
            per: std::time::Duration::from_secs(86_400),
            each_node: false,
            admitted: 70,
            remaining: 30,
            refused: 2,
            nodes: vec![
                NodeCount { node_id: NodeId(1), admitted: 60 },
                NodeCount { node_id: NodeId(2), admitted: 10 },
            ],
        };
        let unnamed = LimitReportItem { policy: None, limit: None, each_node: true, ..item.clone() };
        let used = LimitReport {
            node_id: NodeId(1),
            nodes: 2,
            cut_off: false,
            keys: 9,
            items: vec![item, unnamed],
            in_flight: Vec::new(),
        };
        let in_flight = ConcurrencyReportItem {
            key: "0000000000000001".into(),
            policy: Some(Name::new("uploads").unwrap()),
            by: "consumer acme".into(),
            limit: 9,
            each_node: false,
            here: 2,
            elsewhere: 7,
            refused: 1,
        };
        let used = LimitReport { in_flight: vec![in_flight], ..used };
        let text = format_usage(&used);
        assert!(text.contains("uploads  9        consumer acme  2     7          1"), "{text}");
        assert!(text.contains("per-client/day        100 in 1d         consumer acme  70"), "{text}");
        assert!(text.contains("key 00000000000000ff  100 in 1d a node"), "{text}");
        assert!(text.contains("1: 60, 2: 10"), "{text}");
        assert!(text.ends_with("2 of 9 keys; 2 nodes share the limits\n"), "{text}");
    }
}

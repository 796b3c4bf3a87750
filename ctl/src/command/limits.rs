//! `gwctl limits`: shows the usage of rate limits by client and node, and resets it.

use clap::{Args, Subcommand};
use model::{
    Name,
    api::{ConcurrencyReportItem, GetLimits, LimitReport, LimitReportItem, NodeCount, ResetLimits},
    duration,
};

use crate::{
    client::{Call, NodeNames},
    command::reset,
    error::CommandError,
    global::Global,
    output::{self, table::Columns},
    text::join,
};

/// The options of the command.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Limits {
    /// Number of limits to show, sorted by usage.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Show only the limits of this policy.
    #[arg(long)]
    policy: Option<Name>,
    /// Show only the limits of this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set the counts of rate limits with periods of at least 10s to 0 on all nodes.
    #[command(before_help = "\
Examples:
  gwctl limits reset --consumer acme -m \"ticket 4711\"
  gwctl limits reset --policy anonymous --by \"address 203.0.113.7\"")]
    Reset(reset::Reset),
}

impl Limits {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        if let Some(Command::Reset(options)) = self.command {
            let (selection, parameters) = options.into_request();
            let call = Call::new(&ResetLimits {}, &selection, &parameters);
            let result = client.send(call).await?;
            return reset::print(global, &result);
        }

        let request = GetLimits {
            limit: Some(self.limit),
            policy: self.policy,
            consumer: self.consumer,
            consumers: None,
        };
        let (report, names) = client.with_node_names(client.call(&request)).await?;
        output::print(global.output, &report, |report| {
            format_usage(report, &names)
        })
    }
}

fn format_usage(report: &LimitReport, names: &NodeNames) -> String {
    const CONSEQUENCE: &str = "so requests at the unreachable nodes are not counted";
    let node = names.name(report.node_id);
    let sharing = match (report.partitioned, report.nodes) {
        (true, 1) => format!("node {node} reaches no other node, {CONSEQUENCE}"),
        (true, 2) => format!("node {node} reaches only 1 other node, {CONSEQUENCE}"),
        (true, nodes) => format!(
            "node {node} reaches only {} other nodes, {CONSEQUENCE}",
            nodes - 1
        ),
        (false, 1) => format!("node {node} shares limits with no other node"),
        (false, nodes) => format!("{nodes} nodes share the limits"),
    };

    let mut text = String::new();
    // With nothing to show at all, print the empty rate table.
    if !report.items.is_empty() || report.in_flight.is_empty() {
        text.push_str(&rate_table(&report.items, names));
    }
    if !report.in_flight.is_empty() {
        text.push_str(&concurrency_table(&report.in_flight));
    }
    format!(
        "{text}{} of {} keys; {sharing}\n",
        report.items.len(),
        report.keys
    )
}

fn rate_table(items: &[LimitReportItem], names: &NodeNames) -> String {
    Columns::new(items)
        .column("POLICY", |item| match (&item.policy, &item.limit) {
            (Some(policy), Some(limit)) => format!("{policy}/{limit}"),
            (policy, _) => policy_or_key(policy.as_ref(), &item.key),
        })
        .column("LIMIT", |item| {
            let mut amount = format_amount(item.requests.into(), item.counts_tokens);
            if item.counts_failures {
                amount.push_str(" failures");
            }
            format!(
                "{amount} in {}{}",
                duration::format(item.per),
                per_node_suffix(item.each_node)
            )
        })
        .column("BY", |item| &item.by)
        .column("ADMITTED", |item| item.admitted)
        .column("REMAINING", |item| match item.debt_s {
            Some(debt_s) => format!("0 (debt: {debt_s}s)"),
            None => item.remaining.to_string(),
        })
        .column("REFUSED HERE", |item| item.refused)
        .column("BY NODE", |item| format_nodes(&item.nodes, names))
        .with_optional(&["BY NODE", "ADMITTED"])
        .text()
}

/// Formats the size of a limit. Requests need no unit.
pub(super) fn format_amount(amount: u64, counts_tokens: bool) -> String {
    format!("{amount}{}", if counts_tokens { " tokens" } else { "" })
}

fn concurrency_table(items: &[ConcurrencyReportItem]) -> String {
    Columns::new(items)
        .column("POLICY", |item| {
            policy_or_key(item.policy.as_ref(), &item.key)
        })
        .column("AT ONCE", |item| {
            format!("{}{}", item.limit, per_node_suffix(item.each_node))
        })
        .column("BY", |item| &item.by)
        .column("HERE", |item| item.here)
        .column("ELSEWHERE", |item| item.elsewhere)
        .column("REFUSED HERE", |item| item.refused)
        .text()
}

fn policy_or_key(policy: Option<&Name>, key: &str) -> String {
    policy.map_or_else(|| format!("key {key}"), Name::to_string)
}

fn per_node_suffix(is_per_node: bool) -> &'static str {
    if is_per_node { " a node" } else { "" }
}

/// Formats the number of admitted requests per node.
pub(super) fn format_nodes(nodes: &[NodeCount], names: &NodeNames) -> String {
    let counts = nodes
        .iter()
        .map(|node| format!("{}: {}", names.name(node.node_id), node.admitted));
    join(counts, ", ")
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    #[test]
    fn limits_are_shown_by_name_if_it_is_known() {
        let item = LimitReportItem {
            key: "00000000000000ff".into(),
            policy: Some(Name::new("per-client").unwrap()),
            limit: Some(Name::new("day").unwrap()),
            by: "consumer acme".into(),
            requests: 100,
            counts_tokens: false,
            counts_failures: false,
            per: std::time::Duration::from_secs(86_400),
            each_node: false,
            admitted: 70,
            remaining: 30,
            debt_s: None,
            refused: 2,
            nodes: vec![
                NodeCount {
                    node_id: NodeId(1),
                    admitted: 60,
                },
                NodeCount {
                    node_id: NodeId(2),
                    admitted: 10,
                },
            ],
        };
        let unnamed = LimitReportItem {
            policy: None,
            limit: None,
            each_node: true,
            ..item.clone()
        };
        let ban = LimitReportItem {
            counts_failures: true,
            ..item.clone()
        };
        let table = rate_table(&[ban], &NodeNames::from_iter([(NodeId(1), "gw-1")]));
        assert!(table.contains("100 failures in 1d"), "{table}");

        let used = LimitReport {
            node_id: NodeId(1),
            nodes: 2,
            partitioned: false,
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
        let used = LimitReport {
            in_flight: vec![in_flight],
            ..used
        };
        let text = format_usage(
            &used,
            &NodeNames::from_iter([(NodeId(1), "gw-1"), (NodeId(2), "gw-2")]),
        );
        assert!(
            text.contains("uploads  9        consumer acme  2     7          1"),
            "{text}"
        );
        assert!(
            text.contains("per-client/day        100 in 1d         consumer acme  70"),
            "{text}"
        );
        assert!(
            text.contains("key 00000000000000ff  100 in 1d a node"),
            "{text}"
        );
        assert!(text.contains("gw-1: 60, gw-2: 10"), "{text}");
        assert!(
            text.ends_with("2 of 9 keys; 2 nodes share the limits\n"),
            "{text}"
        );
    }
}

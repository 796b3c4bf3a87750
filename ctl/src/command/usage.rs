//! `gwctl usage`: shows the usage of quotas.

use clap::Args;
use model::{
    Name,
    api::{GetQuotas, QuotaReport, QuotaReportItem},
};

use crate::{
    command::token::format_expiry,
    failure::Failure,
    global::Global,
    output::{self, table::Table},
};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Usage {
    /// Number of quotas to show, sorted by usage.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Show only the quotas of this policy.
    #[arg(long)]
    policy: Option<Name>,
}

impl Usage {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let used = global.client()?.call(&GetQuotas { limit: Some(self.limit), policy: self.policy }).await?;
        output::print(global.output, &used, format_usage)
    }
}

fn format_usage(used: &QuotaReport) -> String {
    let mut table = Table::new(&["POLICY", "BY", "USED", "OF", "REPLICATED", "PERIOD ENDS", "BY NODE"]);
    used.items.iter().for_each(|item| table.row(row(item)));
    format!("{}{} of {} keys\n", table.text(), used.items.len(), used.keys)
}

fn row(item: &QuotaReportItem) -> [String; 7] {
    let policy = match item.limit.as_str() {
        "" => item.policy.clone(),
        limit => format!("{}/{limit}", item.policy),
    };
    let nodes: Vec<String> =
        item.nodes.iter().map(|node| format!("{}: {}", node.node_id, node.admitted)).collect();
    [
        policy,
        item.by.clone(),
        item.used.to_string(),
        item.requests.to_string(),
        item.replicated.to_string(),
        if item.over { "ended".to_owned() } else { format_expiry(item.ends_at_s.saturating_mul(1_000)) },
        nodes.join(", "),
    ]
}

#[cfg(test)]
mod tests {
    use model::{NodeId, api::NodeCount};

    use super::*;

    #[test]
    fn quotas_are_shown_by_name() {
        let item = QuotaReportItem {
            key: "00000000000000ff".into(),
            policy: "monthly".into(),
            limit: String::new(),
            by: "consumer acme".into(),
            requests: 1_000,
            used: 70,
            replicated: 60,
            ends_at_s: 1,
            over: true,
            nodes: vec![NodeCount { node_id: NodeId(1), admitted: 60 }],
        };
        let text = format_usage(&QuotaReport { keys: 5, items: vec![item] });
        assert!(
            text.contains("monthly  consumer acme  70    1000  60          ended        1: 60\n"),
            "{text}"
        );
        assert!(text.ends_with("1 of 5 keys\n"), "{text}");
    }
}

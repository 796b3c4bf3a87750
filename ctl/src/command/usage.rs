//! `gwctl usage`: shows the usage of quotas.

use clap::Args;
use model::{
    Name,
    api::{GetQuotas, QuotaReport, QuotaReportItem},
};

use crate::{
    command::{limits::format_nodes, token::format_expiry},
    failure::Failure,
    global::Global,
    output::{self, table::Columns},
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
    let period_end = |item: &QuotaReportItem| match item.over {
        true => "ended".to_owned(),
        false => format_expiry(item.ends_at_s.saturating_mul(1_000)),
    };
    let table = Columns::new(&used.items)
        .column("POLICY", |item| match item.limit.as_str() {
            "" => item.policy.clone(),
            limit => format!("{}/{limit}", item.policy),
        })
        .column("BY", |item| &item.by)
        .column("USED", |item| item.used)
        .column("OF", |item| item.requests)
        .column("REPLICATED", |item| item.replicated)
        .column("PERIOD ENDS", period_end)
        .column("BY NODE", |item| format_nodes(&item.nodes));
    format!("{}{} of {} keys\n", table.text(), used.items.len(), used.keys)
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

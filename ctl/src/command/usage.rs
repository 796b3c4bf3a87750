//! `gwctl usage`: shows and resets the usage of quotas, and shows the admitted requests of a month.

mod month;

use clap::{Args, Subcommand};
use model::{
    Name,
    api::{GetQuotas, QuotaGaps, QuotaReport, QuotaReportItem, ResetQuotas},
};

use self::month::{Month, Split};
use crate::{
    client::{Call, NodeNames},
    command::{
        limits::{format_amount, format_nodes},
        reset,
    },
    error::CommandError,
    global::Global,
    output::{
        self, Format, csv,
        table::{Columns, omitted_rows, optional},
        time::format_expiry,
    },
};

/// The options of the command.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    before_help = "\
Examples:
  gwctl usage --consumer acme
  gwctl usage --month 2026-11 --by group -o csv"
)]
pub(crate) struct Usage {
    /// Instead of quotas, show the admitted requests of all consumers in this month (UTC), such as
    /// `2026-11` or `last`.
    #[arg(long, value_parser = Month::parse, conflicts_with_all = ["limit", "policy"])]
    month: Option<Month>,
    /// Split the month's requests by the groups that their consumer had at the time, by route, or
    /// by both: `group,route`.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        requires = "month",
        value_name = "COLUMNS"
    )]
    by: Vec<Split>,
    /// Number of quotas to show, sorted by usage.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Show only the quotas of this policy.
    #[arg(long)]
    policy: Option<Name>,
    /// Show only this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set the usage of quotas in the current period to 0 on all nodes.
    #[command(before_help = "\
Examples:
  gwctl usage reset --consumer acme -m \"ticket 4711\"
  gwctl usage reset --policy plan --by \"address 203.0.113.7\"
  gwctl usage reset --policy plan --all")]
    Reset(reset::Reset),
}

impl Usage {
    /// True if the command can print CSV with these options.
    pub(crate) fn has_csv(&self) -> bool {
        self.command.is_none()
    }

    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        if let Some(Command::Reset(options)) = self.command {
            let (selection, parameters) = options.into_request();
            let call = Call::new(&ResetQuotas {}, &selection, &parameters);
            let result = client.send(call).await?;
            return reset::print(global, &result);
        }
        if let Some(month) = self.month {
            return month.run(global, &client, self.consumer, &self.by).await;
        }

        let request = GetQuotas {
            limit: Some(self.limit),
            policy: self.policy,
            consumer: self.consumer,
            consumers: None,
        };
        let (report, names) = client.with_node_names(client.call(&request)).await?;
        if global.output == Format::Csv {
            let omitted = report.keys.saturating_sub(report.items.len());
            output::note_lines(&omitted_rows(omitted));
            output::write(&format_csv(&report))?;
        } else {
            output::print(global.output, &report, |report| {
                format_usage(report, &names)
            })?;
        }

        for gap in describe_gaps(&report.gaps, &names) {
            output::note(&format!("Warning: {gap}"));
        }
        Ok(())
    }
}

/// Returns a sentence for each reason why counts may be missing.
fn describe_gaps(gaps: &QuotaGaps, names: &NodeNames) -> Vec<String> {
    let mut sentences = Vec::new();
    for node in gaps.silent.iter().map(|id| names.name(*id)) {
        sentences.push(format!(
            "node {node} did not respond, so its newest requests may be missing"
        ));
    }
    for crash in &gaps.crashes {
        let crash = month::describe_crash(crash, names);
        sentences.push(format!(
            "{crash}, so its last 5s of requests may be missing"
        ));
    }
    if gaps.has_unlisted_keys {
        let text = "keys are missing, because too many are not replicated. If this lasts, run \
                    `gwctl doctor`";
        sentences.push(text.to_owned());
    }
    if gaps.has_unnamed_keys {
        let text = "keys are missing until their next request, because only a killed or silent \
                    node knew their names";
        sentences.push(text.to_owned());
    }
    sentences
}

fn format_csv(report: &QuotaReport) -> String {
    let head = [
        "policy",
        "limit",
        "by",
        "used",
        "requests",
        "previous",
        "ends_at_s",
        "unit",
    ]
    .map(str::to_owned);
    let rows = report.items.iter().map(|item| {
        let unit = if item.counts_tokens {
            "tokens"
        } else {
            "requests"
        };
        vec![
            item.policy.clone(),
            item.limit.clone(),
            item.by.clone(),
            item.used.to_string(),
            item.requests.to_string(),
            optional(item.previous),
            item.ends_at_s.to_string(),
            unit.to_owned(),
        ]
    });
    csv::text([head.to_vec()].into_iter().chain(rows))
}

fn format_usage(report: &QuotaReport, names: &NodeNames) -> String {
    let period_end = |item: &QuotaReportItem| {
        if item.over {
            "ended".to_owned()
        } else {
            format_expiry(item.ends_at_s.saturating_mul(1_000))
        }
    };
    let table = Columns::new(&report.items)
        .column("POLICY", |item| {
            reset::format_policy(&item.policy, &item.limit)
        })
        .column("BY", |item| &item.by)
        .column("USED", |item| item.used)
        .column("OF", |item| {
            format_amount(item.requests, item.counts_tokens)
        })
        .column("PREVIOUS", |item| item.previous.unwrap_or_default())
        .column("REPLICATED", |item| item.replicated)
        .column("PERIOD ENDS", period_end)
        .column("BY NODE", |item| format_nodes(&item.nodes, names))
        .with_optional(&["REPLICATED", "BY NODE"]);
    format!(
        "{}{} of {} keys\n",
        table.text(),
        report.items.len(),
        report.keys
    )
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
            counts_tokens: false,
            used: 70,
            replicated: 60,
            ends_at_s: 1,
            over: true,
            previous: Some(900),
            nodes: vec![NodeCount {
                node_id: NodeId(1),
                admitted: 60,
            }],
        };
        let tokens = QuotaReport {
            keys: 1,
            items: vec![QuotaReportItem {
                counts_tokens: true,
                ..item.clone()
            }],
            gaps: QuotaGaps::default(),
        };
        assert!(format_usage(&tokens, &NodeNames::default()).contains("1000 tokens"));
        assert!(format_csv(&tokens).trim_end().ends_with(",tokens"));

        let text = format_usage(
            &QuotaReport {
                keys: 5,
                items: vec![item],
                gaps: QuotaGaps::default(),
            },
            &NodeNames::default(),
        );
        assert!(
            text.contains(
                "monthly  consumer acme  70    1000  900       60          ended        1: 60\n"
            ),
            "{text}"
        );
        assert!(text.ends_with("1 of 5 keys\n"), "{text}");
    }
}

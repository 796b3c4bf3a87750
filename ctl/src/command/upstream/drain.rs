//! `gwctl upstream drain` and `undrain`.

use std::time::Duration;

use clap::Args;
use model::{
    Name,
    api::{
        CommonParameters, DrainRequest, DrainTarget, GetTargetHealth, Operation,
        TargetHealthReport, UndrainTarget,
    },
    drain::canonical_address,
    duration,
};

use crate::{
    client::{Call, Client, NodeNames},
    error::{CommandError, NOT_FOUND, TIMEOUT, UNAVAILABLE},
    global::Global,
    output,
    text::sanitize,
};

pub(super) const DRAIN_EXAMPLES: &str = "\
Examples:
  gwctl upstream drain orders 10.0.1.11:8080
  gwctl upstream drain orders 10.0.1.11:8080 --timeout 10m -m reboot";
pub(super) const UNDRAIN_EXAMPLES: &str = "\
Examples:
  gwctl upstream undrain orders 10.0.1.11:8080";

/// The time between two queries for the state of the target.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments of both commands.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Name of the upstream.
    upstream: Name,
    /// `IP:PORT`, also of one address of a DNS name. Or a DNS name as in the config, for all of its
    /// addresses.
    target: String,
    /// Reason, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

impl Drain {
    /// Drains the target, and waits until it is idle.
    pub(super) async fn begin(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let name = self.upstream.clone();
        client.send(self.request(&DrainTarget { name })).await?;

        let all_targets = GetTargetHealth {
            upstream: Some(self.upstream.clone()),
            target: None,
        };
        // This is only a warning, so a failed query is ignored.
        if let Ok(health) = client.call(&all_targets).await
            && health.targets == health.out
        {
            output::note(&format!(
                "warning: no other target of upstream {} is in use",
                self.upstream
            ));
        }

        let report = self.wait(global, &client, "idle", pending_drain).await?;
        let target = sanitize(&self.target);
        output::print(global.output, &report, |_| {
            format!("{target} is drained, and has no open requests\n")
        })
    }

    /// Ends the drain, and waits until the nodes know that.
    pub(super) async fn end(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let name = self.upstream.clone();
        let result = client.send(self.request(&UndrainTarget { name })).await?;

        let address = canonical_address(&self.target);
        let pending = |report: &TargetHealthReport, names: &NodeNames| {
            pending_undrain(report, names, &address)
        };
        let report = self
            .wait(global, &client, "undrained on all nodes", pending)
            .await?;

        let target = sanitize(&self.target);
        let mut text = if result.was_drained {
            format!("the drain of {target} has ended\n")
        } else {
            format!("{target} was not drained, so nothing was changed\n")
        };
        for item in report.items.iter().filter(|item| item.state != "in_use") {
            let mut line = format!("{} is still {}", item.target, item.summary);
            if let Some(reason) = &item.why {
                line += &format!(": {reason}");
            }
            text.push_str(&sanitize(&line));
            text.push('\n');
        }
        output::print(global.output, &report, |_| text)
    }

    fn request<O: Operation<Body = DrainRequest>>(&self, operation: &O) -> Call<O::Response> {
        let common = CommonParameters {
            message: self.message.clone(),
            ..CommonParameters::default()
        };
        let body = DrainRequest {
            target: self.target.clone(),
        };
        Call::new(operation, &body, &common)
    }

    /// Polls the state of the target for at most `--timeout`, until `pending` returns no reason to
    /// wait. `goal` names the awaited state in the timeout error.
    async fn wait(
        &self,
        global: &Global,
        client: &Client,
        goal: &str,
        pending: impl Fn(&TargetHealthReport, &NodeNames) -> Vec<String>,
    ) -> Result<TargetHealthReport, CommandError> {
        let query = GetTargetHealth {
            upstream: Some(self.upstream.clone()),
            target: Some(self.target.clone()),
        };
        let mut last_reasons = Vec::new();
        let polling = Box::pin(async {
            let names = client.node_names().await;
            loop {
                last_reasons = match client.call(&query).await {
                    Ok(report) => match pending(&report, &names) {
                        reasons if reasons.is_empty() => return Ok(report),
                        reasons => reasons,
                    },
                    // The node may be restarting.
                    Err(error) if matches!(error.exit, UNAVAILABLE | TIMEOUT) => {
                        vec![error.text]
                    }
                    // The upstream was deleted.
                    Err(error) if error.exit == NOT_FOUND => {
                        return Ok(TargetHealthReport::default());
                    }
                    Err(error) => return Err(error),
                };
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        if let Ok(result) = tokio::time::timeout(global.timeout, polling).await {
            return result;
        }

        let waited = duration::format(global.timeout);
        let text = format!("{} is not {goal} after {waited}", self.target);
        let hint = "the change stays. To wait longer, repeat the command with a longer --timeout";
        Err(CommandError::unknown(text)
            .with_lines(last_reasons)
            .hint(hint))
    }
}

/// Returns the reasons why the target is not idle yet.
fn pending_drain(report: &TargetHealthReport, names: &NodeNames) -> Vec<String> {
    let mut lines = Vec::new();
    for item in &report.items {
        for node in &item.nodes {
            let name = names.name(node.node_id);
            let target = &item.target;
            match (node.has_drain, node.open_requests) {
                (false, _) => lines.push(format!("{name} does not have the drain of {target} yet")),
                (true, 0) => {}
                (true, 1) => lines.push(format!("{name} has 1 open request at {target}")),
                (true, open) => lines.push(format!("{name} has {open} open requests at {target}")),
            }
        }
    }

    // A node that does not answer may be partitioned, and still send requests to the target.
    for id in &report.silent {
        lines.push(format!("{} does not answer", names.name(*id)));
    }
    lines
}

/// Returns a line for each node that still has the drain of `address`. Other drains that match the
/// target stay.
fn pending_undrain(report: &TargetHealthReport, names: &NodeNames, address: &str) -> Vec<String> {
    report
        .items
        .iter()
        .filter(|item| item.drain.as_deref() == Some(address))
        .flat_map(|item| &item.nodes)
        .filter(|node| node.has_drain)
        .map(|node| format!("{} still has the drain", names.name(node.node_id)))
        .collect()
}

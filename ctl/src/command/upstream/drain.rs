//! `gwctl upstream drain` and `undrain`.

use std::time::Duration;

use clap::Args;
use model::{
    Name,
    api::{
        CommonParameters, DrainRequest, DrainTarget, GetTargetHealth, TargetHealthReport,
        UndrainTarget,
    },
    drain::canonical_address,
    duration,
};

use crate::{
    client::{Call, Client, NodeNames},
    failure::{Failure, NOT_FOUND, TIMEOUT, UNAVAILABLE},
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
    pub(super) async fn begin(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        let (body, common) = self.request();
        client
            .send(Call::new(
                &DrainTarget {
                    name: self.upstream.clone(),
                },
                &body,
                &common,
            ))
            .await?;

        let all = GetTargetHealth {
            upstream: Some(self.upstream.clone()),
            target: None,
        };
        if client
            .call(&all)
            .await
            .is_ok_and(|all| all.targets == all.out)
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
    pub(super) async fn end(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        let (body, common) = self.request();
        let result = client
            .send(Call::new(
                &UndrainTarget {
                    name: self.upstream.clone(),
                },
                &body,
                &common,
            ))
            .await?;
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
            let why = item
                .why
                .as_ref()
                .map(|why| format!(": {why}"))
                .unwrap_or_default();
            text.push_str(&sanitize(&format!(
                "{} is still {}{why}",
                item.target, item.summary
            )));
            text.push('\n');
        }
        output::print(global.output, &report, |_| text)
    }

    fn request(&self) -> (DrainRequest, CommonParameters) {
        let common = CommonParameters {
            message: self.message.clone(),
            ..CommonParameters::default()
        };
        (
            DrainRequest {
                target: self.target.clone(),
            },
            common,
        )
    }

    /// Polls the state of the target for at most `--timeout`. `pending` returns the reasons to wait
    /// longer.
    async fn wait(
        &self,
        global: &Global,
        client: &Client,
        goal: &str,
        pending: impl Fn(&TargetHealthReport, &NodeNames) -> Vec<String>,
    ) -> Result<TargetHealthReport, Failure> {
        let query = GetTargetHealth {
            upstream: Some(self.upstream.clone()),
            target: Some(self.target.clone()),
        };
        let mut lines = Vec::new();
        let polling = Box::pin(async {
            let names = client.node_names().await;
            loop {
                lines = match client.call(&query).await {
                    Ok(report) => match pending(&report, &names) {
                        reasons if reasons.is_empty() => return Ok(report),
                        reasons => reasons,
                    },
                    // The node may be restarting.
                    Err(failure) if matches!(failure.exit, UNAVAILABLE | TIMEOUT) => {
                        vec![failure.text]
                    }
                    // The upstream was deleted.
                    Err(failure) if failure.exit == NOT_FOUND => {
                        return Ok(TargetHealthReport::default());
                    }
                    Err(failure) => return Err(failure),
                };
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        let waited = tokio::time::timeout(global.timeout, polling).await;
        waited.unwrap_or_else(|_| {
            let text = format!(
                "{} is not {goal} after {}",
                self.target,
                duration::format(global.timeout)
            );
            let hint =
                "the change stays. To wait longer, repeat the command with a longer --timeout";
            Err(Failure {
                lines,
                ..Failure::unknown(text).hint(hint)
            })
        })
    }
}

/// A node that does not answer may be partitioned, and still send requests to the target.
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

    lines.extend(
        report
            .silent
            .iter()
            .map(|id| format!("{} does not answer", names.name(*id))),
    );
    lines
}

/// Other drains can also match the target, and these stay.
fn pending_undrain(report: &TargetHealthReport, names: &NodeNames, address: &str) -> Vec<String> {
    let drained = report
        .items
        .iter()
        .filter(|item| item.drain.as_deref() == Some(address));
    let late = drained
        .flat_map(|item| &item.nodes)
        .filter(|node| node.has_drain);
    late.map(|node| format!("{} still has the drain", names.name(node.node_id)))
        .collect()
}

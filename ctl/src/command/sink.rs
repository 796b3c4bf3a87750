//! `gwctl sink`: options for sinks, the columns of the list, and the test of a webhook.

use std::time::Duration;

use clap::{Args, Subcommand};
use model::{Kind, Name, api::TestSink};
use serde_json::{Value, json};

use crate::{
    command::object::{Spec, Verbs},
    error::CommandError,
    global::Global,
    input::field,
    output::{self, table::join_items},
    text::sanitize,
};

/// The time in which three nodes can try a webhook, one after the other.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Commands for sinks.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Object(Box<Verbs<SinkSpec>>),
    /// Send a test notification to a webhook. Fails unless the receiver answers with 2xx.
    #[command(before_help = "\
Examples:
  gwctl sink test ops")]
    Test {
        /// Name of the sink.
        name: Name,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Object(verb) => verb.run(global).await,
            Self::Test { name } => test(global, name).await,
        }
    }
}

async fn test(global: &Global, name: Name) -> Result<(), CommandError> {
    let client = global
        .client()?
        .with_timeout(global.timeout.max(TEST_TIMEOUT));
    let result = client.call(&TestSink { name: name.clone() }).await?;
    if let Some(error) = &result.error {
        return Err(CommandError::refused(format!(
            "sink {name} did not get the notification: {}",
            sanitize(error)
        )));
    }
    output::print(global.output, &result, |_| {
        format!("Sink {name} got the test notification.\n")
    })
}

/// The options for a sink.
#[derive(Debug, Args)]
pub(crate) struct SinkSpec {
    /// Protocol: `otlp` (OpenTelemetry over HTTP, the default), `syslog` or `webhook`.
    #[arg(long = "type", value_parser = ["otlp", "syslog", "webhook"])]
    kind: Option<String>,
    /// Upstream of the receiver.
    #[arg(long)]
    upstream: Option<String>,
    /// Path of the requests, such as /alerts.
    #[arg(long)]
    path: Option<String>,
    /// Take the path from this secret.
    #[arg(long, value_name = "SECRET", conflicts_with = "path")]
    path_secret: Option<String>,
    /// Body of a webhook's requests: `json` (the default) or `slack`.
    #[arg(long, value_parser = ["json", "slack"])]
    format: Option<String>,
    /// Replaces all ignored problems; `--add ignore=PROBLEM` adds one. Don't notify a webhook of
    /// these problems. Separate several with commas.
    #[arg(long, value_name = "PROBLEM", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Percentage of requests to trace. Errors are always traced.
    #[arg(long, value_name = "PERCENT")]
    traces: Option<f64>,
    /// Send access logs, of all requests or only of those for which an expression is true.
    #[arg(
        long,
        value_name = "WHEN",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = ""
    )]
    logs: Option<String>,
    /// Send the audit log.
    #[arg(long)]
    audit: bool,
    /// Size of each node's disk buffer for unsent data, such as 1GiB. It survives a restart.
    #[arg(long, value_name = "SIZE")]
    spool: Option<String>,
}

impl Spec for SinkSpec {
    const KIND: Kind = Kind::Sink;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl sink add tracing --upstream collector --traces 1
  gwctl sink add errors --upstream collector --logs='status>=500'
  gwctl sink add siem --type syslog --upstream siem --logs --audit --spool 1GiB
  gwctl sink add ops --type webhook --upstream pager --path /alerts";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl sink set tracing --traces 10
  gwctl sink set siem --add logs.headers=user-agent --add logs.omit=client";
    const COLUMNS: &'static [&'static str] = &["UPSTREAM", "GETS"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        if self.kind.is_some() || spec.get("type").is_none() {
            let kind = self.kind.as_deref().unwrap_or("otlp");
            field::put(spec, &["type"], json!(kind));
        }
        field::put_option(spec, &["upstream"], &self.upstream);
        field::put_option(spec, &["path"], &self.path);
        if let Some(secret) = &self.path_secret {
            field::put(spec, &["path"], json!({"secret": secret}));
        }
        field::put_option(spec, &["format"], &self.format);
        field::put_option(spec, &["ignore"], &self.ignore);

        if let Some(percent) = self.traces {
            field::put(spec, &["traces", "percent"], json!(percent));
        }
        match self.logs.as_deref() {
            None => {}
            // Without an expression, all requests are logged. The other fields of `logs` stay.
            Some("") => {
                let mut logs = spec["logs"].as_object().cloned().unwrap_or_default();
                logs.remove("when");
                field::put(spec, &["logs"], logs.into());
            }
            Some(when) => field::put(spec, &["logs", "when"], json!(when)),
        }

        field::put_option(spec, &["audit"], self.audit.then_some(true));
        field::put_option(spec, &["spool"], &self.spool);
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let mut signals = Vec::new();
        for signal in ["traces", "logs", "audit"] {
            if spec.get(signal).is_some_and(|value| *value != false) {
                signals.push(signal.to_owned());
            }
        }
        if spec["type"] == "webhook" {
            signals.push("notifications".to_owned());
        }

        let upstream = spec["upstream"].as_str().unwrap_or_default().to_owned();
        vec![upstream, join_items(signals)]
    }
}

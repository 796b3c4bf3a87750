//! `gwctl route try`: shows what a route does with a request and its response.

use std::path::Path;

use clap::Args;
use model::api::{
    Trial, TrialCall, TrialMessage, TrialRequest, TrialResponse, TrialSource, TryRequest,
};

use crate::{
    command::{
        explain::Explain,
        upload::{SiteChunks, describe_versions},
    },
    error::CommandError,
    global::Global,
    input, output,
    text::sanitize,
};

/// The examples in the help text.
pub(crate) const EXAMPLES: &str = "\
Examples:
  gwctl route try GET https://api.example/orders/7
  gwctl route try GET https://api.example/orders/7 --response order.json
  gwctl route try POST https://api.example/orders -d @order.json -f new.yaml";

/// The request to try.
#[derive(Debug, Args)]
pub(crate) struct Try {
    #[command(flatten)]
    request: Explain,
    /// File with a response to use instead of calling the target: a body, or a whole response as
    /// `curl -i` prints it. For one step of a composition: STEP=FILE.
    #[arg(long, value_name = "FILE")]
    response: Vec<String>,
    /// Also send requests that may change something at a target, such as POST.
    #[arg(long)]
    write: bool,
}

impl Try {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let (sample, merged) = self.request.read()?;
        let responses = self
            .response
            .iter()
            .map(|text| read_response(text))
            .collect::<Result<_, CommandError>>()?;

        let client = global.client()?;
        let request = TrialRequest {
            method: sample.method,
            url: sample.url,
            headers: sample.headers,
            body: sample.body,
            responses,
            write: self.write,
            document: sample.document,
            versions: describe_versions(&client, &merged.files, SiteChunks::Contents).await?,
        };
        let trial = client
            .call_with(&TryRequest {}, &request)
            .await
            .map_err(|error| error.locate(&merged.origins))?;

        let mut legend = client.legend(global.output).await;
        output::print(global.output, &trial, |trial| {
            format_trial(trial) + &legend.explain(reason(trial))
        })
    }
}

/// Reads `FILE` or `STEP=FILE`. Returns the step, which is empty for `FILE`, and its response.
fn read_response(argument: &str) -> Result<(String, TrialResponse), CommandError> {
    let (step, path) = match argument.split_once('=') {
        // A file name may also contain `=`.
        Some((step, path)) if !step.contains(['/', '.']) && !Path::new(argument).exists() => {
            (step, path)
        }
        _ => ("", argument),
    };
    let text = input::read(path)?;
    let response =
        parse(&text).map_err(|problem| CommandError::usage(format!("{path}: {problem}")))?;
    Ok((step.to_owned(), response))
}

/// Parses a bare body, or a full response including its head.
fn parse(text: &str) -> Result<TrialResponse, String> {
    if !text.starts_with("HTTP/") {
        return Ok(TrialResponse {
            status: 200,
            headers: Vec::new(),
            body: text.to_owned(),
        });
    }

    let text = text.replace("\r\n", "\n");
    let (head, body) = text.split_once("\n\n").unwrap_or((&text, ""));
    let mut lines = head.lines();
    let status = lines
        .next()
        .and_then(|line| line.split(' ').nth(1)?.parse().ok())
        .ok_or("the first line has no status: write HTTP/1.1 200 OK")?;

    let mut headers = Vec::new();
    for line in lines {
        let (name, value) = line
            .split_once(':')
            .ok_or_else(|| format!("{line:?} is not a header"))?;
        headers.push((name.trim().to_owned(), value.trim().to_owned()));
    }
    Ok(TrialResponse {
        status,
        headers,
        body: body.to_owned(),
    })
}

/// False if the node withheld a request that may change something, because `--write` was not given.
/// The client's response is then unknown.
fn were_all_calls_sent(trial: &Trial) -> bool {
    trial
        .calls
        .iter()
        .all(|call| call.source != TrialSource::NotSent)
}

/// Returns why the request was refused or failed, unless a withheld request is the only cause.
fn reason(trial: &Trial) -> Option<&str> {
    if trial.policy.is_none() && !were_all_calls_sent(trial) {
        return None;
    }
    trial.reason.as_deref()
}

fn format_refusal(trial: &Trial, reason: &str) -> String {
    let reason = sanitize(reason);
    let mut text = match &trial.policy {
        Some(policy) => format!("Refused by the policy {} ({reason})", sanitize(policy)),
        None => format!("Refused or failed by the gateway ({reason})"),
    };
    if let Some(cause) = &trial.cause {
        text += &format!(": {}", sanitize(cause));
    }
    text + "\n"
}

fn format_trial(trial: &Trial) -> String {
    let mut text = match &trial.route {
        Some(route) => format!("Route {route}\n"),
        None => "No route matches this request.\n".to_owned(),
    };
    if let Some(file) = &trial.file {
        text.push_str(&format!("File {}\n", sanitize(file)));
    }
    if let Some(reason) = reason(trial) {
        text.push_str(&format_refusal(trial, reason));
    }

    for call in &trial.calls {
        text.push_str(&format_call(call));
    }
    if !trial.problems.is_empty() {
        text.push_str("\nProblems:\n");
        for problem in &trial.problems {
            text.push_str(&format!("  {}\n", sanitize(problem)));
        }
    }
    if were_all_calls_sent(trial) {
        text.push_str("\nThe client gets:\n");
        text.push_str(&format_message(&trial.response));
    }
    text
}

fn format_call(call: &TrialCall) -> String {
    let step = if call.step.is_empty() {
        String::new()
    } else {
        format!("Step {}: ", sanitize(&call.step))
    };
    let mut text = format!("\n{step}the upstream {} gets:\n", call.upstream);
    text.push_str(&format!("  {}\n", sanitize(&call.target)));
    text.push_str(&format_message(&call.sent));

    let from = if call.source == TrialSource::Request {
        "the given file"
    } else {
        "the upstream"
    };
    match (&call.received, call.source) {
        (Some(received), _) => {
            text.push_str(&format!(
                "and {from} responds after {} ms:\n",
                call.duration_ms
            ));
            text.push_str(&format_message(received));
        }
        (None, TrialSource::NotSent) => text.push_str(
            "Not sent, because it may change something. To continue, add --response or --write.\n",
        ),
        (None, _) => text.push_str("No response came in time.\n"),
    }
    text
}

fn format_message(message: &TrialMessage) -> String {
    let mut text = message
        .status
        .map(|status| format!("  {status}\n"))
        .unwrap_or_default();
    for (name, value) in &message.headers {
        text.push_str(&format!("  {}: {}\n", sanitize(name), sanitize(value)));
    }
    if !message.body.is_empty() {
        text.push('\n');
        for line in message.body.lines() {
            text.push_str(&format!("  {}\n", sanitize(line)));
        }
    } else if message.body_bytes > 0 {
        text.push_str(&format!(
            "\n  ({} bytes that are not text)\n",
            message.body_bytes
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_policy_and_reason() {
        let response =
            serde_json::json!({"status": 403, "headers": [], "body": "", "body_bytes": 0});
        let trial = serde_json::json!({
            "route": "r",
            "policy": "office",
            "reason": "address_denied",
            "calls": [],
            "response": response,
        });
        let text = format_trial(&serde_json::from_value(trial).unwrap());
        assert!(
            text.starts_with("Route r\nRefused by the policy office (address_denied)\n"),
            "{text}"
        );
    }

    #[test]
    fn a_response_is_a_body_or_has_a_head() {
        let body = parse("{}").unwrap();
        assert_eq!((body.status, &*body.body), (200, "{}"));
        let whole = parse("HTTP/2 404 \r\ncontent-type: text/plain\r\n\r\na\nb").unwrap();
        assert_eq!((whole.status, &*whole.body), (404, "a\nb"));
        assert_eq!(
            whole.headers,
            [("content-type".to_owned(), "text/plain".to_owned())]
        );
        assert!(parse("HTTP/1.1\n\n").unwrap_err().contains("status"));
        assert!(parse("HTTP/1.1 200\nx\n\n").unwrap_err().contains("header"));
    }
}

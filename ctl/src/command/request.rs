//! `gwctl request` and `gwctl requests`: recent failed and refused requests.

use base::clock;
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use model::{
    Kind, Name,
    api::{
        FailedRequest, FailedRequests, GetFailedRequest, GetObject, ListFailedRequests,
        RequestAttempt,
    },
};

use crate::{
    failure::Failure,
    global::Global,
    output::{self, number::duration, table::Table, time::format_span},
    text::{join, sanitize},
};

/// The reasons for which `gwctl waf explain` has details.
const FIREWALL_REASONS: [&str; 2] = ["attack_found", "leak_found"];

/// The options of `gwctl request`.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl request 9c1e04b7d25fa630-0000000018")]
pub(crate) struct Request {
    /// Id of the request. It is in the gateway's error responses, and targets get it as
    /// X-Request-Id. An id that a `request-id` policy has accepted works too, and so does the
    /// X-Request-Id of a target's error response.
    id: String,
}

impl Request {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        let found = client
            .call(&GetFailedRequest {
                id: self.id.trim().to_owned(),
            })
            .await?;
        let names = client.node_names().await;
        let mut legend = client.legend(global.output).await;
        output::print(global.output, &found, |found| {
            let attempts = found
                .items
                .iter()
                .flat_map(|request| &request.attempts)
                .map(|attempt| &attempt.reason);
            let reasons = found
                .items
                .iter()
                .map(|request| &request.reason)
                .chain(attempts);
            let requests = found
                .items
                .iter()
                .map(|request| describe(request, &names.name(request.node_id)));
            join(requests, "\n") + &legend.explain(reasons.flatten())
        })
    }
}

/// The options of `gwctl requests`.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl requests
  gwctl requests --route orders --status 5xx
  gwctl requests --consumer acme --reason rate_limited")]
pub(crate) struct Requests {
    /// Show only requests of this route.
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    /// Show only requests of this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Show only requests with this reason, as `gwctl traffic` names it.
    #[arg(long)]
    reason: Option<String>,
    /// Show only requests with this status, such as 429, or this class, such as 5xx.
    #[arg(long)]
    status: Option<String>,
    /// Show at most this many requests, up to 1000.
    #[arg(long, value_name = "NUMBER", default_value_t = 20)]
    limit: usize,
}

impl Requests {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        let Self {
            route,
            consumer,
            reason,
            status,
            limit,
        } = self;
        let filter = ListFailedRequests {
            id: None,
            route,
            consumer,
            reason,
            status,
            limit: Some(limit),
        };
        let found = client.call(&filter).await?;
        if found.items.is_empty() {
            // A mistyped name is an error, but the requests of a deleted object can still be
            // listed.
            for (kind, text) in [
                (Kind::Route, &filter.route),
                (Kind::Consumer, &filter.consumer),
            ] {
                if let Some(text) = text.as_deref().filter(|text| *text != "(none)") {
                    let name =
                        Name::new(text).map_err(|error| Failure::usage(error.to_string()))?;
                    client.call(&GetObject { kind, name }).await?;
                }
            }
        }

        if !found.silent.is_empty() {
            let names = client.node_names().await;
            let silent = join(found.silent.iter().map(|node| names.name(*node)), ", ");
            output::note(&sanitize(&format!(
                "No answer from {silent}: some requests may be missing."
            )));
        }

        let mut legend = client.legend(global.output).await;
        output::print(global.output, &found, list)?;
        // Scripts read the table from standard output.
        let reasons = found
            .items
            .iter()
            .filter_map(|request| request.reason.as_ref());
        legend.explain(reasons).lines().for_each(output::note);
        Ok(())
    }
}

fn list(found: &FailedRequests) -> String {
    if found.items.is_empty() {
        return "No recent failed or refused request was found.\n".to_owned();
    }
    let mut table = Table::new(&[
        "ID", "AGE", "STATUS", "REASON", "ROUTE", "CALLER", "REQUEST",
    ]);
    for request in &found.items {
        table.row([
            request.request_id.clone(),
            age(request),
            request.status.to_string(),
            reason(request),
            request.route.clone().unwrap_or_default(),
            request.consumer.as_ref().unwrap_or(&request.client).clone(),
            request_line(request),
        ]);
    }
    table.text()
}

fn age(request: &FailedRequest) -> String {
    format_span(
        clock::Timestamp::now()
            .as_millis()
            .saturating_sub(request.at_ms)
            / 1_000,
    )
}

/// Formats the gRPC status and the reason. The text is empty if the request has neither.
fn reason(request: &FailedRequest) -> String {
    let grpc = request
        .grpc_status
        .map(|status| format!("grpc-status {status}"));
    join([grpc, request.reason.clone()].into_iter().flatten(), " ")
}

fn request_line(request: &FailedRequest) -> String {
    match &request.method {
        Some(method) => format!("{method} {}", request.url.as_deref().unwrap_or_default()),
        None => "(invalid request head)".to_owned(),
    }
}

fn describe(request: &FailedRequest, node: &str) -> String {
    let FailedRequest {
        request_id,
        client,
        revision,
        bytes_in,
        bytes_out,
        ..
    } = request;
    let time =
        Timestamp::from_millisecond(request.at_ms.cast_signed()).unwrap_or(Timestamp::UNIX_EPOCH);
    let time = time.to_zoned(TimeZone::system());
    let caller = request
        .consumer
        .as_ref()
        .map(|consumer| format!("{consumer}, from {client}"));
    let source = match (&request.reason, request.attempts.is_empty()) {
        (Some(_), _) => "",
        (None, true) => ", from the route or a policy",
        (None, false) => ", from the target",
    };
    let status = format!("{} {}", request.status, reason(request));
    let is_firewall = request
        .reason
        .as_deref()
        .is_some_and(|reason| FIREWALL_REASONS.contains(&reason));
    let lines = [
        ("Id", Some(request_id.clone())),
        (
            "Other ids",
            (!request.other_ids.is_empty()).then(|| request.other_ids.join(", ")),
        ),
        (
            "Time",
            Some(format!(
                "{}, {} ago",
                time.strftime("%F %T %Z"),
                age(request)
            )),
        ),
        ("Node", Some(format!("{node}, with revision {revision}"))),
        ("Request", Some(request_line(request))),
        (
            "Route",
            Some(request.route.as_deref().unwrap_or("(none)").to_owned()),
        ),
        ("Caller", Some(caller.unwrap_or_else(|| client.clone()))),
        ("Upstream", request.upstream.clone()),
        ("Status", Some(format!("{}{source}", status.trim_end()))),
        (
            "Refused by",
            request
                .policy
                .as_ref()
                .map(|policy| format!("policy {policy}")),
        ),
        ("Cause", request.cause.clone()),
        ("Took", Some(duration(request.duration_ms))),
        (
            "Bodies",
            Some(format!("{bytes_in} bytes in, {bytes_out} bytes out")),
        ),
        (
            "Findings",
            is_firewall.then(|| format!("gwctl waf explain {request_id}")),
        ),
    ];
    let line =
        |(name, value): (&str, Option<String>)| Some(format!("{name:<12}{}\n", sanitize(&value?)));
    let text: String = lines.into_iter().filter_map(line).collect();
    if request.attempts.is_empty() {
        text
    } else {
        format!("{text}\n{}", attempts(&request.attempts))
    }
}

fn attempts(attempts: &[RequestAttempt]) -> String {
    let mut table = Table::new(&["ATTEMPT", "UPSTREAM", "TARGET", "AFTER", "TOOK", "RESULT"]);
    for (index, attempt) in attempts.iter().enumerate() {
        let status = attempt.status.map(|status| status.to_string());
        let result = join(status.iter().chain(&attempt.reason), " ");
        table.row([
            attempt
                .step
                .as_ref()
                .map_or_else(|| (index + 1).to_string(), |step| format!("step {step}")),
            attempt.upstream.clone(),
            attempt.target.clone().unwrap_or_default(),
            duration(attempt.start_ms),
            duration(attempt.duration_ms),
            if result.is_empty() {
                "no response".to_owned()
            } else {
                result
            },
        ]);
    }
    table.text()
}

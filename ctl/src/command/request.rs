//! `gwctl request` and `gwctl requests`: recent failed and refused requests.

use base::clock;
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use model::{
    Kind, Visibility,
    api::{
        FailedRequest, FailedRequests, GetFailedRequest, GetObject, ListFailedRequests,
        RequestAttempt,
    },
};

use crate::{
    client::Client,
    error::CommandError,
    global::Global,
    input::parse_name,
    output::{self, number::duration, table::Table, time::format_span},
    text::{join, sanitize},
};

/// The reasons for which `gwctl waf explain` has details.
const FIREWALL_REASONS: [&str; 2] = ["attack_found", "leak_found"];

/// The filter for requests without a route, or without a consumer.
const NONE: &str = "(none)";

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
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let id = self.id.trim().to_owned();
        let (failed, names) = client
            .with_node_names(client.call(&GetFailedRequest { id }))
            .await?;
        let mut legend = client.legend(global.output).await;
        // The visibility only decides a hint, so the command does not fail without it.
        let visibility = client.visibility().await.unwrap_or(Visibility::ALL);

        output::print(global.output, &failed, |failed| {
            let requests = failed
                .items
                .iter()
                .map(|request| describe(request, &names.name(request.node_id), &visibility));
            join(requests, "\n") + &legend.explain(all_reasons(&failed.items))
        })
    }
}

/// Returns the reasons of the requests, followed by the reasons of their attempts.
fn all_reasons(requests: &[FailedRequest]) -> Vec<&String> {
    let mut reasons = Vec::new();
    for request in requests {
        reasons.extend(&request.reason);
    }
    for attempt in requests.iter().flat_map(|request| &request.attempts) {
        reasons.extend(&attempt.reason);
    }
    reasons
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
    /// Show only requests of this consumer, or with `(none)` those without a consumer.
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
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let filter = ListFailedRequests {
            id: None,
            route: self.route,
            consumer: self.consumer,
            reason: self.reason,
            status: self.status,
            limit: Some(self.limit),
        };
        let (failed, names) = client.with_node_names(client.call(&filter)).await?;
        if failed.items.is_empty() {
            // Check for mistyped names only now, so that the requests of a deleted object can still
            // be listed.
            check_exists(&client, Kind::Route, filter.route.as_deref()).await?;
            check_exists(&client, Kind::Consumer, filter.consumer.as_deref()).await?;
        }

        if !failed.silent.is_empty() {
            let silent = names.list(&failed.silent);
            output::note(&sanitize(&format!(
                "No answer from {silent}: some requests may be missing."
            )));
        }

        let mut legend = client.legend(global.output).await;
        output::print(global.output, &failed, format_list)?;

        // The legend goes to standard error, because scripts read the table from standard output.
        let reasons = failed
            .items
            .iter()
            .filter_map(|request| request.reason.as_ref());
        output::note_lines(&legend.explain(reasons));
        if let Some(consumer) = filter.consumer.filter(|consumer| consumer != NONE) {
            output::note(&format!(
                "A request has no consumer if its key is deleted or wrong, or if it is refused \
                 before the key\nis checked. See `gwctl requests --consumer '{NONE}'` and \
                 `gwctl history --consumer {consumer}`."
            ));
        }
        Ok(())
    }
}

/// Fails if a filter names an unknown object. `(none)` selects requests without such an object.
async fn check_exists(
    client: &Client,
    kind: Kind,
    filter: Option<&str>,
) -> Result<(), CommandError> {
    if let Some(text) = filter
        && text != NONE
    {
        let name = parse_name(text)?;
        client.call(&GetObject { kind, name }).await?;
    }
    Ok(())
}

fn format_list(failed: &FailedRequests) -> String {
    if failed.items.is_empty() {
        return "No recent failed or refused request was found.\n".to_owned();
    }

    let mut table = Table::new(&[
        "ID", "AGE", "STATUS", "REASON", "ROUTE", "CALLER", "REQUEST",
    ]);
    for request in &failed.items {
        table.row([
            request.request_id.clone(),
            format_age(request),
            request.status.to_string(),
            format_reason(request),
            request.route.clone().unwrap_or_default(),
            request.consumer.as_ref().unwrap_or(&request.client).clone(),
            request_line(request),
        ]);
    }
    table.text()
}

fn format_age(request: &FailedRequest) -> String {
    let now_ms = clock::Timestamp::now().as_millis();
    format_span(now_ms.saturating_sub(request.at_ms) / 1_000)
}

/// Formats the gRPC status and the reason. The text is empty if the request has neither.
fn format_reason(request: &FailedRequest) -> String {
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

fn describe(request: &FailedRequest, node: &str, visibility: &Visibility) -> String {
    let FailedRequest {
        request_id,
        client,
        revision,
        bytes_in,
        bytes_out,
        ..
    } = request;
    let mut text = String::new();
    let mut add_line = |label: &str, value: &str| {
        text += &format!("{label:<12}{}\n", sanitize(value));
    };

    add_line("Id", request_id);
    if !request.other_ids.is_empty() {
        add_line("Other ids", &request.other_ids.join(", "));
    }
    add_line("Time", &format_time(request));
    add_line("Node", &format!("{node}, with revision {revision}"));
    add_line("Request", &request_line(request));
    add_line("Route", request.route.as_deref().unwrap_or("(none)"));
    match &request.consumer {
        Some(consumer) => add_line("Caller", &format!("{consumer}, from {client}")),
        None => add_line("Caller", client),
    }
    if let Some(upstream) = &request.upstream {
        add_line("Upstream", upstream);
    }

    add_line("Status", &format_status(request));
    if let Some(policy) = &request.policy {
        add_line("Refused by", &format!("policy {policy}"));
    }
    if let Some(cause) = &request.cause {
        add_line("Cause", cause);
    }
    add_line("Took", &duration(request.duration_ms));
    add_line(
        "Bodies",
        &format!("{bytes_in} bytes in, {bytes_out} bytes out"),
    );
    if let Some(reason) = request.reason.as_deref()
        && FIREWALL_REASONS.contains(&reason)
        && visibility.includes(request.policy.as_deref().unwrap_or_default())
    {
        add_line("Findings", &format!("gwctl waf explain {request_id}"));
    }

    if !request.attempts.is_empty() {
        text.push('\n');
        text += &format_attempts(&request.attempts);
    }
    text
}

fn format_time(request: &FailedRequest) -> String {
    let time = Timestamp::from_millisecond(request.at_ms.cast_signed())
        .unwrap_or(Timestamp::UNIX_EPOCH)
        .to_zoned_datetime(TimeZone::system());
    format!("{}, {} ago", time.strftime("%F %T %Z"), format_age(request))
}

/// Formats the status with its reason, or else with the source of the response.
fn format_status(request: &FailedRequest) -> String {
    let source = if request.reason.is_some() {
        ""
    } else if request.attempts.is_empty() {
        ", from the route or a policy"
    } else {
        ", from the target"
    };
    let status = format!("{} {}", request.status, format_reason(request));
    format!("{}{source}", status.trim_end())
}

fn format_attempts(attempts: &[RequestAttempt]) -> String {
    let mut table = Table::new(&["ATTEMPT", "UPSTREAM", "TARGET", "AFTER", "TOOK", "RESULT"]);
    for (index, attempt) in attempts.iter().enumerate() {
        let label = match &attempt.step {
            Some(step) => format!("step {step}"),
            None => (index + 1).to_string(),
        };
        let status = attempt.status.map(|status| status.to_string());
        let mut result = join(status.iter().chain(&attempt.reason), " ");
        if result.is_empty() {
            result.push_str("no response");
        }

        table.row([
            label,
            attempt.upstream.clone(),
            attempt.target.clone().unwrap_or_default(),
            duration(attempt.start_ms),
            duration(attempt.duration_ms),
            result,
        ]);
    }
    table.text()
}

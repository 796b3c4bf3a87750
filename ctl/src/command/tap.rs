//! `gwctl tap`: streams completed requests from all nodes.

use std::{
    io::{ErrorKind, Write},
    time::Duration,
};

use bytes::BytesMut;
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use model::{
    Kind, Name,
    api::{GetObject, StartTap, TapLine, TappedMessage, TappedRequest},
    duration, size,
};
use serde_json::Value;

use crate::{
    client::{Download, NodeNames},
    error::CommandError,
    global::Global,
    output::{self, Format, fit::terminal_width},
    text::{LINE_WIDTH, sanitize, shorten, shorten_cell},
};

/// The maximum width of the column with the names of nodes.
const NODE_WIDTH_MAX: usize = 20;
const ROUTE_WIDTH: usize = 12;
/// Wide enough for an IPv4 address.
const CALLER_WIDTH: usize = 15;
/// The indent of the detail lines below a request.
const INDENT: &str = "  ";
/// The fields shown below a request that failed or is printed with its content.
const DETAIL_FIELDS: &[&str] = &[
    "reason",
    "detail",
    "policy",
    "host",
    "client",
    "target",
    "retries",
    "request_id",
    "trace_id",
];
/// The other fields that the proxy writes. Any further field comes from a policy, and follows the
/// details.
const OTHER_FIELDS: &[&str] = &[
    "timestamp",
    "method",
    "path",
    "status",
    "code",
    "bytes_in",
    "bytes_out",
    "duration_ms",
    "route",
    "consumer",
    "auth",
    "upstream",
    "target_ms",
    "hedges",
    "hedge_won",
    "steps",
    "revision",
    "headers",
];

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl tap
  gwctl tap --route orders --consumer acme
  gwctl tap --when \"route=='orders' && status>=500\" --headers --body 4KiB
  gwctl tap --when 'duration_ms>500' --for 10m -o json")]
pub(crate) struct Tap {
    /// Show only requests for which this expression is true. It can use the fields of the access
    /// log.
    #[arg(long, value_name = "EXPRESSION")]
    when: Option<String>,
    /// Show only requests of this route.
    #[arg(long, value_name = "NAME")]
    route: Option<Name>,
    /// Show only requests of this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    /// How long to watch, at most 10m.
    #[arg(
        long = "for",
        value_name = "DURATION",
        default_value = "1m",
        value_parser = duration::parse
    )]
    duration: Duration,
    /// Show headers, without credentials. Needs the operator role, and is recorded in the audit
    /// log.
    #[arg(long)]
    headers: bool,
    /// Show this many bytes of each text body, at most 64KiB. Needs the operator role, and is
    /// recorded in the audit log.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    body: Option<u64>,
}

impl Tap {
    /// The objects that the options refer to.
    fn objects(&self) -> impl Iterator<Item = (Kind, &Name)> {
        let objects = [(Kind::Route, &self.route), (Kind::Consumer, &self.consumer)];
        objects
            .into_iter()
            .filter_map(|(kind, name)| Some((kind, name.as_ref()?)))
    }

    /// Combines all filter options into one expression.
    fn condition(&self) -> Option<String> {
        let mut parts: Vec<String> = self
            .objects()
            .map(|(kind, name)| format!("{} == '{name}'", kind.singular()))
            .collect();
        if parts.is_empty() {
            return self.when.clone();
        }
        if let Some(when) = &self.when {
            // The parentheses keep an `||` in `--when` from bypassing the other filters.
            parts.insert(0, format!("({when})"));
        }
        Some(parts.join(" && "))
    }

    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        // Check the names first: with a typo, the tap would silently show nothing.
        for (kind, name) in self.objects() {
            let name = name.clone();
            client.call(&GetObject { kind, name }).await?;
        }

        let tap = StartTap {
            when: self.condition(),
            duration: Some(self.duration),
            headers: self.headers,
            body: self.body.unwrap_or_default(),
        };
        let layout = Layout::new(client.node_names().await, terminal_width());
        let mut legend = client.legend(global.output).await;
        let mut lines = LineReader::new(client.download(&tap).await?);

        let duration = duration::format(self.duration);
        output::note(&format!(
            "Watching all nodes for {duration}. Press Ctrl-C to stop."
        ));
        if global.output == Format::Table {
            output::write(&layout.row([
                "TIME", "NODE", "STATUS", "TOOK", "ROUTE", "CALLER", "REQUEST",
            ]))?;
        }

        let mut count = 0_u64;
        while let Some(line) = lines.next().await? {
            match line {
                TapLine::Notice(notice) => output::note(&sanitize(&notice.notice)),
                TapLine::Request(request) => {
                    let is_pipe_open = print(&request, global.output, &layout)?;
                    if !is_pipe_open {
                        return Ok(());
                    }
                    count += 1;
                    let reason = request.line.get("reason").and_then(Value::as_str);
                    output::note_lines(legend.explain(reason).trim_start());
                }
            }
        }

        let noun = if count == 1 { "request" } else { "requests" };
        output::note(&format!("{count} {noun} in {duration}."));
        Ok(())
    }
}

/// Parses the response of a tap, which has one JSON value in each line.
struct LineReader {
    download: Download,
    /// The received bytes that are not parsed yet.
    pending: BytesMut,
}

impl LineReader {
    fn new(download: Download) -> Self {
        Self {
            download,
            pending: BytesMut::new(),
        }
    }

    /// Returns the next line that is not empty, or `None` at the end of the tap.
    async fn next(&mut self) -> Result<Option<TapLine>, CommandError> {
        loop {
            while let Some(length) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line = self.pending.split_to(length + 1);
                if length > 0 {
                    let parsed = serde_json::from_slice(&line[..length]).map_err(|error| {
                        CommandError::refused(format!("the node's response is invalid: {error}"))
                    })?;
                    return Ok(Some(parsed));
                }
            }

            match self.download.next().await {
                Ok(Some(chunk)) => self.pending.extend_from_slice(&chunk),
                Ok(None) => return Ok(None),
                Err(error) => {
                    let hint = "try again. A tap also stops when its admin token is deleted";
                    return Err(error.hint(hint));
                }
            }
        }
    }
}

/// Prints a request. Returns false if the pipe was closed, for example by `head`.
fn print(request: &TappedRequest, format: Format, layout: &Layout) -> Result<bool, CommandError> {
    let text = match format {
        Format::Table | Format::Csv => describe(request, TimeZone::system(), layout),
        Format::Json => output::escape(&serde_json::json!(request).to_string()) + "\n",
        Format::Yaml => format!("---\n{}", output::yaml(request)?),
    };
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(CommandError::refused(format!(
            "can't write the output: {error}"
        ))),
    }
}

/// The column widths of the rows. They are fixed, because rows are streamed.
struct Layout {
    names: NodeNames,
    node_width: usize,
    /// The maximum width of a row. `None` if nothing may be cut.
    width: Option<usize>,
}

impl Layout {
    fn new(names: NodeNames, width: Option<usize>) -> Self {
        Self {
            node_width: names.width().clamp("NODE".len(), NODE_WIDTH_MAX),
            names,
            width,
        }
    }

    /// Pads a text to `width`. On a terminal, a longer text is cut.
    fn cell(&self, text: &str, width: usize) -> String {
        match self.width {
            Some(_) => format!("{:<width$}", shorten_cell(text, width)),
            None => format!("{text:<width$}"),
        }
    }

    fn row(&self, [time, node, status, took, route, caller, request]: [&str; 7]) -> String {
        let node = self.cell(node, self.node_width);
        let route = self.cell(route, ROUTE_WIDTH);
        let caller = self.cell(caller, CALLER_WIDTH);
        let row =
            format!("{time:<8}  {node}  {status:<6}  {took:>7}  {route}  {caller}  {request}");
        shorten(&sanitize(&row), self.width.unwrap_or(usize::MAX)) + "\n"
    }
}

/// Returns a field of the log record as text, or `None` if it is missing or 0.
fn log_field(request: &TappedRequest, name: &str) -> Option<String> {
    match request.line.get(name)? {
        Value::String(text) => Some(text.clone()),
        value if *value == 0 => None,
        value => Some(value.to_string()),
    }
}

/// Formats the duration of the request, such as `2.5 ms`, `250 ms` or `25 s`.
fn format_duration(request: &TappedRequest) -> String {
    let duration_ms = request.line.get("duration_ms").and_then(Value::as_f64);
    match duration_ms.unwrap_or_default() {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 10_000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.0} s", ms / 1e3),
    }
}

fn is_from_policy(field: &str) -> bool {
    !DETAIL_FIELDS.contains(&field) && !OTHER_FIELDS.contains(&field)
}

/// Formats [`DETAIL_FIELDS`] and the fields of policies as `NAME=VALUE`.
fn format_details(request: &TappedRequest, width: usize) -> String {
    let policy_fields = request
        .line
        .keys()
        .map(String::as_str)
        .filter(|name| is_from_policy(name));
    let details = DETAIL_FIELDS
        .iter()
        .copied()
        .chain(policy_fields)
        .filter_map(|name| {
            let value = log_field(request, name)?;
            Some(sanitize(&format!("{name}={value}")))
        });
    wrap(details, width)
}

/// Formats the row of a request, followed by its details and captured messages, if any.
fn describe(request: &TappedRequest, zone: TimeZone, layout: &Layout) -> String {
    let cell = |name: &str| log_field(request, name).unwrap_or_else(|| "-".to_owned());
    let time = match cell("timestamp").parse::<Timestamp>() {
        Ok(time) => time.to_zoned_datetime(zone).strftime("%T").to_string(),
        Err(_) => "-".to_owned(),
    };
    let caller = log_field(request, "consumer").unwrap_or_else(|| cell("client"));
    let request_line = format!("{} {}", cell("method"), cell("path"));
    let mut text = layout.row([
        &time,
        &layout.names.name(request.node_id),
        &cell("status"),
        &format_duration(request),
        &cell("route"),
        &caller,
        &request_line,
    ]);

    let is_server_error = cell("status").starts_with('5');
    let has_failed = request.line.contains_key("reason") || is_server_error;
    let has_captured_content = request.request.is_some();
    if has_failed || has_captured_content {
        text.push_str(&format_details(request, layout.width.unwrap_or(LINE_WIDTH)));
    }

    if let Some(message) = &request.request {
        text.push_str(&describe_message('>', Some(&request_line), message));
    }
    if let Some(message) = &request.response {
        text.push_str(&describe_message('<', None, message));
        text.push('\n');
    }
    text
}

/// Wraps words into indented lines.
fn wrap(words: impl Iterator<Item = String>, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < width => *line = format!("{line} {word}"),
            _ => lines.push(format!("{INDENT}{word}")),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Formats an HTTP message. Each line is prefixed with `mark`, which shows the direction.
fn describe_message(mark: char, start_line: Option<&str>, message: &TappedMessage) -> String {
    let mut lines: Vec<String> = start_line.into_iter().map(str::to_owned).collect();
    for (name, values) in &message.headers {
        lines.extend(values.iter().map(|value| format!("{name}: {value}")));
    }

    let remark = match (message.body_binary, message.body_cut) {
        (true, false) => Some("(the body is not text)"),
        (true, true) => Some("(the body is not text, or it is compressed and larger than --body)"),
        (false, true) => Some("(the rest of the body is not shown)"),
        (false, false) => None,
    };
    let has_body = !message.body.is_empty() || remark.is_some();
    // As in HTTP, an empty line separates the head from the body.
    if !lines.is_empty() && has_body {
        lines.push(String::new());
    }
    for line in message.body.lines().chain(remark) {
        lines.push(line.replace('\t', "    "));
    }

    let mut text = String::new();
    for line in &lines {
        let marked = format!("{INDENT}{mark} {}", sanitize(line));
        text.push_str(marked.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn described(more: &Value) -> String {
        described_within(more, Some(100))
    }

    fn described_within(more: &Value, width: Option<usize>) -> String {
        let layout = Layout::new(NodeNames::from_iter([(model::NodeId(2), "gw-2")]), width);
        let mut request = json!({
            "node_id": 2,
            "timestamp": "2026-03-01T12:03:07.123Z",
            "client": "10.0.0.9",
            "method": "GET",
            "path": "/orders/17",
            "status": 200,
            "duration_ms": 4.21,
            "route": "orders",
            "retries": 0,
            "request_id": "7f3a",
        });
        request
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        describe(
            &serde_json::from_value(request).unwrap(),
            TimeZone::fixed(jiff::tz::offset(2)),
            &layout,
        )
    }

    #[test]
    fn all_options_that_select_requests_apply() {
        let mut tap = Tap {
            when: Some("status == 500 || retries > 0".into()),
            route: None,
            consumer: None,
            duration: Duration::ZERO,
            headers: false,
            body: None,
        };
        assert_eq!(tap.condition(), tap.when);
        tap.route = Name::new("orders").ok();
        tap.consumer = Name::new("acme").ok();
        let expected = "(status == 500 || retries > 0) && route == 'orders' && consumer == 'acme'";
        assert_eq!(tap.condition().unwrap(), expected);
    }

    #[test]
    fn a_request_has_one_row_that_fits_into_a_terminal() {
        let row =
            "14:03:07  gw-2  200      4.2 ms  orders        acme             GET /orders/17\n";
        assert_eq!(described(&json!({"consumer": "acme"})), row);
        let long = described(&json!({"route": "r".repeat(99), "path": "/\u{1b}[2J\n".repeat(99)}));
        assert!(
            long.chars().count() == 101 && long.lines().count() == 1 && !long.contains('\u{1b}')
        );
        let piped = described_within(
            &json!({"route": "r".repeat(99), "path": "/p".repeat(99)}),
            None,
        );
        assert!(!piped.contains('…'), "{piped}");
    }

    #[test]
    fn failures_and_content_are_below_the_row() {
        let more = json!({
            "status": 502, "reason": "target_closed", "bytes_in": 3, "signature": "valid",
            "request": {"headers": {"cookie": ["<hidden>"]}, "body": "a\nb", "body_cut": true},
            "response": {"body_binary": true},
        });
        let expected = "\
14:03:07  gw-2  502      4.2 ms  orders        10.0.0.9         GET /orders/17
  reason=target_closed client=10.0.0.9 request_id=7f3a signature=valid
  > GET /orders/17
  > cookie: <hidden>
  >
  > a
  > b
  > (the rest of the body is not shown)
  < (the body is not text)

";
        assert_eq!(described(&more), expected);
    }
}

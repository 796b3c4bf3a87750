//! Traces and log lines for sinks.

mod steps;

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use serde_json::Value;
use traffic::otlp::{
    self, AnyValue, Attribute, CLIENT, ERROR, Kind, Link, LogRecord, SERVER, SEVERITY_ERROR, SEVERITY_INFO,
    Span, Status,
};

use super::{Entry, line::Line};
use crate::observe::{
    Outcome,
    trace::{RemoteSpan, Trace},
};

fn text(key: &str, value: Option<&str>) -> Option<Attribute> {
    value.map(|value| Attribute::new(key, Kind::Text(value.to_owned())))
}

fn int(key: &str, value: u64) -> Option<Attribute> {
    i64::try_from(value).ok().map(|value| Attribute::new(key, Kind::Int(value)))
}

/// The time in nanoseconds since 1970.
fn unix_ns(time: SystemTime) -> u64 {
    let passed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX)
}

/// The body of a request with these spans or log records of a node.
pub(crate) fn export(node: &str, items: Vec<Bytes>) -> Bytes {
    let version = env!("CARGO_PKG_VERSION");
    let service = [("service.name", "phalanx"), ("service.version", version), ("service.instance.id", node)];
    let service = service.into_iter().filter_map(|(key, value)| text(key, Some(value)));
    otlp::export(service.collect(), ("phalanx", version), items)
}

/// Returns the spans for a request, for its requests to targets, and for the steps of a composition.
pub(super) fn spans(entry: &Entry, trace: &Trace, line: &Line<'_>, outcome: &Outcome) -> Vec<Bytes> {
    let now = Now { instant: Instant::now(), unix_ns: unix_ns(SystemTime::now()) };
    let own = span_of_request(trace, line, outcome, &now);
    let target = span_of_target(entry, trace, line, &now);
    let steps = steps::spans(entry, trace, &now);
    std::iter::once(own).chain(target).chain(steps).map(|span| otlp::encode(&span)).collect()
}

/// The same time by two clocks.
struct Now {
    instant: Instant,
    unix_ns: u64,
}

impl Now {
    fn ago(&self, passed: Duration) -> u64 {
        self.unix_ns.saturating_sub(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX))
    }

    fn unix_ns_of(&self, instant: Instant) -> u64 {
        self.ago(self.instant.saturating_duration_since(instant))
    }
}

/// Why a request has failed: the reason of the gateway, or the status of a server error.
fn error(line: &Line<'_>) -> Option<String> {
    line.reason.map(str::to_owned).or_else(|| (line.status >= 500).then(|| line.status.to_string()))
}

fn method<'l>(line: &Line<'l>) -> &'l str {
    line.method.unwrap_or("HTTP")
}

fn state(trace: &Trace) -> String {
    trace.state.as_ref().and_then(|state| state.to_str().ok()).unwrap_or_default().to_owned()
}

fn span_of_request(trace: &Trace, line: &Line<'_>, outcome: &Outcome, now: &Now) -> Span {
    let attributes = [
        text("http.request.method", Some(method(line))),
        text("url.path", line.path),
        text("server.address", line.host.as_deref()),
        text("client.address", Some(&line.client.to_string())),
        int("http.response.status_code", line.status.into()),
        int("http.request.body.size", line.bytes_in),
        int("http.response.body.size", line.bytes_out),
        text("error.type", error(line).as_deref()),
        text("phalanx.route", line.route),
        text("phalanx.consumer", line.consumer),
        text("phalanx.auth", line.auth),
        text("phalanx.policy", line.policy),
        text("phalanx.cache", line.cache),
        text("phalanx.request_id", Some(line.request_id)),
    ];
    let link = |remote: &RemoteSpan| Link { trace_id: remote.trace.into(), span_id: remote.span.into() };
    Span {
        trace_id: trace.id.into(),
        span_id: trace.request.into(),
        trace_state: state(trace),
        parent_span_id: trace.parent.as_ref().map(|parent| parent.span.into()).unwrap_or_default(),
        name: line.route.map_or_else(|| method(line).to_owned(), |route| format!("{} {route}", method(line))),
        kind: SERVER,
        start_ns: now.ago(outcome.duration),
        end_ns: now.unix_ns,
        attributes: attributes.into_iter().flatten().collect(),
        links: trace.link.iter().map(link).collect(),
        status: (line.status >= 500).then_some(Status { code: ERROR }),
    }
}

/// The span from the first attempt at a target until the response.
fn span_of_target(entry: &Entry, trace: &Trace, line: &Line<'_>, now: &Now) -> Option<Span> {
    let (first, last, target) = (entry.first_attempt?, entry.last_attempt?, line.target?);
    let (host, port) = target.rsplit_once(':').unwrap_or((target, ""));
    let ended = entry.target_time.map_or(now.instant, |took| last + took);
    let error = error(line);
    let attributes = [
        text("http.request.method", Some(method(line))),
        text("server.address", Some(host)),
        port.parse().ok().and_then(|port: u16| int("server.port", port.into())),
        line.reason.is_none().then(|| int("http.response.status_code", line.status.into())).flatten(),
        (line.retries > 0).then(|| int("http.request.resend_count", line.retries.into())).flatten(),
        text("error.type", error.as_deref()),
        text("phalanx.upstream", line.upstream),
    ];
    Some(Span {
        trace_id: trace.id.into(),
        span_id: trace.target.into(),
        trace_state: state(trace),
        parent_span_id: trace.request.into(),
        name: method(line).to_owned(),
        kind: CLIENT,
        start_ns: now.unix_ns_of(first),
        end_ns: now.unix_ns_of(ended),
        attributes: attributes.into_iter().flatten().collect(),
        links: Vec::new(),
        status: error.is_some().then_some(Status { code: ERROR }),
    })
}

/// A line of the access log, with its fields as attributes.
pub(super) fn log(line: &Line<'_>, trace: Option<&Trace>) -> Bytes {
    let fields = serde_json::to_value(line).ok();
    let fields = fields.as_ref().and_then(Value::as_object).into_iter().flatten();
    let fields = fields.filter(|(name, _)| *name != "timestamp");
    let attributes = fields.map(|(name, value)| {
        let kind = match value {
            Value::String(text) => Kind::Text(text.clone()),
            Value::Bool(value) => Kind::Bool(*value),
            Value::Number(number) => match number.as_i64() {
                Some(number) => Kind::Int(number),
                None => Kind::Double(number.as_f64().unwrap_or_default()),
            },
            other => Kind::Text(other.to_string()),
        };
        Attribute::new(name, kind)
    });
    let body = format!("{} {} {}", line.method.unwrap_or("-"), line.path.unwrap_or("-"), line.status);
    let record = LogRecord {
        time_ns: unix_ns(SystemTime::now()),
        severity: if line.status >= 500 { SEVERITY_ERROR } else { SEVERITY_INFO },
        body: Some(AnyValue { kind: Some(Kind::Text(body)) }),
        attributes: attributes.collect(),
        trace_id: trace.map(|trace| trace.id.into()).unwrap_or_default(),
        span_id: trace.map(|trace| trace.request.into()).unwrap_or_default(),
    };
    otlp::encode(&record)
}

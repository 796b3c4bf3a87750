//! Compiles the sinks of a compiled config. A sink is a destination for traces, log lines, audit
//! records or notifications: an OTLP collector, a syslog server or a webhook.

use std::{fmt, sync::Arc};

use gateway_core::{
    message::secrets,
    observe::{
        access::{
            Condition, Field, Fields, LogField,
            sinks::{LineRule, SinkRules, TraceRule},
        },
        queue::Queue,
        redact,
    },
    support::{memory::Memory, violations::Violations},
};
use http::{HeaderMap, HeaderName, Uri, header, uri::PathAndQuery};
use model::{
    Config, Name, Revision, TextOrSecret, Violation,
    api::ProblemKind,
    sink::{self, Sink, SinkLogs, SinkType},
};

/// Headers that the gateway sets itself, and that a sink therefore can't configure.
const RESERVED_HEADERS: [HeaderName; 6] = [
    header::HOST,
    header::CONTENT_TYPE,
    header::CONTENT_LENGTH,
    header::CONTENT_ENCODING,
    header::TRANSFER_ENCODING,
    header::CONNECTION,
];
/// Request headers that always carry credentials, and so must not be logged.
const CREDENTIAL_HEADERS: [&str; 4] = [
    "authorization",
    "proxy-authorization",
    "cookie",
    "x-api-key",
];
/// The minimum size of a spool that is turned on.
const SPOOL_BYTES_MIN: u64 = 1 << 20;
/// The maximum number of bytes in flight to a sink.
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
/// Requests in flight may use at most the size of a sink's buffer divided by this number.
const IN_FLIGHT_DIVISOR: usize = 8;

/// All sinks of a compiled config.
#[derive(Debug, Clone, Default)]
pub struct Sinks {
    /// The sinks that have a queue, which excludes webhooks.
    pub queued: Arc<[Arc<CompiledSink>]>,
    /// The sinks for notifications.
    pub webhooks: Arc<[Webhook]>,
    /// True if a sink wants traces or log lines.
    pub wants_requests: bool,
    /// The highest trace sampling rate of any sink, or `None` if no sink wants traces.
    pub trace_percent: Option<f64>,
    /// The request headers that any sink wants.
    pub headers: Arc<[HeaderName]>,
    /// The `headers` that hold credentials.
    pub hidden_headers: Arc<[HeaderName]>,
}

/// A sink that is ready to use.
#[derive(Debug)]
pub struct CompiledSink {
    /// The name of the sink in the config.
    pub name: Name,
    /// The upstream that receives the data.
    pub upstream: Name,
    /// Which spans and log records the sink gets.
    pub rules: SinkRules,
    /// Where spans are posted.
    pub traces_uri: Uri,
    /// Where log records are posted.
    pub logs_uri: Uri,
    /// The headers of each export, with the values of secrets.
    pub headers: HeaderMap,
    /// The data that waits to be sent.
    pub queue: Arc<Queue>,
    /// The configured size of the buffer: `memory` plus `in_flight_bytes_max`.
    buffer_bytes: usize,
    /// The memory budget for queued data. The rest of the buffer is for request bodies to the sink.
    pub memory: Arc<Memory>,
    /// The maximum number of bytes in flight.
    pub in_flight_bytes_max: usize,
    /// The size of the spool, which is the sink's buffer on disk. 0 turns it off.
    pub spool_bytes: u64,
}

/// A sink for notifications. Its `Debug` output omits the path, which may be a secret.
#[derive(Clone)]
pub struct Webhook {
    /// The name of the sink.
    pub name: Name,
    /// The revision that created the sink.
    pub created: Revision,
    /// The config of the sink.
    pub spec: Arc<Sink>,
    /// Where notifications are posted.
    pub uri: Uri,
    /// The headers of each notification, with the values of secrets.
    pub headers: HeaderMap,
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl Sinks {
    /// Compiles the sinks of a config. They inherit the queues of the sinks in `self`. `report` gets
    /// the errors of each sink, and a sink with any is left out.
    pub fn install(
        &self,
        config: &Config,
        policy_fields: &[LogField],
        report: &mut dyn FnMut(&Name, Vec<Violation>),
    ) -> Self {
        let mut webhooks = Vec::new();
        let mut queued: Vec<Arc<CompiledSink>> = Vec::new();
        for (name, entry) in &config.sinks {
            let spec = &entry.spec;
            let mut errors = Violations::default();
            if spec.kind == SinkType::Webhook {
                let webhook = compile_webhook(name, entry.created, spec, config, &mut errors);
                webhooks.extend(webhook.filter(|_| errors.is_empty()));
            } else {
                let sink = compile(
                    name,
                    spec,
                    config,
                    policy_fields,
                    self.get(name),
                    &mut errors,
                );
                queued.extend(sink.filter(|_| errors.is_empty()).map(Arc::new));
            }
            report(name, errors.into_vec());
        }

        let trace_percent = queued
            .iter()
            .filter_map(|sink| sink.rules.traces.as_ref())
            .map(|rule| rule.percent)
            .reduce(f64::max);
        let log_rules = || queued.iter().filter_map(|sink| sink.rules.logs.as_ref());
        let mut headers: Vec<HeaderName> = log_rules()
            .flat_map(|rule| rule.headers.iter().cloned())
            .collect();
        headers.sort_by(|a, b| a.as_str().cmp(b.as_str()));
        headers.dedup();

        let wants_requests = trace_percent.is_some() || log_rules().next().is_some();
        Self {
            queued: queued.into(),
            webhooks: webhooks.into(),
            wants_requests,
            trace_percent,
            headers: headers.into(),
            hidden_headers: Arc::default(),
        }
    }

    fn get(&self, name: &Name) -> Option<&CompiledSink> {
        let sink = self.queued.iter().find(|sink| sink.name == *name)?;
        Some(sink)
    }

    /// Fills `hidden_headers`. Policies read credentials from `credential_headers`.
    pub(crate) fn hide_credentials(&mut self, credential_headers: &[HeaderName]) {
        self.hidden_headers = self
            .headers
            .iter()
            .filter(|name| redact::is_credential(name, credential_headers))
            .cloned()
            .collect();
    }
}

/// Compiles a sink. It inherits the queued data and the counters of the previous sink of that name.
fn compile(
    name: &Name,
    spec: &Sink,
    config: &Config,
    policy_fields: &[LogField],
    old: Option<&CompiledSink>,
    violations: &mut Violations,
) -> Option<CompiledSink> {
    let location = format!("sinks.{name}");
    let earlier_violations = violations.len();
    check_fields(spec, &location, violations);

    let traces = spec.traces.as_ref().and_then(|traces| {
        let always = Condition::compile(
            &traces.always,
            policy_fields,
            &format!("{location}.traces.always"),
            violations,
        )?;
        Some(TraceRule {
            percent: traces.percent,
            always,
        })
    });
    let logs = spec
        .logs
        .as_ref()
        .map(|logs| compile_log_rule(logs, policy_fields, &format!("{location}.logs"), violations));
    let headers = compile_headers(spec, config, &location, violations);

    let prefix = resolve_path(spec, config, &location, violations)?;
    let uri = |suffix: &str| parse_path(&format!("{}{suffix}", prefix.trim_end_matches('/')));
    let Some((traces_uri, logs_uri)) = uri("/v1/traces").zip(uri("/v1/logs")) else {
        violations.add(
            format!("{location}.path"),
            "must be a path that begins with a slash, as /otlp".to_owned(),
        );
        return None;
    };
    if violations.len() != earlier_violations {
        return None;
    }

    let buffer_bytes = usize::try_from(spec.buffer).unwrap_or(usize::MAX);
    let in_flight_bytes_max = (buffer_bytes / IN_FLIGHT_DIVISOR).min(IN_FLIGHT_BYTES_MAX);
    // Inherited data is charged to the old budget, so that budget is kept unless its size changes.
    let memory = match old {
        Some(old) if old.buffer_bytes == buffer_bytes => old.memory.clone(),
        _ => Memory::new(buffer_bytes - in_flight_bytes_max),
    };
    Some(CompiledSink {
        name: name.clone(),
        upstream: spec.upstream.clone(),
        rules: SinkRules {
            kind: spec.kind,
            traces,
            logs,
        },
        traces_uri,
        logs_uri,
        headers,
        queue: old.map(|old| old.queue.clone()).unwrap_or_default(),
        buffer_bytes,
        memory,
        in_flight_bytes_max,
        spool_bytes: spec.spool,
    })
}

fn compile_webhook(
    name: &Name,
    created: Revision,
    spec: &Arc<Sink>,
    config: &Config,
    violations: &mut Violations,
) -> Option<Webhook> {
    let location = format!("sinks.{name}");
    check_fields(spec, &location, violations);

    let valid_names: Vec<&str> = ProblemKind::ALL
        .iter()
        .map(|kind| kind.as_str())
        .chain([sink::REVERTED])
        .collect();
    for (index, problem) in spec.ignore.iter().enumerate() {
        if !valid_names.contains(&problem.as_str()) {
            let message = format!(
                "there is no problem {problem:?}. The problems are {}",
                valid_names.join(", ")
            );
            violations.add(format!("{location}.ignore[{index}]"), message);
        }
    }

    let headers = compile_headers(spec, config, &location, violations);
    let target = resolve_path(spec, config, &location, violations)?;
    let target = if target.is_empty() { "/" } else { &target };
    let Some(uri) = parse_path(target) else {
        let message =
            "must be a path that begins with a slash, as /alerts, without spaces or line breaks";
        violations.add(format!("{location}.path"), message.to_owned());
        return None;
    };
    Some(Webhook {
        name: name.clone(),
        created,
        spec: spec.clone(),
        uri,
        headers,
    })
}

/// Returns the URL path of a sink, or `None` if its secret is missing or too long. `location` is
/// the position of the sink in the config.
fn resolve_path(
    spec: &Sink,
    config: &Config,
    location: &str,
    violations: &mut Violations,
) -> Option<String> {
    match &spec.path {
        TextOrSecret::Text(text) => Some(text.clone()),
        TextOrSecret::Secret(secret) => secrets::text(
            secret,
            &config.secrets,
            &format!("{location}.path"),
            violations,
        ),
    }
}

fn parse_path(path: &str) -> Option<Uri> {
    if !path.starts_with('/') {
        return None;
    }
    path.parse::<PathAndQuery>().ok().map(Uri::from)
}

/// Checks that the fields are valid for the sink's type.
fn check_fields(spec: &Sink, location: &str, violations: &mut Violations) {
    let is_webhook = spec.kind == SinkType::Webhook;
    let exports_data = spec.traces.is_some() || spec.logs.is_some() || spec.audit;
    if !is_webhook && !exports_data {
        violations.add(
            location.to_owned(),
            "needs traces, logs or audit".to_owned(),
        );
    }

    let mut refuse = |field: &str, message: &str| {
        violations.add(format!("{location}.{field}"), message.to_owned());
    };
    if spec.kind != SinkType::Otlp && spec.traces.is_some() {
        refuse("traces", "only sinks of the type otlp have it");
    }

    if is_webhook {
        let message = "a webhook gets only notifications: use a sink of another type";
        if spec.logs.is_some() {
            refuse("logs", message);
        }
        if spec.audit {
            refuse("audit", message);
        }
        if spec.spool > 0 {
            refuse("spool", message);
        }
        return;
    }

    let only_webhook = "only sinks of the type webhook have it";
    if spec.format.is_some() {
        refuse("format", only_webhook);
    }
    if !spec.ignore.is_empty() {
        refuse("ignore", only_webhook);
    }

    if spec.kind == SinkType::Syslog {
        let message = "only sinks of the types otlp and webhook have it";
        if spec.has_path() {
            refuse("path", message);
        }
        if !spec.headers.is_empty() {
            refuse("headers", message);
        }
    }
    // A size of 0 is valid, and turns the spool off.
    if (1..SPOOL_BYTES_MIN).contains(&spec.spool) {
        refuse("spool", "must be at least 1MiB");
    }
}

fn compile_log_rule(
    spec: &SinkLogs,
    policy_fields: &[LogField],
    location: &str,
    violations: &mut Violations,
) -> LineRule {
    let when = spec.when.as_ref().and_then(|when| {
        Condition::compile(when, policy_fields, &format!("{location}.when"), violations)
    });

    // Built-in fields are removed from `fields`. Fields of policies are listed in `omitted`.
    let mut fields = Fields::ALL;
    let mut omitted = Vec::new();
    let policy_field_names = || policy_fields.iter().map(|field| field.name());
    for (index, name) in spec.omit.iter().enumerate() {
        if let Some(field) = Field::from_name(name) {
            fields = fields.without(field);
        } else if let Some(name) = policy_field_names().find(|field| *field == name.as_str()) {
            omitted.push(name);
        } else {
            let valid_names: Vec<&str> = Field::ALL
                .iter()
                .map(|field| field.name())
                .chain(policy_field_names())
                .collect();
            let message = format!(
                "a log line has no field {name:?}. Its fields are {}",
                valid_names.join(", ")
            );
            violations.add(format!("{location}.omit[{index}]"), message);
        }
    }

    let mut headers = Vec::new();
    for (index, name) in spec.headers.iter().enumerate() {
        let mut refuse =
            |message: String| violations.add(format!("{location}.headers[{index}]"), message);
        match HeaderName::try_from(name.as_str()) {
            Ok(name) if CREDENTIAL_HEADERS.contains(&name.as_str()) => {
                refuse(format!(
                    "{name} contains credentials. The field consumer says who has sent a request"
                ));
            }
            Ok(name) => headers.push(name),
            Err(_) => refuse("must be the name of a header".to_owned()),
        }
    }

    LineRule {
        when,
        fields,
        omitted,
        headers,
    }
}

/// Returns the headers for requests to the sink.
fn compile_headers(
    spec: &Sink,
    config: &Config,
    location: &str,
    violations: &mut Violations,
) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in spec.headers.iter().take(sink::HEADERS_MAX) {
        let location = format!("{location}.headers.{name}");
        let name = match HeaderName::try_from(name.as_str()) {
            Ok(name) if !RESERVED_HEADERS.contains(&name) => name,
            _ => {
                violations.add(location, "can't be set".to_owned());
                continue;
            }
        };
        if let Some(mut value) =
            secrets::fixed_header_value(value, &config.secrets, &location, violations)
        {
            // Most of these headers carry credentials.
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_webhook_refuses_the_fields_of_other_sinks_and_unknown_problems() {
        let spec = json!({
            "type": "webhook",
            "upstream": "u",
            "path": "alerts",
            "traces": {},
            "logs": {},
            "audit": true,
            "spool": "1GiB",
            "ignore": ["FewFiles", "Reverted", "FewFile"],
        });
        let spec: Arc<Sink> = Arc::new(serde_json::from_value(spec).unwrap());
        let name = Name::new("s").unwrap();
        let mut violations = Violations::default();
        assert!(
            compile_webhook(
                &name,
                Revision(1),
                &spec,
                &Config::default(),
                &mut violations
            )
            .is_none()
        );

        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        let expected = ["traces", "logs", "audit", "spool", "ignore[2]", "path"];
        assert_eq!(paths, expected.map(|path| format!("sinks.s.{path}")));
    }

    #[test]
    fn every_violation_is_reported_with_its_path() {
        let logs = json!({"omit": ["client", "ip"], "headers": ["user-agent", "Cookie", "a b"]});
        let spec = json!({"type": "syslog", "upstream": "u", "logs": logs,  "spool": 1});
        let spec = serde_json::from_value(spec).unwrap();
        let mut violations = Violations::default();
        assert!(
            compile(
                &Name::new("s").unwrap(),
                &spec,
                &Config::default(),
                &[],
                None,
                &mut violations
            )
            .is_none()
        );

        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        let expected = [
            "spool",
            "logs.omit[1]",
            "logs.headers[1]",
            "logs.headers[2]",
        ];
        assert_eq!(paths, expected.map(|path| format!("sinks.s.{path}")));
    }
}

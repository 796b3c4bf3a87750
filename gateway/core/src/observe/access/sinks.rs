//! Which requests a sink gets, and in which form. A sink is an external receiver of logs or traces.

use http::HeaderName;
use model::{event::Event, sink::SinkType};

use super::{
    Condition,
    line::{Fields, Line},
    otlp, syslog,
};

/// Which requests a sink gets.
#[derive(Debug)]
pub struct SinkRules {
    /// The protocol of the sink.
    pub kind: SinkType,
    /// `None` if the sink gets no traces.
    pub traces: Option<TraceRule>,
    /// `None` if the sink gets no log lines.
    pub logs: Option<LineRule>,
}

/// Which requests a sink gets as traces.
#[derive(Debug)]
pub struct TraceRule {
    /// The percentage of all requests that is sampled.
    pub percent: f64,
    /// Requests that meet this condition are traced even if they are not sampled.
    pub always: Condition,
}

/// Which requests a sink gets as log lines, and with which fields.
#[derive(Debug)]
pub struct LineRule {
    /// `None`: all requests.
    pub when: Option<Condition>,
    /// The fields of the proxy that the sink gets.
    pub fields: Fields<'static>,
    /// The fields of policies that the sink does not get.
    pub omitted: Vec<&'static str>,
    /// The request headers that the sink gets.
    pub headers: Vec<HeaderName>,
}

impl SinkRules {
    /// Appends the spans of a request if the sink wants them. Returns their number.
    pub fn write_spans(&self, line: &Line<'_>, out: &mut Vec<u8>) -> usize {
        if let Some(rule) = &self.traces
            && let Some(trace) = &line.details.trace
            && (trace.is_sampled(rule.percent) || rule.always.matches(line))
        {
            otlp::write_spans(line, trace, out)
        } else {
            0
        }
    }

    /// Appends the log line of a request of this node if the sink wants it. Returns the number of
    /// lines written, which is 0 or 1.
    pub fn write_line(&self, node: &str, line: &Line<'_>, out: &mut Vec<u8>) -> usize {
        let Some(rule) = &self.logs else {
            return 0;
        };
        if rule.when.as_ref().is_some_and(|when| !when.matches(line)) {
            return 0;
        }

        let fields = rule.fields.omitting(&rule.omitted);
        match self.kind {
            SinkType::Otlp => otlp::write_line(line, fields, &rule.headers, out),
            SinkType::Syslog => syslog::write_line(node, line, fields, &rule.headers, out),
            SinkType::Webhook => return 0,
        }
        1
    }

    /// Appends a record of the audit log, which this node sends.
    pub fn write_event(&self, node: &str, event: &Event, out: &mut Vec<u8>) {
        match self.kind {
            SinkType::Otlp => otlp::write_event(event, out),
            SinkType::Syslog => syslog::write_event(node, event, out),
            SinkType::Webhook => {}
        }
    }
}

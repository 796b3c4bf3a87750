//! Traces and log lines in the format of OpenTelemetry (OTLP). The messages have only the fields that the
//! gateway sends; their numbers are those of `opentelemetry-proto`.

use bytes::Bytes;
use prost::{Message, Oneof};

/// The span of work within the program.
pub const INTERNAL: i32 = 1;
/// The span of a request that the program has received.
pub const SERVER: i32 = 2;
/// The span of a request that the program has sent.
pub const CLIENT: i32 = 3;
/// The code of a [`Status`].
pub const ERROR: i32 = 2;
/// The severity of a normal log line.
pub const SEVERITY_INFO: i32 = 9;
/// The severity of a log line about an error.
pub const SEVERITY_ERROR: i32 = 17;

/// `ExportTraceServiceRequest` or `ExportLogsServiceRequest`. Both have the same structure.
#[derive(Clone, PartialEq, Message)]
struct Export {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<OfResource>,
}

/// `ResourceSpans` or `ResourceLogs`.
#[derive(Clone, PartialEq, Message)]
struct OfResource {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<OfScope>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

/// `ScopeSpans` or `ScopeLogs`.
#[derive(Clone, PartialEq, Message)]
struct OfScope {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    /// Messages that are encoded already: they have the same form as bytes.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

/// A name and its value.
#[derive(Clone, PartialEq, Message)]
pub struct Attribute {
    /// The name.
    #[prost(string, tag = "1")]
    pub key: String,
    /// The value.
    #[prost(message, optional, tag = "2")]
    pub value: Option<AnyValue>,
}

/// A value of any kind.
#[derive(Clone, PartialEq, Message)]
pub struct AnyValue {
    /// The value.
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4")]
    pub kind: Option<Kind>,
}

/// The kinds of values.
#[derive(Clone, PartialEq, Oneof)]
pub enum Kind {
    /// A text.
    #[prost(string, tag = "1")]
    Text(String),
    /// True or false.
    #[prost(bool, tag = "2")]
    Bool(bool),
    /// A whole number.
    #[prost(int64, tag = "3")]
    Int(i64),
    /// Any other number.
    #[prost(double, tag = "4")]
    Double(f64),
}

/// A part of a trace.
#[derive(Clone, PartialEq, Message)]
pub struct Span {
    /// The id of the trace, with 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    /// The id of the span, with 8 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
    /// `tracestate` of the caller.
    #[prost(string, tag = "3")]
    pub trace_state: String,
    /// The id of the span that caused this one, or nothing.
    #[prost(bytes = "vec", tag = "4")]
    pub parent_span_id: Vec<u8>,
    /// What the span is about.
    #[prost(string, tag = "5")]
    pub name: String,
    /// [`INTERNAL`], [`SERVER`] or [`CLIENT`].
    #[prost(int32, tag = "6")]
    pub kind: i32,
    /// When it began, in nanoseconds since 1970.
    #[prost(fixed64, tag = "7")]
    pub start_ns: u64,
    /// When it ended, in nanoseconds since 1970.
    #[prost(fixed64, tag = "8")]
    pub end_ns: u64,
    /// Facts about it.
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<Attribute>,
    /// Spans of other traces that caused it.
    #[prost(message, repeated, tag = "13")]
    pub links: Vec<Link>,
    /// The outcome; nothing if it did not fail.
    #[prost(message, optional, tag = "15")]
    pub status: Option<Status>,
}

/// A span of another trace.
#[derive(Clone, PartialEq, Message)]
pub struct Link {
    /// The id of the trace, with 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    /// The id of the span, with 8 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
}

/// The outcome of a span.
#[derive(Clone, PartialEq, Message)]
pub struct Status {
    /// [`ERROR`].
    #[prost(int32, tag = "3")]
    pub code: i32,
}

/// A log line.
#[derive(Clone, PartialEq, Message)]
pub struct LogRecord {
    /// When it was written, in nanoseconds since 1970.
    #[prost(fixed64, tag = "1")]
    pub time_ns: u64,
    /// [`SEVERITY_INFO`] or [`SEVERITY_ERROR`].
    #[prost(int32, tag = "2")]
    pub severity: i32,
    /// The text of the line.
    #[prost(message, optional, tag = "5")]
    pub body: Option<AnyValue>,
    /// Facts about it.
    #[prost(message, repeated, tag = "6")]
    pub attributes: Vec<Attribute>,
    /// The id of the trace, with 16 bytes.
    #[prost(bytes = "vec", tag = "9")]
    pub trace_id: Vec<u8>,
    /// The id of the span, with 8 bytes.
    #[prost(bytes = "vec", tag = "10")]
    pub span_id: Vec<u8>,
}

impl Attribute {
    /// Creates an attribute.
    pub fn new(key: &str, kind: Kind) -> Self {
        Self { key: key.to_owned(), value: Some(AnyValue { kind: Some(kind) }) }
    }
}

/// Encodes a span or a log record for [`export`].
pub fn encode(item: &impl Message) -> Bytes {
    item.encode_to_vec().into()
}

/// The body of a request with these spans, or with these log records. `service` describes the program.
pub fn export(service: Vec<Attribute>, scope: (&str, &str), items: Vec<Bytes>) -> Bytes {
    let scope = Some(Scope { name: scope.0.to_owned(), version: scope.1.to_owned() });
    let scopes = vec![OfScope { scope, items }];
    encode(&Export {
        resources: vec![OfResource { resource: Some(Resource { attributes: service }), scopes }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages below, as the Python package opentelemetry-proto 1.45 encodes them.
    const SPANS: &str = "0ab7010a0a0a080a016112030a016212a8010a060a016e120176129d010a1001010101010101010101010101010101120802\
         020202020202021a03613d62220803030303030303032a05474554207230023901000000000000004102000000000000004a\
         080a017412030a01784a070a0162120210014a100a0169120b18ffffffffffffffffff014a0e0a0164120921000000000000\
         e03f6a1c0a1004040404040404040404040404040404120805050505050505057a021802";
    const LOGS: &str = "0a4e0a0a0a080a016112030a016212400a060a016e120176123609010000000000000010112a030a017832080a017412030a\
         01784a100101010101010101010101010101010152080202020202020202";

    fn export_one(item: &impl Message) -> String {
        let service = vec![Attribute::new("a", Kind::Text("b".to_owned()))];
        export(service, ("n", "v"), vec![encode(item)]).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn messages_have_the_form_of_opentelemetry() {
        let attributes = vec![
            Attribute::new("t", Kind::Text("x".to_owned())),
            Attribute::new("b", Kind::Bool(true)),
            Attribute::new("i", Kind::Int(-1)),
            Attribute::new("d", Kind::Double(0.5)),
        ];
        let span = Span {
            trace_id: vec![1; 16],
            span_id: vec![2; 8],
            trace_state: "a=b".to_owned(),
            parent_span_id: vec![3; 8],
            name: "GET r".to_owned(),
            kind: SERVER,
            start_ns: 1,
            end_ns: 2,
            attributes: attributes.clone(),
            links: vec![Link { trace_id: vec![4; 16], span_id: vec![5; 8] }],
            status: Some(Status { code: ERROR }),
        };
        assert_eq!(export_one(&span), SPANS);
        let record = LogRecord {
            time_ns: 1,
            severity: SEVERITY_ERROR,
            body: Some(AnyValue { kind: Some(Kind::Text("x".to_owned())) }),
            attributes: attributes[..1].to_vec(),
            trace_id: vec![1; 16],
            span_id: vec![2; 8],
        };
        assert_eq!(export_one(&record), LOGS);
    }
}

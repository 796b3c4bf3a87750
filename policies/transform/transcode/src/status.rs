//! The errors of gRPC services.

use prost_reflect::{prost::Message, prost_types::Any};
use serde_json::json;

use crate::{
    ConversionBudget, Schema, Style, budget::Output, field_number, to_json::Decoder, wire,
};

/// The maximum number of details of an error.
const DETAILS_MAX: usize = 100;
/// The work limit, and size limit in bytes, for all details. A worker thread converts them.
const DETAILS_WORK_MAX: usize = 256 << 10;
/// The gRPC code `UNKNOWN`, which replaces undefined codes.
const UNKNOWN_CODE: usize = 2;

/// The error of a gRPC service, for a problem document.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// The HTTP status.
    pub http: u16,
    /// The name of the gRPC code, such as `NOT_FOUND`.
    pub name: &'static str,
    /// The human-readable description.
    pub message: String,
    /// The details, each with its type in `@type`.
    pub details: Vec<serde_json::Value>,
}

/// The names and HTTP statuses of the gRPC codes from 0 to 16 (google/rpc/code.proto).
const CODES: [(&str, u16); 17] = [
    ("OK", 200),
    ("CANCELLED", 499),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
];

impl Schema {
    /// Builds the status from the trailers `grpc-status`, `grpc-message` and
    /// `grpc-status-details-bin` (already decoded). A detail that has an unknown type or is too
    /// large keeps only its `@type`.
    pub fn status(&self, code: u32, message: &str, details: Option<&[u8]>, style: Style) -> Status {
        let code = usize::try_from(code).ok().and_then(|code| CODES.get(code));
        let (name, http) = *code.unwrap_or(&CODES[UNKNOWN_CODE]);
        Status {
            http,
            name,
            message: message.to_owned(),
            details: self.convert_details(details.unwrap_or_default(), style),
        }
    }

    /// Converts the details in an encoded `google.rpc.Status`. They share one budget.
    fn convert_details(&self, mut status: &[u8], style: Style) -> Vec<serde_json::Value> {
        let mut meter = |_: usize| true;
        let mut output = Output::new(ConversionBudget {
            work: DETAILS_WORK_MAX,
            bytes: DETAILS_WORK_MAX,
            meter: &mut meter,
        });
        let records = std::iter::from_fn(|| wire::read(&mut status))
            .filter(|record| record.number == field_number::STATUS_DETAILS)
            .take(DETAILS_MAX);

        let mut details = Vec::new();
        for record in records {
            if let Some(detail) = self.convert_detail(record.bytes, &mut output, style) {
                details.push(detail);
            } else {
                let any = Any::decode(record.bytes).unwrap_or_default();
                details.push(json!({ "@type": any.type_url }));
            }
        }
        details
    }

    fn convert_detail(
        &self,
        bytes: &[u8],
        output: &mut Output<'_>,
        style: Style,
    ) -> Option<serde_json::Value> {
        let any = &self.types.messages[self.types.index("google.protobuf.Any")?];
        // The buffer is reused, so that its work budget covers all details.
        output.truncate(0);
        Decoder::new(&self.types, output, style)
            .write(any, None, bytes)
            .ok()?;
        serde_json::from_slice(output).ok()
    }
}

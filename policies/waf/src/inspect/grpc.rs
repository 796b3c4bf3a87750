//! Bodies with a gRPC content type. They can't be buffered, because a streaming client may wait for
//! a response before it sends anything. But an application that ignores the type could parse them
//! as JSON, so their first bytes are checked in transit.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, header};
use model::api::{ReportedFinding, WafOutcome};
use policy::{BodyError, BodyFilter, Exchange};
use waf_engine::Unclear;

use super::inspection::to_reported;
use crate::{
    firewall::Waf,
    log::{self, AttackLog},
};

/// The number of bytes that are checked.
const CHECKED_BYTES: usize = 7;
const NOT_GRPC: Unclear = Unclear::Malformed("its body has the type of gRPC, but no gRPC message");

/// True if the only `Content-Type` is gRPC.
pub(super) fn has_grpc_type(headers: &HeaderMap) -> bool {
    let mut types = headers.get_all(header::CONTENT_TYPE).iter();
    let rest = types
        .next()
        .and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..])) && types.next().is_none()
}

/// Installs a filter that aborts the body unless it starts like a gRPC message.
pub(super) fn check_body(policy: &Waf, exchange: &mut Exchange<'_>) {
    let Some(finding) = waf_engine::unclear_body(NOT_GRPC, &policy.exceptions.all) else {
        // An exception allows ambiguous bodies.
        return;
    };

    let is_denied = true;
    let record = policy.build_record(exchange, policy.outcome(is_denied), waf_engine::CRITICAL);
    let report = Some((record, to_reported(&finding)));
    let attacks = policy.attacks.clone();
    if let Some(body) = exchange.body {
        body.filter(GrpcPrefixCheck {
            beginning: Vec::new(),
            report,
            attacks,
        });
    }
}

/// False if the bytes look like text. A gRPC message starts with a flag and a four-byte length.
fn may_be_grpc(beginning: &[u8]) -> bool {
    match beginning {
        // UTF-8 or UTF-16 text. As gRPC, the latter would be a message of more than 144 MiB.
        [2..=255, ..] | [_, b'\t'..=255, ..] => false,
        // UTF-32 text. As gRPC, the message would start with zeros, which no Protobuf field does.
        [0, 0, _, 1..=255, 0, 0, 0] => false,
        _ => true,
    }
}

/// Checks the first bytes of a body.
#[derive(Debug)]
struct GrpcPrefixCheck {
    beginning: Vec<u8>,
    /// The finding to record if the body is not gRPC.
    report: Option<(log::Inspection, ReportedFinding)>,
    attacks: Arc<AttackLog>,
}

impl BodyFilter for GrpcPrefixCheck {
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        let missing = CHECKED_BYTES - self.beginning.len();
        self.beginning.extend(data.iter().take(missing));
        if !may_be_grpc(&self.beginning)
            && let Some((record, finding)) = self.report.take()
        {
            let is_refused = record.outcome == WafOutcome::Refused;
            self.attacks.add(record, vec![finding]);
            if is_refused {
                return Err(io::Error::new(io::ErrorKind::InvalidData, NOT_GRPC).into());
            }
        }
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_differ_from_texts() {
        for message in [
            &b""[..],
            b"\0\0\0\0\0\0\0",
            b"\x01\0\0\x01\0\x1f\x8b",
            b"\0\x01\0\0\0\x0a\0",
        ] {
            assert!(may_be_grpc(message), "{message:?}");
        }
        for text in [&b"{"[..], b"a=b", b"\0{\0\"", b"\0\0\0{\0\0\0"] {
            assert!(!may_be_grpc(text), "{text:?}");
        }
    }
}

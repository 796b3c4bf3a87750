//! The value of a step, parsed from its target's response.

use bytes::Bytes;
use expression::Value;
use gateway_core::message::{
    changed_body::{ContentKind, is_byte_range},
    decoding::{BodyEncoding, DecodeError},
};
use gateway_routes::compose::PlannedStep;
use http::{HeaderMap, Method, Response, StatusCode};

use super::{
    failure::{Cause, StepFailure, error_headers_for_client},
    large::{Document, Unreadable},
};

/// The value of a step, with the facts about its response that expressions can read.
#[derive(Debug, Clone)]
pub(crate) struct StepValue {
    pub(crate) value: Value,
    /// `None` if the step has sent nothing, or more than one request.
    pub(crate) status: Option<StatusCode>,
    pub(crate) headers: HeaderMap,
}

impl From<Value> for StepValue {
    fn from(value: Value) -> Self {
        Self {
            value,
            status: None,
            headers: HeaderMap::new(),
        }
    }
}

impl StepValue {
    /// Parses a step's response. Also returns the decompressed body size, which may be at most
    /// `bytes_max`.
    pub(super) async fn read(
        step: &PlannedStep,
        response: Response<Bytes>,
        bytes_max: usize,
    ) -> Result<(Self, usize), StepFailure> {
        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            let headers = error_headers_for_client(head.status, &head.headers);
            return Err(StepFailure {
                cause: Cause::Status(head.status),
                headers,
            });
        }

        let (value, decoded_bytes) = if body.is_empty() || step.method == Method::HEAD {
            (Value::null(), 0)
        } else {
            let kind = ContentKind::from_headers(&head.headers);
            if kind == ContentKind::Other {
                return Err(Cause::Response("the response is neither JSON nor text".into()).into());
            }
            if kind != ContentKind::Text && is_byte_range(head.status, &head.headers) {
                let why = "the response is only a part of a JSON document";
                return Err(Cause::Response(why.into()).into());
            }

            let document = Document {
                body,
                encoding: BodyEncoding::from_headers(&head.headers),
                is_text: kind == ContentKind::Text,
                pick: step.pick.clone(),
            };
            document.read(bytes_max).await?
        };

        let value = Self {
            value,
            status: Some(head.status),
            headers: head.headers,
        };
        Ok((value, decoded_bytes))
    }
}

impl From<Unreadable> for StepFailure {
    fn from(why: Unreadable) -> Self {
        let text = match why {
            Unreadable::Encoding(DecodeError::TooLarge) => return Cause::TooLarge.into(),
            Unreadable::Encoding(DecodeError::Invalid) => {
                "the response does not have the Content-Encoding or charset that its headers name"
                    .into()
            }
            Unreadable::Json(error) => format!("the response is not valid JSON: {error}").into(),
            Unreadable::Text => "the text of the response is not UTF-8".into(),
            Unreadable::Stopped => "the gateway is shutting down".into(),
        };
        Cause::Response(text).into()
    }
}

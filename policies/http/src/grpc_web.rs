//! Policy `grpc-web`: translates between gRPC-Web, which browsers support, and gRPC
//! (grpc/doc/PROTOCOL-WEB.md). The trailers of a gRPC response become the last frame of the body.

mod body;

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use http_body::Body;
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, ResponseBody,
    ResponseFacts, ResponseHook, Shadow, Stage, Verdict,
    message::grpc::{self, GRPC_ACCEPT_ENCODING, GRPC_ENCODING, GRPC_STATUS},
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::body::{Base64Decoder, GrpcWebBody};

const GRPC: &str = "application/grpc";
const WEB: &str = "application/grpc-web";
const TEXT: &str = "application/grpc-web-text";
/// The maximum size of a response message that the gateway decompresses.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The request headers that gRPC-Web libraries send.
static REQUEST_HEADERS: [HeaderName; 6] = [
    header::CONTENT_TYPE,
    HeaderName::from_static("x-grpc-web"),
    HeaderName::from_static("x-user-agent"),
    HeaderName::from_static("grpc-timeout"),
    GRPC_ENCODING,
    GRPC_ACCEPT_ENCODING,
];

/// Translates between gRPC-Web, which browsers use, and gRPC.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {}

#[derive(Debug)]
pub(crate) struct GrpcWeb;

impl PolicyType for GrpcWeb {
    const NAME: &'static str = "grpc-web";
    const STAGE: Stage = Stage::Edge;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Absent;
    type Spec = Spec;

    fn build(Spec {}: Spec, _: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(GrpcWeb))
    }
}

/// A content type of gRPC-Web.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ContentType<'t> {
    /// True if bodies are encoded in Base64.
    is_text: bool,
    /// The rest of the content type: `+proto`, parameters, or nothing.
    rest: &'t str,
}

impl<'t> ContentType<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        if let Some(rest) = strip_media_type(text, TEXT) {
            return Some(Self {
                is_text: true,
                rest,
            });
        }
        let rest = strip_media_type(text, WEB)?;
        Some(Self {
            is_text: false,
            rest,
        })
    }
}

/// Returns the suffix and the parameters of a content type, if it begins with this media type.
fn strip_media_type<'t>(text: &'t str, media_type: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(media_type.len())?;
    let is_at_boundary = rest.is_empty() || rest.starts_with(['+', ';', ' ']);
    (start.eq_ignore_ascii_case(media_type) && is_at_boundary).then_some(rest)
}

impl Policy for GrpcWeb {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        if *exchange.method != Method::POST {
            return Ok(Verdict::Pass);
        }
        let Some(content_type) = exchange.headers.get(header::CONTENT_TYPE).cloned() else {
            return Ok(Verdict::Pass);
        };
        let Some(request_type) = content_type.to_str().ok().and_then(ContentType::parse) else {
            return Ok(Verdict::Pass);
        };

        let is_text = accepts_text(exchange.headers).unwrap_or(request_type.is_text);
        if let Ok(grpc) = base::header_value::from_text(format!("{GRPC}{}", request_type.rest)) {
            exchange.headers.insert(header::CONTENT_TYPE, grpc);
        }
        if request_type.is_text {
            exchange.headers.remove(header::CONTENT_LENGTH);
            if let Some(body) = exchange.body {
                body.filter(Base64Decoder::default());
            }
        }

        // gRPC servers require this header.
        exchange
            .headers
            .insert(header::TE, HeaderValue::from_static("trailers"));
        let encodings = exchange.headers.get(GRPC_ACCEPT_ENCODING).cloned();
        exchange.hooks.on_response(ToGrpcWeb { is_text, encodings });
        Ok(Verdict::Pass)
    }

    fn declare(&self) -> Declaration {
        let response_headers = vec![
            GRPC_STATUS,
            grpc::GRPC_MESSAGE,
            HeaderName::from_static("grpc-status-details-bin"),
        ];
        let reads = REQUEST_HEADERS.to_vec();
        Declaration {
            reads,
            response_headers,
            needs_http2: true,
            ..Declaration::complete()
        }
    }
}

/// Returns whether the client's `Accept` asks for Base64, or `None` if it lists no gRPC-Web type.
fn accepts_text(headers: &HeaderMap) -> Option<bool> {
    headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .find_map(|kind| ContentType::parse(kind.trim()))
        .map(|kind| kind.is_text)
}

/// Converts a gRPC response to gRPC-Web.
#[derive(Debug)]
struct ToGrpcWeb {
    is_text: bool,
    /// The compressions that the client can read. The usual client for browsers names none.
    encodings: Option<HeaderValue>,
}

impl ToGrpcWeb {
    /// True if the client can read the compressed messages of a response with these headers.
    fn reads_compressed(&self, headers: &HeaderMap) -> bool {
        let Some(accepted) = &self.encodings else {
            return false;
        };
        let Some(used) = headers.get(GRPC_ENCODING) else {
            return false;
        };
        accepted
            .as_bytes()
            .split(|byte| *byte == b',')
            .any(|name| name.trim_ascii() == used.as_bytes())
    }
}

impl ResponseHook for ToGrpcWeb {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let content_type = response
            .headers()
            .get(header::CONTENT_TYPE)
            .and_then(|content_type| content_type.to_str().ok());

        // Gateway errors and non-gRPC responses stay unchanged.
        let Some(rest) = content_type.and_then(|content_type| content_type.strip_prefix(GRPC))
        else {
            return;
        };
        // Excludes other types with the same prefix, such as `application/grpc-web`.
        let is_grpc = rest.is_empty() || rest.starts_with(['+', ';']);
        if !is_grpc {
            return;
        }

        let media_type = if self.is_text { TEXT } else { WEB };
        let content_type = base::header_value::from_text(format!("{media_type}{rest}"));
        let headers = response.headers_mut();
        if let Ok(content_type) = content_type {
            headers.insert(header::CONTENT_TYPE, content_type);
        }

        // Without a body, the status is in the headers, where gRPC-Web clients read it too.
        let is_trailers_only = headers.contains_key(GRPC_STATUS) && response.body().is_end_stream();
        if is_trailers_only {
            return;
        }

        if !self.reads_compressed(response.headers()) {
            grpc::decompress(response, MESSAGE_BYTES_MAX, facts.memory);
        }
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response
            .body_mut()
            .wrap(|body| GrpcWebBody::new(grpc::WithStatus::new(body), self.is_text));
    }
}

#[cfg(test)]
mod tests;

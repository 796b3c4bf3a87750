//! Turns the response of a gRPC service into JSON.

use std::{
    fmt::Display,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use model::{Code, Name};
use transcode::{Call, InvalidReply, Reply, Schema};

use super::Transcode;
use crate::{
    base::helper,
    message::{
        body::{BodyError, BodyStream, ResponseBody},
        buffered::Missing,
        error::Fault,
        grpc::{GRPC_MESSAGE, GRPC_STATUS, decode_message},
        reason::Reason,
        refusal::Form,
    },
    policy::hooks::{ResponseFacts, ResponseHook},
};

const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");
/// Headers that say something about the gRPC response.
const GRPC_HEADERS: [HeaderName; 7] = [
    GRPC_STATUS,
    GRPC_MESSAGE,
    DETAILS,
    HeaderName::from_static("grpc-encoding"),
    HeaderName::from_static("grpc-accept-encoding"),
    header::CONTENT_LENGTH,
    header::TRAILER,
];

/// Turns the response to one call into JSON.
#[derive(Debug)]
pub(super) struct ToJson {
    policy: Name,
    schema: Arc<Schema>,
    bytes_max: usize,
    /// True if messages are converted as they arrive.
    is_stream: bool,
    /// `None` once the response is converted, or if it can't be.
    reply: Option<Reply>,
    /// The converted response, unless it is a stream.
    json: Vec<u8>,
    fault: Option<Fault>,
}

impl ToJson {
    pub(super) fn new(policy: &Transcode, call: &Call, reply: Reply) -> Self {
        Self {
            policy: policy.name.clone(),
            schema: policy.schema.clone(),
            bytes_max: policy.bytes_max,
            is_stream: call.streams_reply(),
            reply: Some(reply),
            json: Vec::new(),
            fault: None,
        }
    }

    /// True if the client gets the messages as they arrive. A response with its status in the headers is
    /// complete already.
    fn streams(&self, response: &Response<ResponseBody>) -> bool {
        self.is_stream && !response.headers().contains_key(GRPC_STATUS)
    }

    /// Returns the messages of a response that is complete, or `None` for a stream.
    fn messages(&self, response: &Response<ResponseBody>) -> Result<Option<Bytes>, Fault> {
        let body = response.body();
        let mut statuses = [Some(response.headers()), body.trailers()].into_iter().flatten();
        if let Some(fault) = statuses.find_map(|headers| error(&self.schema, headers)) {
            return Err(fault);
        }
        match body.content() {
            _ if self.is_stream => Ok(None),
            Ok(messages) => Ok(Some(messages.clone())),
            Err(Missing::Larger) => Err(self.unreadable(&InvalidReply::TooLarge)),
            Err(Missing::Broken) => Err(self.unreadable(&"the response is incomplete")),
            Err(Missing::NoMemory) => {
                let text = "The gateway has no memory left to convert the response. Try again later.";
                Err(Fault::refusal(Code::Unavailable, Reason::Overloaded, text, None))
            }
        }
    }

    /// Keeps the result of a conversion.
    fn keep(&mut self, converted: Result<(Reply, Vec<u8>), InvalidReply>) {
        match converted {
            Ok((reply, json)) => (self.reply, self.json) = (Some(reply), json),
            Err(problem) => self.fault = Some(self.unreadable(&problem)),
        }
    }

    fn unreadable(&self, reason: &dyn Display) -> Fault {
        tracing::debug!(policy = %self.policy, %reason, "the response of a gRPC service can't be converted");
        Fault::from_target(Reason::InvalidResponse)
    }
}

/// Converts all messages of a response.
fn convert(mut reply: Reply, messages: &[u8]) -> Result<(Reply, Vec<u8>), InvalidReply> {
    let mut json = Vec::new();
    reply.push(messages, &mut json)?;
    reply.finish(&mut json)?;
    Ok((reply, json))
}

/// The error in the headers or trailers of a gRPC response, if they have one.
fn error(schema: &Schema, headers: &HeaderMap) -> Option<Fault> {
    let code = headers.get(GRPC_STATUS)?.to_str().ok()?.parse().unwrap_or(u32::MAX);
    if code == 0 {
        return None;
    }
    let message = headers.get(GRPC_MESSAGE).map(|message| decode_message(message.as_bytes()));
    // Some libraries add padding.
    let details = headers.get(DETAILS).and_then(|details| details.to_str().ok());
    let details = details.and_then(|details| STANDARD_NO_PAD.decode(details.trim_end_matches('=')).ok());
    let status = schema.status(code, message.as_deref().unwrap_or_default(), details.as_deref());
    let http = StatusCode::from_u16(status.http).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut form = Form { status: Some(http), ..Form::default() };
    form.members.insert("grpc_status".to_owned(), status.name.into());
    if !status.details.is_empty() {
        form.members.insert("details".to_owned(), status.details.into());
    }
    let code = match http.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::Denied,
        404 => Code::NotFound,
        409 => Code::Conflict,
        429 => Code::Exhausted,
        504 => Code::Timeout,
        400..500 => Code::Invalid,
        _ => Code::Unavailable,
    };
    Some(Fault::refusal(code, Reason::GrpcError, status.message, Some(Box::new(form))))
}

fn is_grpc(response: &Response<ResponseBody>) -> bool {
    let kind = response.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.and_then(|kind| kind.strip_prefix("application/grpc"))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['+', ';']))
}

impl ResponseHook for ToJson {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        // The head of a stream waits for the first message, so that an early error has its own status.
        is_grpc(response).then_some(if self.streams(response) { 0 } else { self.bytes_max })
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        _: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        if !is_grpc(response) {
            // An error of the gateway, or of a proxy before the service.
            self.reply = None;
            return None;
        }
        self.is_stream = self.streams(response);
        let messages = self.messages(response).map_err(|fault| self.fault = Some(fault)).ok()??;
        let reply = self.reply.take()?;
        if messages.len() <= helper::DOCUMENT_BYTES_MAX {
            self.keep(convert(reply, &messages));
            return None;
        }
        Some(Box::pin(async move {
            let converted = helper::run(move || convert(reply, &messages)).await;
            self.keep(converted.unwrap_or(Err(InvalidReply::Message)));
        }))
    }

    fn failure(&self) -> Option<Fault> {
        self.fault.clone()
    }

    fn respond(mut self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let Some(reply) = self.reply.take() else { return };
        GRPC_HEADERS.iter().for_each(|name| drop(response.headers_mut().remove(name)));
        let kind = if self.is_stream {
            let body = std::mem::replace(response.body_mut(), ResponseBody::empty());
            let mut stream =
                JsonStream { body, reply, schema: self.schema.clone(), json: Vec::new(), is_over: false };
            // The first message has begun already. A `google.api.HttpBody` says which type it has.
            if let Poll::Ready(Err(error)) = stream.advance(&mut Context::from_waker(Waker::noop())) {
                *response = self.unreadable(&error).response(facts.id);
                return;
            }
            let kind = HeaderValue::try_from(stream.reply.content_type());
            *response.body_mut() = ResponseBody::stream(stream);
            kind
        } else {
            response.body_mut().replace(self.json.into());
            HeaderValue::try_from(reply.content_type())
        };
        if let Ok(kind) = kind {
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
        }
    }
}

/// A stream of messages as JSON.
struct JsonStream {
    body: ResponseBody,
    reply: Reply,
    schema: Arc<Schema>,
    /// Converted messages for the client.
    json: Vec<u8>,
    is_over: bool,
}

impl JsonStream {
    /// Converts the next part of the response.
    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        let failed = |problem: String| {
            tracing::debug!(problem, "a stream of a gRPC service has ended with an error");
            Poll::Ready(Err(BodyError::Service))
        };
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => return Poll::Ready(Err(error)),
            None => return failed("the status is missing".to_owned()),
        };
        let converted = match frame.into_data() {
            Ok(data) => self.reply.push(&data, &mut self.json),
            Err(frame) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                if let Some(fault) = error(&self.schema, &trailers) {
                    return failed(fault.text().to_owned());
                }
                self.is_over = true;
                self.reply.finish(&mut self.json)
            }
        };
        converted.map_or_else(|problem| failed(problem.to_string()), |()| Poll::Ready(Ok(())))
    }
}

impl Body for JsonStream {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        while this.json.is_empty() && !this.is_over {
            ready!(this.advance(cx))?;
        }
        let json = std::mem::take(&mut this.json);
        Poll::Ready((!json.is_empty()).then(|| Ok(Frame::data(json.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_over && self.json.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

impl BodyStream for JsonStream {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.body)
    }
}

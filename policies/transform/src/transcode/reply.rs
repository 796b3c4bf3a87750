//! Turns the response of a gRPC service into JSON.
//!
//! The hook [`ToJson`] converts a unary response as a whole, and wraps a streaming response in a
//! [`JsonStream`]. Both feed the bytes to a [`Reply`], which parses and converts the messages. A
//! conversion that is too much work for the worker thread moves to a helper thread.

use std::{
    fmt::Display,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use base::budget::Permit;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Response, StatusCode, header};
use http_body::{Body, Frame};
use model::{Code, Name};
use percent_encoding::percent_decode;
use policy::{
    BodyError, BufferError, DIAGNOSTIC, ErrorResponse, Form, Memory, Reason, ResponseBody,
    ResponseFacts, ResponseHook, helper,
    message::{
        BodyStream,
        grpc::{self, GRPC_MESSAGE, GRPC_STATUS},
        vary,
    },
};
use transcode::{Call, Exceeded, InvalidReply, Reply, Schema, Style};

use super::{Transcode, budget::Limits};

const GRPC_STATUS_DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");
/// The gRPC status of a successful call.
const GRPC_OK: u32 = 0;
/// The headers that describe the gRPC response.
const GRPC_HEADERS: [HeaderName; 6] = [
    GRPC_STATUS,
    GRPC_MESSAGE,
    GRPC_STATUS_DETAILS,
    grpc::GRPC_ACCEPT_ENCODING,
    header::CONTENT_LENGTH,
    header::TRAILER,
];

/// Decompresses the messages of a response, before [`ToJson`] reads them.
#[derive(Debug)]
pub(super) struct Decompress {
    pub(super) bytes_max: usize,
}

impl ResponseHook for Decompress {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        if is_grpc(response) {
            grpc::decompress(response, self.bytes_max, facts.memory);
        }
    }
}

/// Turns the response to one call into JSON.
#[derive(Debug)]
pub(super) struct ToJson {
    policy: Name,
    schema: Arc<Schema>,
    style: Style,
    bytes_max: usize,
    /// True if messages are converted as they arrive.
    is_stream: bool,
    /// `None` if the response is not gRPC, or if its conversion is running or has failed.
    reply: Option<Reply>,
    /// The converted response, unless it is a stream.
    json: Vec<u8>,
    error: Option<ErrorResponse>,
}

impl ToJson {
    pub(super) fn new(policy: &Transcode, call: &Call, reply: Reply) -> Self {
        Self {
            policy: policy.name.clone(),
            schema: policy.schema.clone(),
            style: policy.style,
            bytes_max: policy.bytes_max,
            is_stream: call.streams_reply(),
            reply: Some(reply),
            json: Vec::new(),
            error: None,
        }
    }

    /// True if messages are streamed to the client. A trailers-only response is already complete.
    fn is_streamed(&self, response: &Response<ResponseBody>) -> bool {
        self.is_stream && !response.headers().contains_key(GRPC_STATUS)
    }

    /// Returns the messages of a response that is complete, or `None` for a stream.
    fn buffered_messages(
        &self,
        response: &Response<ResponseBody>,
    ) -> Result<Option<Bytes>, ErrorResponse> {
        let body = response.body();
        if let Some(error) = grpc_error(&self.schema, self.style, response.headers()) {
            return Err(error);
        }
        if let Some(trailers) = body.trailers()
            && let Some(error) = grpc_error(&self.schema, self.style, trailers)
        {
            return Err(error);
        }
        if self.is_stream {
            return Ok(None);
        }

        match body.content() {
            Ok(messages) => Ok(Some(messages.clone())),
            Err(BufferError::TooLarge) => Err(self.report_unreadable(&InvalidReply::TooLarge)),
            Err(BufferError::Broken) => Err(self.report_unreadable(&"the response is incomplete")),
            Err(BufferError::NoMemory) => Err(no_memory()),
        }
    }

    /// Stores the result of converting a complete response.
    fn store_result(&mut self, reply: Reply, json: Result<Vec<u8>, InvalidReply>) {
        let finished = json.and_then(|mut json| {
            json.extend_from_slice(reply.finish()?);
            Ok(json)
        });
        match finished {
            Ok(json) => {
                self.reply = Some(reply);
                self.json = json;
            }
            Err(InvalidReply::Exceeded(Exceeded::Meter)) => self.error = Some(no_memory()),
            Err(problem) => self.error = Some(self.report_unreadable(&problem)),
        }
    }

    /// Wraps a streaming body, so that its messages are converted as they arrive.
    fn wrap_stream(
        &self,
        body: ResponseBody,
        reply: Reply,
        facts: &ResponseFacts<'_>,
    ) -> JsonStream {
        JsonStream {
            body,
            reply: Some(reply),
            converting: None,
            limits: Limits::for_response(self.bytes_max, facts.memory),
            memory: facts.memory.clone(),
            reserved: None,
            schema: self.schema.clone(),
            json: Vec::new(),
            has_ended: false,
        }
    }

    /// Logs why the response can't be converted, and returns the error for the client.
    fn report_unreadable(&self, reason: &dyn Display) -> ErrorResponse {
        tracing::debug!(
            target: DIAGNOSTIC,
            policy = %self.policy,
            %reason,
            "the response of a gRPC service can't be converted"
        );
        ErrorResponse::from_target(Reason::InvalidResponse)
    }
}

fn no_memory() -> ErrorResponse {
    let text = "The gateway has no memory left to convert the response. Try again later.";
    ErrorResponse::refusal(Code::Unavailable, Reason::Overloaded, text, None)
}

/// Converts the next messages on this thread. Returns `None` if that takes too long.
fn convert_here(reply: &mut Reply, limits: &Limits) -> Option<Result<Vec<u8>, InvalidReply>> {
    match limits.run(None, 0, |budget| reply.convert(budget)) {
        Err(InvalidReply::Exceeded(Exceeded::Work)) => None,
        result => Some(result),
    }
}

/// A conversion on a helper thread, which gives the [`Reply`] back with the result. `None` if the
/// worker stops.
type Converting = Pin<Box<dyn Future<Output = Option<(Reply, Result<Vec<u8>, InvalidReply>)>>>>;

/// Adds a part of the response, and converts the next messages on a helper thread.
fn convert_on_helper(mut reply: Reply, part: Bytes, limits: Limits) -> Converting {
    Box::pin(helper::run_for(move |waiter| {
        reply.push(&part);
        let json = limits.run(Some(waiter), part.len(), |budget| reply.convert(budget));
        (reply, json)
    }))
}

/// The error in the headers or trailers of a gRPC response, if they have one.
fn grpc_error(schema: &Schema, style: Style, headers: &HeaderMap) -> Option<ErrorResponse> {
    // A status that is not a number counts as an error with an unknown code.
    let grpc_code = headers
        .get(GRPC_STATUS)?
        .to_str()
        .ok()?
        .parse()
        .unwrap_or(u32::MAX);
    if grpc_code == GRPC_OK {
        return None;
    }

    let message = headers.get(GRPC_MESSAGE).map(|message| {
        percent_decode(message.as_bytes())
            .decode_utf8_lossy()
            .into_owned()
    });

    // Some libraries add padding.
    let details = headers
        .get(GRPC_STATUS_DETAILS)
        .and_then(|details| details.to_str().ok())
        .and_then(|details| STANDARD_NO_PAD.decode(details.trim_end_matches('=')).ok());
    let status = schema.status(
        grpc_code,
        message.as_deref().unwrap_or_default(),
        details.as_deref(),
        style,
    );

    let http_status = StatusCode::from_u16(status.http).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut form = Form {
        status: Some(http_status),
        ..Form::default()
    };
    form.members
        .insert("grpc_status".to_owned(), status.name.into());
    if !status.details.is_empty() {
        form.members
            .insert("details".to_owned(), status.details.into());
    }

    let code = Code::from_http_status(http_status.as_u16());
    Some(ErrorResponse::refusal(
        code,
        Reason::GrpcError,
        status.message,
        Some(Box::new(form)),
    ))
}

fn is_grpc(response: &Response<ResponseBody>) -> bool {
    let content_type = response
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|content_type| content_type.to_str().ok());
    content_type
        .and_then(|content_type| content_type.strip_prefix("application/grpc"))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['+', ';']))
}

impl ResponseHook for ToJson {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        if !is_grpc(response) {
            return None;
        }
        // With a limit of 0, the head of a stream waits only for the first bytes. So a call that
        // fails before its first message still gets an HTTP error status.
        if self.is_streamed(response) {
            Some(0)
        } else {
            Some(self.bytes_max)
        }
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        if !is_grpc(response) {
            // The error comes from the gateway, or from a proxy in front of the service.
            self.reply = None;
            return None;
        }
        self.is_stream = self.is_streamed(response);

        let mut messages = match self.buffered_messages(response) {
            Ok(Some(messages)) => messages,
            // A stream is converted later, while the client reads it.
            Ok(None) => return None,
            Err(error) => {
                self.error = Some(error);
                return None;
            }
        };
        let mut reply = self.reply.take()?;
        let limits = Limits::for_response(self.bytes_max, facts.memory);
        if messages.len() <= helper::DOCUMENT_BYTES_MAX {
            // Taken, so that a helper thread does not push the same bytes again.
            reply.push(&mem::take(&mut messages));
            if let Some(json) = convert_here(&mut reply, &limits) {
                self.store_result(reply, json);
                return None;
            }
        }

        Some(Box::pin(async move {
            match convert_on_helper(reply, messages, limits).await {
                Some((reply, json)) => self.store_result(reply, json),
                None => self.error = Some(self.report_unreadable(&"the worker stops")),
            }
        }))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        self.error.clone()
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        for name in &GRPC_HEADERS {
            response.headers_mut().remove(name);
        }

        // `Accept` chooses the format of a stream, even of an empty one.
        if reply.has_format() {
            vary::add(response.headers_mut(), &header::ACCEPT);
        }

        let content_type = if self.is_stream {
            let body = mem::replace(response.body_mut(), ResponseBody::empty());
            let mut stream = self.wrap_stream(body, reply, facts);

            // The first message has started to arrive. Poll it once without waiting, because a
            // `google.api.HttpBody` carries the content type for the head of the response.
            let received = stream.receive(&mut Context::from_waker(Waker::noop()));
            if let Poll::Ready(Err(error)) = received {
                *response = self.report_unreadable(&error).response(facts.id);
                return;
            }

            let content_type = stream
                .reply
                .as_ref()
                .and_then(|reply| base::header_value::from_text(reply.content_type()).ok());
            *response.body_mut() = ResponseBody::stream(stream);
            content_type
        } else {
            response.body_mut().replace(self.json.into());
            base::header_value::from_text(reply.content_type()).ok()
        };
        if let Some(content_type) = content_type {
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, content_type);
        }
    }
}

/// A stream of messages as JSON.
struct JsonStream {
    body: ResponseBody,
    /// `None` while a helper thread uses it.
    reply: Option<Reply>,
    converting: Option<Converting>,
    limits: Limits,
    memory: Arc<Memory>,
    /// The memory for incomplete messages, and for the JSON that the client is reading.
    reserved: Option<Permit>,
    schema: Arc<Schema>,
    /// Converted messages for the client.
    json: Vec<u8>,
    has_ended: bool,
}

/// Logs why a stream ends early, and returns the error that aborts the body.
fn log_failure(problem: &dyn Display) -> BodyError {
    tracing::debug!(
        target: DIAGNOSTIC,
        %problem,
        "a stream of a gRPC service has ended with an error"
    );
    BodyError::Service
}

impl JsonStream {
    /// Converts the next messages, or else receives the next part of the response.
    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        if let Some(converting) = &mut self.converting {
            let converted = ready!(converting.as_mut().poll(cx));
            self.converting = None;
            let (reply, json) = converted.ok_or(BodyError::Service)?;
            self.reply = Some(reply);
            return Poll::Ready(self.store_result(json));
        }

        let Some(reply) = self.reply.as_mut().filter(|reply| reply.is_ready()) else {
            return self.receive(cx);
        };
        if let Some(json) = convert_here(reply, &self.limits) {
            return Poll::Ready(self.store_result(json));
        }
        if let Some(reply) = self.reply.take() {
            self.converting = Some(convert_on_helper(reply, Bytes::new(), self.limits.clone()));
        }
        Poll::Ready(Ok(()))
    }

    /// Receives the next part of the response. Converts its first messages if that is quick.
    fn receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        let reply = self.reply.as_mut().ok_or(BodyError::Service)?;
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
            return Poll::Ready(Err(log_failure(&"the status is missing")));
        };

        let json = match frame?.into_data() {
            Ok(data) => {
                reply.push(&data);
                // If this is too much work, `advance` passes it to a helper thread.
                convert_here(reply, &self.limits).unwrap_or(Ok(Vec::new()))
            }
            Err(frame) => {
                // The error is only logged, so its style doesn't matter.
                let trailers = frame.into_trailers().unwrap_or_default();
                if let Some(error) = grpc_error(&self.schema, Style::default(), &trailers) {
                    return Poll::Ready(Err(log_failure(&error.text())));
                }
                self.has_ended = true;
                reply.finish().map(<[u8]>::to_vec)
            }
        };
        Poll::Ready(self.store_result(json))
    }

    /// Stores a conversion result, and reserves the memory that the stream now holds.
    fn store_result(&mut self, json: Result<Vec<u8>, InvalidReply>) -> Result<(), BodyError> {
        self.json = json.map_err(|problem| log_failure(&problem))?;
        self.reserve()
    }

    /// Resizes the reservation to the bytes that the stream holds now.
    fn reserve(&mut self) -> Result<(), BodyError> {
        let bytes = self.json.len() + self.reply.as_ref().map_or(0, Reply::pending_bytes);
        // Release the old permit first, so that its bytes don't count twice.
        self.reserved = None;
        let Some(permit) = self.memory.charge(bytes) else {
            return Err(log_failure(&"no memory is left"));
        };
        self.reserved = Some(permit);
        Ok(())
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
        if this.json.is_empty() && this.reply.is_some() {
            // The client has taken the last part, so shrink the reservation.
            this.reserve()?;
        }
        while this.json.is_empty() && !this.has_ended {
            ready!(this.advance(cx))?;
        }
        let json = mem::take(&mut this.json);
        Poll::Ready((!json.is_empty()).then(|| Ok(Frame::data(json.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended && self.json.is_empty()
    }
}

impl BodyStream for JsonStream {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.body)
    }
}

//! Changes a response on its way to the client.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use expression::COST_ON_HELPER;
use http::{HeaderMap, Method, Response, StatusCode, header};
use http_body::Body;
use model::{Code, Name};
use policy::{
    BufferError, DIAGNOSTIC, Dependence, ErrorResponse, Reason, ResponseBody, ResponseFacts,
    ResponseHook,
    facts::{MessageFacts, RequestCopy},
    helper,
    message::{changed_body, new_body::ChangeVersion, vary},
    stats::PolicyStats,
};

use super::{
    Transform,
    error::MappingError,
    format::Format,
    mapping::{Applicability, Changes, InputBody, Mapping},
    soap,
};

/// Changes the response to one request.
#[derive(Debug)]
pub(super) struct TransformResponse {
    policy: Name,
    stats: Arc<PolicyStats>,
    mapping: Arc<Mapping>,
    request: RequestCopy,
    /// The method that the target gets.
    method: Method,
    /// Marks the ETag of a changed response. Set if the mapping may depend on the body.
    version: Option<ChangeVersion>,
    /// The format that the client gets, or `None` if it does not change.
    output_format: Option<Format>,
    /// The result of `prepare`, which `respond` applies. `None` if the mapping has not run.
    outcome: Option<Result<Changes, MappingError>>,
}

impl TransformResponse {
    pub(super) fn new(
        policy: &Transform,
        mapping: &Arc<Mapping>,
        request: RequestCopy,
        method: Method,
        version: Option<ChangeVersion>,
        output_format: Option<Format>,
    ) -> Self {
        Self {
            policy: policy.name.clone(),
            stats: policy.stats.clone(),
            mapping: mapping.clone(),
            request,
            method,
            version,
            output_format,
            outcome: None,
        }
    }

    /// True if the mapping may apply to the response. Evaluates its condition if that is already
    /// possible.
    fn may_apply(&self, response: &Response<ResponseBody>) -> bool {
        let status = response.status();
        if !self.mapping.has_condition() {
            // SOAP faults have status 500.
            return status.is_success() || self.mapping.formats.reads_envelopes();
        }
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return false;
        }

        let facts = head_facts(&self.request, status, response.headers());
        self.mapping.decide(&facts) == Applicability::MayApply
    }

    /// True if the response has a body that the mapping reads.
    fn has_input_body(&self, response: &Response<ResponseBody>) -> bool {
        self.mapping.reads_body
            && changed_body::has_whole_body(&self.method, response)
            && self.is_readable(response.headers())
            && self.may_apply(response)
    }

    /// True if the mapping can parse a body with these headers.
    fn is_readable(&self, headers: &HeaderMap) -> bool {
        self.mapping.formats.readable_format(headers).is_some()
    }

    /// Returns the buffered body, or `None` if it is empty, or too large and may pass unchanged.
    fn buffered_body(
        &self,
        response: &Response<ResponseBody>,
    ) -> Result<Option<Bytes>, MappingError> {
        match response.body().content() {
            Ok(body) if body.is_empty() => Ok(None),
            Ok(body) => Ok(Some(body.clone())),
            Err(BufferError::TooLarge) if self.mapping.passes_larger => Ok(None),
            Err(BufferError::TooLarge) => Err(MappingError::TooLarge(self.mapping.bytes_max)),
            Err(BufferError::NoMemory) => Err(MappingError::NoMemory),
            // The truncated body may contain members that the mapping must remove.
            Err(BufferError::Broken) => Err(MappingError::Incomplete),
        }
    }

    /// Returns the body that the mapping reads, if the response has one.
    fn input_body(&self, response: &Response<ResponseBody>) -> Result<InputBody, MappingError> {
        let body = if self.has_input_body(response) {
            self.buffered_body(response)?
        } else {
            None
        };

        let format = self.mapping.formats.readable_format(response.headers());
        let has_body = changed_body::has_whole_body(&self.method, response)
            && !response.body().is_end_stream();
        if has_body && self.mapping.refuses_response(response.headers()) {
            return Err(MappingError::UnsupportedType);
        }
        Ok(InputBody::new(
            response.headers(),
            format,
            self.output_format,
            body,
        ))
    }
}

/// Returns the facts about the head of a response.
fn head_facts<'r>(
    request: &'r RequestCopy,
    status: StatusCode,
    headers: &'r HeaderMap,
) -> MessageFacts<'r> {
    MessageFacts {
        response: Some((status, headers)),
        ..MessageFacts::head(request.view())
    }
}

impl ResponseHook for TransformResponse {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        self.has_input_body(response)
            .then_some(self.mapping.bytes_max)
    }

    /// A range can't be mapped, and must not bypass the refusal of its type either.
    fn needs_whole_body(&self, partial: Option<&HeaderMap>) -> bool {
        let is_mapped_or_refused = |headers: &HeaderMap| {
            self.is_readable(headers) || self.mapping.refuses_response(headers)
        };
        self.mapping.reads_body && partial.is_none_or(is_mapped_or_refused)
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        // The gateway's own error responses are not transformed.
        if facts.problem.is_some() || !self.may_apply(response) {
            return None;
        }
        let status = response.status();
        let input = match self.input_body(response) {
            Ok(input) => input,
            Err(error) => {
                self.outcome = Some(Err(error));
                return None;
            }
        };

        // Try a small body on this thread first. If that is too much work, start again on a helper
        // thread.
        if !input.is_long() {
            let message_facts = head_facts(&self.request, status, response.headers());
            let run = |cost_max| self.mapping.run(&input, message_facts, cost_max);
            self.outcome = helper::try_here(COST_ON_HELPER, run);
            if self.outcome.is_some() {
                return None;
            }
        }

        let mapping = self.mapping.clone();
        let request = self.request.clone();
        let headers = response.headers().clone();
        let memory = facts.memory.clone();
        let running = helper::run_for(move |waiter| {
            let message_facts = head_facts(&request, status, &headers);
            mapping.run_on_helper(&input, message_facts, memory, waiter)
        });
        Some(Box::pin(async {
            self.outcome = Some(running.await.unwrap_or(Err(MappingError::TooMuchWork)));
        }))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        let Some(Err(error)) = &self.outcome else {
            return None;
        };
        tracing::debug!(
            target: DIAGNOSTIC,
            policy = %self.policy,
            %error,
            "a response can't be transformed"
        );

        // A response that can't be transformed is an error also in shadow mode.
        let is_shadow = false;
        self.stats.refuse(is_shadow);
        Some(match error {
            MappingError::NoMemory => {
                let text =
                    "The gateway has no memory left to transform the response. Try again later.";
                ErrorResponse::refusal(Code::Unavailable, Reason::Overloaded, text, None)
            }
            MappingError::Ambiguous(ambiguous) => ErrorResponse::refusal(
                Code::Invalid,
                Reason::Invalid,
                ambiguous.refusal().detail,
                None,
            ),
            MappingError::SoapFault(fault) => soap::problem(fault),
            _ => ErrorResponse::from_target(Reason::TransformFailed),
        })
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        if facts.problem.is_some() {
            return;
        }

        let may_apply = self.may_apply(response);
        let changes = match self.outcome.take() {
            Some(Ok(changes)) => changes,
            _ => Changes::default(),
        };
        if self.mapping.changes_body()
            && let Some(version) = self.version
        {
            let is_readable = self.is_readable(response.headers());
            match changes.body {
                Some(body) => {
                    version.correct_response(response.headers_mut(), Some(body.len()));
                    if let Some(format) = changes.format {
                        set_content_type(response, format);
                    }
                    response.body_mut().replace(body.into());
                }
                // HEAD gets the headers that a transformed GET would have, except for the length.
                None if self.method == Method::HEAD && is_readable && may_apply => {
                    version.correct_response(response.headers_mut(), None);
                    // Otherwise the server would announce the length of an unchanged body that the
                    // gateway has generated.
                    *response.body_mut() = ResponseBody::omitted();
                    if let Some(format) = self.output_format {
                        set_content_type(response, format);
                    }
                }
                None if is_readable => version.mark_unchanged(response.headers_mut()),
                None => version.change_tag(response.headers_mut()),
            }
        }

        if self.mapping.formats.is_negotiated() {
            vary::add(response.headers_mut(), &header::ACCEPT);
        }
        // The result depends on more than the URL, so shared caches must not store it.
        if self.mapping.dependence != Dependence::None {
            changed_body::make_private(response);
        }
        changes.headers.apply(response.headers_mut());
        if let Some(status) = changes.status {
            set_status(response, status);
        }
    }
}

fn set_content_type(response: &mut Response<ResponseBody>, format: Format) {
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, format.content_type());
}

fn set_status(response: &mut Response<ResponseBody>, status: StatusCode) {
    *response.status_mut() = status;
    if matches!(status.as_u16(), 204 | 205 | 304) {
        // Such a response has no body (RFC 9110, sections 15.3.5, 15.3.6 and 15.4.5).
        *response.body_mut() = ResponseBody::empty();
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.headers_mut().remove(header::CONTENT_TYPE);
    }
}

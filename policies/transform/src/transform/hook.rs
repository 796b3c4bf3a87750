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
    message::{
        changed_body::{self, FixedBody, OriginalType},
        new_body::ChangeVersion,
        vary,
    },
    stats::PolicyStats,
};

use super::{
    Transform,
    body_type::{complete_length, may_be_json, sample},
    error::MappingError,
    format::Format,
    mapping::{Applicability, Changes, InputBody, Mapping, Treatment},
    soap,
    spec::Otherwise,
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
    /// True if a failure only costs the response its body. A redirect or an error keeps its status.
    drops_body_on_failure: bool,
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
            drops_body_on_failure: false,
        }
    }

    /// True if the mapping may apply to the response. Evaluates its condition if that is already
    /// possible.
    fn may_apply(&self, response: &Response<ResponseBody>) -> bool {
        let status = response.status();
        if !self.mapping.has_condition() {
            // SOAP faults have status 500.
            return status.is_success()
                || self.mapping.formats.reads_envelopes()
                || self.only_hides(response);
        }
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return false;
        }

        let facts = head_facts(&self.request, status, response.headers());
        self.mapping.decide(&facts) == Applicability::MayApply
    }

    /// True if the response opens a tunnel, whose messages could show hidden members.
    fn is_refused_upgrade(&self, response: &Response<ResponseBody>) -> bool {
        let status = response.status();
        if status != StatusCode::SWITCHING_PROTOCOLS || !self.mapping.refuses_upgrades() {
            return false;
        }
        let facts = head_facts(&self.request, status, response.headers());
        self.mapping.decide(&facts) == Applicability::MayApply
    }

    /// True if the response may have members that the mapping keeps from the client.
    fn may_reveal_members(&self, response: &Response<ResponseBody>) -> bool {
        self.mapping.hides_members() && response.extensions().get::<FixedBody>().is_none()
    }

    /// True if the mapping is for successes, and only hides members of this redirect or error.
    fn only_hides(&self, response: &Response<ResponseBody>) -> bool {
        let status = response.status();
        !self.mapping.has_condition()
            && status.as_u16() >= 300
            && status != StatusCode::NOT_MODIFIED
            && self.may_reveal_members(response)
    }

    fn treatment(&self, response: &Response<ResponseBody>) -> Treatment {
        if self.may_reveal_members(response) {
            let original = response.extensions().get::<OriginalType>();
            self.mapping.strict_treatment(response.headers(), original)
        } else {
            self.mapping.treatment(response.headers())
        }
    }

    /// True if the response has a body that the mapping reads.
    fn has_input_body(&self, response: &Response<ResponseBody>) -> bool {
        self.mapping.reads_body
            && changed_body::has_whole_body(&self.method, response)
            && matches!(
                self.treatment(response),
                Treatment::Parse(_) | Treatment::Probe(_)
            )
            && self.may_apply(response)
    }

    /// True if a range with these headers would get around the treatment of its whole body.
    fn is_evaded_by_range(&self, treatment: Treatment, headers: &HeaderMap) -> bool {
        match treatment {
            Treatment::Pass => false,
            // A longer body may pass. See also `needs_whole_body`.
            Treatment::Probe(Otherwise::Pass) => {
                complete_length(headers).is_none_or(|length| length <= self.mapping.bytes_max)
            }
            Treatment::Parse(_) | Treatment::Probe(Otherwise::Refuse) | Treatment::Refuse => true,
        }
    }

    /// Returns the buffered body, or `None` if it is empty, or may pass unchanged. `unless_json` is
    /// set if the body is probed. Of a large download, only the beginning is returned.
    fn buffered_body(
        &self,
        response: &Response<ResponseBody>,
        unless_json: Option<Otherwise>,
    ) -> Result<Option<Bytes>, MappingError> {
        let not_json = || match unless_json {
            Some(Otherwise::Pass) => Ok(None),
            _ => Err(MappingError::UnsupportedType),
        };
        match response.body().content() {
            Ok(body) if body.is_empty() => Ok(None),
            Ok(body) if unless_json.is_some() && !may_be_json(response.headers(), body) => {
                not_json()
            }
            Ok(body) => Ok(Some(body.clone())),
            Err(BufferError::TooLarge) if self.mapping.passes_larger => Ok(None),
            Err(BufferError::TooLarge) if unless_json == Some(Otherwise::Pass) => {
                Ok(response.body().beginning().map(sample))
            }
            Err(BufferError::TooLarge) if unless_json.is_some() => not_json(),
            Err(BufferError::TooLarge) => Err(MappingError::TooLarge(self.mapping.bytes_max)),
            Err(BufferError::NoMemory) => Err(MappingError::NoMemory),
            // The truncated body may contain members that the mapping must remove.
            Err(BufferError::Broken) => Err(MappingError::Incomplete),
        }
    }

    /// Returns the body that the mapping reads, if the response has one.
    fn input_body(&self, response: &Response<ResponseBody>) -> Result<InputBody, MappingError> {
        let headers = response.headers();
        let treatment = self.treatment(response);
        let has_body = changed_body::has_whole_body(&self.method, response)
            && !response.body().is_end_stream();
        // Such a range only gets here if the config has changed its type.
        let is_evading = self.may_reveal_members(response)
            && changed_body::is_byte_range(response.status(), headers)
            && self.is_evaded_by_range(treatment, headers);
        if is_evading || (has_body && treatment == Treatment::Refuse) {
            return Err(MappingError::UnsupportedType);
        }

        let (format, unless_json) = match treatment {
            Treatment::Parse(format) => (Some(format), None),
            Treatment::Probe(otherwise) => (Some(Format::Json), Some(otherwise)),
            Treatment::Refuse | Treatment::Pass => (None, None),
        };
        let body = if self.has_input_body(response) {
            self.buffered_body(response, unless_json)?
        } else {
            None
        };

        let mut input = InputBody::new(headers, format, self.output_format, body);
        input.unless_json = unless_json;
        input.is_truncated = response.body().content().is_err();
        input.may_reveal_members = self.may_reveal_members(response);
        input.only_hides = self.only_hides(response);
        Ok(input)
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
            let treatment = if self.mapping.hides_members() {
                self.mapping.strict_treatment(headers, None)
            } else {
                self.mapping.treatment(headers)
            };
            // Only its beginning shows whether a large download is JSON.
            let is_probed = matches!(treatment, Treatment::Probe(_)) && !self.mapping.passes_larger;
            is_probed || self.is_evaded_by_range(treatment, headers)
        };
        self.mapping.reads_body && partial.is_none_or(is_mapped_or_refused)
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        if self.is_refused_upgrade(response) {
            self.outcome = Some(Err(MappingError::UnsupportedType));
            return None;
        }
        // The gateway's own error responses are not transformed.
        if facts.problem.is_some() || !self.may_apply(response) {
            return None;
        }
        let status = response.status();
        self.drops_body_on_failure = !status.is_success() && self.may_reveal_members(response);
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
        if self.drops_body_on_failure && !matches!(error, MappingError::Ambiguous(_)) {
            return None;
        }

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
            MappingError::UnsupportedType if self.mapping.hides_members() => {
                ErrorResponse::from_target(Reason::ResponseNotJson)
            }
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
        let is_readable = matches!(self.treatment(response), Treatment::Parse(_));
        let output_format = self.output_format.filter(|_| !self.only_hides(response));
        let changes = match self.outcome.take() {
            Some(Ok(changes)) => changes,
            Some(Err(_)) => {
                response.headers_mut().remove(header::CONTENT_TYPE);
                let mut changes = if self.mapping.has_condition() {
                    self.mapping.removals()
                } else {
                    Changes::default()
                };
                changes.body = Some(Vec::new());
                changes
            }
            None => Changes::default(),
        };
        if self.mapping.changes_body()
            && let Some(version) = self.version
        {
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
                    if let Some(format) = output_format {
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
        self.mapping.record_type(response);
        changes.headers.apply(response.headers_mut());
        if let Some(status) = changes.status {
            set_status(response, status);
        }
    }
}

fn set_content_type(response: &mut Response<ResponseBody>, format: Format) {
    response.extensions_mut().remove::<OriginalType>();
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

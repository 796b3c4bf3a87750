//! Checks a response on its way to the client.

use std::pin::Pin;

use base::media_type;
use contract::{Operation, Violation};
use http::{HeaderMap, Method, Response, StatusCode};
use policy::{
    BufferError, DIAGNOSTIC, ErrorResponse, ResponseBody, ResponseFacts, ResponseHook,
    message::{changed_body, decoding::BodyEncoding},
};

use super::{
    Validate,
    budget::{self, Budget, Overloaded},
    decode,
};
use crate::reasons;

/// Checks the response to one request.
#[derive(Debug)]
pub(super) struct CheckResponse {
    policy: Validate,
    operation: Operation,
    method: Method,
    /// Why the response is invalid.
    problem: Option<String>,
}

impl CheckResponse {
    pub(super) fn new(policy: &Validate, operation: Operation, method: &Method) -> Self {
        Self {
            policy: policy.clone(),
            operation,
            method: method.clone(),
            problem: None,
        }
    }

    /// True if the response has a body that the description constrains.
    fn checks_body(&self, response: &Response<ResponseBody>) -> bool {
        changed_body::has_whole_body(&self.method, response)
            && self.operation.reads_response(
                response.status().as_u16(),
                media_type::from_headers(response.headers()),
            )
    }

    fn describe_buffer_error(&self, error: BufferError) -> String {
        match error {
            BufferError::TooLarge => {
                format!("body may have at most {} bytes", self.policy.bytes_max)
            }
            BufferError::NoMemory => "body can't be checked: there is no memory left".to_owned(),
            BufferError::Broken => "body is incomplete".to_owned(),
        }
    }
}

fn overloaded(_: Overloaded) -> Option<String> {
    Some("it can't be checked: there is no memory left".to_owned())
}

impl ResponseHook for CheckResponse {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        self.checks_body(response).then_some(self.policy.bytes_max)
    }

    fn needs_whole_body(&self, partial: Option<&HeaderMap>) -> bool {
        let partial_status = StatusCode::PARTIAL_CONTENT.as_u16();
        let is_read = |headers| {
            self.operation
                .reads_response(partial_status, media_type::from_headers(headers))
        };
        !self.policy.is_shadow
            && self.operation.needs_whole_response()
            && partial.is_none_or(is_read)
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        let status = response.status();
        if facts.problem.is_some() || status == StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }

        let body = if self.checks_body(response) {
            match response.body().content() {
                Ok(body) => Some(body.clone()),
                Err(error) => {
                    self.problem = Some(self.describe_buffer_error(error));
                    return None;
                }
            }
        } else {
            None
        };

        let encoding = BodyEncoding::from_headers(response.headers());
        let operation = self.operation.clone();
        let bytes_max = self.policy.bytes_max;
        let is_long = body
            .as_ref()
            .is_some_and(|body| encoding.is_long(body.len()));
        let check = move |headers: &HeaderMap, budget: &Budget<'_>| {
            let decoded = body
                .as_ref()
                .map(|body| decode(&encoding, body, bytes_max, budget));
            let Ok(body) = decoded.transpose() else {
                return Some("body can't be decoded".to_owned());
            };
            let violations =
                operation.check_response(status.as_u16(), headers, body.as_deref(), budget);
            violations.first().map(Violation::to_string)
        };

        if !is_long
            && let Some(outcome) =
                budget::try_here(facts.memory, |budget| check(response.headers(), budget))
        {
            self.problem = outcome.unwrap_or_else(overloaded);
            return None;
        }

        let headers = response.headers().clone();
        let checking =
            budget::run_on_helper(facts.memory.clone(), move |budget| check(&headers, budget));
        Some(Box::pin(async {
            self.problem = checking.await.unwrap_or_else(overloaded)
        }))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        let problem = self.problem.as_ref()?;
        tracing::debug!(
            target: DIAGNOSTIC,
            policy = %self.policy.name,
            problem,
            "a response does not match the description of its API"
        );
        self.policy.stats.refuse(self.policy.is_shadow);
        if self.policy.is_shadow {
            return None;
        }
        Some(ErrorResponse::from_target(
            reasons::CONTRACT_BROKEN_BY_TARGET,
        ))
    }

    /// A valid response passes unchanged.
    fn respond(self: Box<Self>, _: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {}
}

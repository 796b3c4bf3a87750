//! Composition: a route sends requests to several upstreams, and combines their responses.
//!
//! [`run`] runs the steps. It knows neither upstreams nor connections, so the order of the steps
//! can be tested, and a config can be tried out, without targets.

mod background;
mod budget;
mod cache_control;
mod call;
mod each;
mod effort;
mod facts;
mod failure;
mod large;
mod policies;
mod respond;
mod run;
mod schedule;
mod send;
#[cfg(test)]
mod simulation;
mod value;

use std::{borrow::Cow, cell::RefCell};

use base::{budget::Permit, clock::Timestamp};
use bytes::Bytes;
use expression::Value;
use gateway_core::{
    client::{client_address::ClientAddress, upload::Content},
    message::{
        body::ResponseBody,
        changed_body::{ContentKind, NotShared},
        decoding::{BodyEncoding, DecodeError},
        error::ErrorResponse,
        header_map::{self, AppendLine},
        headers, reading,
        reason::Reason,
        refusal::{Form, Refusal},
    },
    observe::access::{StepLine, StepTrace},
    support::DIAGNOSTIC,
};
use gateway_routes::{
    Matched,
    compose::{
        Composition, PlannedStep,
        counts::{RequestOutcome, StepOutcome},
    },
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts};
use model::Code;
use policy::{
    caller::Caller,
    directory::LabelSource,
    facts::{Params, RequestView},
};

use self::{
    budget::Budget,
    facts::ClientRequest,
    failure::StepFailure,
    large::{Document, Unreadable},
    respond::INCOMPLETE_PARTS,
    run::{Composed, FailedStep, StepReport, deadline_after, run},
    send::Upstreams,
};
use super::{Flow, Rejection, RequestTarget, authorize::unreadable, decoded_size};

/// The pseudo step name that refers to the response.
const RESPOND: &str = "respond";
/// The initial capacity for the headers that every target gets.
const COMMON_HEADERS_CAPACITY: usize = 16;

/// The parts of a client's request that a composition needs in addition to its head.
pub(super) struct ComposedRequest<'a> {
    pub(super) matched: Matched<'a>,
    pub(super) target: &'a RequestTarget<'a>,
    /// The query after the policies.
    pub(super) query: Option<&'a str>,
    pub(super) client: ClientAddress,
    pub(super) caller: Option<Box<Caller<'static>>>,
}

impl Flow<'_> {
    /// Sends the requests of all steps, and returns the combined response.
    pub(super) async fn compose(
        &mut self,
        head: &Parts,
        composition: &Composition,
        request: ComposedRequest<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let ComposedRequest {
            matched,
            target,
            query,
            client,
            caller,
        } = request;
        let Matched { route, index, .. } = matched;

        let new_permit = || {
            self.services
                .body_memory
                .reserve_for(client.single(), caller.is_some())
        };
        let budget = Budget::reserve(new_permit(), composition.bytes_max)
            .ok_or_else(|| Rejection::Refusal(no_memory()))?;
        let client_body = self
            .read_client_body(composition, &budget, new_permit())
            .await?;
        let json_body = match &client_body {
            Some(body) if composition.client_body.is_json => {
                if let Some(upload) = &self.upload {
                    decoded_size::check(upload, &head.headers, composition.bytes_max)
                        .await
                        .map_err(Rejection::Refusal)?;
                }
                Some(read_json(&head.headers, body, composition.bytes_max, &budget).await?)
            }
            _ => None,
        };

        let config = &self.compiled.config;
        let view = RequestView {
            method: &head.method,
            scheme: self.connection.arrival().scheme(&head.headers).as_str(),
            host: &target.host,
            path: &target.path,
            query,
            headers: &head.headers,
            secrets: &self.hooks.secrets,
            params: Params::Pattern(&route.matches[index].path),
            address: client.exact(),
            id: Some(self.id),
            caller: caller.as_deref(),
            labels: LabelSource::Config(config, config.owner(route.name.as_str())),
            now: Timestamp::now(),
        };
        let client_request = ClientRequest {
            view,
            body: json_body,
        };

        // A step may name a credential in `send`, even if a policy has hidden it.
        let client_headers = match &caller {
            Some(caller) => caller.hidden.restore_headers(&head.headers),
            None => Cow::Borrowed(&head.headers),
        };
        let upstreams = Upstreams {
            services: self.services,
            connection: self.connection,
            compiled: self.compiled,
            composition,
            route,
            route_label: self.ending.record.summary.route_label,
            id: self.id,
            client,
            caller: caller.as_deref(),
            headers: self.headers_for_targets(head, matched, target)?,
            client_headers: &client_headers,
            secret_headers: &self.hooks.secrets.headers,
            client_body,
            budget,
            record: &self.ending.record,
            delivery: self.hooks.delivery().cloned(),
            provenance: RefCell::default(),
        };

        // A timeout of zero means no limit.
        let timeout = route.timeout().request.filter(|limit| !limit.is_zero());
        let ends_at = timeout.map(|limit| deadline_after(self.ending.began, limit));
        let composed = run(composition, &client_request, &upstreams, ends_at).await;
        let provenance = upstreams.provenance.take();
        let reservation = upstreams.budget.into_reservation();
        self.record_composition(composition, &composed);

        let response = match composed.response {
            Ok(response) => response,
            Err(failed) => respond_to_failed_step(composition, failed)?,
        };
        self.hooks.hold(reservation);

        let mut response = self.finish_route_response(route, response.map(ResponseBody::full));
        if self.hooks.is_response_shared() {
            response.extensions_mut().insert(provenance);
        }
        // Other clients must not get a response that lacks a part.
        if response.headers().contains_key(INCOMPLETE_PARTS) {
            response.extensions_mut().insert(NotShared);
        }
        Ok(response)
    }

    /// Returns the headers that every target gets.
    fn headers_for_targets(
        &self,
        head: &Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
    ) -> Result<HeaderMap, ErrorResponse> {
        let mut headers = header_map::with_capacity(COMMON_HEADERS_CAPACITY);
        // A step gets a credential only if its `send` names it.
        let describes_caller = |name: &HeaderName| {
            let is_identity = self
                .compiled
                .declarations(matched)
                .any(|policy| policy.identity_headers.contains(name));
            is_identity && !model::credential::is_credential(name.as_str())
        };
        let is_clients_credential = |name: &HeaderName| {
            self.compiled.protected_headers.is_exception(name)
                && !self.connection.is_identity_trusted
                && !self.compiled.declarations(matched).any(|policy| {
                    policy.changes_any_request_header || policy.set_headers().any(|set| set == name)
                })
        };
        for (name, value) in &head.headers {
            let is_for_all = headers::is_for_every_target(name) && !is_clients_credential(name);
            if is_for_all || describes_caller(name) {
                headers.append_line(name, value.clone());
            }
        }

        self.describe_client(&mut headers, self.hooks.overrides, target, head.version)?;
        Ok(headers)
    }

    /// Records the outcome of the steps in the metrics and the access log, and reports the response
    /// time to adaptive policies.
    fn record_composition(&mut self, composition: &Composition, composed: &Composed) {
        let Composed { response, steps } = composed;
        self.count_outcomes(composition, composed);
        if response.is_err() || self.ending.record.details.is_some() {
            let lines = composition
                .steps
                .iter()
                .zip(steps)
                .map(|(step, report)| log_line(step, report));
            self.ending.record.summary.steps = lines.collect();
        }

        // As for other routes, the time measures the targets only if the client has sent no body.
        let is_latency_sample = match response {
            Ok(_) => self.upload.is_none(),
            Err(failed) => failed.failure.code() == Code::Timeout,
        };
        if is_latency_sample {
            self.hooks.responded(Timestamp::now);
        }
    }

    /// Counts the request and its steps.
    fn count_outcomes(&self, composition: &Composition, composed: &Composed) {
        let client = &self.services.client;
        let reports = &composed.steps;
        let is_incomplete = reports
            .iter()
            .any(|report| report.outcome == Some(StepOutcome::Failed));
        let outcome = match &composed.response {
            Ok(_) if is_incomplete => RequestOutcome::Incomplete,
            Ok(_) => RequestOutcome::Complete,
            Err(_) => RequestOutcome::Failed,
        };
        composition
            .counts
            .requests
            .worker(client.number, || client.worker_count)
            .add(outcome);

        for (counts, report) in composition.counts.steps.iter().zip(reports) {
            if let Some(outcome) = report.outcome {
                counts
                    .worker(client.number, || client.worker_count)
                    .add(outcome, report.duration);
            }
        }
    }

    /// Reads the client's body, if a step needs it. If a step writes, an unused body is read too:
    /// behind an unread body, the gateway would not notice that the client has left.
    async fn read_client_body(
        &mut self,
        composition: &Composition,
        budget: &Budget,
        memory: Permit,
    ) -> Result<Option<Bytes>, Rejection> {
        let Some(upload) = &mut self.upload else {
            return Ok(None);
        };
        let is_needed = composition.client_body.is_json || composition.client_body.is_forwarded;
        if !is_needed && !composition.steps.iter().any(|step| step.writes) {
            return Ok(None);
        }

        let bytes_max = composition.bytes_max;
        if let Err(error) = upload.read(bytes_max, memory).await {
            let refusal = unreadable(error, upload.progress().exceeded());
            return Err(Rejection::Refusal(refusal));
        }
        if !is_needed {
            return Ok(None);
        }

        let Content::Whole(body) = upload.content(bytes_max) else {
            let refusal = Refusal::body_too_large(bytes_max as u64);
            return Err(Rejection::Refusal(refusal));
        };
        // This cannot fail, because the body is within the limit.
        let _ = budget.count(body.len());
        Ok(Some(body.clone()))
    }
}

fn no_memory() -> Refusal {
    Refusal::no_memory("for this request")
}

/// Parses the client's body for expressions. The content type must be JSON: browsers send other
/// types cross-site without a preflight (Fetch standard, section 3.2.1), and the gateway would turn
/// such a body into valid JSON.
async fn read_json(
    headers: &HeaderMap,
    body: &Bytes,
    bytes_max: usize,
    budget: &Budget,
) -> Result<Value, Rejection> {
    let is_json = ContentKind::from_headers(headers) == ContentKind::Json
        && reading::is_json_only(headers, body);
    if !is_json {
        return Err(Rejection::Refusal(Refusal::not_json()));
    }

    let encoding = BodyEncoding::from_headers(headers);
    let document = Document {
        body: body.clone(),
        encoding,
        ..Document::default()
    };
    let (value, decoded_bytes) = document
        .read(bytes_max)
        .await
        .map_err(|error| Rejection::Refusal(invalid_body(error, bytes_max)))?;

    // The body itself is counted already.
    budget
        .count(decoded_bytes.saturating_sub(body.len()))
        .map_err(|_| Rejection::Refusal(Refusal::body_too_large(bytes_max as u64)))?;
    budget
        .reserve_more(value.memory().saturating_sub(body.len()))
        .map_err(|_| Rejection::Refusal(no_memory()))?;
    Ok(value)
}

/// Returns the refusal for a request body that can't be parsed.
fn invalid_body(error: Unreadable, bytes_max: usize) -> Refusal {
    match error {
        Unreadable::Encoding(DecodeError::TooLarge) => Refusal::body_too_large(bytes_max as u64),
        Unreadable::Encoding(DecodeError::Invalid) | Unreadable::Text => {
            let text =
                "The body does not have the Content-Encoding or charset that its headers name.";
            Refusal::new(Code::Invalid, Reason::Invalid, text)
        }
        Unreadable::Json(error) => {
            let detail = Cow::Owned(format!("The body is not valid JSON: {error}."));
            Refusal {
                detail,
                ..Refusal::new(Code::Invalid, Reason::Invalid, "")
            }
        }
        Unreadable::Stopped => no_memory(),
    }
}

/// Returns the client's response after a required step has failed: with `pass_errors`, the response
/// of the target, and otherwise an error that names the step.
fn respond_to_failed_step(
    composition: &Composition,
    failed: FailedStep,
) -> Result<Response<Bytes>, Rejection> {
    let FailedStep {
        step,
        failure,
        response,
    } = failed;
    if let Some(response) = response {
        return Ok(pass_error(*response, failure));
    }

    let name = step.map(|step| &*composition.steps[step].name);
    tracing::debug!(
        target: DIAGNOSTIC,
        step = name.unwrap_or(RESPOND),
        reason = %failure.describe(),
        "a step of a composition has failed"
    );

    let status = failure.client_status();
    let form = Form {
        status: Some(status),
        title: (status != StatusCode::BAD_REQUEST).then_some("A part of the response is missing"),
        members: [("step".to_owned(), name.unwrap_or(RESPOND).into())]
            .into_iter()
            .collect(),
        ..Form::default()
    };
    let refusal = Refusal {
        detail: failure.detail(name).into(),
        headers: failure.headers.clone(),
        form: Some(Box::new(form)),
        ..Refusal::new(failure.code(), failure.reason(), "")
    };
    Err(Rejection::Refusal(refusal))
}

/// Returns a target's error response, with only the headers that the client needs.
fn pass_error(from_target: Response<Bytes>, failure: StepFailure) -> Response<Bytes> {
    let (head, body) = from_target.into_parts();
    let mut response = Response::new(body);
    *response.status_mut() = head.status;

    let headers = response.headers_mut();
    for name in [header::CONTENT_TYPE, header::CONTENT_ENCODING] {
        if let Some(value) = head.headers.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    for (name, value) in failure.headers {
        headers.append_line(name, value);
    }
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The entry of a step in the access log and in traces.
fn log_line(step: &PlannedStep, report: &StepReport) -> StepLine {
    StepLine {
        step: step.name.clone(),
        upstream: step.upstream.clone(),
        outcome: report.outcome.map_or("unfinished", StepOutcome::as_str),
        reason: report.failure.as_ref().map(StepFailure::logged_reason),
        status: report.status.map(|status| status.as_u16()),
        ms: report.duration.as_micros() as f64 / 1e3,
        bytes: report.bytes,
        requests: report.requests,
        retries: report.retries,
        trace: report.began.map(|began| StepTrace {
            began,
            ended: report.outcome.map(|_| began + report.duration),
            failure: report.failure.as_ref().map(StepFailure::describe),
        }),
    }
}

//! Looks for leaks in a response on its way to the client.

use std::{pin::Pin, sync::Arc};

use ::waf::{
    Progress,
    request::{Field, Request, Response as Inspected},
    rules::{self, Phase, Program},
};
use base::{budget::Permit, media_type};
use bytes::Bytes;
use gateway_core::{
    message::{buffered::Missing, changed_body, decoding::BodyEncoding},
    support::memory::Memory,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use model::{Code, Name, api::WafOutcome};
use policy::{
    ErrorResponse, Reason, ResponseBody,
    exchange::Exchange,
    hooks::{ResponseFacts, ResponseHook},
};

use super::{
    inspection::{charge, charge_transformations, collect_findings, decompression_time_max},
    turns::{self, Reading, SMALL_BYTES_MAX, Turn},
};
use crate::{firewall::Waf, log};

/// The maximum size of a body that is inspected inline on a worker thread, in bytes.
const WORKER_BYTES_MAX: usize = 8 << 10;
/// The default score threshold for responses, the same as in CRS.
const THRESHOLD: u32 = 4;

/// Inspects the response to one request.
#[derive(Debug)]
pub(super) struct InspectResponse {
    policy: Waf,
    program: Arc<Program>,
    /// The score from which the response is refused.
    threshold: u32,
    route: Name,
    method: Method,
    failure: Option<Failure>,
}

/// Why the client does not get the response.
#[derive(Debug, Clone, Copy)]
enum Failure {
    Leak,
    NoMemory,
}

/// The inspection of a response, which can move to helper threads.
struct Job {
    inspection: rules::Inspection,
    program: Arc<Program>,
    /// An empty request that holds the response.
    request: Request,
    /// Decompresses the body. `None` once the rules have the body.
    body: Option<Reading<Option<Vec<u8>>>>,
    /// True if some rules have not seen the body.
    is_partial: bool,
    memory: Arc<Memory>,
    /// The memory for inspecting the body.
    reserved: Option<Permit>,
    lacks_memory: bool,
}

impl InspectResponse {
    pub(super) fn new(policy: &Waf, program: &Arc<Program>, exchange: &Exchange<'_>) -> Self {
        Self {
            policy: policy.clone(),
            program: program.clone(),
            threshold: program.response_threshold().unwrap_or(THRESHOLD),
            route: exchange.route.clone(),
            method: exchange.method.clone(),
            failure: None,
        }
    }

    /// Records the findings, and decides about the response.
    fn finish(&mut self, job: &Job, id: &HeaderValue, now_us: u64) {
        if job.lacks_memory && !self.policy.is_shadow {
            self.failure = Some(Failure::NoMemory);
            return;
        }
        if job.is_partial || job.lacks_memory {
            self.policy.attacks.count_uninspected();
        }
        let (score, findings) = collect_findings(&job.inspection);
        let outcome = self.policy.outcome(job.inspection.is_denied());
        self.policy.attacks.count_searches(job.inspection.searches());
        if !findings.is_empty() {
            let inspection = log::Inspection {
                id: id.clone(),
                policy: self.policy.name.clone(),
                route: self.route.clone(),
                at_us: now_us,
                outcome,
                score,
                threshold: self.threshold,
            };
            self.policy.attacks.add(inspection, findings);
        }
        match outcome {
            WafOutcome::Passed => {}
            WafOutcome::WouldRefuse => self.policy.stats.would_refuse(),
            WafOutcome::Refused => {
                self.policy.stats.refuse();
                self.failure = Some(Failure::Leak);
            }
        }
    }
}

impl Job {
    fn new(
        hook: &InspectResponse,
        response: &Response<ResponseBody>,
        body: Bytes,
        memory: Arc<Memory>,
    ) -> Self {
        let (exceptions, bytes_max) = (hook.policy.exceptions.of_rules.clone(), hook.policy.bytes_max);
        let inspection = rules::Inspection::new(hook.program.clone(), exceptions, hook.threshold.into());
        // No work limit: `max` bounds the time, and a leak late in the body must still be found.
        let mut inspection = inspection.with_work_factor(usize::MAX);
        inspection.begin(Phase::ResponseHead);
        let body = BodyEncoding::from_headers(response.headers()).decompression(body, bytes_max);
        let time_max = decompression_time_max(bytes_max);
        Self {
            inspection,
            program: hook.program.clone(),
            request: Request {
                response: read_head(response.status(), response.headers()),
                ..Request::default()
            },
            body: Some(Box::pin(async move { turns::decompress(body, time_max).await.ok()? })),
            is_partial: false,
            memory,
            reserved: None,
            lacks_memory: false,
        }
    }

    /// Continues for one turn. Returns true if the inspection is complete.
    fn advance(&mut self, turn: Turn) -> bool {
        loop {
            let progress = turn.advance_rules(&mut self.inspection, &self.program, &self.request);
            if !charge_transformations(&mut self.reserved, &self.inspection, self.request.response.body.len())
            {
                self.lacks_memory = true;
                return true;
            }
            match progress {
                Progress::More => return false,
                Progress::TooMuch => {
                    self.is_partial = true;
                    return true;
                }
                Progress::Done => {}
            }
            let Some(reading) = &mut self.body else { return true };
            let Some(body) = turn.read(reading) else { return false };
            (self.body, self.is_partial) = (None, body.is_none());
            self.request.response.body = body.unwrap_or_default();
            self.reserved = charge(&self.memory, self.request.response.body.len());
            if self.reserved.is_none() {
                self.lacks_memory = true;
                return true;
            }
            self.inspection.begin(Phase::ResponseBody);
            if turn.is_over() {
                return false;
            }
        }
    }
}

/// True for text content types, which can be inspected for leaks. Event streams can't be buffered.
fn is_text(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let Some(content_type) = content_type else { return true };
    let essence = media_type::lowercase_essence(content_type);
    (essence.starts_with("text/") && essence != "text/event-stream")
        || essence == "application/json"
        || essence == "application/xml"
        || (essence.ends_with("+json") && !essence.contains("stream"))
        || essence.ends_with("+xml")
}

fn read_head(status: StatusCode, headers: &HeaderMap) -> Inspected {
    let field = |(name, value): (&header::HeaderName, &HeaderValue)| Field {
        name: name.as_str().into(),
        value: value.as_bytes().into(),
    };
    Inspected { status: status.as_u16(), headers: headers.iter().map(field).collect(), body: Vec::new() }
}

impl ResponseHook for InspectResponse {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        let has_text =
            changed_body::has_whole_body(&self.method, response.status()) && is_text(response.headers());
        has_text.then_some(self.policy.bytes_max)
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
        let body = match self.reads_body(response).map(|_| response.body().content()) {
            None => Bytes::new(),
            Some(Ok(body)) => body.clone(),
            Some(Err(Missing::NoMemory)) => {
                self.failure = (!self.policy.is_shadow).then_some(Failure::NoMemory);
                return None;
            }
            Some(Err(Missing::Larger | Missing::Broken)) => {
                self.policy.attacks.count_uninspected();
                Bytes::new()
            }
        };
        let encoding = BodyEncoding::from_headers(response.headers());
        let is_long = body.len() > WORKER_BYTES_MAX || encoding.is_long(body.len());
        let is_large = body.len() > SMALL_BYTES_MAX || encoding.is_long(0);
        let mut job = Box::new(Job::new(self, response, body, facts.memory.clone()));
        let (id, now_us) = (facts.id.clone(), (facts.now_us)());
        if !is_long && job.advance(Turn::first()) {
            self.finish(&job, &id, now_us);
            return None;
        }
        Some(Box::pin(async move {
            match turns::take_turns(job, is_large, |job, turn| job.advance(turn)).await {
                Some((job, _)) => self.finish(&job, &id, now_us),
                None => self.policy.attacks.count_uninspected(),
            }
        }))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        Some(match self.failure? {
            Failure::Leak => ErrorResponse::from_target(Reason::LeakFound),
            Failure::NoMemory => {
                let text = "The gateway has no memory left to inspect the response. Try again later.";
                ErrorResponse::refusal(Code::Unavailable, Reason::Overloaded, text, None)
            }
        })
    }

    fn respond(self: Box<Self>, _: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {}
}

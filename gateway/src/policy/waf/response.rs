//! Looks for leaks in a response on its way to the client.

use std::{pin::Pin, sync::Arc};

use ::waf::{
    request::{Field, Response as Inspected},
    rules::{self, Program, Progress},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use model::{Code, Name, api::WafOutcome};

use super::{
    Waf,
    inspection::findings_of,
    log::{self, AttackLog, Finding},
    programs::with_scratch,
};
use crate::{
    base::helper,
    message::{
        body::ResponseBody, buffered::Missing, changed_body, decoding::BodyEncoding, error::Fault,
        reason::Reason,
    },
    policy::{
        exchange::Exchange,
        figures::Figures,
        hooks::{ResponseFacts, ResponseHook},
    },
};

/// The longest body that a worker thread inspects itself, in bytes.
const WORKER_BYTES_MAX: usize = 8 << 10;
/// The score from which responses are refused if the rule set does not say it. CRS has the same.
const THRESHOLD: u32 = 4;

/// Inspects the response to one request.
#[derive(Debug)]
pub(super) struct InspectResponse {
    policy: Name,
    route: Name,
    rules: Rules,
    method: Method,
    is_shadow: bool,
    bytes_max: usize,
    figures: Arc<Figures>,
    attacks: Arc<AttackLog>,
    failure: Option<Failure>,
}

/// Why the client does not get the response.
#[derive(Debug, Clone, Copy)]
enum Failure {
    Leak,
    NoMemory,
}

#[derive(Debug, Clone)]
struct Rules {
    program: Arc<Program>,
    exceptions: Arc<[rules::Exception]>,
    threshold: u32,
}

/// The result for a response.
struct Outcome {
    is_denied: bool,
    score: u32,
    findings: Vec<Finding>,
    searches: u64,
}

impl InspectResponse {
    pub(super) fn new(policy: &Waf, program: &Arc<Program>, exchange: &Exchange<'_>) -> Self {
        let threshold = program.response_threshold().unwrap_or(THRESHOLD);
        let exceptions = policy.exceptions.of_rules.clone();
        Self {
            policy: policy.name.clone(),
            route: exchange.route.clone(),
            rules: Rules { program: program.clone(), exceptions, threshold },
            method: exchange.method.clone(),
            is_shadow: policy.is_shadow,
            bytes_max: policy.bytes_max,
            figures: policy.figures.clone(),
            attacks: exchange.attacks.clone(),
            failure: None,
        }
    }

    /// Records the findings, and decides about the response.
    fn finish(&mut self, found: Outcome, id: &HeaderValue, now_us: u64) {
        let outcome = match (found.is_denied, self.is_shadow) {
            (false, _) => WafOutcome::Passed,
            (true, true) => WafOutcome::WouldRefuse,
            (true, false) => WafOutcome::Refused,
        };
        self.attacks.count_searches(found.searches);
        if !found.findings.is_empty() {
            let inspection = log::Inspection {
                id: id.clone(),
                policy: self.policy.clone(),
                route: self.route.clone(),
                at_us: now_us,
                outcome,
                score: found.score,
                threshold: self.rules.threshold,
            };
            self.attacks.add(inspection, found.findings);
        }
        match outcome {
            WafOutcome::Passed => {}
            WafOutcome::WouldRefuse => self.figures.would_refuse(),
            WafOutcome::Refused => {
                self.figures.refuse();
                self.failure = Some(Failure::Leak);
            }
        }
    }
}

impl Rules {
    fn inspect(&self, response: &Inspected) -> Outcome {
        let mut inspection =
            rules::Inspection::new(self.program.clone(), self.exceptions.clone(), self.threshold.into())
                // `max` limits the time, and a leak must not pass because it comes late.
                .with_work_max(usize::MAX);
        with_scratch(&self.program, |scratch| {
            let mut run = |inspection: &mut rules::Inspection| {
                while inspection.advance(scratch, usize::MAX) == Progress::More {}
            };
            inspection.begin_response_head(response);
            run(&mut inspection);
            inspection.begin_response_body(response);
            run(&mut inspection);
        });
        let (score, findings) = findings_of(&inspection);
        Outcome { is_denied: inspection.is_denied(), score, findings, searches: inspection.searches() }
    }
}

/// True for texts, in which leaks can be read. Streams of events can't be held back.
fn is_text(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let Some(content_type) = content_type else { return true };
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    (essence.starts_with("text/") && essence != "text/event-stream")
        || essence == "application/json"
        || essence == "application/xml"
        || (essence.ends_with("+json") && !essence.contains("stream"))
        || essence.ends_with("+xml")
}

fn read(status: StatusCode, headers: &HeaderMap, body: Bytes) -> Inspected {
    let field = |(name, value): (&header::HeaderName, &HeaderValue)| Field {
        name: name.as_str().into(),
        value: value.as_bytes().into(),
    };
    Inspected { status: status.as_u16(), headers: headers.iter().map(field).collect(), body: body.into() }
}

impl ResponseHook for InspectResponse {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        let has_text =
            changed_body::has_whole_body(&self.method, response.status()) && is_text(response.headers());
        has_text.then_some(self.bytes_max)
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
                self.failure = (!self.is_shadow).then_some(Failure::NoMemory);
                return None;
            }
            Some(Err(Missing::Larger | Missing::Broken)) => {
                self.attacks.count_uninspected();
                Bytes::new()
            }
        };
        let encoding = BodyEncoding::from_headers(response.headers());
        let (rules, headers, bytes_max) = (self.rules.clone(), response.headers().clone(), self.bytes_max);
        let is_long = body.len() > WORKER_BYTES_MAX || encoding.is_long(body.len());
        let inspect = move || {
            let body = encoding.decompress(body, bytes_max);
            (body.is_ok(), rules.inspect(&read(status, &headers, body.unwrap_or_default())))
        };
        let (id, now_us) = (facts.id.clone(), (facts.now_us)());
        if !is_long {
            let (is_complete, found) = inspect();
            if !is_complete {
                self.attacks.count_uninspected();
            }
            self.finish(found, &id, now_us);
            return None;
        }
        Some(Box::pin(async move {
            let found = helper::run(inspect).await;
            if !found.as_ref().is_some_and(|(is_complete, _)| *is_complete) {
                self.attacks.count_uninspected();
            }
            if let Some((_, found)) = found {
                self.finish(found, &id, now_us);
            }
        }))
    }

    fn failure(&self) -> Option<Fault> {
        Some(match self.failure? {
            Failure::Leak => Fault::from_target(Reason::LeakFound),
            Failure::NoMemory => {
                let text = "The gateway has no memory left to inspect the response. Try again later.";
                Fault::refusal(Code::Unavailable, Reason::Overloaded, text, None)
            }
        })
    }

    fn respond(self: Box<Self>, _: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {}
}

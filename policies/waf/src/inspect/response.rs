//! Looks for leaks in a response on its way to the client.
//!
//! A text body is buffered up to the policy's size limit, and inspected before the client gets it.
//! The work runs in *turns* (time slices): at most one on the worker thread, and the rest on helper
//! threads. Shadow mode never refuses, so there a stream passes at once and a copy is inspected.

use std::{pin::Pin, sync::Arc};

use base::{budget::Permit, clock::Timestamp, media_type};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body::Body;
use model::{Code, Name, Revision, api::WafOutcome};
use policy::{
    BufferError, ErrorResponse, Exchange, Memory, Reason, ResponseBody, ResponseFacts,
    ResponseHook,
    message::{changed_body, decoding::BodyEncoding},
};
use waf_engine::{
    Progress,
    request::{Field, Request, Response as InspectedResponse},
    rules::{self, Phase, Program},
};

use super::{
    body::{BodyNeed, ReceivedBody},
    cost::{charge, charge_transformations, decompression_time_max},
    inspection::collect_findings,
    stream::{self, StreamCopy},
    turns::{self, Reading, SMALL_BYTES_MAX, Turn},
};
use crate::{firewall::Waf, log, reasons};

/// The maximum size of a body that is inspected inline on a worker thread, in bytes.
const WORKER_BYTES_MAX: usize = 8 << 10;
/// The default score threshold for responses, the same as in CRS.
const DEFAULT_THRESHOLD: u32 = 4;

/// Inspects the response to one request.
#[derive(Debug)]
pub(super) struct InspectResponse {
    policy: Waf,
    program: Arc<Program>,
    /// The score from which the response is refused.
    threshold: u32,
    route: Name,
    revision: Revision,
    method: Method,
    failure: Option<Failure>,
    /// True if a copy of the body is inspected, after the client has got it.
    is_deferred: bool,
}

/// Why the client does not get the response.
#[derive(Debug, Clone, Copy)]
enum Failure {
    Leak,
    NoMemory,
}

/// A copy of the head of a response.
struct ResponseHead {
    response: InspectedResponse,
    encoding: BodyEncoding,
}

/// The inspection of a response, which can move to helper threads.
struct Job {
    inspection: rules::Inspection,
    program: Arc<Program>,
    /// An empty request that holds the response.
    request: Request,
    /// Decompresses the body. `None` once the rules have the body.
    decompression: Option<Reading<Option<Bytes>>>,
    /// True if the inspection can take many milliseconds.
    is_large: bool,
    /// True if some rules have not seen all of the body.
    is_partial: bool,
    bytes_max: usize,
    memory: Arc<Memory>,
    /// The memory for inspecting the body.
    reserved: Option<Permit>,
    /// True if the inspection has stopped because the memory budget is exhausted.
    lacks_memory: bool,
}

impl InspectResponse {
    pub(super) fn new(policy: &Waf, program: &Arc<Program>, exchange: &Exchange<'_>) -> Self {
        Self {
            policy: policy.clone(),
            program: program.clone(),
            threshold: program.response_threshold().unwrap_or(DEFAULT_THRESHOLD),
            route: exchange.route.clone(),
            revision: exchange.directory.revision(),
            method: exchange.method.clone(),
            failure: None,
            is_deferred: false,
        }
    }

    /// True if the response has a body that is inspected.
    fn has_text(&self, response: &Response<ResponseBody>) -> bool {
        changed_body::has_whole_body(&self.method, response) && is_text(response.headers())
    }

    /// True if the gateway must not wait for the body.
    fn must_not_buffer(&self, response: &Response<ResponseBody>) -> bool {
        self.policy.is_shadow
            && stream::is_stream(response.body().size_hint().exact(), self.policy.bytes_max)
    }

    /// Finishes a job on helper threads.
    async fn complete(&mut self, job: Box<Job>, id: HeaderValue, now: Timestamp) {
        let is_large = job.is_large;
        match turns::take_turns(job, is_large, |job, turn| job.advance(turn)).await {
            Some((job, _)) => self.finish(&job, &id, now),
            None => self.policy.attacks.count_uninspected(),
        }
    }

    /// Records the findings, and decides about the response.
    fn finish(&mut self, job: &Job, id: &HeaderValue, now: Timestamp) {
        if job.lacks_memory && !self.policy.is_shadow {
            self.failure = Some(Failure::NoMemory);
            return;
        }
        if job.is_partial || job.lacks_memory {
            self.policy.attacks.count_uninspected();
        }

        let (score, findings) = collect_findings(&job.inspection);
        let outcome = self.policy.outcome(job.inspection.is_denied());
        self.policy
            .attacks
            .count_searches(job.inspection.searches());
        if !findings.is_empty() {
            let inspection = log::Inspection {
                id: id.clone(),
                policy: self.policy.name.clone(),
                route: self.route.clone(),
                revision: self.revision,
                at: now,
                outcome,
                score,
                threshold: self.threshold,
            };
            self.policy.attacks.add(inspection, findings);
        }

        if outcome != WafOutcome::Passed {
            self.policy.stats.refuse(self.policy.is_shadow);
        }
        if outcome == WafOutcome::Refused {
            self.failure = Some(Failure::Leak);
        }
    }
}

impl Job {
    fn new(
        hook: &InspectResponse,
        head: ResponseHead,
        body: ReceivedBody,
        memory: Arc<Memory>,
    ) -> Self {
        let ResponseHead { response, encoding } = head;
        let ReceivedBody { bytes, is_whole } = body;

        // No work limit: the size limit bounds the time, and a late leak must still be found.
        let exceptions = hook.policy.exceptions.all.clone();
        let mut inspection =
            rules::Inspection::new(hook.program.clone(), exceptions, hook.threshold.into())
                .with_work_factor(usize::MAX);
        inspection.begin(Phase::ResponseHead);

        let bytes_max = hook.policy.bytes_max;
        // `is_long(0)` tests only for compression, which can expand a small body.
        let is_large = bytes.len() > SMALL_BYTES_MAX || encoding.is_long(0);
        let decompression = encoding.decompression(bytes, bytes_max).partial(!is_whole);
        let time_max = decompression_time_max(bytes_max);
        Self {
            inspection,
            program: hook.program.clone(),
            request: Request {
                response,
                ..Request::default()
            },
            decompression: Some(Box::pin(async move {
                turns::decompress(decompression, time_max).await.ok()?
            })),
            is_large,
            bytes_max,
            is_partial: !is_whole,
            memory,
            reserved: None,
            lacks_memory: false,
        }
    }

    /// Continues for one turn. Returns true if the inspection is complete.
    fn advance(&mut self, turn: Turn) -> bool {
        // The first iteration finishes the rules for the head, and the second those for the body.
        loop {
            let progress = turn.advance_rules(&mut self.inspection, &self.program, &self.request);
            let body_bytes = self.request.response.body.len();
            let has_memory =
                charge_transformations(&mut self.reserved, &self.inspection, body_bytes);
            if !has_memory {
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

            let Some(reading) = &mut self.decompression else {
                return true;
            };
            let Some(body) = turn.read(reading) else {
                return false;
            };
            self.decompression = None;
            self.begin_body(body);
            if self.lacks_memory {
                return true;
            }
            if turn.is_over() {
                return false;
            }
        }
    }

    /// Begins the rules for the body, which is `None` if it could not be decompressed.
    fn begin_body(&mut self, body: Option<Bytes>) {
        self.is_partial |= body.as_ref().is_none_or(|body| body.len() > self.bytes_max);
        self.request.response.body = body.unwrap_or_default().into();

        self.reserved = charge(&self.memory, self.request.response.body.len());
        if self.reserved.is_none() {
            self.lacks_memory = true;
            return;
        }
        self.inspection.begin(Phase::ResponseBody);
    }
}

/// Removes `Accept-Charset`, and an `Accept-Encoding` that lists an unsupported coding. Otherwise a
/// client could hide a leak by requesting an encoding that the rules can't read.
pub(super) fn ask_for_readable_text(request_headers: &mut HeaderMap) {
    const SUPPORTED_CODINGS: [&[u8]; 5] = [b"gzip", b"deflate", b"br", b"zstd", b"identity"];
    let lines = request_headers.get_all(header::ACCEPT_ENCODING).iter();
    let mut codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    if codings.any(|coding| !SUPPORTED_CODINGS.contains(&media_type::essence(coding))) {
        request_headers.remove(header::ACCEPT_ENCODING);
    }
    request_headers.remove(header::ACCEPT_CHARSET);
}

/// True for text content types, which can be inspected for leaks. Event streams can't be buffered.
fn is_text(headers: &HeaderMap) -> bool {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let Some(content_type) = content_type else {
        // A response without a readable type may be text.
        return true;
    };

    let essence = media_type::lowercase_essence(content_type);
    let is_plain = essence.starts_with("text/") && essence != "text/event-stream";
    let is_json = essence == "application/json"
        || (essence.ends_with("+json") && !essence.contains("stream"));
    let is_xml = essence == "application/xml" || essence.ends_with("+xml");
    is_plain || is_json || is_xml
}

fn copy_head(response: &Response<ResponseBody>) -> ResponseHead {
    let headers = response.headers();
    let fields = headers.iter().map(|(name, value)| Field {
        name: name.as_str().into(),
        value: value.as_bytes().into(),
    });
    ResponseHead {
        response: InspectedResponse {
            status: response.status().as_u16(),
            headers: fields.collect(),
            body: Vec::new(),
        },
        encoding: BodyEncoding::from_headers(headers),
    }
}

impl ResponseHook for InspectResponse {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        (self.has_text(response) && !self.must_not_buffer(response))
            .then_some(self.policy.bytes_max)
    }

    fn needs_whole_body(&self, partial: Option<&HeaderMap>) -> bool {
        !self.policy.is_shadow && partial.is_none_or(is_text)
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        let status = response.status();
        // The gateway's own error responses and protocol upgrades are not inspected.
        if facts.problem.is_some() || status == StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }

        let has_text = self.has_text(response);
        self.is_deferred = has_text && self.must_not_buffer(response);
        if self.is_deferred {
            return None;
        }

        let content = has_text.then(|| response.body().content());
        let body = match content {
            // Without a text body, only the head is inspected.
            None => ReceivedBody::whole(Bytes::new()),
            Some(Ok(bytes)) => ReceivedBody::whole(bytes.clone()),
            Some(Err(BufferError::NoMemory)) => {
                self.failure = (!self.policy.is_shadow).then_some(Failure::NoMemory);
                return None;
            }
            // Inspect the part that was buffered.
            Some(Err(BufferError::TooLarge | BufferError::Broken)) => ReceivedBody {
                bytes: response.body().beginning().cloned().unwrap_or_default(),
                is_whole: false,
            },
        };

        let head = copy_head(response);
        let len = body.bytes.len();
        let is_long = len > WORKER_BYTES_MAX || head.encoding.is_long(len);
        let mut job = Box::new(Job::new(self, head, body, facts.memory.clone()));
        let id = facts.id.clone();
        let now = (facts.now)();

        // A short response usually needs only one turn, which runs inline.
        let is_complete = !is_long && job.advance(Turn::first());
        if is_complete {
            self.finish(&job, &id, now);
            return None;
        }
        Some(Box::pin(self.complete(job, id, now)))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        Some(match self.failure? {
            Failure::Leak => ErrorResponse::from_target(reasons::LEAK_FOUND),
            Failure::NoMemory => {
                let text =
                    "The gateway has no memory left to inspect the response. Try again later.";
                ErrorResponse::refusal(Code::Unavailable, Reason::Overloaded, text, None)
            }
        })
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        if !self.is_deferred {
            return;
        }

        let head = copy_head(response);
        let memory = facts.memory.clone();
        let attacks = self.policy.attacks.clone();
        let id = facts.id.clone();
        let now = (facts.now)();
        let need = BodyNeed {
            is_guessed: false,
            bytes_max: self.policy.bytes_max,
        };
        let reserved = facts.memory.reserve(None);

        let copy = StreamCopy::new(need, reserved, move |body| async move {
            let job = Box::new(Job::new(&self, head, body, memory));
            self.complete(job, id, now).await;
        });
        match copy {
            Some(copy) => copy.attach(response.body_mut()),
            None => attacks.count_uninspected(),
        }
    }
}

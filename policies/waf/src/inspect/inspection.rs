//! The inspection of one request, in parts that can run on a helper thread.
//!
//! Each [`Part`] is first parsed, and then checked by the rules. Both stages run in *turns*: time
//! slices after which other work can run.

use std::{sync::Arc, time::Duration};

use base::budget::Permit;
use http::HeaderMap;
use model::api::ReportedFinding;
use policy::{Memory, message::decoding::BodyEncoding};
use waf_engine::{
    Detection, Progress, Unclear,
    request::Request,
    rules::{self, Phase, Program},
};

use super::{
    aws_chunked,
    body::{
        BodyNeed, ParsedBody, RawBody, ReceivedBody, Unreadable, check_compression, is_aws_chunked,
    },
    cost::{charge_transformations, time_factor},
    turns::{self, Reading, SMALL_BYTES_MAX, Turn},
};
use crate::firewall::{Engine, Waf};

/// The maximum size of a head that is inspected inline on a worker thread, in bytes.
const WORKER_HEAD_BYTES_MAX: usize = 4 << 10;
/// The maximum size of a body that is inspected inline on a worker thread, in bytes.
const WORKER_BODY_BYTES_MAX: usize = 2 << 10;
/// The time limit for collecting more findings once a request is certain to be refused.
const EXTRA_FINDINGS_TIME_MAX: Duration = Duration::from_millis(20);
/// The tag of the CRS rules that only add up the scores of other rules.
const SUM_TAG: &str = "anomaly-evaluation";

/// Why a request can't be inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It is ambiguous: applications may parse it in different ways.
    Unclear(Unclear),
    /// The body has more than this number of bytes.
    TooLarge(usize),
    /// The memory for bodies is used up.
    NoMemory,
    /// An internal error: the job on the helper thread was lost.
    Failed,
}

/// The result of reading a part of a request.
enum ReadResult {
    Head,
    Body(Result<ParsedBody, Unreadable>),
}

/// A part of a request.
pub(super) enum Part {
    Head,
    /// The rest of a request whose body is not inspected.
    Rest,
    Body(RawBody),
}

/// A request, and the findings so far.
pub(super) struct Inspection {
    pub request: Request,
    /// Reads the head or the body. This future owns the request, so `request` is empty meanwhile.
    reading: Option<Reading<(Request, ReadResult)>>,
    /// The memory for the values of the body.
    reserved: Option<Permit>,
    engine: EngineState,
    /// True once the last part has begun.
    is_last_part: bool,
    /// The gateway's own findings, for requests that can't be inspected.
    obstacle_findings: Vec<ReportedFinding>,
    pub obstacle: Option<Obstacle>,
    /// True if the body was not inspected to its end, and the request may pass nevertheless.
    pub is_partial: bool,
}

/// The state of the [`Engine`] for one request.
#[derive(Debug)]
enum EngineState {
    BuiltIn(Box<Detection>),
    Rules(Box<rules::Inspection>, Arc<Program>),
}

/// The inspection of one part, while it takes turns on helper threads.
struct PartJob {
    inspection: Inspection,
    policy: Arc<Waf>,
    /// `None` once the part has begun.
    part: Option<Part>,
    /// True once the rules have finished, so that only freeing the values remains.
    is_inspected: bool,
}

impl PartJob {
    /// Continues for one turn. Returns true if the job is complete.
    fn advance(&mut self, turn: Turn) -> bool {
        if let Some(part) = self.part.take() {
            self.inspection.begin(&self.policy, part);
        }
        if !self.is_inspected {
            let is_complete = self.inspection.advance(&self.policy, turn);
            if !is_complete && !self.may_stop_early(turn) {
                return false;
            }
            self.is_inspected = true;
        }

        if self.inspection.is_last_part {
            // Freeing the values takes time too, so it may need a turn of its own.
            if turn.is_over() {
                return false;
            }
            self.inspection.release();
        }
        true
    }

    /// True if the request is certain to be refused, and further findings are not worth the time.
    fn may_stop_early(&self, turn: Turn) -> bool {
        turn.earlier_time > EXTRA_FINDINGS_TIME_MAX
            && !self.policy.is_shadow
            && self.inspection.is_denied(&self.policy)
    }
}

impl Part {
    /// True if this part is too large to start on a worker thread.
    pub(super) fn needs_helper_thread(&self, request: &Request) -> bool {
        let header_bytes: usize = request
            .headers
            .iter()
            .map(|header| header.name.len() + header.value.len())
            .sum();
        if request.target.len() + header_bytes > WORKER_HEAD_BYTES_MAX {
            return true;
        }

        let Self::Body(body) = self else {
            return false;
        };
        body.bytes.len() > WORKER_BODY_BYTES_MAX || body.encoding.is_long(body.bytes.len())
    }

    /// True if the inspection of this part can take many milliseconds.
    fn is_large(&self) -> bool {
        let Self::Body(body) = self else {
            return false;
        };
        // With a length of 0, this tests only for compression, which can expand a small body.
        body.bytes.len() > SMALL_BYTES_MAX || body.encoding.is_long(0)
    }
}

impl Inspection {
    pub(super) fn new(policy: &Waf, request: Request) -> Self {
        let work_factor = time_factor(policy.bytes_max);
        let engine = match &policy.engine {
            Engine::BuiltIn => EngineState::BuiltIn(Box::new(Detection::new(work_factor))),
            Engine::Rules(program) => {
                let exceptions = policy.exceptions.all.clone();
                let inspection =
                    rules::Inspection::new(program.clone(), exceptions, policy.threshold.into())
                        .with_work_factor(work_factor);
                EngineState::Rules(Box::new(inspection), program.clone())
            }
        };
        Self {
            request,
            reading: None,
            reserved: None,
            engine,
            is_last_part: false,
            obstacle_findings: Vec::new(),
            obstacle: None,
            is_partial: false,
        }
    }

    /// Inspects a whole part on this thread, without yielding.
    pub(super) fn run_inline(&mut self, policy: &Waf, part: Part) {
        self.begin(policy, part);
        while !self.advance(policy, Turn::first()) {}
    }

    /// Finishes a part on helper threads, and returns the elapsed time. `part` is `None` if the
    /// part has already started. Returns `None` if a helper thread fails.
    pub(super) async fn complete(
        self,
        policy: Arc<Waf>,
        part: Option<Part>,
    ) -> Option<(Self, Duration)> {
        let is_large = part.as_ref().is_some_and(Part::is_large);
        let job = PartJob {
            inspection: self,
            policy,
            part,
            is_inspected: false,
        };
        let (job, elapsed) = turns::take_turns(job, is_large, PartJob::advance).await?;
        Some((job.inspection, elapsed))
    }

    /// Frees the values, which can take too long for a worker thread.
    fn release(&mut self) {
        self.request = Request::default();
        if let EngineState::Rules(rules, _) = &mut self.engine {
            rules.release();
        }
        self.reserved = None;
    }

    /// Returns the part to inspect after the head. `body` has at least as many bytes as
    /// [`BodyNeed`] asks for, unless it has ended.
    pub(super) fn body_part(
        &mut self,
        policy: &Waf,
        headers: &HeaderMap,
        body: ReceivedBody,
        memory: Arc<Memory>,
    ) -> Part {
        let ReceivedBody {
            mut bytes,
            is_whole,
        } = body;
        let need = BodyNeed::new(policy, &self.request, headers);
        if !need.includes(&bytes) {
            return Part::Rest;
        }

        let is_too_large = bytes.len() > need.bytes_max;
        // The body was aborted. For a body that is too large, `record_too_large` decides.
        self.is_partial |= !is_whole && !is_too_large;
        // Files have no size limit, and only the decoded body shows whether it is a file.
        let may_be_file = !self.request.declares_syntax();
        if is_too_large && !may_be_file {
            self.record_too_large(policy, need.bytes_max);
            if !policy.passes_larger {
                return Part::Rest;
            }
        }
        bytes.truncate(need.bytes_max);

        let is_aws_chunked = is_aws_chunked(&self.request, headers);
        let object_headers = is_aws_chunked.then(|| aws_chunked::object_headers(headers));
        let headers = object_headers.as_ref().unwrap_or(headers);

        // A guessed body is inspected unchanged. It can only have an encoding that frameworks don't
        // decode, such as the `snappy` of Prometheus.
        let mut encoding = BodyEncoding::default();
        if !need.is_guessed {
            if let Some(unclear) = check_compression(headers, &bytes, &self.request) {
                self.record_unclear_body(policy, unclear);
                // If an exception covers this, there is no obstacle and the content is still
                // inspected.
                if self.obstacle.is_some() {
                    return Part::Rest;
                }
            }
            encoding = BodyEncoding::from_headers(headers);
        }

        Part::Body(RawBody {
            is_aws_chunked,
            encoding,
            bytes,
            is_truncated: is_too_large || !is_whole,
            may_be_too_large: is_too_large && may_be_file,
            memory,
        })
    }

    /// Starts inspecting a part of the request.
    pub(super) fn begin(&mut self, policy: &Waf, part: Part) {
        self.is_last_part = !matches!(part, Part::Head);
        let mut request = std::mem::take(&mut self.request);
        match part {
            Part::Head => {
                request.is_tolerant = policy.exceptions.tolerates_heads;
                self.reading = Some(Box::pin(async move {
                    request.read_head().await;
                    (request, ReadResult::Head)
                }));
            }
            Part::Rest => {
                self.request = request;
                self.begin_rules_without_body();
            }
            Part::Body(body) => {
                let reading = body.read(policy, request);
                self.reading = Some(Box::pin(async move {
                    let (request, result) = reading.await;
                    (request, ReadResult::Body(result))
                }));
            }
        }
    }

    /// Begins the rules for the part that was read.
    fn begin_rules(&mut self, policy: &Waf, result: ReadResult) {
        match result {
            ReadResult::Head => self.begin_head_rules(policy),
            ReadResult::Body(Ok(body)) => self.begin_body_rules(policy, body),
            ReadResult::Body(Err(reason)) => {
                self.record_unreadable(policy, reason);
                self.begin_rules_without_body();
            }
        }
    }

    fn begin_head_rules(&mut self, policy: &Waf) {
        if let Some(excess) = self.request.excess {
            let finding = waf_engine::unclear_head(excess, &policy.exceptions.all);
            self.record_ambiguity(excess, finding);
        }
        match &mut self.engine {
            EngineState::BuiltIn(detection) => detection.begin_head(&self.request),
            EngineState::Rules(rules, _) => rules.begin(Phase::Head),
        }
    }

    fn begin_body_rules(&mut self, policy: &Waf, body: ParsedBody) {
        self.reserved = Some(body.reserved);
        if let Some(unclear) = body.unclear {
            self.record_unclear_body(policy, unclear);
        }
        if body.is_too_large {
            self.record_too_large(policy, policy.bytes_max);
        }

        match &mut self.engine {
            EngineState::BuiltIn(detection) => detection.begin_body(),
            EngineState::Rules(rules, _) => rules.begin(Phase::Body),
        }
    }

    /// A rule set runs its second phase even without a body, since these rules also read the head.
    fn begin_rules_without_body(&mut self) {
        if let EngineState::Rules(rules, _) = &mut self.engine {
            rules.begin(Phase::Body);
        }
    }

    /// Runs the inspection for one turn. Returns true if the part is complete.
    pub(super) fn advance(&mut self, policy: &Waf, turn: Turn) -> bool {
        if let Some(reading) = &mut self.reading {
            let Some((request, result)) = turn.read(reading) else {
                return false;
            };
            self.request = request;
            self.reading = None;
            self.begin_rules(policy, result);
            if turn.is_over() {
                return false;
            }
        }

        let progress = match &mut self.engine {
            EngineState::BuiltIn(detection) => {
                turn.advance(|work| detection.advance(&self.request, &policy.exceptions.all, work))
            }
            EngineState::Rules(rules, program) => {
                let progress = turn.advance_rules(rules, program, &self.request);
                let body_bytes = self.request.body.raw.len();
                let has_memory = charge_transformations(&mut self.reserved, rules, body_bytes);
                if !has_memory {
                    self.obstacle = Some(Obstacle::NoMemory);
                    return true;
                }
                progress
            }
        };
        // Exceeding the work limit matters only if the request would otherwise pass.
        if progress == Progress::TooMuch && !self.is_denied(policy) {
            self.record_too_slow();
        }
        progress != Progress::More
    }

    fn record_unreadable(&mut self, policy: &Waf, reason: Unreadable) {
        match reason {
            Unreadable::NoMemory => self.obstacle = Some(Obstacle::NoMemory),
            Unreadable::Encoding => {
                let text = "its Content-Encoding is wrong or not supported";
                self.record_unclear_body(policy, Unclear::Unsupported(text));
            }
            Unreadable::TooLarge => self.record_too_large(policy, policy.bytes_max),
            Unreadable::TooSlow => self.record_too_slow(),
        }
    }

    /// Records that the body is ambiguous.
    pub(super) fn record_unclear_body(&mut self, policy: &Waf, unclear: Unclear) {
        let finding = waf_engine::unclear_body(unclear, &policy.exceptions.all);
        self.record_ambiguity(unclear, finding);
    }

    /// Records an ambiguity. `finding` is `None` if an exception covers it.
    fn record_ambiguity(&mut self, unclear: Unclear, finding: Option<rules::Finding>) {
        match finding {
            // The same ambiguity is reported only once.
            Some(_) if self.obstacle == Some(Obstacle::Unclear(unclear)) => {}
            Some(finding) => {
                self.obstacle = Some(Obstacle::Unclear(unclear));
                self.obstacle_findings.push(to_reported(&finding));
            }
            None => self.is_partial = true,
        }
    }

    /// Records that the request exceeds the work limit. No exception applies, because attackers
    /// could then hide attacks behind slow values.
    fn record_too_slow(&mut self) {
        let obstacle = Obstacle::Unclear(Unclear::Malformed("inspecting it would take too long"));
        if self.obstacle == Some(obstacle) {
            return;
        }

        self.obstacle = Some(obstacle);
        let message = "Inspecting the request would take too long";
        let finding = limit_finding("DURATION", String::new(), message);
        self.obstacle_findings.push(finding);
    }

    /// Records that the body has more than `bytes_max` bytes.
    fn record_too_large(&mut self, policy: &Waf, bytes_max: usize) {
        if policy.passes_larger {
            self.is_partial = true;
            return;
        }

        self.obstacle = Some(Obstacle::TooLarge(bytes_max));
        let size = format!("more than {bytes_max} bytes");
        let message = "The body is too large to be inspected";
        let limit_includes_files = bytes_max > policy.bytes_max;
        let target = if limit_includes_files {
            "FILES_COMBINED_SIZE"
        } else {
            "REQUEST_BODY_LENGTH"
        };
        self.obstacle_findings
            .push(limit_finding(target, size, message));
    }

    /// True if the findings so far are enough to refuse the request.
    pub(super) fn is_denied(&self, policy: &Waf) -> bool {
        match &self.engine {
            EngineState::BuiltIn(detection) => {
                self.obstacle_score() + total_score(detection) >= policy.threshold
            }
            EngineState::Rules(rules, _) => rules.is_denied(),
        }
    }

    fn obstacle_score(&self) -> u32 {
        self.obstacle_findings
            .iter()
            .map(|finding| finding.score)
            .sum()
    }

    /// Returns the number of regex searches.
    pub(super) fn searches(&self) -> u64 {
        if let EngineState::Rules(rules, _) = &self.engine {
            rules.searches()
        } else {
            0
        }
    }

    /// Returns the score and the findings.
    pub(super) fn findings(&self) -> (u32, Vec<ReportedFinding>) {
        let (score, mut findings) = match &self.engine {
            EngineState::BuiltIn(detection) => (
                total_score(detection),
                detection.findings().iter().map(to_reported).collect(),
            ),
            EngineState::Rules(rules, _) => collect_findings(rules),
        };
        let score = score.saturating_add(self.obstacle_score());
        findings.extend_from_slice(&self.obstacle_findings);
        (score, findings)
    }
}

fn total_score(detection: &Detection) -> u32 {
    detection
        .findings()
        .iter()
        .map(|finding| clamp_score(finding.score))
        .sum()
}

/// Returns the score of an inspection by a rule set, and the findings that have led to it.
pub(super) fn collect_findings(inspection: &rules::Inspection) -> (u32, Vec<ReportedFinding>) {
    let is_sum = |finding: &rules::Finding| finding.tags.iter().any(|tag| tag == SUM_TAG);
    let findings = inspection
        .findings()
        .iter()
        .filter(|finding| !is_sum(finding))
        .map(to_reported)
        .collect();
    (clamp_score(inspection.score()), findings)
}

fn clamp_score(score: i64) -> u32 {
    u32::try_from(score.max(0)).unwrap_or(u32::MAX)
}

/// Returns the finding for a request that exceeds a limit of the inspection.
fn limit_finding(target: &str, value: String, message: &str) -> ReportedFinding {
    ReportedFinding {
        rule: waf_engine::TOO_LARGE_RULE,
        target: target.to_owned(),
        value,
        matched: String::new(),
        score: waf_engine::CRITICAL,
        message: message.to_owned(),
        has_macros: false,
    }
}

/// Converts a finding for the log.
pub(super) fn to_reported(finding: &rules::Finding) -> ReportedFinding {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    ReportedFinding {
        rule: finding.rule,
        target: finding.target.clone(),
        value: text(&finding.value),
        matched: text(&finding.matched),
        score: clamp_score(finding.score),
        message: finding.message.clone(),
        has_macros: finding.has_macros,
    }
}

//! The inspection of one request, in parts that can run on a helper thread.

use std::{sync::Arc, time::Duration};

use base::budget::Permit;
use bytes::Bytes;
use http::HeaderMap;
use model::api::ReportedFinding;
use policy::{Memory, message::decoding::BodyEncoding};
use waf_engine::{
    Detection, Progress, Unclear,
    request::Request,
    rules::{self, Phase, Program},
};

use super::{
    body::{BodyNeed, ParsedBody, RawBody, Unreadable, check_compression},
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
    /// The inspection has failed.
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
    search: Search,
    /// True once the last part has begun.
    is_last_part: bool,
    /// The gateway's own findings, for requests that can't be inspected.
    findings: Vec<ReportedFinding>,
    pub obstacle: Option<Obstacle>,
    /// True if the body was not inspected to its end, and the request may pass nevertheless.
    pub is_partial: bool,
}

/// The state of the [`Engine`] for one request.
#[derive(Debug)]
enum Search {
    BuiltIn(Box<Detection>),
    Rules(Box<rules::Inspection>, Arc<Program>),
}

impl Part {
    /// True if this part is too large to start on a worker thread.
    pub(super) fn is_long(&self, request: &Request) -> bool {
        let headers = request
            .headers
            .iter()
            .map(|header| header.name.len() + header.value.len());
        request.target.len() + headers.sum::<usize>() > WORKER_HEAD_BYTES_MAX
            || matches!(self, Self::Body(RawBody { encoding, bytes, .. })
                if bytes.len() > WORKER_BODY_BYTES_MAX || encoding.is_long(bytes.len()))
    }

    /// True if the inspection of this part can take many milliseconds.
    fn is_large(&self) -> bool {
        matches!(self, Self::Body(RawBody { encoding, bytes, .. })
            if bytes.len() > SMALL_BYTES_MAX || encoding.is_long(0))
    }
}

impl Inspection {
    pub(super) fn new(policy: &Waf, request: Request) -> Self {
        let factor = time_factor(policy.bytes_max);
        let search = match &policy.engine {
            Engine::BuiltIn => Search::BuiltIn(Box::new(Detection::new(factor))),
            Engine::Rules(program) => {
                let exceptions = policy.exceptions.all.clone();
                let inspection =
                    rules::Inspection::new(program.clone(), exceptions, policy.threshold.into());
                Search::Rules(
                    Box::new(inspection.with_work_factor(factor)),
                    program.clone(),
                )
            }
        };
        Self {
            request,
            reading: None,
            reserved: None,
            search,
            is_last_part: false,
            findings: Vec::new(),
            obstacle: None,
            is_partial: false,
        }
    }

    /// Finishes a part on helper threads, and returns the elapsed time. `part` is `None` if the
    /// part has already started. Returns `None` if a helper thread fails.
    pub(super) async fn complete(
        self,
        policy: Arc<Waf>,
        part: Option<Part>,
    ) -> Option<(Self, Duration)> {
        let is_large = part.as_ref().is_some_and(Part::is_large);
        let turns = turns::take_turns((self, policy, part, false), is_large, |state, turn| {
            let (inspection, policy, part, is_complete) = state;
            if !*is_complete {
                if let Some(part) = part.take() {
                    inspection.begin(policy, part);
                }
                *is_complete = inspection.advance(policy, turn)
                    || (turn.earlier_time > EXTRA_FINDINGS_TIME_MAX
                        && !policy.is_shadow
                        && inspection.is_denied(policy));
            }

            if *is_complete && inspection.is_last_part {
                if turn.is_over() {
                    return false;
                }
                inspection.release();
            }
            *is_complete
        });
        turns
            .await
            .map(|((inspection, ..), took)| (inspection, took))
    }

    /// Frees the values, which can take too long for a worker thread.
    fn release(&mut self) {
        self.request = Request::default();
        if let Search::Rules(rules, _) = &mut self.search {
            rules.release();
        }
        self.reserved = None;
    }

    /// Returns the part to inspect after the head. `bytes` is the body, or as much of it as
    /// [`BodyNeed`] asks for.
    pub(super) fn body_part(
        &mut self,
        policy: &Waf,
        headers: &HeaderMap,
        (mut bytes, is_whole): (Bytes, bool),
        memory: Arc<Memory>,
    ) -> Part {
        let need = BodyNeed::new(policy, &self.request, headers);
        if !need.includes(&bytes) {
            return Part::Rest;
        }

        let is_too_large = bytes.len() > need.bytes_max;
        self.is_partial |= !is_whole && !is_too_large;
        if is_too_large {
            self.record_too_large(policy, need.bytes_max);
            if !policy.passes_larger {
                return Part::Rest;
            }
            bytes.truncate(need.bytes_max);
        }

        // Frameworks don't decode other encodings, such as the `snappy` of Prometheus.
        let mut encoding = BodyEncoding::default();
        if !need.is_guessed {
            if let Some(unclear) = check_compression(headers, &bytes, &self.request) {
                self.fail(policy, unclear);
                // If an exception covers this, there is no obstacle and the content is still
                // inspected.
                if self.obstacle.is_some() {
                    return Part::Rest;
                }
            }
            encoding = BodyEncoding::from_headers(headers);
        }

        Part::Body(RawBody {
            encoding,
            bytes,
            is_truncated: is_too_large || !is_whole,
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
                self.begin_body_rules(false);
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
        let ReadResult::Body(result) = result else {
            return self.begin_head_rules(policy);
        };
        let has_body = result.is_ok();
        match result {
            Ok(ParsedBody {
                reserved,
                unclear,
                is_too_large,
            }) => {
                self.reserved = Some(reserved);
                if let Some(unclear) = unclear {
                    self.fail(policy, unclear);
                }
                if is_too_large {
                    self.record_too_large(policy, policy.bytes_max);
                }
            }
            Err(Unreadable::NoMemory) => self.obstacle = Some(Obstacle::NoMemory),
            Err(Unreadable::Encoding) => {
                self.fail(
                    policy,
                    Unclear::Unsupported("its Content-Encoding is wrong or not supported"),
                );
            }
            Err(Unreadable::TooLarge) => self.record_too_large(policy, policy.bytes_max),
            Err(Unreadable::TooSlow) => self.record_too_slow(),
        }
        self.begin_body_rules(has_body);
    }

    fn begin_head_rules(&mut self, policy: &Waf) {
        if let Some(excess) = self.request.excess {
            self.record_ambiguity(
                excess,
                waf_engine::unclear_head(excess, &policy.exceptions.all),
            );
        }
        match &mut self.search {
            Search::BuiltIn(detection) => detection.begin_head(&self.request),
            Search::Rules(rules, _) => rules.begin(Phase::Head),
        }
    }

    fn begin_body_rules(&mut self, has_body: bool) {
        match &mut self.search {
            Search::BuiltIn(detection) if has_body => detection.begin_body(),
            Search::BuiltIn(_) => {}
            Search::Rules(rules, _) => rules.begin(Phase::Body),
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

        let progress = match &mut self.search {
            Search::BuiltIn(detection) => {
                turn.advance(|work| detection.advance(&self.request, &policy.exceptions.all, work))
            }
            Search::Rules(rules, program) => {
                let progress = turn.advance_rules(rules, program, &self.request);
                if !charge_transformations(&mut self.reserved, rules, self.request.body.raw.len()) {
                    self.obstacle = Some(Obstacle::NoMemory);
                    return true;
                }
                progress
            }
        };
        if progress == Progress::TooMuch && !self.is_denied(policy) {
            self.record_too_slow();
        }
        progress != Progress::More
    }

    /// Records that the body is ambiguous.
    pub(super) fn fail(&mut self, policy: &Waf, unclear: Unclear) {
        self.record_ambiguity(
            unclear,
            waf_engine::unclear_body(unclear, &policy.exceptions.all),
        );
    }

    /// Records an ambiguity. `finding` is `None` if an exception covers it.
    fn record_ambiguity(&mut self, unclear: Unclear, finding: Option<rules::Finding>) {
        match finding {
            Some(_) if self.obstacle == Some(Obstacle::Unclear(unclear)) => {}
            Some(finding) => {
                self.obstacle = Some(Obstacle::Unclear(unclear));
                self.findings.push(to_reported(&finding));
            }
            None => self.is_partial = true,
        }
    }

    /// Records that the request exceeds the work limit. No exception applies, because attackers
    /// could then hide attacks behind slow values.
    fn record_too_slow(&mut self) {
        let obstacle = Obstacle::Unclear(Unclear::Malformed("inspecting it would take too long"));
        if self.obstacle.replace(obstacle) != Some(obstacle) {
            let message = "Inspecting the request would take too long";
            self.findings
                .push(limit_finding("DURATION", String::new(), message));
        }
    }

    /// Records that the body has more than `bytes_max` bytes.
    fn record_too_large(&mut self, policy: &Waf, bytes_max: usize) {
        if policy.passes_larger {
            self.is_partial = true;
        } else {
            self.obstacle = Some(Obstacle::TooLarge(bytes_max));
            let size = format!("more than {bytes_max} bytes");
            let message = "The body is too large to be inspected";
            let target = if bytes_max > policy.bytes_max {
                "FILES_COMBINED_SIZE"
            } else {
                "REQUEST_BODY_LENGTH"
            };
            self.findings.push(limit_finding(target, size, message));
        }
    }

    /// True if the findings so far are enough to refuse the request.
    pub(super) fn is_denied(&self, policy: &Waf) -> bool {
        match &self.search {
            Search::BuiltIn(detection) => {
                self.own_score() + total_score(detection) >= policy.threshold
            }
            Search::Rules(rules, _) => rules.is_denied(),
        }
    }

    fn own_score(&self) -> u32 {
        self.findings.iter().map(|finding| finding.score).sum()
    }

    /// Returns the number of regex searches.
    pub(super) fn searches(&self) -> u64 {
        if let Search::Rules(rules, _) = &self.search {
            rules.searches()
        } else {
            0
        }
    }

    /// Returns the score and the findings.
    pub(super) fn findings(&self) -> (u32, Vec<ReportedFinding>) {
        let (score, mut findings) = match &self.search {
            Search::BuiltIn(detection) => (
                total_score(detection),
                detection.findings().iter().map(to_reported).collect(),
            ),
            Search::Rules(rules, _) => collect_findings(rules),
        };
        let score = score.saturating_add(self.own_score());
        findings.extend_from_slice(&self.findings);
        (score, findings)
    }
}

fn total_score(detection: &Detection) -> u32 {
    detection
        .findings()
        .iter()
        .map(|finding| points(finding.score))
        .sum()
}

/// Returns the score of an inspection by a rule set, and the findings that have led to it.
pub(super) fn collect_findings(inspection: &rules::Inspection) -> (u32, Vec<ReportedFinding>) {
    let is_sum = |finding: &rules::Finding| finding.tags.iter().any(|tag| tag == SUM_TAG);
    let findings = inspection
        .findings()
        .iter()
        .filter(|finding| !is_sum(finding));
    (
        points(inspection.score()),
        findings.map(to_reported).collect(),
    )
}

fn points(score: i64) -> u32 {
    u32::try_from(score.max(0)).unwrap_or(u32::MAX)
}

/// Returns the finding for a request that exceeds a limit of the inspection.
fn limit_finding(target: &str, value: String, message: &str) -> ReportedFinding {
    let rule = waf_engine::TOO_LARGE_RULE;
    let score = waf_engine::CRITICAL;
    let target = target.to_owned();
    let message = message.to_owned();
    ReportedFinding {
        rule,
        target,
        value,
        matched: String::new(),
        score,
        message,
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
        score: points(finding.score),
        message: finding.message.clone(),
        has_macros: finding.has_macros,
    }
}

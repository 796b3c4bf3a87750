//! The inspection of one request, in parts that can run on a helper thread.

use std::{sync::Arc, time::Duration};

use ::waf::{
    Detection, Progress, Unclear,
    request::Request,
    rules::{self, Program},
};
use bytes::Bytes;

use super::{
    Waf,
    log::Finding,
    turns::{self, SMALL_BYTES_MAX},
};
use crate::message::decoding::{BodyEncoding, DecodeError};

/// The longest head that a worker thread inspects itself, in bytes.
const WORKER_HEAD_BYTES_MAX: usize = 4 << 10;
/// The longest body that a worker thread inspects itself, in bytes.
const WORKER_BODY_BYTES_MAX: usize = 2 << 10;
/// The time after which a request that is certain to be refused is not searched for further
/// findings.
const EXPLAINING_MAX: Duration = Duration::from_millis(20);
/// The size of a body for which the usual limit of work is enough, in bytes.
const USUAL_BYTES_MAX: usize = 256 << 10;
/// The tag of the rules of CRS that only sum up the scores of the others.
const SUM_TAG: &str = "anomaly-evaluation";

/// What finds attacks.
#[derive(Debug, Clone)]
pub(super) enum Engine {
    /// The rules that need no rule set.
    BuiltIn,
    Rules(Arc<Program>),
}

/// Exceptions, in the form for each engine.
#[derive(Debug, Clone, Default)]
pub(super) struct Exceptions {
    pub built_in: Arc<[::waf::Exception]>,
    pub of_rules: Arc<[rules::Exception]>,
}

/// Why a request can't be inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Applications may read it in different ways.
    Unclear(Unclear),
    /// The body is larger than `max`.
    TooLarge,
    /// The inspection has failed.
    Failed,
}

/// A part of a request.
pub(super) enum Part {
    Head,
    /// The rest of a request whose body is not inspected.
    Rest,
    /// A body with this encoding. `is_hidden`: its type says that it is not inspected, but its
    /// content looks otherwise.
    Body {
        encoding: BodyEncoding,
        bytes: Bytes,
        is_hidden: bool,
    },
}

/// A request, and the findings so far.
#[derive(Debug)]
pub(super) struct Inspection {
    pub request: Request,
    search: Search,
    /// The findings of the gateway itself, about requests that can't be inspected.
    findings: Vec<Finding>,
    pub obstacle: Option<Obstacle>,
    /// True if the body was not inspected, and the request may pass nevertheless.
    pub is_partial: bool,
}

/// The state of the [`Engine`] for one request.
#[derive(Debug)]
enum Search {
    BuiltIn(Box<Detection>),
    Rules(Box<rules::Inspection>, Arc<Program>),
}

impl Part {
    /// True if a worker thread should not even begin with this part.
    pub(super) fn is_long(&self, request: &Request) -> bool {
        match self {
            Self::Head | Self::Rest => {
                let headers = request.headers.iter().map(|header| header.name.len() + header.value.len());
                request.target.len() + headers.sum::<usize>() > WORKER_HEAD_BYTES_MAX
            }
            Self::Body { encoding, bytes, .. } => {
                bytes.len() > WORKER_BODY_BYTES_MAX || encoding.is_long(bytes.len())
            }
        }
    }

    /// True if the inspection of this part can take many milliseconds.
    fn is_large(&self) -> bool {
        matches!(self, Self::Body { encoding, bytes, .. } if bytes.len() > SMALL_BYTES_MAX || encoding.is_long(0))
    }
}

impl Inspection {
    pub(super) fn new(policy: &Waf, request: Request) -> Self {
        // A policy for larger bodies has more time.
        let factor = policy.bytes_max.div_ceil(USUAL_BYTES_MAX).max(1);
        let search = match &policy.engine {
            Engine::BuiltIn => Search::BuiltIn(Box::new(Detection::new(factor))),
            Engine::Rules(program) => {
                let exceptions = policy.exceptions.of_rules.clone();
                let inspection = rules::Inspection::new(program.clone(), exceptions, policy.threshold.into());
                Search::Rules(Box::new(inspection.with_work_factor(factor)), program.clone())
            }
        };
        Self { request, search, findings: Vec::new(), obstacle: None, is_partial: false }
    }

    /// Completes a part on helper threads, and returns the time that this has taken. `part` is
    /// `None` if the part has begun already. Returns `None` if a helper thread has failed.
    pub(super) async fn complete(self, policy: Arc<Waf>, part: Option<Part>) -> Option<(Self, Duration)> {
        let is_large = part.as_ref().is_some_and(Part::is_large);
        let turns = turns::take_turns((self, policy, part, is_large), is_large, |state, total| {
            let (inspection, policy, part, is_large) = state;
            if let Some(part) = part.take() {
                inspection.begin(policy, part);
                // Parsing a large body is a turn of its own.
                if *is_large {
                    return false;
                }
            }
            let is_complete = inspection.advance(policy)
                || (total > EXPLAINING_MAX && !policy.is_shadow && inspection.is_denied(policy));
            if is_complete && *is_large {
                // Freeing the values of a large body would take too long for the worker thread.
                inspection.request = Request::default();
                if let Search::Rules(rules, _) = &mut inspection.search {
                    rules.release();
                }
            }
            is_complete
        });
        turns.await.map(|((inspection, ..), took)| (inspection, took))
    }

    /// Begins with a part of the request.
    pub(super) fn begin(&mut self, policy: &Waf, part: Part) {
        let has_body = match part {
            Part::Head => {
                if let Some(excess) = self.request.excess {
                    self.note_unclear(excess, ::waf::unclear_head(excess, &policy.exceptions.built_in));
                }
                match &mut self.search {
                    Search::BuiltIn(detection) => detection.begin_head(&self.request),
                    Search::Rules(rules, _) => rules.begin_head(&self.request),
                }
                return;
            }
            Part::Rest => false,
            Part::Body { encoding, bytes, is_hidden } => self.read_body(policy, &encoding, bytes, is_hidden),
        };
        match &mut self.search {
            Search::BuiltIn(detection) if has_body => detection.begin_body(),
            Search::BuiltIn(_) => {}
            Search::Rules(rules, _) => rules.begin_body(&self.request),
        }
    }

    /// Continues with the part, until it is complete or its turn is over. Returns true if it is
    /// complete.
    pub(super) fn advance(&mut self, policy: &Waf) -> bool {
        let progress = match &mut self.search {
            Search::BuiltIn(detection) => {
                turns::advance(|work| detection.advance(&self.request, &policy.exceptions.built_in, work))
            }
            Search::Rules(rules, program) => turns::advance_rules(rules, program),
        };
        if progress == Progress::TooMuch && !self.is_denied(policy) {
            self.refuse_time();
        }
        progress != Progress::More
    }

    /// Reads the body into the request. Returns false if that is not possible.
    fn read_body(&mut self, policy: &Waf, encoding: &BodyEncoding, bytes: Bytes, is_hidden: bool) -> bool {
        let read = match encoding.decompress(bytes, policy.bytes_max) {
            Ok(body) if is_hidden => self.request.read_hidden_body(body.into()),
            Ok(body) => self.request.read_body(body.into()),
            Err(DecodeError::Larger) => {
                self.refuse_size(policy);
                return false;
            }
            Err(DecodeError::Invalid) => {
                Err(Unclear::Unsupported("its Content-Encoding is wrong or not supported"))
            }
        };
        read.map_err(|unclear| self.fail(policy, unclear)).is_ok()
    }

    /// Notes that applications may read the body in different ways.
    pub(super) fn fail(&mut self, policy: &Waf, unclear: Unclear) {
        self.note_unclear(unclear, ::waf::unclear_body(unclear, &policy.exceptions.built_in));
    }

    /// Notes an obstacle with its finding. `None` stands for a finding that an exception ignores.
    fn note_unclear(&mut self, unclear: Unclear, finding: Option<::waf::Finding>) {
        match finding {
            Some(_) if self.obstacle == Some(Obstacle::Unclear(unclear)) => {}
            Some(finding) => {
                self.obstacle = Some(Obstacle::Unclear(unclear));
                self.findings.push(Finding::from(&finding));
            }
            None => self.is_partial = true,
        }
    }

    /// Notes that the request needs too much work. No exception lets it pass, since attackers would
    /// then hide attacks behind slow values.
    fn refuse_time(&mut self) {
        let obstacle = Obstacle::Unclear(Unclear::Malformed("inspecting it would take too long"));
        if self.obstacle.replace(obstacle) != Some(obstacle) {
            self.findings.push(Finding {
                rule: ::waf::TOO_LARGE_RULE,
                target: "DURATION".to_owned(),
                value: String::new(),
                matched: String::new(),
                score: ::waf::CRITICAL,
                message: "Inspecting the request would take too long".to_owned(),
            });
        }
    }

    /// Notes that the body has more than `max` bytes.
    pub(super) fn refuse_size(&mut self, policy: &Waf) {
        if policy.passes_larger {
            self.is_partial = true;
        } else {
            self.obstacle = Some(Obstacle::TooLarge);
            self.findings.push(Finding {
                rule: ::waf::TOO_LARGE_RULE,
                target: "REQUEST_BODY_LENGTH".to_owned(),
                value: format!("more than {} bytes", policy.bytes_max),
                matched: String::new(),
                score: ::waf::CRITICAL,
                message: "The body is too large to be inspected".to_owned(),
            });
        }
    }

    /// True if the findings so far are enough to refuse the request.
    pub(super) fn is_denied(&self, policy: &Waf) -> bool {
        match &self.search {
            Search::BuiltIn(detection) => self.own_score() + total_score(detection) >= policy.threshold,
            Search::Rules(rules, _) => rules.is_denied(),
        }
    }

    fn own_score(&self) -> u32 {
        self.findings.iter().map(|finding| finding.score).sum()
    }

    /// Returns the number of searches by regular expressions.
    pub(super) fn searches(&self) -> u64 {
        if let Search::Rules(rules, _) = &self.search { rules.searches() } else { 0 }
    }

    /// Returns the score and the findings.
    pub(super) fn into_findings(self) -> (u32, Vec<Finding>) {
        let (score, mut findings) = match &self.search {
            Search::BuiltIn(detection) => {
                (total_score(detection), detection.findings().iter().map(Finding::from).collect())
            }
            Search::Rules(rules, _) => findings_of(rules),
        };
        let score = score.saturating_add(self.own_score());
        findings.extend(self.findings);
        (score, findings)
    }
}

fn total_score(detection: &Detection) -> u32 {
    detection.findings().iter().map(|finding| finding.score).sum()
}

/// Returns the score of an inspection by a rule set, and the findings that have led to it.
pub(super) fn findings_of(inspection: &rules::Inspection) -> (u32, Vec<Finding>) {
    let is_sum = |finding: &rules::Finding| finding.tags.iter().any(|tag| tag == SUM_TAG);
    let findings = inspection.findings().iter().filter(|finding| !is_sum(finding));
    (points(inspection.score()), findings.map(Finding::from).collect())
}

fn points(score: i64) -> u32 {
    u32::try_from(score.max(0)).unwrap_or(u32::MAX)
}

impl From<&::waf::Finding> for Finding {
    fn from(finding: &::waf::Finding) -> Self {
        let ::waf::Finding { rule, target, value, matched, score } = finding.clone();
        let message = match rule {
            942_100 => "SQL injection",
            941_100 => "Cross-site scripting",
            _ => "Applications may read the request in different ways",
        };
        Self { rule, target, value, matched, score, message: message.to_owned() }
    }
}

impl From<&rules::Finding> for Finding {
    fn from(finding: &rules::Finding) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            rule: finding.rule,
            target: finding.target.clone(),
            value: text(&finding.value),
            matched: text(&finding.matched),
            score: points(finding.score),
            message: finding.message.clone(),
        }
    }
}

//! The log of a node's WAF findings.

mod counts;
mod tune;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use base::{
    clock::Timestamp,
    stripes::{self, STRIPES},
};
use http::HeaderValue;
use model::{
    Name, Revision,
    api::{AttackReport, ReportedFinding, WafOutcome},
    credential::{self, HIDDEN},
};
use policy::{Registry, support::metrics::counter};
use prometheus::proto::{Counter, Metric, MetricType};

use self::counts::RuleCounts;

/// The number of findings that a node keeps.
const FINDINGS_MAX: usize = 10_000;

/// The last findings of a node, and their counts. Requests add to it without a lock.
#[derive(Debug, Default)]
pub struct AttackLog {
    /// A ring buffer, allocated with the first finding.
    slots: OnceLock<Box<[ArcSwapOption<Entry>]>>,
    /// The number of findings so far.
    next: AtomicUsize,
    by_rule: RuleCounts,
    searches: AtomicU64,
    uninspected: AtomicU64,
    times: [TimeStripe; STRIPES],
}

/// A part of the total inspection time, in nanoseconds. Each stripe has its own cache line, so
/// that threads don't contend.
#[derive(Debug, Default)]
#[repr(align(64))]
struct TimeStripe(AtomicU64);

/// A finding, and the request to which it belongs.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) inspection: Arc<Inspection>,
    pub(super) finding: ReportedFinding,
}

/// The inspection of a request.
#[derive(Debug)]
pub(super) struct Inspection {
    pub(super) id: HeaderValue,
    pub(super) policy: Name,
    pub(super) route: Name,
    /// The revision that has served the request.
    pub(super) revision: Revision,
    pub(super) at: Timestamp,
    pub(super) outcome: WafOutcome,
    pub(super) score: u32,
    pub(super) threshold: u32,
}

impl AttackLog {
    /// Records the findings of an inspection.
    pub(super) fn add(&self, inspection: Inspection, findings: Vec<ReportedFinding>) {
        let slots = self
            .slots
            .get_or_init(|| (0..FINDINGS_MAX).map(|_| ArcSwapOption::empty()).collect());
        let inspection = Arc::new(inspection);
        for mut finding in findings {
            self.by_rule.add(finding.rule);
            hide_secrets(&mut finding);
            let slot = self.next.fetch_add(1, Relaxed) % FINDINGS_MAX;
            let entry = Entry {
                inspection: inspection.clone(),
                finding,
            };
            slots[slot].store(Some(Arc::new(entry)));
        }
    }

    /// Counts a body that was not inspected to its end.
    pub(super) fn count_uninspected(&self) {
        self.uninspected.fetch_add(1, Relaxed);
    }

    /// Counts regex searches.
    pub(super) fn count_searches(&self, count: u64) {
        self.searches.fetch_add(count, Relaxed);
    }

    /// Adds the time of an inspection.
    pub(super) fn add_time(&self, time: Duration) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let TimeStripe(total) = &self.times[stripes::thread_number() % STRIPES];
        total.fetch_add(nanoseconds, Relaxed);
    }

    /// Returns the findings from the revision `since` on, the oldest first.
    pub(super) fn entries(&self, since: Revision) -> impl Iterator<Item = Arc<Entry>> {
        let slots = self.slots.get();
        let next = self.next.load(Relaxed);
        // The slot that is written next holds the oldest finding.
        (next..next + FINDINGS_MAX)
            .filter_map(move |index| slots?[index % FINDINGS_MAX].load_full())
            .filter(move |entry| entry.inspection.revision >= since)
    }

    /// Returns what each policy has found in the request with this id, unless a revision before
    /// `since` has served it.
    pub fn explain(&self, request_id: &str, since: Revision) -> Vec<AttackReport> {
        let mut reports: Vec<AttackReport> = Vec::new();
        for entry in self.entries(since) {
            let inspection = &entry.inspection;
            if inspection.id != request_id {
                continue;
            }

            let finding = entry.finding.clone();
            let existing = reports
                .iter_mut()
                .find(|report| report.policy == inspection.policy);
            match existing {
                Some(report) => report.findings.push(finding),
                None => reports.push(inspection.report(request_id, finding)),
            }
        }
        reports
    }
}

/// Redacts values whose name indicates a credential, or that contain such a name, as in `?token=x`.
fn hide_secrets(finding: &mut ReportedFinding) {
    let is_secret = finding
        .target
        .split_once(':')
        .is_some_and(|(_, name)| credential::is_credential(name));
    // Messages can quote the value.
    if is_secret && !finding.matched.is_empty() && finding.message.contains(&finding.matched) {
        finding.message = HIDDEN.to_owned();
    }
    for text in [&mut finding.value, &mut finding.matched] {
        if is_secret || contains_credential(text) {
            *text = HIDDEN.to_owned();
        }
    }
}

/// True if the text has the name of a credential before `=` or `:`.
fn contains_credential(text: &str) -> bool {
    text.split(['?', '&', ';', ',', '{', ' ', '\n'])
        .filter_map(|part| part.split_once(['=', ':']))
        .any(|(name, _)| credential::is_credential(name.trim_matches(['"', '\''])))
}

impl Inspection {
    fn report(&self, request_id: &str, first_finding: ReportedFinding) -> AttackReport {
        AttackReport {
            request_id: request_id.to_owned(),
            policy: self.policy.clone(),
            route: self.route.clone(),
            at_ms: self.at.as_millis(),
            outcome: self.outcome,
            score: self.score,
            threshold: self.threshold,
            findings: vec![first_finding],
        }
    }
}

// The name and the help text of each metric.
const FINDINGS: (&str, &str) = (
    "phalanx_waf_findings_total",
    "Findings of `waf` policies, also in requests that were not refused.",
);
const SECONDS: (&str, &str) = (
    "phalanx_waf_seconds_total",
    "The time for inspecting requests.",
);
const SEARCHES: (&str, &str) = (
    "phalanx_waf_regex_searches_total",
    "Searches by regular expressions of rule sets. If they grow faster than the \
     requests, a new rule set is slow.",
);
const UNINSPECTED: (&str, &str) = (
    "phalanx_waf_uninspected_total",
    "Bodies that were not inspected to their end, because they were too large (`larger: pass`) \
     or an exception ignores their errors.",
);

impl AttackLog {
    /// Registers the metrics of all `waf` policies.
    pub(super) fn register_metrics(
        self: &Arc<Self>,
        registry: &Registry,
    ) -> Result<(), prometheus::Error> {
        let add = |metric, labels: &[&str], read: fn(&Self) -> Vec<Metric>| {
            let log = self.clone();
            registry.add(MetricType::COUNTER, metric, labels, move || read(&log))
        };
        add(FINDINGS, &["rule"], Self::findings_metric)?;
        add(SECONDS, &[], Self::seconds_metric)?;
        add(SEARCHES, &[], |log| {
            vec![counter(&[], log.searches.load(Relaxed))]
        })?;
        add(UNINSPECTED, &[], |log| {
            vec![counter(&[], log.uninspected.load(Relaxed))]
        })
    }

    fn findings_metric(&self) -> Vec<Metric> {
        self.by_rule
            .all()
            .map(|(rule, count)| counter(&[("rule", &rule.to_string())], count))
            .collect()
    }

    fn seconds_metric(&self) -> Vec<Metric> {
        let nanoseconds: u64 = self.times.iter().map(|time| time.0.load(Relaxed)).sum();
        let mut total = Counter::default();
        total.set_value(nanoseconds as f64 / 1e9);

        let mut seconds = Metric::default();
        seconds.set_counter(total);
        vec![seconds]
    }
}

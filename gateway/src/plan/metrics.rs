//! Metrics of the objects in the current Plan.

mod compose;
mod routes;
mod sinks;
mod tcp;
mod upstreams;

use std::{collections::HashMap, sync::Arc};

use arc_swap::ArcSwap;
use prometheus::{
    core::{Collector, Desc},
    proto::{Gauge, Metric, MetricFamily, MetricType},
};

use crate::{
    observe::metrics::{counter, family, gauge, labels},
    plan::Plan,
};

pub(crate) use compose::ComposeMetrics;
pub(crate) use routes::{CounterIndex, RouteCounts, RouteMetrics};
pub(crate) use sinks::SinkMetrics;
pub(crate) use tcp::TcpRouteMetrics;
pub(crate) use upstreams::UpstreamMetrics;

/// Exports the counters of the policies in the current Plan.
pub(crate) struct PolicyMetrics {
    plan: Arc<ArcSwap<Plan>>,
    descs: [Desc; 3],
}

const POLICY: (&str, &str) = (
    "phalanx_policy_requests_total",
    "Requests that a policy `admitted` or `refused`, or `would_refuse` if it only observes.",
);
const AUTH_REFUSALS: (&str, &str) = (
    "phalanx_auth_refusals_total",
    "Requests that a policy for API keys, tokens, logins or rules has refused. With \
     `shadow: true`, the requests that it would refuse. Refusals by the service of \
     `forward-auth` count as `rule_denied`.",
);
const REVOCATIONS: (&str, &str) = (
    "phalanx_revocations",
    "Revocations of tokens and sessions, logouts included. Above 80,000, a logout \
     only deletes the cookies of the browser.",
);
const OUTCOMES: [&str; 3] = ["admitted", "refused", "would_refuse"];

impl PolicyMetrics {
    pub(crate) fn new(plan: Arc<ArcSwap<Plan>>) -> Result<Self, prometheus::Error> {
        let labels = ["policy", "outcome"].map(String::from).to_vec();
        let policy = Desc::new(POLICY.0.into(), POLICY.1.into(), labels, HashMap::new())?;
        let labels = ["policy", "reason"].map(String::from).to_vec();
        let refusals = Desc::new(AUTH_REFUSALS.0.into(), AUTH_REFUSALS.1.into(), labels, HashMap::new())?;
        let revocations = Desc::new(REVOCATIONS.0.into(), REVOCATIONS.1.into(), Vec::new(), HashMap::new())?;
        Ok(Self { plan, descs: [policy, refusals, revocations] })
    }
}

impl Collector for PolicyMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let plan = self.plan.load();
        let (mut counters, mut refusals) = (Vec::new(), Vec::new());
        for (name, stats) in plan.stats() {
            for (reason, value) in stats.reasons() {
                refusals.push(counter(&[("policy", name.as_str()), ("reason", reason.as_str())], value));
            }
            for (outcome, value) in OUTCOMES.into_iter().zip(stats.sums()) {
                counters.push(counter(&[("policy", name.as_str()), ("outcome", outcome)], value));
            }
        }
        vec![
            family(POLICY, MetricType::COUNTER, counters),
            family(AUTH_REFUSALS, MetricType::COUNTER, refusals),
            family(REVOCATIONS, MetricType::GAUGE, vec![gauge(&[], plan.config.revocations.len() as f64)]),
        ]
    }
}

/// Exports the expiry dates of the certificates in the current Plan.
pub(crate) struct CertificateExpiry {
    plan: Arc<ArcSwap<Plan>>,
    desc: Desc,
}

const CERTIFICATE: (&str, &str) = (
    "phalanx_certificate_expiry_seconds",
    "When a certificate expires, in seconds since 1970. Only for the 1,000 \
     certificates that expire first.",
);
const CERTIFICATES_MAX: usize = 1_000;

impl CertificateExpiry {
    pub(crate) fn new(plan: Arc<ArcSwap<Plan>>) -> Result<Self, prometheus::Error> {
        let labels = vec!["certificate".to_owned()];
        let desc = Desc::new(CERTIFICATE.0.into(), CERTIFICATE.1.into(), labels, HashMap::new())?;
        Ok(Self { plan, desc })
    }
}

impl Collector for CertificateExpiry {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let plan = self.plan.load();
        let mut ends: Vec<_> = plan.certificates.ends().map(|(name, end)| (end, name)).collect();
        ends.sort_unstable();
        ends.truncate(CERTIFICATES_MAX);
        let gauges = ends.into_iter().map(|(end, name)| {
            let mut metric = Metric::from_label(labels(&[("certificate", name.as_str())]));
            let mut gauge = Gauge::default();
            gauge.set_value(end as f64);
            metric.set_gauge(gauge);
            metric
        });
        vec![family(CERTIFICATE, MetricType::GAUGE, gauges.collect())]
    }
}

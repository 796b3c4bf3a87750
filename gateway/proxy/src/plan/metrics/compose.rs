//! Metrics of the routes with `compose`.

use std::sync::Arc;

use arc_swap::ArcSwap;
use gateway_core::observe::metrics::{Registry, counter, family, histogram, labels, responses::BOUNDS_US};
use prometheus::proto::MetricType;

use crate::plan::{
    Action, Plan,
    compose::counts::{RequestOutcome, StepOutcome},
};

/// The maximum number of steps with their own metrics.
const STEPS_MAX: usize = 1_000;

const REQUESTS: (&str, &str) = (
    "phalanx_compose_requests_total",
    "Requests to compositions: `complete`, `incomplete` if an optional step has \
     failed, or `failed`.",
);
const STEPS: (&str, &str) = (
    "phalanx_compose_steps_total",
    "Steps of compositions: `ok`, `absent` (404 or 410), `skipped` or `failed`. Only \
     for the first 1,000 steps.",
);
const SECONDS: (&str, &str) = (
    "phalanx_compose_step_seconds",
    "Histogram of the time of a step, with all its requests. Only for the first 1,000 steps.",
);

/// Registers the counts of all compositions in the current Plan.
pub(super) fn register(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    let metrics: &[(_, &[&str])] = &[
        (REQUESTS, &["route", "outcome"]),
        (STEPS, &["route", "step", "outcome"]),
        (SECONDS, &["route", "step"]),
    ];
    registry.add_all(metrics, move || {
        let plan = plan.load();
        let (mut requests, mut steps, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
        for route in plan.routes.values() {
            let Action::Compose(composition) = &route.action else { continue };
            let counts = &composition.counts;
            if !counts.requests.is_used() || seconds.len() >= STEPS_MAX {
                continue;
            }
            for (outcome, word) in RequestOutcome::ALL {
                let sum = counts.requests.sum(|worker| worker.get(outcome));
                requests.push(counter(&[("route", route.name.as_str()), ("outcome", word)], sum));
            }
            for (step, counts) in composition.steps.iter().zip(&counts.steps) {
                let names = [("route", route.name.as_str()), ("step", &*step.name)];
                for outcome in StepOutcome::ALL {
                    let sum = counts.sum(|worker| worker.get(outcome));
                    let labels = [names[0], names[1], ("outcome", outcome.as_str())];
                    steps.push(counter(&labels, sum));
                }
                let bucket = |at: usize| counts.sum(|worker| worker.durations[at].get());
                let sum_us = counts.sum(|worker| worker.duration_us.get());
                let mut duration = histogram(&BOUNDS_US, bucket, sum_us);
                duration.set_label(labels(&names));
                seconds.push(duration);
            }
        }
        vec![
            family(REQUESTS, MetricType::COUNTER, requests),
            family(STEPS, MetricType::COUNTER, steps),
            family(SECONDS, MetricType::HISTOGRAM, seconds),
        ]
    })
}

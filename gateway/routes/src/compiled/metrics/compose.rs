//! Metrics of the routes with `compose`.

use std::time::Duration;

use gateway_core::observe::metrics::{histogram, responses::BOUNDS};

use super::Family;
use crate::compiled::{
    Action, CompiledConfig,
    compose::counts::{RequestOutcome, StepOutcome},
};

/// The maximum number of steps with their own metrics.
const STEPS_MAX: usize = 1_000;

pub(super) fn collect(compiled: &CompiledConfig) -> Vec<Family> {
    let mut requests = Family::counter(
        "phalanx_compose_requests_total",
        &["route", "outcome"],
        "Requests to compositions: `complete`, `incomplete` if an optional step has \
         failed, or `failed`.",
    );
    let mut steps = Family::counter(
        "phalanx_compose_steps_total",
        &["route", "step", "outcome"],
        "Steps of compositions: `ok`, `absent` (404 or 410), `skipped` or `failed`. Only \
         for the first 1,000 steps.",
    );
    let mut durations = Family::histogram(
        "phalanx_compose_step_seconds",
        &["route", "step"],
        "Histogram of the time of a step, with all its requests. Only for the first 1,000 steps.",
    );

    for route in compiled.routes.values() {
        let Action::Compose(composition) = &route.action else {
            continue;
        };
        let name = route.name.as_str();
        let counts = &composition.counts;
        // `durations` has one series for each step so far.
        if !counts.requests.is_used() || durations.values.len() >= STEPS_MAX {
            continue;
        }

        for (outcome, label) in RequestOutcome::ALL {
            requests.add(
                &[name, label],
                counts.requests.sum(|worker| worker.get(outcome)),
            );
        }
        for (step, counts) in composition.steps.iter().zip(&counts.steps) {
            for outcome in StepOutcome::ALL {
                steps.add(
                    &[name, &*step.name, outcome.as_str()],
                    counts.sum(|worker| worker.get(outcome)),
                );
            }
            let bucket = |index: usize| counts.sum(|worker| worker.durations[index].get());
            let sum = Duration::from_micros(counts.sum(|worker| worker.duration_us.get()));
            durations.push(&[name, &*step.name], histogram(&BOUNDS, bucket, sum));
        }
    }
    vec![requests, steps, durations]
}

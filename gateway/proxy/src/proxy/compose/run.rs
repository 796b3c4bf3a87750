//! Runs the steps of a composition, each as soon as its inputs are ready.
//!
//! The steps are futures in one task. Dropping [`run`] drops the requests that are in progress.

use std::{
    cell::{Cell, OnceCell, RefCell},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use expression::COST_ON_WORKER;
use futures::{StreamExt, stream::FuturesUnordered};
use gateway_core::{
    message::{reading::Ambiguous, reason::Reason},
    support::{
        DIAGNOSTIC,
        memory::Memory,
        timer::{self, CoarseInstant},
    },
};
use gateway_routes::compose::{Composition, PlannedStep, counts::StepOutcome};
use http::{Response, StatusCode};
use policy::facts::Decision;

use super::{
    cache_control::MergedCacheControl,
    call::Call,
    each,
    effort::CpuBudget,
    facts::{ClientRequest, Item, StepFacts},
    failure::{Cause, StepFailure},
    schedule::Schedule,
    value::StepValue,
};

/// Sends the requests of steps. The proxy's implementation sends them to upstreams; others fake the
/// responses, to try out a config or test the step order.
pub(crate) trait Targets {
    /// Sends one request of a step, and reads the whole response. `ends_at` is the deadline.
    fn send(
        &self,
        step: usize,
        call: Call,
        ends_at: Option<CoarseInstant>,
    ) -> impl Future<Output = Received>;

    /// Counts memory that a composition needs besides the responses, until it ends.
    fn reserve(&self, bytes: usize) -> Result<(), StepFailure>;

    /// Returns the memory for bodies, to which long expressions charge their results.
    fn memory(&self) -> &Arc<Memory>;

    /// Counts the additional bytes that result from decompressing a response.
    fn count_decoded(&self, bytes: usize) -> Result<(), StepFailure>;
}

/// The response to a request of a step.
#[derive(Debug)]
pub(crate) struct Received {
    /// The body of a non-2xx response may be missing, unless the step has `pass_errors`.
    pub(crate) response: Result<Response<Bytes>, StepFailure>,
    /// The number of retries.
    pub(crate) retries: u32,
}

/// The outcome and statistics of a step.
#[derive(Debug, Clone, Default)]
pub(crate) struct StepReport {
    /// `None` if the step has not finished, because a required step has failed.
    pub(crate) outcome: Option<StepOutcome>,
    /// Why the step failed. Set if and only if the outcome is `Failed`.
    pub(crate) failure: Option<StepFailure>,
    /// The status of the last response.
    pub(crate) status: Option<StatusCode>,
    /// How many requests were sent, without retries.
    pub(crate) requests: u32,
    pub(crate) retries: u32,
    /// The size of all response bodies.
    pub(crate) bytes: u64,
    /// `None` if the step has not begun.
    pub(crate) began: Option<Instant>,
    pub(crate) duration: Duration,
}

/// A required step has failed.
#[derive(Debug)]
pub(crate) struct FailedStep {
    /// The index of the step. `None` if the response could not be built.
    pub(crate) step: Option<usize>,
    pub(crate) failure: StepFailure,
    /// The response of the target, if the client gets it.
    pub(crate) response: Option<Box<Response<Bytes>>>,
}

/// The result of a composition.
#[derive(Debug)]
pub(crate) struct Composed {
    pub(crate) response: Result<Response<Bytes>, FailedStep>,
    /// The report of each step, in the composition's order.
    pub(crate) steps: Vec<StepReport>,
}

/// Runs all steps, and builds the response. `ends_at` is the deadline.
pub(crate) async fn run<T: Targets>(
    composition: &Composition,
    request: &ClientRequest<'_>,
    targets: &T,
    ends_at: Option<CoarseInstant>,
) -> Composed {
    let step_count = composition.steps.len();
    // The response is private if there is a caller, because every target sees its identity.
    let is_private =
        composition.dependence != policy::Dependence::None || request.view.caller.is_some();
    let run = Run {
        composition,
        request,
        targets,
        ends_at,
        values: (0..step_count).map(|_| OnceCell::new()).collect(),
        reports: RefCell::new(vec![StepReport::default(); step_count]),
        cache_control: Cell::new(MergedCacheControl::new(is_private)),
    };

    let response = match run.run_steps().await {
        Ok(()) => run.respond().await.map_err(|failure| FailedStep {
            step: None,
            failure,
            response: None,
        }),
        Err(failed) => Err(failed),
    };
    Composed {
        response,
        steps: run.reports.into_inner(),
    }
}

/// The steps of one request, and their values.
pub(super) struct Run<'r, T> {
    pub(super) composition: &'r Composition,
    pub(super) request: &'r ClientRequest<'r>,
    pub(super) targets: &'r T,
    /// The deadline for the response.
    ends_at: Option<CoarseInstant>,
    /// The value of each finished step.
    pub(super) values: Vec<OnceCell<StepValue>>,
    /// The report of each step.
    pub(super) reports: RefCell<Vec<StepReport>>,
    pub(super) cache_control: Cell<MergedCacheControl>,
}

/// The value of a step. A failure means that at least a part of the value is missing.
pub(super) struct Finished {
    pub(super) value: StepValue,
    pub(super) failure: Option<StepFailure>,
}

impl<T: Targets> Run<'_, T> {
    /// Runs all steps, until they have finished or a required one has failed. The other requests
    /// are then dropped.
    async fn run_steps(&self) -> Result<(), FailedStep> {
        let mut schedule = Schedule::new(&self.composition.waits);
        let mut running = FuturesUnordered::new();
        loop {
            while let Some(step) = schedule.start_next() {
                running.push(self.run_step(step));
            }
            let Some((step, result)) = running.next().await else {
                return Ok(());
            };
            let value = result?;
            // Each step ends once, so the cell is empty.
            let _ = self.values[step].set(value);
            schedule.finish(step);
        }
    }

    /// Returns the inputs for expressions. `item` is the current element of a fan-out.
    pub(super) fn facts<'f>(&'f self, item: Option<Item<'f>>) -> StepFacts<'f> {
        StepFacts {
            composition: self.composition,
            request: self.request,
            values: &self.values,
            item,
            memory: self.targets.memory(),
        }
    }

    /// Runs a step, and writes its report. Returns the index of the step with the result.
    async fn run_step(&self, index: usize) -> (usize, Result<StepValue, FailedStep>) {
        let step = &self.composition.steps[index];
        let began = timer::last();
        self.reports.borrow_mut()[index].began = Some(began);

        let mut error_response = None;
        let result = self.evaluate_step(index, step, &mut error_response).await;

        let mut reports = self.reports.borrow_mut();
        let report = &mut reports[index];
        report.duration = timer::refresh().saturating_duration_since(began);

        let default_value = || StepValue::from(step.default.clone());
        let result = match result {
            Ok(None) => {
                report.outcome = Some(StepOutcome::Skipped);
                Ok(default_value())
            }
            Ok(Some(Finished { value, failure })) => {
                report.outcome = Some(if failure.is_none() {
                    StepOutcome::Ok
                } else {
                    StepOutcome::Failed
                });
                report.failure = failure;
                Ok(value)
            }
            Err(failure) if step.optional && failure.is_not_found() => {
                report.outcome = Some(StepOutcome::Absent);
                Ok(default_value())
            }
            Err(failure) => {
                report.outcome = Some(StepOutcome::Failed);
                report.failure = Some(failure.clone());
                if step.optional {
                    Ok(default_value())
                } else {
                    Err(FailedStep {
                        step: Some(index),
                        failure,
                        response: error_response.map(Box::new),
                    })
                }
            }
        };
        (index, result)
    }

    /// Sends the requests of a step and returns its value, or `None` if the step is skipped. If the
    /// step fails with a response that the client must get, that is stored in `error_response`.
    async fn evaluate_step(
        &self,
        index: usize,
        step: &PlannedStep,
        error_response: &mut Option<Response<Bytes>>,
    ) -> Result<Option<Finished>, StepFailure> {
        let ends_at = self.step_deadline(step);
        let facts = self.facts(None);
        if !self.is_enabled(step, &facts)? {
            return Ok(None);
        }
        if let Some(each) = &step.each {
            return each::run(self, index, each, ends_at).await;
        }

        let call = Call::build(step, &facts, &CpuBudget::for_step(step, 1)).await?;
        self.targets.reserve(call.body.len())?;

        let response = self.send(index, call, ends_at).await?;
        if step.pass_errors && is_error_for_client(response.status()) {
            *error_response = Some(response.clone());
        }

        let (value, _) = self.read(step, response).await?;
        Ok(Some(Finished {
            value,
            failure: None,
        }))
    }

    /// Returns the deadline of a step that begins now. It is no later than the overall deadline.
    fn step_deadline(&self, step: &PlannedStep) -> Option<CoarseInstant> {
        let Some(timeout) = step.timeout else {
            return self.ends_at;
        };
        let deadline = timer::after(timeout);
        Some(
            self.ends_at
                .map_or(deadline, |overall| overall.min(deadline)),
        )
    }

    /// Evaluates the condition (`when`) of a step.
    fn is_enabled(&self, step: &PlannedStep, facts: &StepFacts<'_>) -> Result<bool, StepFailure> {
        let Some(when) = &step.when else {
            return Ok(true);
        };

        let evaluated = Decision::new(when, self.request.view)
            .condition(facts, COST_ON_WORKER)
            .map_err(|why: Ambiguous| Cause::Request {
                why: why.to_string().into(),
                is_missing: false,
            })?;
        match evaluated {
            Ok(is_true) => Ok(is_true),
            Err(failure) if failure.reason() == expression::Reason::Cost => {
                Err(facts.explain(&failure))
            }
            // As in policies, a condition that reads a missing value counts as false.
            Err(failure) => {
                tracing::debug!(
                    target: DIAGNOSTIC,
                    step = %step.name,
                    %failure,
                    "a condition has failed"
                );
                Ok(false)
            }
        }
    }

    /// Parses a response into a value, and also returns the decompressed body size. Counts the
    /// value's memory in addition to the response's.
    pub(super) async fn read(
        &self,
        step: &PlannedStep,
        response: Response<Bytes>,
    ) -> Result<(StepValue, usize), StepFailure> {
        let received_bytes = response.body().len();
        let (value, decoded_bytes) =
            StepValue::read(step, response, self.composition.bytes_max).await?;
        self.targets
            .count_decoded(decoded_bytes.saturating_sub(received_bytes))?;
        self.targets
            .reserve(value.value.memory().saturating_sub(received_bytes))?;
        Ok((value, decoded_bytes))
    }

    /// Sends a request of a step, and records it.
    pub(super) async fn send(
        &self,
        index: usize,
        call: Call,
        ends_at: Option<CoarseInstant>,
    ) -> Result<Response<Bytes>, StepFailure> {
        if ends_at.is_some_and(|ends_at| ends_at <= timer::now()) {
            return Err(Cause::Gateway(Reason::RequestTimeout).into());
        }
        self.reports.borrow_mut()[index].requests += 1;

        let Received { response, retries } = self.targets.send(index, call, ends_at).await;
        let mut reports = self.reports.borrow_mut();
        let report = &mut reports[index];
        report.retries += retries;

        let response = response?;
        report.status = Some(response.status());
        report.bytes += response.body().len() as u64;

        // An optional step that gets 404 or 410 is a part of a complete response, which may be
        // cached.
        let is_absent = matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::GONE);
        if response.status().is_success() || is_absent {
            let mut strictest = self.cache_control.get();
            strictest.add(response.headers());
            self.cache_control.set(strictest);
        }
        Ok(response)
    }
}

/// True for 4xx and 5xx, except for 407, which is addressed to the gateway.
fn is_error_for_client(status: StatusCode) -> bool {
    let is_error = status.is_client_error() || status.is_server_error();
    is_error && status != StatusCode::PROXY_AUTHENTICATION_REQUIRED
}

/// Returns the deadline `began + limit`.
pub(super) fn deadline_after(began: Instant, limit: Duration) -> CoarseInstant {
    let elapsed = timer::last().saturating_duration_since(began);
    timer::after(limit.saturating_sub(elapsed))
}

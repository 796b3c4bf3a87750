//! Inspects one request, in steps.

use std::sync::Arc;

use super::{
    exception::Exception,
    finding::Finding,
    program::Program,
    rule::Phase,
    run::{Run, State},
    scratch::Scratch,
    texts::Texts,
};
use crate::{
    request::Request,
    work::{Progress, Yielded},
};

/// The inspection of one request. Begin a phase, and then call [`advance`](Self::advance) until the
/// phase is done.
#[derive(Debug)]
pub struct Inspection {
    program: Arc<Program>,
    exceptions: Arc<[Exception]>,
    pub(super) state: State,
    threshold: i64,
    next_step: usize,
    /// The index after the last step of the current phase.
    end: usize,
}

impl Inspection {
    /// Starts an inspection that denies the request once its score reaches `threshold`.
    pub fn new(program: Arc<Program>, exceptions: Arc<[Exception]>, threshold: i64) -> Self {
        let state = State::new(&program, threshold);
        Self {
            program,
            exceptions,
            state,
            threshold,
            next_step: 0,
            end: 0,
        }
    }

    /// Multiplies the default work limit, which is enough for a body of 256 KiB.
    pub fn with_work_factor(mut self, factor: usize) -> Self {
        self.state.texts.work.multiply_max(factor);
        self
    }

    /// Begins a phase. If the phase before is not done, its remaining rules are skipped.
    pub fn begin(&mut self, phase: Phase) {
        if self.state.is_suspended() {
            self.state.abandon_rule();
        }
        self.state.texts.abandon();
        self.state.values.begin(phase);
        let steps = self.program.phase(phase);
        self.next_step = steps.start;
        self.end = steps.end;
    }

    /// Continues the phase for about `work` nanoseconds. The part of the request that the phase
    /// inspects must not change until the phase is done.
    pub fn advance(&mut self, request: &Request, scratch: &mut Scratch, work: usize) -> Progress {
        scratch.prepare(&self.program);
        self.state.texts.work.begin_time_slice(work);
        self.add_values(request);

        loop {
            let state = &mut self.state;
            if state.texts.work.is_exhausted() {
                return Progress::TooMuch;
            }
            if state.texts.work.must_yield() {
                return Progress::More;
            }

            // The prefilter surveys all new values before any rule runs.
            if let Some(value) = state.values.get(state.survey.next_value()) {
                // A yield needs no handling here: the next iteration sees that the time slice is
                // over.
                let _ = state
                    .survey
                    .add(value, &mut state.texts, &self.program, scratch);
            } else if self.has_next_step() {
                self.run_step(scratch);
            } else {
                return Progress::Done;
            }
        }
    }

    /// Adds the values of the current phase, until they are complete or the time slice ends.
    fn add_values(&mut self, request: &Request) {
        let state = &mut self.state;
        if !state.values.is_adding() {
            return;
        }
        let added = state.values.advance(request, &mut state.texts);
        if added.is_ok() {
            state
                .survey
                .prepare(state.values.len(), &self.program.filter);
        }
    }

    fn has_next_step(&self) -> bool {
        // A rule that stops the engine still runs to its end.
        self.next_step < self.end && (!self.state.is_stopped || self.state.is_suspended())
    }

    fn run_step(&mut self, scratch: &mut Scratch) {
        let program = &*self.program;
        let index = self.next_step;
        self.next_step += 1;
        let Some(step) = program.steps.get(index) else {
            return;
        };
        if !self.state.may_match(step) {
            return;
        }

        let mut run = Run {
            state: &mut self.state,
            program,
            step,
            exceptions: &self.exceptions,
            scratch,
        };
        self.next_step = match run.run() {
            Ok(true) => step.next.unwrap_or(index + 1),
            Ok(false) => index + 1,
            // The same step resumes in the next time slice.
            Err(Yielded) => index,
        };
    }

    /// Frees the values, which takes milliseconds for a large body. Only the results can be used
    /// afterwards.
    pub fn release(&mut self) {
        let state = &mut self.state;
        state.texts = Texts::without_memory(state.texts.work);
        state.values = Default::default();
        state.variables = Default::default();
        state.survey = Default::default();
    }

    /// True if the request has reached the threshold, or a rule has refused it directly.
    pub fn is_denied(&self) -> bool {
        (self.state.is_denied || self.state.score >= self.threshold) && !self.state.only_detects
    }

    /// Returns the sum of the points for all findings.
    pub fn score(&self) -> i64 {
        self.state.score
    }

    /// Returns the work so far, in nanoseconds. It is an estimate that does not depend on the
    /// processor, but is lower if the [`Scratch`] has seen similar requests.
    pub fn work(&self) -> usize {
        self.state.texts.work.done()
    }

    /// Returns the memory for the values and their transformations, in bytes. A long value is
    /// cached in each form that a rule reads: up to about 45 copies with the Core Rule Set.
    pub fn memory(&self) -> usize {
        self.state.texts.memory()
    }

    /// Returns the number of searches by regular expressions.
    pub fn searches(&self) -> u64 {
        self.state.searches
    }

    /// Returns the findings, in the order of the rules.
    pub fn findings(&self) -> &[Finding] {
        &self.state.findings
    }
}

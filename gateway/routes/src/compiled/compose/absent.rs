//! Finds expressions that would fail if an optional or conditional step has no value. Such an
//! expression would turn a partial failure into a total one, and only at run time.

use expression::{Absence, AbsenceEffect, Name, Program};
use model::{Compose, compose::Step};
use serde_json::Value;

use super::{
    graph::StepSet,
    names::{Source, source},
};

/// The steps whose values may be absent in the expressions of one step, or of the response.
pub(super) struct Absences<'c> {
    spec: &'c Compose,
    sources: &'c [Source],
    /// The step that contains the expressions, or `None` for the response.
    current_step: Option<&'c Step>,
    /// The steps that this step's condition has checked to be present.
    present: StepSet,
}

/// Which part of a step's result is absent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The value, the status and the headers.
    All,
    /// The status and the headers.
    Response,
    /// The elements of a fan-out (`each`) whose requests have failed.
    Elements,
}

impl<'c> Absences<'c> {
    /// `current_step` is the index of the step with the expressions, or `None` for the response.
    pub(super) fn new(
        spec: &'c Compose,
        sources: &'c [Source],
        current_step: Option<usize>,
    ) -> Self {
        let current_step = current_step.and_then(|step| spec.steps.values().nth(step));
        Self {
            spec,
            sources,
            current_step,
            present: StepSet::EMPTY,
        }
    }

    /// Records that the following expressions run only if this condition is true.
    pub(super) fn rely_on(&mut self, condition: &Program) {
        // A condition that fails without a value counts as false, so it proves that the value is
        // present. That does not hold with `?:`, `.?` or `||`, which may avoid the failing part.
        let has_alternatives = condition.text().contains(['?', '|']);
        for step in self.referenced_steps(condition).iter() {
            let effect = self.effect(condition, step, Part::All);
            if effect.tests_presence || (effect.fails && !has_alternatives) {
                self.present.insert(step);
            }
        }
    }

    /// Returns an error message for each absent value that would make the expression fail.
    pub(super) fn check(&self, program: &Program, must_not_be_null: bool) -> Vec<String> {
        let is_error = |effect: AbsenceEffect| effect.fails || (must_not_be_null && effect.is_null);
        let mut messages = Vec::new();
        for index in self.referenced_steps(program).iter() {
            let Some((name, step)) = self.spec.steps.iter().nth(index) else {
                continue;
            };
            if step.each.is_some() && self.reads_response(program, index) {
                messages.push(format!(
                    "steps.{name} has no status and no headers, because {name} sends several \
                     requests"
                ));
                continue;
            }

            // Expressions in an optional step are allowed to fail.
            if self.current_step.is_some_and(|current| current.optional) {
                continue;
            }
            let is_unguarded = self.may_be_absent(step, program) && !self.present.contains(index);
            if is_unguarded && is_error(self.effect(program, index, Part::All)) {
                let needs_response = self.effect(program, index, Part::Response).fails;
                let message = if needs_response {
                    format!(
                        "needs the response of {name}, which may be missing: ask \
                         has(steps.{name}.status) first, as has(steps.{name}.status) && \
                         steps.{name}.status == 200"
                    )
                } else {
                    format!(
                        "needs {name}, which may be null: write {name}.?MEMBER.orValue(…), ask \
                         {name} != null first, or give {name} a default"
                    )
                };
                messages.push(message);
            } else if is_error(self.effect(program, index, Part::Elements)) {
                messages.push(format!(
                    "needs all elements of {name}, but those whose request has failed are null: \
                     write ELEMENT.?MEMBER.orValue(…), or {name}.filter(e, e != null)"
                ));
            }
        }
        messages
    }

    fn referenced_steps(&self, program: &Program) -> StepSet {
        let mut steps = StepSet::EMPTY;
        for name in program.names() {
            if let Source::Step(step) | Source::StepStatus(step) | Source::StepHeaders(step) =
                source(self.sources, name)
            {
                steps.insert(step);
            }
        }
        steps
    }

    fn reads_response(&self, program: &Program, step: usize) -> bool {
        program
            .names()
            .iter()
            .any(|name: &Name| is_response(source(self.sources, name), step))
    }

    /// True if the step may have no response when the expression runs.
    fn may_be_absent(&self, step: &Step, program: &Program) -> bool {
        let may_be_skipped = step.when.as_ref().is_some_and(|when| {
            // Two steps with the same condition either both run or are both skipped.
            let has_same_condition = self
                .current_step
                .is_some_and(|current| current.when.as_ref() == Some(when));
            // An expression that repeats the condition is assumed to guard its use of the value.
            !has_same_condition && !program.text().contains(when.trim())
        });
        step.optional || may_be_skipped
    }

    /// Returns what happens to an expression if this part of a step is absent.
    fn effect(&self, program: &Program, index: usize, part: Part) -> AbsenceEffect {
        let Some(step) = self.spec.steps.values().nth(index) else {
            return AbsenceEffect::default();
        };
        let has_default = step
            .default
            .as_ref()
            .is_some_and(|value| *value != Value::Null);
        // An optional fan-out yields `null` for each failed request. With `add`, the responses
        // become members of the elements, so the elements themselves remain.
        let has_null_elements =
            step.optional && step.each.as_ref().is_some_and(|each| each.add.is_none());

        program.absence_effect(&|name| match (source(self.sources, name), part) {
            (Source::Step(referenced), Part::All) if referenced == index && !has_default => {
                Some(Absence::Null)
            }
            (Source::Step(referenced), Part::Elements)
                if referenced == index && has_null_elements =>
            {
                Some(Absence::NullElements)
            }
            (source, Part::All | Part::Response) if is_response(source, index) => {
                Some(Absence::Missing)
            }
            _ => None,
        })
    }
}

/// True for the status and the headers of this step.
fn is_response(source: Source, step: usize) -> bool {
    matches!(source, Source::StepStatus(index) | Source::StepHeaders(index) if index == step)
}

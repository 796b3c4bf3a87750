//! Selects the values that a rule compares.
//!
//! A *link* is one `SecRule` of a chain, and a *target* is one of its variables, such as `ARGS:id`.
//! Request values are compared where they are stored. *Derived* values (counts, `TX` variables and
//! earlier matches) are collected first.

use smallvec::SmallVec;

use super::{
    effect::Effect,
    exception::Exception,
    operator::{Operator, parse_integer},
    rule::Link,
    run::{Origin, Run, State},
    target::{List, RuleTarget, Selector, Source, lists_of},
    texts::{Span, TextId, Texts, ValueContent},
    variables::Content,
};
use crate::work::Yielded;

/// The cost per variable, and per byte of its name, in nanoseconds.
const VARIABLE_COST: usize = 60;
const NAME_BYTE_COST: usize = 2;

/// A value that a link compares.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    /// The variable and the name within it: `ARGS` and `id` for `ARGS:id`.
    pub variable: &'static str,
    pub name: Span,
    pub text: TextId,
    /// `None` for a value that rules have computed.
    list: Option<List>,
    /// The request value from which this value comes. Exceptions refer to that.
    pub origin: Origin,
}

/// A target's derived values: computed by rules, or a count. Collecting them can yield.
#[derive(Debug, Default)]
pub(super) struct Derived {
    candidates: SmallVec<Candidate, 1>,
    /// The number of values that the target selects.
    count: usize,
    /// The index of the value, match or variable at which collecting resumes after a yield.
    next: usize,
    is_complete: bool,
}

impl Derived {
    /// Counts a value, and stores it unless only the number is needed.
    fn add(&mut self, target: &RuleTarget, store: impl FnOnce() -> Option<Candidate>) {
        self.count += 1;
        if !target.is_count {
            self.candidates.extend(store());
        }
    }
}

impl Run<'_> {
    /// Returns a value of the request if the target selects it.
    pub(super) fn candidate(
        &mut self,
        target: &RuleTarget,
        list: List,
        index: usize,
    ) -> Option<Candidate> {
        let value = self.state.values.get(index)?;
        if !matches!(target.selector, Selector::All) {
            let (name, work) = self.state.texts.bytes_and_work(value.name);
            if !target.selects_metered(name, work) {
                return None;
            }
        }

        let variable = target.variable;
        let name = value.name;
        let State { texts, mark, .. } = &mut *self.state;
        // A short value is opened as a temporary text. The mark lets the run release it afterwards.
        *mark = matches!(value.content, ValueContent::Short { .. }).then(|| texts.mark());

        let text = texts.open(value.content);
        let origin = Origin {
            variable,
            name,
            value: texts.span(text),
            is_count: false,
        };
        Some(Candidate {
            variable,
            name,
            text,
            list: Some(list),
            origin,
        })
    }

    /// Collects a target's derived values. After a yield, call it again with the same `derived`.
    /// `parameter` is the argument of the link's operator.
    pub(super) fn derive<'d>(
        &mut self,
        link: &Link,
        target: &RuleTarget,
        parameter: &[u8],
        derived: &'d mut Derived,
    ) -> Result<&'d [Candidate], Yielded> {
        if derived.is_complete {
            return Ok(&derived.candidates);
        }

        match (target.source, &target.selector) {
            (Source::Request(lists), _) => self.count_values(target, lists, derived)?,
            (Source::Matched { all, names }, _) => self.add_matches(target, all, names, derived)?,
            (Source::Tx, Selector::Tx(id)) => {
                let (content, origin) = self.variable(*id);
                let name = self.program.names.name(*id);
                let texts = &mut self.state.texts;
                if content != Content::Absent {
                    derived.add(target, || {
                        store_variable(target, name, content, origin, texts)
                    });
                }
            }
            (Source::Tx, _) => self.add_variables(target, derived)?,
        }

        if target.is_count {
            let count = self.store_count(link, target, parameter, derived.count);
            derived.candidates.extend(count);
        }
        derived.is_complete = true;
        Ok(&derived.candidates)
    }

    /// Counts the request values that a target such as `&ARGS` selects.
    fn count_values(
        &mut self,
        target: &RuleTarget,
        lists: &[List],
        derived: &mut Derived,
    ) -> Result<(), Yielded> {
        let State { texts, values, .. } = &mut *self.state;
        // A variable's lists were added in this order, so the indexes are ascending.
        for range in lists.iter().map(|list| values.range(*list)) {
            for index in range.start.max(derived.next)..range.end {
                if texts.work.must_yield() {
                    derived.next = index;
                    return Err(Yielded);
                }

                let Some(value) = values.get(index) else {
                    break;
                };
                let (name, work) = texts.bytes_and_work(value.name);
                if target.selects_metered(name, work) {
                    derived.count += 1;
                }
            }
        }
        Ok(())
    }

    /// Adds the last match (`MATCHED_VAR`), or all matches (`MATCHED_VARS`). With `uses_names`,
    /// adds their names instead of their values.
    fn add_matches(
        &mut self,
        target: &RuleTarget,
        includes_all: bool,
        uses_names: bool,
        derived: &mut Derived,
    ) -> Result<(), Yielded> {
        let State { texts, matches, .. } = &mut *self.state;
        let first = if includes_all {
            derived.next
        } else {
            matches.len().saturating_sub(1)
        };
        derived.candidates.reserve(matches.len() - first);

        for (index, matched) in matches.iter().enumerate().skip(first) {
            if texts.work.must_yield() {
                derived.next = index;
                return Err(Yielded);
            }

            derived.add(target, || {
                let value = if uses_names {
                    texts.store_label(matched.variable, matched.name)
                } else {
                    matched.value
                };
                Some(Candidate {
                    variable: matched.variable,
                    name: matched.name,
                    text: texts.add(value),
                    list: None,
                    origin: matched.origin,
                })
            });
        }
        Ok(())
    }

    /// Adds the variables whose names a pattern selects.
    fn add_variables(&mut self, target: &RuleTarget, derived: &mut Derived) -> Result<(), Yielded> {
        let State {
            texts, variables, ..
        } = &mut *self.state;
        for variable in variables.changed(&self.program.names, derived.next) {
            if texts.work.must_yield() {
                derived.next = variable.index;
                return Err(Yielded);
            }

            let name = variable.name;
            texts.work.add(VARIABLE_COST + name.len() * NAME_BYTE_COST);
            if target.selects_metered(name, &mut texts.work) {
                derived.add(target, || {
                    store_variable(target, name, variable.content, variable.origin, texts)
                });
            }
        }
        Ok(())
    }

    /// Stores the number of values of a target, unless it can't match or has an exception.
    fn store_count(
        &mut self,
        link: &Link,
        target: &RuleTarget,
        parameter: &[u8],
        count: usize,
    ) -> Option<Candidate> {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        // A numeric test can be decided here. If the link would not match, nothing needs to be
        // stored.
        if let Operator::Number(test, _) = &link.operator
            && test.is_match(count, parse_integer(parameter)) == link.is_negated
        {
            return None;
        }

        let rule = &self.step.rule;
        let texts = &mut self.state.texts;
        let ignores = |exception: &Exception| {
            exception.applies_to(rule) && exception.excludes_count(target, &mut texts.work)
        };
        if self.exceptions.iter().any(ignores) {
            return None;
        }

        let value = texts.store_number(count);
        let name = if let Selector::Name(name) = &target.selector {
            texts.store(name)
        } else {
            Span::default()
        };
        let origin = Origin {
            variable: target.variable,
            name,
            value,
            is_count: true,
        };
        Some(Candidate {
            variable: target.variable,
            name,
            text: texts.add(value),
            list: None,
            origin,
        })
    }

    /// True if the rule must ignore this value.
    pub(super) fn is_excluded(&mut self, link: &Link, candidate: Candidate) -> bool {
        let rule = &self.step.rule;
        let mut exceptions = self
            .exceptions
            .iter()
            .filter(|exception| exception.applies_to(rule));
        let Some(list) = candidate.list else {
            // A derived value is excluded if the request value that it came from is.
            let Origin { variable, name, .. } = candidate.origin;
            let (name, work) = self.state.texts.bytes_and_work(name);
            return exceptions.any(|exception| {
                lists_of(variable)
                    .iter()
                    .any(|list| exception.excludes(*list, name, work))
            });
        };

        let (name, work) = self.state.texts.bytes_and_work(candidate.name);
        // Earlier rules can exclude targets for this request, as with `ctl:ruleRemoveTargetById`.
        let excluded_by_ctl = self.state.changes.iter().flat_map(|effect| match effect {
            Effect::Exclude(filter, targets) if filter.is_match(rule) => targets.as_ref(),
            _ => &[][..],
        });
        let mut exclusions = link.excluded.iter().chain(excluded_by_ctl);
        exclusions.any(|target| target.excludes(list, name, work))
            || exceptions.any(|exception| exception.excludes(list, name, work))
    }
}

/// Stores a `TX` variable as a candidate. Returns `None` if it has no value.
fn store_variable(
    target: &RuleTarget,
    name: &[u8],
    content: Content,
    origin: Origin,
    texts: &mut Texts,
) -> Option<Candidate> {
    let value = content.store(texts)?;
    let name = texts.store(name);
    let text = texts.add(value);
    Some(Candidate {
        variable: target.variable,
        name,
        text,
        list: None,
        origin,
    })
}

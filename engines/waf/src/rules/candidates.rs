//! Selects the values that a rule compares.

use smallvec::SmallVec;

use super::{
    effect::Effect,
    exception::Exception,
    operator::{Operator, number},
    rule::Link,
    run::{Match, Origin, Run, State},
    target::{List, Selector, Source, Target, lists_of},
    texts::{Span, TextId},
    variables::Content,
};

/// The time for looking at a variable, and for each byte of its name, in nanoseconds.
const VARIABLE_COST: usize = 60;
const NAME_BYTE_COST: usize = 2;

/// A value that a link compares.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub variable: &'static str,
    pub name: Span,
    pub text: TextId,
    /// `None` for a value that rules have computed.
    list: Option<List>,
    pub origin: Origin,
}

/// Values that rules have computed.
pub(super) type Candidates = SmallVec<[Candidate; 1]>;

impl Run<'_> {
    /// Returns a value of the request if the target selects it.
    pub(super) fn candidate(&mut self, target: &Target, list: List, index: usize) -> Option<Candidate> {
        let value = self.state.values.get(index)?;
        if !matches!(target.selector, Selector::All) {
            let (name, work) = self.state.texts.bytes_and_work(value.name);
            target.selects_counting(name, work).then_some(())?;
        }
        let (variable, name) = (target.variable, value.name);
        let origin = Origin { variable, name, value: self.state.texts.span(value.text), is_count: false };
        Some(Candidate { variable, name, text: value.text, list: Some(list), origin })
    }

    /// Returns the number of values that a target selects, unless that number can't match.
    pub(super) fn count(&mut self, link: &Link, target: &Target, parameter: &[u8]) -> Option<Candidate> {
        let rule = &self.step.rule;
        let work = &mut self.state.texts.work;
        let ignores =
            |exception: &Exception| exception.applies_to(rule) && exception.excludes_count(target, work);
        if self.exceptions.iter().any(ignores) {
            return None;
        }
        let count = match (target.source, &target.selector) {
            (Source::Request(lists), _) => {
                let values = lists.iter().flat_map(|list| self.state.values.range(*list));
                let names = values.filter_map(|index| self.state.values.get(index)).map(|value| value.name);
                let is_selected = |name: &Span| {
                    let (name, work) = self.state.texts.bytes_and_work(*name);
                    target.selects_counting(name, work)
                };
                names.filter(is_selected).count()
            }
            (Source::Tx, Selector::Tx(id)) => usize::from(self.variable(*id).0 != Content::Absent),
            _ => self.derived(target).len(),
        };
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        if let Operator::Number(test, _) = &link.operator
            && test.is_match(count, number(parameter)) == link.is_negated
        {
            return None;
        }
        let value = self.state.texts.store_number(count);
        let name = if let Selector::Name(name) = &target.selector {
            self.state.texts.store(name)
        } else {
            Span::default()
        };
        let origin = Origin { variable: target.variable, name, value, is_count: true };
        let text = self.state.texts.add(value);
        Some(Candidate { variable: target.variable, name, text, list: None, origin })
    }

    /// Returns the values of a target that rules have computed.
    pub(super) fn derived(&mut self, target: &Target) -> Candidates {
        let State { texts, variables, matches, .. } = &mut *self.state;
        match (target.source, &target.selector) {
            (Source::Matched { all, names }, _) => {
                let first = if all { 0 } else { matches.len().saturating_sub(1) };
                let matches = matches.get(first..).unwrap_or_default().iter();
                let candidate = |found: &Match| {
                    let value =
                        if names { texts.store_label(found.variable, found.name) } else { found.value };
                    let text = texts.add(value);
                    Candidate {
                        variable: found.variable,
                        name: found.name,
                        text,
                        list: None,
                        origin: found.origin,
                    }
                };
                matches.map(candidate).collect()
            }
            (_, Selector::Tx(id)) => {
                let (content, origin) = self.variable(*id);
                let name = self.program.names.name(*id);
                let texts = &mut self.state.texts;
                let Some(value) = content.store(texts) else { return SmallVec::new() };
                let (name, text) = (texts.store(name), texts.add(value));
                SmallVec::from_iter([Candidate { variable: target.variable, name, text, list: None, origin }])
            }
            _ => {
                let found = variables.find(&self.program.names, |name| {
                    texts.work.add(VARIABLE_COST + name.len() * NAME_BYTE_COST);
                    target.selects_counting(name, &mut texts.work)
                });
                let candidate = |(name, content, origin): (Vec<u8>, Content, Origin)| {
                    let value = content.store(texts)?;
                    let (name, text) = (texts.store(&name), texts.add(value));
                    Some(Candidate { variable: target.variable, name, text, list: None, origin })
                };
                found.into_iter().filter_map(candidate).collect()
            }
        }
    }

    /// True if the rule must ignore this value.
    pub(super) fn is_excluded(&mut self, link: &Link, candidate: Candidate) -> bool {
        let rule = &self.step.rule;
        let Some(list) = candidate.list else {
            // Rules have computed it from a value of the request.
            let Origin { variable, name, .. } = candidate.origin;
            let (name, work) = self.state.texts.bytes_and_work(name);
            let is_ignored = |exception: &Exception| {
                exception.applies_to(rule)
                    && lists_of(variable).iter().any(|list| exception.excludes(*list, name, work))
            };
            return self.exceptions.iter().any(is_ignored);
        };
        let (name, work) = self.state.texts.bytes_and_work(candidate.name);
        let by_changes = self.state.changes.iter().flat_map(|effect| match effect {
            Effect::Exclude(filter, targets) if filter.is_match(rule) => targets.as_ref(),
            _ => &[][..],
        });
        link.excluded.iter().chain(by_changes).any(|target| target.excludes(list, name, work))
            || self
                .exceptions
                .iter()
                .any(|exception| exception.applies_to(rule) && exception.excludes(list, name, work))
    }
}

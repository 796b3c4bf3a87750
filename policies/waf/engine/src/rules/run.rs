//! Runs single rules on the values of one request.
//!
//! A rule is a chain of *links*, all of which must match. Running it is a nest of loops: over its
//! links, their targets (such as `ARGS`), the lists of a target, the values of a list, and the
//! transformations of a value.
//!
//! The time slice can end in any of them. `Err(Yielded)` then unwinds the loops, and each saves its
//! index in [`Position`]. On the next call, each loop takes its index back, which resets it to 0.

use std::{borrow::Cow, mem::take};

use smallvec::SmallVec;

use super::{
    candidates::{Candidate, Derived},
    effect::Effect,
    exception::Exception,
    finding::Finding,
    operator::OperatorPosition,
    program::{Program, Step},
    rule::{Decision, Link},
    scratch::Scratch,
    search::{FirstMatch, Groups, Search},
    survey::Survey,
    target::{List, RuleTarget, Source},
    texts::{Mark, Span, TextId, Texts},
    values::Values,
    variables::{Content, Variables},
};
use crate::work::{WorkMeter, Yielded};

/// The cost of selecting a value, in nanoseconds.
const VALUE_COST: usize = 8;
/// The fixed cost of running an operator on a value, in nanoseconds.
const COMPARISON_COST: usize = 50;
/// The cost of applying a match, in nanoseconds.
const MATCH_COST: usize = 250;
/// The cost of comparing a match with an earlier one, in nanoseconds.
const EARLIER_MATCH_COST: usize = 3;
/// From this length on, exceptions are checked before a value is compared.
const LONG_BYTES_MIN: usize = 64;

/// The request value that led to a match.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Origin {
    /// Empty if the match depends on no value of the request.
    pub variable: &'static str,
    pub name: Span,
    pub value: Span,
    /// True if the value is a count, such as `&ARGS`.
    pub is_count: bool,
}

/// A value that matched.
#[derive(Debug, Clone, Copy)]
pub(super) struct Match {
    pub variable: &'static str,
    pub name: Span,
    /// After the transformations.
    pub value: Span,
    /// The part of `value` that the operator matched.
    pub part: Span,
    pub origin: Origin,
}

impl Match {
    /// True if both matches are in the same value. The transformations of short values are not
    /// cached, so equal bytes can have different spans.
    fn is_same(&self, other: &Self, texts: &Texts) -> bool {
        if self.origin != other.origin {
            return false;
        }
        self.value == other.value
            || (self.name == other.name && texts.bytes(self.value) == texts.bytes(other.value))
    }
}

/// The state of one request.
#[derive(Debug, Default)]
pub(super) struct State {
    pub texts: Texts,
    pub values: Values,
    pub variables: Variables,
    /// The results of the prefilter: which values satisfy which conditions.
    pub survey: Survey,
    /// Set if the current value's text and its transformations are dropped after the comparison.
    pub mark: Option<Mark>,
    /// The values that matched in the current rule. Only the latest are kept, unless the rule reads
    /// all.
    pub matches: SmallVec<Match, 4>,
    /// Effects on later rules.
    pub changes: Vec<Effect>,
    pub findings: Vec<Finding>,
    /// The anomaly score so far.
    pub score: i64,
    /// The points of the current match.
    pub points: i64,
    /// The number of searches by regular expressions.
    pub searches: u64,
    /// True once a rule with the action `deny` has matched.
    pub is_denied: bool,
    /// True if a rule has switched the engine to `DetectionOnly`.
    pub only_detects: bool,
    /// True if no further rules run, as after the action `allow`.
    pub is_stopped: bool,
    position: Position,
}

/// The position at which the current rule has yielded. Each loop saves its index here, and restores
/// it when the rule resumes.
#[derive(Debug, Default)]
struct Position {
    /// `None` unless a rule has yielded.
    link: Option<usize>,
    /// True if a value has matched in the current link.
    has_match: bool,
    /// The operator's expanded parameter. Expanding it again could give another result, because
    /// matches can change variables.
    parameter: Option<Vec<u8>>,
    target: usize,
    list: usize,
    /// The values of the current target, if they are computed and not read from the request.
    derived: Option<Box<Derived>>,
    value: usize,
    /// The selected value. Saved so that a long name is not compared again each time the rule
    /// resumes.
    candidate: Option<Candidate>,
    /// True if no exception excludes the value.
    has_passed_exclusions: bool,
    /// The number of transformations whose inputs were compared.
    tested_transforms: usize,
    /// The progress of a regex.
    search: Option<Search>,
    /// The progress of any other operator.
    operator: OperatorPosition,
}

/// A running link.
struct Comparison<'a> {
    /// The index of this link in its chain.
    link_index: usize,
    link: &'a Link,
    /// The operator's parameter, with its macros expanded.
    parameter: Cow<'a, [u8]>,
}

impl State {
    pub(super) fn new(program: &Program, threshold: i64) -> Self {
        let mut state = Self {
            texts: Texts::new(),
            ..Self::default()
        };
        state.texts.work = WorkMeter::for_level(program.paranoia);
        if let Some(id) = program.threshold {
            state
                .variables
                .set(id, Content::Number(threshold), Origin::default());
        }
        state
    }

    /// True if a rule has begun, and is not complete.
    pub(super) fn is_suspended(&self) -> bool {
        self.position.link.is_some()
    }

    /// Drops a rule that has yielded.
    pub(super) fn abandon_rule(&mut self) {
        self.position = Position::default();
    }

    /// True if a value satisfies the condition of a rule, or the rule has none.
    pub(super) fn may_match(&self, step: &Step) -> bool {
        step.condition_index
            .is_none_or(|bit| self.survey.is_met(bit))
    }
}

/// The execution of one rule.
pub(super) struct Run<'a> {
    pub state: &'a mut State,
    pub program: &'a Program,
    pub step: &'a Step,
    pub exceptions: &'a [Exception],
    pub scratch: &'a mut Scratch,
}

impl Run<'_> {
    /// Runs the rule, or resumes it. Returns true if all of its links match.
    pub(super) fn run(&mut self) -> Result<bool, Yielded> {
        let rule = &self.step.rule;
        let first_link = match self.state.position.link.take() {
            Some(link_index) => link_index,
            None if self.is_removed() => return Ok(false),
            None => {
                self.state.matches.clear();
                self.state.points = 0;
                0
            }
        };

        for (link_index, link) in rule.links.iter().enumerate().skip(first_link) {
            let Ok(is_match) = self.run_link(link_index, link) else {
                self.state.position.link = Some(link_index);
                return Err(Yielded);
            };
            if !is_match {
                return Ok(false);
            }
        }

        match rule.decision {
            Decision::Deny => self.state.is_denied = true,
            Decision::Allow => self.state.is_stopped = true,
            Decision::Pass => {}
        }
        Ok(true)
    }

    /// True if an earlier rule or an exception has switched the rule off.
    fn is_removed(&self) -> bool {
        let rule = &self.step.rule;
        let removes =
            |effect: &Effect| matches!(effect, Effect::Remove(filter) if filter.is_match(rule));
        let ignores =
            |exception: &Exception| exception.is_for_whole_request() && exception.applies_to(rule);
        self.state.changes.iter().any(removes) || self.exceptions.iter().any(ignores)
    }

    /// Compares all values of a link. Returns true if one matches.
    fn run_link(&mut self, link_index: usize, link: &Link) -> Result<bool, Yielded> {
        let mut comparison = Comparison {
            link_index,
            link,
            parameter: Cow::default(),
        };
        if link.is_always() {
            self.record_match(&comparison, None);
            return Ok(take(&mut self.state.position.has_match));
        }

        let template = link.operator.parameter();
        if let Some(template) = template {
            comparison.parameter = match self.state.position.parameter.take() {
                Some(saved) => Cow::Owned(saved),
                None => self.render(template),
            };
        }

        let first_target = take(&mut self.state.position.target);
        for (index, target) in link.targets.iter().enumerate().skip(first_target) {
            if let Err(Yielded) = self.compare_target(&comparison, target) {
                self.state.position.target = index;
                self.state.position.parameter = template.map(|_| comparison.parameter.into_owned());
                return Err(Yielded);
            }
        }
        Ok(take(&mut self.state.position.has_match))
    }

    /// Returns the index of a link's prefilter condition. Only the first link can have one.
    fn prefilter_bit(&self, comparison: &Comparison<'_>) -> Option<usize> {
        if comparison.link_index == 0 {
            self.step.condition_index
        } else {
            None
        }
    }

    /// Compares all values that a target selects.
    fn compare_target(
        &mut self,
        comparison: &Comparison<'_>,
        target: &RuleTarget,
    ) -> Result<(), Yielded> {
        if !target.is_count
            && let Source::Request(lists) = target.source
        {
            let first_list = take(&mut self.state.position.list);
            for (index, list) in lists.iter().enumerate().skip(first_list) {
                self.compare_list(comparison, target, *list)
                    .inspect_err(|_| self.state.position.list = index)?;
            }
            return Ok(());
        }

        let mut derived = match self.state.position.derived.take() {
            Some(saved) => *saved,
            None => Derived::default(),
        };
        let result = self.compare_derived(comparison, target, &mut derived);
        if result.is_err() {
            self.state.position.derived = Some(Box::new(derived));
        }
        result
    }

    /// Compares a target's derived values: computed by rules, or a count.
    fn compare_derived(
        &mut self,
        comparison: &Comparison<'_>,
        target: &RuleTarget,
        derived: &mut Derived,
    ) -> Result<(), Yielded> {
        let candidates = self.derive(comparison.link, target, &comparison.parameter, derived)?;
        let first_value = take(&mut self.state.position.value);
        for (index, candidate) in candidates.iter().enumerate().skip(first_value) {
            self.compare(comparison, *candidate)
                .inspect_err(|_| self.state.position.value = index)?;
        }
        Ok(())
    }

    /// Compares the values of one list, except for the values that the prefilter has ruled out.
    fn compare_list(
        &mut self,
        comparison: &Comparison<'_>,
        target: &RuleTarget,
        list: List,
    ) -> Result<(), Yielded> {
        let values = self.state.values.range(list);
        let bit = self.prefilter_bit(comparison);
        let resume_index = take(&mut self.state.position.value);
        let mut remaining = values.start.max(resume_index)..values.end;
        loop {
            let next = match bit {
                Some(bit) => self.state.survey.first_satisfying(remaining.clone(), bit),
                None => remaining.next(),
            };
            let Some(index) = next else {
                return Ok(());
            };
            remaining.start = index + 1;

            self.compare_value(comparison, target, list, index)
                .inspect_err(|_| self.state.position.value = index)?;
            self.state.texts.work.add(VALUE_COST);
        }
    }

    /// Compares a value of the request, if the target selects it.
    fn compare_value(
        &mut self,
        comparison: &Comparison<'_>,
        target: &RuleTarget,
        list: List,
        index: usize,
    ) -> Result<(), Yielded> {
        self.state.texts.work.check()?;
        let saved = self.state.position.candidate.take();
        let Some(candidate) = saved.or_else(|| self.candidate(target, list, index)) else {
            return Ok(());
        };

        self.compare(comparison, candidate)
            .inspect_err(|_| self.state.position.candidate = Some(candidate))?;
        if let Some(mark) = self.state.mark.take() {
            self.state.texts.drop_since(mark, candidate.text);
        }
        Ok(())
    }

    /// Transforms and compares a value. Transformations are cached, so resuming does not repeat
    /// them.
    fn compare(
        &mut self,
        comparison: &Comparison<'_>,
        candidate: Candidate,
    ) -> Result<(), Yielded> {
        let link = comparison.link;
        let mut text = candidate.text;
        // Reset this before the early return. A transformation can turn out to be a no-op just
        // before a yield, and the saved count must not carry over to the next value.
        let tested_transforms = take(&mut self.state.position.tested_transforms);
        let effective_transforms = self.state.texts.changed_by(text);
        if !effective_transforms.intersects(link.transform_set) {
            return self.compare_text(comparison, candidate, text);
        }

        for (index, transform) in link.transforms.iter().enumerate() {
            let before = text;
            let texts = &mut self.state.texts;
            let transformed = texts
                .work
                .check()
                .and_then(|()| texts.transform(text, *transform));
            text = transformed.inspect_err(|_| {
                self.state.position.tested_transforms = tested_transforms.max(index)
            })?;
            // With `multiMatch`, a text is also compared before a transformation changes it.
            let is_compared_already = index < tested_transforms;
            if link.is_multi_match && text != before && !is_compared_already {
                self.compare_text(comparison, candidate, before)
                    .inspect_err(|_| self.state.position.tested_transforms = index)?;
            }
        }
        self.compare_text(comparison, candidate, text)
            .inspect_err(|_| self.state.position.tested_transforms = link.transforms.len())
    }

    /// Compares one text, and runs the effects of a match.
    fn compare_text(
        &mut self,
        comparison: &Comparison<'_>,
        candidate: Candidate,
        text: TextId,
    ) -> Result<(), Yielded> {
        let link = comparison.link;
        let has_passed_exclusions = take(&mut self.state.position.has_passed_exclusions);
        if let Some(bit) = self.prefilter_bit(comparison)
            && !self.state.texts.may_match(text, bit)
        {
            return Ok(());
        }

        // Exclusions are checked before the search in a long text, but only after a match in a
        // short text, for which the search is the cheaper step.
        let value = self.state.texts.span(text);
        let is_long = value.len() >= LONG_BYTES_MIN;
        if is_long && !has_passed_exclusions && self.is_excluded(link, candidate) {
            return Ok(());
        }

        let first_match = self
            .search(comparison, value)
            .inspect_err(|_| self.state.position.has_passed_exclusions = is_long)?;
        let FirstMatch { range, groups } = match first_match {
            Some(first_match) if !link.is_negated => first_match,
            None if link.is_negated => FirstMatch::without_groups(0..value.len()),
            _ => return Ok(()),
        };
        if !is_long && self.is_excluded(link, candidate) {
            return Ok(());
        }

        let matched = Match {
            variable: candidate.variable,
            name: candidate.name,
            value,
            part: Texts::part(value, &range),
            origin: candidate.origin,
        };
        self.record_match(comparison, Some((matched, &groups)));
        Ok(())
    }

    /// Runs the operator on a text, or continues it.
    fn search(
        &mut self,
        comparison: &Comparison<'_>,
        value: Span,
    ) -> Result<Option<FirstMatch>, Yielded> {
        let State {
            texts,
            position,
            searches,
            ..
        } = &mut *self.state;
        let (bytes, work) = texts.bytes_and_work(value);
        work.check()?;

        let first_match = if let Some(Some(regex)) = self.step.regexes.get(comparison.link_index) {
            let first_match =
                regex.find(bytes, &mut position.search, &mut self.scratch.tables, work)?;
            *searches += 1;
            first_match
        } else {
            let operator = &comparison.link.operator;
            let range =
                operator.advance(bytes, &comparison.parameter, &mut position.operator, work)?;
            range.map(FirstMatch::without_groups)
        };
        work.add(COMPARISON_COST);
        Ok(first_match)
    }

    /// Records a match, and runs its effects. `matched` is `None` for a link that always matches
    /// without comparing a value.
    fn record_match(&mut self, comparison: &Comparison<'_>, matched: Option<(Match, &Groups)>) {
        let Comparison {
            link_index, link, ..
        } = *comparison;
        self.state.position.has_match = true;
        if let Some((matched, groups)) = matched {
            self.store_match(matched, link_index);
            if link.captures {
                self.set_captures(matched, groups);
            }
        }

        for effect in &link.effects {
            self.apply(effect);
        }
        let is_last_link = link_index + 1 == self.step.rule.links.len();
        if is_last_link {
            self.report();
        }
    }

    /// Stores a match for `MATCHED_VARS` and for the finding.
    fn store_match(&mut self, matched: Match, link_index: usize) {
        let State {
            matches,
            texts,
            mark,
            ..
        } = &mut *self.state;

        // A later link may compare the same value again.
        if link_index > 0 {
            texts.work.add(matches.len() * EARLIER_MATCH_COST);
            matches.retain(|earlier| !earlier.is_same(&matched, texts));
        }
        texts.work.add(MATCH_COST);
        // The match refers to the transformed bytes, so they must outlive the comparison.
        if let Some(mark) = mark {
            mark.keep_bytes();
        }

        let len = matches.len();
        if len == matches.capacity() {
            if self.step.rule.reads_all_matches() {
                matches.reserve(texts.work.items_to_reserve::<Match>(len, 1, MATCH_COST));
            } else {
                // Only the last match is read, so the list need not grow.
                matches.clear();
            }
        }
        matches.push(matched);
    }
}

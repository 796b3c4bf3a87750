//! Runs single rules on the values of one request.

use std::{borrow::Cow, ops::Range};

use regex_automata::{Input, util::captures::Captures};
use smallvec::SmallVec;

use super::{
    effect::Effect,
    exception::Exception,
    filter::Bits,
    finding::Finding,
    inspection::WORK_MAX,
    operator::{Operator, number},
    program::{Program, Search, Step},
    rule::{Decision, Link},
    scratch::Scratch,
    target::{List, Selector, Source, Target, lists_of},
    template::Template,
    texts::{Span, TextId, Texts},
    values::Values,
    variables::{Content, Variables},
};

/// The longest match in which groups are searched, since that is slow.
const GROUPS_MAX: usize = 16 * 1024;
/// The time for searching a byte, in nanoseconds.
const REGEX_COST: usize = 1;
const GROUPS_COST: usize = 32;
const SYNTAX_COST: usize = 10;
/// The time for the effects of a match, in nanoseconds.
const MATCH_COST: usize = 200;

/// The value of a request that led to a match.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Origin {
    /// Empty if the match depends on no value of the request.
    pub variable: &'static str,
    pub name: Span,
    pub value: Span,
    /// True if the value is the number of values of the variable.
    pub is_count: bool,
}

/// A value that a link compares.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    variable: &'static str,
    name: Span,
    text: TextId,
    /// `None` for a value that rules have computed.
    list: Option<List>,
    origin: Origin,
}

/// A value that matched.
#[derive(Debug, Clone, Copy)]
pub(super) struct Match {
    variable: &'static str,
    name: Span,
    /// After the transformations.
    pub value: Span,
    pub part: Span,
    pub origin: Origin,
}

/// The state of one request.
#[derive(Debug, Default)]
pub(super) struct State {
    pub texts: Texts,
    pub values: Values,
    pub variables: Variables,
    /// The conditions that some value meets.
    pub met: Bits,
    /// The values that matched in the current rule.
    pub matches: SmallVec<[Match; 4]>,
    /// Effects on later rules.
    pub changes: Vec<Effect>,
    pub findings: Vec<Finding>,
    pub score: i64,
    /// The points of the current match.
    pub points: i64,
    /// The number of searches by regular expressions.
    pub searches: u64,
    pub is_denied: bool,
    pub only_detects: bool,
    pub is_stopped: bool,
    pub is_too_slow: bool,
    /// The most work for the request, in nanoseconds.
    pub work_max: usize,
}

impl State {
    pub(super) fn new(program: &Program, threshold: i64) -> Self {
        let mut state = Self { texts: Texts::new(), work_max: WORK_MAX, ..Self::default() };
        if let Some(id) = program.threshold {
            state.variables.set(id, Content::Number(threshold), Origin::default());
        }
        state
    }

    /// True if the request needs more work than it may have.
    pub(super) fn is_over_limit(&self) -> bool {
        self.is_too_slow || self.texts.work > self.work_max
    }

    /// True if a value meets the condition of a rule, or the rule has none.
    pub(super) fn may_match(&self, step: &Step) -> bool {
        step.bit.is_none_or(|bit| self.met.contains(bit))
    }
}

/// One rule that runs.
pub(super) struct Run<'a> {
    pub state: &'a mut State,
    pub program: &'a Program,
    pub step: &'a Step,
    pub exceptions: &'a [Exception],
    pub scratch: &'a mut Scratch,
}

impl Run<'_> {
    /// Runs the rule. Returns true if all of its links match.
    pub(super) fn run(&mut self) -> bool {
        let rule = &self.step.rule;
        let removes = |effect: &Effect| matches!(effect, Effect::Remove(filter) if filter.is_match(rule));
        let ignores = |exception: &Exception| exception.is_for_all() && exception.applies_to(rule);
        if self.state.changes.iter().any(removes) || self.exceptions.iter().any(ignores) {
            return false;
        }
        self.state.matches.clear();
        self.state.points = 0;
        if !(0..rule.links.len()).all(|number| self.run_link(number)) {
            return false;
        }
        match rule.decision {
            Decision::Deny => self.state.is_denied = true,
            Decision::Allow => self.state.is_stopped = true,
            Decision::Pass => {}
        }
        true
    }

    /// Compares all values of a link. Returns true if one matches.
    fn run_link(&mut self, number: usize) -> bool {
        let Some(link) = self.step.rule.links.get(number) else { return false };
        if link.is_always() {
            self.succeed(number, link, None);
            return true;
        }
        let parameter = link.operator.parameter().map(|template| self.render(template)).unwrap_or_default();
        let mut has_match = false;
        for target in &link.targets {
            match target.source {
                _ if target.is_count => has_match |= self.compare_count(number, link, target, &parameter),
                Source::Request(lists) => {
                    for list in lists {
                        for index in self.state.values.range(*list) {
                            if let Some(candidate) = self.candidate(target, *list, index) {
                                has_match |= self.compare(number, link, candidate, &parameter);
                            }
                        }
                    }
                }
                Source::Tx | Source::Matched { .. } => {
                    for candidate in self.derived(target) {
                        has_match |= self.compare(number, link, candidate, &parameter);
                    }
                }
            }
        }
        has_match
    }

    /// Returns a value of the request if the target selects it.
    fn candidate(&self, target: &Target, list: List, index: usize) -> Option<Candidate> {
        let value = self.state.values.get(index)?;
        if !matches!(target.selector, Selector::All) && !target.selects(self.state.texts.bytes(value.name)) {
            return None;
        }
        let (variable, name) = (target.variable, value.name);
        let origin = Origin { variable, name, value: self.state.texts.span(value.text), is_count: false };
        Some(Candidate { variable, name, text: value.text, list: Some(list), origin })
    }

    /// Compares the number of values that a target selects.
    fn compare_count(&mut self, number: usize, link: &Link, target: &Target, parameter: &[u8]) -> bool {
        let rule = &self.step.rule;
        let ignores = |exception: &Exception| exception.applies_to(rule) && exception.excludes_count(target);
        if self.exceptions.iter().any(ignores) {
            return false;
        }
        let count = match (target.source, &target.selector) {
            (Source::Request(lists), _) => {
                let values = lists.iter().flat_map(|list| self.state.values.range(*list));
                let names = values.filter_map(|index| self.state.values.get(index)).map(|value| value.name);
                names.filter(|name| target.selects(self.state.texts.bytes(*name))).count()
            }
            (Source::Tx, Selector::Tx(id)) => usize::from(self.variable(*id).0 != Content::Absent),
            _ => self.derived(target).len(),
        };
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        if let Operator::Number(test, _) = &link.operator
            && test.is_match(count, self::number(parameter)) == link.is_negated
        {
            return false;
        }
        let value = self.state.texts.store_number(count);
        let name = if let Selector::Name(name) = &target.selector {
            self.state.texts.store(name)
        } else {
            Span::default()
        };
        let origin = Origin { variable: target.variable, name, value, is_count: true };
        let text = self.state.texts.add(value);
        let candidate = Candidate { variable: target.variable, name, text, list: None, origin };
        self.compare(number, link, candidate, parameter)
    }

    /// Returns the values of a target that rules have computed.
    fn derived(&mut self, target: &Target) -> SmallVec<[Candidate; 4]> {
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
                let found = variables.find(&self.program.names, |name| target.selects(name));
                let candidate = |(name, content, origin): (Vec<u8>, Content, Origin)| {
                    let value = content.store(texts)?;
                    let (name, text) = (texts.store(&name), texts.add(value));
                    Some(Candidate { variable: target.variable, name, text, list: None, origin })
                };
                found.into_iter().filter_map(candidate).collect()
            }
        }
    }

    /// Transforms and compares a value.
    fn compare(&mut self, number: usize, link: &Link, candidate: Candidate, parameter: &[u8]) -> bool {
        let mut text = candidate.text;
        if self.state.texts.is_unchanged(text, link.triggers) {
            return self.test(number, link, candidate, text, parameter);
        }
        let mut has_match = link.is_multi_match && self.test(number, link, candidate, text, parameter);
        for transform in &link.transforms {
            let before = text;
            text = self.state.texts.transform(text, *transform);
            if link.is_multi_match && text != before {
                has_match |= self.test(number, link, candidate, text, parameter);
            }
        }
        if link.is_multi_match { has_match } else { self.test(number, link, candidate, text, parameter) }
    }

    fn test(
        &mut self,
        number: usize,
        link: &Link,
        candidate: Candidate,
        text: TextId,
        parameter: &[u8],
    ) -> bool {
        let bit = self.step.bit.filter(|_| number == 0);
        if bit.is_some_and(|bit| !self.state.texts.may_match(text, bit)) || self.is_excluded(link, candidate)
        {
            return false;
        }
        // One rule can have thousands of values.
        if self.state.is_over_limit() {
            return false;
        }
        let value = self.state.texts.span(text);
        let search = self.step.searches.get(number).and_then(Option::as_ref);
        let found = match search {
            Some(search) => self.search(search, value),
            None => link.operator.find(self.state.texts.bytes(value), parameter),
        };
        let cost = match link.operator {
            Operator::Sql | Operator::Script => SYNTAX_COST,
            _ => REGEX_COST,
        };
        self.state.texts.work += value.len() * cost;
        let Some(part) = (if link.is_negated { found.is_none().then_some(0..value.len()) } else { found })
        else {
            return false;
        };
        let Candidate { variable, name, origin, .. } = candidate;
        let found = Match { variable, name, value, part: Texts::part(value, &part), origin };
        self.succeed(number, link, Some(found));
        true
    }

    fn is_excluded(&self, link: &Link, candidate: Candidate) -> bool {
        let rule = &self.step.rule;
        let Some(list) = candidate.list else {
            // Rules have computed it from a value of the request.
            let Origin { variable, name, .. } = candidate.origin;
            let name = self.state.texts.bytes(name);
            let is_ignored = |exception: &Exception| {
                exception.applies_to(rule)
                    && lists_of(variable).iter().any(|list| exception.excludes(*list, name))
            };
            return self.exceptions.iter().any(is_ignored);
        };
        let name = self.state.texts.bytes(candidate.name);
        let excludes = |effect: &Effect| match effect {
            Effect::Exclude(filter, targets) => {
                filter.is_match(rule) && targets.iter().any(|target| target.excludes(list, name))
            }
            _ => false,
        };
        link.excluded.iter().any(|target| target.excludes(list, name))
            || self.state.changes.iter().any(excludes)
            || self
                .exceptions
                .iter()
                .any(|exception| exception.applies_to(rule) && exception.excludes(list, name))
    }

    fn search(&mut self, search: &Search, value: Span) -> Option<Range<usize>> {
        self.state.searches += 1;
        let cache = self.scratch.cache(search);
        let input = Input::new(self.state.texts.bytes(value));
        search.regex.search_with(cache, &input).map(|found| found.range())
    }

    /// Notes a match, and runs its effects.
    fn succeed(&mut self, number: usize, link: &Link, found: Option<Match>) {
        if let Some(found) = found {
            // A later link may compare the same value again by `MATCHED_VARS`.
            if number > 0 {
                self.state.texts.work += self.state.matches.len();
                self.state.matches.retain(|known| (known.value, known.origin) != (found.value, found.origin));
            }
            self.state.texts.work += MATCH_COST;
            self.state.matches.push(found);
            if link.captures {
                self.capture(number, found);
            }
        }
        for effect in &link.effects {
            self.apply(effect);
        }
        if number + 1 == self.step.rule.links.len() {
            self.report();
        }
    }

    /// Sets `TX:0` to the match, and other numbers to its groups.
    fn capture(&mut self, number: usize, found: Match) {
        let mut groups: SmallVec<[Option<Range<usize>>; 10]> = SmallVec::new();
        let search = self.step.searches.get(number).and_then(Option::as_ref);
        if let Some(search) = search.filter(|search| search.has_groups && found.part.len() > 0) {
            let len = found.part.len();
            self.state.is_too_slow |= len > GROUPS_MAX;
            if len <= GROUPS_MAX {
                self.state.texts.work += len * GROUPS_COST;
                let cache = self.scratch.cache(search);
                let mut captures = Captures::all(search.regex.group_info().clone());
                let input = Input::new(self.state.texts.bytes(found.value));
                search.regex.search_captures_with(cache, &input, &mut captures);
                groups = captures.iter().skip(1).map(|group| group.map(|span| span.range())).collect();
            }
        }
        self.set_captures(found, &groups);
    }

    /// Returns a text with the values of its macros.
    pub(super) fn render<'t>(&self, template: &'t Template) -> Cow<'t, [u8]> {
        template.render(|target, output| self.append(target, output))
    }

    /// Appends the first value of a target.
    fn append(&self, target: &Target, output: &mut Vec<u8>) {
        let texts = &self.state.texts;
        match (target.source, &target.selector) {
            (Source::Request(lists), _) => {
                let mut values = lists.iter().flat_map(|list| self.state.values.range(*list));
                let first = values.find_map(|index| {
                    let value = self.state.values.get(index)?;
                    target.selects(texts.bytes(value.name)).then_some(value.text)
                });
                output.extend(first.map(|text| texts.bytes(texts.span(text))).unwrap_or_default());
            }
            (Source::Tx, Selector::Tx(id)) => match self.state.variables.get(*id).map(|(content, _)| content)
            {
                Some(content) => content.append(texts, output),
                None => output.extend(self.program.initial(*id).unwrap_or_default()),
            },
            (Source::Tx, _) => {}
            (Source::Matched { names, .. }, _) => {
                let Some(found) = self.state.matches.last() else { return };
                if names {
                    texts.append_label(found.variable, found.name, output);
                } else {
                    output.extend(texts.bytes(found.value));
                }
            }
        }
    }
}

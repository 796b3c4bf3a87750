//! The effects of a match on variables, on later rules, and on the result.

use std::{borrow::Cow, ops::Range};

use super::{
    effect::{Change, Effect, VariableName},
    finding::{FINDINGS_MAX, Finding, VALUE_MAX, format_target},
    names::{CAPTURES, TxId},
    operator::number,
    rule::Decision,
    run::{Match, Origin, Run},
    target::{Selector, Source, Target},
    template::Template,
    texts::Texts,
    variables::Content,
};

/// The cost per variable name with macros, and per byte of a macro's expansion, in nanoseconds.
const VARIABLE_COST: usize = 250;
const MACRO_BYTE_COST: usize = 2;

impl Run<'_> {
    /// Returns a TX variable, and the request value that it derives from.
    pub(super) fn variable(&mut self, id: TxId) -> (Content, Origin) {
        if let Some(known) = self.state.variables.get(id) {
            return known;
        }
        let initial = self
            .program
            .initial(id)
            .map(|value| Content::Text(self.state.texts.store(value)));
        (initial.unwrap_or(Content::Absent), Origin::default())
    }

    pub(super) fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::Variable {
                name: VariableName::Fixed(id),
                change,
            } => self.change(*id, change),
            Effect::Variable {
                name: VariableName::Template(template),
                change,
            } => {
                let name = self.render(template).to_ascii_lowercase();
                self.state
                    .texts
                    .work
                    .add(VARIABLE_COST + name.len() * MACRO_BYTE_COST);
                if let Some(id) = self.program.names.find(&name) {
                    self.change(id, change);
                    return;
                }
                let before = self.state.variables.get_other(&name);
                let (content, origin) = self.changed(before, change);
                self.state.variables.set_other(&name, content, origin);
            }
            Effect::Remove(_) | Effect::Exclude(..) => self.state.changes.push(effect.clone()),
            Effect::OnlyDetect => self.state.only_detects = true,
            Effect::Stop => self.state.is_stopped = true,
        }
    }

    fn change(&mut self, id: TxId, change: &Change) {
        let before = if matches!(change, Change::Add(_) | Change::Subtract(_)) {
            self.variable(id).0
        } else {
            Content::Absent
        };
        let (content, origin) = self.changed(before, change);
        if let (true, Content::Number(after)) = (self.program.scores.contains(&id), content) {
            let added = after.saturating_sub(before.number(&self.state.texts));
            self.state.points = self.state.points.saturating_add(added);
        }
        self.state.variables.set(id, content, origin);
    }

    /// Returns a variable's content after a change, and the request value that caused it.
    fn changed(&mut self, before: Content, change: &Change) -> (Content, Origin) {
        let origin = self
            .state
            .matches
            .last()
            .map(|found| found.origin)
            .unwrap_or_default();
        let content = match change {
            Change::Set(template) => {
                let value = self.render(template);
                self.state.texts.work.add(value.len() * MACRO_BYTE_COST);
                Content::Text(self.state.texts.store(&value))
            }
            Change::Add(template) | Change::Subtract(template) => {
                let sign = if matches!(change, Change::Add(_)) {
                    1
                } else {
                    -1
                };
                let amount = number(&self.render(template)).saturating_mul(sign);
                Content::Number(before.number(&self.state.texts).saturating_add(amount))
            }
            Change::Unset => Content::Absent,
        };
        (content, origin)
    }

    /// Sets `TX:0` to the whole match, and `TX:1` and later to the capture groups.
    pub(super) fn set_captures(&mut self, found: Match, groups: &[Option<Range<usize>>]) {
        let group = |index: usize| groups.get(index).cloned().flatten();
        for number in 0..CAPTURES as usize {
            let Some(id) = TxId::capture(number) else {
                continue;
            };
            let content = match number.checked_sub(1) {
                None => Content::Text(found.part),
                Some(index) => group(index).map_or(Content::Absent, |range| {
                    Content::Text(Texts::part(found.value, &range))
                }),
            };
            self.state.variables.set(id, content, found.origin);
        }
    }

    /// Adds a finding for the last match.
    pub(super) fn report(&mut self) {
        let score = std::mem::take(&mut self.state.points);
        self.state.score = self.state.score.saturating_add(score);
        let rule = &self.step.rule;
        // A rule that denies or adds to the score is reported even with `nolog`.
        let is_reported = rule.is_logged || score > 0 || rule.decision == Decision::Deny;
        if !is_reported || self.state.findings.len() >= FINDINGS_MAX {
            return;
        }

        let start = |text: &[u8]| text.get(..VALUE_MAX).unwrap_or(text).to_vec();
        let message = String::from_utf8_lossy(&start(&self.render(&rule.message))).into_owned();
        let texts = &self.state.texts;
        let found = self.state.matches.last();
        let origin = found.map(|found| found.origin).unwrap_or_default();

        // A count without a selector, such as `&ARGS`, refers to all values.
        let target = match texts.bytes(origin.name) {
            b"" if origin.is_count => origin.variable.to_owned(),
            name => format_target(origin.variable, name),
        };
        self.state.findings.push(Finding {
            rule: rule.id,
            target,
            value: start(texts.bytes(origin.value)),
            matched: found
                .map(|found| start(texts.bytes(found.part)))
                .unwrap_or_default(),
            score,
            message,
            has_macros: rule.message.constant().is_none(),
            tags: rule.tags.clone(),
        });
    }

    /// Expands the macros in a template.
    pub(super) fn render<'t>(&mut self, template: &'t Template) -> Cow<'t, [u8]> {
        template.render(|target, output| {
            // Actions can't yield, and each can double a variable.
            if !self.state.texts.work.is_exhausted() {
                let before = output.len();
                self.append(target, output);
                self.state.texts.work.add(output.len() - before);
            }
        })
    }

    /// Appends the first value of a target.
    fn append(&mut self, target: &Target, output: &mut Vec<u8>) {
        let texts = &mut self.state.texts;
        match (target.source, &target.selector) {
            (Source::Request(lists), _) => {
                let mut values = lists.iter().flat_map(|list| self.state.values.range(*list));
                let first = values.find_map(|index| {
                    let value = self.state.values.get(index)?;
                    let (name, work) = texts.bytes_and_work(value.name);
                    target.selects_metered(name, work).then_some(value.content)
                });
                output.extend(
                    first
                        .map(|value| texts.bytes(texts.value_span(value)))
                        .unwrap_or_default(),
                );
            }
            (Source::Tx, Selector::Tx(id)) => {
                match self.state.variables.get(*id).map(|(content, _)| content) {
                    Some(content) => content.append(texts, output),
                    None => output.extend(self.program.initial(*id).unwrap_or_default()),
                }
            }
            (Source::Tx, _) => {}
            (Source::Matched { names, .. }, _) => {
                let Some(found) = self.state.matches.last() else {
                    return;
                };
                if names {
                    texts.append_label(found.variable, found.name, output);
                } else {
                    output.extend(texts.bytes(found.value));
                }
            }
        }
    }
}

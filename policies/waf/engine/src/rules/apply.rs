//! The effects of a match on variables, on later rules, and on the result.

use std::{borrow::Cow, ops::Range};

use super::{
    effect::{Change, Effect, VariableName},
    finding::{FINDINGS_MAX, Finding, VALUE_MAX, format_target},
    names::{CAPTURES, TxId},
    operator::parse_integer,
    rule::Decision,
    run::{Match, Origin, Run},
    target::{RuleTarget, Selector, Source},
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
        if let Some(assigned) = self.state.variables.get(id) {
            return assigned;
        }
        let initial = match self.program.initial(id) {
            Some(value) => Content::Text(self.state.texts.store(value)),
            None => Content::Absent,
        };
        (initial, Origin::default())
    }

    /// Runs a `setvar` or `ctl` action of a rule that has matched.
    pub(super) fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::Variable { name, change } => match name {
                VariableName::Fixed(id) => self.change(*id, change),
                VariableName::Template(template) => self.change_by_name(template, change),
            },
            Effect::Remove(_) | Effect::Exclude(..) => self.state.changes.push(effect.clone()),
            Effect::OnlyDetect => self.state.only_detects = true,
            Effect::Stop => self.state.is_stopped = true,
        }
    }

    /// Changes a variable whose name has macros.
    fn change_by_name(&mut self, template: &Template, change: &Change) {
        let name = self.render(template).to_ascii_lowercase();
        let cost = VARIABLE_COST + name.len() * MACRO_BYTE_COST;
        self.state.texts.work.add(cost);
        if let Some(id) = self.program.names.find(&name) {
            self.change(id, change);
            return;
        }

        let before = self.state.variables.get_dynamic(&name);
        let (content, origin) = self.evaluate_change(before, change);
        self.state.variables.set_dynamic(&name, content, origin);
    }

    fn change(&mut self, id: TxId, change: &Change) {
        // Only arithmetic needs the previous content.
        let before = if matches!(change, Change::Add(_) | Change::Subtract(_)) {
            let (content, _) = self.variable(id);
            content
        } else {
            Content::Absent
        };
        let (content, origin) = self.evaluate_change(before, change);

        // An increase of an anomaly score variable counts toward the score of this finding.
        if self.program.scores.contains(&id)
            && let Content::Number(after) = content
        {
            let added = after.saturating_sub(before.number(&self.state.texts));
            self.state.points = self.state.points.saturating_add(added);
        }
        self.state.variables.set(id, content, origin);
    }

    /// Returns a variable's content after a change, and the request value that caused it.
    fn evaluate_change(&mut self, before: Content, change: &Change) -> (Content, Origin) {
        let origin = self.last_origin();
        let content = match change {
            Change::Set(template) => {
                let value = self.render(template);
                self.state.texts.work.add(value.len() * MACRO_BYTE_COST);
                Content::Text(self.state.texts.store(&value))
            }
            Change::Add(template) => self.sum(before, template, 1),
            Change::Subtract(template) => self.sum(before, template, -1),
            Change::Unset => Content::Absent,
        };
        (content, origin)
    }

    /// Returns `before + sign * amount`.
    fn sum(&mut self, before: Content, amount: &Template, sign: i64) -> Content {
        let amount = parse_integer(&self.render(amount)).saturating_mul(sign);
        Content::Number(before.number(&self.state.texts).saturating_add(amount))
    }

    /// Returns the request value that caused the last match.
    fn last_origin(&self) -> Origin {
        let last_match = self.state.matches.last();
        last_match.map(|matched| matched.origin).unwrap_or_default()
    }

    /// Sets `TX:0` to the whole match, and `TX:1` and later to the capture groups.
    pub(super) fn set_captures(&mut self, matched: Match, groups: &[Option<Range<usize>>]) {
        for number in 0..CAPTURES as usize {
            let Some(id) = TxId::capture(number) else {
                continue;
            };
            let content = if number == 0 {
                Content::Text(matched.part)
            } else if let Some(Some(range)) = groups.get(number - 1) {
                Content::Text(Texts::part(matched.value, range))
            } else {
                Content::Absent
            };
            self.state.variables.set(id, content, matched.origin);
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

        let message = excerpt(&self.render(&rule.message));
        let texts = &self.state.texts;
        let origin = self.last_origin();
        let matched = match self.state.matches.last() {
            Some(matched) => excerpt(texts.bytes(matched.part)),
            None => Vec::new(),
        };

        // A count without a selector, such as `&ARGS`, refers to all values.
        let target = match texts.bytes(origin.name) {
            b"" if origin.is_count => origin.variable.to_owned(),
            name => format_target(origin.variable, name),
        };
        self.state.findings.push(Finding {
            rule: rule.id,
            target,
            value: excerpt(texts.bytes(origin.value)),
            matched,
            score,
            message: String::from_utf8_lossy(&message).into_owned(),
            has_macros: rule.message.constant().is_none(),
            tags: rule.tags.clone(),
        });
    }

    /// Expands the macros in a template.
    pub(super) fn render<'t>(&mut self, template: &'t Template) -> Cow<'t, [u8]> {
        template.render(|target, output| {
            // Actions can't yield, and each can double the size of a variable. So expansion stops
            // once the work limit is reached.
            if !self.state.texts.work.is_exhausted() {
                let before = output.len();
                self.append(target, output);
                self.state.texts.work.add(output.len() - before);
            }
        })
    }

    /// Appends the first value of a target.
    fn append(&mut self, target: &RuleTarget, output: &mut Vec<u8>) {
        let texts = &mut self.state.texts;
        match (target.source, &target.selector) {
            (Source::Request(lists), _) => {
                let values = &self.state.values;
                let indexes = lists.iter().flat_map(|list| values.range(*list));
                for value in indexes.filter_map(|index| values.get(index)) {
                    let (name, work) = texts.bytes_and_work(value.name);
                    if target.selects_metered(name, work) {
                        output.extend(texts.bytes(texts.value_span(value.content)));
                        return;
                    }
                }
            }
            (Source::Tx, Selector::Tx(id)) => match self.state.variables.get(*id) {
                Some((content, _)) => content.append(texts, output),
                None => output.extend(self.program.initial(*id).unwrap_or_default()),
            },
            (Source::Tx, _) => {}
            (Source::Matched { names, .. }, _) => {
                let Some(matched) = self.state.matches.last() else {
                    return;
                };
                if names {
                    texts.append_label(matched.variable, matched.name, output);
                } else {
                    output.extend(texts.bytes(matched.value));
                }
            }
        }
    }
}

/// Copies the start of a text for a finding.
fn excerpt(text: &[u8]) -> Vec<u8> {
    text.get(..VALUE_MAX).unwrap_or(text).to_vec()
}

//! A simple interpreter: each rule on each value, one after the other. It has no constants, no
//! conditions and no remembered transformations, and shows whether those change any result.

use std::{collections::BTreeMap, sync::Arc};

use regex::bytes::Regex;

use crate::{
    request::Request,
    rules::{
        Phase, RuleSet, Settings,
        effect::{Change, Effect, VariableName},
        operator::{Operator, parse_integer},
        pattern::Pattern,
        rule::{Decision, Link, Rule},
        rule_set::Item,
        target::{List, RuleTarget, Selector, Source},
        template::Template,
        texts::Texts,
        values::Values,
    },
    work::WorkMeter,
};

#[derive(Clone, PartialEq)]
struct Value {
    /// The position among the values of the request. It tells `q=1` from a second `q=1`.
    index: Option<usize>,
    label: Vec<u8>,
    list: Option<List>,
    name: Vec<u8>,
    text: Vec<u8>,
}

pub(crate) struct Oracle<'a> {
    rules: &'a RuleSet,
    settings: &'a Settings,
    /// By the address of their pattern.
    regexes: BTreeMap<usize, Regex>,
    request: Vec<Value>,
    variables: BTreeMap<Vec<u8>, Vec<u8>>,
    matched: Vec<Value>,
    changes: Vec<&'a Effect>,
    found: Vec<u32>,
    is_stopped: bool,
}

impl<'a> Oracle<'a> {
    pub(crate) fn new(rules: &'a RuleSet, settings: &'a Settings) -> Self {
        Self {
            rules,
            settings,
            regexes: BTreeMap::new(),
            request: Vec::new(),
            variables: BTreeMap::new(),
            matched: Vec::new(),
            changes: Vec::new(),
            found: Vec::new(),
            is_stopped: false,
        }
    }

    /// Returns the ids of the rules that match, once for each value.
    pub(crate) fn inspect(&mut self, request: &Request) -> Vec<u32> {
        self.request.clear();
        self.variables.clear();
        self.changes.clear();
        self.found.clear();
        self.is_stopped = false;

        let level = self.settings.paranoia.to_string().into_bytes();
        for name in ["blocking_paranoia_level", "detection_paranoia_level"] {
            self.variables.insert(name.into(), level.clone());
        }
        self.variables
            .insert("inbound_anomaly_score_threshold".into(), b"5".to_vec());
        for (name, value) in &self.settings.variables {
            self.variables
                .insert(name.clone().into(), value.clone().into());
        }

        let mut texts = Texts::new();
        let mut values = Values::default();
        texts.work = WorkMeter::unlimited();
        values.begin(Phase::Head);
        values.advance(request, &mut texts).unwrap();
        self.run_phase(Phase::Head, &texts, &values);
        values.begin(Phase::Body);
        values.advance(request, &mut texts).unwrap();
        self.run_phase(Phase::Body, &texts, &values);
        std::mem::take(&mut self.found)
    }

    fn run_phase(&mut self, phase: Phase, texts: &Texts, values: &Values) {
        let value = |index| {
            let value = values.get(index).unwrap();
            let text = texts.bytes(texts.value_span(value.content)).to_vec();
            Value {
                index: Some(index),
                label: Vec::new(),
                list: Some(value.list),
                name: texts.bytes(value.name).to_vec(),
                text,
            }
        };
        self.request = (0..values.len()).map(value).collect();

        let mut skip: Option<&str> = None;
        for item in &self.rules.items {
            match item {
                Item::Marker(marker) => skip = skip.filter(|wanted| wanted != marker),
                Item::Rule(rule) if rule.phase == phase && skip.is_none() && !self.is_stopped => {
                    if self.run(rule) {
                        skip = rule.skip_after.as_deref();
                    }
                }
                Item::Rule(_) => {}
            }
        }
    }

    fn run(&mut self, rule: &'a Rule) -> bool {
        let removes =
            |effect: &&Effect| matches!(effect, Effect::Remove(filter) if filter.is_match(rule));
        if self.settings.ignored_rules.contains(&rule.id) || self.changes.iter().any(removes) {
            return false;
        }
        self.matched.clear();
        for (index, link) in rule.links.iter().enumerate() {
            let matches = self.run_link(rule, link);
            if matches == 0 {
                return false;
            }
            if index + 1 == rule.links.len() && rule.is_logged {
                self.found.extend(std::iter::repeat_n(rule.id, matches));
            }
        }
        self.is_stopped |= rule.decision == Decision::Allow;
        true
    }

    fn run_link(&mut self, rule: &Rule, link: &'a Link) -> usize {
        if link.is_always() {
            for effect in &link.effects {
                self.apply(effect);
            }
            return 1;
        }
        if link.unsupported.is_some() {
            return 0;
        }

        let parameter = link
            .operator
            .parameter()
            .map_or(Vec::new(), |template| self.render(template));
        let mut matches = 0;
        for target in &link.targets {
            for value in self.values(target) {
                if value
                    .list
                    .is_some_and(|list| self.is_excluded(rule, link, list, &value.name))
                {
                    continue;
                }

                let mut text = value.text.clone();
                let mut texts = vec![text.clone()];
                for transform in &link.transforms {
                    text = transform.apply(&text);
                    if texts.last() != Some(&text) {
                        texts.push(text.clone());
                    }
                }

                let first = if link.is_multi_match {
                    0
                } else {
                    texts.len() - 1
                };
                for text in &texts[first..] {
                    matches += usize::from(self.compare(link, &value, text, &parameter));
                }
            }
        }
        matches
    }

    fn compare(&mut self, link: &'a Link, value: &Value, text: &[u8], parameter: &[u8]) -> bool {
        let mut groups = Vec::new();
        let is_match = match &link.operator {
            Operator::Regex(pattern) => {
                let captures = self.regex(pattern).captures(text);
                let found = captures
                    .iter()
                    .flat_map(|captures| captures.iter().take(10));
                groups = found
                    .map(|group| group.map(|group| group.as_bytes().to_vec()))
                    .collect();
                captures.is_some()
            }
            operator => {
                let found = operator.find(text, parameter);
                groups.extend(found.clone().map(|range| Some(text[range].to_vec())));
                found.is_some()
            }
        };
        if is_match == link.is_negated {
            return false;
        }
        let matched = Value {
            text: text.to_vec(),
            list: None,
            ..value.clone()
        };
        self.matched.retain(|earlier| *earlier != matched);
        self.matched.push(matched);
        if link.captures {
            if link.is_negated {
                groups = vec![Some(text.to_vec())];
            }
            for number in 0..10 {
                let name = number.to_string().into_bytes();
                match groups.get(number).cloned().flatten() {
                    Some(group) => self.variables.insert(name, group),
                    None => self.variables.remove(&name),
                };
            }
        }

        for effect in &link.effects {
            self.apply(effect);
        }
        true
    }

    fn regex(&mut self, pattern: &Arc<Pattern>) -> &Regex {
        let address = Arc::as_ptr(pattern) as usize;
        self.regexes
            .entry(address)
            .or_insert_with(|| pattern.for_values().unwrap())
    }

    fn is_excluded(&self, rule: &Rule, link: &Link, list: List, name: &[u8]) -> bool {
        let changes = self.changes.iter().filter_map(|effect| match effect {
            Effect::Exclude(filter, targets) if filter.is_match(rule) => Some(targets.iter()),
            _ => None,
        });
        link.excluded
            .iter()
            .chain(changes.flatten())
            .any(|target| target.excludes(list, name, &mut crate::work::WorkMeter::unlimited()))
    }

    fn values(&self, target: &RuleTarget) -> Vec<Value> {
        let label = |name: &[u8]| {
            let separator: &[u8] = if name.is_empty() { b"" } else { b":" };
            [target.variable.as_bytes(), separator, name].concat()
        };
        let values: Vec<Value> = match target.source {
            Source::Request(lists) => {
                let values = lists
                    .iter()
                    .flat_map(|list| self.request.iter().map(move |value| (list, value)));
                let selected = values.filter(|(list, value)| {
                    value.list == Some(**list) && target.selects(&value.name)
                });
                selected
                    .map(|(_, value)| Value {
                        label: label(&value.name),
                        ..value.clone()
                    })
                    .collect()
            }
            Source::Tx => {
                let is_selected = |name: &[u8]| match &target.selector {
                    Selector::Tx(id) => self.rules.names.name(*id) == name,
                    _ => target.selects(name),
                };
                let selected = self.variables.iter().filter(|(name, _)| is_selected(name));
                let value = |(name, text): (&Vec<u8>, &Vec<u8>)| Value {
                    index: None,
                    label: label(name),
                    list: None,
                    name: name.clone(),
                    text: text.clone(),
                };
                selected.map(value).collect()
            }
            Source::Matched { all, names } => {
                let skipped = if all {
                    0
                } else {
                    self.matched.len().saturating_sub(1)
                };
                let text = |value: &Value| {
                    if names {
                        value.label.clone()
                    } else {
                        value.text.clone()
                    }
                };
                self.matched
                    .iter()
                    .skip(skipped)
                    .map(|value| Value {
                        text: text(value),
                        ..value.clone()
                    })
                    .collect()
            }
        };
        if target.is_count {
            let text = values.len().to_string().into_bytes();
            return vec![Value {
                index: None,
                label: label(b""),
                list: None,
                name: Vec::new(),
                text,
            }];
        }
        values
    }

    fn render(&self, template: &Template) -> Vec<u8> {
        let add = |target: &RuleTarget, output: &mut Vec<u8>| {
            output.extend(
                self.values(target)
                    .first()
                    .map(|value| value.text.clone())
                    .unwrap_or_default(),
            );
        };
        template.render(add).into_owned()
    }

    fn apply(&mut self, effect: &'a Effect) {
        match effect {
            Effect::Variable { name, change } => {
                let name = match name {
                    VariableName::Fixed(id) => self.rules.names.name(*id).to_vec(),
                    VariableName::Template(template) => self.render(template).to_ascii_lowercase(),
                };
                let is_pinned = name.ends_with(b"_paranoia_level")
                    || name == b"inbound_anomaly_score_threshold";
                if is_pinned
                    || self
                        .settings
                        .variables
                        .iter()
                        .any(|(pinned, _)| pinned.as_bytes() == name)
                {
                    return;
                }

                let before = self
                    .variables
                    .get(&name)
                    .map_or(0, |value| parse_integer(value));
                let value = match change {
                    Change::Set(value) => self.render(value),
                    Change::Add(value) => (before + parse_integer(&self.render(value)))
                        .to_string()
                        .into_bytes(),
                    Change::Subtract(value) => (before - parse_integer(&self.render(value)))
                        .to_string()
                        .into_bytes(),
                    Change::Unset => {
                        self.variables.remove(&name);
                        return;
                    }
                };
                self.variables.insert(name, value);
            }
            Effect::Remove(_) | Effect::Exclude(..) => self.changes.push(effect),
            Effect::OnlyDetect => {}
            Effect::Stop => self.is_stopped = true,
        }
    }
}

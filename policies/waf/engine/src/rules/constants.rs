//! Constant folding: evaluates the rules that don't depend on the request. This removes most rules
//! that only configure others, and the rules that they disable.

use std::borrow::Cow;

use super::{
    budget::{Budget, targets_cost},
    effect::{Change, Effect, RuleFilter, VariableName},
    names::{CAPTURES, Names, TxId},
    operator::{Operator, number},
    rule::{Link, Rule},
    target::{Selector, Source, Target},
    template::Template,
};

/// The maximum length of a value computed at compile time. Rules can double a value again and
/// again.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The cost of compiling a regex for a known value.
const REGEX_COST: usize = 256 << 10;

/// The compile-time knowledge about a TX variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TxValue {
    Absent,
    Value(Vec<u8>),
    /// Every request sets it, but the value differs.
    Present,
    /// It depends on the request.
    No,
}

/// The variables at one point of the program.
#[derive(Debug)]
pub(super) struct Constants {
    /// Once this budget is exhausted, the results of all methods are incomplete.
    pub budget: Budget,
    names: Names,
    now: Vec<TxValue>,
    /// The initial values for each request.
    initial: Vec<Option<Vec<u8>>>,
    /// Variables that rules can't change.
    pinned: Vec<bool>,
    removed: Vec<RuleFilter>,
    excluded: Vec<(RuleFilter, Vec<Target>)>,
}

impl Constants {
    /// `pinned` are variables that rules can't change. Without a value, a variable depends on the
    /// request.
    pub(super) fn new(mut names: Names, pinned: &[(String, Option<String>)]) -> Self {
        let pinned: Vec<_> = pinned
            .iter()
            .map(|(name, value)| (names.id(name.as_bytes()), value))
            .collect();
        let count = names.len();
        let mut constants = Self {
            budget: Budget::default(),
            names,
            now: vec![TxValue::Absent; count],
            initial: vec![None; count],
            pinned: vec![false; count],
            removed: Vec::new(),
            excluded: Vec::new(),
        };
        for group in (0..CAPTURES as usize).filter_map(TxId::capture) {
            constants.set(group, TxValue::No);
        }
        for (id, value) in pinned {
            if let Some(value) = value {
                constants.set_initial(id, value.clone().into_bytes());
            } else {
                constants.set(id, TxValue::Present);
            }
            if let Some(pinned) = constants.pinned.get_mut(id.index()) {
                *pinned = true;
            }
        }
        constants
    }

    fn set(&mut self, id: TxId, known: TxValue) {
        if self.pinned.get(id.index()) == Some(&false)
            && let Some(now) = self.now.get_mut(id.index())
        {
            *now = known;
        }
    }

    fn set_initial(&mut self, id: TxId, value: Vec<u8>) {
        if let Some(initial) = self.initial.get_mut(id.index()) {
            *initial = Some(value.clone());
        }
        self.set(id, TxValue::Value(value));
    }

    fn get(&self, target: &Target) -> &TxValue {
        match (&target.selector, target.source) {
            (Selector::Tx(id), Source::Tx) => self.now.get(id.index()).unwrap_or(&TxValue::No),
            _ => &TxValue::No,
        }
    }

    pub(super) fn into_initial(self) -> (Names, Vec<Option<Vec<u8>>>) {
        (self.names, self.initial)
    }

    pub(super) fn is_removed(&self, rule: &Rule) -> bool {
        self.removed.iter().any(|filter| self.selects(filter, rule))
    }

    fn selects(&self, filter: &RuleFilter, rule: &Rule) -> bool {
        self.budget.spend(filter.size() + rule.tags.len()).is_ok() && filter.is_match(rule)
    }

    /// Adds the exclusions of earlier rules.
    pub(super) fn exclude(&self, rule: &mut Rule) {
        for (filter, targets) in &self.excluded {
            if self.selects(filter, rule)
                && self
                    .budget
                    .spend(targets_cost(targets) * rule.links.len())
                    .is_ok()
            {
                rule.links
                    .iter_mut()
                    .for_each(|link| link.excluded.extend_from_slice(targets));
            }
        }
    }

    /// Replaces macros whose values are known.
    pub(super) fn fold(&self, link: &mut Link) {
        let known = |target: &Target| match (target.is_count, self.get(target)) {
            (false, TxValue::Value(value)) => {
                self.budget.spend(value.len()).ok().map(|()| value.clone())
            }
            (false, TxValue::Absent) => Some(Vec::new()),
            _ => None,
        };
        if let Some(parameter) = link.operator.parameter_mut() {
            parameter.fold(known);
        }
        for effect in &mut link.effects {
            let Effect::Variable { name, change } = effect else {
                continue;
            };
            if let VariableName::Template(name) = name {
                name.fold(known);
            }
            if let Change::Set(value) | Change::Add(value) | Change::Subtract(value) = change {
                value.fold(known);
            }
        }
    }

    /// Returns whether a link matches, or `None` if this depends on the request.
    pub(super) fn result(&self, link: &Link) -> Option<bool> {
        if link.is_always() {
            return Some(true);
        }
        if link.targets.is_empty() {
            // The targets are not supported.
            return None;
        }

        let mut values = Vec::new();
        for target in &link.targets {
            match (self.get(target), target.is_count) {
                (TxValue::No, _) | (TxValue::Present, false) => return None,
                (TxValue::Absent, false) => {}
                (TxValue::Absent, true) => values.push(Cow::from(&b"0"[..])),
                (_, true) => values.push(Cow::from(&b"1"[..])),
                (TxValue::Value(value), false) => values.push(Cow::from(value)),
            }
        }

        if values.is_empty() {
            return Some(false);
        }
        let parameter = link
            .operator
            .parameter()
            .map_or(Some(&b""[..]), Template::constant)?;
        let is_match = |value: Cow<'_, [u8]>| {
            self.budget.spend(value.len() + parameter.len()).ok()?;
            let value = link.transforms.iter().try_fold(value, |value, transform| {
                self.budget.spend(value.len()).ok()?;
                (value.len() <= VALUE_BYTES_MAX).then(|| Cow::from(transform.apply(&value)))
            })?;
            let is_match = match &link.operator {
                Operator::Regex(pattern) => {
                    self.budget.spend(REGEX_COST).ok()?;
                    pattern.for_values().ok()?.is_match(&value)
                }
                operator => operator.find(&value, parameter).is_some(),
            };
            Some(is_match != link.is_negated)
        };
        values
            .into_iter()
            .try_fold(false, |any, value| Some(any | is_match(value)?))
    }

    /// Records an effect that applies to every request. Returns `false` if it must still run for
    /// each request.
    pub(super) fn apply(&mut self, effect: &Effect) -> bool {
        match effect {
            Effect::Variable {
                name: VariableName::Fixed(id),
                change,
            } => {
                let id = *id;
                if self.pinned.get(id.index()) == Some(&true) {
                    return true;
                }

                let before = self.now.get(id.index()).cloned().unwrap_or(TxValue::No);
                let Some(after) = Self::changed(&before, change) else {
                    self.set(id, TxValue::No);
                    return false;
                };

                // The first assignment becomes the initial value. Later ones run in rule order.
                let is_first =
                    before == TxValue::Absent && self.initial.get(id.index()) == Some(&None);
                match after {
                    TxValue::Value(value) if is_first => {
                        self.set_initial(id, value);
                        true
                    }
                    after => {
                        let is_same = after == before;
                        self.set(id, after);
                        is_same
                    }
                }
            }
            Effect::Remove(filter) => {
                self.removed.push(filter.clone());
                true
            }
            Effect::Exclude(filter, targets) => {
                self.excluded.push((filter.clone(), targets.to_vec()));
                true
            }
            other => {
                self.forget(other);
                false
            }
        }
    }

    /// Returns the value of a variable after a change, or `None` if it depends on the request.
    fn changed(before: &TxValue, change: &Change) -> Option<TxValue> {
        let value = |template: &Template| template.constant().map(<[u8]>::to_vec);
        let sum = |template: &Template, sign: i64| {
            let before = match before {
                TxValue::No | TxValue::Present => return None,
                TxValue::Absent => 0,
                TxValue::Value(value) => number(value),
            };
            let sum = before.saturating_add(sign * number(&value(template)?));
            Some(TxValue::Value(sum.to_string().into_bytes()))
        };
        match change {
            Change::Set(template) => value(template)
                .filter(|value| value.len() <= VALUE_BYTES_MAX)
                .map(TxValue::Value),
            Change::Add(template) => sum(template, 1),
            Change::Subtract(template) => sum(template, -1),
            Change::Unset => Some(TxValue::Absent),
        }
    }

    /// Records an effect that applies only to some requests.
    pub(super) fn forget(&mut self, effect: &Effect) {
        let Effect::Variable { name, .. } = effect else {
            return;
        };
        match name {
            VariableName::Fixed(id) => self.set(*id, TxValue::No),
            VariableName::Template(_) if self.budget.spend(self.names.len()).is_err() => {}
            VariableName::Template(template) => {
                let prefix = template.prefix().to_ascii_lowercase();
                let names = self
                    .names
                    .all()
                    .filter(|(_, name)| name.starts_with(&prefix));
                let ids: Vec<_> = names.map(|(id, _)| id).collect();
                for id in ids {
                    self.set(id, TxValue::No);
                }
            }
        }
    }
}

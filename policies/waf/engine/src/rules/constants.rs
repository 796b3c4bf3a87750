//! Constant folding: evaluates the rules that don't depend on the request. This removes most rules
//! that only configure others, and the rules that they disable.
//!
//! The compiler visits the rules in the order in which they run. [`Constants`] tracks what is known
//! about each TX (transaction) variable at the current rule. A *link* is one `SecRule` of a chain,
//! and an *effect* is a `setvar` or `ctl` action.

use std::borrow::Cow;

use super::{
    budget::{Budget, targets_cost},
    effect::{Change, Effect, RuleFilter, VariableName},
    names::{CAPTURES, Names, TxId},
    operator::{Operator, parse_integer},
    rule::{Link, Rule},
    target::{RuleTarget, Selector, Source},
};

/// The maximum length of a value computed at compile time. Rules can double a value again and
/// again.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The cost of compiling a regex for a known value.
const REGEX_COST: usize = 256 << 10;

/// The compile-time knowledge about a TX variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TxValue {
    /// No request has set it.
    Absent,
    /// It has this value for every request.
    Value(Vec<u8>),
    /// Every request sets it, but the value differs.
    Present,
    /// It depends on the request.
    Unknown,
}

/// The variables at one point of the program.
#[derive(Debug)]
pub(super) struct Constants {
    /// Once this budget is exhausted, the results of all methods are incomplete.
    pub budget: Budget,
    names: Names,
    /// The values at this point, by id.
    current: Vec<TxValue>,
    /// The initial values for each request.
    initial: Vec<Option<Vec<u8>>>,
    /// For each variable id, true if rules can't change the variable.
    pinned: Vec<bool>,
    /// The rules that `ctl` actions remove for every request.
    removed: Vec<RuleFilter>,
    /// The targets that `ctl` actions hide from rules for every request.
    excluded: Vec<(RuleFilter, Vec<RuleTarget>)>,
}

impl Constants {
    /// `pinned` are variables that rules can't change. Without a value, a variable depends on the
    /// request.
    pub(super) fn new(mut names: Names, pinned: &[(String, Option<String>)]) -> Self {
        let pinned: Vec<_> = pinned
            .iter()
            .map(|(name, value)| (names.intern(name.as_bytes()), value))
            .collect();
        let count = names.len();
        let mut constants = Self {
            budget: Budget::default(),
            names,
            current: vec![TxValue::Absent; count],
            initial: vec![None; count],
            pinned: vec![false; count],
            removed: Vec::new(),
            excluded: Vec::new(),
        };

        // `TX:0`, `TX:1` and so on hold the groups that a regex has captured from the request.
        for group in (0..CAPTURES as usize).filter_map(TxId::capture) {
            constants.set(group, TxValue::Unknown);
        }
        for (id, value) in pinned {
            if let Some(value) = value {
                constants.set_initial(id, value.clone().into_bytes());
            } else {
                constants.set(id, TxValue::Present);
            }
            // Pin the variable last, because `set` ignores pinned variables.
            if let Some(is_pinned) = constants.pinned.get_mut(id.index()) {
                *is_pinned = true;
            }
        }
        constants
    }

    /// Sets the current value of a variable, unless it is pinned.
    fn set(&mut self, id: TxId, value: TxValue) {
        if self.pinned.get(id.index()) == Some(&false)
            && let Some(current) = self.current.get_mut(id.index())
        {
            *current = value;
        }
    }

    fn set_initial(&mut self, id: TxId, value: Vec<u8>) {
        if let Some(initial) = self.initial.get_mut(id.index()) {
            *initial = Some(value.clone());
        }
        self.set(id, TxValue::Value(value));
    }

    /// Returns what is known about a target. Only single TX variables can be known.
    fn get(&self, target: &RuleTarget) -> &TxValue {
        match (&target.selector, target.source) {
            (Selector::Tx(id), Source::Tx) => {
                self.current.get(id.index()).unwrap_or(&TxValue::Unknown)
            }
            _ => &TxValue::Unknown,
        }
    }

    /// Returns the variable names, and the initial value of each variable by id.
    pub(super) fn into_initial(self) -> (Names, Vec<Option<Vec<u8>>>) {
        (self.names, self.initial)
    }

    /// True if an earlier `ctl` action removes this rule for every request.
    pub(super) fn is_removed(&self, rule: &Rule) -> bool {
        self.removed
            .iter()
            .any(|filter| self.selects_within_budget(filter, rule))
    }

    /// True if the filter selects the rule. Charges the budget, and is false once it is exhausted.
    fn selects_within_budget(&self, filter: &RuleFilter, rule: &Rule) -> bool {
        self.budget.spend(filter.size() + rule.tags.len()).is_ok() && filter.is_match(rule)
    }

    /// Hides the targets from a rule that earlier `ctl` actions have excluded.
    pub(super) fn exclude(&self, rule: &mut Rule) {
        for (filter, targets) in &self.excluded {
            if !self.selects_within_budget(filter, rule) {
                continue;
            }
            let cost = targets_cost(targets) * rule.links.len();
            if self.budget.spend(cost).is_err() {
                continue;
            }
            for link in &mut rule.links {
                link.excluded.extend_from_slice(targets);
            }
        }
    }

    /// Returns the expansion of a macro, or `None` if it depends on the request.
    fn expand(&self, target: &RuleTarget) -> Option<Vec<u8>> {
        if target.is_count {
            return None;
        }
        match self.get(target) {
            TxValue::Value(value) => {
                self.budget.spend(value.len()).ok()?;
                Some(value.clone())
            }
            TxValue::Absent => Some(Vec::new()),
            TxValue::Present | TxValue::Unknown => None,
        }
    }

    /// Replaces macros whose values are known.
    pub(super) fn fold(&self, link: &mut Link) {
        let expand = |target: &RuleTarget| self.expand(target);
        if let Some(parameter) = link.operator.parameter_mut() {
            parameter.fold(expand);
        }
        for effect in &mut link.effects {
            let Effect::Variable { name, change } = effect else {
                continue;
            };
            if let VariableName::Template(name) = name {
                name.fold(expand);
            }
            if let Change::Set(value) | Change::Add(value) | Change::Subtract(value) = change {
                value.fold(expand);
            }
        }
    }

    /// Returns whether a link matches, or `None` if this depends on the request.
    pub(super) fn evaluate(&self, link: &Link) -> Option<bool> {
        if link.is_always() {
            return Some(true);
        }
        if link.targets.is_empty() {
            // Only a link with unsupported targets gets here, and its result can't be known.
            return None;
        }

        let mut values: Vec<&[u8]> = Vec::new();
        for target in &link.targets {
            match self.get(target) {
                TxValue::Absent if target.is_count => values.push(b"0"),
                TxValue::Present | TxValue::Value(_) if target.is_count => values.push(b"1"),
                TxValue::Absent => {}
                TxValue::Value(value) => values.push(value),
                TxValue::Present | TxValue::Unknown => return None,
            }
        }
        if values.is_empty() {
            return Some(false);
        }

        let parameter: &[u8] = match link.operator.parameter() {
            Some(template) => template.constant()?,
            None => b"",
        };
        let mut has_match = false;
        for value in values {
            has_match |= self.compare(link, value, parameter)?;
        }
        Some(has_match)
    }

    /// Returns whether a link matches a known value, or `None` if that is too expensive to compute.
    fn compare(&self, link: &Link, value: &[u8], parameter: &[u8]) -> Option<bool> {
        self.budget.spend(value.len() + parameter.len()).ok()?;

        let mut value = Cow::Borrowed(value);
        for transform in &link.transforms {
            self.budget.spend(value.len()).ok()?;
            if value.len() > VALUE_BYTES_MAX {
                return None;
            }
            value = Cow::from(transform.apply(&value));
        }

        let is_match = match &link.operator {
            Operator::Regex(pattern) => {
                self.budget.spend(REGEX_COST).ok()?;
                pattern.for_values().ok()?.is_match(&value)
            }
            operator => operator.find(&value, parameter).is_some(),
        };
        Some(is_match != link.is_negated)
    }

    /// Records an effect that applies to every request. Returns `false` if it must still run for
    /// each request.
    pub(super) fn apply(&mut self, effect: &Effect) -> bool {
        match effect {
            Effect::Variable {
                name: VariableName::Fixed(id),
                change,
            } => self.apply_change(*id, change),
            Effect::Remove(filter) => {
                self.removed.push(filter.clone());
                true
            }
            Effect::Exclude(filter, targets) => {
                self.excluded.push((filter.clone(), targets.to_vec()));
                true
            }
            _ => {
                self.forget(effect);
                false
            }
        }
    }

    /// Records a change of a variable. Returns `false` if it must still run for each request.
    fn apply_change(&mut self, id: TxId, change: &Change) -> bool {
        if self.pinned.get(id.index()) == Some(&true) {
            // The change is ignored, so nothing is left to run.
            return true;
        }

        let before = self
            .current
            .get(id.index())
            .cloned()
            .unwrap_or(TxValue::Unknown);
        let Some(after) = Self::evaluate_change(&before, change) else {
            self.set(id, TxValue::Unknown);
            return false;
        };

        // The first assignment becomes the initial value. Later ones run in rule order.
        let is_first_assignment =
            before == TxValue::Absent && self.initial.get(id.index()) == Some(&None);
        match after {
            TxValue::Value(value) if is_first_assignment => {
                self.set_initial(id, value);
                true
            }
            after => {
                let is_redundant = after == before;
                self.set(id, after);
                is_redundant
            }
        }
    }

    /// Returns the value of a variable after a change, or `None` if it depends on the request.
    fn evaluate_change(before: &TxValue, change: &Change) -> Option<TxValue> {
        let (amount, sign) = match change {
            Change::Set(template) => {
                let value = template.constant()?;
                return (value.len() <= VALUE_BYTES_MAX).then(|| TxValue::Value(value.to_vec()));
            }
            Change::Unset => return Some(TxValue::Absent),
            Change::Add(amount) => (amount, 1),
            Change::Subtract(amount) => (amount, -1),
        };

        let number: i64 = match before {
            TxValue::Unknown | TxValue::Present => return None,
            TxValue::Absent => 0,
            TxValue::Value(value) => parse_integer(value),
        };
        let sum = number.saturating_add(sign * parse_integer(amount.constant()?));
        Some(TxValue::Value(sum.to_string().into_bytes()))
    }

    /// Marks the variables as unknown that an effect may change. Used for effects that apply only
    /// to some requests.
    pub(super) fn forget(&mut self, effect: &Effect) {
        let Effect::Variable { name, .. } = effect else {
            return;
        };
        match name {
            VariableName::Fixed(id) => self.set(*id, TxValue::Unknown),
            VariableName::Template(template) => {
                if self.budget.spend(self.names.len()).is_err() {
                    return;
                }

                // The macros may expand to any name with this prefix.
                let prefix = template.prefix().to_ascii_lowercase();
                let ids: Vec<_> = self
                    .names
                    .all()
                    .filter(|(_, name)| name.starts_with(&prefix))
                    .map(|(id, _)| id)
                    .collect();
                for id in ids {
                    self.set(id, TxValue::Unknown);
                }
            }
        }
    }
}

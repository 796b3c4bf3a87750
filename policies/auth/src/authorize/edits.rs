//! Decides whether an edit of the rules ends a protection. A rule counts as kept if one new rule
//! matches all of its requests. Expressions are compared as text.

use std::collections::BTreeSet;

use base::cidr::Cidr;
use model::Name;

use super::{RuleSpec, Spec};

/// An expression without any of these words reads only what each client can choose.
const CALLER_WORDS: [&str; 3] = ["caller", "address", "secret"];

/// True if a rule in `deny` is removed or narrowed.
pub(super) fn denies_less(old: &Spec, new: &Spec) -> bool {
    !old.deny.iter().all(|rule| rule.is_part_of_any(&new.deny))
}

/// True if `allow` gains requests for which it does not matter who sends them.
pub(super) fn admits_everybody_anew(old: &Spec, new: &Spec) -> bool {
    let Some(old_rules) = &old.allow else {
        return false;
    };
    let mut new_rules = new.allow.iter().flatten();
    new_rules.any(|rule| rule.is_for_everybody() && !rule.is_part_of_any(old_rules))
}

impl RuleSpec {
    fn is_for_everybody(&self) -> bool {
        let has_all_addresses = self.addresses.as_deref().is_none_or(|addresses| {
            let ranges = Cidr::parse_valid(addresses);
            let mut families = Cidr::ALL.into_iter();
            families.any(|all| Cidr::are_covered(&[all], &ranges))
        });
        let when = self.when.as_deref().unwrap_or_default();
        self.groups.is_none()
            && self.consumers.is_none()
            && self.scopes.is_none()
            && has_all_addresses
            && !CALLER_WORDS.iter().any(|word| when.contains(word))
    }

    fn is_part_of_any(&self, rules: &[Self]) -> bool {
        rules.iter().any(|wider| self.is_part_of(wider))
    }

    /// True if `wider` matches all requests of this rule.
    fn is_part_of(&self, wider: &Self) -> bool {
        let is_sublist = |part: &Vec<String>, whole: &Vec<String>| {
            part.iter().all(|entry| whole.contains(entry))
        };
        let has_addresses = |part: &Vec<String>, whole: &Vec<String>| {
            Cidr::are_covered(&Cidr::parse_valid(part), &Cidr::parse_valid(whole))
        };
        implies(&self.groups, &wider.groups, BTreeSet::<Name>::is_subset)
            && implies(&self.consumers, &wider.consumers, BTreeSet::<Name>::is_subset)
            && implies(&self.methods, &wider.methods, is_sublist)
            && implies(&self.addresses, &wider.addresses, has_addresses)
            // A request needs all scopes, so fewer scopes match more requests.
            && implies(&self.scopes, &wider.scopes, |own, wider| is_sublist(wider, own))
            && implies(&self.when, &wider.when, String::eq)
    }
}

/// True if a request that meets the condition `own` also meets `wider`. `None` is no condition.
fn implies<T>(own: &Option<T>, wider: &Option<T>, is_part: impl Fn(&T, &T) -> bool) -> bool {
    match (own, wider) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(own), Some(wider)) => is_part(own, wider),
    }
}

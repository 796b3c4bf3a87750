//! Decides whether rules say who may call, if anybody can get a valid token. A stranger can choose
//! the scopes and most claims of such a token, for example the name of a branch.

use expression::Scope;

use super::{RuleSpec, Spec};
use crate::public_issuers::requires_identity;

/// True if each rule in `allow` names its callers, or a rule in `deny` refuses all other callers.
pub(super) fn are_selected(spec: &Spec, scope: &Scope) -> bool {
    let are_all_named = |rules: &[RuleSpec]| rules.iter().all(|rule| names_callers(rule, scope));
    spec.allow.as_deref().is_some_and(are_all_named)
        || spec.deny.iter().any(|rule| refuses_strangers(rule, scope))
}

/// The condition `true` names everybody.
fn names_callers(rule: &RuleSpec, scope: &Scope) -> bool {
    let when = rule.when.as_deref();
    rule.groups.is_some()
        || rule.consumers.is_some()
        || when.is_some_and(|when| when.trim() == "true" || requires_identity(when, scope))
}

fn refuses_strangers(rule: &RuleSpec, scope: &Scope) -> bool {
    let RuleSpec {
        groups: None,
        consumers: None,
        methods: None,
        addresses: None,
        scopes: None,
        when: Some(when),
    } = rule
    else {
        return false;
    };
    requires_identity(&format!("!({when})"), scope)
}

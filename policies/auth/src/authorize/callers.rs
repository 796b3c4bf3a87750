//! Decides whether rules say who may call, if anybody can get a valid token. A stranger can choose
//! the scopes and most claims of such a token, for example the name of a branch.

use expression::{ParsedExpression, Program, Scope};

use super::{RuleSpec, Spec};
use crate::public_issuers;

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

/// True if a condition only holds together with a test of who the caller is.
fn requires_identity(condition: &str, scope: &Scope) -> bool {
    let reads_identity = |test: &str| {
        // The owner is at the end of an email address, but at the beginning of a subject.
        let skips_beginning = test.contains(".endsWith(") || test.contains(".contains(");
        (!skips_beginning || test.contains("email"))
            && Program::compile(test, scope).is_ok_and(|test| test.names().iter().any(is_identity))
    };
    condition.contains("caller")
        && ParsedExpression::new(condition).is_some_and(|parsed| parsed.requires(&reads_identity))
}

fn is_identity(variable: &expression::Name) -> bool {
    match variable.as_str() {
        "caller.subject" | "caller.consumer" | "caller.groups" => true,
        "caller.claims" => variable.members().any(public_issuers::identifies_caller),
        _ => false,
    }
}

//! Decides whether an edit of the rules ends a protection. A rule counts as kept if one new rule
//! matches all of its requests. Each operand of `||` in `when` counts as a rule of its own.
//!
//! A `when` in `deny` may be widened with `||` or a longer list after `in`, and a `when` in `allow`
//! narrowed with `&&` or a shorter list.
//!
//! A rule is for everybody if it can match without a test of the caller, the client's address or a
//! secret. For example, `request.path == '/admin' ? caller.subject == 'ann' : true` admits
//! everybody on other paths. A test that only excludes some senders, such as
//! `request.address != '192.0.2.1'`, is for everybody too.

use std::collections::BTreeSet;

use base::cidr::Cidr;
use expression::{Comparer, ParsedExpression, Program};
use model::{Config, Name};
use policy::{
    addresses::{AddressComparer, AddressItem, Addresses, list_differs},
    facts::body_scope,
};

use super::{RuleSpec, Spec};

/// True if a rule in `deny` is removed or narrowed.
pub(super) fn denies_less(old: &Spec, new: &Spec, [before, after]: [&Config; 2]) -> bool {
    let comparer = Comparer::default();
    let addresses = AddressComparer::default();
    let new_rules = parse_rules(&new.deny, after);
    let is_kept = |old: &ParsedRule<'_>| {
        let mut candidates = new_rules.iter();
        candidates.any(|new| {
            old.is_part_of(new, &comparer, |wider, own| addresses.keeps(wider, own))
                && !new.stops_checking_head_as_get(old)
        })
    };
    !changed_alternatives(&old.deny, &new.deny, [before, after])
        .iter()
        .all(is_kept)
}

/// True if `allow` gains requests for which it does not matter who sends them.
pub(super) fn admits_everybody_anew(old: &Spec, new: &Spec, [before, after]: [&Config; 2]) -> bool {
    let Some((old_specs, new_specs)) = old.allow.as_ref().zip(new.allow.as_ref()) else {
        return false;
    };
    let comparer = Comparer::default();
    let addresses = AddressComparer::default();
    let old_rules = parse_rules(old_specs, before);
    let was_allowed = |new: &ParsedRule<'_>| {
        let mut candidates = old_rules.iter();
        candidates.any(|old| {
            new.is_part_of(old, &comparer, |wider, own| addresses.covers(wider, own))
                && !new.stops_checking_head_as_get(old)
        })
    };
    changed_alternatives(new_specs, old_specs, [after, before])
        .iter()
        .any(|new| new.is_for_everybody() && !was_allowed(new))
}

/// A rule with its parsed `when`, or with one alternative of that expression.
struct ParsedRule<'s> {
    spec: &'s RuleSpec,
    addresses: Option<Addresses>,
    when: ParsedExpression<'s>,
}

/// Skips rules with a syntax error, because an invalid policy lets no request pass.
fn parse_rules<'s>(
    specs: impl IntoIterator<Item = &'s RuleSpec>,
    config: &Config,
) -> Vec<ParsedRule<'s>> {
    let mut rules = Vec::new();
    for spec in specs {
        if let Some(when) = ParsedExpression::new(spec.condition()) {
            let items = spec.addresses.as_deref();
            let addresses = items.map(|items| Addresses::for_comparison(items, config));
            rules.push(ParsedRule {
                spec,
                addresses,
                when,
            });
        }
    }
    rules
}

/// Returns the alternatives of the rules that are not in `others`, or whose address lists differ.
/// The first config has `specs`, and the second config has `others`.
fn changed_alternatives<'s>(
    specs: &'s [RuleSpec],
    others: &[RuleSpec],
    configs: [&Config; 2],
) -> Vec<ParsedRule<'s>> {
    let has_changed_list = |spec: &RuleSpec| {
        let items = spec.addresses.iter().flatten();
        let mut lists = items.filter_map(AddressItem::list);
        lists.any(|name| list_differs(name, configs))
    };
    let changed = specs
        .iter()
        .filter(|spec| !others.contains(spec) || has_changed_list(spec));

    let mut alternatives = Vec::new();
    for rule in parse_rules(changed, configs[0]) {
        for when in rule.when.into_alternatives() {
            alternatives.push(ParsedRule {
                spec: rule.spec,
                addresses: rule.addresses.clone(),
                when,
            });
        }
    }
    alternatives
}

impl RuleSpec {
    fn condition(&self) -> &str {
        self.when.as_deref().unwrap_or("true")
    }
}

impl ParsedRule<'_> {
    fn is_for_everybody(&self) -> bool {
        let spec = self.spec;
        let has_all_addresses = self.addresses.as_ref().is_none_or(|addresses| {
            let mut families = Cidr::ALL.into_iter();
            families.any(|all| addresses.includes(all))
        });
        spec.groups.is_none()
            && spec.consumers.is_none()
            && spec.scopes.is_none()
            && has_all_addresses
            && !self.when.requires(&depends_on_sender)
    }

    /// True if `wider` matches all requests of this rule. The first argument of `has_addresses` is
    /// from `wider`.
    fn is_part_of(
        &self,
        wider: &ParsedRule<'_>,
        comparer: &Comparer,
        has_addresses: impl Fn(&Addresses, &Addresses) -> bool,
    ) -> bool {
        let is_sublist = |part: &Vec<String>, whole: &Vec<String>| {
            part.iter().all(|entry| whole.contains(entry))
        };
        let own = self.spec;
        let other = wider.spec;
        implies(&own.groups, &other.groups, BTreeSet::<Name>::is_subset)
            && implies(&own.consumers, &other.consumers, BTreeSet::<Name>::is_subset)
            && implies(&own.methods, &other.methods, is_sublist)
            && implies(&self.addresses, &wider.addresses, |own, wider| has_addresses(wider, own))
            // A request needs all scopes, so fewer scopes match more requests.
            && implies(&own.scopes, &other.scopes, |own, wider| is_sublist(wider, own))
            && comparer.implies(&self.when, &wider.when)
    }

    /// True if `old` checks HEAD as GET too, and this rule does not, because its `when` mentions
    /// HEAD. The implication of the conditions then says nothing about HEAD requests.
    fn stops_checking_head_as_get(&self, old: &ParsedRule<'_>) -> bool {
        let old_text = old.spec.condition();
        if !self.spec.condition().contains("HEAD") || old_text.contains("HEAD") {
            return false;
        }
        match &old.spec.methods {
            Some(methods) => !methods.iter().any(|method| method == "HEAD"),
            None => may_read(old_text, |name| name.as_str() == "request.method"),
        }
    }
}

/// True if a condition reads the caller, the client's address or a secret. A client can choose all
/// other inputs.
fn depends_on_sender(condition: &str) -> bool {
    may_read(condition, |name| {
        name.root() == "caller" || name.as_str() == "request.address"
    })
}

/// True if an expression reads a variable that `is_wanted` approves, or uses a secret.
fn may_read(text: &str, is_wanted: impl Fn(&expression::Name) -> bool) -> bool {
    match Program::compile(text, body_scope()) {
        Ok(program) => program.names().iter().any(is_wanted),
        // This scope has no secrets. In a valid policy, nothing else fails to compile.
        Err(_) => true,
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

#[cfg(test)]
mod tests {
    use policy::PolicyType;
    use serde_json::{Value, json};

    use crate::authorize::Authorize;

    fn is_loss(list: &str, old: Value, new: Value) -> bool {
        let old = serde_json::from_value(json!({list: old})).unwrap();
        let new = serde_json::from_value(json!({list: new})).unwrap();
        Authorize::is_weakened(&old, &new, [&model::Config::default(); 2])
    }

    fn is_edit_a_loss(list: &str, old: &str, new: &str) -> bool {
        is_loss(list, json!([{"when": old}]), json!([{"when": new}]))
    }

    #[test]
    fn a_new_allow_rule_is_a_loss_unless_it_depends_on_the_sender() {
        let office = json!({"addresses": ["10.0.0.0/8"]});
        for (when, expected) in [
            ("request.path.startsWith('/orders')", true),
            ("request.path.startsWith('/addresses')", true),
            ("request.query.caller == 'secret'", true),
            ("body.items.all(caller, caller.address == 'a')", true),
            ("caller.subject == 'a' || request.path == '/a'", true),
            (
                "(caller.subject == 'a' || true) && request.path == '/a'",
                true,
            ),
            ("request.port == 1 ? caller.subject == 'a' : true", true),
            ("request.port == 1 ? true : caller.subject == 'a'", true),
            ("caller.subject == 'a' ? true : request.port == 1", true),
            ("!(request.port == 1 && caller.subject != 'a')", true),
            ("!(request.port == 1 ? caller.subject != 'a' : false)", true),
            ("!(request.port == 1)", true),
            ("request.port == 1 ? caller.subject == 'a' : false", false),
            ("caller.subject == 'a' ? request.port == 1 : false", false),
            ("!(request.port == 1 || caller.subject != 'a')", false),
            ("caller.subject == 'a' && request.path == '/a'", false),
            ("(request['address']) == '192.0.2.1'", false),
            (
                "secureEquals(request.headers['x-key'], secret('key'))",
                false,
            ),
        ] {
            let new = json!([office, {"when": when}]);
            assert_eq!(is_loss("allow", json!([office]), new), expected, "{when}");
        }
    }

    #[test]
    fn a_new_allow_rule_that_only_excludes_some_senders_is_a_loss() {
        let office = json!({"addresses": ["10.0.0.0/8"]});
        for (when, expected) in [
            ("request.address != '192.0.2.1'", true),
            ("!(request.address in ['192.0.2.1'])", true),
            ("!request.address.startsWith('192.')", true),
            ("('banned' in caller.groups) == false", true),
            ("true != caller.claims.is_banned", true),
            ("caller.groups.all(group, group != 'banned')", true),
            ("caller.groups.exists(group, group != 'banned')", true),
            ("has(request.address)", true),
            ("request.address.startsWith('')", true),
            ("caller.?consumer.orValue('') == ''", true),
            ("caller.?consumer.orValue('') == 'acme'", false),
            ("caller.?consumer.orValue('') in ['a', '']", true),
            ("has(caller.claims.admin)", false),
            ("caller.claims.?admin.hasValue()", false),
            ("caller.?subject.hasValue()", true),
            ("!secureEquals(request.path, secret('key'))", true),
            ("!(request.address != '192.0.2.1')", false),
            ("request.address.startsWith('192.')", false),
            ("caller.claims.is_admin == true", false),
            ("caller.claims.is_admin != false", false),
            ("caller.claims.level > 2", false),
            ("caller.groups.exists(group, group == 'staff')", false),
            ("has(caller.subject) && caller.subject == 'a'", false),
        ] {
            let new = json!([office, {"when": when}]);
            assert_eq!(is_loss("allow", json!([office]), new), expected, "{when}");
        }
    }

    #[test]
    fn deny_may_grow_and_allow_may_shrink() {
        for (narrow, wide) in [
            ("request.path in ['/a']", "request.path in ['/a', '/b']"),
            (
                "request.path == '/a' && request.port == 1",
                "request.path == '/a'",
            ),
            (
                "request.path == '/a'",
                "request.path == '/a' || request.port == 1",
            ),
        ] {
            assert!(!is_edit_a_loss("deny", narrow, wide), "{wide}");
            assert!(is_edit_a_loss("deny", wide, narrow), "{wide}");
            assert!(!is_edit_a_loss("allow", wide, narrow), "{wide}");
            assert!(is_edit_a_loss("allow", narrow, wide), "{wide}");
        }
    }

    #[test]
    fn white_space_is_no_loss_and_an_incomparable_edit_is_one() {
        for list in ["allow", "deny"] {
            assert!(!is_edit_a_loss(list, "request.port>1", "request.port > 1"));
            assert!(is_edit_a_loss(list, "request.port > 1", "1 < request.port"));
        }
    }

    #[test]
    fn a_public_rule_may_gain_an_alternative_for_a_caller() {
        let new = "request.path == '/a' || caller.subject == 'a'";
        assert!(!is_edit_a_loss("allow", "request.path == '/a'", new));
    }

    #[test]
    fn a_rule_that_no_longer_denies_head_as_get_is_a_loss() {
        let head = "request.method == 'HEAD' && request.port == 1";
        for (old, expected) in [
            ("request.method == 'GET'", true),
            ("request.path == '/a'", false),
        ] {
            let new = format!("{old} || {head}");
            assert_eq!(is_edit_a_loss("deny", old, &new), expected, "{new}");
        }
    }
}

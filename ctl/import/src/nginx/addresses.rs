//! Translates `allow` and `deny`.
//!
//! In nginx, the first matching line wins. In a policy `ip`, `deny` always wins. A blocklist can
//! have 100,000 lines, which each server may include and each location inherits.

use std::{
    hash::{Hash, Hasher},
    rc::Rc,
};

use base::{address_set::AddressSet, cidr::Cidr};
use model::Kind;
use serde_json::json;

use super::{
    Nginx, Scope,
    access::{find_address_rules, is_address_rule},
    syntax::{Directive, named},
};
use crate::{field::put, output::Output, rule::Rule};

/// The effect of the `allow` and `deny` in one block.
pub(super) enum Access {
    /// All clients pass.
    Open,
    /// No client passes.
    Refused,
    /// The policy with this name accepts these addresses.
    Restricted {
        policy: String,
        accepted: AddressSet,
    },
    /// The rule with this index has this text in place of a network.
    Invalid { index: usize, text: String },
}

/// An `allow` or `deny` without its position, so that the rules of two blocks can be compared.
#[derive(PartialEq, Eq)]
pub(super) struct AddressRule<'d> {
    name: &'d str,
    arguments: &'d [String],
    /// Comparing an `Rc` to its clone does not read the networks.
    merged: &'d Rc<Vec<String>>,
}

impl<'d> AddressRule<'d> {
    /// Returns the rules of a block, without those of nested blocks.
    pub(super) fn list(block: &'d [Directive]) -> Vec<Self> {
        let directives = block.iter().filter(|directive| is_address_rule(directive));
        directives
            .map(|directive| Self {
                name: &directive.name,
                arguments: &directive.arguments,
                merged: &directive.merged,
            })
            .collect()
    }

    pub(super) fn count_networks(&self) -> usize {
        self.arguments.len() + self.merged.len()
    }
}

impl Hash for AddressRule<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Hashing a long list for each location would be slow.
        (self.name, self.arguments, self.merged.len()).hash(state);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verb {
    Deny,
    Allow,
}

/// An `allow` or `deny` with a network.
struct Line<'d> {
    verb: Verb,
    network: Cidr,
    text: &'d str,
}

/// Turns consecutive lines of `allow`, or of `deny`, into one directive with all their networks.
/// Each look-up of a directive reads all directives in its scope.
pub(super) fn merge_lines(directives: &mut Vec<Directive>) {
    directives.dedup_by(|next, kept| {
        let is_merged = next.name == kept.name && has_network(next) && has_network(kept);
        if is_merged {
            Rc::make_mut(&mut kept.merged).append(&mut next.arguments);
        }
        is_merged
    });
    for directive in directives {
        merge_lines(&mut directive.block);
    }
}

fn has_network(directive: &Directive) -> bool {
    is_address_rule(directive) && directive.first().parse::<Cidr>().is_ok()
}

impl<'n> Nginx<'n> {
    /// Applies the `allow` and `deny` of a scope to a rule.
    pub(super) fn translate_allow_deny(&mut self, rule: &mut Rule, scope: &Scope<'n>) {
        let Some(block) = find_address_rules(scope) else {
            return;
        };
        let directives: Vec<&Directive> = block
            .iter()
            .filter(|directive| is_address_rule(directive))
            .map(Directive::mark_read)
            .collect();
        let access = self
            .access_by_rules
            .entry(AddressRule::list(block))
            .or_insert_with(|| translate_rules(&directives, &mut self.output));

        match &*access {
            Access::Open => {}
            Access::Refused => rule.treatment.answer("respond", json!({"status": 403})),
            Access::Restricted { policy, accepted } => {
                close_if_proxy_passes(rule, scope, accepted);
                rule.treatment.policies.push(policy.clone());
            }
            Access::Invalid { index, text } => {
                let problem = format!("`{text}` is not an IP address range");
                rule.close_without_fallback(&directives[*index].position, problem);
            }
        }
    }
}

/// Translates the `allow` and `deny` of a block, and adds their policy to the output.
fn translate_rules(directives: &[&Directive], output: &mut Output) -> Access {
    let mut lines = Vec::new();
    // Without a final `deny all`, nginx also accepts the addresses that no `allow` lists.
    let mut denies_rest = false;
    for (index, directive) in directives.iter().enumerate() {
        let verb = if directive.name == "deny" {
            Verb::Deny
        } else {
            Verb::Allow
        };
        if directive.first() == "all" {
            denies_rest = verb == Verb::Deny;
            break;
        }
        let texts = directive.arguments.iter().chain(directive.merged.iter());
        for text in texts.filter(|text| *text != "unix:") {
            let Ok(network) = text.parse::<Cidr>() else {
                return Access::Invalid {
                    index,
                    text: text.clone(),
                };
            };
            lines.push(Line {
                verb,
                network,
                text,
            });
        }
    }

    let denied = find_denied(&lines);
    let accepted = if denies_rest {
        collect_addresses(&lines, Verb::Allow).without(&denied)
    } else if denied.is_empty() {
        return Access::Open;
    } else {
        AddressSet::from_iter(Cidr::ALL).without(&denied)
    };
    if accepted.is_empty() {
        return Access::Refused;
    }

    // The policy refuses an entry of `allow` that has no effect.
    let is_idle = |line: &Line<'_>| line.verb == Verb::Allow && denied.includes(line.network);
    let has_idle_allow = denies_rest && lines.iter().any(is_idle);
    let keeps_lines = !has_idle_allow && denied == collect_addresses(&lines, Verb::Deny);

    let mut policy = json!({"type": "ip"});
    if keeps_lines {
        if denies_rest {
            put(&mut policy, "allow", collect_texts(&lines, Verb::Allow));
        }
        put(&mut policy, "deny", collect_texts(&lines, Verb::Deny));
    } else if denies_rest {
        put(&mut policy, "allow", format_networks(&accepted));
    } else {
        put(&mut policy, "deny", format_networks(&denied));
    }

    let position = &directives[0].position;
    let policy = output.share(Kind::Policy, "ip", policy, position);
    Access::Restricted { policy, accepted }
}

/// Returns the addresses whose first matching line is a `deny`. Halving the lines keeps the work
/// from growing with the square of their number.
fn find_denied(lines: &[Line<'_>]) -> AddressSet {
    // The order only matters if a `deny` follows an `allow`.
    if lines.is_sorted_by_key(|line| line.verb) {
        return collect_addresses(lines, Verb::Deny);
    }

    let (earlier, later) = lines.split_at(lines.len() / 2);
    let by_earlier = find_denied(earlier);
    let by_later = find_denied(later).without(&collect_addresses(earlier, Verb::Allow));
    by_earlier.networks().chain(by_later.networks()).collect()
}

fn collect_addresses(lines: &[Line<'_>], verb: Verb) -> AddressSet {
    let selected = lines.iter().filter(|line| line.verb == verb);
    selected.map(|line| line.network).collect()
}

fn collect_texts<'d>(lines: &[Line<'d>], verb: Verb) -> Vec<&'d str> {
    let selected = lines.iter().filter(|line| line.verb == verb);
    selected.map(|line| line.text).collect()
}

fn format_networks(addresses: &AddressSet) -> Vec<String> {
    let networks = addresses.networks();
    networks.map(|network| network.to_string()).collect()
}

/// Closes the rule if it may accept a proxy of `set_real_ip_from`. Until the nodes trust that
/// proxy, all its clients have its address.
fn close_if_proxy_passes(rule: &mut Rule, scope: &Scope<'_>, accepted: &AddressSet) {
    // A host name or a socket may stand for any address.
    let may_pass = |directive: &&Directive| {
        let proxy = directive.first().parse::<Cidr>().ok();
        proxy.is_none_or(|proxy| accepted.overlaps(&AddressSet::from_iter([proxy])))
    };
    let mut proxies = scope
        .blocks()
        .flat_map(|block| named(block, "set_real_ip_from"));
    let Some(proxy) = proxies.find(may_pass) else {
        return;
    };

    let source = if scope.text("real_ip_header") == "proxy_protocol" {
        "and `proxy_protocol: any`"
    } else {
        "and let the proxies write `X-Forwarded-For`"
    };
    let text = format!(
        "`allow` and `deny` may accept the proxy `{}`, and so all its clients. On each node, set \
         `trusted_proxies` to the addresses in `set_real_ip_from`, {source}. Then open the route",
        proxy.first()
    );
    rule.close_without_fallback(&proxy.position, text);
}

//! Policy `ip`: accepts or refuses requests by the client's address.

use std::{collections::BTreeMap, sync::Arc};

use base::{address_set::AddressSet, cidr::Cidr};
use model::{Code, Config, check::VIOLATIONS_MAX, policy::Reference};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, LogField, Policy, PolicyType, Reason,
    Refusal, Review, Stage, StreamVerdict, Verdict, Violations,
    addresses::{self, AddressComparer, AddressItem, Addresses},
    notes::RefusalCause,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::reasons;

/// Accepts or refuses requests by the client's address.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Accept only these addresses, CIDR ranges and address lists (`{list: NAME}`). The default is
    /// all addresses.
    #[schemars(extend("x-text" = "plain", "x-access" = "allow"))]
    allow: Option<Vec<AddressItem>>,
    /// Refuse these addresses, CIDR ranges and address lists, even if `allow` has them.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain", "x-access" = "deny"))]
    deny: Vec<AddressItem>,
}

impl Spec {
    fn allowed(&self) -> &[AddressItem] {
        self.allow.as_deref().unwrap_or_default()
    }

    /// Returns whether `allow` admits all IPv4 addresses, and whether all IPv6 addresses.
    fn open_families(&self, config: &Config) -> [bool; 2] {
        let allow = Addresses::for_comparison(self.allowed(), config);
        Cidr::ALL.map(|all| self.allowed().is_empty() || allow.includes(all))
    }
}

#[derive(Debug)]
pub(crate) struct Ip {
    /// `None` allows all addresses.
    allow: Option<Addresses>,
    deny: Addresses,
}

/// The address lists that have refused a client.
struct RefusingLists<'p> {
    names: Vec<&'p str>,
    /// Says why, without the client's address.
    cause: String,
}

impl PolicyType for Ip {
    const NAME: &'static str = "ip";
    const EXAMPLE: &'static str = "{allow: [10.0.0.0/8], deny: [10.6.6.0/24]}";
    const STAGE: Stage = Stage::Filter;
    const IS_FOR_TEAMS: bool = true;
    const LOG_FIELDS: &'static [LogField] = &[addresses::LOG_FIELD];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let allowed = spec.allowed();
        if allowed.is_empty() && spec.deny.is_empty() {
            violations.add("", "needs allow or deny, or both".to_owned());
        }
        let allow = (!allowed.is_empty())
            .then(|| Addresses::compile("allow", allowed, context.config, &mut violations));
        let deny = Addresses::compile("deny", &spec.deny, context.config, &mut violations);
        violations.into_result()?;
        Ok(Arc::new(Ip { allow, deny }))
    }

    fn is_weakened(old: &Spec, new: &Spec, [before, after]: [&Config; 2]) -> bool {
        let mut families = old
            .open_families(before)
            .into_iter()
            .zip(new.open_families(after));
        let opens_family = families.any(|(was_open, is_open)| is_open && !was_open);

        let old_deny = Addresses::for_comparison(&old.deny, before);
        let new_deny = Addresses::for_comparison(&new.deny, after);
        opens_family || !AddressComparer::default().keeps(&new_deny, &old_deny)
    }

    fn review(spec: &Spec, review: &mut Review) {
        let Some(allow) = &spec.allow else { return };
        if allow.is_empty() {
            review.refuse(
                "allow",
                "an empty list would allow all addresses: add one, or remove the field",
            );
            return;
        }

        // Only a strictly wider `deny` range is an error. Denying exactly an allowed range, or a
        // part of it, is a normal way to block a client.
        let deny = Vec::from_iter(spec.deny.iter().filter_map(AddressItem::network));
        let by_length = group_by_prefix_length(&deny);
        let has_no_effect = |allowed: &Cidr| {
            let mut wider = by_length.range(..allowed.bits());
            wider.any(|(_, denied)| denied.contains(allowed.address()))
        };
        let networks = allow.iter().filter_map(AddressItem::network);
        for allowed in networks.filter(has_no_effect).take(VIOLATIONS_MAX) {
            if let Some(denied) = deny.iter().find(|denied| denied.is_wider_than(&allowed)) {
                let message = format!(
                    "{allowed} has no effect, because {denied} in `deny` wins: remove one of \
                     them. `allow` alone refuses all other addresses. To block these clients, \
                     deny exactly {allowed}"
                );
                review.refuse("allow", message);
            }
        }
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        let mut references = addresses::references("allow", spec.allowed());
        references.extend(addresses::references("deny", &spec.deny));
        references
    }
}

/// Returns the addresses of the networks with each length of prefix.
fn group_by_prefix_length(networks: &[Cidr]) -> BTreeMap<u8, AddressSet> {
    let mut sorted = networks.to_vec();
    sorted.sort_by_key(Cidr::bits);
    sorted
        .chunk_by(|left, right| left.bits() == right.bits())
        .map(|group| (group[0].bits(), group.iter().copied().collect()))
        .collect()
}

impl Ip {
    /// Returns why the client is refused, if it is.
    fn refusal(&self, exchange: &Exchange<'_>) -> Option<Reason> {
        let client = &exchange.client;
        let Some(address) = client.exact() else {
            return Some(reasons::ADDRESS_UNREADABLE);
        };

        if self.is_denied(exchange) {
            return Some(reasons::ADDRESS_DENIED);
        }
        let allow = self.allow.as_ref()?;
        if client.is_hidden() {
            return Some(Reason::ProxyUnlisted);
        }
        (!allow.contains(address)).then_some(reasons::ADDRESS_DENIED)
    }

    /// True if `deny` has the client's address, or an address that an unlisted proxy reports.
    fn is_denied(&self, exchange: &Exchange<'_>) -> bool {
        let client = &exchange.client;
        let mut addresses = client.reported().iter().copied().chain(client.exact());
        addresses.any(|address| self.deny.contains(address))
    }

    /// Returns the lists behind a refusal with this reason, if any list has a part in it.
    fn refusing_lists(&self, exchange: &Exchange<'_>, reason: Reason) -> Option<RefusingLists<'_>> {
        if reason != reasons::ADDRESS_DENIED {
            return None;
        }
        if self.is_denied(exchange) {
            let name = self.deny.list_with(&exchange.client)?;
            return Some(RefusingLists {
                names: vec![name],
                cause: format!("the client is in address list {name} of `deny`"),
            });
        }

        let names = self.allow.as_ref()?.list_names();
        if names.is_empty() {
            return None;
        }
        let lists = names.join(" or ");
        let cause = format!("the client is not in address list {lists} of `allow`");
        Some(RefusingLists { names, cause })
    }
}

impl Policy for Ip {
    fn declare(&self) -> Declaration {
        Declaration::complete()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Some(reason) = self.refusal(exchange) else {
            return Ok(Verdict::Pass);
        };
        if let Some(RefusingLists { names, cause }) = self.refusing_lists(exchange, reason) {
            addresses::log_lists(exchange, &names);
            exchange.hooks.notes.insert(RefusalCause(cause));
        }

        let text = if reason == reasons::ADDRESS_UNREADABLE {
            "Access denied: the client's address could not be determined."
        } else {
            "Requests from this address are not allowed."
        };
        Err(Refusal::new(Code::Denied, reason, text))
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        StreamVerdict::accepted_if(self.refusal(exchange).is_none())
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        // Only refusals need an explanation.
        let lists = self.refusing_lists(exchange, refused?);
        let client = exchange.client.describe();
        Some(match lists {
            Some(RefusingLists { cause, .. }) => format!("{client}; {cause}"),
            None => client,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use model::Kind;
    use serde_json::json;
    use testkit::{address_list, put, run, run_in};

    use super::*;
    use crate::KIT;

    #[test]
    fn deny_takes_precedence_over_allow() {
        let built = KIT
            .policy(r#"{"type":"ip","allow":["127.0.0.0/8"],"deny":["127.0.0.2"]}"#)
            .unwrap();
        let from = |address: &str| {
            run(&built, |exchange| {
                exchange.client = address.parse::<IpAddr>().unwrap().into()
            })
            .map_err(|refusal| refusal.code)
        };
        assert_eq!(from("127.0.0.1"), Ok(()));
        assert_eq!(from("::ffff:127.0.0.1"), Ok(()));
        assert_eq!(from("127.0.0.2"), Err(Code::Denied));
        assert_eq!(from("10.0.0.1"), Err(Code::Denied));
        assert_eq!(built.stats().sums(), [2, 2, 0]);
    }

    #[test]
    fn a_deny_list_refuses_each_of_its_ranges_and_unreadable_addresses() {
        let built = KIT
            .policy(r#"{"type":"ip","deny":["10.0.0.0/8","192.0.2.1"]}"#)
            .unwrap();
        for (address, is_denied) in [
            ("10.0.0.1", true),
            ("192.0.2.1", true),
            ("192.0.2.2", false),
        ] {
            let ran = run(&built, |exchange| {
                exchange.client = address.parse::<IpAddr>().unwrap().into();
            });
            assert_eq!(ran.is_err(), is_denied, "{address}");
        }

        let ran = run(&built, |exchange| {
            exchange.client = testkit::unreadable_client_address()
        });
        assert_eq!(ran.unwrap_err().reason, reasons::ADDRESS_UNREADABLE);
    }

    #[test]
    fn the_report_of_an_unlisted_proxy_can_refuse_but_not_admit() {
        const OFFICE: &str = r#"{"type":"ip","allow":["10.0.0.0/8"]}"#;
        const PARTNER: &str = r#"{"type":"ip","allow":["203.0.113.9"]}"#;
        const BLOCKED: &str = r#"{"type":"ip","deny":["203.0.113.9","10.6.6.6"]}"#;
        for (spec, reported, reason) in [
            (OFFICE, [203, 0, 113, 9], Some(Reason::ProxyUnlisted)),
            (OFFICE, [10, 0, 0, 7], None),
            (PARTNER, [203, 0, 113, 9], Some(Reason::ProxyUnlisted)),
            (BLOCKED, [203, 0, 113, 9], Some(reasons::ADDRESS_DENIED)),
            (BLOCKED, [10, 6, 6, 6], Some(reasons::ADDRESS_DENIED)),
            (BLOCKED, [203, 0, 113, 8], None),
        ] {
            let ran = run(&KIT.policy(spec).unwrap(), |exchange| {
                exchange.client = testkit::behind_unlisted_proxy(reported);
            });
            let refused = ran.err().map(|refusal| refusal.reason);
            assert_eq!(refused, reason, "{spec} {reported:?}");
        }
    }

    #[test]
    fn an_invalid_range_is_reported_with_its_position() {
        let bad = KIT
            .policy(r#"{"type":"ip","allow":["::/0","x"],"deny":["1.2.3.4/33"]}"#)
            .unwrap_err();
        let paths: Vec<&str> = bad.iter().map(|violation| &*violation.path).collect();
        assert_eq!(paths, ["policies.p.allow[1]", "policies.p.deny[0]"]);
        assert_eq!(
            KIT.policy(r#"{"type":"ip"}"#).unwrap_err()[0].path,
            "policies.p"
        );
    }

    fn config_with_lists() -> Config {
        let mut config = Config::default();
        let lists = [
            address_list(&mut config, "drop", json!({}), "192.0.2.7 203.0.113.0/24"),
            address_list(&mut config, "home", json!({}), "192.0.2.0/24 2001:db8::/32"),
        ];
        config.with_ops(&lists)
    }

    #[test]
    fn lists_allow_and_deny_beside_networks_and_are_named_in_a_refusal() {
        let spec = json!({
            "type": "ip",
            "allow": ["10.0.0.0/8", {"list": "home"}],
            "deny": [{"list": "drop"}, "192.0.2.8"],
        });
        let config = config_with_lists();
        let built = KIT.policy_in(&config, &spec.to_string()).unwrap();
        let from = |address: &str| address.parse::<IpAddr>().unwrap().into();
        let proxied = testkit::behind_unlisted_proxy([203, 0, 113, 9]);
        for (client, is_served, expected) in [
            (from("10.0.0.1"), true, ""),
            (from("192.0.2.1"), true, ""),
            (from("2001:db8::1"), true, ""),
            (from("192.0.2.8"), false, ""),
            (
                from("192.0.2.7"),
                false,
                "the client is in address list drop of `deny`",
            ),
            (
                proxied,
                false,
                "the client is in address list drop of `deny`",
            ),
            (
                from("198.51.100.1"),
                false,
                "the client is not in address list home of `allow`",
            ),
        ] {
            let mut cause = String::new();
            let ran = run_in(
                &KIT.compiled_config(),
                &built,
                |exchange| exchange.client = client.clone(),
                |exchange| {
                    if let Some(RefusalCause(noted)) = exchange.hooks.notes.get::<RefusalCause>() {
                        cause.clone_from(noted);
                    }
                },
            );
            assert_eq!(ran.is_ok(), is_served, "{client:?}");
            assert_eq!(cause, expected, "{client:?}");
        }
    }

    #[test]
    fn a_wrong_item_says_how_to_name_a_list() {
        let config = config_with_lists();
        for (item, path, part) in [
            (json!("drop"), "deny[0]", "write {list: drop}"),
            // The hint must not reveal whether a list exists.
            (json!("gone"), "deny[0]", "write {list: gone}"),
            (json!(7), "deny[0]", "{list: NAME}"),
            (json!({"list": "gone"}), "deny[0].list", "there is no"),
            (json!({"list": "drop", "x": 1}), "deny[0].x", "field"),
        ] {
            let spec = json!({"type": "ip", "deny": [item]});
            let errors = KIT.policy_in(&config, &spec.to_string()).unwrap_err();
            assert_eq!(errors[0].path, format!("policies.p.{path}"));
            assert!(errors[0].message.contains(part), "{errors:?}");
        }
    }

    #[test]
    fn an_allowed_network_is_only_refused_within_one_wider_denied_network() {
        for (deny, is_refused) in [
            (json!(["10.0.0.0/24", "10.0.0.0/8"]), true),
            (json!(["10.0.0.0/24", "10.0.1.0/24"]), false),
            (json!(["11.0.0.0/8", "10.0.0.0/25", "::/0"]), false),
        ] {
            let spec = json!({"type": "ip", "allow": ["10.0.0.0/24"], "deny": deny});
            let ops = [put(Kind::Policy, "p", &spec)];
            let config = Config::default().with_ops(&ops);
            let refusals = KIT.catalog().review(&config, &ops).refusals;
            assert_eq!(refusals.len(), usize::from(is_refused), "{spec}");
        }
    }
}

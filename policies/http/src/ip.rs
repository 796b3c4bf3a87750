//! Policy `ip`: accepts or refuses requests by the client's address.

use std::{net::IpAddr, sync::Arc};

use base::cidr::Cidr;
use model::Code;
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Reason, Refusal, Review,
    Stage, StreamVerdict, Verdict, Violations,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::reasons;

/// Accepts or refuses requests by the client's address.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Accept only these addresses and CIDR ranges. The default is all addresses.
    #[schemars(extend("x-text" = "plain", "x-access" = "allow"))]
    allow: Option<Vec<String>>,
    /// Refuse these addresses and CIDR ranges, even if `allow` has them.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain", "x-access" = "deny"))]
    deny: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Ip {
    /// An empty list allows all addresses.
    allow: Box<[Cidr]>,
    deny: Box<[Cidr]>,
}

impl PolicyType for Ip {
    const NAME: &'static str = "ip";
    const EXAMPLE: &'static str = "{allow: [10.0.0.0/8], deny: [10.6.6.0/24]}";
    const STAGE: Stage = Stage::Filter;
    const IS_FOR_TEAMS: bool = true;
    type Spec = Spec;

    fn build(spec: Spec, _: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let allow = spec.allow.unwrap_or_default();
        if allow.is_empty() && spec.deny.is_empty() {
            violations.add("", "needs allow or deny, or both".to_owned());
        }
        let allow = violations.parse_each("allow", &allow, str::parse::<Cidr>);
        let deny = violations.parse_each("deny", &spec.deny, str::parse::<Cidr>);
        violations.into_result()?;
        Ok(Arc::new(Ip {
            allow: allow.into(),
            deny: deny.into(),
        }))
    }

    fn is_weakened(old: &Spec, new: &Spec) -> bool {
        let allows_all = |spec: &Spec, all: Cidr| {
            let allow = spec.allow.as_deref().unwrap_or_default();
            allow.is_empty() || Cidr::are_covered(&[all], &Cidr::parse_valid(allow))
        };
        let mut families = Cidr::ALL.into_iter();
        families.any(|all| allows_all(new, all) && !allows_all(old, all))
            || !Cidr::are_covered(&Cidr::parse_valid(&old.deny), &Cidr::parse_valid(&new.deny))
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
        let deny = Cidr::parse_valid(&spec.deny);
        let allow = Cidr::parse_valid(allow);
        for allowed in &allow {
            if let Some(denied) = deny.iter().find(|denied| denied.is_wider_than(allowed)) {
                let message = format!(
                    "{allowed} has no effect, because {denied} in `deny` wins: remove one of \
                     them. `allow` alone refuses all other addresses. To block these clients, \
                     deny exactly {allowed}"
                );
                review.refuse("allow", message);
            }
        }
    }
}

impl Ip {
    /// Returns why the client is refused, if it is.
    fn refusal(&self, exchange: &Exchange<'_>) -> Option<Reason> {
        let client = &exchange.client;
        let Some(address) = client.exact() else {
            return Some(reasons::ADDRESS_UNREADABLE);
        };

        let is_denied = |address: IpAddr| self.deny.iter().any(|range| range.contains(address));
        if is_denied(address) || client.reported().iter().copied().any(is_denied) {
            return Some(reasons::ADDRESS_DENIED);
        }
        if self.allow.is_empty() {
            return None;
        }
        if client.is_hidden() {
            return Some(Reason::ProxyUnlisted);
        }
        let is_allowed = self.allow.iter().any(|range| range.contains(address));
        (!is_allowed).then_some(reasons::ADDRESS_DENIED)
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
        refused?;
        Some(exchange.client.describe())
    }
}

#[cfg(test)]
mod tests {
    use testkit::run;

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
}

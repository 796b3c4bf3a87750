//! Warns about routes and policies that read a request header which the gateway always removes.

use std::{cell::OnceCell, collections::BTreeSet, sync::Arc};

use gateway_core::message::headers;
use gateway_routes::{
    CompiledConfig, CompiledRoute,
    protected_headers::{DropReason, ProtectedHeaders},
};
use http::HeaderName;
use model::{
    Config, Name,
    upstream::{Balance, HashKey},
};
use policy::host::GroupedPolicy;

use crate::affected::Affected;

/// Returns the warnings about the affected routes. `compiled` is `installed` with the routes of
/// the new config.
pub(crate) fn warnings(
    affected: &Affected<'_>,
    installed: &CompiledConfig,
    compiled: &CompiledConfig,
) -> BTreeSet<String> {
    let check = HeaderCheck {
        affected,
        installed,
        compiled,
        with_new_policies: OnceCell::new(),
    };
    let mut warnings = BTreeSet::new();
    for (name, _) in &affected.routes {
        if let Some(route) = compiled.routes.get(*name) {
            warnings.extend(check.route_warnings(route));
        }
    }
    warnings
}

/// Finds out which headers never reach the parts of a route.
struct HeaderCheck<'a, 'c> {
    affected: &'a Affected<'c>,
    installed: &'a CompiledConfig,
    compiled: &'a CompiledConfig,
    /// Computed at its first use, because it compiles the changed policies.
    with_new_policies: OnceCell<ProtectedHeaders>,
}

impl HeaderCheck<'_, '_> {
    fn route_warnings(&self, route: &CompiledRoute) -> Vec<String> {
        let policies = self.compile(route.policies.iter());
        let mut warnings = Vec::new();
        let mut warn = |reader: &str, header: &HeaderName, reason: Option<DropReason>| {
            if let Some(reason) = reason {
                warnings.push(format!(
                    "route {}: {reader} reads the header {header}, which the gateway removes: {}",
                    route.name,
                    reason.describe()
                ));
            }
        };

        let matches = route.spec().matches.iter();
        for header in parse(matches.flat_map(|matcher| matcher.headers.keys())) {
            warn("a match", &header, self.reason_at_admission(&header));
        }
        for header in parse(looked_up(route.variables())) {
            let reason = self.reason_after_routing(&header, route, &policies);
            warn("an expression", &header, reason);
        }
        for header in parse(hashed(route, self.affected.kinds.config)) {
            let reason = self.reason_after_routing(&header, route, &policies);
            warn("`by`", &header, reason);
        }

        for (name, policy) in &policies {
            let policy = policy.declaration();
            let in_expressions = parse(looked_up(policy.variables.iter()));
            for header in policy.read_headers().chain(in_expressions) {
                // The gateway itself describes the request to an auth service.
                if policy.delegates_authentication && headers::is_reserved(header.as_str()) {
                    continue;
                }
                let reason = self.reason_after_routing(&header, route, &policies);
                warn(&format!("policy {name}"), &header, reason);
            }
        }
        warnings
    }

    fn compile<'n>(&self, names: impl Iterator<Item = &'n Name>) -> Vec<NamedPolicy<'n>> {
        names
            .filter_map(|name| Some((name, self.affected.policy(name)?)))
            .collect()
    }

    /// Returns why admission removes the header, or `None` if any peer may send it.
    fn reason_at_admission(&self, header: &HeaderName) -> Option<DropReason> {
        let protected = &self.compiled.protected_headers;
        let is_removed = headers::must_not_send(header.as_str(), protected.proxies)
            && !protected.is_exception(header);
        is_removed.then(|| DropReason::at_admission(header.as_str()))
    }

    /// Returns why no policy or expression of the route ever sees the header.
    fn reason_after_routing(
        &self,
        header: &HeaderName,
        route: &CompiledRoute,
        policies: &[NamedPolicy<'_>],
    ) -> Option<DropReason> {
        let declarations = || policies.iter().map(|(_, policy)| policy.declaration());
        let may_be_set = declarations().any(|policy| {
            policy.set_headers().any(|set| set == header)
                || (policy.changes_any_request_header && !headers::is_reserved(header.as_str()))
                || headers::is_own_identity_header(header.as_str())
        });
        // A policy that sets the header can't supply its own credential.
        let is_own_credential = declarations().any(|policy| {
            policy.requires_credential && policy.credential_headers().any(|read| read == *header)
        });
        if may_be_set && !is_own_credential {
            return None;
        }

        let protected = &self.compiled.protected_headers;
        if protected.proxies.identity || !protected.is_exception(header) {
            return self.reason_at_admission(header);
        }
        let protected = self.with_new_policies.get_or_init(|| {
            let config = self.affected.kinds.config;
            let mut outdated = ProtectedHeaders::outdated_policies(&self.installed.config, config);
            outdated.extend(&self.affected.changed_policies);
            let mut protected = protected.clone();
            for name in outdated {
                let policy = self.affected.policy(name);
                let declaration = policy.as_ref().map(|policy| policy.declaration());
                protected.set_policy(config, name, declaration);
            }
            protected
        });
        let is_dropped = protected.must_drop(header, route, declarations());
        is_dropped.then_some(DropReason::SetByConfig)
    }
}

type NamedPolicy<'n> = (&'n Name, Arc<GroupedPolicy>);

/// Returns the valid names of headers among these texts.
fn parse(names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<HeaderName> {
    names
        .into_iter()
        .filter_map(|name| HeaderName::from_bytes(name.as_ref().as_bytes()).ok())
        .collect()
}

/// Returns the request headers that expressions with these variables look up by name.
fn looked_up<'v>(variables: impl Iterator<Item = &'v expression::Name>) -> Vec<&'v str> {
    variables
        .filter(|name| name.as_str() == "request.headers")
        .filter_map(expression::Name::key)
        .collect()
}

/// Returns the headers by which the route's canary and upstreams choose.
fn hashed<'c>(route: &'c CompiledRoute, config: &'c Config) -> Vec<&'c str> {
    let mut names = Vec::new();
    if let Some(canary) = &route.spec().canary
        && let Some(HashKey::Header(name)) = &canary.by
    {
        names.push(name.as_str());
    }
    for upstream in route.upstreams() {
        if let Some(entry) = config.upstreams.get(upstream)
            && let Balance::Maglev(hashing) = &entry.spec.balance
            && let HashKey::Header(name) = &hashing.by
        {
            names.push(name.as_str());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use model::Kind;
    use serde_json::json;
    use testkit::put;

    use super::*;

    #[test]
    fn reading_a_header_that_is_always_removed_causes_a_warning() {
        let key = |header: &str, hide: bool| json!({"type": "api-key", "in": {"header": header}, "hide": hide});
        let slots =
            |header: &str| json!({"type": "concurrency", "by": {"header": header}, "limit": 9});
        let when = "request.headers['Remote-User'] == 'a'";
        let rule = json!({"type": "authorize", "allow": [{"when": when}]});
        for (policy, matched, expected) in [
            (key("x-auth-token", false), "x-auth-token", ""),
            (
                key("x-auth-user", true),
                "a",
                "policy p reads the header x-auth-user",
            ),
            (key("x-auth-key", true), "a", ""),
            (
                key("x-auth-key", false),
                "a",
                "a policy or route can set it",
            ),
            (
                key("a", true),
                "X-Auth-Email",
                "a match reads the header x-auth-email",
            ),
            (slots("x-real-ip"), "a", "trusted_proxies"),
            (slots("x-consumer"), "a", ""),
            (rule, "a", "Use another header. Or ask an admin"),
        ] {
            let route = json!({
                "match": [{"headers": {matched: {"present": true}}}],
                "policies": ["p"],
                "respond": {"status": 200},
            });
            let setter = json!({"type": "request-id", "header": "x-auth-key"});
            let ops = [
                put(Kind::Policy, "p", &policy),
                put(Kind::Policy, "setter", &setter),
                put(Kind::Route, "r", &route),
            ];
            let mut found = crate::warnings(
                &CompiledConfig::new(policies_standard::standard()),
                &Config::default().with_ops(&ops),
                &ops,
            );
            found.retain(|warning| warning.contains("which the gateway removes"));
            let found = found.concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{policy}: {found}"
            );
        }
    }
}

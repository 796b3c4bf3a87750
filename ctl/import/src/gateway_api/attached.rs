//! Translates the other objects that affect a route: gateways, listeners and attached policies.

use super::{Manifests, name, refers_to, spec_list};
use crate::{Effect, node::Node, rule::Rule};

impl Manifests<'_> {
    /// Reports the setup that gateways need besides routes.
    pub(super) fn report_gateways(&mut self) {
        for gateway in self.gateways() {
            let secrets = spec_list(gateway, "listeners")
                .iter()
                .filter_map(|listener| listener.get("tls"))
                .flat_map(|tls| tls.list("certificateRefs"));
            for secret in secrets {
                let name = secret.text("name").unwrap_or_default();
                let text = format!(
                    "store the certificate in the secret `{name}` with `gwctl certificate add`"
                );
                self.output.report_step(&secret.position, text);
                self.output.report_no_renewal(&secret.position);
            }
        }
    }

    /// Closes a rule, so that it serves no requests, if an attached policy or client certificate
    /// validation applies to it. `rule_node` is the rule's entry in the manifest `route`.
    pub(super) fn check_attached(
        &mut self,
        route: &Node,
        rule_node: &Node,
        listeners: &[&Node],
        rule: &mut Rule,
    ) {
        let parents = spec_list(route, "parentRefs");
        let mut gateways = self.gateways();
        let gateway_count = gateways.len();
        gateways.retain(|gateway| {
            parents
                .iter()
                .any(|parent| refers_to(parent, route, gateway))
        });
        let has_unrelated_gateways = gateways.len() < gateway_count;
        if has_unrelated_gateways {
            let text = "the routes of all gateways have the same addresses here. Protect internal \
                        ones with a policy `ip`";
            self.output
                .report(Effect::Breaking, &route.position, text, rule);
        }

        let gateway_validations = gateways
            .iter()
            .filter_map(|gateway| gateway.at(&["spec", "tls", "frontend"]));
        let listener_validations = listeners
            .iter()
            .filter_map(|listener| listener.at(&["tls", "frontendValidation"]));
        for validation in gateway_validations.chain(listener_validations) {
            let text = "for client certificates, use `gwctl certificate set --client-ca` and the \
                        policy `client-certificate`";
            rule.close_without_fallback(&validation.position, text);
        }

        // Each implementation has its own kinds of policies, so any object with a target counts.
        for (kind, policy) in &self.objects {
            let Some(spec) = policy.get("spec") else {
                continue;
            };
            let applies = |target: &Node| match target.text("kind") {
                Some("Gateway") => gateways
                    .iter()
                    .any(|gateway| refers_to(target, policy, gateway)),
                Some("Service") => rule_node
                    .list("backendRefs")
                    .iter()
                    .any(|backend| backend.text("name") == target.text("name")),
                _ => refers_to(target, policy, route),
            };
            let mut targets = spec.list("targetRefs").iter().chain(spec.list("targetRef"));
            if targets.any(applies) {
                let text = format!(
                    "the {kind} `{}` is not imported. Use a policy, or `tls` of the upstream",
                    name(policy)
                );
                rule.close(&policy.position, text);
            }
        }

        if let Some(option) = rule_node.get("sessionPersistence") {
            let text = "`sessionPersistence` is left out. Use `sticky` of the upstream";
            self.output
                .report(Effect::Breaking, &option.position, text, rule);
        }
    }
}

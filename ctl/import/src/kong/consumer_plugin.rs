//! Plugins that run only for a consumer or a consumer group.
//!
//! A consumer's rate limit has one count for all routes in its *scope*: a route, a service, or all
//! routes. So these routes share a policy that limits nobody, and a group of the consumer overrides
//! that policy. Any other plugin, except for telemetry, disables its consumer.

use std::collections::BTreeMap;

use model::Kind;
use serde_json::{Value, json};

use super::{
    Kong, identity, limit,
    plugin::{Plugin, is_telemetry},
    protection,
};
use crate::{Effect, field::put, node::Node, output::check_policy, rule::Rule};

/// A rate limiting plugin for all consumers.
struct SharedLimit<'k> {
    plugin: Plugin<'k>,
    /// The authenticated routes on which it runs, each with its service.
    routes: Vec<(&'k Node, Option<&'k Node>)>,
}

/// True if a plugin of a consumer rejects that consumer's requests on all routes.
pub(super) fn blocks_consumer(plugin: &Plugin<'_>) -> bool {
    plugin.name == "request-termination" && plugin.scope().is_none()
}

/// Returns the fields of a policy `rate-limit` that no client reaches.
fn unlimited() -> Value {
    json!({"limit": {"requests": 1_000_000_000, "per": "1s"}, "headers": false})
}

impl<'k> Kong<'k> {
    /// Adds the policies for the limits of consumers to an authenticated route. Closes the route if
    /// a plugin is for callers that the import can't tell apart from the others.
    pub(super) fn prepare_consumer_plugins(
        &mut self,
        route: &'k Node,
        service: Option<&'k Node>,
        knows_consumers: bool,
        rule: &mut Rule,
    ) {
        self.authenticated_routes.push((route, service));
        for plugin in self.plugins.covering(route, service) {
            if is_telemetry(plugin.name) {
                continue;
            }

            let name = plugin.name;
            if let Some(group) = plugin.consumer_group() {
                let text = format!(
                    "the plugin `{name}` of the consumer group `{group}` is not translated. Use a \
                     group"
                );
                rule.close(&plugin.node.position, text);
            } else if let Some(consumer) = plugin.consumer() {
                if !knows_consumers || self.imported_consumer(&plugin).is_none() {
                    let text = format!(
                        "the plugin `{name}` is for the consumer `{consumer}`, which this route \
                         can't identify. Export the consumers with their credentials, and import \
                         again"
                    );
                    rule.close(&plugin.node.position, text);
                } else if self.consumer_limit(&plugin).is_some() {
                    self.attach_consumer_limits(&plugin, route, service, rule);
                }
            }
        }
    }

    /// Adds the policy for the limits of consumers in the plugin's scope to the rule.
    fn attach_consumer_limits(
        &mut self,
        plugin: &Plugin<'k>,
        route: &Node,
        service: Option<&Node>,
        rule: &mut Rule,
    ) {
        let key = plugin.scope_key(route, service);
        let name = self.consumer_limits.entry(key).or_insert_with(|| {
            let mut policy = unlimited();
            policy["type"] = json!("rate-limit");
            policy["by"] = json!("consumer");
            let name = format!("{}-consumer-limits", plugin.scope().unwrap_or("all"));
            let comments = vec![
                plugin.node.position.to_string(),
                "Limits only the consumers whose groups override this policy.".to_owned(),
            ];
            self.output.add(Kind::Policy, &name, policy, comments)
        });
        if !rule.treatment.policies.contains(name) {
            rule.treatment.policies.push(name.clone());
        }
    }

    /// Returns the new name of the plugin's consumer, or `None` if the file has no such consumer.
    fn imported_consumer(&self, plugin: &Plugin<'k>) -> Option<String> {
        let consumer = plugin.find_consumer(&self.index)?;
        self.consumers.get(&identity(consumer)).cloned()
    }

    /// Returns the fields that a group overrides for a consumer's plugin. Returns `None` unless the
    /// plugin is a rate limit that can be translated completely.
    fn consumer_limit(&self, plugin: &Plugin<'k>) -> Option<Value> {
        if plugin.name != "rate-limiting" {
            return None;
        }

        let config = plugin.config();
        let mut fields = self.limit_fields(&config)?;
        fields["headers"] = json!(!config.is_on("hide_client_headers"));
        put(&mut fields, "refusal", limit::refusal(&config));

        // Limits per month or year are quotas, which the policy `rate-limit` can't express.
        let has_quota = config.get("month").or(config.get("year")).is_some();
        // One count for the consumer is at least as strict as these.
        let is_per_caller = matches!(
            config.text("limit_by"),
            None | Some("consumer" | "credential" | "ip")
        );
        let is_complete = protection::lost_fields(plugin.name, plugin.node).is_empty();
        let mut policy = fields.clone();
        policy["type"] = json!("rate-limit");
        let is_valid = check_policy("", &policy).is_empty();
        (is_complete && is_valid && is_per_caller && !has_quota).then_some(fields)
    }

    /// Applies the plugins of consumers. Call this after all routes are translated.
    pub(super) fn apply_consumer_plugins(&mut self) {
        let limits = self.find_shared_limits();
        for plugin in self.plugins.of_consumers.clone() {
            // The plugin of an unknown consumer has closed its routes.
            let Some(name) = self.imported_consumer(&plugin) else {
                continue;
            };
            if is_telemetry(plugin.name) {
                let text = "a consumer's plugins for logs, metrics and traces are left out";
                self.output.report_change(&plugin.node.position, text);
                continue;
            }
            if let Some(limit) = self.consumer_limit(&plugin) {
                self.override_limits(&name, &plugin, &limit, &limits);
                continue;
            }

            self.output.edit(Kind::Consumer, &name, |consumer| {
                consumer["disabled"] = json!(true)
            });
            // Disabling the consumer is an exact translation only if Kong blocks the consumer too.
            if !blocks_consumer(&plugin) {
                let text = format!(
                    "the consumer {name} is disabled, because its plugin `{}` has no equivalent. \
                     Use a group with its own limits",
                    plugin.name
                );
                let position = &plugin.node.position;
                self.output.findings.add(Effect::Breaking, position, text);
            }
        }
    }

    /// Gives a consumer a group that sets its own limit, and lifts the limits that this replaces.
    fn override_limits(
        &mut self,
        consumer: &str,
        plugin: &Plugin<'k>,
        limit: &Value,
        shared: &[SharedLimit<'k>],
    ) {
        let mut policies = json!({});
        for &(route, service) in &self.authenticated_routes {
            if plugin.covers(route, service)
                && let Some(policy) = self.consumer_limits.get(&plugin.scope_key(route, service))
            {
                policies[policy.as_str()] = limit.clone();
            }
        }
        for policy in self.replaced_limits(plugin, shared) {
            policies[policy.as_str()] = unlimited();
        }

        let position = &plugin.node.position;
        let text = "a consumer's own limit counts all its requests together. Quotas, and limits \
                    that also cover other routes, still apply to the consumer";
        self.output.report_change(position, text);

        let group = self.output.add(
            Kind::Group,
            &format!("{consumer}-limits"),
            json!({"policies": policies}),
            vec![position.to_string()],
        );
        self.output.edit(Kind::Consumer, consumer, |consumer| {
            // Prepend the group, because the first group with a limit wins.
            let groups = consumer["groups"].as_array().cloned().unwrap_or_default();
            consumer["groups"] = std::iter::once(json!(group)).chain(groups).collect();
        });
    }

    /// Returns the translated limits that run on authenticated routes.
    fn find_shared_limits(&self) -> Vec<SharedLimit<'k>> {
        let mut limits = BTreeMap::new();
        for &(route, service) in &self.authenticated_routes {
            for plugin in self.plugins.covering(route, service) {
                let key = identity(plugin.node);
                if plugin.applies_to(route, service) && self.limits.contains_key(&key) {
                    let limit = limits.entry(key).or_insert_with(|| SharedLimit {
                        plugin,
                        routes: Vec::new(),
                    });
                    limit.routes.push((route, service));
                }
            }
        }
        limits.into_values().collect()
    }

    /// Returns the policies `rate-limit` that a consumer's plugin replaces on all of their routes.
    /// A group can't override a policy on only some routes.
    fn replaced_limits(&self, plugin: &Plugin<'k>, shared: &[SharedLimit<'k>]) -> Vec<String> {
        let mut replaced = Vec::new();
        for limit in shared {
            let mut routes = limit.routes.iter();
            if routes.all(|&(route, service)| plugin.replaces(&limit.plugin, route, service)) {
                replaced.extend(self.limits[&identity(limit.plugin.node)].iter().cloned());
            }
        }
        replaced.retain(|policy| self.output.has_policy(policy, "rate-limit"));
        replaced
    }
}

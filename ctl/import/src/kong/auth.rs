//! Translates Kong's authentication and ACL plugins, and the plugins of consumers.
//!
//! In Kong, a request must pass every authentication plugin of its route. If a plugin names an
//! *anonymous consumer*, requests that fail the plugin continue as that consumer.

use model::Kind;
use serde_json::{Value, json};

use super::{Kong, identity, is_named, plugin::Plugin, reference};
use crate::{Effect, SourcePosition, node::Node, rule::Rule};

/// The headers that Kong overwrites after authentication, and that nodes don't remove by default.
const IDENTITY_HEADERS: [&str; 3] = [
    "x-anonymous-consumer",
    "x-credential-identifier",
    "x-credential-username",
];
/// The value of `X-Anonymous-Consumer`. For a known consumer, it fails, which omits the header.
const ANONYMOUS_MARK: &str =
    "{(has(caller.consumer) ? optional.none() : optional.of('true')).value()}";

/// The credentials that a route accepts.
#[derive(Debug, Default)]
pub(super) struct AuthPlugins {
    /// The policies of each plugin. A request needs one accepted credential for each plugin.
    plugins: Vec<Vec<String>>,
    /// The anonymous consumer of each plugin that has one.
    anonymous: Vec<String>,
    /// The plugins whose credentials are API keys in Phalanx.
    api_key_plugins: Vec<&'static str>,
    /// The position of the first plugin, or `None` if there are no plugins.
    position: Option<SourcePosition>,
}

impl AuthPlugins {
    /// Adds a plugin. A request passes the plugin if any of `policies` accepts its credential.
    pub(super) fn add(&mut self, policies: Vec<String>, config: &Node) {
        self.plugins.push(policies);
        if let Some(name) = reference(config, "anonymous")
            && !name.is_empty()
        {
            self.anonymous.push(name.to_owned());
        }
        self.position.get_or_insert_with(|| config.position.clone());
    }
}

/// True if a plugin of a consumer rejects that consumer's requests on all routes.
fn blocks_consumer(plugin: &Plugin<'_>) -> bool {
    plugin.name == "request-termination" && plugin.scope().is_none()
}

impl Kong<'_> {
    /// Adds a policy `api-key` for each header and query parameter that may carry the key.
    pub(super) fn translate_key_auth(
        &mut self,
        position: &SourcePosition,
        config: &Node,
        rule: &mut Rule,
        auth_plugins: &mut AuthPlugins,
    ) {
        let mut names = config.texts("key_names");
        if names.is_empty() {
            names.push("apikey".to_owned());
        }

        let hide = config.is_on("hide_credentials");
        let mut policies = Vec::new();
        for (source, field) in [("header", "key_in_header"), ("query", "key_in_query")] {
            if config.flag(field) == Some(false) {
                continue;
            }
            let policy_name = format!("key-in-{source}");
            for name in &names {
                let policy = json!({"type": "api-key", "in": {source: name}, "hide": hide});
                let policy = self
                    .output
                    .share(Kind::Policy, &policy_name, policy, position);
                policies.push(policy);
            }
        }

        if policies.is_empty() {
            let text =
                "`key-auth` reads no header and no query parameter. Use the policy `api-key`";
            return rule.close(position, text);
        }
        if config.is_on("key_in_body") {
            let text = "API keys in bodies are not accepted (`key_in_body`)";
            self.output.report(Effect::Breaking, position, text, rule);
        }
        auth_plugins.add(policies, config);
        auth_plugins.api_key_plugins.push("key-auth");
    }

    pub(super) fn translate_basic_auth(
        &mut self,
        position: &SourcePosition,
        config: &Node,
        auth_plugins: &mut AuthPlugins,
    ) {
        let hide = config.is_on("hide_credentials");
        let policy = json!({"type": "basic", "hide": hide});
        let policy = self.output.share(Kind::Policy, "basic", policy, position);
        auth_plugins.add(vec![policy], config);
        auth_plugins.api_key_plugins.push("basic-auth");
    }

    /// Returns whether unauthenticated requests pass, given the plugins' anonymous consumers. Kong
    /// users accept one of several credentials by adding `request-termination` to the anonymous
    /// consumer. Returns `None` if that consumer has other plugins or ACLs.
    fn allows_anonymous(&self, anonymous: &[String]) -> Option<bool> {
        let mut is_allowed = !anonymous.is_empty();
        for name in anonymous {
            let consumer = self
                .root
                .list("consumers")
                .iter()
                .find(|consumer| is_named(consumer, Some(name.as_str())))?;
            let consumer_plugins: Vec<_> = self
                .plugins
                .iter()
                .filter(|plugin| plugin.is_for(consumer))
                .collect();
            if consumer_plugins.iter().copied().any(blocks_consumer) {
                is_allowed = false;
                continue;
            }

            let has_own_rules =
                !consumer_plugins.is_empty() || !self.credentials(consumer, "acls").is_empty();
            if has_own_rules {
                return None;
            }
        }
        Some(is_allowed)
    }

    /// Adds the policies that check credentials to the route.
    pub(super) fn require_credentials(&mut self, auth_plugins: AuthPlugins, rule: &mut Rule) {
        let AuthPlugins {
            plugins,
            anonymous,
            api_key_plugins,
            position: Some(position),
        } = auth_plugins
        else {
            return;
        };
        let Some(allows_anonymous) = self.allows_anonymous(&anonymous) else {
            let text = "the anonymous consumer has groups or plugins. Use the policies `any-of` \
                        and `authorize`";
            return rule.close(&position, text);
        };

        // Passwords and API keys both become API keys. If the route accepts only one kind, restrict
        // it to the group of consumers who had that kind.
        if self.has_passwords_and_keys()
            && !allows_anonymous
            && let [kind] = &api_key_plugins[..]
        {
            let policy = json!({"type": "authorize", "allow": [{"groups": [kind]}]});
            self.output
                .attach(rule, &format!("only-{kind}"), policy, &position);
        }

        // If all plugins allow anonymous access, one credential is enough. Otherwise, all are
        // needed.
        let requirements = if anonymous.is_empty() {
            plugins
        } else if anonymous.len() == plugins.len() {
            vec![plugins.concat()]
        } else {
            let text = "some plugins for credentials are optional, and others are not";
            return rule.close(&position, text);
        };
        for alternatives in requirements {
            if allows_anonymous {
                let policy =
                    json!({"type": "any-of", "policies": alternatives, "otherwise": "anonymous"});
                self.output
                    .attach(rule, "optional-credentials", policy, &position);
            } else if let [only] = &alternatives[..] {
                rule.treatment.policies.push(only.clone());
            } else {
                let policy = json!({"type": "any-of", "policies": alternatives});
                self.output.attach(rule, "credentials", policy, &position);
            }
        }

        // Kong sends these headers to the upstream after authentication.
        let headers = &mut rule.treatment.request;
        let consumer = "{caller.consumer}".to_owned();
        headers
            .set
            .insert("x-consumer-username".to_owned(), consumer);
        if allows_anonymous {
            headers
                .set
                .insert("x-anonymous-consumer".to_owned(), ANONYMOUS_MARK.to_owned());
        }
        headers.remove.extend(IDENTITY_HEADERS.map(str::to_owned));
    }

    /// Translates the plugin `acl` into a policy `authorize` on groups.
    pub(super) fn translate_acl(
        &mut self,
        position: &SourcePosition,
        config: &Node,
        rule: &mut Rule,
    ) {
        let mut policy = json!({"type": "authorize"});
        for (field, legacy_field) in [("allow", "whitelist"), ("deny", "blacklist")] {
            let mut groups = Vec::new();
            for group in [config.texts(field), config.texts(legacy_field)].concat() {
                groups.push(self.output.ensure(Kind::Group, &group));
            }
            if !groups.is_empty() {
                policy[field] = json!([{"groups": groups}]);
            }
        }

        self.output.attach(rule, "acl", policy, position);
        if !config.is_on("hide_groups_header") {
            let groups = "{caller.groups.join(', ')}".to_owned();
            rule.treatment
                .request
                .set
                .insert("x-consumer-groups".to_owned(), groups);
        }
    }

    /// Applies the plugins of consumers. A plugin without an equivalent disables the consumer.
    pub(super) fn apply_consumer_plugins(&mut self) {
        for plugin in self.plugins.clone() {
            let Some(consumer) = plugin.consumer() else {
                continue;
            };
            let position = &plugin.node.position;
            let node = self
                .root
                .list("consumers")
                .iter()
                .find(|node| plugin.is_for(node));
            let name = node.and_then(|node| self.consumers.get(&identity(node)));
            let Some(name) = name.cloned() else {
                let text = format!(
                    "the plugin `{}` for `{consumer}` is left out. Use a group",
                    plugin.name
                );
                self.output.findings.add(Effect::Breaking, position, text);
                continue;
            };

            let config = plugin.config();
            // Limits per month or year are quotas, which the policy `rate-limit` can't express.
            let is_rate_limit = plugin.name == "rate-limiting"
                && config.get("month").or(config.get("year")).is_none();
            if let Some(limits) = self.limit_fields(&config)
                && is_rate_limit
                && !self.limits.is_empty()
            {
                self.override_limits(&name, &limits, position);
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
                self.output.findings.add(Effect::Breaking, position, text);
            }
        }
    }

    /// Gives a consumer a group that replaces the limits of all policies `rate-limit`.
    fn override_limits(&mut self, consumer: &str, limits: &Value, position: &SourcePosition) {
        let text = "the limit of a consumer replaces the limits of all routes that have one, and \
                    of no others";
        self.output.report_change(position, text);

        let policies: Value = self
            .limits
            .values()
            .flatten()
            .filter(|policy| self.output.has_policy(policy, "rate-limit"))
            .map(|policy| (policy.clone(), limits.clone()))
            .collect();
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
}

//! Translates Kong's authentication and ACL plugins.
//!
//! In Kong, a request must pass every authentication plugin of its route. If a plugin names an
//! *anonymous consumer*, requests that fail the plugin continue as that consumer.

use model::Kind;
use serde_json::json;

use super::{Kong, consumer_plugin::blocks_consumer, is_placeholder, reference};
use crate::{Effect, SourcePosition, node::Node, rule::Rule, text::remove_repeats};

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
                let policy =
                    json!({"type": "api-key", "in": {source: name}, "allow": "all", "hide": hide});
                let policy = self
                    .output
                    .share(Kind::Policy, &policy_name, policy, position);
                policies.push(policy);
            }
        }

        remove_repeats(&mut policies);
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
        let policy = json!({"type": "basic", "allow": "all", "hide": hide});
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
            let consumer = self.index.consumer(name)?;
            let consumer_plugins: Vec<_> = self
                .plugins
                .of_consumers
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

        let counts_by_consumer = |name: &String| {
            let policy = self.output.get(Kind::Policy, name);
            policy.is_some_and(|policy| policy["by"] == "consumer")
        };
        if allows_anonymous && rule.treatment.policies.iter().any(counts_by_consumer) {
            let text = "`rate-limiting` counts all anonymous requests together, but here each \
                        address has its own limit. If that is enough, open the route";
            rule.close(&position, text);
        }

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
                if is_placeholder(&group) {
                    let text = "a group of `acl` has a variable. Replace it before the import";
                    return rule.close(position, text);
                }
                groups.push(self.output.ensure(Kind::Group, &group));
            }
            if groups.is_empty() {
                continue;
            }
            if field == "deny" && self.has_unknown_memberships() {
                let text = "a consumer may be in a denied group, because its name or its `acls` \
                            have a variable. Replace it before the import";
                return rule.close(position, text);
            }
            policy[field] = json!([{"groups": groups}]);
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
}

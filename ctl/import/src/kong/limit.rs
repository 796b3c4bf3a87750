//! Plugins that limit requests.

use model::Kind;
use serde_json::{Map, Value, json};

use super::{Kong, identity, plugin::Plugin};
use crate::{Effect, SourcePosition, field::put, node::Node, rule::Rule};

/// The periods of `rate-limiting` with their lengths.
const PERIODS: [(&str, &str); 4] = [
    ("second", "1s"),
    ("minute", "1m"),
    ("hour", "1h"),
    ("day", "1d"),
];
/// The status with which Phalanx refuses a request over the limit, unless the policy sets another.
const DEFAULT_REFUSAL_STATUS: u64 = 429;
/// Kong's default for `allowed_payload_size`.
const DEFAULT_PAYLOAD_SIZE: u64 = 128;

/// Returns the field `refusal` for a config of `rate-limiting`, or `None` for the default.
pub(super) fn refusal(config: &Node) -> Option<Value> {
    let status = config.number("error_code")?;
    (status != DEFAULT_REFUSAL_STATUS).then(|| json!({"status": status}))
}

impl Kong<'_> {
    /// Returns the fields that define the limits of a `rate-limit` policy, or `None` if the config
    /// sets no limit.
    pub(super) fn limit_fields(&self, config: &Node) -> Option<Value> {
        let mut limits = Map::new();
        for (period, per) in PERIODS {
            if let Some(requests) = config.number(period) {
                limits.insert(period.to_owned(), json!({"requests": requests, "per": per}));
            }
        }

        match limits.len() {
            0 => None,
            1 => limits
                .into_values()
                .next()
                .map(|limit| json!({"limit": limit})),
            _ => Some(json!({"limits": limits})),
        }
    }

    pub(super) fn translate_rate_limiting(
        &mut self,
        plugin: &Plugin<'_>,
        config: &Node,
        rule: &mut Rule,
    ) {
        // All routes of a plugin share its counters, so they share the policy.
        if let Some(policies) = self.limits.get(&identity(plugin.node)) {
            rule.treatment.policies.extend(policies.iter().cloned());
            return;
        }

        let position = &plugin.node.position;
        let month = config
            .number("month")
            .map(|requests| json!({"limit": {"requests": requests, "per": "month"}}));
        // A plugin becomes up to two policies. Each entry has the type, the name suffix and the
        // fields.
        let kinds = [
            ("rate-limit", "limit", self.limit_fields(config)),
            ("quota", "quota", month),
        ];
        if config.get("year").is_some() || kinds.iter().all(|(_, _, fields)| fields.is_none()) {
            return rule.close(
                position,
                "limits need an integer for a second, minute, hour, day or month",
            );
        }

        let by = match config.text("limit_by").unwrap_or("consumer") {
            "consumer" => json!("consumer"),
            // A token is no key, so its caller would get a new limit at each address.
            "credential" if self.has_jwt_secrets() => json!("consumer"),
            "credential" => json!("key"),
            "ip" => json!("address"),
            "header" => json!({"header": config.text("header_name").unwrap_or_default()}),
            by => {
                return rule.close(
                    position,
                    format!("`limit_by: {by}`: use the policy `rate-limit` on single routes"),
                );
            }
        };

        let mut names = Vec::new();
        for (kind, suffix, fields) in kinds {
            let Some(mut policy) = fields else { continue };
            policy["type"] = json!(kind);
            policy["by"] = by.clone();
            if config.is_on("hide_client_headers") {
                policy["headers"] = json!(false);
            }
            put(&mut policy, "refusal", refusal(config));
            let name = format!("{}-{suffix}", plugin.scope().unwrap_or("all"));
            let comments = vec![position.to_string()];
            names.push(self.output.add(Kind::Policy, &name, policy, comments));
        }

        rule.treatment.policies.extend(names.iter().cloned());
        self.limits.insert(identity(plugin.node), names);
    }

    pub(super) fn translate_size_limit(
        &mut self,
        position: &SourcePosition,
        config: &Node,
        rule: &mut Rule,
    ) {
        let size = config
            .number("allowed_payload_size")
            .unwrap_or(DEFAULT_PAYLOAD_SIZE);
        let unit = match config.text("size_unit").unwrap_or("megabytes") {
            "bytes" => "B",
            "kilobytes" => "KiB",
            "megabytes" => "MiB",
            unit => {
                let text =
                    format!("`size_unit: {unit}` can't be read. Use bytes, kilobytes or megabytes");
                return rule.close(position, text);
            }
        };
        let policy = json!({"type": "body-limit", "max": format!("{size}{unit}")});
        self.output.attach(rule, "body-limit", policy, position);
    }

    pub(super) fn translate_ip_restriction(
        &mut self,
        position: &SourcePosition,
        config: &Node,
        rule: &mut Rule,
    ) {
        let mut policy = json!({"type": "ip"});
        for (field, legacy_field) in [("allow", "whitelist"), ("deny", "blacklist")] {
            let ranges = [config.texts(field), config.texts(legacy_field)].concat();
            put(&mut policy, field, ranges);
        }
        self.output.attach(rule, "ip", policy, position);

        let text = "if Kong has `trusted_ips`, set `trusted_proxies` on each node before you apply \
                    this. Otherwise the policy `ip` checks the load balancer's address, and may \
                    admit everybody";
        self.output.report(Effect::Changed, position, text, rule);
    }
}

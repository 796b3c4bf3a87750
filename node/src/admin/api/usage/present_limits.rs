//! Finds the number that the present config allows a key of a quota. The stored usage has only the
//! number that applied to the last request.

use std::{collections::HashSet, slice};

use model::{
    Config, Name,
    usage::{QuotaUsage, consumer_in, property_in},
};
use serde_json::{Map, Value};

const DAY_S: u64 = 86_400;

/// The quotas of one config.
pub(super) struct PresentLimits<'c> {
    config: &'c Config,
    /// The policies that any group overrides.
    overridden: HashSet<&'c str>,
    /// True if tokens can give a caller groups that its consumer lacks.
    has_claimed_groups: bool,
}

impl<'c> PresentLimits<'c> {
    pub(super) fn new(config: &'c Config) -> Self {
        let groups = config.groups.values();
        let overridden = groups.flat_map(|group| group.spec.policies.keys());
        let mut policies = config.policies.values();
        Self {
            config,
            overridden: overridden.map(Name::as_str).collect(),
            has_claimed_groups: policies.any(|policy| policy.spec.body.contains_key("groups")),
        }
    }

    /// Returns the number of requests or tokens. `None` if the config has no such quota, or if the
    /// number depends on groups that only a request shows.
    pub(super) fn find(&self, used: &QuotaUsage) -> Option<u64> {
        let fields = self.fields(used)?;
        let named = fields.get("limits").and_then(Value::as_object);
        let named = named.into_iter().flat_map(Map::values);
        let mut limits = fields.get("limit").into_iter().chain(named);

        // The count belongs to a period, and groups may give its limit different names.
        let limit = limits.find(|limit| has_period(limit, used))?;
        limit["requests"].as_u64().or(limit["tokens"].as_u64())
    }

    /// Returns the fields of the policy or of an override, whichever has the limits of this key.
    fn fields(&self, used: &QuotaUsage) -> Option<&'c Map<String, Value>> {
        let config = self.config;
        let policy = used.policy.as_str();
        let base = &config.policies.get(policy)?.spec.body;
        if !self.overridden.contains(policy) {
            return Some(base);
        }

        let consumer = self.consumer_groups(&used.by);
        let groups = consumer.or_else(|| {
            let (name, _) = config
                .groups
                .get_key_value(property_in(&used.by, "group")?)?;
            Some(slice::from_ref(name))
        })?;
        let first_override = groups.iter().find_map(|group| {
            let overrides = &config.groups.get(group.as_str())?.spec.policies;
            overrides.get(policy)
        });
        match first_override {
            Some(fields) if fields.contains_key("limit") || fields.contains_key("limits") => {
                Some(fields)
            }
            None if consumer.is_none() || self.has_claimed_groups => None,
            _ => Some(base),
        }
    }

    /// Returns the groups of the consumer that a description names, itself or by an API key.
    fn consumer_groups(&self, by: &str) -> Option<&'c [Name]> {
        let config = self.config;
        let name = match consumer_in(by) {
            Some(name) => name,
            None => config.keys.get(property_in(by, "key")?)?.consumer.as_str(),
        };
        Some(config.consumers.get(name)?.spec.groups.as_slice())
    }
}

/// True if a limit of the config has the period of this usage: a day, a week or a month.
fn has_period(limit: &Value, used: &QuotaUsage) -> bool {
    // Round to whole days, because of daylight saving time.
    let length_s = used.ends_at_s.saturating_sub(used.begins_at().as_secs());
    let days = length_s.saturating_add(DAY_S / 2) / DAY_S;
    match limit["per"].as_str() {
        Some("day") => days == 1,
        Some("week") => days == 7,
        Some("month") => days > 7,
        Some(text) => model::duration::parse(text).is_ok_and(|per| per.as_secs() / DAY_S == days),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use model::{Kind, Op};
    use serde_json::json;

    use super::*;

    fn put(kind: Kind, name: &str, document: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document.to_string().as_bytes().into(),
        }
    }

    fn plans() -> Config {
        let monthly = json!({"type": "quota", "limit": {"requests": 100, "per": "month"}});
        let paid = json!({"limits": {
            "daily": {"requests": 50, "per": "24h"},
            "monthly": {"requests": 900, "per": "month"},
        }});
        let quiet = json!({"headers": false});
        Config::default().with_ops(&[
            put(Kind::Policy, "plan", &monthly),
            put(Kind::Policy, "flat", &monthly),
            put(Kind::Group, "staff", &json!({})),
            put(Kind::Group, "paid", &json!({"policies": {"plan": paid}})),
            put(Kind::Group, "quiet", &json!({"policies": {"plan": quiet}})),
            put(Kind::Consumer, "free", &json!({})),
            put(
                Kind::Consumer,
                "acme",
                &json!({"groups": ["staff", "paid"]}),
            ),
            put(
                Kind::Consumer,
                "shop",
                &json!({"groups": ["quiet", "paid"]}),
            ),
        ])
    }

    fn find(config: &Config, policy: &str, by: &str, hours: u64) -> Option<u64> {
        PresentLimits::new(config).find(&QuotaUsage {
            period: 24,
            ends_at_s: DAY_S + hours * 3_600,
            policy: policy.to_owned(),
            by: by.to_owned(),
            ..QuotaUsage::default()
        })
    }

    #[test]
    fn a_key_has_the_limit_of_its_period_in_the_first_group_with_an_override() {
        let config = plans();
        for (policy, by, hours, expected) in [
            ("plan", "consumer free", 720, Some(100)),
            ("plan", "route a, consumer acme", 720, Some(900)),
            ("plan", "consumer acme", 23, Some(50)),
            ("plan", "consumer shop", 720, Some(100)),
            ("plan", "group paid", 720, Some(900)),
            ("flat", "address 192.0.2.1", 720, Some(100)),
            ("plan", "consumer free", 24, None),
            ("plan", "group staff", 720, None),
            ("plan", "address 192.0.2.1", 720, None),
            ("deleted", "consumer acme", 720, None),
        ] {
            assert_eq!(find(&config, policy, by, hours), expected, "{policy} {by}");
        }
    }

    #[test]
    fn the_groups_of_a_token_come_after_those_of_its_consumer() {
        let jwt = json!({"type": "jwt", "groups": "claims.groups"});
        let config = plans().with_ops(&[put(Kind::Policy, "tokens", &jwt)]);
        assert_eq!(find(&config, "plan", "consumer acme", 720), Some(900));
        assert_eq!(find(&config, "plan", "consumer free", 720), None);
    }
}

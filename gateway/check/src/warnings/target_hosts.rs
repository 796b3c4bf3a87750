//! Warns about an HTTPS target with a DNS name that gets the client's `Host` by default.

use std::collections::{BTreeMap, BTreeSet};

use model::{Config, Kind, Name, Visibility, check::target_without_host};

/// Returns a warning for each such visible upstream, if it or one of its routes has changed.
pub(crate) fn warnings(
    config: &Config,
    changed: &BTreeSet<(Kind, &Name)>,
    visibility: &Visibility,
) -> Vec<String> {
    let find_target = |name: &Name| target_without_host(&config.upstreams.get(name)?.spec);
    let mut routes = BTreeSet::new();
    for &(kind, name) in changed {
        if kind == Kind::Route {
            routes.insert(name);
        } else if kind == Kind::Upstream && find_target(name).is_some() {
            routes.extend(config.users_of(Kind::Route, kind, name));
        }
    }

    let mut targets = BTreeMap::new();
    for name in routes {
        let Some(entry) = config.routes.get(name) else {
            continue;
        };
        for upstream in entry.spec.forwards_to() {
            let is_changed = changed.contains(&(Kind::Route, name))
                || changed.contains(&(Kind::Upstream, upstream));
            if is_changed
                && visibility.includes(upstream.as_str())
                && let Some(target) = find_target(upstream)
                && target.gets_other_host_from(&entry.spec)
            {
                targets.insert(upstream, target);
            }
        }
    }

    let mut warnings = Vec::new();
    for (upstream, target) in targets {
        warnings.push(format!(
            "upstream {upstream}: its target gets the client's Host, which hosted APIs and CDNs \
             refuse. To send the target's name, write `headers: {{host: \"{}\"}}`. To keep the \
             client's Host, write `sni: {}` in `tls`",
            target.host, target.name
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use model::Op;
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;

    /// Returns the warnings for a change of the upstream, and checks that a change of the route
    /// gets the same.
    fn find(upstream: &Value, route: &Value) -> String {
        let ops = [
            put(Kind::Upstream, "api", upstream),
            put(Kind::Route, "all", route),
        ];
        let config = Config::default().with_ops(&ops);
        let found = |op: &Op| warnings(&config, &BTreeSet::from([op.target()]), &Visibility::ALL);
        assert_eq!(found(&ops[0]), found(&ops[1]));
        found(&ops[0]).concat()
    }

    fn https(address: &str) -> Value {
        json!({"targets": [{"address": address}], "tls": {}})
    }

    #[test]
    fn the_warning_says_what_to_write_for_either_host() {
        let route = json!({"upstream": "api"});
        for (address, host) in [
            ("a.example:443", "a.example"),
            ("A.example.:8443", "a.example:8443"),
        ] {
            let warning = find(&https(address), &route);
            assert!(warning.contains(&format!("host: {host:?}")), "{warning}");
            assert!(warning.contains("`sni: a.example`"), "{warning}");
        }
    }

    #[test]
    fn a_chosen_host_or_a_target_without_a_name_causes_no_warning() {
        let route = json!({"upstream": "api"});
        for (field, value) in [
            ("headers", json!({"Host": "a.example"})),
            ("headers", json!({"x-key": {"secret": "key"}})),
            ("tls", json!({"sni": "a.example"})),
            ("tls", json!({"sni_from": "host"})),
            ("tls", Value::Null),
            ("targets", json!([{"address": "10.0.0.1:443"}])),
            ("targets", json!([{"address": "[::1]:443"}])),
            ("targets", json!([{"address": "a:1"}, {"address": "b:1"}])),
        ] {
            let mut upstream = https("a.example:443");
            upstream[field] = value;
            assert_eq!(find(&upstream, &route), "", "{upstream}");
        }

        for route in [
            json!({"upstream": "api", "request": {"host": "b.example"}}),
            json!({"upstream": "api", "hosts": ["a.example"]}),
        ] {
            assert_eq!(find(&https("a.example:443"), &route), "", "{route}");
        }
    }
}

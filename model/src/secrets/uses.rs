//! Finds the stored secrets and the addresses that a change affects.

use std::{collections::BTreeSet, fmt};

use http::Uri;
use serde::Deserialize;
use serde_json::Value;

use crate::{Change, Config, Dependencies, Kind, Name, PolicyCatalog, check, upstream::Target};

/// The stored secrets of an object, and the addresses to which the object sends requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretUse {
    /// The object, as `policy tokens`.
    pub object: String,
    /// Its secrets, client certificates and own keys, as `secret idp`.
    pub secrets: Vec<String>,
    /// Addresses of targets, and URLs without user, path and query.
    pub addresses: BTreeSet<String>,
}

impl fmt::Display for SecretUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.object)?;
        if !self.secrets.is_empty() {
            write!(f, " uses {}", self.secrets.join(" and "))?;
        }
        for (index, address) in self.addresses.iter().enumerate() {
            let separator = if index == 0 { " at " } else { ", " };
            write!(f, "{separator}{address}")?;
        }
        Ok(())
    }
}

/// Returns the secrets and addresses of all objects that a change affects: the changed objects, the
/// routes and policies that use them, and the dependencies of both. `after` is the config with the
/// change. Objects with secrets come first.
pub fn uses(
    before: &Config,
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
) -> Vec<SecretUse> {
    let policies_with_keys: BTreeSet<&Name> = after
        .rotating_keys
        .values()
        .map(|key| &key.spec.policy)
        .collect();

    let mut uses = Vec::new();
    for (kind, name) in affected_objects(before, after, change, catalog) {
        let mut secrets = referenced_secrets(after, kind, &name, catalog);
        if kind == Kind::Policy && policies_with_keys.contains(&name) {
            secrets.push("its own keys".to_owned());
        }
        let addresses = object_addresses(after, kind, &name);
        if !secrets.is_empty() || !addresses.is_empty() {
            uses.push(SecretUse {
                object: format!("{kind} {name}"),
                secrets,
                addresses,
            });
        }
    }

    uses.sort_by_key(|secret_use| secret_use.secrets.is_empty());
    uses
}

fn affected_objects(
    before: &Config,
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
) -> BTreeSet<(Kind, Name)> {
    let mut changed: BTreeSet<(Kind, Name)> = change
        .ops
        .iter()
        .map(|op| (op.kind(), op.name().clone()))
        .collect();

    // Consumers and groups decide who gets a signed token, and with which scopes.
    let changes_callers = changed
        .iter()
        .any(|(kind, _)| matches!(kind, Kind::Consumer | Kind::Group));
    if changes_callers {
        for (name, entry) in &after.policies {
            let credentials = catalog.credentials(name, &entry.spec);
            if credentials.is_some_and(|declared| declared.issues_tokens) {
                changed.insert((Kind::Policy, name.clone()));
            }
        }
    }

    let mut affected = changed.clone();
    for kind in [Kind::Route, Kind::Policy] {
        let names = Dependencies::affected(kind, changed.clone(), [before, after], catalog);
        affected.extend(names.into_iter().map(|name| (kind, name)));
    }

    let mut dependencies = Dependencies::new(after, catalog);
    affected
        .iter()
        .flat_map(|(kind, name)| dependencies.used_by(*kind, name))
        .collect()
}

/// Describes each secret and certificate that an object references, once.
fn referenced_secrets(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
) -> Vec<String> {
    let references = BTreeSet::from_iter(check::references_of(config, kind, name, catalog));
    references
        .iter()
        .filter(|(kind, _)| matches!(kind, Kind::Secret | Kind::Certificate))
        .map(|(kind, name)| format!("{kind} {name}"))
        .collect()
}

/// Returns the addresses to which an object sends requests.
fn object_addresses(config: &Config, kind: Kind, name: &Name) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    if matches!(kind, Kind::Policy | Kind::Upstream | Kind::Registry)
        && let Some(stored) = config.get(kind, name)
    {
        let spec: Value = serde_json::from_slice(&stored.doc).unwrap_or_default();
        add_addresses("", &spec, &mut addresses);
    }
    addresses
}

/// Adds the addresses in the value of a field.
fn add_addresses(field: &str, value: &Value, addresses: &mut BTreeSet<String>) {
    match (field, value) {
        (_, Value::Object(fields)) => {
            for (field, value) in fields {
                add_addresses(field, value, addresses);
            }
        }
        ("targets", Value::Array(targets)) => {
            let targets = targets
                .iter()
                .filter_map(|target| Target::deserialize(target).ok());
            addresses.extend(targets.map(|target| target.label().into_owned()));
        }
        ("url" | "issuer" | "internal_url" | "address", Value::String(url)) => {
            addresses.extend(origin(url))
        }
        _ => {}
    }
}

/// Returns the scheme, host and port of a URL. Its other parts can have credentials.
fn origin(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let port = url
        .port()
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    Some(format!("{}://{}{port}", url.scheme()?, url.host()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Op, document, policy::TestCatalog};

    fn put(kind: Kind, name: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(spec),
        }
    }

    fn describe(before: &Config, op: Op) -> Vec<String> {
        let mut after = before.clone();
        let change = Change {
            base: before.revision,
            ops: vec![op],
        };
        after.apply(&change);
        uses(before, &after, &change, &TestCatalog)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_change_of_anything_that_a_route_uses_affects_all_its_secrets() {
        let require = |policy, host| json!({"policies": [policy], "for": [host]});
        let route = |host| json!({"hosts": [host], "upstream": "u"});
        let step = json!({"upstream": "v", "policies": ["sign"]});
        let ops = vec![
            put(Kind::Policy, "sign", &json!({"type": "t", "secret": "pay"})),
            put(
                Kind::Policy,
                "any",
                &json!({"type": "t", "policies": ["sign"]}),
            ),
            put(Kind::Policy, "check", &json!({"type": "t"})),
            put(Kind::Requirement, "signed", &require("any", "a.example")),
            put(Kind::Requirement, "checked", &require("check", "a.example")),
            put(Kind::Route, "a", &route("a.example")),
            put(Kind::Route, "b", &route("b.example")),
            put(
                Kind::Route,
                "c",
                &json!({"hosts": ["c.example"], "compose": {"steps": {"one": step}}}),
            ),
        ];
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops,
        });
        for op in [
            put(Kind::Route, "mine", &route("a.example")),
            put(Kind::Requirement, "mine", &require("sign", "b.example")),
            put(
                Kind::Requirement,
                "checked",
                &require("check", "other.example"),
            ),
            put(Kind::Policy, "check", &json!({"type": "other"})),
            put(Kind::Group, "mine", &json!({"policies": {"check": {}}})),
            put(Kind::Upstream, "u", &json!({"targets": []})),
            put(Kind::Upstream, "v", &json!({"targets": []})),
        ] {
            assert_eq!(
                describe(&config, op.clone()),
                ["policy sign uses secret pay"],
                "{op:?}"
            );
        }
        assert_eq!(
            describe(&config, put(Kind::Route, "b", &route("other.example"))),
            [""; 0]
        );
    }

    #[test]
    fn secrets_certificates_and_own_keys_are_named_with_their_addresses() {
        let upstream =
            |address| json!({"targets": [{"address": address}], "tls": {"certificate": "own"}});
        let issuer = json!({"type": "t", "signs": "ES256"});
        let key =
            json!({"policy": "tokens", "algorithm": "ES256", "value": "hush", "used_from_s": 0});
        let mut config = Config::default();
        let ops = vec![
            put(Kind::Upstream, "u", &upstream("10.0.0.1:443")),
            put(Kind::Policy, "ask", &json!({"type": "t", "upstream": "u"})),
            put(Kind::Policy, "tokens", &issuer),
            put(Kind::RotatingKey, "r1", &key),
        ];
        config.apply(&Change {
            base: config.revision,
            ops,
        });

        let introspect = json!({"type": "t", "url": "HTTPS://a:hush@b:1/hush", "secret": "s"});
        for (op, text) in [
            (
                put(Kind::Policy, "p", &introspect),
                "policy p uses secret s at https://b:1",
            ),
            (
                put(Kind::Upstream, "u", &upstream("b:1")),
                "upstream u uses certificate own at b:1",
            ),
            (
                put(Kind::Policy, "tokens", &issuer),
                "policy tokens uses its own keys",
            ),
            (
                put(Kind::Consumer, "c", &json!({})),
                "policy tokens uses its own keys",
            ),
            (
                put(
                    Kind::Route,
                    "r",
                    &json!({"policies": ["ask"], "respond": {"status": 200}}),
                ),
                "upstream u uses certificate own at 10.0.0.1:443",
            ),
            (
                put(
                    Kind::Upstream,
                    "v",
                    &json!({"targets": [{"address": "b:1"}]}),
                ),
                "upstream v at b:1",
            ),
            (
                put(
                    Kind::Registry,
                    "c",
                    &json!({"type": "consul", "address": "http://b:1", "token": "s"}),
                ),
                "registry c uses secret s at http://b:1",
            ),
        ] {
            assert_eq!(describe(&config, op), [text]);
        }
    }
}

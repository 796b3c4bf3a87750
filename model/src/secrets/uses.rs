//! Finds the stored secrets and the addresses that the objects of a change use.

use std::{collections::BTreeSet, fmt};

use http::Uri;
use serde_json::Value;

use crate::{Change, Config, Kind, Name, PolicyCatalog, check};

/// The stored secrets of an object, and the addresses to which the object sends requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretUse {
    /// The object, as `policy tokens`.
    pub object: String,
    /// Its secrets, client certificates and own keys, as `secret idp`.
    pub secrets: Vec<String>,
    /// Addresses of targets, and URLs without user, path and query.
    pub addresses: BTreeSet<String>,
    /// True if the change affects where the secrets are sent, or what they sign.
    pub is_new: bool,
}

impl fmt::Display for SecretUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.object)?;
        if !self.secrets.is_empty() {
            write!(f, " uses {}", self.secrets.join(" and "))?;
        }
        for (at, address) in self.addresses.iter().enumerate() {
            write!(f, "{}{address}", if at == 0 { " at " } else { ", " })?;
        }
        Ok(())
    }
}

/// Returns the secrets and addresses of the changed objects, and of all objects that they refer to.
/// `after` is the config with the change. New uses come first, and then the others with secrets.
pub fn uses(after: &Config, change: &Change, catalog: &dyn PolicyCatalog) -> Vec<SecretUse> {
    let mut changed: BTreeSet<(Kind, Name)> =
        change.ops.iter().map(|op| (op.target().0, op.target().1.clone())).collect();
    // Consumers and groups decide who gets a signed token, and with which scopes.
    if changed.iter().any(|(kind, _)| matches!(kind, Kind::Consumer | Kind::Group)) {
        let issuers = after.policies.iter().filter(|(name, entry)| {
            catalog.credentials(name, &entry.spec).is_some_and(|declared| declared.issues_tokens)
        });
        changed.extend(issuers.map(|(name, _)| (Kind::Policy, name.clone())));
    }
    changed.extend(redirected_senders(after, &changed, catalog));
    let with_keys: BTreeSet<&Name> = after.rotating_keys.values().map(|key| &key.spec.policy).collect();
    let (mut open, mut seen) = (changed.clone(), changed.clone());
    let mut uses = Vec::new();
    while let Some((kind, name)) = open.pop_first() {
        let (mut secrets, mut addresses) = (Vec::new(), BTreeSet::new());
        for target in check::references_of(after, kind, &name, catalog) {
            if matches!(target.0, Kind::Secret | Kind::Certificate) {
                secrets.push(format!("{} {}", target.0, target.1));
            } else if seen.insert(target.clone()) {
                open.insert(target);
            }
        }
        if kind == Kind::Policy && with_keys.contains(&name) {
            secrets.push("its own keys".to_owned());
        }
        if let (Kind::Policy | Kind::Upstream, Some(stored)) = (kind, after.get(kind, &name)) {
            let spec: Value = serde_json::from_slice(&stored.doc).unwrap_or_default();
            add_addresses("", &spec, &mut addresses);
        }
        if !secrets.is_empty() || !addresses.is_empty() {
            let object = format!("{kind} {name}");
            let is_new = !secrets.is_empty() && changed.contains(&(kind, name));
            uses.push(SecretUse { object, secrets, addresses, is_new });
        }
    }
    uses.sort_by_key(|one| (!one.is_new, one.secrets.is_empty()));
    uses
}

/// Returns the routes and policies that add secrets to requests whose route or upstream has changed.
fn redirected_senders(
    after: &Config,
    changed: &BTreeSet<(Kind, Name)>,
    catalog: &dyn PolicyCatalog,
) -> Vec<(Kind, Name)> {
    let mut senders = Vec::new();
    for name in after.routes.keys() {
        let mut objects = check::references_of(after, Kind::Route, name, catalog);
        objects.push((Kind::Route, name.clone()));
        if objects.iter().any(|one| matches!(one.0, Kind::Route | Kind::Upstream) && changed.contains(one)) {
            senders.extend(objects.into_iter().filter(|(kind, name)| {
                matches!(kind, Kind::Route | Kind::Policy)
                    && !check::forwarded_secrets(after, *kind, Some(name), catalog).is_empty()
            }));
        }
    }
    senders
}

/// Returns the names of the secrets that routes, policies and upstreams add to requests.
pub fn forwarded(config: &Config, catalog: &dyn PolicyCatalog) -> BTreeSet<Name> {
    let kinds = [Kind::Route, Kind::Policy, Kind::Upstream];
    kinds.into_iter().flat_map(|kind| check::forwarded_secrets(config, kind, None, catalog)).collect()
}

/// Adds the addresses in the value of a field.
fn add_addresses(field: &str, value: &Value, addresses: &mut BTreeSet<String>) {
    match (field, value) {
        (_, Value::Object(fields)) => {
            fields.iter().for_each(|(field, value)| add_addresses(field, value, addresses));
        }
        ("targets", Value::Array(targets)) => {
            addresses
                .extend(targets.iter().filter_map(|target| Some(target["address"].as_str()?.to_owned())));
        }
        ("url" | "issuer" | "internal_url", Value::String(url)) => addresses.extend(origin(url)),
        _ => {}
    }
}

/// Returns the scheme, host and port of a URL. Its other parts can have credentials.
fn origin(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    Some(format!("{}://{}{port}", url.scheme()?, url.host()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Op, document, policy::TestCatalog};

    fn put(kind: Kind, name: &str, spec: &Value) -> Op {
        Op::Put { kind, name: Name::new(name).unwrap(), doc: document::canonical(spec) }
    }

    #[test]
    fn a_new_address_of_an_upstream_is_a_new_use_of_the_secrets_of_its_routes() {
        let route = json!({"upstream": "u", "request": {"query": {"set": {"key": {"secret": "s"}}}}});
        let mut config = Config::default();
        config.apply(&Change { base: config.revision, ops: vec![put(Kind::Route, "r", &route)] });
        let ops = vec![put(Kind::Upstream, "u", &json!({"targets": [{"address": "b:1"}]}))];
        let change = Change { base: config.revision, ops };
        config.apply(&change);
        let found = uses(&config, &change, &TestCatalog);
        assert_eq!((found[0].to_string(), found[0].is_new), ("route r uses secret s".to_owned(), true));
    }

    #[test]
    fn a_use_is_new_if_the_change_decides_where_a_secret_goes_or_what_it_signs() {
        let upstream = |address| json!({"targets": [{"address": address}], "tls": {"certificate": "own"}});
        let issuer = json!({"type": "t", "signs": "ES256"});
        let key = json!({"policy": "tokens", "algorithm": "ES256", "value": "hush", "used_from_s": 0});
        let mut config = Config::default();
        let ops = vec![
            put(Kind::Upstream, "u", &upstream("10.0.0.1:443")),
            put(Kind::Policy, "ask", &json!({"type": "t", "upstream": "u"})),
            put(Kind::Policy, "tokens", &issuer),
            put(Kind::RotatingKey, "r1", &key),
        ];
        config.apply(&Change { base: config.revision, ops });
        let introspect = json!({"type": "t", "url": "HTTPS://a:hush@b:1/hush", "secret": "s"});
        for (op, text, is_new) in [
            (put(Kind::Policy, "p", &introspect), "policy p uses secret s at https://b:1", true),
            (put(Kind::Upstream, "u", &upstream("b:1")), "upstream u uses certificate own at b:1", true),
            (put(Kind::Policy, "tokens", &issuer), "policy tokens uses its own keys", true),
            (put(Kind::Consumer, "c", &json!({})), "policy tokens uses its own keys", true),
            (
                put(Kind::Route, "r", &json!({"policies": ["ask"], "respond": {"status": 200}})),
                "upstream u uses certificate own at 10.0.0.1:443",
                false,
            ),
            (put(Kind::Upstream, "v", &json!({"targets": [{"address": "b:1"}]})), "upstream v at b:1", false),
        ] {
            let (mut after, change) = (config.clone(), Change { base: config.revision, ops: vec![op] });
            after.apply(&change);
            let found: Vec<_> =
                uses(&after, &change, &TestCatalog).iter().map(|one| (one.to_string(), one.is_new)).collect();
            assert_eq!(found, [(text.to_owned(), is_new)]);
        }
    }
}

//! Finds the changes that need the role admin, although operators may change other objects of the
//! same kind. These changes affect how admins log in, or where the audit log goes.

use std::collections::BTreeMap;

use base::clock::Timestamp;

use super::{references, references_of};
use crate::{
    Config, Kind, Name, Op, Owner, PolicyCatalog,
    cluster::{ClusterChange, Role},
};

/// A change needs the role admin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this needs the role admin, because {subject} affects {protected}: ask an admin. Nothing was \
     changed"
)]
pub struct NeedsAdmin {
    /// The refused part of the change.
    subject: String,
    /// The audit sink, `sso` or setting that is affected.
    protected: String,
}

/// Checks the operations of an operator, which lead from `before` to `after`. `admin_certificates`
/// has the members' values of the setting `admin_certificate`.
///
/// # Errors
/// Fails for the first operation that only an admin may make.
pub fn operator_edit(
    before: &Config,
    after: &Config,
    ops: &[Op],
    admin_certificates: &[Name],
    catalog: &dyn PolicyCatalog,
) -> Result<(), NeedsAdmin> {
    let mut reserved = reserved_objects(after, admin_certificates, catalog);
    reserved.extend(reserved_objects(before, admin_certificates, catalog));
    if reserved.is_empty() {
        return Ok(());
    }

    for op in ops {
        let (kind, name) = op.target();
        // Revocation lists only concern the clients of the proxy. The time matters only for
        // revocations of tokens, so any value will do.
        let is_crl_upload =
            kind == Kind::Certificate && before.only_revokes_access(op, catalog, Timestamp::EPOCH);
        if is_crl_upload || before.get(kind, name) == after.get(kind, name) {
            continue;
        }
        if let Some(protected) = reserved.get(&(kind, name.clone())) {
            let subject = format!("a change of the {kind} {name}");
            return Err(NeedsAdmin {
                subject,
                protected: protected.clone(),
            });
        }

        // Other requests to a sink's upstream could fill its limits, eject its targets, or forge
        // records with its credentials.
        for upstream in used_upstreams(after, kind, name, catalog) {
            if let Some(protected) = reserved.get(&(Kind::Upstream, upstream.clone()))
                && !used_upstreams(before, kind, name, catalog).contains(&upstream)
            {
                let subject = format!("the use of the upstream {upstream} by the {kind} {name}");
                return Err(NeedsAdmin {
                    subject,
                    protected: protected.clone(),
                });
            }
        }
    }
    Ok(())
}

/// Checks a change of the cluster by this role. A registrar passes, because an admin has created
/// its token for exactly this upstream.
///
/// # Errors
/// Fails if an operator drains or registers a target of an audit sink, or undoes that.
pub fn target_change(
    config: &Config,
    change: &ClusterChange,
    role: Role,
) -> Result<(), NeedsAdmin> {
    let (ClusterChange::Drain { upstream, .. }
    | ClusterChange::Undrain { upstream, .. }
    | ClusterChange::Register { upstream, .. }
    | ClusterChange::Deregister { upstream, .. }) = change
    else {
        return Ok(());
    };
    if matches!(role, Role::Admin | Role::Registrar) {
        return Ok(());
    }

    for name in audit_sinks(config) {
        let known = config.sinks.get(&name).map(|sink| &sink.spec.upstream);
        let guessed = references::guess(config, Kind::Sink, &name);
        if known == Some(upstream) || guessed.iter().any(|named| named.name == *upstream) {
            let subject = format!("a target of the upstream {upstream}");
            return Err(NeedsAdmin {
                subject,
                protected: format!("the audit sink {name}"),
            });
        }
    }
    Ok(())
}

/// Returns the sinks that get the audit log. An unreadable sink may get it.
fn audit_sinks(config: &Config) -> Vec<Name> {
    let mut names = config.names(Kind::Sink);
    names.retain(|name| config.sinks.get(name).is_none_or(|sink| sink.spec.audit));
    names
}

/// Returns the objects that only admins may change, each with a description of its purpose.
fn reserved_objects(
    config: &Config,
    admin_certificates: &[Name],
    catalog: &dyn PolicyCatalog,
) -> BTreeMap<(Kind, Name), String> {
    let mut reserved = BTreeMap::new();
    // Reserves an object, and all objects that it references directly or indirectly.
    let mut reserve_with_references = |kind: Kind, name: &Name, purpose: &str| {
        let mut pending = vec![(kind, name.clone())];
        while let Some((kind, name)) = pending.pop() {
            let previous = reserved.insert((kind, name.clone()), purpose.to_owned());
            if previous.is_none() {
                pending.extend(references_of(config, kind, &name, catalog));
                let guessed = references::guess(config, kind, &name).into_iter();
                pending.extend(guessed.map(|named| (named.kind, named.name)));
            }
        }
    };

    for name in audit_sinks(config) {
        reserve_with_references(Kind::Sink, &name, &format!("the audit sink {name}"));
    }
    for name in config.names(Kind::Sso) {
        reserve_with_references(Kind::Sso, &name, &format!("the sso {name}"));
    }
    for name in admin_certificates {
        reserve_with_references(Kind::Certificate, name, "a node's admin_certificate");
    }
    reserved
}

/// Returns the upstreams that an object references, or that a registry or team has in `uses`.
fn used_upstreams(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
) -> Vec<Name> {
    let user = match kind {
        Kind::Registry => Some(Owner::Controller(name.as_str())),
        Kind::Team => Some(Owner::Team(name.as_str())),
        _ => None,
    };
    if let Some(user) = user {
        return config.uses(user, Kind::Upstream).to_vec();
    }

    references_of(config, kind, name, catalog)
        .into_iter()
        .filter(|(kind, _)| *kind == Kind::Upstream)
        .map(|(_, name)| name)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{document::canonical, policy::TestCatalog};

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn put(kind: Kind, object: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: name(object),
            doc: canonical(spec),
        }
    }

    fn sink(object: &str, upstream: &str, audit: bool) -> Op {
        let spec = json!({
            "type": "otlp",
            "upstream": upstream,
            "audit": audit,
            "path": {"secret": object},
        });
        put(Kind::Sink, object, &spec)
    }

    fn config() -> Config {
        let targets = json!([{"registry": "consul", "service": "siem"}]);
        let sso =
            json!({"issuer": "https://idp", "client": {"id": "a", "secret": "idp"}, "grants": []});
        let config = Config::default().with_ops(&[
            sink("siem", "siem", true),
            sink("traces", "app", false),
            put(
                Kind::Upstream,
                "siem",
                &json!({"targets": targets, "tls": {"certificate": "client"}}),
            ),
            put(
                Kind::Registry,
                "consul",
                &json!({"type": "consul", "token": "acl"}),
            ),
            put(Kind::Route, "old", &json!({"upstream": "siem"})),
            put(Kind::Sso, "corp", &sso),
        ]);
        assert!(config.unreadable.is_empty());
        config
    }

    #[test]
    fn an_unreadable_sink_counts_as_an_audit_sink() {
        let unreadable = json!({"type": 7, "upstream": "siem"});
        let config = Config::default().with_ops(&[put(Kind::Sink, "old", &unreadable)]);
        let upstream = |object| put(Kind::Upstream, object, &json!({"targets": []}));
        for (op, is_allowed) in [
            (sink("old", "app", false), false),
            (upstream("siem"), false),
            (upstream("app"), true),
        ] {
            let ops = [op];
            let checked = operator_edit(&config, &config.with_ops(&ops), &ops, &[], &TestCatalog);
            assert_eq!(checked.is_ok(), is_allowed, "{ops:?}: {checked:?}");
        }
    }

    #[test]
    fn operators_change_nothing_that_audit_sinks_or_the_logins_of_admins_use() {
        let config = config();
        let secret = |object| put(Kind::Secret, object, &json!({"value": "v"}));
        let certificate = |object| {
            put(
                Kind::Certificate,
                object,
                &json!({"chain": "c", "key": "k"}),
            )
        };
        let offer = json!({"type": "kubernetes", "gateway_api": {"uses": {"upstreams": ["siem"]}}});
        let unchanged = Op::Delete {
            kind: Kind::Route,
            name: name("missing"),
        };

        for (op, is_allowed) in [
            (
                Op::Delete {
                    kind: Kind::Sink,
                    name: name("siem"),
                },
                false,
            ),
            (sink("siem", "siem", false), false),
            (sink("siem", "app", true), false),
            (sink("traces", "app", true), false),
            (put(Kind::Upstream, "siem", &json!({"targets": []})), false),
            (
                put(Kind::Registry, "consul", &json!({"type": "consul"})),
                false,
            ),
            (put(Kind::Registry, "prod", &offer), false),
            (put(Kind::Team, "pay", &offer["gateway_api"]), false),
            (put(Kind::Route, "new", &json!({"upstream": "siem"})), false),
            (secret("siem"), false),
            (secret("acl"), false),
            (secret("idp"), false),
            (certificate("client"), false),
            (certificate("console"), false),
            (sink("siem", "siem", true), true),
            (
                Op::Delete {
                    kind: Kind::Sink,
                    name: name("traces"),
                },
                true,
            ),
            (
                put(
                    Kind::Route,
                    "old",
                    &json!({"upstream": "siem", "hosts": ["a.example"]}),
                ),
                true,
            ),
            (secret("traces"), true),
            (certificate("shop"), true),
        ] {
            // Neither an unchanged object nor an allowed change ends the check.
            let ops = [unchanged.clone(), secret("other"), op];
            let after = config.with_ops(&ops);
            let checked = operator_edit(&config, &after, &ops, &[name("console")], &TestCatalog);
            assert_eq!(checked.is_ok(), is_allowed, "{ops:?}: {checked:?}");
        }
    }

    #[test]
    fn operators_neither_drain_nor_register_the_targets_of_audit_sinks() {
        let config = config();
        let address = "10.0.0.1:80".parse().unwrap();
        for upstream in ["siem", "app"] {
            for change in [
                ClusterChange::Drain {
                    upstream: name(upstream),
                    address: String::new(),
                },
                ClusterChange::Undrain {
                    upstream: name(upstream),
                    address: String::new(),
                },
                ClusterChange::Register {
                    upstream: name(upstream),
                    address,
                    ttl: crate::lease::TTL_DEFAULT,
                },
                ClusterChange::Deregister {
                    upstream: name(upstream),
                    address,
                },
            ] {
                assert_eq!(
                    target_change(&config, &change, Role::Operator).is_ok(),
                    upstream == "app"
                );
                assert_eq!(target_change(&config, &change, Role::Admin), Ok(()));
                assert_eq!(target_change(&config, &change, Role::Registrar), Ok(()));
            }
        }
    }

    #[test]
    fn operators_can_upload_only_the_revocation_lists_of_an_admin_certificate() {
        let certificate = |key: &str, crl: &str| {
            let spec = json!({"chain": "c", "key": key, "client": {"ca": "a", "crl": crl}});
            put(Kind::Certificate, "console", &spec)
        };
        let config = config().with_ops(&[certificate("k", "old")]);
        let delete = |kind, object| Op::Delete {
            kind,
            name: name(object),
        };
        for (op, is_allowed) in [
            (certificate("k", "new"), true),
            (certificate("other", "new"), false),
            (delete(Kind::Certificate, "console"), false),
            // This only revokes access too.
            (delete(Kind::Sso, "corp"), false),
        ] {
            let ops = [op];
            let after = config.with_ops(&ops);
            let checked = operator_edit(&config, &after, &ops, &[name("console")], &TestCatalog);
            assert_eq!(checked.is_ok(), is_allowed, "{ops:?}");
        }
    }
}

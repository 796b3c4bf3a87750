//! Checks a change for errors that only the data plane can detect, before the change is proposed to
//! the cluster.

pub(crate) mod certificates;
mod closed_policies;
pub(crate) mod combinations;
pub(crate) mod needs;
mod partial_protections;
mod passed_canary;
mod public_issuers;
mod shared_keys;
mod sinks;
pub(crate) mod takeovers;
pub(crate) mod undone_policies;

use std::collections::BTreeSet;

use base::clock::Timestamp;
use gateway_core::{
    support::{packed, violations::Violations},
    tls,
};
use gateway_routes::{install, own_routes::OwnRoutes, required, route::PolicyKinds, teams};
use model::{Change, Config, Kind, Name, Op, Violation, Visibility, upstream::Protocol};
use policy::{
    Catalog,
    host::{Compiler, build_override},
};
use upstream::{
    compiled::{TargetHost, headers::UpstreamHeaders, token},
    connection::transport,
};

use crate::affected::{Affected, dependent_policies};

/// The kinds of objects whose changes can break a policy that refers to them. For example, a secret
/// can be too short, a member can have the wrong type, and an upstream can lose HTTP/2.
const REFERENCED_KINDS: [Kind; 5] = [
    Kind::Secret,
    Kind::Policy,
    Kind::Schema,
    Kind::RuleSet,
    Kind::Upstream,
];

/// Returns all violations that `change` would add to `config` and that only the data plane can
/// detect: in policies and their overrides by groups, patterns, rewrites, header names and
/// addresses. The time is proportional to the change, plus one look at each group for each changed
/// policy.
pub fn check(catalog: &Catalog, config: &Config, change: &Change) -> Vec<Violation> {
    // The base revision is checked elsewhere. This applies the change in any case.
    let after = config.with_ops(&change.ops);
    check_applied(catalog, config, &after, change, Input::New)
}

/// Where the objects of a change come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// Somebody has written them.
    New,
    /// The config or its history has them, so they may use policies that can't be served.
    Stored,
    /// An undo puts them back. Like `Stored`, and they may also leave open who has access.
    Restored,
}

/// Like [`check`], where `after` is `config` with the change applied.
pub fn check_applied(
    catalog: &Catalog,
    config: &Config,
    after: &Config,
    change: &Change,
    input: Input,
) -> Vec<Violation> {
    let violations = find_violations(catalog, config, after, change, input);
    if violations.is_empty() {
        return violations;
    }
    let Some(team) = config.team_of_change(&change.ops) else {
        return violations;
    };

    let visibility = Visibility::new(Some(team));
    let redacted: BTreeSet<Violation> = violations
        .into_iter()
        .map(|violation| teams::redact(violation, &visibility, [config, after]))
        .collect();
    redacted.into_iter().collect()
}

fn find_violations(
    catalog: &Catalog,
    config: &Config,
    after: &Config,
    change: &Change,
    input: Input,
) -> Vec<Violation> {
    let mut violations = Violations::default();
    let mut policies_to_check = dependent_policies(catalog, after, &change.ops, &REFERENCED_KINDS);
    let mut must_check_sinks = false;
    for op in &change.ops {
        let Op::Put { kind, name, .. } = op else {
            continue;
        };
        if let Some(unreadable) = after.unreadable.get(&(*kind, name.clone())) {
            let path = format!("{}.{name}", kind.plural());
            violations.add(path, unreadable.error.clone());
            continue;
        }

        for policy_type in catalog.iter() {
            (policy_type.check_object)(*kind, name, after, &mut violations)
        }
        match kind {
            Kind::Upstream => check_upstream(after, name, &mut violations),
            Kind::Policy => policies_to_check.extend([name]),
            Kind::Group => {
                let overridden = check_group(after, name, &mut violations);
                policies_to_check.extend(overridden);
            }
            Kind::Route => check_route(catalog, config, after, name, &mut violations),
            Kind::Registry => check_registry(after, name, &mut violations),
            Kind::TcpRoute => {
                if let Some(entry) = after.tcp_routes.get(name) {
                    violations.extend(install::missing_upstreams(name, &entry.spec, after));
                }
            }
            Kind::Schema => check_schema(after, name, &mut violations),
            // Checked below, with the routes that they concern.
            Kind::Requirement | Kind::Certificate => {}
            // Headers of sinks can contain secrets.
            Kind::Sink | Kind::Secret => must_check_sinks = true,
            Kind::Consumer
            | Kind::Key
            | Kind::Revocation
            | Kind::RotatingKey
            | Kind::RuleSet
            | Kind::FloatingIp
            | Kind::Sso
            | Kind::Team => {}
        }
    }

    for name in policies_to_check {
        check_policy(catalog, after, name, &mut violations);
    }
    violations.extend(review_policies(catalog, config, after, &change.ops));
    if must_check_sinks {
        sinks::check(catalog, config, after, change, &mut violations);
    }
    check_users_of_secrets(catalog, after, change, &mut violations);
    check_routes_of_policies(catalog, config, after, change, &mut violations);

    let affected = Affected::new(PolicyKinds::new(catalog, after), &change.ops, None)
        .with_routes_moved_by_teams(config);
    certificates::check(config, &affected, change, &mut violations);
    if input == Input::New {
        certificates::validity::check(config, after, change, &mut violations);
        certificates::self_signed::check(config, after, change, &mut violations);
    }
    combinations::check(config, &affected, &mut violations);
    undone_policies::check(config, &affected, &change.ops, &mut violations);
    if input != Input::Restored {
        shared_keys::check(catalog, config, after, &change.ops, &mut violations);
        public_issuers::check(config, &affected, &mut violations);
    }
    if violations.is_empty() && input == Input::New {
        closed_policies::check(config, &affected, &change.ops, &mut violations);
    }
    if violations.is_empty() {
        takeovers::check(catalog, config, after, &change.ops, &mut violations);
    }
    // These objects can be served, so their errors need not hold back the checks above.
    if input != Input::Restored {
        partial_protections::check(config, &affected, &mut violations);
        needs::check_rules(config, &affected, &mut violations);
    }

    let mut violations = violations.into_vec();
    violations.sort();
    violations.dedup();
    violations
}

/// Returns the violations that the policy types find in their own review of a change.
///
/// If the change only revokes access, for example by extending a deny list, errors that existed
/// before are ignored. A config freeze allows the revocation, but not the fix of those errors.
fn review_policies(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    ops: &[Op],
) -> Vec<Violation> {
    let mut refusals = catalog.review(after, ops).refusals;
    // The time only decides whether a deleted revocation has expired. At the epoch, none has.
    let only_revokes = |op: &Op| before.only_revokes_access(op, catalog, Timestamp::EPOCH);
    if !refusals.is_empty() && ops.iter().all(only_revokes) {
        let old_refusals = catalog.review(before, ops).refusals;
        refusals.retain(|refusal| !old_refusals.contains(refusal));
    }
    refusals
}

fn check_route(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    name: &Name,
    violations: &mut Violations,
) {
    let Some(entry) = after.routes.get(name) else {
        return;
    };
    undone_policies::check_reserved_headers(name, &entry.spec, violations);
    passed_canary::check(before, after, name, violations);
    if let Err(errors) = install::compile_route(catalog, name, entry, after) {
        violations.extend(errors);
    }
}

/// Checks that the policies which a group overrides exist. Returns the existing policies.
fn check_group<'c>(after: &'c Config, name: &Name, violations: &mut Violations) -> Vec<&'c Name> {
    let Some(entry) = after.groups.get(name) else {
        return Vec::new();
    };

    let mut overridden = Vec::new();
    for policy in entry.spec.policies.keys() {
        if after.policies.contains_key(policy) {
            overridden.push(policy);
        } else {
            let path = format!("groups.{name}.policies.{policy}");
            violations.add(path, format!("there is no policy {policy}"));
        }
    }
    overridden
}

fn check_schema(after: &Config, name: &Name, violations: &mut Violations) {
    if let Some(entry) = after.schemas.get(name)
        && let Err(error) = packed::unpack(&entry.spec)
    {
        violations.add(format!("schemas.{name}"), error.to_string());
    }
}

fn check_registry(after: &Config, name: &Name, violations: &mut Violations) {
    if let Some(entry) = after.registries.get(name)
        && let Some(ca) = entry.spec.ca.as_deref()
        && let Err(error) = tls::roots::read_trusted(ca)
    {
        violations.add(format!("registries.{name}.ca"), error.to_string());
    }
}

fn check_upstream(after: &Config, name: &Name, violations: &mut Violations) {
    let Some(entry) = after.upstreams.get(name) else {
        return;
    };
    for (index, target) in entry.spec.targets.iter().enumerate() {
        if let Some(address) = &target.address
            && TargetHost::parse(address).is_none()
        {
            let path = format!("upstreams.{name}.targets[{index}].address");
            violations.add(path, TargetHost::error_message(address));
        }
    }

    let certificate_key = |name: &Name| {
        let entry = after.certificates.get(name)?;
        let compiled = tls::certificate::compile(name, &entry.spec, &tls::tickets::Tickets::off());
        compiled.ok().map(|compiled| compiled.key)
    };
    violations.extend(transport::check(name, &entry.spec, certificate_key));

    if let Some(spec) = &entry.spec.token {
        token::check(name, spec, &after.secrets, violations);
    }
    if let Err(errors) = UpstreamHeaders::compile(name, &entry.spec, &after.secrets) {
        violations.extend(errors);
    }
}

/// Checks that upstreams and routes can send the new values of their secrets.
fn check_users_of_secrets(
    catalog: &Catalog,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    let changed_secrets: BTreeSet<&Name> = change.put_names(Kind::Secret).collect();
    if changed_secrets.is_empty() {
        return;
    }

    for (name, entry) in &after.upstreams {
        if install::names_any(&entry.spec.secret_references(), &changed_secrets) {
            check_upstream(after, name, violations);
        }
    }
    for (name, entry) in install::routes_with_secrets(after, &changed_secrets) {
        if let Err(errors) = install::compile_route(catalog, name, entry, after) {
            violations.extend(errors);
        }
    }
}

/// Checks a policy and its overrides by groups.
fn check_policy(catalog: &Catalog, after: &Config, name: &Name, violations: &mut Violations) {
    let Some(entry) = after.policies.get(name) else {
        return;
    };
    let compiler = Compiler::check(catalog, after);

    // Keep the base policy alive, so that its overrides share its compiled files.
    let base = match compiler.build(name, &entry.spec) {
        Ok(base) => base,
        Err(errors) => {
            violations.extend(errors);
            return;
        }
    };
    for upstream in &base.declaration().http2_upstreams {
        if let Some(called) = after.upstreams.get(upstream)
            && called.spec.protocol != Protocol::Http2
        {
            let message =
                format!("must be http2, because the policy {name} calls this upstream with HTTP/2");
            violations.add(format!("upstreams.{upstream}.protocol"), message);
        }
    }

    for (group, group_entry) in &after.groups {
        if let Some(fields) = group_entry.spec.policies.get(name)
            && let Err(errors) = build_override(name, &entry.spec, group, fields, compiler)
        {
            violations.extend(errors);
        }
    }
}

/// Checks everything else that is recompiled when policies or requirements change: the routes that
/// the gateway adds for policies, the routes and steps that use a policy whose type changed, and
/// the routes that a changed requirement concerns, or that other host prefixes expose to a
/// requirement.
fn check_routes_of_policies(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    for (name, entry) in required::routes_moved_by_teams(before, after) {
        if entry.spec.kubernetes.is_none()
            && let Err(errors) = install::compile_route(catalog, name, entry, after)
        {
            violations.extend(errors);
        }
    }

    let changed_policies: BTreeSet<&Name> = change.put_names(Kind::Policy).collect();
    let requirements = required::changed(before, after);
    if changed_policies.is_empty() && requirements.is_empty() {
        return;
    }

    required::check(&PolicyKinds::new(catalog, after), violations);
    for name in &changed_policies {
        if let Some(policy) = after.policies.get(*name)
            && let Err(errors) = OwnRoutes::check(catalog, after, name, policy)
        {
            violations.extend(errors);
        }
    }

    let policy_type =
        |config: &Config, name: &Name| Some(config.policies.get(name)?.spec.kind.clone());
    let is_retyped = |name: &Name| {
        changed_policies.contains(name) && policy_type(before, name) != policy_type(after, name)
    };
    for (name, entry) in &after.routes {
        let is_affected = if entry.spec.kubernetes.is_some() {
            // A route from Kubernetes never blocks a requirement: it answers 500 if it does not
            // fit.
            entry.spec.policies.iter().any(is_retyped)
        } else {
            after.all_policies_of(name, &entry.spec).any(is_retyped)
                || requirements
                    .iter()
                    .any(|requirement| requirement.concerns(&entry.spec))
        };
        // A closed route blocks no change that leaves its errors unchanged.
        if is_affected
            && let Err(errors) = install::compile_route(catalog, name, entry, after)
            && install::compile_route(catalog, name, entry, before)
                .err()
                .as_ref()
                != Some(&errors)
        {
            violations.extend(errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(config: &Config, change: &Change) -> Vec<Violation> {
        super::check(&policies_standard::standard(), config, change)
    }

    fn put(kind: Kind, name: &str, doc: &str) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: doc.as_bytes().into(),
        }
    }

    #[test]
    fn all_violations_are_reported_with_their_paths() {
        let ops = vec![
            put(Kind::Upstream, "u", r#"{"targets":[{"address":"nope"}]}"#),
            put(
                Kind::Policy,
                "keys",
                r#"{"type":"api-key","allow":"all","in":{"header":"a b"}}"#,
            ),
            put(Kind::Policy, "limit", r#"{"type":"nope"}"#),
            put(Kind::Policy, "more", r#"{"type":"api-key","inn":1}"#),
            put(Kind::Policy, "good", r#"{"type":"api-key","allow":"all"}"#),
            put(
                Kind::Group,
                "gold",
                r#"{"policies":{"good":{"hide":false}}}"#,
            ),
            put(
                Kind::Route,
                "r",
                r#"{"match":[{"path":{"regex":"("}}],"upstream":"u"}"#,
            ),
        ];
        let violations = check(
            &Config::default(),
            &Change {
                base: Default::default(),
                ops,
            },
        );
        let paths: Vec<&str> = violations
            .iter()
            .map(|violation| &*violation.path)
            .collect();
        assert_eq!(
            paths,
            [
                "groups.gold.policies.good.hide",
                "policies.keys.in.header",
                "policies.limit.type",
                "policies.more.inn",
                "routes.r.match[0].path.regex",
                "upstreams.u.targets[0].address"
            ]
        );
    }

    #[test]
    fn an_error_in_a_stored_policy_does_not_block_an_addition_to_its_deny_list() {
        for (allow, deny, is_accepted) in [
            ("[]", r#"["10.0.0.1","10.0.0.2"]"#, true),
            ("[]", r#"["10.0.0.2"]"#, false),
            (r#"["10.0.0.0/8"]"#, r#"["10.0.0.1","0.0.0.0/0"]"#, false),
        ] {
            let policy = |deny: &str| {
                put(
                    Kind::Policy,
                    "p",
                    &format!(r#"{{"type":"ip","allow":{allow},"deny":{deny}}}"#),
                )
            };
            let config = Config::default().with_ops(&[policy(r#"["10.0.0.1"]"#)]);
            let violations = check(
                &config,
                &Change {
                    base: config.revision,
                    ops: vec![policy(deny)],
                },
            );
            assert_eq!(violations.is_empty(), is_accepted, "{deny}: {violations:?}");
        }
    }

    #[test]
    fn steps_can_only_have_some_types_of_policies() {
        let route = r#"{"compose":{"steps":{"a":{"upstream":"u","policies":["p"]}}}}"#;
        let ops = [
            put(
                Kind::Upstream,
                "u",
                r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
            ),
            put(
                Kind::Policy,
                "p",
                r#"{"type":"transform","request":{"edit":{"remove":["a"]}}}"#,
            ),
            put(Kind::Route, "r", route),
        ];
        let mut config = Config::default();
        assert_eq!(
            check(
                &config,
                &Change {
                    base: Default::default(),
                    ops: ops.to_vec()
                }
            ),
            []
        );

        config.apply(&Change {
            base: config.revision,
            ops: ops.to_vec(),
        });

        let retyped = put(Kind::Policy, "p", r#"{"type":"api-key"}"#);
        let violations = check(
            &config,
            &Change {
                base: Default::default(),
                ops: vec![retyped],
            },
        );
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert_eq!(violations[0].path, "routes.r.compose.steps.a.policies[0]");
        assert!(
            violations[0]
                .message
                .contains("p has the type api-key, but steps can only have cache")
        );
    }

    /// Every config that passes the checks must be installable: nodes keep the previous one
    /// otherwise.
    #[test]
    fn a_policy_is_refused_if_its_users_can_not_be_compiled() {
        let mut config = Config::default();
        let ops = vec![
            put(Kind::Policy, "p", r#"{"type":"compress"}"#),
            put(
                Kind::Route,
                "r",
                r#"{"policies":["p"],"respond":{"status":200}}"#,
            ),
        ];
        config.apply(&Change {
            base: config.revision,
            ops,
        });

        let issuer = r#"{"type":"token-issuer","host":"a.example","audience":["a"]}"#;
        let resource = |url: &str| {
            let keys = r#"{"set":{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}}"#;
            format!(
                r#"{{"type":"jwt","issuer":"i","audience":["a"],"keys":{keys},"resource":"{url}"}}"#
            )
        };
        for (name, policy, path) in [
            ("p", issuer.to_owned(), "routes.r.policies[0]"),
            ("q", resource("https://a.example/a%2Fb"), "policies.q"),
            ("q", resource("https://a.example/a;b/..;/"), "policies.q"),
            ("q", resource("https://a.example/a"), ""),
        ] {
            let op = put(Kind::Policy, name, &policy);
            let violations = check(
                &config,
                &Change {
                    base: Default::default(),
                    ops: vec![op.clone()],
                },
            );
            let paths: Vec<&str> = violations
                .iter()
                .map(|violation| &*violation.path)
                .collect();
            assert_eq!(
                paths,
                path.split_terminator(' ').collect::<Vec<_>>(),
                "{policy}"
            );

            let mut after = config.clone();
            after.apply(&Change {
                base: after.revision,
                ops: vec![op],
            });
            let is_installed = gateway_routes::CompiledConfig::new(policies_standard::standard())
                .install(&after)
                .is_ok();
            assert_eq!(is_installed, violations.is_empty(), "{policy}");
        }
    }

    #[test]
    fn a_secret_can_only_change_to_a_value_that_its_users_can_send_and_can_not_be_deleted() {
        let set = r#""request":{"headers":{"set":{"k":{"secret":"s"}}}}"#;
        let headers = r#""headers":{"k":{"secret":"s"}}"#;
        let targets = r#""targets":[{"address":"10.0.0.1:80"}]"#;
        for (kind, fields, path) in [
            (
                Kind::Sink,
                format!(r#""type":"otlp","upstream":"u","audit":true,{headers}"#),
                "headers",
            ),
            (Kind::Upstream, format!("{targets},{headers}"), "headers"),
            (
                Kind::Policy,
                format!(r#""type":"transform",{set}"#),
                "request.headers.set",
            ),
            (
                Kind::Policy,
                format!(r#""type":"soap",{set}"#),
                "request.headers.set",
            ),
            (
                Kind::Route,
                format!(r#""upstream":"u",{set}"#),
                "request.headers.set",
            ),
            (
                Kind::Route,
                format!(r#""upstreams":[{{"upstream":"u",{set}}}]"#),
                "upstreams[0].request.headers.set",
            ),
            (
                Kind::Route,
                format!(r#""upstream":"u","mirror":[{{"upstream":"u",{set}}}]"#),
                "mirror[0].request.headers.set",
            ),
            (
                Kind::Route,
                format!(r#""compose":{{"steps":{{"a":{{"upstream":"u",{headers}}}}}}}"#),
                "compose.steps.a.headers",
            ),
        ] {
            let ops = vec![
                put(Kind::Secret, "s", r#"{"value":"a"}"#),
                put(Kind::Upstream, "u", &format!("{{{targets}}}")),
                put(kind, "x", &format!("{{{fields}}}")),
            ];
            let mut config = Config::default();
            config.apply(&Change {
                base: config.revision,
                ops,
            });

            let path = format!("{}.x.{path}.k", kind.plural());
            for value in [r#"{"value":"hush\nb"}"#, r#"{"value":"hush "}"#] {
                let ops = vec![put(Kind::Secret, "s", value)];
                let violations = check(
                    &config,
                    &Change {
                        base: config.revision,
                        ops,
                    },
                );
                assert!(
                    violations.iter().any(|one| one.path == path),
                    "{path}: {violations:?}"
                );
                assert!(
                    violations.iter().all(|one| !one.message.contains("hush")),
                    "{violations:?}"
                );
            }

            let ops = vec![Op::Delete {
                kind: Kind::Secret,
                name: Name::new("s").unwrap(),
            }];
            let violations = model::check::check(
                &config,
                &Change {
                    base: config.revision,
                    ops,
                },
                &policies_standard::standard(),
            );
            assert!(
                violations[0]
                    .message
                    .contains(&format!("still used by {path}")),
                "{violations:?}"
            );
        }
    }

    #[test]
    fn responses_can_not_have_secrets() {
        let set = r#""response":{"headers":{"set":{"k":{"secret":"s"}}}}"#;
        let ops = vec![
            put(Kind::Secret, "s", r#"{"value":"a"}"#),
            put(
                Kind::Policy,
                "p",
                &format!(r#"{{"type":"transform",{set}}}"#),
            ),
            put(
                Kind::Route,
                "r",
                &format!(r#"{{"upstreams":[{{"upstream":"u",{set}}}],{set}}}"#),
            ),
        ];
        let violations = check(
            &Config::default(),
            &Change {
                base: Default::default(),
                ops,
            },
        );
        assert_eq!(violations.len(), 3, "{violations:?}");
        assert!(
            violations
                .iter()
                .all(|one| one.message.contains("clients would get it")),
            "{violations:?}"
        );
    }

    #[test]
    fn a_valid_change_has_no_violations() {
        let ops = vec![
            put(
                Kind::Upstream,
                "u",
                r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
            ),
            put(
                Kind::Policy,
                "keys",
                r#"{"type":"api-key","in":"bearer","allow":{"groups":["gold"]}}"#,
            ),
            put(Kind::Route, "r", r#"{"policies":["keys"],"upstream":"u"}"#),
        ];
        assert_eq!(
            check(
                &Config::default(),
                &Change {
                    base: Default::default(),
                    ops
                }
            ),
            []
        );
    }
}

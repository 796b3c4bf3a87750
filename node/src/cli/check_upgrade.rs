//! `gwnode check-upgrade`: names the routes of a running 0.4.0 that this release may serve
//! differently, and the objects that need a step. It only reads.
//!
//! The admin API has the objects and the hosts of certificates, but no settings. So the command
//! takes the settings as `gwnode run` does.

mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use base::{
    cidr::Cidr,
    pem::{self, Content},
};
use gateway_proxy::{Catalog, CompiledConfig};
use http::Method;
use model::{
    Config, Dependencies, HostPattern, Kind, Name, Route,
    api::{CommonParameters, ListObjects, NoBody, Object},
    pem_fields,
    route::{Listener, Match, PathMatch, Respond, Scheme},
    upstream::Protocol,
};
use model_files::Origins;
use policy::{
    Declaration, Stage,
    host::{Compiler, GroupedPolicy},
};
use serde_json::{Value, json};

use self::report::{AffectedObjects, Effect};
use super::{local, terminal::print};
use crate::{files::check::check_document, settings::Settings};

/// The variables that a request can have several times, with different values.
const REPEATABLE: [&str; 3] = ["request.query", "request.cookies", "request.headers"];

/// What decides the effect of the upgrade, besides the documents.
#[derive(Default)]
struct Surroundings {
    has_trusted_proxies: bool,
    /// The hosts of all certificates. Empty if the node serves no TLS.
    https_hosts: Vec<String>,
    /// The objects with fields for PEM, as the node lists them. Documents lack some of their kinds,
    /// and reading a document cleans these fields.
    with_pem: BTreeMap<(Kind, Name), Value>,
}

/// Prints each effect of the upgrade, with its objects and routes.
pub(super) async fn run(settings: Settings, catalog: Catalog) -> anyhow::Result<()> {
    let serves_tls = !settings.proxy_tls.is_empty();
    let mut document = json!({"version": 1});
    let mut surroundings = Surroundings {
        has_trusted_proxies: !settings.options.trusted_proxies.is_empty(),
        ..Surroundings::default()
    };
    for kind in Kind::ALL {
        let has_pem = pem_fields::of_kind(kind).next().is_some();
        // 0.4.0 has no sites, and lists only the sizes of a schema's or a rule set's files.
        if kind.has_files() || (!kind.is_in_documents() && !has_pem) {
            continue;
        }
        for Object { name, spec, .. } in Box::pin(list(&settings.data, kind)).await? {
            if kind == Kind::Certificate && serves_tls {
                surroundings.https_hosts.extend(hosts_of(&spec));
            }
            if kind.is_in_documents() {
                document[kind.plural()][name.as_str()] = spec.clone();
            }
            if has_pem {
                surroundings.with_pem.insert((kind, name), spec);
            }
        }
    }

    // A setting that only the running process has would otherwise be missed without a sign.
    if !serves_tls {
        print("note: these settings have no `proxy_tls`, so no route counts as served over HTTPS");
    }
    let lines = panics::with_stack("check", panics::STACK_BYTES, || {
        find(&catalog, &document, &surroundings).lines()
    });
    for line in lines {
        print(line);
    }
    Ok(())
}

/// Returns the objects of a kind, of all owners.
async fn list(data: &Path, kind: Kind) -> anyhow::Result<Vec<Object>> {
    let defaults = CommonParameters::default();
    let mut request = ListObjects::new(kind);
    let mut objects = Vec::new();
    loop {
        let page = local::ask(data, &request, &NoBody, &defaults).await?;
        objects.extend(page.items);
        match page.next {
            Some(next) => request.after = Some(next.to_string()),
            None => return Ok(objects),
        }
    }
}

/// Returns the configured hosts of a listed certificate, or else those that it names itself.
fn hosts_of(certificate: &Value) -> Vec<String> {
    let configured = certificate["hosts"].as_array();
    let hosts = configured.or(certificate["leaf"]["hosts"].as_array());
    let hosts = hosts.into_iter().flatten().filter_map(Value::as_str);
    hosts.map(str::to_owned).collect()
}

fn find(catalog: &Catalog, document: &Value, surroundings: &Surroundings) -> AffectedObjects {
    let (report, config) = check_document(&document.to_string(), &Origins::default(), &[], catalog);
    let refused = refused_objects(&config, &report.refused_paths);
    let policies = compile_policies(catalog, &config);
    let contested_hosts = contested_hosts(&surroundings.https_hosts);
    let mut refused_groups = Vec::from_iter(&config.groups);
    refused_groups.retain(|(name, _)| refused.contains(&(Kind::Group, Name::clone(name))));

    let mut affected = AffectedObjects::default();
    let pem_objects = add_pem_objects(&config, surroundings, &mut affected);
    let mut with_cors = BTreeSet::new();
    let mut protected = BTreeSet::new();
    let mut dependencies = Dependencies::new(&config, catalog);
    for (route, entry) in &config.routes {
        let has_https = may_need_https(&entry.spec, &surroundings.https_hosts);
        let mut used = dependencies.used_by(Kind::Route, route);
        let upstreams = entry.spec.all_upstreams();
        used.extend(upstreams.map(|name| (Kind::Upstream, name.clone())));

        for object in &used {
            let (kind, name) = object;
            let mut effects = pem_objects.get(object).cloned().unwrap_or_default();
            if refused.contains(object) {
                effects.push(Effect::Refused);
            }
            if *kind == Kind::Upstream {
                effects.extend(upstream_effects(&config, name));
            }
            if *kind == Kind::Policy {
                effects.extend(setting_effects(&config, name));
            }
            if let Some(policy) = policies.get(name).filter(|_| *kind == Kind::Policy) {
                effects.extend(policy_effects(
                    &config,
                    name,
                    policy,
                    surroundings,
                    has_https,
                ));
                if policy.declaration().answers_preflights {
                    with_cors.insert(route);
                }
                if policy.stage.decides_access() {
                    protected.insert(route);
                }
            }
            for (group, overrides) in &refused_groups {
                if *kind == Kind::Policy && overrides.spec.policies.contains_key(name) {
                    affected.add(Effect::Refused, Kind::Group, group);
                    affected.add(Effect::Refused, Kind::Route, route);
                }
            }
            for effect in effects {
                affected.add(effect, *kind, name);
                affected.add(effect, Kind::Route, route);
            }
        }

        let declarations = used
            .iter()
            .filter(|(kind, _)| *kind == Kind::Policy)
            .filter_map(|(_, name)| policies.get(name))
            .map(|policy| policy.declaration());
        if declarations.clone().any(|one| one.delegates_authentication)
            && declarations.clone().any(|one| one.hides_credential)
        {
            affected.add(Effect::HiddenKeys, Kind::Route, route);
        }
        for effect in route_effects(&entry.spec, &contested_hosts) {
            affected.add(effect, Kind::Route, route);
        }
    }
    add_shared_urls(catalog, &config, &with_cors, &protected, &mut affected);

    // The gateway adds the routes of these policies itself.
    for (name, policy) in &policies {
        if policy.stage == Stage::Endpoint && !surroundings.https_hosts.is_empty() {
            affected.add(Effect::PlainHttp, Kind::Policy, name);
        }
    }
    affected
}

/// Adds the objects whose PEM text has an effect, also those without a route. Returns the effects
/// that show on routes, by object. Adds the routes of certificates itself.
fn add_pem_objects(
    config: &Config,
    surroundings: &Surroundings,
    affected: &mut AffectedObjects,
) -> BTreeMap<(Kind, Name), Vec<Effect>> {
    let mut on_routes = BTreeMap::new();
    for ((kind, name), spec) in &surroundings.with_pem {
        let mut effects = pem_effects(*kind, spec);
        for effect in &effects {
            affected.add(*effect, *kind, name);
        }

        effects.retain(|effect| *effect != Effect::PrivateKey);
        if *kind == Kind::Certificate {
            let hosts = hosts_of(spec);
            for effect in &effects {
                for (route, entry) in &config.routes {
                    if spec["default"] == true || serves_any(&entry.spec, &hosts) {
                        affected.add(*effect, Kind::Route, route);
                    }
                }
            }
        }
        on_routes.insert((*kind, name.clone()), effects);
    }
    on_routes
}

/// Returns the effects of the PEM text in a listed object. That lacks its own private key, and has
/// only a summary of its revocation lists.
fn pem_effects(kind: Kind, spec: &Value) -> Vec<Effect> {
    let mut has_key = false;
    let mut has_skipped_block = false;
    for field in pem_fields::of_kind(kind).filter(|field| field.content == Content::Certificates) {
        let Some(text) = field.text(spec) else {
            continue;
        };
        has_key |= pem::erase_private_keys(text) != text;
        let blocks = pem::read_stored(text, field.content);
        has_skipped_block |= blocks.is_ok_and(|blocks| !pem::has_strict_lines(text, &blocks));
    }
    select(&[
        (Effect::PrivateKey, has_key),
        (Effect::SkippedBlocks, has_skipped_block),
        (Effect::RevocationLists, spec["crls"].is_array()),
    ])
}

/// Returns the effects that the settings of a policy show. The secrets, schemas and rule sets that
/// would tell more are not read, so such a policy may not even compile here.
fn setting_effects(config: &Config, name: &Name) -> Vec<Effect> {
    let policy = config.policies.get(name).map(|entry| &entry.spec);
    let Some(policy) = policy.filter(|policy| !policy.is_shadow()) else {
        return Vec::new();
    };
    let has = |field: &str| policy.body.contains_key(field);
    let headers = policy.body.get("headers");
    let sends_claims = headers.is_some_and(|headers| headers.to_string().contains("claims"));
    match policy.kind.as_str() {
        "basic" if has("users") => vec![Effect::Users],
        "basic" | "api-key" => vec![Effect::KeyExpiry],
        "jwt" | "introspect" | "login" if sends_claims => vec![Effect::Claims],
        "waf" if has("rules") => vec![Effect::Phrases],
        "validate" => vec![Effect::Validate],
        _ => Vec::new(),
    }
}

fn upstream_effects(config: &Config, name: &Name) -> Vec<Effect> {
    let Some(upstream) = config.upstreams.get(name).map(|entry| &entry.spec) else {
        return Vec::new();
    };
    let mut targets = upstream.targets.iter();
    let discovers_targets = targets.any(|target| target.address.is_none());
    select(&[
        (
            Effect::HttpsPort,
            discovers_targets && upstream.sends_secrets_without_tls(),
        ),
        (Effect::Grpc, upstream.protocol != Protocol::Http1),
    ])
}

/// Returns what a policy may do differently. `has_https` is true if the route may need HTTPS.
fn policy_effects(
    config: &Config,
    name: &Name,
    policy: &GroupedPolicy,
    surroundings: &Surroundings,
    has_https: bool,
) -> Vec<Effect> {
    let entry = config.policies.get(name);
    if entry.is_some_and(|entry| entry.spec.is_shadow()) {
        return Vec::new();
    }

    let stage = policy.stage;
    let declaration = policy.declaration();
    let removes = declaration.removes_members;
    let bodies = [&declaration.request_members, &declaration.response_members];
    let has_paths = bodies.iter().any(|body| !body.hidden.is_empty());
    let has_condition = bodies.iter().any(|body| !body.tested_variables.is_empty());
    let asks_service = declaration.delegates_authentication || stage == Stage::Process;
    let judges_addresses = stage.controls_access()
        && (reads(declaration, &["request.address"]) || names_address(config, name));
    let needs_proxies = asks_service || judges_addresses;
    let sends_values = declaration.delegates_authentication && reads(declaration, &REPEATABLE);
    let is_quota = declaration.stored_counts.is_some();
    let is_limit = matches!(stage, Stage::EarlyLimit | Stage::Limit);
    let is_rate_limit = is_limit && declaration.refunds_earlier_limits && !is_quota;
    select(&[
        (
            Effect::NotJson,
            removes && declaration.changes_response_body,
        ),
        (Effect::Lists, has_paths),
        (Effect::FailedCondition, removes && has_condition),
        (
            Effect::UnlistedProxy,
            needs_proxies && !surroundings.has_trusted_proxies,
        ),
        (Effect::PlainHttp, has_https && stage == Stage::Authenticate),
        (Effect::Ambiguous, sends_values),
        (Effect::Streams, stage.decides_access()),
        (Effect::Quota, is_quota),
        (Effect::Debts, is_rate_limit),
        (Effect::Cache, stage == Stage::Cache),
    ])
}

/// Returns the effects whose condition holds.
fn select(effects: &[(Effect, bool)]) -> Vec<Effect> {
    let possible = effects.iter().filter(|(_, is_possible)| *is_possible);
    possible.map(|(effect, _)| *effect).collect()
}

/// Returns the effects that need no other object than the route.
fn route_effects(route: &Route, contested_hosts: &[String]) -> Vec<Effect> {
    let splits = route
        .upstreams
        .iter()
        .filter_map(|split| split.respond.as_ref());
    let boxed = route.respond.iter().chain(splits);
    let responses: Vec<&Respond> = boxed.map(|response| &**response).collect();
    let lacks_type = responses.iter().any(|response| {
        let mut names = response.headers.keys();
        !response.body.is_empty() && !names.any(|name| name.eq_ignore_ascii_case("content-type"))
    });
    select(&[
        (
            Effect::FixedError,
            responses.iter().any(|response| response.status >= 500),
        ),
        (Effect::ContentType, lacks_type),
        (Effect::Certificates, serves_any(route, contested_hosts)),
    ])
}

/// Returns the objects that have the fields with these paths.
fn refused_objects(config: &Config, paths: &[String]) -> BTreeSet<(Kind, Name)> {
    let object_of = |path: &String| {
        let (plural, rest) = path.split_once('.')?;
        let kind = Kind::ALL.into_iter().find(|kind| kind.plural() == plural)?;
        // Names may contain dots, so the longest name counts.
        let shorter = rest.rmatch_indices('.').map(|(end, _)| &rest[..end]);
        let name = std::iter::once(rest)
            .chain(shorter)
            .filter_map(|name| Name::new(name).ok())
            .find(|name| config.get(kind, name).is_some())?;
        Some((kind, name))
    };
    paths.iter().filter_map(object_of).collect()
}

/// Returns the policies that can be compiled.
fn compile_policies(catalog: &Catalog, config: &Config) -> BTreeMap<Name, GroupedPolicy> {
    let mut policies = BTreeMap::new();
    for (name, entry) in &config.policies {
        let compiler = Compiler::check(catalog, config);
        if let Ok(policy) = GroupedPolicy::build(name, &entry.spec, None, compiler) {
            policies.insert(name.clone(), policy);
        }
    }
    policies
}

/// True if the expressions of a policy read a variable that starts with one of these names.
fn reads(declaration: &Declaration, names: &[&str]) -> bool {
    let mut variables = declaration.variables.iter();
    variables.any(|variable| {
        names
            .iter()
            .any(|name| variable.as_str().starts_with(*name))
    })
}

/// True if a field of the policy is an address or a network.
fn names_address(config: &Config, policy: &Name) -> bool {
    fn has_address(value: &Value) -> bool {
        match value {
            Value::String(text) => text.parse::<Cidr>().is_ok(),
            Value::Array(items) => items.iter().any(has_address),
            Value::Object(fields) => fields.values().any(has_address),
            _ => false,
        }
    }

    let entry = config.policies.get(policy);
    entry.is_some_and(|entry| entry.spec.body.values().any(has_address))
}

/// Returns the hosts of certificates that are listed twice, or also have a wildcard.
fn contested_hosts(https_hosts: &[String]) -> Vec<String> {
    let all: BTreeSet<&String> = https_hosts.iter().collect();
    let mut seen = BTreeSet::new();
    let mut contested = Vec::new();
    for host in https_hosts {
        let has_wildcard = host
            .split_once('.')
            .is_some_and(|(label, parent)| label != "*" && all.contains(&format!("*.{parent}")));
        if !seen.insert(host) || has_wildcard {
            contested.push(host.clone());
        }
    }
    contested
}

/// True if the route may get requests for one of these hosts.
fn serves_any(route: &Route, hosts: &[String]) -> bool {
    hosts.iter().any(|host| {
        let pattern = HostPattern::new(host);
        route.hosts.is_empty() || route.hosts.iter().any(|own| pattern.overlaps(own))
    })
}

/// True if the route has a host with a certificate, and a match that does not ask for plain HTTP.
fn may_need_https(route: &Route, https_hosts: &[String]) -> bool {
    let is_for_plain_http = route
        .matches_or_any()
        .all(|spec| spec.scheme == Some(Scheme::Http) || spec.listener == Some(Listener::Proxy));
    serves_any(route, https_hosts) && !is_for_plain_http
}

/// Adds the effects on routes that come from a match for the same URL.
fn add_shared_urls(
    catalog: &Catalog,
    config: &Config,
    with_cors: &BTreeSet<&Name>,
    protected: &BTreeSet<&Name>,
    affected: &mut AffectedObjects,
) {
    let compiled = CompiledConfig::new(catalog.clone()).with_routes_of(config);

    for (route, other) in find_neighbors(
        &compiled,
        |route| !with_cors.contains(route),
        |other, _| with_cors.contains(other),
        |own, theirs| !own.methods.is_empty() || !theirs.methods.is_empty(),
    ) {
        affected.add_neighbor(Effect::Preflights, route, other);
    }

    for (route, other) in find_neighbors(
        &compiled,
        |_| true,
        |_, theirs| !theirs.headers.is_empty() && takes_safe_method(theirs),
        |own, _| takes_safe_method(own),
    ) {
        affected.add_neighbor(Effect::Vary, route, other);
    }

    let is_of_team = |route: &Name| config.owner(route.as_str()).team().is_some();
    let is_prefix = |spec: &Match| matches!(spec.path, None | Some(PathMatch::Prefix(_)));
    for (route, other) in find_neighbors(
        &compiled,
        is_of_team,
        |other, theirs| protected.contains(other) && !is_of_team(other) && !is_prefix(theirs),
        |_, _| true,
    ) {
        affected.add_neighbor(Effect::FinalSlash, route, other);
    }
}

/// Returns each candidate that may share a URL with a match that `is_cause` selects, together with
/// the route of the first such match. `is_relevant` gets the candidate's match and that match.
fn find_neighbors(
    compiled: &CompiledConfig,
    is_candidate: impl Fn(&Name) -> bool,
    is_cause: impl Fn(&Name, &Match) -> bool,
    is_relevant: impl Fn(&Match, &Match) -> bool,
) -> Vec<(&Name, &Name)> {
    let mut causes = Vec::new();
    for other in compiled.routes.values() {
        for (theirs, spec) in other.matches.iter().zip(other.spec().matches_or_any()) {
            if is_cause(&other.name, spec) {
                causes.push((other, &theirs.path, spec));
            }
        }
    }

    let mut neighbors = Vec::new();
    let routes = compiled.routes.values();
    for route in routes.filter(|route| is_candidate(&route.name)) {
        let cause = causes.iter().copied().find(|(other, path, theirs)| {
            let shares_host = |host: &str| {
                let pattern = HostPattern::new(host);
                other.hosts().any(|theirs| pattern.overlaps(theirs))
            };
            let mut matches = route.matches.iter().zip(route.spec().matches_or_any());
            route.hosts().any(shares_host)
                && matches
                    .any(|(own, spec)| is_relevant(spec, theirs) && own.path.may_overlap(path))
        });
        neighbors.extend(cause.map(|(other, _, _)| (&route.name, &other.name)));
    }
    neighbors
}

/// True if a match takes a method whose responses a cache may store.
fn takes_safe_method(spec: &Match) -> bool {
    let is_safe = |method: &String| {
        method
            .parse::<Method>()
            .is_ok_and(|method| method.is_safe())
    };
    spec.methods.is_empty() || spec.methods.iter().any(is_safe)
}

#[cfg(test)]
mod tests;

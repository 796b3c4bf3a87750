//! `gwnode check-upgrade`: names the routes of a running 0.4.0 that this release may serve
//! differently, or whose objects it refuses as new ones. It only reads.
//!
//! The admin API has the objects and the hosts of certificates, but no settings. So the command
//! takes the settings as `gwnode run` does.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use base::cidr::Cidr;
use gateway_proxy::{Catalog, CompiledConfig};
use model::{
    Config, Dependencies, HostPattern, Kind, Name, Route,
    api::{CommonParameters, ListObjects, NoBody, Object},
    route::{Listener, Scheme},
};
use model_files::Origins;
use policy::{
    Declaration, Stage,
    host::{Compiler, GroupedPolicy},
};
use serde_json::{Value, json};

use super::{local, terminal::print};
use crate::{files::check::check_document, settings::Settings};

/// The variables that a request can have several times, with different values.
const REPEATABLE: [&str; 3] = ["request.query", "request.cookies", "request.headers"];

const NOT_JSON: &str = "removes members, so pages, events, WebSocket and other text that is not \
                        JSON now get 502. If they never show the members, set `response.other: \
                        pass`";
const UNLISTED_PROXY: &str = "judges addresses, so it may refuse what a load balancer forwards. \
                              If there is one, add it to the setting `trusted_proxies`";
const PLAIN_HTTP: &str = "now takes credentials only over HTTPS at a host with a certificate. \
                          Let clients use https://, or add a proxy that ends TLS to the setting \
                          `trusted_proxies`";
const HTTPS_PORT: &str = "sends secrets without TLS, so it now fails for discovered targets with \
                          port 443. If it has such targets, add `tls: {}`";
const AMBIGUOUS: &str = "now answers 400 if a parameter, cookie or header that it sends to its \
                         service has several values. Let clients send one";

/// What decides the effect of the upgrade, besides the documents.
struct Surroundings {
    has_trusted_proxies: bool,
    /// The hosts of all certificates. Empty if the node serves no TLS.
    https_hosts: Vec<String>,
}

/// Prints one line for each way in which a route may be affected.
pub(super) async fn run(settings: Settings, catalog: Catalog) -> anyhow::Result<()> {
    let mut document = json!({"version": 1});
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
        for object in Box::pin(list(&settings.data, kind)).await? {
            document[kind.plural()][object.name.as_str()] = object.spec;
        }
    }

    let mut surroundings = Surroundings {
        has_trusted_proxies: !settings.options.trusted_proxies.is_empty(),
        https_hosts: Vec::new(),
    };
    // A setting that only the running process has would otherwise be missed without a sign.
    if settings.proxy_tls.is_empty() {
        print("note: these settings have no `proxy_tls`, so certificates are ignored");
    } else {
        for certificate in Box::pin(list(&settings.data, Kind::Certificate)).await? {
            surroundings.https_hosts.extend(hosts_of(&certificate.spec));
        }
    }

    let findings = panics::with_stack("check", panics::STACK_BYTES, || {
        find(&catalog, &document, &surroundings)
    });
    for finding in &findings {
        print(finding);
    }
    if findings.is_empty() {
        print("Found no route that the new defaults affect");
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

/// Returns the lines of the report, ordered by route.
fn find(catalog: &Catalog, document: &Value, surroundings: &Surroundings) -> BTreeSet<String> {
    let (report, config) = check_document(&document.to_string(), &Origins::default(), catalog);
    let refused = refused_objects(&config, &report.errors);
    let policies = compile_policies(catalog, &config);

    let mut findings = BTreeSet::new();
    let mut with_cors = BTreeSet::new();
    let mut dependencies = Dependencies::new(&config, catalog);
    for (route, entry) in &config.routes {
        let has_https = may_need_https(&entry.spec, &surroundings.https_hosts);
        let mut used = dependencies.used_by(Kind::Route, route);
        let upstreams = entry.spec.all_upstreams();
        used.extend(upstreams.map(|name| (Kind::Upstream, name.clone())));

        for object in &used {
            let (kind, name) = object;
            let mut add = |effect: &str| {
                let kind = kind.singular();
                findings.insert(format!("route {route}: {kind} {name} {effect}"));
            };
            if refused.contains(object) {
                add("has an error, which `gwnode check` shows");
            }
            if let Some(upstream) = config
                .upstreams
                .get(name)
                .filter(|_| *kind == Kind::Upstream)
                && upstream.spec.sends_secrets_without_tls()
                && upstream
                    .spec
                    .targets
                    .iter()
                    .any(|target| target.address.is_none())
            {
                add(HTTPS_PORT);
            }
            let Some((stage, policy)) = policies.get(name).filter(|_| *kind == Kind::Policy) else {
                continue;
            };

            let declaration = policy.declaration();
            if declaration.answers_preflights {
                with_cors.insert(route);
            }
            if config
                .policies
                .get(name)
                .is_some_and(|entry| entry.spec.is_shadow())
            {
                continue;
            }
            if !declaration.response_members.hidden.is_empty() {
                add(NOT_JSON);
            }
            let asks_service = declaration.delegates_authentication || *stage == Stage::Process;
            let judges_addresses = stage.controls_access()
                && (reads(declaration, &["request.address"]) || names_address(&config, name));
            if !surroundings.has_trusted_proxies && (asks_service || judges_addresses) {
                add(UNLISTED_PROXY);
            }
            if has_https && *stage == Stage::Authenticate {
                add(PLAIN_HTTP);
            }
            if declaration.delegates_authentication && reads(declaration, &REPEATABLE) {
                add(AMBIGUOUS);
            }
        }
    }

    // The gateway adds the routes of these policies itself.
    for (name, (stage, _)) in &policies {
        if *stage == Stage::Endpoint && !surroundings.https_hosts.is_empty() {
            findings.insert(format!("endpoints: policy {name} {PLAIN_HTTP}"));
        }
    }
    findings.extend(shared_preflights(catalog, &config, &with_cors));
    findings
}

/// Returns the objects that the errors name. Each error starts with its path.
fn refused_objects(config: &Config, errors: &[String]) -> BTreeSet<(Kind, Name)> {
    let object_of = |error: &String| {
        let (path, _) = error.split_once(": ")?;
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
    errors.iter().filter_map(object_of).collect()
}

/// Returns the policies that can be compiled, with their stages.
fn compile_policies(catalog: &Catalog, config: &Config) -> BTreeMap<Name, (Stage, GroupedPolicy)> {
    let mut policies = BTreeMap::new();
    for (name, entry) in &config.policies {
        let compiler = Compiler::check(catalog, config);
        if let Some(definition) = catalog.get(&entry.spec.kind)
            && let Ok(policy) = GroupedPolicy::build(name, &entry.spec, None, compiler)
        {
            policies.insert(name.clone(), (definition.stage, policy));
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

/// True if the route has a host with a certificate, and a match that does not ask for plain HTTP.
fn may_need_https(route: &Route, https_hosts: &[String]) -> bool {
    let has_certificate = https_hosts.iter().any(|certified| {
        let pattern = HostPattern::new(certified);
        route.hosts.is_empty() || route.hosts.iter().any(|host| pattern.overlaps(host))
    });
    let is_for_plain_http = route
        .matches_or_any()
        .all(|spec| spec.scheme == Some(Scheme::Http) || spec.listener == Some(Listener::Proxy));
    has_certificate && !is_for_plain_http
}

/// Returns a line for each route whose preflights only another route may answer. That needs a URL
/// whose route depends on the method.
fn shared_preflights(
    catalog: &Catalog,
    config: &Config,
    with_cors: &BTreeSet<&Name>,
) -> Vec<String> {
    let compiled = CompiledConfig::new(catalog.clone()).with_routes_of(config);
    let (answering, others): (Vec<_>, Vec<_>) = compiled
        .routes
        .values()
        .partition(|route| with_cors.contains(&route.name));

    let mut findings = Vec::new();
    for route in others {
        let neighbor = answering.iter().find(|other| {
            let shares_host = |host: &str| {
                let pattern = HostPattern::new(host);
                other.hosts().any(|theirs| pattern.overlaps(theirs))
            };
            route.hosts().any(shares_host)
                && route.matches.iter().any(|own| {
                    other.matches.iter().any(|theirs| {
                        let has_methods = !own.methods().is_empty() || !theirs.methods().is_empty();
                        has_methods && own.path.may_overlap(&theirs.path)
                    })
                })
        });
        if let Some(other) = neighbor {
            findings.push(format!(
                "route {}: the preflights of route {} no longer allow its requests. If pages of \
                 other origins call it, give it the same policy for CORS",
                route.name, other.name
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(document: &Value, has_trusted_proxies: bool, hosts: &[&str]) -> Vec<String> {
        let surroundings = Surroundings {
            has_trusted_proxies,
            https_hosts: hosts.iter().copied().map(str::to_owned).collect(),
        };
        let catalog = policies_standard::standard();
        Vec::from_iter(find(&catalog, document, &surroundings))
    }

    /// Returns a document whose route `r` has this policy `p`.
    fn with_policy(policy: &Value) -> Value {
        json!({
            "version": 1,
            "upstreams": {"u": {"targets": [{"address": "10.0.0.1:80"}]}},
            "policies": {"p": policy},
            "routes": {"r": {"hosts": ["a.example"], "policies": ["p"], "upstream": "u"}},
        })
    }

    #[test]
    fn a_route_is_named_only_if_its_policy_may_behave_differently() {
        let removal = json!({"edit": {"remove": ["a"]}});
        let rule = |rule: Value| json!({"type": "authorize", "allow": [rule]});
        let service = |value: &str| {
            let headers = json!({"x-a": value});
            json!({"type": "forward-auth", "upstream": "u", "service_headers": headers})
        };
        for (policy, effect) in [
            (json!({"type": "transform", "response": removal}), NOT_JSON),
            (json!({"type": "transform", "request": removal}), ""),
            (json!({"type": "ip", "deny": ["10.0.0.1"]}), UNLISTED_PROXY),
            (rule(json!({"addresses": ["10.0.0.0/8"]})), UNLISTED_PROXY),
            (rule(json!({"methods": ["GET"]})), ""),
            (service("{request.host}"), UNLISTED_PROXY),
        ] {
            let expected = (!effect.is_empty()).then(|| format!("route r: policy p {effect}"));
            let found = findings(&with_policy(&policy), false, &[]);
            assert_eq!(found, Vec::from_iter(expected), "{policy}");
        }

        let found = findings(&with_policy(&service("{request.query.tenant}")), true, &[]);
        assert_eq!(found, [format!("route r: policy p {AMBIGUOUS}")]);
        assert_eq!(
            findings(&with_policy(&service("{request.host}")), true, &[]),
            [""; 0]
        );
    }

    #[test]
    fn an_upstream_with_secrets_is_named_if_it_discovers_its_targets() {
        let mut document = with_policy(&json!({"type": "compress"}));
        document["upstreams"]["u"]["headers"] = json!({"x-key": {"secret": "key"}});
        let line = format!("route r: upstream u {HTTPS_PORT}");
        assert!(!findings(&document, true, &[]).contains(&line));
        document["upstreams"]["u"]["targets"] = json!([{"registered": ["10.0.0.0/8"]}]);
        assert!(findings(&document, true, &[]).contains(&line));
    }

    #[test]
    fn settings_and_certificates_decide() {
        let office = with_policy(&json!({"type": "ip", "allow": ["10.0.0.0/8"]}));
        assert_eq!(findings(&office, true, &["a.example"]), [""; 0]);

        let mut keys = with_policy(&json!({"type": "api-key"}));
        let expected = [format!("route r: policy p {PLAIN_HTTP}")];
        assert_eq!(findings(&keys, true, &["*.example"]), expected);
        assert_eq!(findings(&keys, true, &["b.example"]), [""; 0]);
        keys["routes"]["r"]["match"] = json!([{"scheme": "http"}]);
        assert_eq!(findings(&keys, true, &["a.example"]), [""; 0]);

        let mut certificate = json!({"leaf": {"hosts": ["a.example"]}});
        assert_eq!(hosts_of(&certificate), ["a.example"]);
        certificate["hosts"] = json!(["b.example"]);
        assert_eq!(hosts_of(&certificate), ["b.example"]);
    }

    #[test]
    fn a_route_is_named_for_each_refused_object_that_it_uses() {
        let mut document = with_policy(&json!({"type": "concurrency", "limit": 1}));
        document["upstreams"]["u"]["targets"][0]["address"] = json!("a.example:443");
        document["routes"]["other"] = json!({"respond": {"status": 200}});
        let expected = ["policy p", "upstream u"]
            .map(|object| format!("route r: {object} has an error, which `gwnode check` shows"));
        assert_eq!(findings(&document, true, &[]), expected);
    }

    #[test]
    fn a_route_without_cors_is_named_if_only_the_method_leads_to_it() {
        let mut document = with_policy(&json!({"type": "cors", "origins": ["https://b.example"]}));
        let route = |matches: Value| json!({"match": [matches], "upstream": "u"});
        document["routes"]["delete"] = route(json!({"methods": ["DELETE"]}));
        document["routes"]["files"] = route(json!({"path": {"prefix": "/files"}}));

        let found = findings(&document, true, &[]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("route delete: the preflights of route r"));
    }
}

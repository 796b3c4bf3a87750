//! A change of one object costs about the same in a config of any size.
//!
//! The measure is the number of allocations, so a loop that allocates nothing goes unnoticed. The
//! allocator counts for the whole process, so this program has only one test.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

use std::{alloc::System, fmt::Write as _};

use base::clock::Timestamp;
use gateway_check::Write;
use gateway_routes::CompiledConfig;
use model::{Change, Config, Kind, Name, Op, Revision, Visibility, gate::Intent};
use serde_json::{Value, json};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use testkit::put;

/// The number of routes, upstreams, groups, consumers and keys in both configs.
const SIZES: [usize; 2] = [100, 1_000];
/// How many times the allocations a change may need in the larger config.
const RATIO_MAX: usize = 2;
/// The same for the exceptions in docs/reference/scale.md, which must not become quadratic.
const LINEAR_RATIO_MAX: usize = 20;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// One change to measure.
struct Row {
    name: &'static str,
    ops: Vec<Op>,
    ratio_max: usize,
}

impl Row {
    fn new(name: &'static str, op: Op) -> Self {
        Self {
            name,
            ops: vec![op],
            ratio_max: RATIO_MAX,
        }
    }

    fn linear(self) -> Self {
        Self {
            ratio_max: LINEAR_RATIO_MAX,
            ..self
        }
    }
}

/// Returns the changes of a kind, and adds their files to the config.
fn rows(kind: Kind, config: &mut Config) -> Vec<Row> {
    let row = |label, name: &str, spec: Value| Row::new(label, put(kind, name, &spec));
    let deletion = |name: &str| {
        let name = Name::new(name).unwrap();
        Row::new("delete", Op::Delete { kind, name })
    };
    let mut new_version = |name: &str| Row::new("new files", with_files(config, kind, name, 1));
    match kind {
        Kind::Upstream => vec![
            row("add", "new", upstream(60_000)),
            row("another target", "upstream-1", upstream(60_000)),
            deletion("unused"),
        ],
        Kind::Policy => {
            let for_group = json!({"type": "api-key", "allow": {"groups": ["group-1"]}});
            vec![
                row("add a limit", "new", rate_limit(7)),
                row("edit a limit", "limit-1", rate_limit(7)),
                row("edit the limit of all routes", "shared", rate_limit(7)),
                row("edit an api-key", "keys-1", for_group.clone()),
                row("add an api-key", "new", for_group).linear(),
                deletion("unused"),
            ]
        }
        Kind::Group => vec![
            row("add", "new", group(7)),
            row("edit its limit", "group-1", group(7)),
        ],
        Kind::Consumer => {
            let disabled = json!({"groups": ["group-1"], "disabled": true});
            vec![
                row("add", "new", json!({"groups": ["group-1"]})),
                row("disable", "consumer-1", disabled),
            ]
        }
        Kind::Route => {
            let policies = ["keys-1", "limit-1", "shared"];
            let spec = |host: &str| json!({"hosts": [host], "policies": policies, "upstream": "upstream-1"});
            vec![
                row("add", "new", spec("new.example")),
                row("another host", "route-1", spec("new.example")),
                deletion("route-1"),
            ]
        }
        Kind::Key => vec![row("add", "new", key(1, 60_000)), deletion("key-1")],
        Kind::KeyImport => vec![row("add", "new", json!({"fingerprints": "0".repeat(16)}))],
        Kind::Certificate => vec![row("add", "new", certificate("new.example"))],
        Kind::TcpRoute => vec![row("add", "new", tcp_route("new.example"))],
        Kind::Secret => vec![row("edit", "secret-0", json!({"value": "b".repeat(32)}))],
        Kind::Revocation => vec![row("add", "new", revocation(60_000))],
        Kind::RotatingKey => {
            let value = "0".repeat(64);
            let spec = json!({"policy": "login", "algorithm": "session", "value": value, "used_from_s": 1});
            vec![row("add", "new", spec)]
        }
        Kind::Schema => vec![new_version("schema-0")],
        Kind::RuleSet => vec![new_version("rules-0")],
        Kind::Site => vec![new_version("site-0")],
        Kind::AddressList => vec![new_version("list-0").linear()],
        Kind::Sink => {
            let spec = json!({"type": "otlp", "upstream": "unused", "logs": {}});
            vec![row("add", "new", spec)]
        }
        Kind::Requirement => {
            let spec = json!({"policies": ["unused"], "for": ["host-1.example"]});
            vec![row("add", "new", spec).linear()]
        }
        Kind::FloatingIp => vec![row("add", "new", json!({"ip": "192.0.2.100"}))],
        Kind::Sso => {
            let grants = json!([{"when": "claims.sub == 'ann'", "role": "viewer"}]);
            let spec =
                json!({"issuer": "https://idp.example", "audience": ["admin"], "grants": grants});
            vec![row("add", "new", spec)]
        }
        Kind::Registry => vec![row("add", "new", json!({"type": "kubernetes"}))],
        Kind::Team => vec![
            row("add", "new", json!({"owns": ["new.example"]})).linear(),
            Row {
                name: "applies ten routes",
                ops: (1..=10).map(|index| team_route(1, index)).collect(),
                ratio_max: RATIO_MAX,
            },
        ],
    }
}

fn upstream(index: usize) -> Value {
    let address = format!("10.0.{}.{}:80", index / 250, index % 250 + 1);
    json!({"targets": [{"address": address}]})
}

fn limit(requests: usize) -> Value {
    json!({"requests": requests, "per": "1s"})
}

fn rate_limit(requests: usize) -> Value {
    json!({"type": "rate-limit", "by": "consumer", "limit": limit(requests)})
}

fn group(requests: usize) -> Value {
    json!({"policies": {"plan": {"limit": limit(requests)}}})
}

fn key(consumer: usize, digest: usize) -> Value {
    json!({
        "consumer": format!("consumer-{consumer}"),
        "digest": format!("{digest:08x}").repeat(8),
        "hint": "",
        "issued_at_s": 1,
    })
}

fn revocation(index: usize) -> Value {
    json!({
        "issuer": "https://idp.example",
        "tokens": {"subject": index.to_string()},
        "issued_before_s": 1,
        "ends_at_s": model::revocation::NEVER_S,
    })
}

fn certificate(host: &str) -> Value {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()})
}

fn tcp_route(host: &str) -> Value {
    json!({"hosts": [host], "upstream": "passthrough"})
}

fn team_route(team: usize, index: usize) -> Op {
    let spec = json!({
        "hosts": [format!("team-{team}.example")],
        "match": [{"path": {"prefix": format!("/path-{index}")}}],
        "policies": ["keys"],
        "upstream": "app",
    });
    put(Kind::Route, &format!("team-{team}.route-{index}"), &spec)
}

/// Adds a version of an object's files to the config. Returns the operation that stores the object.
fn with_files(config: &mut Config, kind: Kind, name: &str, version: usize) -> Op {
    let (path, text) = match kind {
        Kind::Schema => {
            let info = json!({"title": name, "version": version.to_string()});
            let paths = json!({"/a": {"get": {"responses": {"200": {"description": "a"}}}}});
            let api = json!({"openapi": "3.1.0", "info": info, "paths": paths});
            ("api.json", api.to_string())
        }
        Kind::RuleSet => (
            "a.conf",
            format!(r#"SecRule ARGS "@contains {name}-{version}" "id:1,phase:2,deny""#),
        ),
        Kind::AddressList => ("networks.txt", format!("8.8.8.0/{}\n", 24 - version)),
        _ => ("index.html", format!("{name} {version}")),
    };
    let spec = testkit::site(config, name, json!({}), &[(path, text.as_str())]);
    put(kind, name, &spec)
}

/// Returns a config of the platform in which the numbers of all unlimited kinds follow `size`.
fn platform_config(size: usize) -> Config {
    let mut config = Config::default();
    let mut ops = single_objects();
    for index in 0..size {
        let route = json!({
            "hosts": [format!("host-{index}.example")],
            "policies": [format!("keys-{index}"), format!("limit-{index}"), "shared"],
            "upstream": format!("upstream-{index}"),
        });
        let consumer = json!({"groups": [format!("group-{index}")]});
        for (kind, prefix, spec) in [
            (Kind::Upstream, "upstream", upstream(index)),
            (
                Kind::Policy,
                "keys",
                json!({"type": "api-key", "allow": "all"}),
            ),
            (Kind::Policy, "limit", rate_limit(100 + index)),
            (Kind::Route, "route", route),
            (Kind::Group, "group", group(100 + index)),
            (Kind::Consumer, "consumer", consumer),
            (Kind::Key, "key", key(index, index)),
            (Kind::Revocation, "revocation", revocation(index)),
        ] {
            ops.push(put(kind, &format!("{prefix}-{index}"), &spec));
        }
    }

    // These take longer to create, or have a low limit.
    for index in 0..size / 10 {
        let host = format!("host-{index}.example");
        let tcp_host = format!("tcp-{index}.example");
        for (kind, prefix, spec) in [
            (Kind::Secret, "secret", json!({"value": "a".repeat(32)})),
            (Kind::Certificate, "certificate", certificate(&host)),
            (Kind::TcpRoute, "tcp", tcp_route(&tcp_host)),
        ] {
            ops.push(put(kind, &format!("{prefix}-{index}"), &spec));
        }
        for (kind, prefix) in [
            (Kind::Schema, "schema"),
            (Kind::RuleSet, "rules"),
            (Kind::Site, "site"),
            (Kind::AddressList, "list"),
        ] {
            ops.push(with_files(
                &mut config,
                kind,
                &format!("{prefix}-{index}"),
                0,
            ));
        }
    }
    config.with_ops(&ops)
}

/// Returns the objects that exist once at any size. Some use the first object of another kind.
fn single_objects() -> Vec<Op> {
    let mut with_secret = upstream(50_000);
    with_secret["headers"] = json!({"x-token": {"secret": "secret-0"}});
    let api = json!({
        "hosts": ["api.example"],
        "policies": ["addresses", "keys-0", "plan", "valid"],
        "upstream": "api",
    });
    [
        (Kind::Upstream, "api", with_secret),
        (Kind::Upstream, "passthrough", upstream(50_001)),
        (Kind::Upstream, "unused", upstream(50_002)),
        (Kind::Policy, "shared", rate_limit(50_000)),
        (Kind::Policy, "plan", rate_limit(50_001)),
        (
            Kind::Policy,
            "unused",
            json!({"type": "body-limit", "max": "1MiB"}),
        ),
        (
            Kind::Policy,
            "addresses",
            json!({"type": "ip", "deny": [{"list": "list-0"}]}),
        ),
        (
            Kind::Policy,
            "valid",
            json!({"type": "validate", "schema": "schema-0"}),
        ),
        (Kind::Route, "api", api),
        (
            Kind::Route,
            "site",
            json!({"hosts": ["www.example"], "site": "site-0"}),
        ),
    ]
    .iter()
    .map(|(kind, name, spec)| put(*kind, name, spec))
    .collect()
}

/// Returns a config with up to 400 teams, which have one route each.
fn teams_config(size: usize) -> Config {
    let mut ops = vec![
        put(Kind::Upstream, "app", &upstream(0)),
        put(
            Kind::Policy,
            "keys",
            &json!({"type": "api-key", "allow": "all"}),
        ),
    ];
    for team in 0..size * 2 / 5 {
        let spec = json!({
            "owns": [format!("team-{team}.example")],
            "uses": {"policies": ["keys"], "upstreams": ["app"]},
        });
        ops.push(put(Kind::Team, &format!("team-{team}"), &spec));
        ops.push(team_route(team, 0));
    }
    Config::default().with_ops(&ops)
}

/// Returns a config with only certificates, of which one has mTLS, and changes of other hosts.
fn beside_mtls(size: usize) -> (Config, [Row; 3]) {
    let mut with_mtls = certificate("devices.example");
    with_mtls["client"] = json!({"ca": certificate("ca.example")["chain"]});
    let mut ops = vec![put(Kind::Certificate, "devices", &with_mtls)];
    for index in 0..size / 5 {
        let host = format!("host-{index}.example");
        ops.push(put(Kind::Certificate, &host, &certificate(&host)));
    }

    let store = |host: &str| put(Kind::Certificate, host, &certificate(host));
    let route = json!({"hosts": ["host-1.example"], "respond": {"status": 200}});
    let rows = [
        Row::new("add a certificate", store("new.example")),
        Row::new("renew a certificate", store("host-1.example")),
        Row::new("add a route", put(Kind::Route, "new", &route)),
    ];
    (Config::default().with_ops(&ops), rows)
}

/// Does for a change what a node does for a write. Returns the allocations, or why it is refused.
fn measure(installed: &CompiledConfig, before: &Config, ops: &[Op]) -> Result<usize, String> {
    let catalog = &installed.catalog;
    let change = Change {
        base: before.revision,
        ops: ops.to_vec(),
    };
    let visibility = Visibility::new(before.team_of_change(ops));
    let region = Region::new(ALLOCATOR);

    let mut violations = model::check::ownership(before, ops, visibility.owner());
    violations.extend(model::private_keys::check(before, &change));
    violations.extend(model::check::check(before, &change, catalog));
    violations.extend(gateway_check::check(catalog, before, &change));
    if !violations.is_empty() {
        return Err(format!("{violations:?}"));
    }

    let mut after = before.clone();
    let (_, differences) = after.apply_and_diff(&change);
    assert_eq!(differences.len(), ops.len());
    let undone = Revision::default()..Revision::default();
    let after = after.into_committed(before, ops, &undone, Timestamp::now());
    let write = Write {
        before,
        after: &after,
        ops,
        sender: visibility.owner(),
        intent: &Intent::default(),
    };
    gateway_check::gate(installed, write).map_err(|losses| format!("{:?}", losses.violations))?;

    let next = installed
        .install(&after)
        .map_err(|error| error.to_string())?;
    gateway_check::effects(&next, &visibility, before, &after, ops, &[]);

    let counts = region.change();
    Ok(counts.allocations + counts.reallocations)
}

/// The result of a row at one size.
struct Cost {
    label: String,
    ratio_max: usize,
    allocations: Result<usize, String>,
}

fn measure_all(size: usize) -> Vec<Cost> {
    let configs = [platform_config(size), teams_config(size)];
    let empty = CompiledConfig::new(policies_standard::standard());
    let compiled = configs
        .each_ref()
        .map(|config| empty.install(config).unwrap());

    let mut costs = Vec::new();
    for kind in Kind::ALL {
        let index = usize::from(kind == Kind::Team);
        let mut before = configs[index].clone();
        let rows = rows(kind, &mut before);
        assert!(!rows.is_empty(), "{kind} has no row");
        for row in rows {
            costs.push(Cost {
                label: format!("{kind}, {}", row.name),
                ratio_max: row.ratio_max,
                allocations: measure(&compiled[index], &before, &row.ops),
            });
        }
    }

    let (before, rows) = beside_mtls(size);
    let installed = empty.install(&before).unwrap();
    for row in rows {
        costs.push(Cost {
            label: format!("beside mTLS, {}", row.name),
            ratio_max: row.ratio_max,
            allocations: measure(&installed, &before, &row.ops),
        });
    }
    costs
}

#[test]
fn a_change_of_one_object_costs_about_the_same_at_any_size() {
    // The first use of a schema or a policy type fills caches.
    measure_all(20);
    let [small, large] = SIZES.map(measure_all);

    let mut report = String::new();
    let mut has_failed = false;
    for (small, large) in small.into_iter().zip(large) {
        let (is_good, result) = match (small.allocations, large.allocations) {
            (Ok(few), Ok(many)) => {
                let ratio = many as f64 / few as f64;
                let result = format!("{ratio:.1} times, {few} and {many} allocations");
                (many <= few * small.ratio_max, result)
            }
            (Err(refusal), _) | (_, Err(refusal)) => (false, refusal),
        };
        has_failed |= !is_good;
        let mark = if is_good { "ok" } else { "FAILED" };
        writeln!(report, "{mark:6} {}: {result}", small.label).unwrap();
    }
    assert!(!has_failed, "with ten times the config:\n{report}");
}

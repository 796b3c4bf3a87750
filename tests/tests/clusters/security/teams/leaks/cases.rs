//! The requests with which the team `pay` calls each open operation. No request may destroy an
//! object that another one needs.

use serde_json::{Value, json};

use super::{
    TEAM_KINDS,
    site::{Request, Site},
    version::{UPLOAD_STEPS, Version},
};
use crate::security::teams::{HOST, document, fixed_route, route};

/// The names of other owners, and near misses that invite a "did you mean".
const FOREIGN: [&str; 6] = [
    "hush.cards",
    "hush.spare",
    "hush-cards",
    "husk.cards",
    "husk-cards",
    "cards",
];

const GROUPINGS: [&str; 14] = [
    "route",
    "consumer",
    "route,consumer",
    "upstream",
    "target",
    "node",
    "status",
    "reason",
    "reason,policy",
    "address",
    "path",
    "label:tier",
    "label:tier,consumer",
    "label:none",
];

/// Returns no requests for an unknown operation, which fails the test.
pub(super) fn requests(site: &Site, method: &str, path: &str) -> Vec<Request> {
    let kind = path.split('/').nth(2).unwrap_or_default();
    let others = [&site.hush, &site.platform];
    let own_revision = site.pay.revision;
    let revisions = 0..=site.platform.revision;
    let at = |query: &str| Request::new(&format!("{path}?{query}"));
    let post = |body: Value| Request::with_body(path, body);
    let named = |name: &str| Request::new(&fill(path, name));

    let mut all = Vec::new();
    match (method, path) {
        ("GET", "/v1/cluster" | "/v1/policy-types" | "/v1/reasons")
        | ("GET", "/v1/rollouts" | "/v1/teams" | "/v1/traffic/unused")
        | ("DELETE", "/v1/login") => all.push(Request::new(path)),
        ("GET", "/v1/teams/{name}") => {
            all.push(named("pay"));
            all.extend(["hush", "husk"].map(|name| named(name).expecting(404)));
        }
        ("POST", "/v1/apply") => all = documents(site),
        ("GET", "/v1/session") => {
            all.push(Request::new(path).expecting(200));
            all.push(at("team=husk&team=pay").expecting(400));
            all.extend(["team=hush", "team=husk"].map(|query| at(query).expecting(403)));
        }
        ("POST", "/v1/explain") => all = explanations(site),
        ("GET", "/v1/config") => {
            all.push(at("format=yaml"));
            all.extend(["team=hush", "team=husk"].map(|query| at(query).expecting(403)));
            all.push(at("team=pay&team=hush").expecting(400));
            all.extend(revisions.map(|revision| at(&format!("revision={revision}"))));
        }
        ("GET", "/v1/diff") => all.extend(revisions.map(|from| at(&format!("from={from}")))),
        ("GET", "/v1/traffic/compare") => {
            all.extend(revisions.map(|revision| at(&format!("revision={revision}"))));
        }
        ("GET", "/v1/history") => {
            all = filters(
                path,
                &["route", "upstream", "policy", "consumer", "sink", "by"],
            )
        }
        ("GET", "/v1/history/{revision}") => {
            all.extend(revisions.map(|revision| named(&revision.to_string())));
        }
        ("POST", "/v1/revert" | "/v1/rollback") => {
            all.extend(
                revisions.map(|revision| post(json!({"revision": revision, "dry_run": true}))),
            );
            all.push(post(json!({"revision": own_revision})).stale());
            all.extend(others.map(|owner| post(json!({"revision": owner.revision}))));
        }
        ("POST", "/v1/keys") => {
            all.push(post(json!({"consumer": "pay.cards"})));
            all.push(
                post(json!({"consumer": "pay.cards", "import": site.hush.key})).expecting(403),
            );
            all.extend(FOREIGN.map(|name| post(json!({"consumer": name})).expecting(404)));
        }
        ("POST", "/v1/import") => all = imports(site),
        ("POST", "/v1/keys/{id}/rotate") => {
            let rotate = |id: &str| Request::with_body(&fill(path, id), json!({"overlap": "1h"}));
            all.push(rotate(&site.pay.key_id));
            all.extend(others.map(|owner| rotate(&owner.key_id).expecting(404)));
        }
        ("GET" | "DELETE", "/v1/keys/{name}") => {
            let query = if method == "GET" { "" } else { "?dry_run=true" };
            all.push(named(&format!("{}{query}", site.pay.key_id)));
            all.extend(others.map(|owner| named(&owner.key_id).expecting(404)));
        }
        ("POST", "/v1/cache/purge") => {
            all.push(post(json!({"routes": ["pay.spare"]})));
            all.extend(FOREIGN.map(|name| post(json!({"routes": [name]})).expecting(404)));
            for field in ["urls", "prefixes", "tags"] {
                all.push(post(json!({field: ["http://api.example/"]})).expecting(403));
            }
        }
        ("GET", "/v1/switches") => all.push(Request::new(path).expecting(200)),
        ("POST", _) if kind == "maintenance" => {
            all.push(post(json!({"route": "pay.idle"})).expecting(200));

            // Each of the other owners has its route `idle` in maintenance.
            let status = if path.ends_with("/start") { 404 } else { 200 };
            for route in FOREIGN
                .into_iter()
                .chain(["hush.idle", "husk.idle", "hush-idle"])
            {
                all.push(post(json!({"route": route})).expecting(status));
            }
            for host in ["hush.example", "husk.example"] {
                all.push(post(json!({"host": host})).expecting(status));
            }
        }
        ("POST", _) if kind == "rollouts" => {
            // An aborted canary can't be promoted.
            let is_promotion = path.ends_with("/promote");
            all.push(named(if is_promotion {
                "pay.cards"
            } else {
                "pay.spare"
            }));
            all.extend(FOREIGN.map(|name| named(name).expecting(404)));
        }
        ("GET", "/v1/tap") => all.push(at("headers=true&body=1KiB&when=true")),
        ("GET", "/v1/requests") => {
            all = filters(path, &["route", "consumer"]);
            all.extend(["status=4xx", "limit=1", "limit=1000", "route=(none)"].map(at));
            all.extend(others.map(|owner| at(&format!("id={}", owner.request_id))));
        }
        ("GET", "/v1/requests/{id}") => {
            all.push(named(&site.pay.request_id));
            all.extend(others.map(|owner| named(&owner.request_id).expecting(404)));
        }
        ("GET", "/v1/traffic") => {
            all = filters(path, &["route", "consumer", "upstream"]);
            for filter in [
                "limit=1000",
                "route=hush.cards",
                "consumer=hush.cards",
                "upstream=shared",
            ] {
                all.extend(GROUPINGS.map(|by| at(&format!("by={by}&{filter}"))));
            }
        }
        ("GET", "/v1/traffic/series") => all = filters(path, &["route", "consumer", "upstream"]),
        ("GET", "/v1/traffic/admitted") => {
            all = filters(path, &["consumer"]);
            all.push(at("by=group,route").expecting(200));
        }
        ("GET", "/v1/health/targets") => all = filters(path, &["upstream", "target"]),
        ("GET", "/v1/limits" | "/v1/usage") => {
            all = filters(path, &["policy", "consumer", "consumers"]);
        }
        ("GET", "/v1/policy-stats" | "/v1/waf/exceptions") => {
            all = filters(path, &["policy"]);
            all.push(at("policy=pay.shield").expecting(200));
            for name in ["hush.shield", "hush-shield", "shared"] {
                all.push(at(&format!("policy={name}")).expecting(404));
            }
        }
        ("GET", "/v1/waf/requests/{id}") => {
            all.push(named(&site.pay.attack_id).expecting(200));
            all.extend(others.map(|owner| named(&owner.attack_id).expecting(404)));
        }
        ("GET", "/v1/cache") => {
            all.push(Request::new(path).expecting(403));
            all.push(at("policy=pay.pages").expecting(200));
            all.extend(FOREIGN.map(|name| at(&format!("policy={name}")).expecting(404)));
        }
        ("GET", "/v1/problems") | ("POST", "/v1/session") => all.push(Request::new(path)),
        ("POST", "/v1/problems/{route}/accept") => {
            all.push(named("pay.cards"));
            all.extend(FOREIGN.map(|name| named(name).expecting(404)));
        }
        _ if kind == "uploads" => all = uploads(site, method, path),
        _ if kind == "files" => all = files(site, method, path),
        _ if TEAM_KINDS.contains(&kind) => all = objects(site, method, path, kind),
        _ => {}
    }
    all
}

/// Replaces the only placeholder of a path.
fn fill(path: &str, value: &str) -> String {
    let (start, rest) = path.split_once('{').unwrap();
    let (_, end) = rest.split_once('}').unwrap();
    format!("{start}{value}{end}")
}

/// Returns a request without a query, and one for each parameter and name.
fn filters(path: &str, parameters: &[&str]) -> Vec<Request> {
    let mut all = vec![Request::new(path).expecting(200)];
    for parameter in parameters {
        for name in FOREIGN.into_iter().chain(["pay.cards", "shared"]) {
            all.push(Request::new(&format!("{path}?{parameter}={name}")));
        }
    }
    all
}

/// Returns the requests for the operations that all kinds have.
fn objects(site: &Site, method: &str, path: &str, kind: &str) -> Vec<Request> {
    let list = format!("/v1/{kind}");
    let named = |name: &str| Request::new(&format!("{list}/{name}"));
    let put =
        |name: &str, spec: &Value| Request::with_body(&format!("{list}/{name}"), spec.clone());

    let mut all = Vec::new();
    match (method, &path[list.len()..]) {
        ("GET", "") => {
            for query in [
                "limit=1",
                "after=a",
                "q=cards",
                "q=shared",
                "q=team=hush",
                "q=policy=shared",
                "sort=-name",
                "traffic=1h",
                "traffic=1h&sort=-requests",
                "last_use=true",
            ] {
                all.push(Request::new(&format!("{list}?{query}")));
            }
        }
        ("GET", "/{name}") => {
            all.push(named("pay.cards"));
            all.extend(FOREIGN.map(|name| named(name).expecting(404)));
        }
        ("DELETE", "/{name}") => {
            all.extend(["pay.spare?dry_run=true", "pay.cards?dry_run=true", "shared"].map(named));
            for name in FOREIGN {
                all.push(named(name).expecting(404));
                all.push(named(name).stale().expecting(404));
                all.push(named(&format!("{name}?dry_run=true")).expecting(404));
            }
        }
        ("PUT", "/{name}") => {
            let spec = &site.pay.objects[kind]["pay.spare"];
            all.push(put("pay.spare", spec));
            all.push(put("pay.spare", spec).stale().expecting(412));
            for name in FOREIGN {
                all.push(put(name, spec).expecting(422));
                all.push(put(name, spec).stale().expecting(422));
                all.push(put(name, &json!({"typo": 1})));
            }
        }
        _ => {}
    }
    all
}

/// Takes the earlier steps of a new upload, and returns the requests for this step.
fn uploads(site: &Site, method: &str, path: &str) -> Vec<Request> {
    let step = path.strip_prefix("/v1/uploads/{digest}").unwrap();
    let version = Version::new(&format!("{method}{step}"));
    let earlier_steps = match (method, step) {
        ("DELETE", "") | (_, "/chunks") => 1,
        (_, "/finish") => 2,
        _ => 0,
    };
    for (method, step) in UPLOAD_STEPS.into_iter().take(earlier_steps) {
        let request = version.request(method, step, "pay.cards");
        let (status, text) = site.send(&site.pay.token, method, &request);
        assert_eq!(status, 204, "{}: {text}", request.target);
    }

    let mut all = vec![version.request(method, step, "pay.cards")];
    all.extend(FOREIGN.map(|name| Version::new("hush").request(method, step, name)));
    all
}

/// Returns the requests that list the files of an object, or get their chunks.
fn files(site: &Site, method: &str, path: &str) -> Vec<Request> {
    let request = |name: &str, chunks_of: &str| {
        if method == "GET" {
            return Request::new(&fill(path, name));
        }
        let listed = site.read(&fill(path, chunks_of));
        let file = listed["files"]
            .as_object()
            .unwrap()
            .values()
            .next()
            .unwrap();
        Request::with_body(&fill(path, name), json!({"digests": file["chunks"]}))
    };

    let mut all = vec![request("pay.cards", "pay.cards").expecting(200)];
    all.extend(FOREIGN.map(|name| request(name, "hush.cards").expecting(404)));
    all
}

/// Returns documents whose routes overlap the routes of other owners, or name their objects.
fn probing_documents() -> Vec<String> {
    let mut routes = Vec::new();
    for prefix in ["/", "/pay", "/pay/inner", "/pay/nested"] {
        routes.push(fixed_route(prefix, 200));
    }
    let mut more_specific = fixed_route("/pay/inner", 200);
    more_specific["match"][0]["methods"] = json!(["GET"]);
    routes.push(more_specific);
    for name in FOREIGN.into_iter().chain(["pay.husk.cards"]) {
        routes.push(route("/pay", json!({"upstream": name, "policies": [name]})));
        // A document that can't be parsed is checked in another way.
        routes.push(route("/pay", json!({"upstream": name, "typo": 1})));
    }
    routes
        .into_iter()
        .map(|route| document(json!({"routes": {"pay.probe": route}})))
        .collect()
}

fn documents(site: &Site) -> Vec<Request> {
    let post = |body: Value| Request::with_body("/v1/apply", body);
    let mut all = Vec::new();
    for text in probing_documents() {
        all.push(post(json!({"document": text, "dry_run": true})));
        all.push(post(json!({"document": text})));
    }

    let unchanged = document(json!({"groups": site.hush.objects["groups"]}));
    let added = document(json!({"groups": {"pay.new": {}}}));
    for dry_run in [true, false] {
        all.push(post(json!({"document": unchanged, "dry_run": dry_run})).expecting(422));
        let stale = post(json!({"document": added, "dry_run": dry_run})).stale();
        all.push(stale.expecting(412));
    }

    let keep = ["consumer", "group"];
    let prune = json!({"document": added, "prune": true, "keep": keep, "dry_run": true});
    all.push(post(prune).expecting(200));

    // Return the requests for `/pay/inner` to the platform.
    let harmless = document(json!({"routes": {"pay.probe": fixed_route("/pay/probe", 200)}}));
    all.push(post(json!({"document": harmless})).expecting(200));
    all
}

fn imports(site: &Site) -> Vec<Request> {
    let import = |mut row: Value, keys_only: bool| {
        row["line"] = json!(1);
        Request::with_body("/v1/import", json!({"rows": [row], "keys_only": keys_only}))
    };

    let mut all = vec![import(json!({"consumer": "pay.Imported"}), false).expecting(200)];
    for key in [site.hush.key.as_str(), "9f0c2b7e0f5d4a578a6e"] {
        all.push(import(json!({"consumer": "pay.cards", "key": key}), true).expecting(403));
    }
    for name in FOREIGN {
        all.push(import(json!({"consumer": name}), false).expecting(422));
        all.push(import(json!({"consumer": name}), true).expecting(422));
        all.push(import(json!({"consumer": "pay.b", "groups": [name]}), false).expecting(422));
    }

    let row = |line: usize| json!({"line": line, "consumer": format!("pay.c{line}")});
    let rows: Vec<Value> = (0..=5_000).map(row).collect();
    all.push(Request::with_body("/v1/import", json!({"rows": rows})).expecting(422));
    all
}

fn explanations(site: &Site) -> Vec<Request> {
    let explain = |path: &str, mut body: Value| {
        body["method"] = json!("GET");
        body["url"] = json!(format!("http://{HOST}{path}"));
        Request::with_body("/v1/explain", body)
    };

    let mut all = Vec::new();
    for path in ["/pay/none", "/pay/inner", "/pay/../a", "/pay/%2e%2e/a"] {
        all.push(explain(path, json!({})));
    }
    for path in ["/", "/hush/cards", "/pay/nested"] {
        all.push(explain(path, json!({})).expecting(403));
    }
    for owner in [&site.pay, &site.hush, &site.platform] {
        let body = json!({"headers": [["x-api-key", owner.key]]});
        all.push(explain("/pay/cards", body).expecting(200));
    }
    for text in probing_documents() {
        all.push(explain("/pay/cards", json!({"document": text})));
    }
    let takeover = document(json!({"teams": {"pay": {"owns": ["api.example/a"]}}}));
    all.push(explain("/a", json!({"document": takeover})));
    all
}

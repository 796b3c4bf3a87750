//! Bad input and attacks end with the documented exit code, and change nothing.

use phalanx_tests::{
    Cluster,
    gwctl::{Gwctl, formed},
    until_true,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{HOST, apply, document, fixed_route, get, log_in, route};

/// A node on which `web` owns the host, and `pay` owns `/pay`.
struct Company {
    cluster: Cluster,
    platform: Gwctl,
    pay: Gwctl,
    web: Gwctl,
    _dir: TempDir,
}

impl Company {
    fn form() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, platform) = formed(dir.path());
        apply(
            &platform,
            json!({
                "teams": {
                    "pay": pay_team("10.2.0.0/16"),
                    "web": {"owns": [HOST], "targets": ["10.3.0.0/16"]},
                },
                "groups": {"staff": {}},
                "consumers": {"shop.acme": {}},
            }),
        );
        let pay = log_in(&cluster, &platform, "pay");
        let web = log_in(&cluster, &platform, "web");
        apply(
            &pay,
            json!({"upstreams": {"pay.cards": upstream("10.2.0.7:80")}}),
        );
        apply(
            &web,
            json!({"upstreams": {"web.site": upstream("10.3.0.7:80")}}),
        );
        Self {
            cluster,
            platform,
            pay,
            web,
            _dir: dir,
        }
    }

    fn revision(&self) -> u64 {
        let (revision, _routes) = self.cluster.admin(0).routes();
        revision
    }
}

fn pay_team(network: &str) -> Value {
    json!({
        "owns": ["api.example/pay"],
        "targets": [network],
        "namespaces": ["prod/pay"],
        "uses": {"groups": ["staff"]},
    })
}

fn upstream(address: &str) -> Value {
    json!({"targets": [{"address": address}]})
}

/// Asserts that `plan` and `apply` refuse a document, and name the location and the rule.
fn assert_invalid(gwctl: &Gwctl, sections: Value, location: &str, rule: &str) {
    let text = document(sections);
    for command in ["plan -f -", "apply -f -"] {
        let ran = gwctl.feed(command, &text);
        let is_explained = ran.err.contains(location) && ran.err.contains(rule);
        assert!(
            ran.code == 1 && is_explained,
            "{command} with {text}: {ran:?}"
        );
    }
}

#[test]
fn the_objects_of_a_team_stay_within_its_bounds() {
    let company = Company::form();
    let Company {
        platform, pay, web, ..
    } = &company;
    assert_eq!(web.feed("secret set web.token", "value").code, 0);
    let revision = company.revision();

    let unchanged = json!({"upstreams": {"web.site": upstream("10.3.0.7:80")}});
    assert_invalid(pay, unchanged.clone(), "web.site", "begin with `pay.`");
    assert_invalid(platform, unchanged, "web.site", "--team web");

    let steps = json!({"a": {"upstream": "web.site", "path": "/"}});
    let headers = json!({"set": {"x-a": {"secret": "web.token"}}});
    for (fields, field) in [
        (json!({"upstream": "web.site"}), "upstream"),
        (
            json!({"upstream": "pay.cards", "mirror": [{"upstream": "web.site"}]}),
            "mirror[0]",
        ),
        (
            json!({"compose": {"steps": steps, "respond": {"body": "'a'"}}}),
            "compose.steps.a",
        ),
        (
            json!({"upstream": "pay.cards", "request": {"headers": headers}}),
            "request.headers",
        ),
    ] {
        let sections = json!({"routes": {"pay.a": route("/pay", fields)}});
        assert_invalid(
            pay,
            sections,
            &format!("routes.pay.a.{field}"),
            "of team pay",
        );
    }

    let signed = json!({"when": "hex.encode(hmac.sha256(secret('web.token'), 'a')) == 'a'"});
    let authorize = json!({"type": "authorize", "allow": [signed]});
    let keys = json!({"type": "api-key", "allow": {"consumers": ["acme"]}});
    let id = json!({"type": "request-id", "header": "x-tenant"});
    let jwt = json!({"type": "jwt", "issuer": "https://idp.corp", "audience": ["a"]});
    let registered = json!({"targets": [{"registered": ["10.0.0.0/8"]}]});
    for (kind, spec, field, rule) in [
        ("policies", authorize, "allow[0]", "no secret of team pay"),
        ("policies", keys, "allow", "no consumer of team pay"),
        ("policies", id, "header", "a team can only use"),
        ("policies", jwt, "type", "a team can't have"),
        (
            "upstreams",
            upstream("10.3.0.7:80"),
            "targets[0].address",
            "outside the `targets`",
        ),
        (
            "upstreams",
            registered,
            "targets[0].registered",
            "outside the `targets`",
        ),
        (
            "routes",
            fixed_route("/payroll", 200),
            "match[0]",
            "no request of team pay",
        ),
        (
            "consumers",
            json!({"groups": ["staff"]}),
            "groups",
            "no group of team pay",
        ),
        (
            "consumers",
            json!({"aliases": ["ana"]}),
            "aliases",
            "can't have aliases",
        ),
    ] {
        let location = format!("{kind}.pay.a.{field}");
        assert_invalid(pay, json!({kind: {"pay.a": spec}}), &location, rule);
    }

    // The other errors of a foreign object would tell which names exist.
    let unreadable = json!({"upstream": "web.sit", "typo": 1});
    let text = document(json!({"routes": {"web.a": unreadable}}));
    for (method, target, body) in [
        ("POST", "/v1/apply?team=pay", json!({"document": text})),
        ("PUT", "/v1/routes/web.a?team=pay", unreadable),
    ] {
        let refused = company.cluster.admin(0).ask(method, target, &body);
        let problem = refused.unwrap().json().to_string();
        assert!(
            problem.contains("begin with `pay.`") && !problem.contains("web.site"),
            "{problem}"
        );
    }

    let wider = json!({"teams": {"pay": pay_team("10.0.0.0/8")}});
    assert_invalid(pay, wider, "teams.pay", "only the platform");
    assert_eq!(company.revision(), revision);
}

#[test]
fn a_new_team_sees_no_earlier_requests_with_its_prefix() {
    let company = Company::form();
    let platform = &company.platform;
    let shielded = json!({"policies": ["old.shield"], "respond": {"status": 200}});
    apply(
        platform,
        json!({
            "policies": {"old.shield": {"type": "waf", "shadow": false}},
            "routes": {"old.a": route("/old", shielded)},
        }),
    );
    let refused = get(&company.cluster, "/old?field=1%27%20or%201=1--", None).json();
    let explain = format!("waf explain {}", refused["request_id"].as_str().unwrap());
    until_true("the request is recorded", || {
        platform.must("requests -o json").contains("old.a")
    });

    platform.must("route delete old.a");
    platform.must("policy delete old.shield");
    apply(
        platform,
        json!({"teams": {"old": {"owns": ["old.example"]}}}),
    );
    assert_eq!(platform.json("requests --team old")["items"], json!([]));
    platform.must(&explain);
    assert_eq!(platform.run(&format!("{explain} --team old")).code, 3);
    assert!(platform.must("waf tune").contains("field"));
    assert!(!platform.must("waf tune --team old").contains("field"));
}

#[test]
fn a_team_is_sent_to_the_findings_of_its_own_firewalls_only() {
    let company = Company::form();
    let Company { platform, pay, .. } = &company;
    let waf = json!({"type": "waf", "shadow": false});
    let shielded = |prefix: &str, policy: &str| {
        route(
            prefix,
            json!({"policies": [policy], "respond": {"status": 200}}),
        )
    };
    let mut team = pay_team("10.2.0.0/16");
    team["uses"]["policies"] = json!(["shield"]);
    apply(
        platform,
        json!({"teams": {"pay": team}, "policies": {"shield": waf}}),
    );
    apply(
        pay,
        json!({
            "policies": {"pay.shield": waf},
            "routes": {
                "pay.own": shielded("/pay/own", "pay.shield"),
                "pay.shared": shielded("/pay/shared", "shield"),
            },
        }),
    );

    for (path, is_own) in [("/pay/own", true), ("/pay/shared", false)] {
        let attack = format!("{path}?field=1%27%20or%201=1--");
        let refused = get(&company.cluster, &attack, None).json();
        let id = refused["request_id"].as_str().unwrap();
        let find = format!("request {id}");
        let explain = format!("waf explain {id}");
        until_true("pay finds its request", || pay.run(&find).code == 0);

        let shown = pay.must(&find);
        assert_eq!(shown.contains(&explain), is_own, "{shown}");
        assert!(shown.contains("If the policy is the platform's"), "{shown}");
        assert_eq!(pay.run(&explain).code == 0, is_own);
        assert!(platform.must(&find).contains(&explain));

        let for_team = pay.json(&find).to_string();
        let hides_cause = for_team.contains("for its rules, ask the platform");
        assert_eq!(hides_cause, !is_own, "{for_team}");
    }
}

#[test]
fn closed_commands_are_denied_and_foreign_objects_do_not_exist() {
    let company = Company::form();
    let Company {
        cluster, pay, web, ..
    } = &company;
    let protected = json!({"policies": ["web.keys"], "upstream": "web.site"});
    let change = apply(
        web,
        json!({
            "consumers": {"web.acme": {}},
            "policies": {"web.keys": {"type": "api-key"}},
            "routes": {"web.all": route("/", protected)},
        }),
    );
    let key = web.json("key create --consumer web.acme");
    let key_id = key["id"].as_str().unwrap();
    let refused = get(cluster, "/", None).json();
    let find_request = format!("request {}", refused["request_id"].as_str().unwrap());
    until_true("web finds its request", || web.run(&find_request).code == 0);
    let revision = company.revision();

    for command in [
        "audit",
        "block add 192.0.2.1 --for 1h",
        "cache stats",
        "certificate list",
        "limits reset --policy pay.limit --all",
        "usage reset --policy pay.limit --all",
        "team delete pay",
        "route list --team web",
        "route try GET http://api.example/pay",
        "route explain GET http://api.example/shop",
    ] {
        pay.fails(command, 7, "team");
    }
    for command in [
        "route get web.all",
        "route delete web.all",
        "consumer get shop.acme",
        "team get web",
        "key create --consumer web.acme",
        &format!("key rotate {key_id}"),
        &format!("key delete {key_id}"),
        &format!("history {change}"),
        &format!("revert {change} --yes"),
        &find_request,
    ] {
        let ran = pay.run(command);
        assert_eq!(ran.code, 3, "{command}: {ran:?}");
    }
    assert_eq!(company.revision(), revision);

    // A command can call several operations, and all of them must be open.
    for command in [
        "cluster status",
        "team get web",
        "route list",
        "route get web.all",
        "upstream list",
        "policy list",
        "consumer list",
        "key list",
        "secret list",
        "history",
        "requests",
        "targets",
        "usage",
        "limits",
        "traffic",
        "top --once",
        "waf tune",
        "rollout status",
        "block list",
        "maintenance list",
        "route explain GET http://api.example/shop",
    ] {
        web.must(command);
    }

    teams_share_no_idempotency_keys(cluster);
    an_admin_who_acts_as_a_team_has_its_limits(cluster);
}

/// The tokens of teams are never admins, so they can't show that the team decides, not the role.
fn an_admin_who_acts_as_a_team_has_its_limits(cluster: &Cluster) {
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/consumers/pay.acme?wait=all", &json!({}));
    let import = json!({"consumer": "pay.acme", "import": "a-key-of-another-gateway"});
    let explain = json!({"method": "GET", "url": "http://api.example/shop"});
    for (request, body, status, reason) in [
        ("POST /v1/keys?", import, 403, "can't import keys"),
        (
            "POST /v1/keys?",
            json!({"consumer": "web.acme"}),
            404,
            "web.acme",
        ),
        ("GET /v1/routes/web.all?", Value::Null, 404, "web.all"),
        ("DELETE /v1/routes/web.all?", Value::Null, 404, "web.all"),
        (
            "POST /v1/problems/web.all/accept?",
            Value::Null,
            404,
            "no route web.all",
        ),
        ("POST /v1/explain?", explain, 403, "does not belong"),
        (
            "GET /v1/traffic?by=address&",
            Value::Null,
            403,
            "closed to teams",
        ),
        ("GET /v1/cache?", Value::Null, 403, "must name its policy"),
        (
            "POST /v1/cache/purge?",
            json!({"tags": ["a"]}),
            403,
            "only purge with --route",
        ),
        (
            "PUT /v1/groups/pay.b?guard=1m&",
            json!({}),
            403,
            "can't use --guard",
        ),
        (
            "PUT /v1/groups/pay.b?confirm_within=10m&",
            json!({}),
            403,
            "can't use --guard",
        ),
    ] {
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let answer = admin.ask(method, &format!("{target}team=pay"), &body);
        let answer = answer.expect("the node responds");
        let detail = answer.json()["detail"].to_string();
        assert!(
            answer.status == status && detail.contains(reason),
            "{request}: {} {detail}",
            answer.status
        );
    }

    for (query, has_closed_type) in [("", true), ("?team=pay", false)] {
        let types = admin.must("GET", &format!("/v1/policy-types{query}"), &Value::Null);
        assert_eq!(
            types.to_string().contains("jwt"),
            has_closed_type,
            "{types}"
        );
    }
}

/// All callers on the socket have the same label.
fn teams_share_no_idempotency_keys(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let key = [("idempotency-key", "same")];
    for (name, query) in [("pay.a", "?team=pay"), ("web.a", "?team=web"), ("a", "")] {
        let target = format!("/v1/groups/{name}{query}");
        let answer = admin.ask_with("PUT", &target, &key, &json!({}));
        assert_eq!(answer.expect("the node responds").status, 200, "{target}");
        admin.must("GET", &target, &Value::Null);
    }
}

#[test]
fn the_owner_of_a_host_never_gets_the_prefix_of_another_team() {
    let company = Company::form();
    for (path, is_raw) in [
        (json!({"prefix": "/"}), false),
        (json!({"prefix": "/"}), true),
        (json!({"template": "/{x}/cards"}), false),
        (json!({"regex": "/pa.*"}), false),
    ] {
        let mut greedy = fixed_route("/", 200);
        greedy["match"][0]["path"] = path;
        greedy["raw_path"] = json!(is_raw);
        apply(&company.web, json!({"routes": {"web.all": greedy}}));

        assert_eq!(get(&company.cluster, "/payroll/cards", None).status, 200);
        for path in [
            "/pay/cards",
            "/%70ay/cards",
            "//pay/cards",
            "/a/../pay/cards",
            "/pay%2Fcards",
        ] {
            let status = get(&company.cluster, path, None).status;
            assert!(
                matches!(status, 400 | 404),
                "{path} gets {status} with {greedy}"
            );
        }
    }
}

#[test]
fn a_change_of_a_team_can_not_break_a_rule() {
    let company = Company::form();
    let Company { platform, pay, .. } = &company;
    let widened = apply(platform, json!({"teams": {"pay": pay_team("10.0.0.0/8")}}));
    let revision = apply(
        pay,
        json!({
            "upstreams": {"pay.far": upstream("10.9.0.1:80")},
            "routes": {"pay.cards": fixed_route("/pay/cards", 200)},
        }),
    );

    for (name, team, location, rule) in [
        (
            "shop",
            json!({}),
            "teams.shop",
            "in use by consumer shop.acme",
        ),
        ("k8s", json!({}), "teams.k8s", "belong to controllers"),
        ("a.b", json!({}), "teams.a.b", "no dot"),
        (
            "a",
            json!({"owns": [HOST]}),
            "teams.a.owns[0]",
            "has one team",
        ),
        (
            "a",
            json!({"namespaces": ["prod/pay"]}),
            "teams.a.namespaces[0]",
            "has one team",
        ),
        (
            "a",
            json!({"owns": ["api.example/pay/cards"]}),
            "routes.pay.cards",
            "no request",
        ),
        (
            "pay",
            pay_team("10.2.0.0/16"),
            "upstreams.pay.far",
            "outside the `targets`",
        ),
    ] {
        assert_invalid(platform, json!({"teams": {name: team}}), location, rule);
    }
    platform.fails("team delete pay", 1, "still owns");
    platform.fails(
        &format!("revert {widened} --yes"),
        1,
        "outside the `targets`",
    );
    assert_eq!(company.revision(), revision);
}

/// Asserts that only the platform gets this field of a response.
fn assert_hidden_from_teams(company: &Company, path: &str, field: &str) {
    for (query, is_hidden) in [("", false), ("?team=pay", true)] {
        let target = format!("{path}{query}");
        let response = company.cluster.admin(0).must("GET", &target, &Value::Null);
        assert_eq!(response[field].is_null(), is_hidden, "{target}: {response}");
    }
}

#[test]
fn a_team_opens_no_change_and_waits_for_that_of_the_platform() {
    let company = Company::form();
    let Company { platform, pay, .. } = &company;
    let change = document(json!({"routes": {"pay.cards": fixed_route("/pay", 200)}}));
    let revision = company.revision();
    for flag in ["--guard 1m", "--confirm-within 10m"] {
        let ran = pay.feed(&format!("apply -f - {flag}"), &change);
        assert!(ran.code == 7 && ran.err.contains("blocks"), "{ran:?}");
    }
    assert_eq!(company.revision(), revision);

    let risky = document(json!({"routes": {"status": fixed_route("/status", 200)}}));
    let opened = platform.feed("apply -f - --confirm-within 10m", &risky);
    assert_eq!(opened.code, 0, "{opened:?}");
    let blocked = pay.feed("apply -f -", &change);
    assert!(
        blocked.code == 4 && blocked.err.contains("a change of the platform"),
        "{blocked:?}"
    );
    pay.fails("confirm", 7, "closed to teams");
    assert_hidden_from_teams(&company, "/v1/cluster", "unconfirmed");
    assert_hidden_from_teams(&company, "/v1/history", "unconfirmed");
    platform.must("confirm");

    // With a guard, the first change would block the second.
    platform.must("cluster guard 10m");
    assert_hidden_from_teams(&company, "/v1/rollouts", "default_guard");
    let detached = pay.feed("apply -f - --detach", &change);
    assert_eq!(detached.code, 0, "{detached:?}");
    apply(
        &company.web,
        json!({"routes": {"web.all": fixed_route("/", 200)}}),
    );
}

//! The operations that delete, undo or reset change only what the request names.

use std::{sync::Barrier, thread};

use phalanx_tests::{Admin, Cluster, http, until_true};
use serde_json::{Value, json};

/// A part of the problem document for a failed precondition.
const PRECONDITION_FAILED: &str = "\"status\":412";

fn revision(admin: &Admin) -> u64 {
    admin.routes().0
}

/// Creates an object without fields, such as `groups/a`. Returns the revision.
fn create(admin: &Admin, path: &str) -> u64 {
    let created = admin.must("PUT", &format!("/v1/{path}?wait=all"), &json!({}));
    created["revision"].as_u64().expect("a revision")
}

/// Issues a key, and returns its path.
fn issue_key(admin: &Admin, request: &Value) -> String {
    let issued = admin.must("POST", "/v1/keys?wait=all", request);
    format!("keys/{}", issued["id"].as_str().expect("an id"))
}

fn exists(admin: &Admin, path: &str) -> bool {
    let target = format!("/v1/{path}?consistency=linearizable");
    let answer = admin.ask("GET", &target, &Value::Null);
    answer.expect("the node answers").status == 200
}

/// Sends a request such as `POST revert`. Returns the status and the body of the response.
fn send(admin: &Admin, request: &str, headers: &[(&str, &str)], body: &Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let answer = admin
        .ask_with(method, &format!("/v1/{path}"), headers, body)
        .expect("the node answers");
    (answer.status, answer.json())
}

/// Asserts that a request is refused for this reason, and changes nothing.
#[track_caller]
fn assert_refused(admin: &Admin, request: &str, headers: &[(&str, &str)], body: &Value, why: &str) {
    let before = revision(admin);
    let (status, problem) = send(admin, request, headers, body);
    assert!(
        status >= 400 && problem.to_string().contains(why),
        "{request} {body}: {status} {problem}"
    );
    assert_eq!(revision(admin), before, "{request} {body}");
}

/// Sends a request as a dry run, and then for real. Asserts that both report these steps, and that
/// only the second one makes a change.
#[track_caller]
fn assert_steps(admin: &Admin, request: &str, base: u64, mut body: Value, expected: &[&str]) {
    let before = revision(admin);
    let etag = format!("\"{base}\"");
    for is_dry_run in [true, false] {
        body["dry_run"] = json!(is_dry_run);
        let (status, result) = send(admin, request, &[("if-match", &etag)], &body);
        assert_eq!(status, 200, "{request} {body}: {result}");

        let steps = result["steps"].as_array().expect("steps");
        let steps: Vec<String> = steps
            .iter()
            .map(|step| format!("{} {}", step["verb"], step["name"]).replace('"', ""))
            .collect();
        assert_eq!(steps, expected, "{request} {body}");
        assert_eq!(result["counts"]["delete"], expected.len(), "{result}");

        let after = before + u64::from(!is_dry_run);
        assert_eq!(result["revision"], after, "{request} {body}");
        assert_eq!(revision(admin), after, "{request} {body}");
    }
}

fn apply(admin: &Admin, document: &Value) -> u64 {
    let body = json!({"document": document.to_string()});
    let applied = admin.must("POST", "/v1/apply?wait=all&unprotect=keys", &body);
    applied["revision"].as_u64().expect("a revision")
}

/// Sends requests at the same time, each of which leaves one group. Returns true if all succeed.
fn race(admin: &Admin, request: &str, bodies: &[Value]) -> bool {
    let start = &Barrier::new(bodies.len());
    let statuses: Vec<u16> = thread::scope(|scope| {
        let mut clients = Vec::new();
        for body in bodies {
            clients.push(scope.spawn(move || {
                start.wait();
                send(admin, request, &[], body).0
            }));
        }
        clients
            .into_iter()
            .map(|client| client.join().expect("a client does not panic"))
            .collect()
    });

    let groups = admin.must("GET", "/v1/groups?consistency=linearizable", &Value::Null);
    assert_eq!(groups["total"], 1, "{request}: {statuses:?} {groups}");
    statuses.iter().all(|status| *status == 200)
}

fn concurrent_prunes_and_rollbacks_do_not_mix(admin: &Admin) {
    let prunes = ["x", "y", "z"].map(|name| {
        let document = json!({"version": 1, "groups": {name: {}}});
        json!({"document": document.to_string(), "prune": true})
    });
    let rollbacks = prunes
        .each_ref()
        .map(|body| json!({"revision": admin.must("POST", "/v1/apply", body)["revision"]}));

    // The node plans again after a conflict, but only a few times.
    for (request, bodies) in [("POST apply", &prunes), ("POST rollback", &rollbacks)] {
        let rounds = [(); 4].map(|()| race(admin, request, bodies));
        assert!(rounds.contains(&true), "{request} is never retried");
    }
    let empty = json!({"document": "{version: 1}", "prune": true});
    admin.must("POST", "/v1/apply?unprotect=all-objects", &empty);
}

fn a_document_prunes_only_on_request(admin: &Admin) {
    create(admin, "groups/old");
    let base = apply(admin, &json!({"version": 1, "groups": {"listed": {}}}));
    assert!(exists(admin, "groups/old"));
    create(admin, "consumers/kept");
    admin.must("PUT", "/v1/secrets/kept", &json!({"value": "hush"}));

    let document = "{version: 1, groups: {listed: {}}}";
    let mistyped = "{version: 1, gruops: {listed: {}}}";
    for (body, why) in [
        (
            json!({"document": document, "keep": ["consumer"]}),
            "without prune",
        ),
        (json!({"document": mistyped, "prune": true}), "gruops"),
    ] {
        assert_refused(admin, "POST apply", &[], &body, why);
    }

    // The new consumer only conflicts with the base if it would be pruned.
    let etag = format!("\"{base}\"");
    let mut body = json!({"document": document, "prune": true});
    assert_refused(
        admin,
        "POST apply",
        &[("if-match", &etag)],
        &body,
        PRECONDITION_FAILED,
    );
    body["keep"] = json!(["consumer"]);
    assert_steps(admin, "POST apply", base, body, &["delete old"]);
    assert!(exists(admin, "consumers/kept") && !exists(admin, "groups/old"));
    assert!(exists(admin, "secrets/kept"));
}

fn a_deletion_checks_its_options_and_preconditions(admin: &Admin) {
    let changed = create(admin, "groups/a");
    admin.must("PUT", "/v1/secrets/a", &json!({"value": "hush"}));
    for (request, why) in [
        ("DELETE groups/b", "there is no group b"),
        ("DELETE groups/b?dry_run=true", "there is no group b"),
        ("DELETE groups/a?with_keys=true", "only consumers"),
        ("DELETE groups/a?keep_successors=true", "only keys"),
        ("DELETE rotating_keys/a", "deletes this key itself"),
        ("DELETE groups/a?confirm_within=999ms", "confirm_within"),
        ("DELETE groups/a?confirm_within=3601s", "confirm_within"),
        ("DELETE secrets/a?confirm_within=1h", "no old versions"),
        ("DELETE secrets/a?guard=1m", "no old versions"),
    ] {
        assert_refused(admin, request, &[], &Value::Null, why);
    }
    for request in ["PUT keys/a", "PUT revocations/a", "PUT rotating_keys/a"] {
        assert_refused(admin, request, &[], &json!({}), "can't be written");
    }

    let older = format!("\"{}\"", changed - 1);
    let newer = format!("\"{}\"", changed + 1);
    let too_long = "k".repeat(129);
    for (header, why) in [
        (("if-match", older.as_str()), PRECONDITION_FAILED),
        (("if-match", newer.as_str()), PRECONDITION_FAILED),
        (("if-match", "*"), "one revision"),
        (("if-none-match", older.as_str()), "must be *"),
        (("idempotency-key", too_long.as_str()), "1 to 128"),
        (("idempotency-key", ""), "1 to 128"),
    ] {
        assert_refused(admin, "DELETE groups/a", &[header], &Value::Null, why);
    }

    let etag = format!("\"{changed}\"");
    let headers = [
        ("if-match", etag.as_str()),
        ("idempotency-key", &too_long[1..]),
    ];
    let (status, result) = send(
        admin,
        "DELETE groups/a?dry_run=false",
        &headers,
        &Value::Null,
    );
    assert_eq!(status, 200, "{result}");
    assert!(!exists(admin, "groups/a") && exists(admin, "secrets/a"));
}

fn valid_keys_are_only_deleted_on_request(admin: &Admin) {
    let first = create(admin, "consumers/first");
    create(admin, "consumers/second");
    let idle = create(admin, "consumers/idle");
    let first_key = issue_key(admin, &json!({"consumer": "first", "ttl": "1h"}));
    let second_key = issue_key(admin, &json!({"consumer": "second"}));

    let why = "has added consumer first, which has a key";
    for is_dry_run in [true, false] {
        let body = json!({"revision": first, "dry_run": is_dry_run});
        assert_refused(admin, "POST revert", &[], &body, why);
    }
    admin.must("POST", "/v1/revert", &json!({"revision": idle}));

    let request = "DELETE consumers/first?with_keys=false";
    assert_refused(admin, request, &[], &Value::Null, "gwctl key revoke");
    admin.must("DELETE", "/v1/consumers/first?with_keys=true", &Value::Null);
    assert!(!exists(admin, &first_key) && exists(admin, &second_key));
}

fn an_undo_does_what_its_plan_has_shown(admin: &Admin) {
    let both = apply(admin, &json!({"version": 1, "groups": {"p": {}, "q": {}}}));
    admin.must("DELETE", "/v1/groups/p", &Value::Null);
    let with_keep = json!({"revision": both, "keep": ["group"]});
    assert_refused(admin, "POST revert", &[], &with_keep, "as a whole");

    let etag = format!("\"{both}\"");
    let body = json!({"revision": both});
    assert_refused(
        admin,
        "POST revert",
        &[("if-match", &etag)],
        &body,
        PRECONDITION_FAILED,
    );
    assert_steps(admin, "POST revert", revision(admin), body, &["delete q"]);

    // The new consumer only conflicts with the base if the rollback would delete it.
    let start = revision(admin);
    let base = create(admin, "groups/late");
    create(admin, "consumers/late");
    let etag = format!("\"{base}\"");
    let mut body = json!({"revision": start});
    assert_refused(
        admin,
        "POST rollback",
        &[("if-match", &etag)],
        &body,
        PRECONDITION_FAILED,
    );
    let late_key = issue_key(admin, &json!({"consumer": "late"}));
    body["keep"] = json!(["consumer"]);
    assert_steps(admin, "POST rollback", base, body, &["delete late"]);
    assert!(exists(admin, "consumers/late") && !exists(admin, "groups/late"));
    assert!(exists(admin, &late_key));

    let history = admin.must("GET", "/v1/history", &Value::Null);
    let message = format!("roll back to revision {start}");
    assert_eq!(history["items"][0]["message"], message);
}

fn only_its_own_revert_or_confirmation_ends_an_open_change(admin: &Admin) {
    let earlier = create(admin, "groups/earlier");
    let opened = admin.must("PUT", "/v1/groups/open?confirm_within=1h", &json!({}));
    for (request, why) in [
        ("POST revert", "unconfirmed"),
        ("POST rollback", "unconfirmed"),
        ("POST confirm", "does not wait"),
    ] {
        assert_refused(admin, request, &[], &json!({"revision": earlier}), why);
    }

    admin.must(
        "POST",
        "/v1/revert",
        &json!({"revision": opened["revision"]}),
    );
    assert_refused(admin, "POST confirm", &[], &json!({}), "no change waits");
}

fn a_team_neither_sees_nor_opens_changes_and_undoes_within_its_bounds(admin: &Admin) {
    let put = |target: &str, spec: Value| admin.must("PUT", &format!("/v1/{target}"), &spec);
    let get = |target: &str| admin.must("GET", &format!("/v1/{target}"), &Value::Null);
    put("teams/pay?wait=all", json!({"owns": ["pay.example"]}));

    put("groups/waiting?confirm_within=1h", json!({}));
    assert!(get("history")["unconfirmed"].is_object());
    assert!(get("rollouts")["change"].is_object());
    assert_eq!(get("history?team=pay")["unconfirmed"], Value::Null);
    assert_eq!(get("rollouts?team=pay")["change"], Value::Null);
    admin.must("POST", "/v1/confirm", &json!({}));

    put(
        "cluster/guard",
        json!({"duration": "1h", "one_node_first": false}),
    );
    assert_eq!(get("rollouts?team=pay")["default_guard"], Value::Null);
    let route = json!({"hosts": ["pay.example"], "respond": {"status": 200}});
    assert_eq!(put("routes/pay.a?team=pay", route)["guarded"], Value::Null);
    admin.must("DELETE", "/v1/cluster/guard", &Value::Null);

    let empty = json!({"document": "{version: 1}", "prune": true});
    assert_steps(
        admin,
        "POST apply?team=pay&unprotect=all-objects",
        revision(admin),
        empty,
        &["delete pay.a"],
    );
    let preview = json!({"revision": revision(admin), "dry_run": true});
    admin.must("POST", "/v1/revert?team=pay", &preview);
    put("teams/pay?wait=all", json!({"owns": ["cards.example"]}));
    assert_refused(admin, "POST revert?team=pay", &[], &preview, "routes.pay.a");

    // The other errors of a document could describe the objects of the platform.
    let foreign = json!({"document": "{version: 1, colour: red, groups: {listed: {}}}"});
    let (_, problem) = send(admin, "POST apply?team=pay", &[], &foreign);
    let problem = problem.to_string();
    assert!(
        problem.contains("listed") && !problem.contains("colour"),
        "{problem}"
    );
}

fn only_a_change_that_can_be_reverted_is_guarded(admin: &Admin) {
    let key = issue_key(admin, &json!({"consumer": "second"}));
    let revoked = admin.must("DELETE", &format!("/v1/{key}?guard=1m"), &Value::Null);
    assert_eq!(revoked["guarded"], Value::Null);

    let put = || {
        admin.must(
            "PUT",
            "/v1/groups/guarded?guard=1m&confirm_within=1h",
            &json!({}),
        )
    };
    assert_eq!(put()["guarded"], true);
    // The change waits for its guard, and not for the user.
    let history = admin.must("GET", "/v1/history", &Value::Null);
    assert_eq!(history["unconfirmed"], Value::Null);
    admin.must("POST", "/v1/confirm", &json!({}));
    assert_eq!(put()["guarded"], Value::Null, "nothing has changed");
}

fn an_aborted_canary_gets_no_requests_until_its_restart(admin: &Admin) {
    let upstream = json!({"targets": [{"address": "127.0.0.1:9"}]});
    let canary = json!({"upstream": "new", "steps": [10, 100]});
    let document = json!({
        "version": 1,
        "upstreams": {"old": upstream, "new": upstream},
        "routes": {
            "shop": {"hosts": ["shop.example"], "upstream": "old", "canary": canary},
            "plain": {"hosts": ["plain.example"], "upstream": "old"},
        },
    });
    apply(admin, &document);
    assert_refused(
        admin,
        "POST rollouts/plain/abort",
        &[],
        &Value::Null,
        "has no canary",
    );
    assert_refused(
        admin,
        "POST rollouts/none/abort",
        &[],
        &Value::Null,
        "no route none",
    );

    for (action, refusal, state, percent) in [
        ("promote", None, "running", 100),
        ("abort", None, "failed", 0),
        ("promote", Some("has failed"), "failed", 0),
        ("restart", None, "running", 10),
        ("promote", None, "running", 100),
        ("promote", None, "passed", 100),
        ("promote", Some("has already passed"), "passed", 100),
        ("abort", None, "failed", 0),
    ] {
        let path = format!("rollouts/shop/{action}");
        if let Some(why) = refusal {
            assert_refused(admin, &format!("POST {path}"), &[], &Value::Null, why);
        } else {
            admin.must("POST", &format!("/v1/{path}"), &Value::Null);
        }
        let rollouts = admin.must("GET", "/v1/rollouts", &Value::Null);
        assert_eq!(rollouts["canaries"][0]["state"], state, "{action}");
        assert_eq!(rollouts["canaries"][0]["percent"], percent, "{action}");
        let is_aborted = rollouts["canaries"][0]["reason"] == "person";
        assert_eq!(is_aborted, state == "failed", "{action}");
    }
}

fn a_reset_frees_only_the_selected_counts(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let limit = |kind: &str, per: &str| json!({"type": kind, "by": "consumer", "limit": {"requests": 1, "per": per}});
    let route = |name: &str| {
        json!({
            "match": [{"path": {"exact": format!("/{name}")}}],
            "policies": ["keys", name],
            "respond": {"status": 200},
        })
    };
    let document = json!({
        "version": 1,
        "consumers": {"acme": {}, "shop": {}},
        "policies": {
            "keys": {"type": "api-key"},
            "quota": limit("quota", "month"),
            "rate": limit("rate-limit", "day"),
        },
        "routes": {"quota": route("quota"), "rate": route("rate")},
    });
    apply(admin, &document);

    let mut counts = Vec::new();
    for consumer in ["acme", "shop"] {
        let issued = admin.must("POST", "/v1/keys?wait=all", &json!({"consumer": consumer}));
        for policy in ["quota", "rate"] {
            let key = issued["key"].as_str().expect("a key").to_owned();
            counts.push((format!("{policy} consumer {consumer}"), policy, key));
        }
    }
    let status = |policy: &str, key: &str| {
        http::get(
            cluster.nodes[0].proxy,
            &format!("/{policy}"),
            &[("x-api-key", key)],
        )
        .expect("the node answers")
        .status
    };
    for (_, policy, key) in &counts {
        until_true("a request is admitted", || status(policy, key) == 200);
    }

    for (body, why) in [
        (json!({}), "a reset needs"),
        (json!({"all": true}), "a reset needs"),
        (json!({"policy": "quota"}), "a reset needs"),
        (json!({"consumer": "acmee"}), "did you mean acme?"),
        (json!({"policy": "rate", "all": true}), "no quota"),
    ] {
        assert_refused(admin, "POST usage/reset", &[], &body, why);
    }

    let both_quotas = ["quota consumer acme", "quota consumer shop"];
    for (operation, body, freed) in [
        ("usage", json!({"consumer": "acme"}), &both_quotas[..1]),
        (
            "limits",
            json!({"by": "consumer shop"}),
            &["rate consumer shop"][..],
        ),
        (
            "usage",
            json!({"policy": "quota", "all": true}),
            &both_quotas[..],
        ),
        (
            "limits",
            json!({"consumer": "shop"}),
            &["rate consumer shop"][..],
        ),
        // By now, the replicated state also has the resets of other keys.
        ("usage", json!({"consumer": "shop"}), &both_quotas[1..]),
    ] {
        let result = admin.must("POST", &format!("/v1/{operation}/reset"), &body);
        assert_eq!(result["keys"], freed.len(), "{body}: {result}");
        assert_eq!(result["lagging"], Value::Null, "{body}");
        for (name, policy, key) in &counts {
            if freed.contains(&name.as_str()) {
                until_true("the count is reset", || status(policy, key) == 200);
            }
            assert_eq!(status(policy, key), 429, "{body}: {name}");
        }
    }
}

fn a_replaced_certificate_keeps_its_revocation_list(admin: &Admin) -> Result<(), rcgen::Error> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key)?.pem();
    let list = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2000, 1, 1),
        next_update: rcgen::date_time_ymd(2001, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    let crl = list.signed_by(&rcgen::Issuer::new(params, key))?.pem()?;

    let server = rcgen::generate_simple_self_signed(["a.example".to_owned()])?;
    for (client, has_list) in [
        (json!({"ca": ca, "crl": crl}), true),
        (json!({"ca": ca, "forward_certificate": true}), true),
        (json!({"ca": ca, "crl": ""}), false),
    ] {
        let spec = json!({
            "chain": server.cert.pem(),
            "key": server.signing_key.serialize_pem(),
            "client": client,
        });
        admin.must("PUT", "/v1/certificates/a?wait=all", &spec);
        let stored = admin.must("GET", "/v1/certificates/a", &Value::Null);
        assert_eq!(stored["spec"].get("crls").is_some(), has_list, "{client}");
    }
    Ok(())
}

#[test]
fn deletions_undos_and_resets_change_only_what_their_requests_name() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    concurrent_prunes_and_rollbacks_do_not_mix(admin);
    a_document_prunes_only_on_request(admin);

    // These keys expire during the next steps.
    let other_key = issue_key(admin, &json!({"consumer": "kept", "ttl": "1s"}));
    let brief = create(admin, "consumers/brief");
    let brief_key = issue_key(admin, &json!({"consumer": "brief", "ttl": "1s"}));

    a_deletion_checks_its_options_and_preconditions(admin);
    valid_keys_are_only_deleted_on_request(admin);
    an_undo_does_what_its_plan_has_shown(admin);
    only_its_own_revert_or_confirmation_ends_an_open_change(admin);
    a_team_neither_sees_nor_opens_changes_and_undoes_within_its_bounds(admin);
    only_a_change_that_can_be_reverted_is_guarded(admin);
    an_aborted_canary_gets_no_requests_until_its_restart(admin);
    a_reset_frees_only_the_selected_counts(&cluster);

    until_true("an expired key does not prevent a revert", || {
        send(admin, "POST revert", &[], &json!({"revision": brief})).0 == 200
    });
    assert!(!exists(admin, &brief_key) && exists(admin, &other_key));

    a_replaced_certificate_keeps_its_revocation_list(admin).unwrap();
}

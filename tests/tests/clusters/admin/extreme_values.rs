//! Extreme values in calls of the admin API get an answer, and cause no internal error. The tests
//! in `gateway/proxy/tests/extremes` do the same for each field of the config.

use phalanx_tests::{Admin, Cluster};
use serde_json::{Map, Value, json};

const DURATIONS: [&str; 5] = ["0ms", "1ms", "36500d", "400000d", "18446744073709551615ms"];
const NUMBERS: [&str; 5] = [
    "-1",
    "0",
    "4294967295",
    "9223372036854775807",
    "18446744073709551615",
];

/// Sends a request, and returns its status.
fn status(admin: &Admin, method: &str, target: &str, body: &Value) -> u16 {
    let call = format!("{method} {target} {:.200}", body.to_string());
    let answer = admin
        .ask(method, target, body)
        .unwrap_or_else(|error| panic!("{call}: {error}"));
    assert_ne!(
        answer.status,
        500,
        "{call}: {}",
        String::from_utf8_lossy(&answer.body)
    );
    answer.status
}

#[test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
fn extreme_numbers_and_durations_cause_no_internal_error() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/consumers/a", &json!({}));
    let described = admin.must("GET", "/openapi.json", &Value::Null);
    for (path, methods) in described["paths"].as_object().unwrap() {
        // A tap lasts as long as the caller says.
        if methods.get("get").is_none()
            || !path.starts_with("/v1/")
            || path == "/v1/tap"
            || path.contains("{name}")
        {
            continue;
        }

        let parameters = methods["get"]["parameters"].as_array().unwrap();
        let takes = |pair: &&str| {
            parameters
                .iter()
                .any(|one| one["in"] == "query" && pair.split('=').next() == one["name"].as_str())
        };
        for (duration, number) in DURATIONS.into_iter().zip(NUMBERS) {
            let path = path.replace("{revision}", number).replace("{id}", number);
            for query in [
                format!("since={duration}&traffic={duration}&timeout={duration}"),
                format!("limit={number}&from_s=0&to_s={number}&from=0&to={number}"),
                format!("revision={number}&node={number}&from_s={number}&from={number}"),
                format!("to_s={number}"),
            ] {
                // With an unknown parameter, the request would not reach the handler.
                let query: Vec<&str> = query.split('&').filter(takes).collect();
                status(
                    admin,
                    "GET",
                    &format!("{path}?{}", query.join("&")),
                    &Value::Null,
                );
            }
        }
    }

    let key = admin.must("POST", "/v1/keys", &json!({"consumer": "a"}));
    let rotation = format!("/v1/keys/{}/rotate", key["id"].as_str().unwrap());
    for duration in DURATIONS {
        for (target, body) in [
            ("/v1/keys", json!({"consumer": "a", "ttl": duration})),
            (rotation.as_str(), json!({"overlap": duration})),
            (
                "/v1/tokens",
                json!({"role": "viewer", "label": "a", "ttl": duration}),
            ),
            ("/v1/cluster/tokens", json!({"ttl": duration})),
            (
                "/v1/revocations",
                json!({"issuer": "a", "tokens": {"subject": "a"}, "ttl": duration}),
            ),
        ] {
            status(admin, "POST", target, &body);
        }
        for option in ["timeout", "confirm_within"] {
            status(
                admin,
                "PUT",
                &format!("/v1/consumers/a?wait=all&{option}={duration}"),
                &json!({}),
            );
        }
    }

    for revision in [0, u64::MAX] {
        for target in ["/v1/revert", "/v1/rollback", "/v1/confirm"] {
            status(admin, "POST", target, &json!({"revision": revision}));
        }
    }
}

#[test]
fn huge_and_deep_objects_are_refused_or_installed() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    let put =
        |target: &str, body: Value| status(admin, "PUT", &format!("/v1/{target}?wait=all"), &body);
    let headers: Map<String, Value> = (0..25_000)
        .map(|number| (format!("h{number}"), json!("v")))
        .collect();
    assert_eq!(
        put(
            "routes/a",
            json!({"respond": {"status": 200, "headers": headers}})
        ),
        422
    );

    let lists = json!({"hosts": vec!["a"; 500], "match": vec![json!({}); 15_000]});
    assert_eq!(put("routes/a", lists), 422);
    // The deepest regular expression that is allowed, a deeper one, and both in a deep expression.
    for (levels, want) in [(64, 200), (240, 422)] {
        let regex = format!("a{}", "*".repeat(levels));
        let rule = format!("SecRule ARGS \"@rx {regex}\" \"id:1,phase:1,pass\"");
        assert_eq!(put("rule_sets/a", json!({"files": {"a.conf": rule}})), want);
        let except = [json!({"rules": [2], "target": format!("ARGS:/{regex}/")})];
        assert_eq!(
            put(
                "policies/a",
                json!({"type": "waf", "rules": "a", "shadow": false, "except": except})
            ),
            want
        );

        let when = format!(
            "{}request.path.matches('{regex}'){}",
            "string(".repeat(58),
            ")".repeat(58)
        );
        let deny = [json!({"when": format!("{when} == 'a'")})];
        assert_eq!(
            put("policies/b", json!({"type": "authorize", "deny": deny})),
            want
        );

        let matches = [json!({"query": {"a": {"regex": regex}}})];
        let route = json!({"match": matches, "policies": ["a", "b"], "respond": {"status": 200}});
        assert_eq!(put("routes/a", route), want);
        let answer = phalanx_tests::http::get(cluster.nodes[0].proxy, "/a?a=a", &[]).unwrap();
        assert!(answer.status < 500, "{}", answer.status);
    }
}

//! No operation of the admin API shows a team the data of another owner, or lets it change them.

mod cases;
mod search;
mod site;
mod version;

use std::collections::BTreeSet;

use phalanx_tests::until_true;
use serde_json::Value;

use self::site::{Request, Site};

/// Stands in the names, values, paths and messages of the platform and of the other team.
const MARKER: &str = "hush";

const TEAM_KINDS: [&str; 10] = [
    "routes",
    "upstreams",
    "policies",
    "consumers",
    "groups",
    "keys",
    "secrets",
    "schemas",
    "sites",
    "address_lists",
];

/// The platform finds the marker in these responses, so a team would have a chance to.
const CONTROLS: [&str; 27] = [
    "/v1/routes",
    "/v1/routes/husk.cards",
    "/v1/keys",
    "/v1/secrets",
    "/v1/schemas",
    "/v1/sites",
    "/v1/address_lists",
    "/v1/teams",
    "/v1/config",
    "/v1/history",
    "/v1/diff?from=1",
    "/v1/rollouts",
    "/v1/switches",
    "/v1/health/targets",
    "/v1/usage",
    "/v1/usage?policy=shared",
    "/v1/limits",
    "/v1/policy-stats",
    "/v1/waf/exceptions",
    "/v1/problems",
    "/v1/requests",
    "/v1/requests?route=(none)",
    "/v1/traffic",
    "/v1/traffic?by=label:tier",
    "/v1/traffic/admitted",
    "/v1/traffic?by=consumer",
    "/v1/tap",
];

/// Returns the words with the marker, from the marker on. An error puts the kind before a name.
fn marked_words(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_alphanumeric() && !".-".contains(c))
        .filter_map(|word| Some(&word[word.find(MARKER)?..]))
        .map(|word| word.trim_end_matches('.'))
        .collect()
}

/// True if the response has a word with the marker that the request did not have.
fn has_leak(request: &Request, response: &str) -> bool {
    let sent = format!("{} {}", request.target, request.body);
    !marked_words(response).is_subset(&marked_words(&sent))
}

/// True if the operation has the parameter `team`.
fn is_open(operation: &Value) -> bool {
    let parameters = operation["parameters"].as_array().unwrap();
    parameters
        .iter()
        .any(|parameter| parameter["name"] == "team")
}

/// Calls an open operation with all its cases, and returns the problems.
fn check_open(site: &Site, method: &str, path: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let mut refusals = Vec::new();
    let requests = cases::requests(site, method, path);
    for request in &requests {
        let (status, text) = site.send(&site.pay.token, method, request);
        let exchange = format!(
            "{method} {} {}: {status} {text}",
            request.target, request.body
        );
        let is_expected = request
            .status
            .map_or(status < 500, |expected| status == expected);
        if has_leak(request, &text) {
            problems.push(format!("leak in {exchange}"));
        } else if !is_expected {
            problems.push(format!("wrong status of {exchange}"));
        }
        if status >= 300 {
            refusals.push(exchange);
        }
    }

    // A problem that can be accepted needs lasting traffic. A slow test in `diagnosis` has one.
    let may_always_refuse = path == "/v1/problems/{route}/accept" && !requests.is_empty();
    if refusals.len() == requests.len() && !may_always_refuse {
        problems.push(format!(
            "{method} {path} needs a case that succeeds: {refusals:#?}"
        ));
    }
    problems
}

/// Returns a request for this path, with a value for each placeholder.
fn fill_in(path: &str) -> Request {
    let segments = path.split('/').map(|segment| match segment {
        "{name}" | "{route}" => "pay.cards",
        _ if segment.starts_with('{') => "1",
        _ => segment,
    });
    Request::new(&segments.collect::<Vec<_>>().join("/"))
}

#[test]
fn no_operation_shows_a_team_the_data_of_another_owner() {
    let site = Site::start();
    for target in CONTROLS {
        let request = Request::new(target);
        until_true(
            &format!("the platform finds the marker in {target}"),
            || {
                let (_, text) = site.send(&site.platform.token, "GET", &request);
                has_leak(&request, &text)
            },
        );
    }
    // The team decides what is hidden, not the role. A tap would not end.
    for target in CONTROLS.into_iter().filter(|target| *target != "/v1/tap") {
        let text = site.read_as_pay(target);
        assert!(!has_leak(&Request::new(target), &text), "{target}: {text}");
    }
    let before = site.foreign_state();

    let mut problems = Vec::new();
    let description = site.read("/openapi.json");
    let paths = &description["paths"];
    for (path, methods) in paths.as_object().unwrap() {
        for (key, operation) in methods.as_object().unwrap() {
            let method = key.to_uppercase();
            if is_open(operation) {
                problems.extend(check_open(&site, &method, path));
                continue;
            }

            let request = fill_in(path);
            let (status, text) = site.send(&site.pay.token, &method, &request);
            let is_public = operation["x-phalanx-role"].is_null();
            if has_leak(&request, &text) || (!is_public && status != 403) {
                problems.push(format!("{method} {path} is not closed: {status} {text}"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n\n"));
    assert_eq!(site.foreign_state(), before);
}

/// Numbers have no marker, so they are compared with the team's own traffic.
#[test]
fn totals_count_only_the_team() {
    let site = Site::start();
    let read = |target: &str| {
        let (status, text) = site.send(&site.pay.token, "GET", &Request::new(target));
        assert_eq!(status, 200, "{target}: {text}");
        serde_json::from_str::<Value>(&text).unwrap()
    };

    // Each owner has one consumer with requests.
    for target in ["/v1/limits", "/v1/usage"] {
        until_true(&format!("{target} has all owners"), || {
            site.read(target)["keys"].as_u64() >= Some(3)
        });
        assert_eq!(read(target)["keys"], 1, "{target}");
    }

    let stats = read("/v1/policy-stats");
    let policies = stats["policies"].as_object().unwrap();
    assert!(policies.contains_key("pay.cards"), "{stats}");
    assert!(
        policies.keys().all(|name| name.starts_with("pay.")),
        "{stats}"
    );

    let cache = read("/v1/cache?policy=pay.pages");
    for usage in cache["nodes"].as_object().unwrap().values() {
        for field in ["bytes", "bytes_max", "pages", "evictions"] {
            assert_eq!(usage[field], 0, "{field}");
        }
    }

    until_true("the traffic is counted", || {
        read("/v1/traffic")["total"]["requests"].as_u64() > Some(0)
    });
    let traffic = read("/v1/traffic");
    let rows = traffic["rows"].as_array().unwrap();
    let sum: u64 = rows
        .iter()
        .map(|row| row["requests"].as_u64().unwrap())
        .sum();
    assert_eq!(traffic["total"]["requests"], sum);
}

#[test]
fn a_tap_has_the_requests_without_a_route_in_the_share() {
    let site = Site::start();
    let request = Request::new("/v1/tap");
    let (_, lines) = site.send(&site.pay.token, "GET", &request);
    assert!(lines.contains("/pay/wrong"), "{lines}");
    assert!(!has_leak(&request, &lines), "{lines}");
}

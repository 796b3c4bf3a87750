//! No response reaches the wrong caller, and no request can change the responses for other callers.

use model::Kind;
use serde_json::json;

use super::{cached, cached_with, counting, get};
use crate::support::{Origin, ReceivedRequest, header};

/// Returns the caller's identity as the target receives it.
fn caller(request: &ReceivedRequest) -> String {
    let names = [
        "authorization",
        "cookie",
        "x-consumer",
        "x-user",
        "x-api-key",
        "x-session-id",
    ];
    names
        .map(|name| header(&request.head, name).unwrap_or("-"))
        .join(" ")
}

/// The headers of callers, by the kind of their credential. `KEY` stands for an API key.
const CALLERS: [&str; 9] = [
    "",
    "Authorization: Bearer ann\r\n",
    "Authorization: Bearer eve\r\n",
    "Authorization: Basic YTpi\r\n",
    "Cookie: user=ann\r\n",
    "Cookie: user=eve\r\n",
    "X-Session-Id: ann\r\n",
    "X-Session-Id: eve\r\n",
    "X-Api-Key: unknown\r\n",
];

/// The headers of responses, and whether they allow to store the response for identified callers.
pub(super) const RESPONSES: [(&str, bool); 12] = [
    ("Cache-Control: max-age=60\r\n", false),
    ("Cache-Control: max-age=60, must-revalidate\r\n", false),
    ("Cache-Control: max-age=60, private\r\n", false),
    ("Cache-Control: max-age=60, public\r\n", true),
    ("Cache-Control: s-maxage=60\r\n", true),
    ("Cache-Control: no-store\r\n", false),
    ("Cache-Control: no-cache\r\nETag: \"a\"\r\n", false),
    ("CDN-Cache-Control: max-age=60\r\n", false),
    (
        "Cache-Control: max-age=60, public\r\nSet-Cookie: a=b\r\n",
        false,
    ),
    (
        "Cache-Control: max-age=60\r\nVary: Cookie, Authorization\r\n",
        false,
    ),
    ("Expires: Thu, 18 Aug 2050 02:01:18 GMT\r\n", false),
    ("", false),
];

#[tokio::test]
async fn personal_responses_reach_only_their_own_caller() {
    let origin = Origin::with_response(|request| {
        let number: usize = request
            .head
            .split(['/', ' '])
            .nth(2)
            .unwrap()
            .parse()
            .unwrap();
        let headers = RESPONSES[number].0;
        let caller = caller(request);
        format!(
            "HTTP/1.1 200 OK\r\n{headers}Content-Length: {}\r\n\r\n{caller}",
            caller.len()
        )
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for (number, (headers, is_public)) in RESPONSES.iter().enumerate() {
        let pairs = CALLERS
            .iter()
            .flat_map(|one| CALLERS.iter().map(move |two| (one, two)));
        for (page, (first, second)) in pairs.enumerate() {
            for sent in [first, second] {
                let got = get(&mut client, &format!("/{number}/{page}"), sent).await;
                let own = caller(&ReceivedRequest {
                    head: (*sent).to_owned(),
                    body: String::new(),
                });
                assert!(
                    *is_public || got.body == own,
                    "{headers:?} {sent:?}: {}",
                    got.body
                );
            }
        }
    }
}

#[tokio::test]
async fn callers_that_policies_find_get_no_stored_response_of_others() {
    let origin = Origin::with_response(|request| {
        let caller = caller(request);
        let control = "Cache-Control: max-age=60\r\n";
        format!(
            "HTTP/1.1 200 OK\r\n{control}Content-Length: {}\r\n\r\n{caller}",
            caller.len()
        )
    })
    .await;
    let auth = Origin::with_response(|got| {
        let user = header(&got.head, "x-name").unwrap_or("nobody");
        format!("HTTP/1.1 200 OK\r\nX-User: {user}\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let objects = [
        (
            Kind::Upstream,
            "auth",
            json!({"targets": [{"address": auth.address.to_string()}]}),
        ),
        (
            Kind::Policy,
            "asks",
            json!({
                "type": "forward-auth",
                "upstream": "auth",
                "take": ["x-user"],
                "consumer": "claims['x-user']",
            }),
        ),
        (Kind::Consumer, "ann", json!({})),
        (Kind::Consumer, "eve", json!({})),
        (
            Kind::Policy,
            "own",
            json!({"type": "cache", "by": "consumer"}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["asks", "pages"]}),
        ),
        (
            Kind::Route,
            "own",
            json!({
                "match": [{"path": {"prefix": "/own"}}],
                "upstream": "u",
                "policies": ["asks", "own"],
            }),
        ),
    ];
    let gateway = cached_with(&origin, json!({}), &objects);
    let mut client = gateway.client().await;
    let mut counts = Vec::new();
    for path in ["/", "/own"] {
        for user in ["ann", "eve", "ann", "eve"] {
            let got = get(&mut client, path, &format!("X-Name: {user}\r\n")).await;
            assert_eq!(got.body, format!("- - {user} {user} - -"), "{path}");
        }
        counts.push(origin.count());
    }
    assert_eq!(counts, [4, 6], "only copies for a consumer are used again");

    // The people behind a consumer can have different cookies.
    for name in ["one", "two"] {
        let got = get(
            &mut client,
            "/own",
            &format!("X-Name: ann\r\nCookie: {name}\r\n"),
        )
        .await;
        assert_eq!(got.body, format!("- {name} ann ann - -"));
    }
}

#[tokio::test]
async fn different_requests_never_share_a_key() {
    let origin = Origin::with_response(|request| {
        let seen = format!(
            "{} {:?} {:?}",
            request.head.lines().next().unwrap_or_default(),
            header(&request.head, "host"),
            header(&request.head, "accept-encoding")
        );
        let control = "Cache-Control: max-age=60\r\nVary: Accept-Encoding\r\n";
        format!(
            "HTTP/1.1 200 OK\r\n{control}Content-Length: {}\r\n\r\n{seen}",
            seen.len()
        )
    })
    .await;
    let gateway = cached(&origin, json!({"query": {"ignore": ["utm_*"]}}));
    let mut client = gateway.client().await;
    let targets = [
        "/",
        "/?",
        "/?a",
        "/?a=",
        "/a",
        "/a?b=c&d",
        "/a?b=c%26d",
        "/a%3Fb=c&d",
        "/a/?b",
        "/A",
    ];
    let hosts = ["a", "a:80", "a:8080", "b", "a.b"];
    for _ in 0..2 {
        for target in targets {
            for host in hosts {
                for encoding in ["gzip", "br"] {
                    let headers = format!("Host: {host}\r\nAccept-Encoding: {encoding}\r\n");
                    client
                        .write(format!("GET {target} HTTP/1.1\r\n{headers}\r\n"))
                        .await;
                    let got = client.response().await.body;
                    assert_eq!(
                        got,
                        format!("GET {target} HTTP/1.1 Some({host:?}) Some({encoding:?})")
                    );
                }
            }
        }
    }
    assert_eq!(origin.count(), targets.len() * hosts.len() * 2);

    // The target never sees a parameter that is not in the key.
    let got = get(&mut client, "/new?utm_source=%3Cscript%3E&x=1", "").await;
    assert!(got.body.starts_with("GET /new?x=1 "), "{}", got.body);
}

#[tokio::test]
async fn a_target_that_gets_computed_values_is_always_asked() {
    let origin = Origin::with_response(|request| {
        let team = header(&request.head, "x-team").unwrap_or_default();
        format!(
            "HTTP/1.1 200 OK\r\nCache-Control: public, max-age=60\r\nContent-Length: {}\r\n\r\n\
             {team}",
            team.len()
        )
    })
    .await;
    let route = json!({
        "upstream": "u", "policies": ["pages"],
        "request": {"headers": {"set": {"x-team": "{request.headers['x-name']}"}}}
    });
    let shown = json!({
        "match": [{"path": {"prefix": "/shown"}}], "upstream": "u", "policies": ["pages"],
        "response": {"headers": {"set": {"x-team": "{request.headers['x-name']}"}}}
    });
    let policy = json!({"public": true, "override": true, "ttl": {"200": "1m"}});
    let gateway = cached_with(
        &origin,
        policy,
        &[(Kind::Route, "r", route), (Kind::Route, "shown", shown)],
    );
    let mut client = gateway.client().await;
    for name in ["red", "blue", "red"] {
        assert_eq!(
            get(&mut client, "/", &format!("X-Name: {name}\r\n"))
                .await
                .body,
            name
        );
        let got = get(&mut client, "/shown", &format!("X-Name: {name}\r\n")).await;
        assert_eq!(header(&got.head, "x-team"), Some(name), "{}", got.head);
    }
}

#[tokio::test]
async fn pages_that_a_wrong_policy_has_shared_end_with_it() {
    let origin = counting("Cache-Control: max-age=3600\r\n").await;
    let gateway = cached(&origin, json!({"public": true}));
    let mut client = gateway.client().await;
    for user in ["ann", "eve"] {
        assert_eq!(
            get(&mut client, "/", &format!("Cookie: {user}\r\n"))
                .await
                .body,
            "1"
        );
    }

    gateway
        .put(&[(Kind::Policy, "pages", json!({"type": "cache"}))])
        .await;
    assert_eq!(get(&mut client, "/", "Cookie: eve\r\n").await.body, "2");
}

#[tokio::test]
async fn expressions_in_redirects_and_in_policies_of_steps_count_too() {
    let origin =
        counting("Cache-Control: max-age=3600\r\nContent-Type: application/json\r\n").await;
    let personal =
        json!({"type": "transform", "request": {"headers": {"set": {"x-a": "{caller.subject}"}}}});
    let composed = json!({
        "policies": ["pages"],
        "compose": {"steps": {"a": {"upstream": "u", "path": "/", "policies": ["t"]}}},
    });
    let moved = json!({
        "match": [{"path": {"prefix": "/home"}}], "policies": ["pages"],
        "redirect": {"status": 302, "path": {"full": "/users/{request.headers['x-name']}"}}
    });
    let objects = [
        (Kind::Policy, "t", personal),
        (Kind::Route, "r", composed),
        (Kind::Route, "moved", moved),
    ];
    let gateway = cached_with(
        &origin,
        json!({"public": true, "ttl": {"200": "1h", "302": "1h"}}),
        &objects,
    );
    let mut client = gateway.client().await;
    for (name, count) in [("ann", 1), ("eve", 2)] {
        let got = get(&mut client, "/home", &format!("X-Name: {name}\r\n")).await;
        assert!(
            header(&got.head, "location").unwrap().ends_with(name),
            "{}",
            got.head
        );
        assert_eq!(
            (get(&mut client, "/", "").await.status, origin.count()),
            (200, count)
        );
    }
}

#[tokio::test]
async fn a_connection_with_a_login_shares_no_page() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut anonymous = gateway.client().await;
    let mut ann = gateway.client().await;
    get(&mut ann, "/login", "Authorization: NTLM a\r\n").await;

    assert_eq!(get(&mut ann, "/", "").await.body, "2");
    assert_eq!(get(&mut anonymous, "/", "").await.body, "3");
    assert_eq!(get(&mut ann, "/", "").await.body, "4");
}

#[tokio::test]
async fn matches_that_replace_different_prefixes_share_no_page() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    let route = json!({
        "match": [
            {"path": {"prefix": "/a/b"}, "headers": {"x-v": {"exact": "2"}}},
            {"path": {"prefix": "/a"}},
        ],
        "request": {"path": {"prefix": "/v"}},
        "upstream": "u",
        "policies": ["pages"],
    });
    let gateway = cached_with(&origin, json!({}), &[(Kind::Route, "r", route)]);
    let mut client = gateway.client().await;
    for (headers, page) in [("X-V: 2\r\n", "1"), ("", "2"), ("X-V: 2\r\n", "1")] {
        assert_eq!(get(&mut client, "/a/b/c", headers).await.body, page);
    }
}

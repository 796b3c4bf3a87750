//! Which stored responses remain in use after a change of targets, upstreams or routes.

use super::*;
use crate::support::unused_address;

/// Starts a target whose cacheable responses have this body.
async fn cacheable(body: u8) -> Origin {
    Origin::with_response(move |_| {
        format!(
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nCache-Control: max-age=600\r\n\
             Content-Length: 1\r\n\r\n{body}"
        )
    })
    .await
}

fn target(origin: &Origin, weight: u16) -> Value {
    json!({"address": origin.address.to_string(), "weight": weight})
}

/// Returns routes with a cache in each possible position. Steps have a fixed `Host`, because it is
/// part of their cache key.
fn routes() -> [Value; 4] {
    let composed = |of_route: &[&str], of_step: &[&str]| {
        let step = json!({
            "upstream": "u",
            "path": "/x",
            "headers": {"host": "a.example"},
            "policies": of_step,
        });
        json!({"policies": of_route, "compose": {"steps": {"a": step}}})
    };
    [
        json!({"upstream": "u", "policies": ["pages"]}),
        composed(&["pages"], &[]),
        composed(&[], &["pages"]),
        composed(&["pages"], &["pages"]),
    ]
}

#[tokio::test]
async fn a_response_is_used_while_the_config_has_its_target() {
    let first = cacheable(1).await;
    let second = cacheable(2).await;
    let one = target(&first, 1);
    let two = target(&second, 1);
    let count = || first.count() + second.count();
    let changes = [
        (json!({"targets": [one, two]}), true),
        (json!({"targets": [two, target(&first, 5)]}), true),
        (json!({"targets": [one], "slow_start": "1s"}), true),
        (json!({"targets": [two]}), false),
        (json!({"targets": [target(&first, 0), two]}), false),
        (
            json!({"targets": [one], "headers": {"host": "b.example"}}),
            false,
        ),
    ];

    for route in routes() {
        for (upstream, is_kept) in &changes {
            let gateway = cached_with(&first, json!({}), &[(Kind::Route, "r", route.clone())]);
            let mut client = gateway.client().await;
            // With two caches, the second page is composed from the stored response of its step.
            for path in ["/other", "/"] {
                assert_eq!(get(&mut client, path, "").await.status, 200);
            }

            let before = count();
            gateway
                .put(&[(Kind::Upstream, "u", upstream.clone())])
                .await;
            assert_eq!(get(&mut client, "/", "").await.status, 200);
            assert_eq!(count() == before, *is_kept, "{route} {upstream}");
        }
    }
}

#[tokio::test]
async fn a_response_is_used_while_its_secrets_keep_their_values() {
    let origin = cacheable(1).await;
    let plain = json!({"targets": [target(&origin, 1)]});
    let headers = json!({"x-key": {"secret": "used"}});
    let with_secret = json!({"targets": [target(&origin, 1)], "headers": headers});
    let secret = |name, value: &str| (Kind::Secret, name, json!({"value": value}));

    let mut cases = Vec::new();
    for mut route in routes() {
        cases.push((with_secret.clone(), route.clone()));
        if route.get("compose").is_some() {
            route["compose"]["steps"]["a"]["headers"]["x-key"] = headers["x-key"].clone();
        } else {
            route["request"] = json!({"headers": {"set": headers}});
        }
        cases.push((plain.clone(), route));
    }

    for (upstream, route) in cases {
        let objects = [
            secret("used", "first"),
            (Kind::Upstream, "u", upstream),
            (Kind::Route, "r", route.clone()),
        ];
        let gateway = cached_with(&origin, json!({"public": true}), &objects);
        let mut client = gateway.client().await;
        assert_eq!(get(&mut client, "/", "").await.status, 200);
        for (name, is_kept) in [("unused", true), ("used", false)] {
            let before = origin.count();
            gateway.put(&[secret(name, "second")]).await;
            assert_eq!(get(&mut client, "/", "").await.status, 200);
            assert_eq!(origin.count() == before, is_kept, "{route} {name}");
        }
    }
}

#[tokio::test]
async fn removing_a_target_keeps_the_responses_of_the_others() {
    let old = cacheable(1).await;
    let new = cacheable(2).await;
    let gateway = cached(&old, json!({}));
    let mut client = gateway.client().await;
    let both = json!({"targets": [target(&old, 1), target(&new, 1)]});
    gateway.put(&[(Kind::Upstream, "u", both)]).await;
    let mut pages = 0;
    while old.count() == 0 || new.count() == 0 {
        get(&mut client, &format!("/{pages}"), "").await;
        pages += 1;
    }

    let only_new = json!({"targets": [target(&new, 1)]});
    gateway.put(&[(Kind::Upstream, "u", only_new)]).await;
    for number in 0..pages {
        assert_eq!(get(&mut client, &format!("/{number}"), "").await.body, "2");
    }
    assert_eq!(new.count(), pages);
}

#[tokio::test]
async fn responses_of_an_upstream_are_used_until_its_weight_is_0() {
    let blue = cacheable(1).await;
    let green = cacheable(2).await;
    let route = |blue: u16, green: u16| {
        let upstreams = json!([
            {"upstream": "u", "weight": blue},
            {"upstream": "green", "weight": green},
        ]);
        (
            Kind::Route,
            "r",
            json!({"upstreams": upstreams, "policies": ["pages"]}),
        )
    };
    let upstream = json!({"targets": [target(&green, 1)]});
    let objects = [(Kind::Upstream, "green", upstream), route(9, 1)];
    let gateway = cached_with(&blue, json!({}), &objects);
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;

    gateway.put(&[route(1, 9)]).await;
    get(&mut client, "/", "").await;
    assert_eq!(blue.count() + green.count(), 1);

    gateway.put(&[route(0, 1)]).await;
    assert_eq!(get(&mut client, "/", "").await.body, "2");
    gateway.put(&[route(1, 0)]).await;
    assert_eq!(get(&mut client, "/", "").await.body, "1");

    // The start of a gradual shift keeps the cache.
    let before = blue.count() + green.count();
    gateway.put(&[route(99, 1)]).await;
    assert_eq!(get(&mut client, "/", "").await.body, "1");
    assert_eq!(blue.count() + green.count(), before);
}

#[tokio::test]
async fn no_response_outlives_a_change_of_the_part_of_the_route_that_has_shaped_it() {
    let origin = cacheable(1).await;
    let gateway = cached(&origin, json!({"ttl": {"200": "1h", "301": "1h"}}));
    let mut client = gateway.client().await;
    let routes = |value: &str| {
        let changes = json!({"headers": {"set": {"x-a": value}}});
        let respond = json!({"status": 200, "body": value});
        let when = format!("request.query.v == '{value}'");
        let step = json!({"upstream": "u", "path": format!("/{value}")});
        [
            json!({"upstream": "u", "request": changes}),
            json!({"upstream": "u", "response": changes}),
            json!({"upstreams": [{"upstream": "u", "request": changes}]}),
            json!({"upstreams": [{"upstream": "u", "response": changes}]}),
            json!({"upstreams": [{"respond": respond}]}),
            json!({"upstreams": [{"upstream": "u"}, {"respond": {"status": 200}, "when": when}]}),
            json!({"respond": respond}),
            json!({"redirect": {"host": format!("{value}.example"), "status": 301}}),
            json!({"compose": {"steps": {"a": step}}}),
        ]
    };

    for (old, new) in routes("old").into_iter().zip(routes("new")) {
        for mut route in [old, new] {
            route["policies"] = json!(["pages"]);
            gateway.put(&[(Kind::Route, "r", route.clone())]).await;
            let got = get(&mut client, "/", "").await;
            assert!(cache_status(&got).ends_with("stored"), "{route}: {got:?}");
        }
    }
}

#[tokio::test]
async fn a_composed_response_that_lacks_a_part_is_never_stored() {
    let origin = cacheable(1).await;
    let dead = json!({
        "targets": [{"address": unused_address().to_string()}],
        "retry": {"attempts": 0},
    });
    let step = json!({"upstream": "u", "optional": true});
    let route = json!({"policies": ["pages"], "compose": {"steps": {"a": step}}});
    let objects = [(Kind::Upstream, "u", dead), (Kind::Route, "r", route)];
    let policy = json!({"ttl": "1h", "override": true, "public": true});
    let gateway = cached_with(&origin, policy, &objects);

    let got = get(&mut gateway.client().await, "/", "").await;
    assert!(cache_status(&got).ends_with("detail=personal"), "{got:?}");
}

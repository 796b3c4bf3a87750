//! One client can't change the page that others get, however it spells its request.

use model::Kind;
use serde_json::{Value, json};

use super::{cache_status, get};
use crate::support::{Origin, TestGateway, settings, start};

/// Starts a gateway that trusts its clients as proxies, and forwards headers with underscores. Its
/// target sends the head of each request as the page.
async fn echoing(mut policy: Value, vary: &'static str) -> (TestGateway, Origin) {
    let origin = Origin::with_response(move |request| {
        let page = &request.head;
        let length = request.head.len();
        let headers =
            format!("Cache-Control: max-age=60\r\nVary: {vary}\r\nContent-Length: {length}");
        format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{page}")
    })
    .await;
    policy["type"] = "cache".into();

    let mut settings = settings();
    settings.limits.underscores_in_headers = true;
    settings.options.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Policy, "pages", policy),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["pages"]}),
        ),
    ];
    (start(settings, &objects), origin)
}

#[tokio::test]
async fn each_spelling_of_a_header_that_counts_has_its_own_page() {
    let (gateway, _origin) =
        echoing(json!({"by": {"header": "x-team"}}), "X-Tenant, X_Region").await;
    let mut client = gateway.client().await;
    let names = [
        "x_host",
        "x.original-uri",
        "front_end_https",
        "x-forwarded-protocol",
        "x_team",
        "x_tenant",
    ];
    for (number, name) in names.into_iter().chain(["x-region"]).enumerate() {
        let plain = String::new();
        let spelled = format!("{name}: evil\r\n");
        for (round, order) in [[&spelled, &plain], [&plain, &spelled]]
            .into_iter()
            .enumerate()
        {
            let path = format!("/{number}/{round}");
            for is_stored in [false, true] {
                for headers in order {
                    let got = get(&mut client, &path, headers).await;
                    assert_eq!(
                        got.body.contains("evil"),
                        !headers.is_empty(),
                        "{name}: {}",
                        got.body
                    );
                    assert_eq!(
                        cache_status(&got).contains("hit"),
                        is_stored,
                        "{name}: {}",
                        got.head
                    );
                }
            }
        }
    }
}

#[tokio::test]
async fn only_host_and_proto_of_forwarded_distinguish_pages() {
    let (gateway, _origin) = echoing(json!({}), "Accept").await;
    let mut client = gateway.client().await;
    for (value, is_stored) in [
        ("for=192.0.2.1", false),
        ("for=\"[2001:db8::1]:80\";by=_a, for=192.0.2.2", true),
        ("for=192.0.2.1;host=a", false),
        ("for=192.0.2.2;host=a;sig=1", true),
        ("for=192.0.2.1;HOST=b", false),
        ("for=192.0.2.1;host=a;proto=https", false),
        ("for=192.0.2.1, host=a", false),
        ("host=a, for=192.0.2.1", false),
        ("for=\"x, host=a", false),
        ("for=\"host=c\"", false),
    ] {
        let got = get(&mut client, "/", &format!("Forwarded: {value}\r\n")).await;
        assert_eq!(cache_status(&got).contains("hit"), is_stored, "{value}");
    }
    assert!(cache_status(&get(&mut client, "/", "").await).contains("hit"));
}

#[tokio::test]
async fn requests_with_a_method_override_bypass_the_cache() {
    let (gateway, _origin) = echoing(json!({}), "Accept").await;
    let mut client = gateway.client().await;
    for (path, headers) in [
        ("/", "x_http_method_override: PUT\r\n"),
        ("/", "X-HTTP-Method: get\r\n"),
        ("/?_method=PUT", ""),
    ] {
        let got = get(&mut client, path, headers).await;
        assert!(
            cache_status(&got).contains("fwd=bypass"),
            "{path} {headers}: {}",
            got.head
        );
    }
}

#[tokio::test]
async fn an_ignored_parameter_does_not_get_into_the_redirect_of_others() {
    let policy = json!({"type": "cache", "ttl": {"301": "1m"}, "query": {"ignore": ["utm_*"]}});
    let route = json!({"redirect": {"host": "b.example", "status": 301}, "policies": ["pages"]});
    let gateway = start(
        settings(),
        &[(Kind::Policy, "pages", policy), (Kind::Route, "r", route)],
    );
    let mut client = gateway.client().await;
    assert!(
        get(&mut client, "/?utm_source=evil", "")
            .await
            .head
            .contains("evil")
    );

    let got = get(&mut client, "/", "").await;
    assert!(
        got.status == 301 && !got.head.contains("evil"),
        "{}",
        got.head
    );
}

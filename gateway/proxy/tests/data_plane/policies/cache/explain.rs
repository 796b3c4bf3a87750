//! The cache says why a page is not stored.

use model::{Kind, api::STORED_PAGES_MAX};
use serde_json::json;

use super::{cache_status, cached, cached_with, counting, get, page};
use crate::support::header;

#[tokio::test]
async fn each_obstacle_has_its_reason() {
    let origin = counting("Cache-Control: max-age=60\r\nSurrogate-Key: secret\r\n").await;
    let route = |path: &str, policies: &[&str]| {
        json!({
            "match": [{"path": {"prefix": path}}],
            "upstream": "u",
            "policies": policies,
        })
    };
    let personal =
        json!({"type": "transform", "request": {"headers": {"set": {"x-a": "{caller.subject}"}}}});
    let objects = [
        (
            Kind::Policy,
            "own",
            json!({"type": "cache", "by": "consumer"}),
        ),
        (Kind::Policy, "t", personal),
        (Kind::Route, "r", route("/pages", &["pages"])),
        (Kind::Route, "own", route("/own", &["own"])),
        (Kind::Route, "personal", route("/personal", &["pages", "t"])),
        (Kind::Route, "plain", route("/plain", &[])),
    ];
    let gateway = cached_with(&origin, json!({}), &objects);
    let explain = async |path: &str| {
        let compiled = gateway.inner.compiled_config();
        let url = format!("a.example{path}");
        let pages = gateway
            .cache()
            .explain_url(url, compiled.config(), |request| {
                Ok(compiled.explain(request))
            })
            .unwrap();
        pages
            .first()
            .map(|page| page.not_stored.clone().unwrap().reason)
    };
    let mut client = gateway.client().await;
    for (path, headers, reason) in [
        ("/pages/1", "Cookie: a=b\r\n", "identified"),
        ("/pages/2", "If-Match: *\r\n", "request"),
        ("/own", "", "unknown-caller"),
        ("/personal", "", "personal"),
    ] {
        let got = get(&mut client, path, headers).await;
        assert!(
            cache_status(&got).ends_with(&format!("detail={reason}")),
            "{}",
            got.head
        );
        assert_eq!(header(&got.head, "surrogate-key"), None);
        assert_eq!(explain(path).await.as_deref(), Some(reason));
    }
    assert_eq!(explain("/plain").await.as_deref(), Some("no-policy"));
    assert_eq!(explain("/other").await.as_deref(), Some("no-route"));
    assert_eq!(explain("/pages/3").await, None);
}

#[tokio::test]
async fn many_queries_do_not_hide_the_page() {
    let origin = counting("Cache-Control: no-store\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for number in 0..2 * STORED_PAGES_MAX {
        get(&mut client, &format!("/?{number}"), "").await;
    }
    get(&mut client, "/", "").await;
    let pages = gateway.cache().explain(&page("a.example/"));
    assert_eq!(
        (pages.len(), &*pages[0].url),
        (STORED_PAGES_MAX, "http://a.example/")
    );
}

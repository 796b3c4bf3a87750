//! Sessions for several hosts, and return URLs in cookies.

use super::*;

#[tokio::test]
async fn the_hosts_of_a_domain_share_a_session_but_can_not_forge_requests() {
    let Shop {
        gateway,
        provider,
        target,
        ..
    } = shop(json!({"session": {"domain": "shop.example"}})).await;
    let mut browser = Browser::default();
    let callback = provider.log_in(&browser.redirect(&gateway, "/a").await);
    let response = browser
        .send(&gateway, &format!("GET {}", local(&callback)), PAGE)
        .await;
    assert!(
        response.head.contains("; Path=/; Domain=shop.example; "),
        "{response:?}"
    );

    let sibling = "Sec-Fetch-Site: same-site\r\nOrigin: https://blog.shop.example\r\n";
    for (host, request, headers, status) in [
        ("api.shop.example", "GET /a", SCRIPT, 200),
        ("api.shop.example", "POST /a", sibling, 403),
        ("evilshop.example", "GET /a", SCRIPT, 401),
        ("evilshop.example", "GET /a", PAGE, 403),
    ] {
        assert_eq!(
            browser
                .send_to(&gateway, host, request, headers)
                .await
                .status,
            status,
            "{host} {request}"
        );
    }
    assert_eq!(header(&target.last().head, "cookie"), None);

    let response = browser
        .send_to(&gateway, "api.shop.example", "GET /.auth/shop/logout", PAGE)
        .await;
    assert!(
        response.head.contains(".1=; Path=/; Domain=shop.example; "),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_long_link_survives_a_login_or_a_page_says_that_it_is_lost() {
    let Shop {
        gateway, provider, ..
    } = shop(json!({})).await;
    let link = |value: &str| format!("/d?{}", format!("v={value};%2F&").repeat(800));
    let mut browser = Browser::default();
    let first = provider.log_in(&browser.redirect(&gateway, &link("1")).await);

    // A second tab overwrites the cookies of the first one.
    let second = provider.log_in(&browser.redirect(&gateway, &link("2")).await);
    let response = browser
        .send(&gateway, &format!("GET {}", local(&first)), PAGE)
        .await;
    assert!(
        response.status == 200 && response.body.contains("Open it again"),
        "{response:?}"
    );
    assert_eq!(browser.redirect(&gateway, local(&second)).await, link("2"));
    assert!(browser.cookies.keys().all(|name| !name.contains(".url.")));
}

#[tokio::test]
async fn matches_and_expressions_do_not_see_the_cookies_of_a_login() {
    let Shop {
        gateway,
        provider,
        target,
        ..
    } = shop(json!({})).await;
    let copy = json!({"headers": {"set": {"x-c": "{request.headers['cookie']}"}}});
    let open = json!({
        "match": [{"path": {"prefix": "/open"}}],
        "request": copy,
        "response": copy,
        "upstream": "u",
    });
    let session = json!({"cookie": {"regex": ".*auth-shop.*"}});
    let probe = json!({
        "match": [{"path": {"prefix": "/open/a"}, "headers": session}],
        "respond": {"status": 418},
    });
    gateway
        .put(&[(Kind::Route, "open", open), (Kind::Route, "probe", probe)])
        .await;

    let mut browser = Browser::default();
    browser
        .cookies
        .insert("__Host-auth-app".into(), "a.b".into());
    browser.log_in(&gateway, &provider, "/a").await;
    let response = browser.send(&gateway, "GET /open/a", "").await;
    assert_eq!(response.status, 200);
    for head in [response.head, target.last().head] {
        assert_eq!(header(&head, "x-c"), Some("__Host-auth-app=a.b"));
    }
}

#[tokio::test]
async fn sessions_do_not_share_an_approval_that_is_cached_by_cookie() {
    let Shop {
        gateway, provider, ..
    } = shop(json!({})).await;
    let service = Origin::with_body("").await;
    let upstream = json!({"targets": [{"address": service.address.to_string()}]});
    let cache = json!({"by": ["cookie"], "ttl": "1h"});
    let policy =
        json!({"type": "forward-auth", "upstream": "auth", "send": ["cookie"], "cache": cache});
    let route = json!({"upstream": "u", "policies": ["shop", "verify"]});
    gateway
        .put(&[
            (Kind::Upstream, "auth", upstream),
            (Kind::Policy, "verify", policy),
            (Kind::Route, "pages", route),
        ])
        .await;

    for sessions in 1..=2 {
        let mut browser = Browser::default();
        browser.cookies.insert("theme".into(), "dark".into());
        browser.log_in(&gateway, &provider, "/a").await;
        assert_eq!(browser.send(&gateway, "GET /a", "").await.status, 200);
        assert_eq!(service.count(), sessions);
        assert_eq!(header(&service.last().head, "cookie"), Some("theme=dark"));
    }
}

//! Tests the effect of the examples in the recipe "Publish and protect APIs".

use phalanx_tests::{gwctl::formed, http, until_true};

use crate::cli::doc_examples::blocks;

#[test]
fn a_customer_changes_tiers_without_losing_access() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let blocks = blocks(include_str!("../../../../docs/recipes/publish.md"));
    let example = |part: &str| {
        blocks
            .iter()
            .find(|block| block.text.contains(part))
            .unwrap()
            .text
            .as_str()
    };

    // With limits per day, the count does not fall during the test.
    let tiers = example("customer-keys:").replace("per: 1m", "per: 1d");
    let route =
        "routes: {invoices: {policies: [customer-keys, per-customer], respond: {status: 200}}}";
    let applied = gwctl.feed("apply -f - --wait all", &format!("{tiers}{route}"));
    assert_eq!(applied.code, 0, "{}", applied.err);

    gwctl.must(
        example("gwctl consumer add")
            .lines()
            .next()
            .unwrap()
            .trim_start_matches("gwctl "),
    );

    let issued = gwctl.json("key create --consumer small-shop --wait all");
    let headers = [("x-api-key", issued["key"].as_str().unwrap())];
    let status = || {
        http::get(cluster.nodes[0].proxy, "/invoices/7", &headers)
            .unwrap()
            .status
    };
    let is_limited = || (0..20).map(|_| status()).find(|status| *status != 200) == Some(429);

    let blocking = example("gwctl consumer set small-shop --disabled").lines();
    let mut commands = example("gwctl consumer set").lines().chain(blocking);
    let mut run_next = || {
        let command = commands.next().unwrap().split('#').next().unwrap();
        gwctl.must(&format!(
            "{} --wait all",
            command.trim_start_matches("gwctl ")
        ));
    };
    assert!(is_limited());

    run_next();
    until_true("the higher tier applies", || status() == 200);
    assert!((0..10).all(|_| status() == 200));

    run_next();
    assert!(is_limited());
    run_next();
    assert!(matches!(status(), 401 | 403));
}

#[test]
fn a_web_page_may_send_patch_with_authorization() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let blocks = blocks(include_str!("../../../../docs/recipes/publish.md"));
    let example = blocks
        .iter()
        .find(|block| block.text.contains("type: cors"))
        .unwrap();
    let route = "{match: [{methods: [PATCH]}], policies: [shop-pages], respond: {status: 200}}";
    let config = format!("version: 1\n{}routes: {{invoices: {route}}}", example.text);
    let applied = gwctl.feed("apply -f - --wait all", &config);
    assert_eq!(applied.code, 0, "{}", applied.err);

    let mut stream = http::connect(cluster.nodes[0].proxy).unwrap();
    let mut send_preflight = |origin: &str| {
        let headers = [
            ("origin", origin),
            ("access-control-request-method", "PATCH"),
            (
                "access-control-request-headers",
                "authorization,content-type",
            ),
        ];
        http::exchange(&mut stream, "OPTIONS", "/invoices/7", &headers, b"").unwrap()
    };
    let allowed = send_preflight("https://shop.example");
    assert_eq!(allowed.status, 204);
    for (name, value) in [
        ("access-control-allow-origin", "https://shop.example"),
        ("access-control-allow-methods", "PATCH"),
        ("access-control-allow-headers", "authorization,content-type"),
    ] {
        assert_eq!(allowed.header(name), Some(value));
    }

    let refused = send_preflight("https://evil.example");
    assert_eq!(refused.header("access-control-allow-origin"), None);
    until_true("the refused preflight is listed", || {
        gwctl.json("requests").to_string().contains("origin_denied")
    });
}

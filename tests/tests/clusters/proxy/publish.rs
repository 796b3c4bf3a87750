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

    let mut commands = example("gwctl consumer set").lines();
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

//! A consumer changes its plan at once, also while a guard watches other objects.

use phalanx_tests::{http, until_true};
use serde_json::json;

use super::{NEW, OLD, Shop};

#[test]
fn a_plan_changes_on_all_nodes_during_a_guard_and_outlasts_its_revert() {
    let mut shop = Shop::form();
    let limit = |requests: u64| json!({"requests": requests, "per": "month"});
    let plan = |requests: u64| json!({"policies": {"plan": {"limit": limit(requests)}}});
    shop.document["groups"] = json!({"free": plan(1_000), "paid": plan(5_000)});
    shop.document["consumers"] = json!({"acme": {"groups": ["free"]}});
    shop.document["policies"]["plan"] =
        json!({"type": "quota", "by": "consumer", "limit": limit(500)});
    shop.document["policies"]["paying"] =
        json!({"type": "authorize", "allow": [{"groups": ["paid"]}]});
    for (route, policy) in [("basic", "plan"), ("premium", "paying")] {
        shop.document["routes"][route] = json!({
            "match": [{"path": {"prefix": format!("/{route}")}}],
            "policies": ["keys", policy],
            "respond": {"status": 200},
        });
    }
    shop.apply();

    let issued = shop.json("key create --consumer acme --wait all");
    let headers = [("x-api-key", issued["key"].as_str().unwrap())];
    let statuses = |path: &str| {
        [0, 1, 2].map(|index| {
            let proxy = shop.cluster.nodes[index].proxy;
            http::get(proxy, path, &headers).unwrap().status
        })
    };
    let shown_limit = || shop.json("usage --consumer acme")["items"][0]["requests"].clone();
    assert_eq!(statuses("/basic"), [200; 3]);
    assert_eq!(statuses("/premium"), [403; 3]);
    until_true("the usage is shown", || shown_limit() == 1_000);

    let revision = shop.open_change("route set orders --set upstream=v2 --one-node-first=node3");
    shop.wait_until_serves(2, NEW);
    shop.refuses("consumer set acme --add groups=paid", "`--group paid`");
    shop.must("consumer set acme --group paid --wait all");
    assert_eq!(statuses("/premium"), [200; 3]);
    assert_eq!(shown_limit(), 5_000);
    assert_eq!(shop.json("rollout status")["change"]["phase"], "one_node");

    shop.must(&format!("revert {revision} --yes --wait all"));
    shop.wait_until_serves(2, OLD);
    assert_eq!(statuses("/premium"), [200; 3]);
}

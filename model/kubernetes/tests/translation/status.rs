//! The merge of a status with the current one.

use serde_json::{Value, json};

use crate::cluster::{CONTROLLER, Cluster, NOW, class, condition, gateway, key, orders, route};

const LATER: &str = "2026-01-02T00:00:00Z";

#[test]
fn an_equal_status_is_not_written_again() {
    let (mut cluster, route) = (Cluster::new(), route("shop/a", json!([{"backendRefs": [orders()]}])));
    cluster.apply(std::slice::from_ref(&route));
    for object in [class(), gateway("shop/main", json!([])), route] {
        let status = &cluster.translation.statuses[&key(&object)];
        assert_eq!(status.merge(&cluster.status(&object), false, LATER), None);
    }
}

#[test]
fn a_new_generation_is_programmed_only_when_it_is_served() {
    let (mut cluster, mut route) = (Cluster::new(), route("shop/a", json!([{"backendRefs": [orders()]}])));
    cluster.apply(std::slice::from_ref(&route));
    let first = cluster.status(&route);
    route["metadata"]["generation"] = json!(2);
    cluster.apply(std::slice::from_ref(&route));
    let second = cluster.translation.statuses[&key(&route)].merge(&first, false, LATER).unwrap();
    assert_eq!(condition(&second["parents"][0], "Programmed"), "False Pending");
    let accepted = &second["parents"][0]["conditions"][0];
    assert_eq!(accepted["observedGeneration"], 2);
    assert_eq!(accepted["lastTransitionTime"], NOW);
}

#[test]
fn a_route_of_another_controller_only_loses_our_entries() {
    let (mut cluster, route) = (Cluster::new(), route("other/a", json!([])));
    cluster.apply(std::slice::from_ref(&route));
    let status = &cluster.translation.statuses[&key(&route)];
    let entry = |controller: &str| json!({"controllerName": controller, "parentRef": {"name": "main"}});
    let current = json!({"parents": [entry(CONTROLLER), entry("example.com/other")]});
    assert_eq!(status.merge(&current, true, NOW), Some(json!({"parents": [entry("example.com/other")]})));
    assert_eq!(status.merge(&Value::Null, true, NOW), None);
}

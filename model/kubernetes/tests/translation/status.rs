//! The merge of a status with the current one.

use serde_json::{Value, json};

use crate::cluster::{
    CONTROLLER, Cluster, NOW, class, condition, gateway, key, orders, route, service,
};

const LATER: &str = "2026-01-02T00:00:00Z";

#[test]
fn an_equal_status_is_not_written_again() {
    let mut cluster = Cluster::new();
    let route = route("shop/a", json!([{"backendRefs": [orders()]}]));
    cluster.apply(std::slice::from_ref(&route));
    for object in [class(), gateway("shop/main", json!([])), route] {
        let status = &cluster.translation.statuses[&key(&object)];
        assert_eq!(status.merge(&cluster.status(&object), true, LATER), None);
    }
}

#[test]
fn a_warning_about_lost_requests_comes_and_goes() {
    let mut cluster = Cluster::new();
    let route = route("shop/a", json!([{"backendRefs": [orders()]}]));
    cluster.apply(std::slice::from_ref(&route));
    let quiet = cluster.status(&route);

    let mut translation = (*cluster.translation).clone();
    let warnings = translation
        .objects
        .keys()
        .map(|(_, name)| (name.clone(), "lost".to_owned()))
        .collect();
    translation.add_lost_requests(&warnings);
    let warned = translation.statuses[&key(&route)]
        .merge(&quiet, true, LATER)
        .unwrap();
    assert_eq!(
        condition(&warned["parents"][0], "phalanx.internal/LostRequests"),
        "True RoutePriority"
    );

    assert_eq!(
        cluster.translation.statuses[&key(&route)].merge(&warned, true, LATER),
        Some(quiet)
    );
}

#[test]
fn a_new_generation_is_programmed_only_when_it_is_served() {
    let mut cluster = Cluster::new();
    let mut route = route("shop/a", json!([{"backendRefs": [orders()]}]));
    cluster.apply(std::slice::from_ref(&route));
    let first = cluster.status(&route);
    route["metadata"]["generation"] = json!(2);
    cluster.apply(std::slice::from_ref(&route));

    let second = cluster.translation.statuses[&key(&route)]
        .merge(&first, false, LATER)
        .unwrap();
    assert_eq!(
        condition(&second["parents"][0], "Programmed"),
        "False Pending"
    );

    let accepted = &second["parents"][0]["conditions"][0];
    assert_eq!(accepted["observedGeneration"], 2);
    assert_eq!(accepted["lastTransitionTime"], NOW);
}

#[test]
fn a_generation_keeps_its_status_until_the_new_translation_is_served() {
    let mut cluster = Cluster::new();
    let main = gateway("shop/main", json!([]));
    let late = route(
        "shop/a",
        json!([{"backendRefs": [{"name": "late", "port": 8080}]}]),
    );
    cluster.apply(std::slice::from_ref(&late));

    let before = [&late, &main].map(|object| (key(object), cluster.status(object)));
    // The first route gets its backend, and the Gateway gets a second route.
    cluster.apply(&[
        service("shop/late"),
        route("shop/b", json!([{"backendRefs": [orders()]}])),
    ]);
    for (key, current) in before {
        let status = &cluster.translation.statuses[&key];
        assert_eq!(status.merge(&current, false, LATER), None, "{key}");
        assert!(status.merge(&current, true, LATER).is_some(), "{key}");
    }
}

#[test]
fn the_entry_of_another_controller_does_not_delay_the_first_status() {
    let mut cluster = Cluster::new();
    let route = route("shop/a", json!([{"backendRefs": [orders()]}]));
    cluster.apply(std::slice::from_ref(&route));
    let mut foreign = cluster.status(&route);
    foreign["parents"][0]["controllerName"] = json!("example.com/other");
    let merged = cluster.translation.statuses[&key(&route)]
        .merge(&foreign, false, LATER)
        .unwrap();
    assert_eq!(
        condition(&merged["parents"][1], "Programmed"),
        "False Pending"
    );
}

#[test]
fn a_route_of_another_controller_only_loses_our_entries() {
    let mut cluster = Cluster::new();
    let route = route("other/a", json!([]));
    cluster.apply(std::slice::from_ref(&route));
    let status = &cluster.translation.statuses[&key(&route)];
    let entry =
        |controller: &str| json!({"controllerName": controller, "parentRef": {"name": "main"}});
    let current = json!({"parents": [entry(CONTROLLER), entry("example.com/other")]});
    assert_eq!(
        status.merge(&current, true, NOW),
        Some(json!({"parents": [entry("example.com/other")]}))
    );
    assert_eq!(status.merge(&Value::Null, true, NOW), None);
}

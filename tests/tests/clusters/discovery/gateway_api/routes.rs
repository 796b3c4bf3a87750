//! Routes, their references and their status.

use serde_json::{Value, json};

use super::world::{CONTROLLER, World, prefix, service};
use crate::discovery::registries::{
    api_server::GATEWAY_GROUP,
    site::{send, start_pod, wait_for},
};

pub(super) fn check_first_route(world: &World) {
    let World { site, api, .. } = world;
    api.apply(
        "GatewayClass phalanx",
        json!({"spec": {"controllerName": CONTROLLER}}),
    );
    world.put_gateway(
        "main",
        &json!([{"name": "http", "protocol": "HTTP", "port": 80}]),
    );
    let header = json!({"set": [{"name": "x-text", "value": "{request.host}"}]});
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": header});
    let rule =
        json!({"matches": prefix("/api"), "filters": [filter], "backendRefs": [service("orders")]});
    world.put_route("orders", "main", &json!([rule]));

    // `kubectl wait` can end a deploy: all nodes serve the route by now.
    world.wait_for_condition("HTTPRoute shop/orders", "Programmed=True");
    site.assert_served_by("orders.example/api", &[&world.orders]);
    site.assert_status("orders.example/other", 404);
    let head = String::from_utf8(
        send(site.proxies()[0], "GET", "orders.example/api")
            .unwrap()
            .body,
    )
    .unwrap();
    assert!(head.contains(": {request.host}\r\n"), "{head}");
    assert!(site.admin().has_route("k8s.prod.shop.orders.http-0"));
    let history = site.must("history --by kubernetes:prod -o json");
    assert!(history.contains("HTTPRoute shop/orders"), "{history}");

    world.wait_for_condition("HTTPRoute shop/orders", "Accepted=True");
    world.wait_for_condition("HTTPRoute shop/orders", "ResolvedRefs=True");
    world.wait_for_condition("GatewayClass phalanx", "Accepted=True");
    world.wait_for_condition("Gateway shop/main", "Programmed=True");
    world.wait_for_listener("main", "http", "Programmed=True");
    wait_for(
        "the route is counted",
        || world.attached_routes(),
        |count| *count == Some(1),
    );
    assert_eq!(
        api.get("Gateway shop/main")["status"]["addresses"][0]["value"],
        "203.0.113.7"
    );
    assert!(
        api.get("GatewayClass phalanx")["status"]["supportedFeatures"]
            .to_string()
            .contains("HTTPRoute")
    );
}

pub(super) fn check_grpc_route(world: &World) {
    let method = json!({"service": "shop.Orders", "method": "List"});
    let rule = json!({"matches": [{"method": method}], "backendRefs": [service("orders")]});
    let spec =
        json!({"parentRefs": [{"name": "main"}], "hostnames": ["grpc.example"], "rules": [rule]});
    world
        .api
        .apply("GRPCRoute shop/calls", json!({"spec": spec}));
    world.wait_for_condition("GRPCRoute shop/calls", "Programmed=True");
    assert!(world.site.admin().has_route("k8s.prod.shop.calls.grpc-0"));
}

pub(super) fn check_bad_backends_heal(world: &World) {
    let World { site, api, .. } = world;
    world.put_route("late", "main", &json!([{"backendRefs": [service("late")]}]));
    world.wait_for_condition("HTTPRoute shop/late", "ResolvedRefs=False/BackendNotFound");
    site.wait_for_status("late.example", 500);
    world.put_service("shop/late", world.orders.address);
    world.wait_for_condition("HTTPRoute shop/late", "ResolvedRefs=True");
    site.wait_for_status("late.example", 200);

    let pod = start_pod();
    api.apply("Namespace bank", json!({}));
    world.put_service("bank/pay", pod.address);
    world.put_route(
        "pay",
        "main",
        &json!([{"backendRefs": [{"namespace": "bank", "name": "pay", "port": 80}]}]),
    );
    world.wait_for_condition("HTTPRoute shop/pay", "ResolvedRefs=False/RefNotPermitted");
    site.wait_for_status("pay.example", 500);

    let from = json!({"group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": "shop"});
    api.apply(
        "ReferenceGrant bank/shop",
        json!({"spec": {"from": [from], "to": [{"group": "", "kind": "Service"}]}}),
    );
    site.wait_for_status("pay.example", 200);
    site.assert_served_by("pay.example", &[&pod]);
    api.delete("ReferenceGrant bank/shop");
    site.wait_for_status("pay.example", 500);
    world.wait_for_condition("HTTPRoute shop/pay", "ResolvedRefs=False/RefNotPermitted");
}

pub(super) fn check_invalid_rules_block_nothing(world: &World) {
    let matches = json!([{"path": {"type": "RegularExpression", "value": "/("}}]);
    let invalid = json!({"matches": matches, "backendRefs": [service("orders")]});
    let valid = json!({"matches": prefix("/valid"), "backendRefs": [service("orders")]});
    world.put_route("broken", "main", &json!([invalid]));
    world.put_route("mixed", "main", &json!([invalid, valid, valid]));
    world.wait_for_condition("HTTPRoute shop/broken", "Accepted=False/UnsupportedValue");
    world.wait_for_condition(
        "HTTPRoute shop/mixed",
        "PartiallyInvalid=True/UnsupportedValue",
    );

    // The repeated rule gets no requests.
    world.wait_for_condition("HTTPRoute shop/mixed", "phalanx.internal/LostRequests=True");
    world.site.wait_for_status("mixed.example/valid", 200);
    world.site.assert_status("mixed.example/other", 404);
    world.site.assert_status("broken.example", 404);
}

/// `uses` has the policy `staff` and the upstream `legacy`.
pub(super) fn check_objects_from_gwctl(world: &World) {
    let site = &world.site;
    let machine = start_pod();
    let reference =
        |kind: &str, name: &str| json!({"group": "phalanx.internal", "kind": kind, "name": name});
    let with_policy = |name: &str| {
        let filter = json!({"type": "ExtensionRef", "extensionRef": reference("Policy", name)});
        json!({
            "matches": prefix(&format!("/{name}")),
            "filters": [filter],
            "backendRefs": [service("orders")],
        })
    };
    let to_upstream = |name: &str| {
        json!({
            "matches": prefix(&format!("/{name}")),
            "backendRefs": [reference("Upstream", name)],
        })
    };
    let rules = json!([
        with_policy("staff"),
        with_policy("local"),
        to_upstream("legacy"),
        to_upstream("private")
    ]);
    world.put_route("uses", "main", &rules);
    world.wait_for_condition("HTTPRoute shop/uses", "ResolvedRefs=False");
    site.wait_for_status("uses.example/staff", 500);

    let upstream = json!({"targets": [{"address": machine.address}]});
    site.apply(&format!(
        "policies: {{staff: {{type: ip, allow: [192.0.2.0/24]}}, local: {{type: ip, allow: \
         [127.0.0.0/8]}}}}\n\
         upstreams: {{legacy: {upstream}, private: {upstream}}}"
    ));
    site.wait_for_status("uses.example/staff", 403);
    site.wait_for_status("uses.example/legacy", 200);
    site.assert_served_by("uses.example/legacy", &[&machine]);
    site.assert_status("uses.example/local", 500);
    site.assert_status("uses.example/private", 500);
    site.fails("policy delete staff", 1, "k8s.prod.shop.uses");

    world.put_route(
        "uses",
        "main",
        &json!([with_policy("staff"), to_upstream("legacy")]),
    );
    world.wait_for_condition("HTTPRoute shop/uses", "ResolvedRefs=True");
    world.wait_for_condition("HTTPRoute shop/uses", "Programmed=True");
}

pub(super) fn check_listeners_never_share_a_host(world: &World) {
    // This Gateway loses by its name, too, if both were created in the same second.
    let listeners = json!([
        {"name": "same", "protocol": "HTTP", "port": 80},
        {"name": "port", "protocol": "HTTP", "port": 81},
        {"name": "exact", "protocol": "HTTP", "port": 80, "hostname": "taken.example"},
    ]);
    world.put_plain_route("taken");
    world.site.wait_for_status("taken.example", 200);
    world.put_gateway("second", &listeners);
    world.wait_for_listener("second", "same", "Conflicted=True/HostnameConflict");
    world.wait_for_listener("second", "port", "Accepted=False/PortUnavailable");
    world.wait_for_listener("second", "exact", "Programmed=True");
    world.site.assert_status("taken.example", 404);
    world.site.assert_status("orders.example/api", 200);
    world.api.delete("Gateway shop/second");
    world.site.wait_for_status("taken.example", 200);
    world.wait_for_condition("HTTPRoute shop/taken", "Programmed=True");
}

pub(super) fn check_other_controllers_are_left_alone(world: &World) {
    let api = &world.api;
    api.apply(
        "GatewayClass foreign",
        json!({"spec": {"controllerName": "example.com/other"}}),
    );
    let listener = json!({"name": "http", "protocol": "HTTP", "port": 80});
    api.apply(
        "Gateway shop/foreign",
        json!({"spec": {"gatewayClassName": "foreign", "listeners": [listener]}}),
    );
    let untouched =
        || ["GatewayClass foreign", "Gateway shop/foreign"].map(|object| api.get(object));
    let before = untouched();

    let put_route = |parents: Value| {
        let rule = json!({"backendRefs": [service("orders")]});
        let spec = json!({"parentRefs": parents, "hostnames": ["shared.example"], "rules": [rule]});
        api.apply("HTTPRoute shop/shared", json!({"spec": spec}));
    };
    put_route(json!([{"name": "foreign"}]));

    let condition = json!({
        "type": "Accepted", "status": "True", "reason": "Accepted", "message": "",
        "lastTransitionTime": "2020-01-01T00:00:00Z",
    });
    let entry = json!({
        "parentRef": {"name": "foreign"},
        "controllerName": "example.com/other",
        "conditions": [condition],
    });
    api.apply(
        "HTTPRoute shop/shared",
        json!({"status": {"parents": [entry]}}),
    );

    let parents = || {
        api.get("HTTPRoute shop/shared")["status"]["parents"]
            .as_array()
            .unwrap()
            .clone()
    };
    let foreign = parents();

    put_route(json!([{"name": "foreign"}, {"name": "main"}]));
    world.wait_for_condition("HTTPRoute shop/shared", "Programmed=True");
    assert!(parents().contains(&foreign[0]), "{:?}", parents());
    put_route(json!([{"name": "foreign"}]));
    wait_for(
        "only the entry of the other controller is left",
        parents,
        |found| *found == foreign,
    );
    world.site.wait_for_status("shared.example", 404);
    assert_eq!(untouched(), before);
}

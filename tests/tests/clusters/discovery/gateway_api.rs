//! The controller for the Gateway API, with a real API server. This file has the steps that concern
//! the cluster: who owns which objects, freezes, outages and new leaders.

mod routes;
mod tls;
mod world;

use phalanx_tests::{Cluster, gwnode, namespace::in_own_network, until_true};
use serde_json::{Value, json};

use self::world::{CONTROLLER, World};
use super::registries::{relay::Mode, site::wait_for};
use crate::cli::doc_examples::gwnode_check;

const REGISTRY: &str = "registries:
  prod:
    type: kubernetes
    kubeconfig: prod
    gateway_api:
      addresses: [203.0.113.7]
      uses: {policies: [staff], upstreams: [legacy]}";

fn check_generated_objects_belong_to_the_controller(world: &World) {
    let site = &world.site;
    let name = "k8s.prod.shop.orders.http-0";
    site.fails(&format!("route delete {name}"), 1, "k8s.");
    site.fails(
        &format!("route set {name} --set upstream=legacy"),
        1,
        "k8s.",
    );
    let exported = site.must("export");
    assert!(!exported.contains("k8s."), "{exported}");
    site.feed("apply -f - --prune --wait all", &exported);
    site.assert_status("orders.example/api", 200);

    let whole = site.must("export --all-owners");
    assert!(whole.contains(name), "{whole}");
    gwnode_check(&whole).unwrap();

    // A route moves to Kubernetes without a gap.
    let before = site.revision();
    site.apply("routes: {moved: {hosts: [moved.example], respond: {status: 202}}}");
    world.put_plain_route("moved");
    world.wait_for_condition("HTTPRoute shop/moved", "Programmed=True");
    site.assert_status("moved.example", 202);
    site.must(&format!("rollback {before} --yes --wait all"));
    site.assert_served_by("moved.example", &[&world.orders]);
}

fn check_controller_waits_during_a_freeze(world: &World) {
    let site = &world.site;
    site.admin()
        .must("PUT", "/v1/cluster/freeze", &json!({"reason": "test"}));
    let revision = site.revision();
    world.put_plain_route("frozen");

    // Targets still change. That also gives the controller the time to see the route.
    world.api.put_slice(
        "shop/late",
        0,
        8080,
        &[json!({"addresses": ["10.99.9.9"], "conditions": {"ready": false}})],
    );
    site.wait_for_status("late.example", 503);
    site.assert_status("frozen.example", 404);
    assert_eq!(site.revision(), revision);

    site.admin()
        .must("DELETE", "/v1/cluster/freeze", &Value::Null);
    world.wait_for_condition("HTTPRoute shop/frozen", "Programmed=True");
    site.assert_status("frozen.example", 200);
}

fn check_new_leader_catches_up(world: &mut World) {
    world.put_plain_route("deleted");
    world.wait_for_condition("HTTPRoute shop/deleted", "Programmed=True");
    let revision = world.site.revision();
    let leader = world.site.cluster.leader();
    world.relay.reset(Mode::Cut);

    let writes = world.api.status_writes("HTTPRoute");
    world.api.delete("HTTPRoute shop/deleted");
    world.site.cluster.nodes[leader].kill();
    world
        .site
        .cluster
        .leader_among(&world.site.cluster.others(leader));
    world.site.cluster.nodes[leader].start();

    // Neither the new leader nor the restarted node needs the API server.
    wait_for(
        "the node is ready",
        || world.site.cluster.admin(leader).is_ready(),
        |is_ready| *is_ready,
    );
    world.site.assert_status("deleted.example", 200);

    world.relay.reset(Mode::Forward);
    world.site.wait_for_status("deleted.example", 404);
    // With a second status to wait for, the writes for the first translation are done.
    world.put_gateway(
        "third",
        &json!([{"name": "http", "protocol": "HTTP", "port": 81}]),
    );
    world.wait_for_listener("third", "http", "Accepted=False");
    assert_eq!(world.site.revision(), revision + 1);
    assert_eq!(world.api.status_writes("HTTPRoute"), writes);
}

fn check_nothing_is_deleted_without_a_class(world: &World) {
    let revision = world.site.revision();
    world.api.delete("GatewayClass phalanx");
    world
        .site
        .wait_for_problem("RegistryDown", &["prod", "GatewayClass", "CRDs"]);
    world.site.assert_status("orders.example/api", 200);
    assert_eq!(world.site.revision(), revision);
    world.api.apply(
        "GatewayClass phalanx",
        json!({"spec": {"controllerName": CONTROLLER}}),
    );
    world.site.wait_for_no_problem("RegistryDown");
}

fn check_removal(world: &World) {
    let site = &world.site;
    site.fails("registry delete prod", 1, "gateway_api");
    let planned = site.feed(
        "plan -f - -o json",
        "version: 1\nregistries: {prod: {type: kubernetes}}\n",
    );
    let planned: Value = serde_json::from_str(&planned).unwrap();
    assert_eq!(planned["unprotect"], json!(["gateway_api"]));
    site.fails(
        "registry set prod --remove gateway_api",
        1,
        "loses gateway_api",
    );
    site.must("registry set prod --remove gateway_api --unprotect gateway_api");

    for kind in ["route", "upstream", "certificate"] {
        let list = || site.must(&format!("{kind} list"));
        wait_for(&format!("no generated {kind} is left"), list, |listed| {
            !listed.contains("k8s.")
        });
    }
    site.wait_for_status("orders.example/api", 404);
    site.must("registry delete prod");
}

#[test]
fn the_setting_turns_the_controller_on_and_updates_it() {
    let setting = json!({"service": "gateway/phalanx"});
    let environment = [("PHALANX_GATEWAY_API".to_owned(), setting.to_string())];
    let cluster = Cluster::form_of(gwnode(), environment.into(), 1);
    let admin = cluster.admin(0);
    let has_controller = || {
        let answer = admin.ask("GET", "/v1/registries/prod", &Value::Null);
        answer.is_ok_and(|answer| String::from_utf8_lossy(&answer.body).contains("gateway/phalanx"))
    };
    until_true("the new cluster has the controller", has_controller);

    let document = json!({"version": 1, "registries": {"prod": {"type": "kubernetes"}}});
    let body = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &body);
    until_true("the controller is back", has_controller);

    let outdated = json!({"type": "kubernetes", "gateway_api": {"service": "gateway/old"}});
    let document = json!({"version": 1, "registries": {"prod": outdated}});
    let body = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &body);
    until_true("the controller follows the setting", has_controller);
}

#[test]
#[ignore = "needs kube-apiserver, etcd, ip and user namespaces: run `cargo xtask test`"]
fn the_config_and_the_status_follow_the_objects_in_kubernetes() {
    in_own_network(
        "discovery::gateway_api::the_config_and_the_status_follow_the_objects_in_kubernetes",
        || {
            let mut world = World::start();
            world.site.apply(REGISTRY);
            routes::check_first_route(&world);
            routes::check_grpc_route(&world);
            routes::check_bad_backends_heal(&world);
            routes::check_invalid_rules_block_nothing(&world);
            routes::check_objects_from_gwctl(&world);
            routes::check_listeners_never_share_a_host(&world);
            routes::check_other_controllers_are_left_alone(&world);
            tls::check_certificates(&world);
            tls::check_backend_tls(&world);
            tls::check_passthrough(&world);
            check_generated_objects_belong_to_the_controller(&world);
            check_controller_waits_during_a_freeze(&world);
            check_new_leader_catches_up(&mut world);
            check_nothing_is_deleted_without_a_class(&world);
            check_removal(&world);
        },
    );
}

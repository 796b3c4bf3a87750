//! Targets from a real Kubernetes API server and a real Consul agent.

pub(crate) mod api_server;
pub(crate) mod certificate;
mod consul;
mod outages;
mod program;
pub(crate) mod relay;
pub(crate) mod site;

use std::{fs, net::SocketAddr, thread};

use phalanx_tests::{
    Load, Origin, load::Client, namespace::in_own_network, origin::HELD, until, until_true,
};
use serde_json::{Value, json};

use self::{
    api_server::ApiServer,
    consul::Consul,
    relay::{Mode, Relay},
    site::{Site, pod_address, send, start_pod},
};

/// The files in which a node stores its targets. With so few services, the first has them all.
const STORED_TARGETS: [&str; 2] = ["dns-answers", "recent-answers"];

/// Adds the registries `east` and `dc1` at these addresses, with the upstreams `orders` and
/// `billing`.
fn add_registries(site: &Site, api: &ApiServer, consul: &Consul, [east, dc1]: [SocketAddr; 2]) {
    api.grant("phalanx", "discovery");
    site.feed("secret set east", &api.kubeconfig("phalanx", east));
    site.feed("secret set consul", &consul.create_token().secret);
    site.apply(&format!(
        "registries:
  east: {{type: kubernetes, kubeconfig: east, namespaces: [shop]}}
  dc1: {{type: consul, address: 'http://{dc1}', token: consul}}
upstreams:
  orders: {{targets: [{{registry: east, service: shop/orders, port: http, hold: 2m}}]}}
  billing: {{targets: [{{registry: dc1, service: billing, tags: [v2, eu], hold: 5m}}]}}
routes:
  orders: {{hosts: [orders.example], upstream: orders}}
  billing: {{hosts: [billing.example], upstream: billing}}"
    ));
}

fn endpoint(pod: &Origin, conditions: &Value) -> Value {
    json!({"addresses": [pod.address.ip()], "conditions": conditions, "zone": "east-1"})
}

fn check_states_of_endpoints(site: &Site, api: &ApiServer) {
    site.assert_status("orders.example", 503);
    let ready = start_pod();
    let leaving = start_pod();
    let starting = start_pod();
    let endpoints = [
        endpoint(&ready, &json!({})),
        endpoint(
            &leaving,
            &json!({"ready": false, "serving": true, "terminating": true}),
        ),
        endpoint(&starting, &json!({"ready": false})),
    ];
    let states = [
        (ready.address, "in_use"),
        (leaving.address, "terminating"),
        (starting.address, "not_ready"),
    ];
    api.put_slice("shop/orders", 0, 8080, &endpoints);
    site.wait_for_targets("orders", &states);
    site.assert_served_by("orders.example", &[&ready]);

    let listed: Value =
        serde_json::from_str(&site.must("targets --upstream orders -o json")).unwrap();
    for item in listed["items"].as_array().unwrap() {
        assert!(
            item["source"] == "kubernetes" && item["zone"] == "east-1",
            "{item}"
        );
    }

    api.put_slice("shop/orders", 0, 8080, &endpoints[1..]);
    site.wait_for_targets("orders", &states[1..]);
    site.assert_served_by("orders.example", &[&leaving]);
    api.put_slice("shop/orders", 0, 8080, &endpoints[2..]);
    site.wait_for_targets("orders", &states[2..]);
    site.assert_status("orders.example", 503);
    // A target that was not ready is not held.
    api.put_endpoints("shop/orders", &[]);
    site.wait_for_targets("orders", &[]);
}

fn check_slices_and_drains(site: &Site, api: &ApiServer) {
    let first = start_pod();
    let second = Origin::start_on(pod_address(8081));
    api.put_endpoints("shop/orders", &[first.address]);
    api.put_slice(
        "shop/orders",
        1,
        8080,
        &[endpoint(&first, &json!({"ready": true}))],
    );
    api.put_slice(
        "shop/orders",
        2,
        8081,
        &[endpoint(&second, &json!({"ready": true}))],
    );
    site.wait_for_targets(
        "orders",
        &[(first.address, "in_use"), (second.address, "in_use")],
    );

    site.fails("upstream drain orders 10.99.9.9:8080", 3, "10.99.9.9");
    site.must(&format!("upstream drain orders {}", first.address));
    site.wait_for_targets(
        "orders",
        &[(first.address, "drained"), (second.address, "in_use")],
    );
    site.assert_served_by("orders.example", &[&second]);

    // A request in flight finishes at a removed target.
    let proxy = site.proxies()[0];
    let request = thread::spawn(move || {
        send(proxy, "GET", &format!("orders.example{HELD}"))
            .unwrap()
            .status
    });
    until_true("the request has arrived", || second.held() == 1);
    api.delete("EndpointSlice shop/orders-2");
    site.wait_for_status("orders.example", 503);
    second.release();
    assert_eq!(request.join().unwrap(), 200);

    site.must(&format!("upstream undrain orders {}", first.address));
    api.delete("EndpointSlice shop/orders-1");
    site.wait_for_targets("orders", &[(first.address, "in_use")]);
}

fn check_empty_answers_are_held(site: &Site, api: &ApiServer) {
    site.apply(
        "upstreams: {brief: {targets: [{registry: east, service: shop/orders, port: http, hold: \
         1s}]}}",
    );
    let pod = start_pod();
    let gone = pod_address(8080);
    let both = [(pod.address, "in_use"), (gone, "in_use")];
    api.put_endpoints("shop/orders", &[pod.address, gone]);
    site.wait_for_targets("orders", &both);
    site.wait_for_targets("brief", &both);

    api.put_endpoints("shop/orders", &[]);
    site.wait_for_problem("TargetsHeld", &["orders"]);
    site.wait_for_targets("brief", &[]);
    site.wait_for_targets("orders", &both);
    // One of these requests tries the address at which nothing listens.
    for _ in 0..40 {
        drop(site.statuses("orders.example"));
    }
    site.wait_for_targets("orders", &both[..1]);
    site.assert_served_by("orders.example", &[&pod]);

    api.put_endpoints("shop/orders", &[pod.address]);
    site.wait_for_no_problem("TargetsHeld");

    site.apply(
        "upstreams: {brief: {targets: [{registry: east, service: shop/orders, port: htp}]}}",
    );
    site.wait_for_problem("NameUnresolved", &["upstream brief", "ports: http"]);
    site.apply(
        "upstreams: {brief: {targets: [{registry: east, service: shop/orders, port: http}]}}",
    );
    site.wait_for_no_problem("NameUnresolved");
}

fn check_tags_and_checks_of_consul(site: &Site, consul: &Consul) {
    let passing = start_pod();
    let warning = start_pod();
    let critical = start_pod();
    let untagged = start_pod();
    consul.register("billing", untagged.address, &["v2"], "passing");
    consul.register("billing", passing.address, &["eu", "v2", "more"], "passing");
    consul.register("billing", warning.address, &["eu", "v2"], "warning");
    consul.register("billing", critical.address, &["eu", "v2"], "critical");

    let states = [
        (passing.address, "in_use"),
        (warning.address, "in_use"),
        (critical.address, "not_ready"),
    ];
    site.wait_for_targets("billing", &states);
    site.assert_served_by("billing.example", &[&passing, &warning]);

    consul.deregister(critical.address);
    consul.deregister(warning.address);
    site.wait_for_targets("billing", &states[..1]);
    consul.deregister(passing.address);
    site.wait_for_problem("TargetsHeld", &["billing"]);
    site.assert_served_by("billing.example", &[&passing]);
}

#[test]
#[ignore = "needs kube-apiserver, etcd, consul, ip and user namespaces: run `cargo xtask test`"]
fn targets_follow_their_registry_and_stay_while_it_fails() {
    in_own_network(
        "discovery::registries::targets_follow_their_registry_and_stay_while_it_fails",
        || {
            let site = Site::form(1);
            let api = ApiServer::start();
            let consul = Consul::start();
            add_registries(&site, &api, &consul, [api_server::ADDRESS, consul::ADDRESS]);
            check_states_of_endpoints(&site, &api);
            check_slices_and_drains(&site, &api);
            check_empty_answers_are_held(&site, &api);
            check_tags_and_checks_of_consul(&site, &consul);
            outages::check_last_targets_stay(&site, &api, &consul);
        },
    );
}

/// Sends POST requests, which the gateway must not repeat, to both upstreams on all nodes.
fn start_posts(site: &Site) -> Load {
    let client = |proxy: SocketAddr, url: &'static str| {
        Box::new(move || match send(proxy, "POST", url) {
            Ok(answer) if answer.status == 200 => Ok(()),
            other => Err(format!("{url} on {proxy}: {other:?}")),
        }) as Client
    };
    let clients = |proxy| {
        [
            client(proxy, "orders.example"),
            client(proxy, "billing.example"),
        ]
    };
    Load::start_clients(site.proxies().into_iter().flat_map(clients).collect(), 60)
}

/// Replaces the instances in both registries with new pods, and waits until all nodes use them.
fn replace_pods(site: &Site, api: &ApiServer, consul: &Consul, old: &[Origin]) -> Vec<Origin> {
    let pods: Vec<Origin> = (0..3).map(|_| start_pod()).collect();
    let addresses: Vec<SocketAddr> = pods.iter().map(|pod| pod.address).collect();
    api.put_endpoints("shop/orders", &addresses);
    for address in &addresses {
        consul.register("billing", *address, &["v2", "eu"], "passing");
    }
    for pod in old {
        consul.deregister(pod.address);
    }

    let states: Vec<_> = addresses
        .iter()
        .map(|address| (*address, "in_use"))
        .collect();
    site.wait_for_targets("orders", &states);
    site.wait_for_targets("billing", &states);
    pods
}

/// Replaces all pods three times during a freeze. Returns the last pods.
fn check_replacements(site: &Site, api: &ApiServer, consul: &Consul) -> Vec<Origin> {
    let mut pods = replace_pods(site, api, consul, &[]);
    site.admin()
        .must("PUT", "/v1/cluster/freeze", &json!({"reason": "test"}));
    let revision = site.revision();
    let load = start_posts(site);
    for _ in 0..3 {
        let new = replace_pods(site, api, consul, &pods);
        let served: Vec<usize> = pods.iter().map(Origin::served).collect();
        load.wait_for_requests(30);
        assert_eq!(
            pods.iter().map(Origin::served).collect::<Vec<_>>(),
            served,
            "old pods get requests"
        );
        pods = new;
    }

    load.stop_without_failure();
    assert_eq!(site.revision(), revision);
    pods
}

/// Kills all nodes, and starts them again. The last node has lost its stored targets.
fn check_start_without_registries(site: &mut Site, pods: &[Origin]) {
    for node in &site.cluster.nodes {
        until(
            "the node has stored the last targets of both services",
            || {
                let stored = fs::read(node.data.join(STORED_TARGETS[0])).ok()?;
                let stored = String::from_utf8_lossy(&stored);
                let count = |pod: &Origin| stored.matches(&pod.address.to_string()).count();
                pods.iter().all(|pod| count(pod) >= 2).then_some(())
            },
        );
    }

    for node in site.cluster.nodes.iter_mut() {
        node.kill();
    }
    let files = STORED_TARGETS.map(|name| site.cluster.nodes[2].data.join(name));
    for file in files.iter().filter(|file| file.exists()) {
        fs::remove_file(file).unwrap();
    }
    for node in site.cluster.nodes.iter_mut() {
        node.start();
    }
    for node in &site.cluster.nodes {
        until_true("the node is ready", || node.admin.is_ready());
        for url in ["orders.example", "billing.example"] {
            assert_eq!(
                send(node.proxy, "POST", url).unwrap().status,
                200,
                "{url} on {}",
                node.proxy
            );
        }
    }
}

#[test]
#[ignore = "needs kube-apiserver, etcd, consul, ip and user namespaces: run `cargo xtask test`"]
fn no_request_fails_when_pods_change_or_nodes_start_without_registries() {
    in_own_network(
        "discovery::registries::no_request_fails_when_pods_change_or_nodes_start_without_registries",
        || {
            let mut site = Site::form(3);
            let api = ApiServer::start();
            let consul = Consul::start();
            let relays = [api_server::ADDRESS, consul::ADDRESS].map(Relay::start);
            add_registries(&site, &api, &consul, [relays[0].address, relays[1].address]);
            let pods = check_replacements(&site, &api, &consul);

            for relay in relays.iter() {
                relay.reset(Mode::Cut);
            }
            check_start_without_registries(&mut site, &pods);
            for relay in relays.iter() {
                relay.reset(Mode::Forward);
            }
            replace_pods(&site, &api, &consul, &pods);
        },
    );
}

//! A cluster whose controller follows a real API server, and the objects that most steps need.

use std::net::SocketAddr;

use phalanx_tests::{Origin, node::free_port, until_true};
use serde_json::{Value, json};

use crate::discovery::registries::{
    api_server::{self, ApiServer},
    relay::Relay,
    site::{Site, start_pod, wait_for},
};

pub(super) const CONTROLLER: &str = "phalanx.internal/gateway";

pub(super) struct World {
    pub(super) site: Site,
    pub(super) api: ApiServer,
    /// The nodes reach the API server through this relay.
    pub(super) relay: Relay,
    /// The addresses of the listener `proxy-tls`.
    pub(super) tls: Vec<SocketAddr>,
    /// The pod of the Service `shop/orders`.
    pub(super) orders: Origin,
}

impl World {
    /// Starts three nodes and the API server. The registry does not exist yet, but its secret does.
    pub(super) fn start() -> Self {
        let mut site = Site::form(3);
        let tls: Vec<SocketAddr> = (0..3).map(|_| free_port()).collect();
        for (node, address) in site.cluster.nodes.iter_mut().zip(&tls) {
            node.environment
                .insert("PHALANX_PROXY_TLS".to_owned(), address.to_string());
            node.kill();
            node.start();
        }

        let api = ApiServer::start();
        let relay = Relay::start(api_server::ADDRESS);
        api.install_crds();
        api.grant("phalanx", "discovery");
        api.grant("phalanx", "gateway-api");
        until_true("all nodes are ready", || {
            site.cluster.nodes.iter().all(|node| node.admin.is_ready())
        });
        site.feed("secret set prod", &api.kubeconfig("phalanx", relay.address));

        let world = Self {
            site,
            api,
            relay,
            tls,
            orders: start_pod(),
        };
        world.put_service("shop/orders", world.orders.address);
        world
    }

    /// Writes a Service with the port 80, and its only endpoint.
    pub(super) fn put_service(&self, name: &str, pod: SocketAddr) {
        self.api.put_endpoints(name, &[pod]);
        self.api.apply(
            &format!("Service {name}"),
            json!({"spec": {"ports": [{"name": "http", "port": 80}]}}),
        );
    }

    pub(super) fn put_gateway(&self, name: &str, listeners: &Value) {
        let spec = json!({"gatewayClassName": "phalanx", "listeners": listeners});
        self.api
            .apply(&format!("Gateway shop/{name}"), json!({"spec": spec}));
    }

    /// Writes the HTTPRoute `shop/NAME` for the host `NAME.example`.
    pub(super) fn put_route(&self, name: &str, gateway: &str, rules: &Value) {
        let hostname = format!("{name}.example");
        let spec =
            json!({"parentRefs": [{"name": gateway}], "hostnames": [hostname], "rules": rules});
        self.api
            .apply(&format!("HTTPRoute shop/{name}"), json!({"spec": spec}));
    }

    /// Writes a route of the Gateway `main` to the Service `orders`.
    pub(super) fn put_plain_route(&self, name: &str) {
        self.put_route(name, "main", &json!([{"backendRefs": [service("orders")]}]));
    }

    /// Waits until the current generation of an object has a condition, written as `Accepted=True`
    /// or `Accepted=False/Reason`. For a route or a policy, that is the entry of our controller.
    pub(super) fn wait_for_condition(&self, object: &str, expected: &str) {
        self.wait_in_status(object, expected, |status| {
            let entries = status["parents"]
                .as_array()
                .or(status["ancestors"].as_array());
            entries.map_or(Some(status), |entries| {
                entries
                    .iter()
                    .find(|one| one["controllerName"] == CONTROLLER)
            })
        });
    }

    /// Like [`World::wait_for_condition`], for a listener of the Gateway `shop/GATEWAY`.
    pub(super) fn wait_for_listener(&self, gateway: &str, listener: &str, expected: &str) {
        self.wait_in_status(&format!("Gateway shop/{gateway}"), expected, |status| {
            status["listeners"]
                .as_array()?
                .iter()
                .find(|one| one["name"] == listener)
        });
    }

    fn wait_in_status(
        &self,
        object: &str,
        expected: &str,
        select: impl Fn(&Value) -> Option<&Value>,
    ) {
        let read = || {
            let found = self.api.get(object);
            let conditions =
                select(&found["status"]).and_then(|entry| entry["conditions"].as_array());
            let is_current =
                |one: &&Value| one["observedGeneration"] == found["metadata"]["generation"];
            conditions
                .into_iter()
                .flatten()
                .filter(is_current)
                .map(describe)
                .collect::<Vec<_>>()
        };
        wait_for(&format!("{object} has {expected}"), read, |found| {
            found.iter().any(|one| one.starts_with(expected))
        });
    }

    /// Returns `attachedRoutes` of the first listener of the Gateway `main`.
    pub(super) fn attached_routes(&self) -> Option<u64> {
        self.api.get("Gateway shop/main")["status"]["listeners"][0]["attachedRoutes"].as_u64()
    }
}

fn describe(condition: &Value) -> String {
    let text = |field: &str| condition[field].as_str().unwrap_or_default();
    format!(
        "{}={}/{}: {}",
        text("type"),
        text("status"),
        text("reason"),
        text("message")
    )
}

/// Returns a `backendRef` to a Service.
pub(super) fn service(name: &str) -> Value {
    json!({"name": name, "port": 80})
}

/// Returns the `matches` for a path prefix.
pub(super) fn prefix(path: &str) -> Value {
    json!([{"path": {"type": "PathPrefix", "value": path}}])
}

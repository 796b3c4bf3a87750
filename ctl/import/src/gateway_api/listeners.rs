//! The listeners of a route, except for listeners that may be internal.

use std::net::{IpAddr, SocketAddr};

use kubernetes::Reference;

use super::{Manifests, fields::to_json, hosts, name, refers_to, spec_list};
use crate::{
    listener::{self, INTERNAL, Listener, Reach},
    node::Node,
    rule::Rule,
};

/// Words by which users and cloud providers mark an internal load balancer.
const PRIVATE_WORDS: [&str; 4] = ["internal", "private", "intranet", "rilb"];

fn is_http(listener: &Node) -> bool {
    matches!(listener.text("protocol"), Some("HTTP" | "HTTPS"))
}

/// True if an entry of `parentRefs` selects a listener of its gateway.
fn selects(parent: &Node, listener: &Node) -> bool {
    let port = listener
        .text("port")
        .and_then(|port| port.parse().ok())
        .unwrap_or_default();
    serde_json::from_value::<Reference>(to_json("parentRefs", parent)).is_ok_and(|parent| {
        parent.selects_listener(listener.text("name").unwrap_or_default(), port)
    })
}

/// True if the name, the class or an annotation of a gateway asks for an internal load balancer.
fn is_private(gateway: &Node) -> bool {
    let class = gateway
        .at(&["spec", "gatewayClassName"])
        .and_then(Node::as_text)
        .unwrap_or_default();
    let owners = [
        gateway.get("metadata"),
        gateway.at(&["spec", "infrastructure"]),
    ];
    let mut annotations = owners
        .into_iter()
        .flatten()
        .flat_map(|owner| owner.entries("annotations"));
    has_private_word(name(gateway))
        || has_private_word(class)
        || annotations.any(|(key, value)| is_private_annotation(key, value))
}

fn is_private_annotation(key: &str, value: &Node) -> bool {
    let key = key.rsplit('/').next().unwrap_or(key);
    let value = value.as_text().unwrap_or_default().to_ascii_lowercase();
    let is_private_switch = key.contains("balancer") && has_private_word(key);
    PRIVATE_WORDS.contains(&value.as_str()) || (is_private_switch && value != "false")
}

fn has_private_word(text: &str) -> bool {
    PRIVATE_WORDS.into_iter().any(|word| text.contains(word))
}

/// Returns the addresses of a listener of a gateway.
fn addresses(gateway: &Node, listener: &Node) -> Vec<Listener> {
    // A TCP route keeps a port of its own.
    let port = match listener.number("port") {
        Some(port) if is_http(listener) => u16::try_from(port).unwrap_or(80),
        _ => 80,
    };
    let mut all: Vec<Listener> = spec_list(gateway, "addresses")
        .iter()
        .filter_map(|address| address.text("value")?.parse::<IpAddr>().ok())
        .map(|ip| Listener::parse(&SocketAddr::new(ip, port).to_string()))
        .collect();

    // Most gateways get their address from a controller.
    if all.is_empty() {
        let mut any = Listener::parse(&port.to_string());
        if is_private(gateway) {
            any.host = name(gateway).to_owned();
            any.reach = Reach::Private;
        }
        all.push(any);
    }

    let is_tls = listener.text("protocol") == Some("HTTPS");
    all.into_iter()
        .map(|address| Listener { is_tls, ..address })
        .collect()
}

impl<'m> Manifests<'m> {
    /// Returns the most public listeners to which a route is attached. Reports the route and
    /// returns `None` if it may be internal.
    pub(super) fn listeners(&mut self, route: &Node, spec: &Node) -> Option<Vec<&'m Node>> {
        let is_http_route = matches!(route.text("kind"), Some("HTTPRoute" | "GRPCRoute"));
        let fits = |listener: &Node| {
            is_http(listener) == is_http_route && hosts(spec, &[listener]).is_some()
        };
        let mut attached: Vec<(&'m Node, Listener)> = Vec::new();
        let mut all = Vec::<Listener>::new();
        for gateway in self.gateways() {
            for listener in spec_list(gateway, "listeners") {
                let is_parent =
                    |parent: &Node| refers_to(parent, route, gateway) && selects(parent, listener);
                let addresses = addresses(gateway, listener);
                if is_http(listener) {
                    all.extend_from_slice(&addresses);
                }
                if spec.list("parentRefs").iter().any(is_parent) {
                    attached.extend(addresses.into_iter().map(|address| (listener, address)));
                }
            }
        }

        let fitting = || attached.iter().filter(|(listener, _)| fits(listener));
        let own: Vec<Listener> = fitting().map(|(_, address)| address.clone()).collect();
        let mut kept: Vec<&'m Node> = Vec::new();
        for (listener, address) in &attached {
            let site =
                fitting().filter(|(other, _)| other.text("hostname") == listener.text("hostname"));
            let site: Vec<Listener> = site.map(|(_, address)| address.clone()).collect();
            if !listener::is_internal(&site, &all) && !address.is_outranked(&own) {
                kept.push(*listener);
            }
        }

        kept.dedup_by(|left, right| std::ptr::eq(*left, *right));
        if !own.is_empty() && !kept.iter().copied().any(fits) {
            let text = format!(
                "this route {INTERNAL}. To open it, import it in a file with only its own gateway \
                 and listener. Add a policy `ip` unless it is for all clients"
            );
            self.output.skip(&route.position, name(route), &text);
            return None;
        }

        self.output
            .report_reach(&own, &all, &Rule::new(name(route), &route.position));
        Some(kept)
    }
}

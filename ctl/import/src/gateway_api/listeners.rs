//! Finds the Gateway listeners that serve a route, leaving out listeners that may be internal.
//!
//! Phalanx serves all HTTP routes on the same addresses, so importing a route from an internal
//! listener would publish the route. Here, a *listener* is an entry of a Gateway's
//! `spec.listeners`, and an *address* is an IP address and port on which it accepts clients.
//!
//! Without IP addresses, the import decides by the gateway's name, class and annotations.

use std::net::{IpAddr, SocketAddr};

use kubernetes::Reference;

use super::{
    Manifests, fields::to_json, hosts, name, permissions::listener_refusal, refers_to, spec_list,
};
use crate::{
    listener::{INTERNAL, Listener as ListenAddress, Reach, how_to_keep_port, is_internal},
    node::Node,
    rule::Rule,
};

/// Words by which users and cloud providers mark an internal load balancer. `rilb` is GKE's
/// regional internal load balancer.
const PRIVATE_WORDS: [&str; 4] = ["internal", "private", "intranet", "rilb"];
const HTTP_PORT: u16 = 80;

/// One address of a listener that a route selects in its `parentRefs`.
struct Attachment<'m> {
    listener: &'m Node,
    address: ListenAddress,
}

fn is_http(listener: &Node) -> bool {
    matches!(listener.text("protocol"), Some("HTTP" | "HTTPS"))
}

fn is_http_route(route: &Node) -> bool {
    matches!(route.text("kind"), Some("HTTPRoute" | "GRPCRoute"))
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
    let annotated_sections = [
        gateway.get("metadata"),
        gateway.at(&["spec", "infrastructure"]),
    ];
    let mut annotations = annotated_sections
        .into_iter()
        .flatten()
        .flat_map(|section| section.entries("annotations"));
    has_private_word(name(gateway))
        || has_private_word(class)
        || annotations.any(|(key, value)| is_private_annotation(key, value))
}

/// True for annotations such as `networking.gke.io/load-balancer-type: Internal` and
/// `service.beta.kubernetes.io/aws-load-balancer-internal: "true"`.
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
fn listen_addresses(gateway: &Node, listener: &Node) -> Vec<ListenAddress> {
    // A TCP route keeps its own port after the import, so an unusual port must not make the route
    // look internal. With the standard port, only the IP address decides.
    let port = match listener.number("port") {
        Some(port) if is_http(listener) => u16::try_from(port).unwrap_or(HTTP_PORT),
        _ => HTTP_PORT,
    };
    let mut addresses: Vec<ListenAddress> = spec_list(gateway, "addresses")
        .iter()
        .filter_map(|address| address.text("value")?.parse::<IpAddr>().ok())
        .map(|ip| ListenAddress::parse(&SocketAddr::new(ip, port).to_string()))
        .collect();

    // Most gateways get their address from a controller.
    if addresses.is_empty() {
        let mut wildcard = ListenAddress::parse(&port.to_string());
        if is_private(gateway) {
            // The name stands in for the unknown address, to tell private gateways apart.
            wildcard.host = name(gateway).to_owned();
            wildcard.reach = Reach::Private;
        }
        addresses.push(wildcard);
    }

    let is_tls = listener.text("protocol") == Some("HTTPS");
    addresses
        .into_iter()
        .map(|address| ListenAddress { is_tls, ..address })
        .collect()
}

/// Returns the addresses of the attachments whose listener has the same hostname as `listener`.
fn addresses_with_hostname(attachments: &[&Attachment<'_>], listener: &Node) -> Vec<ListenAddress> {
    attachments
        .iter()
        .filter(|attachment| attachment.listener.text("hostname") == listener.text("hostname"))
        .map(|attachment| attachment.address.clone())
        .collect()
}

impl<'m> Manifests<'m> {
    /// Returns the most public listeners to which a route is attached. Reports the route and
    /// returns `None` if it may be internal, or if its gateways don't admit it.
    pub(super) fn select_listeners(&mut self, route: &Node, spec: &Node) -> Option<Vec<&'m Node>> {
        let attachments = match self.attachments(route, spec) {
            Ok(attachments) => attachments,
            Err(text) => {
                self.output.skip(&route.position, name(route), &text);
                return None;
            }
        };

        let can_serve_route = |listener: &Node| hosts(spec, &[listener]).is_some();
        let http_addresses = self.http_addresses();
        let usable: Vec<&Attachment<'m>> = attachments
            .iter()
            .filter(|attachment| can_serve_route(attachment.listener))
            .collect();
        let route_addresses: Vec<ListenAddress> = usable
            .iter()
            .map(|attachment| attachment.address.clone())
            .collect();

        // Keep a listener if its hostname is public and the route has no more public address.
        let mut public_listeners: Vec<&'m Node> = Vec::new();
        for Attachment { listener, address } in &attachments {
            let hostname_addresses = addresses_with_hostname(&usable, listener);
            let is_hostname_public = !is_internal(&hostname_addresses, &http_addresses);
            if is_hostname_public && !address.is_outranked(&route_addresses) {
                public_listeners.push(*listener);
            }
        }
        // A listener was added once per address. Compare pointers, because different gateways can
        // have listeners with equal content.
        public_listeners.dedup_by(|left, right| std::ptr::eq(*left, *right));

        let is_only_internal =
            !route_addresses.is_empty() && !public_listeners.iter().copied().any(can_serve_route);
        if is_only_internal {
            let text = format!(
                "this route {INTERNAL}. To open it, import it in a file with only its own gateway \
                 and listener. Add a policy `ip` unless it is for all clients{}",
                how_to_keep_port(&route_addresses)
            );
            self.output.skip(&route.position, name(route), &text);
            return None;
        }

        // This rule only gives the report the name and position of the route.
        let rule = Rule::new(name(route), &route.position);
        self.output
            .report_reach(&route_addresses, &http_addresses, &rule);
        if is_http_route(route) {
            self.output
                .add_site(route_addresses, &route.position, Some(rule.origin()));
        }
        Some(public_listeners)
    }

    /// Returns the addresses of the HTTP and HTTPS listeners of all gateways.
    fn http_addresses(&self) -> Vec<ListenAddress> {
        let mut addresses = Vec::new();
        for gateway in self.gateways() {
            for listener in spec_list(gateway, "listeners") {
                let listener_addresses = listen_addresses(gateway, listener);
                if is_http(listener) {
                    addresses.extend(listener_addresses);
                }
            }
        }
        addresses
    }

    /// Returns every address of every listener that the route's `parentRefs` select, and that
    /// admits the route. Fails if the file has gateways of the route, and none admits it.
    fn attachments(&self, route: &Node, spec: &Node) -> Result<Vec<Attachment<'m>>, String> {
        let mut attachments = Vec::new();
        let mut refusal = None;
        for gateway in self.gateways() {
            let parents: Vec<&Node> = spec
                .list("parentRefs")
                .iter()
                .filter(|parent| refers_to(parent, route, gateway))
                .collect();
            if !parents.is_empty() && refusal.is_none() {
                refusal = Some(format!(
                    "no listener of the gateway `{}` fits the route's kind, `sectionName` and \
                     `port`. Correct `parentRefs`, or add the listener",
                    name(gateway)
                ));
            }

            for listener in spec_list(gateway, "listeners") {
                let Some(parent) = parents.iter().find(|parent| selects(parent, listener)) else {
                    continue;
                };
                if is_http(listener) != is_http_route(route) {
                    continue;
                }
                if let Some(reason) = listener_refusal(&self.objects, route, parent, listener) {
                    refusal = Some(format!(
                        "the listener `{}` of the gateway `{}` {reason}",
                        listener.text("name").unwrap_or_default(),
                        name(gateway)
                    ));
                    continue;
                }
                for address in listen_addresses(gateway, listener) {
                    attachments.push(Attachment { listener, address });
                }
            }
        }

        match refusal {
            Some(refusal) if attachments.is_empty() => Err(refusal),
            _ => Ok(attachments),
        }
    }
}

//! The listeners of a route, without those that may be internal.

use std::net::{IpAddr, SocketAddr};

use super::{Manifests, hosts, name, refers_to};
use crate::{
    listener::{self, INTERNAL, Listener, Port, Reach},
    node::Node,
    rule::Rule,
};

fn is_http(listener: &Node) -> bool {
    matches!(listener.text("protocol"), Some("HTTP" | "HTTPS"))
}

/// Returns the addresses of a listener of a gateway.
fn addresses(gateway: &Node, listener: &Node) -> Vec<Listener> {
    let port = listener.number("port").and_then(|port| u16::try_from(port).ok()).unwrap_or(80);
    let given = gateway.get("spec").into_iter().flat_map(|spec| spec.list("addresses"));
    let ips = given.filter_map(|address| address.text("value")?.parse::<IpAddr>().ok());
    let mut all: Vec<Listener> =
        ips.map(|ip| Listener::parse(&SocketAddr::new(ip, port).to_string())).collect();
    // Most gateways get their address from a controller, so only their names tell.
    let class = gateway.at(&["spec", "gatewayClassName"]).and_then(Node::as_text).unwrap_or_default();
    let names = format!("{} {class}", name(gateway));
    if all.is_empty() {
        let mut any = Listener::parse(&port.to_string());
        if ["internal", "private"].into_iter().any(|word| names.contains(word)) {
            (any.host, any.reach) = (name(gateway).to_owned(), Reach::Private);
        }
        all.push(any);
    }
    // A TCP route keeps a port of its own.
    if !is_http(listener) {
        all.iter_mut().for_each(|address| address.port = Port::Standard);
    }
    all
}

impl<'m> Manifests<'m> {
    /// Returns the listeners to which a route is attached, without those that are less public than the
    /// others. Reports the route and returns `None` if it may be internal.
    pub(super) fn listeners(&mut self, route: &Node, spec: &Node) -> Option<Vec<&'m Node>> {
        let is_http_route = matches!(route.text("kind"), Some("HTTPRoute" | "GRPCRoute"));
        let mut attached: Vec<(&'m Node, Vec<Listener>)> = Vec::new();
        let (mut own, mut all) = (Vec::<Listener>::new(), Vec::<Listener>::new());
        for &(_, gateway) in self.objects.iter().filter(|(kind, _)| *kind == "Gateway") {
            for listener in gateway.get("spec").into_iter().flat_map(|spec| spec.list("listeners")) {
                let is_parent = |parent: &Node| {
                    refers_to(parent, route, gateway)
                        && parent.text("sectionName").is_none_or(|name| listener.text("name") == Some(name))
                        && parent.number("port").is_none_or(|port| listener.number("port") == Some(port))
                };
                let found = addresses(gateway, listener);
                all.extend(found.iter().filter(|_| is_http(listener)).cloned());
                if spec.list("parentRefs").iter().any(is_parent) {
                    let fits = is_http(listener) == is_http_route && hosts(spec, &[listener]).is_some();
                    own.extend(found.iter().filter(|_| fits).cloned());
                    attached.push((listener, found));
                }
            }
        }
        if listener::is_internal(&own, &all) {
            let text = format!("this route {INTERNAL}. To publish it, write it by hand with a policy `ip`");
            self.output.skip(&route.position, name(route), &text);
            return None;
        }
        self.output.report_reach(&own, &all, &Rule::new(name(route), &route.position));
        let is_outranked = |one: &Listener| own.iter().any(|other| other.covers(one) && !one.covers(other));
        let (lesser, widest): (Vec<_>, Vec<_>) =
            attached.into_iter().partition(|(_, found)| found.iter().all(is_outranked));
        // HTTPS for a host that is public anyway opens nothing.
        let adds_only_tls = |(one, _): &&(&Node, Vec<Listener>)| {
            one.text("protocol") == Some("HTTPS")
                && widest.iter().any(|(other, _)| other.text("hostname") == one.text("hostname"))
        };
        Some(
            widest.iter().chain(lesser.iter().filter(adds_only_tls)).map(|(listener, _)| *listener).collect(),
        )
    }
}

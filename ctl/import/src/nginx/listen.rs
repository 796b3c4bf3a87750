//! `listen`: the addresses, ports and schemes of a server.

use super::{reply, syntax::Directive};
use crate::listener::{Listener, Port};

/// Returns the ports of a server.
pub(super) fn ports(server: &Directive) -> Vec<u16> {
    let port = |listen: &Directive| listen.first().rsplit(':').next().and_then(|port| port.parse().ok());
    let ports: Vec<u16> = server.all("listen").map(|listen| port(listen).unwrap_or(80)).collect();
    if ports.is_empty() { vec![80] } else { ports }
}

/// Returns the listeners of a server.
pub(super) fn listeners(server: &Directive) -> Vec<Listener> {
    let all: Vec<Listener> = server.all("listen").map(|listen| Listener::parse(listen.first())).collect();
    if all.is_empty() { vec![Listener::parse("80")] } else { all }
}

pub(super) fn is_marked_default(server: &Directive) -> bool {
    server.all("listen").any(|listen| listen.has("default_server") || listen.has("default"))
}

pub(super) fn is_tls(listen: &Directive) -> bool {
    listen.has("ssl") || listen.has("quic") || listen.first().rsplit(':').next() == Some("443")
}

/// Removes each `listen` that is less public than another one of the server, so that its scheme and
/// its `default_server` don't apply to all clients.
pub(super) fn keep_most_public(server: &mut Directive) {
    let all: Vec<(Listener, bool)> =
        server.all("listen").map(|listen| (Listener::parse(listen.first()), is_tls(listen))).collect();
    let is_outranked = |listen: &Directive| {
        let own = Listener::parse(listen.first());
        // HTTP and HTTPS need two ports, so only the address tells them apart.
        let mut rivals = all.iter().filter(|(other, tls)| *tls == is_tls(listen) || other.reach > own.reach);
        rivals.any(|(other, _)| other.covers(&own) && !own.covers(other))
    };
    server.block.retain(|directive| directive.name != "listen" || !is_outranked(directive));
}

pub(super) fn forwards(server: &Directive) -> bool {
    server.contains(&|directive: &Directive| directive.name.ends_with("_pass"))
}

/// Returns the listeners of all servers. Clients need not use the port of a server that only
/// redirects or shows statistics, so such a port is ignored.
pub(super) fn all_listeners(servers: &[&Directive]) -> Vec<Listener> {
    let is_auxiliary = |directive: &Directive| match directive.name.as_str() {
        "return" | "rewrite" => reply::is_to_https(directive),
        name => name == "stub_status",
    };
    let mut all = Vec::new();
    for server in servers {
        let is_ignored = !forwards(server) && server.contains(&is_auxiliary);
        for listener in listeners(server) {
            all.push(if is_ignored { Listener { port: Port::Ignored, ..listener } } else { listener });
        }
    }
    all
}

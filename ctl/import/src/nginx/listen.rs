//! `listen`: the addresses, ports and schemes of a server.

use std::collections::HashMap;

use super::syntax::Directive;
use crate::listener::{self, Listener, Reach};

fn parse(listen: &Directive) -> Listener {
    let listener = Listener::parse(listen.first());
    Listener {
        is_tls: listener.is_tls || listen.has("ssl") || listen.has("quic"),
        ..listener
    }
}

/// Returns the listeners of a server. Without `listen`, nginx uses port 80.
pub(super) fn listeners(server: &Directive) -> Vec<Listener> {
    let configured: Vec<Listener> = server.all("listen").map(parse).collect();
    if configured.is_empty() {
        vec![Listener::parse("80")]
    } else {
        configured
    }
}

/// Returns the listeners of a server that a node can have too: those with a TCP port.
pub(super) fn tcp_listeners(server: &Directive) -> Vec<Listener> {
    if !server.has_child("listen") {
        return listeners(server);
    }
    let is_all_tls = server.all("ssl").any(|ssl| ssl.first() == "on");
    server
        .all("listen")
        .filter(|listen| !listen.first().starts_with("unix:") && !listen.has("quic"))
        .map(parse)
        .map(|listener| Listener {
            is_tls: listener.is_tls || is_all_tls,
            ..listener
        })
        .collect()
}

pub(super) fn has_port(server: &Directive, port: u16) -> bool {
    listeners(server)
        .iter()
        .any(|listener| listener.port == port)
}

/// True if a `listen` of the server has `default_server`, or its old spelling `default`.
pub(super) fn is_marked_default(server: &Directive) -> bool {
    server
        .all("listen")
        .any(|listen| listen.has("default_server") || listen.has("default"))
}

/// The servers to which nginx sends unknown hosts: a port's `default_server`, or else its first
/// server.
pub(super) struct DefaultServers<'n>(HashMap<u16, &'n Directive>);

impl<'n> DefaultServers<'n> {
    pub(super) fn new(servers: &[&'n Directive]) -> Self {
        let mut by_port = HashMap::new();
        let marked = servers.iter().filter(|server| is_marked_default(server));
        for &server in marked.chain(servers) {
            for listener in listeners(server) {
                by_port.entry(listener.port).or_insert(server);
            }
        }
        Self(by_port)
    }

    pub(super) fn get(&self, port: u16) -> Option<&'n Directive> {
        self.0.get(&port).copied()
    }
}

/// Removes each `listen` that is less public than another one of the server, so that its scheme and
/// its `default_server` don't apply to all clients.
pub(super) fn keep_most_public(server: &mut Directive) {
    let server_listeners = listeners(server);
    server.block.retain(|directive| {
        directive.name != "listen" || !parse(directive).is_outranked(&server_listeners)
    });
}

/// True if the server contains `proxy_pass`, `grpc_pass` or a similar directive.
pub(super) fn forwards(server: &Directive) -> bool {
    server.contains(&|directive: &Directive| directive.name.ends_with("_pass"))
}

/// True if the server forwards requests, or serves the files of a whole site.
fn is_site(server: &Directive) -> bool {
    let mut blocks = server
        .all("location")
        .filter(|location| location.first() == "/")
        .chain([server]);
    let serves_files = |block: &Directive| block.has_child("root") || block.has_child("try_files");
    forwards(server) || blocks.any(serves_files)
}

/// True if the server listens only on loopback addresses or Unix sockets.
fn is_local(server: &Directive) -> bool {
    listeners(server)
        .iter()
        .all(|listener| listener.reach == Reach::Local)
}

/// Returns the servers that may be internal, and then the public servers.
///
/// A server is internal if it is less reachable than some site (see [`is_site`]), or if it listens
/// only on loopback while other servers don't. Servers for redirects or health checks don't count
/// as sites, because they say little about the intended clients.
pub(super) fn split_internal<'n>(
    servers: &[&'n Directive],
) -> (Vec<&'n Directive>, Vec<&'n Directive>) {
    let sites = servers.iter().copied().filter(|server| is_site(server));
    let site_listeners = listener::distinct(sites.flat_map(listeners));
    let is_all_local = servers.iter().copied().all(is_local);
    let is_internal = |server: &&Directive| {
        listener::is_internal(&listeners(server), &site_listeners)
            || (is_local(server) && !is_all_local)
    };
    servers.iter().copied().partition(is_internal)
}

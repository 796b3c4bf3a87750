//! `listen`: the addresses, ports and schemes of a server.

use super::syntax::Directive;
use crate::listener::{self, Listener, Reach};

fn parse(listen: &Directive) -> Listener {
    let listener = Listener::parse(listen.first());
    Listener {
        is_tls: listener.is_tls || listen.has("ssl") || listen.has("quic"),
        ..listener
    }
}

/// Returns the listeners of a server.
pub(super) fn listeners(server: &Directive) -> Vec<Listener> {
    let all: Vec<Listener> = server.all("listen").map(parse).collect();
    if all.is_empty() {
        vec![Listener::parse("80")]
    } else {
        all
    }
}

pub(super) fn has_port(server: &Directive, port: u16) -> bool {
    listeners(server)
        .iter()
        .any(|listener| listener.port == port)
}

pub(super) fn is_marked_default(server: &Directive) -> bool {
    server
        .all("listen")
        .any(|listen| listen.has("default_server") || listen.has("default"))
}

/// Removes each `listen` that is less public than another one of the server, so that its scheme and
/// its `default_server` don't apply to all clients.
pub(super) fn keep_most_public(server: &mut Directive) {
    let all = listeners(server);
    server
        .block
        .retain(|directive| directive.name != "listen" || !parse(directive).is_outranked(&all));
}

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

/// Returns the servers that may be internal, and the public servers. Redirects and health checks
/// say little about the clients of a site, so servers that are no sites outrank only loopback
/// addresses.
pub(super) fn split_internal<'n>(
    all: &[&'n Directive],
) -> (Vec<&'n Directive>, Vec<&'n Directive>) {
    let sites: Vec<Listener> = all
        .iter()
        .copied()
        .filter(|server| is_site(server))
        .flat_map(listeners)
        .collect();
    let is_local = |server: &Directive| {
        listeners(server)
            .iter()
            .all(|listener| listener.reach == Reach::Local)
    };
    let is_all_local = all.iter().copied().all(is_local);
    let is_internal = |server: &&Directive| {
        listener::is_internal(&listeners(server), &sites) || is_local(server) && !is_all_local
    };
    all.iter().copied().partition(is_internal)
}

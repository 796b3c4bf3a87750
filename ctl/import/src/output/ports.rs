//! Reports the ports that the nodes need, and the routes that these ports expose to more clients.

use super::Output;
use crate::{
    Effect, SourcePosition,
    listener::{self, Listener},
    report::Origin,
    text,
};

/// A part of the old config that is opened, with its listeners.
#[derive(Debug)]
pub(super) struct Site {
    listeners: Vec<Listener>,
    position: SourcePosition,
    /// `None` if the site has no routes of its own.
    routes: Option<Origin>,
}

impl Site {
    /// True if the site has the scheme of `other`, but not its port. The importers have their own
    /// findings about schemes.
    fn gains(&self, other: &Listener) -> bool {
        self.listeners.iter().any(|own| own.is_tls == other.is_tls)
            && self.listeners.iter().all(|own| own.port != other.port)
    }
}

/// Returns the listeners that a node can bind together, by scheme and port. A port has only one
/// scheme, and its most public addresses include the others.
fn needed_listeners(all: &[Listener]) -> Vec<&Listener> {
    let mut needed = Vec::new();
    for listener in all {
        let is_replaced = all.iter().any(|other| {
            other.port == listener.port
                && (other.reach, other.is_tls) > (listener.reach, listener.is_tls)
        });
        if !is_replaced {
            needed.push(listener);
        }
    }
    needed.sort_by_key(|listener| (listener.is_tls, listener.port, listener.is_ipv6));
    needed
}

/// Returns the step that gives the nodes these listeners.
fn describe_flags(needed: &[&Listener]) -> String {
    let mut flags: Vec<String> = needed
        .iter()
        .map(|listener| format!("{} {}", listener.flag(), listener.node_address()))
        .collect();
    text::remove_repeats(&mut flags);
    let mut step = format!(
        "each node needs these ports: gwnode run {}",
        flags.join(" ")
    );

    let mut tls = needed.iter().filter(|listener| listener.is_tls).peekable();
    if tls.peek().is_some() && !tls.any(|listener| listener.has_standard_port()) {
        step.push_str(". Note that `https_redirect` leads to port 443");
    }
    step
}

impl Output {
    /// Records the listeners of a part of the old config that is opened.
    pub(crate) fn add_site(
        &mut self,
        listeners: Vec<Listener>,
        position: &SourcePosition,
        routes: Option<Origin>,
    ) {
        self.sites.push(Site {
            listeners,
            position: position.clone(),
            routes,
        });
    }

    /// Reports the ports of all sites, unless these are only 80 and 443.
    pub(super) fn report_ports(&mut self) {
        let sites = std::mem::take(&mut self.sites);
        let all = listener::distinct(sites.iter().flat_map(|site| &site.listeners).cloned());
        let needed = needed_listeners(&all);
        for site in &sites {
            if !site.listeners.iter().all(Listener::has_standard_port) {
                self.report_step(&site.position, describe_flags(&needed));
            }

            let mut gained: Vec<String> = needed
                .iter()
                .filter(|listener| site.gains(listener))
                .map(|listener| listener.port.to_string())
                .collect();
            gained.dedup();
            if let Some(routes) = &site.routes
                && !gained.is_empty()
            {
                let text = format!(
                    "the nodes serve each route on all their ports, so clients now also reach this \
                     on port {}. To prevent that, add `port` to each `match`",
                    gained.join(" and ")
                );
                self.findings
                    .add_rule(Effect::Changed, &site.position, &text, routes.clone());
            }
        }
    }
}

//! The block `http`, indexed so that the work for one server does not grow with the others.

use std::{cell::RefCell, collections::HashMap};

use super::{
    listen::DefaultServers,
    syntax::{Directive, named},
};

/// The directives in `http`.
pub(super) struct Http<'n> {
    /// The settings, and then the definitions.
    pub(super) all: &'n [Directive],
    /// The directives that servers inherit.
    pub(super) settings: &'n [Directive],
    pub(super) maps: Vec<&'n Directive>,
    pub(super) default_servers: DefaultServers<'n>,
    /// The servers, by the address of their block.
    servers: HashMap<usize, &'n Directive>,
    /// The upstreams, by their name in lower case.
    upstreams: HashMap<String, &'n Directive>,
    /// The zones of limits, by their directive and their name.
    zones: HashMap<[String; 2], &'n Directive>,
    /// A cache of the variables from which each variable is computed.
    pub(super) variable_sources: RefCell<HashMap<String, Vec<String>>>,
    /// A cache of whether each variable reaches only response headers and logs.
    pub(super) passive_variables: RefCell<HashMap<String, bool>>,
}

/// True for a directive of which a config may have one for each server. No block inherits it.
fn is_definition(directive: &Directive) -> bool {
    matches!(
        directive.name.as_str(),
        "server" | "upstream" | "map" | "limit_req_zone" | "limit_conn_zone"
    )
}

impl<'n> Http<'n> {
    pub(super) fn new(directives: &'n mut [Directive]) -> Self {
        directives.sort_by_key(is_definition);
        let all: &'n [Directive] = directives;
        let (settings, definitions) =
            all.split_at(all.partition_point(|directive| !is_definition(directive)));

        let mut upstreams = HashMap::new();
        let mut zones = HashMap::new();
        for directive in definitions {
            if directive.name == "upstream" {
                upstreams
                    .entry(directive.first().to_ascii_lowercase())
                    .or_insert(directive);
            } else if let Some(zone) = directive.option("zone") {
                let name = zone.split(':').next().unwrap_or_default();
                zones
                    .entry([directive.name.clone(), name.to_owned()])
                    .or_insert(directive);
            }
        }

        let servers = Vec::from_iter(named(all, "server"));
        Self {
            all,
            settings,
            maps: named(all, "map").collect(),
            default_servers: DefaultServers::new(&servers),
            servers: servers
                .into_iter()
                .map(|server| (server.block.as_ptr().addr(), server))
                .collect(),
            upstreams,
            zones,
            variable_sources: RefCell::default(),
            passive_variables: RefCell::default(),
        }
    }

    /// Returns the server that has this block.
    pub(super) fn find_server(&self, block: &[Directive]) -> Option<&'n Directive> {
        self.servers.get(&block.as_ptr().addr()).copied()
    }

    pub(super) fn find_upstream(&self, name: &str) -> Option<&'n Directive> {
        self.upstreams.get(&name.to_ascii_lowercase()).copied()
    }

    /// Returns the `limit_req_zone` or `limit_conn_zone` of a limit.
    pub(super) fn find_zone(&self, limit: &Directive) -> Option<&'n Directive> {
        let name = limit.option("zone").unwrap_or(limit.first());
        let key = [format!("{}_zone", limit.name), name.to_owned()];
        self.zones.get(&key).copied()
    }
}

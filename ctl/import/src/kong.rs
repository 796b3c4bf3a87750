//! Translates declarative Kong configs, such as `kong.yml` and decK exports.
//!
//! Among others, these close a route:
//!
//! - `maximum_expiration`, `include_consumer_groups`, plugins of consumer groups, and the removal
//!   of JSON fields from responses
//! - `tls_verify_depth`, or a CA certificate that the file lacks
//! - a plugin of a consumer that the file lacks
//! - a limit per consumer with `--issuer`, whose tokens have no consumer

mod auth;
mod change;
mod consumer;
mod consumer_plugin;
mod deck;
mod index;
mod jwt;
mod limit;
mod plugin;
mod protection;
mod route;
mod template;
mod upstream;

use std::collections::{HashMap, HashSet};

use self::{
    consumer::CredentialFacts,
    index::Index,
    plugin::{Plugins, ScopeKey},
};
use crate::{
    Error, Imported, Options,
    node::Node,
    order,
    output::{Output, Source},
    report::Origin,
    rule::Rule,
    text::is_placeholder,
};

/// The fields by which other objects refer to an object.
const NAME_FIELDS: [&str; 3] = ["name", "username", "id"];

/// The keys that only name or describe an object.
const HARMLESS_KEYS: &str = "_comment _ignore cache_key cert_digest created_at \
    default_lookup_tags id instance_name name select_tags tags updated_at ws_id";

/// The state of a translation.
struct Kong<'k> {
    root: &'k Node,
    index: Index<'k>,
    plugins: Plugins<'k>,
    credential_facts: CredentialFacts,
    /// True if the file says that its passwords are hashed.
    has_password_digests: bool,
    output: Output,
    /// The upstream name for each service, keyed by `identity`.
    upstreams: HashMap<usize, String>,
    /// The policy names for each rate limiting plugin, keyed by `identity`.
    limits: HashMap<usize, Vec<String>>,
    /// The name of the policy that holds the limits of consumers in each scope.
    consumer_limits: HashMap<ScopeKey, String>,
    /// The routes on which a plugin identifies consumers, each with its service.
    authenticated_routes: Vec<(&'k Node, Option<&'k Node>)>,
    /// The name of each consumer, keyed by `identity`.
    consumers: HashMap<usize, String>,
    /// The rules that use a service, route, upstream or plugin, keyed by `identity`.
    dependents: HashMap<usize, Vec<Origin>>,
}

/// Translates a declarative config of Kong (`kong.yml`). `file` is its name for messages.
///
/// # Errors
///
/// Fails if the text is not such a config.
pub fn kong(file: &str, text: &str, options: &Options) -> Result<Imported, Error> {
    let mut output = Output::new(file, options);
    let documents = deck::parse(file, text, &mut output)?;
    let sections = ["_format_version", "services", "routes"];
    let is_config = |node: &&Node| sections.iter().any(|key| node.get(key).is_some());
    let message = "this is no config of Kong: it has neither services nor routes. Export one with \
                   `deck gateway dump` or `kong config db_export`";
    let mut config = Node::single(&documents)?
        .filter(is_config)
        .ok_or_else(|| Error::in_file(file, message))?
        .clone();
    deck::apply_defaults(&mut config);
    let root = &config;

    let mut kong = Kong {
        root,
        index: Index::new(root),
        plugins: Plugins::new(root),
        credential_facts: CredentialFacts::default(),
        has_password_digests: consumer::has_password_digests(root),
        output,
        upstreams: HashMap::new(),
        limits: HashMap::new(),
        consumer_limits: HashMap::new(),
        authenticated_routes: Vec::new(),
        consumers: HashMap::new(),
        dependents: HashMap::new(),
    };
    kong.import_consumers();

    let rules = kong.translate_routes();
    let rules = order::settle(rules, &mut kong.output);
    kong.output.add_rules(rules, Source::Kong);
    kong.apply_consumer_plugins();
    kong.import_certificates();
    kong.report_unread();
    Ok(kong.output.finish(&root.leftovers("", HARMLESS_KEYS)))
}

/// Returns the name or id that a field refers to. The field is a string or a map.
fn reference<'n>(node: &'n Node, key: &str) -> Option<&'n str> {
    let value = node.get(key)?;
    value
        .as_text()
        .or_else(|| NAME_FIELDS.iter().find_map(|key| value.text(key)))
}

/// True if the object has this name or id.
fn is_named(node: &Node, name: Option<&str>) -> bool {
    name.is_some() && NAME_FIELDS.iter().any(|key| node.text(key) == name)
}

/// Identifies a node by its memory address. Line numbers are not unique in single-line JSON.
fn identity(node: &Node) -> usize {
    std::ptr::from_ref(node).addr()
}

impl Kong<'_> {
    /// Returns the rules of all routes in the order in which Kong tries them.
    fn translate_routes(&mut self) -> Vec<Rule> {
        let root = self.root;
        let services = root.list("services");
        let top_level_routes = root.list("routes");

        // A route is nested in its service, or is at the top level and may refer to a service.
        let mut rules: Vec<(route::Priority, Rule)> = Vec::new();
        let mut with_service = HashSet::new();
        for service in services {
            let referring = self.index.referrers("routes", "service", service);
            with_service.extend(referring.iter().copied().map(identity));
            for route in service.list("routes").iter().chain(referring) {
                rules.extend(self.translate_route(route, Some(service)));
            }
        }
        for route in top_level_routes {
            if !with_service.contains(&identity(route)) {
                rules.extend(self.translate_route(route, None));
            }
        }

        // A stable sort, because Kong prefers the oldest of equal routes.
        rules.sort_by(|(left, _), (right, _)| right.cmp(left));
        route::close_for_lost_ports(&mut rules);
        rules.into_iter().map(|(_, rule)| rule).collect()
    }

    /// Records that a rule uses an object, so that reports on the object can name the route.
    fn record_use(&mut self, object: &Node, rule: &Rule) {
        self.dependents
            .entry(identity(object))
            .or_default()
            .push(rule.origin());
    }

    /// Reports the options of services, routes, upstreams and plugins that were not translated.
    fn report_unread(&mut self) {
        // These don't affect requests, or are objects with a report of their own.
        const IGNORED: [&str; 9] = [
            "id",
            "name",
            "tags",
            "created_at",
            "updated_at",
            "ws_id",
            "service",
            "routes",
            "plugins",
        ];

        let root = self.root;
        let services = root.list("services");
        let routes = services
            .iter()
            .flat_map(|service| service.list("routes"))
            .chain(root.list("routes"));
        let upstreams = root.list("upstreams").iter();
        let objects = services
            .iter()
            .map(|service| ("the service", service))
            .chain(routes.map(|route| ("the route", route)))
            .chain(upstreams.map(|upstream| ("the upstream", upstream)));

        let dependents = |object: &Node| {
            self.dependents
                .get(&identity(object))
                .cloned()
                .unwrap_or_default()
        };
        for (subject, object) in objects {
            self.output
                .report_unread(subject, object, &IGNORED, &dependents(object));
        }

        for plugin in &self.plugins.all {
            // If no option was looked up, the plugin has no translation and is reported as a whole.
            if let Some(config) = plugin.node.get("config")
                && config.is_searched()
            {
                let subject = format!("the plugin `{}`", plugin.name);
                self.output
                    .report_unread(&subject, config, &[], &dependents(plugin.node));
            }
        }
    }

    /// True if regex paths must begin with `~`, as in Kong 3 and later.
    fn expects_tilde(&self) -> bool {
        self.root
            .text("_format_version")
            .is_none_or(|version| !version.starts_with(['1', '2']))
    }
}

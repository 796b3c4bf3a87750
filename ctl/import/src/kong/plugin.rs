//! Chooses the plugins for a route, and translates them.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use model::Kind;
use serde_json::json;

use super::{
    Kong, NAME_FIELDS,
    auth::AuthPlugins,
    identity,
    index::{Index, names_of},
    is_named, is_placeholder, protection, reference,
};
use crate::{Effect, node::Node, rule::Rule};

/// The `identity` of the route and of the service to which a plugin is restricted.
pub(super) type ScopeKey = (Option<usize>, Option<usize>);

/// The object that a plugin is attached to.
#[derive(Debug, Clone, Copy)]
enum Owner<'k> {
    /// The plugin refers to the object by name.
    Name(&'k str),
    /// The plugin is nested in the object, which may be unnamed.
    Node(&'k Node),
}

impl<'k> Owner<'k> {
    /// Returns the object that a field of the plugin refers to, such as `route`.
    fn named(plugin: &'k Node, field: &str) -> Option<Self> {
        reference(plugin, field).map(Self::Name)
    }

    /// True if `node` is this object. An object may have no name, so nodes are compared by address.
    fn is(self, node: Option<&Node>) -> bool {
        node.is_some_and(|node| match self {
            Self::Name(name) => is_named(node, Some(name)),
            Self::Node(owner) => std::ptr::eq(owner, node),
        })
    }

    /// True if the name is a variable that none of these objects has as its name.
    fn is_unresolved<'n>(self, mut objects: impl Iterator<Item = &'n Node>) -> bool {
        matches!(self, Self::Name(name) if is_placeholder(name))
            && !objects.any(|object| self.is(Some(object)))
    }

    fn name(self) -> Option<&'k str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Node(node) => NAME_FIELDS
                .iter()
                .find_map(|key| node.text(key))
                .or_else(|| node.text("custom_id")),
        }
    }
}

/// A plugin and the objects for which it runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plugin<'k> {
    pub(super) node: &'k Node,
    pub(super) name: &'k str,
    route: Option<Owner<'k>>,
    service: Option<Owner<'k>>,
    consumer: Option<Owner<'k>>,
    consumer_group: Option<Owner<'k>>,
}

impl<'k> Plugin<'k> {
    /// Returns `None` for a plugin that is disabled, has no name, or runs only for TCP and UDP.
    fn new(node: &'k Node) -> Option<Self> {
        let name = node.text("name")?;
        let protocols = node.texts("protocols");
        let is_stream = |protocol: &String| {
            matches!(protocol.as_str(), "tcp" | "tls" | "udp" | "tls_passthrough")
        };
        let is_for_streams = !protocols.is_empty() && protocols.iter().all(is_stream);
        if node.flag("enabled") == Some(false) || is_for_streams {
            node.dismiss();
            return None;
        }
        Some(Self {
            node,
            name,
            route: Owner::named(node, "route"),
            service: Owner::named(node, "service"),
            consumer: Owner::named(node, "consumer"),
            consumer_group: Owner::named(node, "consumer_group"),
        })
    }

    /// The name of the route or service for which the plugin runs.
    pub(super) fn scope(&self) -> Option<&'k str> {
        self.route.or(self.service)?.name()
    }

    /// Returns a key that plugins with the same scope share. The plugin must cover the route.
    pub(super) fn scope_key(&self, route: &Node, service: Option<&Node>) -> ScopeKey {
        (
            self.route.map(|_| identity(route)),
            self.service.and(service).map(identity),
        )
    }

    /// True if the plugin runs only for this consumer.
    pub(super) fn is_for(&self, consumer: &Node) -> bool {
        self.consumer.is_some_and(|owner| owner.is(Some(consumer)))
    }

    /// Returns the consumer for which the plugin runs, if the file has it.
    pub(super) fn find_consumer(&self, index: &Index<'k>) -> Option<&'k Node> {
        match self.consumer? {
            Owner::Name(name) => index.consumer(name),
            Owner::Node(consumer) => Some(consumer),
        }
    }

    /// The name of the consumer for which the plugin runs.
    pub(super) fn consumer(&self) -> Option<&'k str> {
        self.consumer?.name()
    }

    /// The name of the consumer group for which the plugin runs.
    pub(super) fn consumer_group(&self) -> Option<&'k str> {
        Some(self.consumer_group?.name().unwrap_or_default())
    }

    /// True if this plugin of a consumer runs instead of `other` for all its requests to the route.
    pub(super) fn replaces(&self, other: &Self, route: &Node, service: Option<&Node>) -> bool {
        // Kong prefers a plugin for both a route and a service to one for only a consumer.
        let is_outranked =
            other.specificity() == (true, true) && self.specificity() == (false, false);
        self.covers(route, service) && !self.lacks_protocol(route) && !is_outranked
    }

    /// True if the plugin runs for all consumers of this route.
    pub(super) fn applies_to(&self, route: &Node, service: Option<&Node>) -> bool {
        self.consumer.is_none() && self.consumer_group.is_none() && self.covers(route, service)
    }

    /// True if the plugin runs on this route, at least for some consumers.
    pub(super) fn covers(&self, route: &Node, service: Option<&Node>) -> bool {
        self.route.is_none_or(|owner| owner.is(Some(route)))
            && self.service.is_none_or(|owner| owner.is(service))
    }

    /// True if `protocols` of the plugin lacks a protocol of the route.
    fn lacks_protocol(&self, route: &Node) -> bool {
        let own = self.node.texts("protocols");
        let mut needed = route.texts("protocols");
        if needed.is_empty() {
            needed = vec!["http".to_owned(), "https".to_owned()];
        }
        !own.is_empty() && !needed.iter().all(|protocol| own.contains(protocol))
    }

    /// A sort key. From most to least specific: route and service, route, service, global.
    fn specificity(&self) -> (bool, bool) {
        (self.route.is_some(), self.service.is_some())
    }

    /// Returns the plugin's `config`, or an empty node if it has none.
    pub(super) fn config(&self) -> Node {
        self.node
            .get("config")
            .cloned()
            .unwrap_or_else(|| Node::null(&self.node.position))
    }
}

/// Returns the plugins in an object.
fn plugins_of(node: &Node) -> impl Iterator<Item = Plugin<'_>> {
    node.list("plugins").iter().filter_map(Plugin::new)
}

/// Returns all enabled plugins.
fn collect(root: &Node) -> Vec<Plugin<'_>> {
    let mut plugins: Vec<Plugin<'_>> = plugins_of(root).collect();
    let services = root.list("services").iter();
    for service in services.clone() {
        plugins.extend(plugins_of(service).map(|plugin| Plugin {
            service: Some(Owner::Node(service)),
            ..plugin
        }));
    }

    let nested_routes = services.flat_map(|service| service.list("routes"));
    for route in root.list("routes").iter().chain(nested_routes) {
        plugins.extend(plugins_of(route).map(|plugin| Plugin {
            route: Some(Owner::Node(route)),
            ..plugin
        }));
    }

    for group in root.list("consumer_groups") {
        plugins.extend(plugins_of(group).map(|plugin| Plugin {
            consumer_group: Some(Owner::Node(group)),
            ..plugin
        }));
    }
    for consumer in root.list("consumers") {
        plugins.extend(plugins_of(consumer).map(|plugin| Plugin {
            consumer: Some(Owner::Node(consumer)),
            ..plugin
        }));
    }
    plugins
}

/// The enabled plugins of a config.
#[derive(Default)]
pub(super) struct Plugins<'k> {
    pub(super) all: Vec<Plugin<'k>>,
    pub(super) of_consumers: Vec<Plugin<'k>>,
    /// The indexes in `all` of the plugins without a route and a service.
    global: Vec<usize>,
    /// The indexes of the others, by the name of their route, or else of their service.
    by_name: HashMap<&'k str, Vec<usize>>,
    /// The same for nested plugins, by `identity`.
    by_node: HashMap<usize, Vec<usize>>,
    /// A cache of the plugins whose route or service is an unknown variable.
    unresolved: OnceCell<Vec<Plugin<'k>>>,
}

impl<'k> Plugins<'k> {
    pub(super) fn new(root: &'k Node) -> Self {
        let mut plugins = Self::default();
        for (index, plugin) in collect(root).into_iter().enumerate() {
            let indexes = match plugin.route.or(plugin.service) {
                Some(Owner::Name(name)) => plugins.by_name.entry(name).or_default(),
                Some(Owner::Node(node)) => plugins.by_node.entry(identity(node)).or_default(),
                None => &mut plugins.global,
            };
            indexes.push(index);
            if plugin.consumer.is_some() {
                plugins.of_consumers.push(plugin);
            }
            plugins.all.push(plugin);
        }
        plugins
    }

    /// Returns the plugins that run on this route, at least for some consumers, in their order.
    pub(super) fn covering(&self, route: &Node, service: Option<&Node>) -> Vec<Plugin<'k>> {
        let mut indexes: BTreeSet<usize> = self.global.iter().copied().collect();
        for owner in service.into_iter().chain([route]) {
            indexes.extend(self.by_node.get(&identity(owner)).into_iter().flatten());
            for name in names_of(owner) {
                indexes.extend(self.by_name.get(name).into_iter().flatten());
            }
        }
        let plugins = indexes.into_iter().map(|index| self.all[index]);
        plugins
            .filter(|plugin| plugin.covers(route, service))
            .collect()
    }
}

impl<'k> Kong<'k> {
    /// True if the route has a plugin that may restrict its requests.
    pub(super) fn may_be_protected(&self, route: &Node, service: Option<&Node>) -> bool {
        self.plugins
            .covering(route, service)
            .iter()
            .any(|plugin| plugin.applies_to(route, service) && !is_telemetry(plugin.name))
    }

    /// Applies the plugins of a route. Among plugins of the same name, the most specific one wins.
    pub(super) fn apply_plugins(
        &mut self,
        route: &'k Node,
        service: Option<&'k Node>,
        rule: &mut Rule,
    ) {
        let mut chosen: BTreeMap<&str, Plugin<'k>> = BTreeMap::new();
        let covering = self.plugins.covering(route, service);
        for plugin in &covering {
            if !plugin.applies_to(route, service) {
                continue;
            }
            let is_more_specific = chosen
                .get(plugin.name)
                .is_none_or(|other| plugin.specificity() > other.specificity());
            if is_more_specific {
                chosen.insert(plugin.name, *plugin);
            }
        }

        let has_consumers = ["key-auth", "basic-auth", "jwt"]
            .into_iter()
            .any(|name| chosen.contains_key(name));
        // The callers of an identity provider (`--issuer`) have no consumer and no groups.
        let knows_consumers =
            has_consumers && (!chosen.contains_key("jwt") || self.has_jwt_secrets());
        let mut auth_plugins = AuthPlugins::default();
        for plugin in chosen.into_values() {
            self.record_use(plugin.node, rule);
            let is_overridden = |other: &Plugin<'_>| {
                other.name == plugin.name
                    && other.specificity() < plugin.specificity()
                    && other.applies_to(route, service)
            };
            if plugin.lacks_protocol(route)
                && !is_telemetry(plugin.name)
                && covering.iter().any(is_overridden)
            {
                let text = format!(
                    "the plugin `{}` overrides another one, perhaps only for its `protocols`. Give \
                     it all protocols of the route or remove it, and import again",
                    plugin.name
                );
                rule.close(&plugin.node.position, text);
            }
            if plugin.name == "acl" && !knows_consumers && denies_groups(&plugin.config()) {
                let text = "`deny` of `acl` needs a consumer, and no imported plugin identifies \
                            one. Add a policy that does, and a policy `authorize`";
                rule.close(&plugin.node.position, text);
                continue;
            }

            let earlier_problems = rule.problems.len();
            self.apply_plugin(&plugin, rule, &mut auth_plugins);
            // A translation that has given up has not read all fields.
            if rule.problems.len() == earlier_problems {
                protection::check_fields(plugin.name, plugin.node, rule);
            }
        }
        self.require_credentials(auth_plugins, rule);

        let counts_by_caller = |name: &String| {
            let policy = self.output.get(Kind::Policy, name);
            policy.is_some_and(|policy| policy["by"] == "consumer" || policy["by"] == "key")
        };
        if has_consumers && !knows_consumers && rule.treatment.policies.iter().any(counts_by_caller)
        {
            let text = "`rate-limiting` counts by consumer, but tokens of `--issuer` have none, so \
                        each address would have its own limit. Set `by: {expression: \
                        caller.subject}` in the policy, and open the route";
            rule.close_itself(text);
        }

        if has_consumers {
            self.prepare_consumer_plugins(route, service, knows_consumers, rule);
        }
        self.check_filter_chains(route, service, rule);
        self.check_unresolved_scopes(rule);
    }

    /// Closes the rule if a variable names the route or service of a plugin, which may be this one.
    fn check_unresolved_scopes(&self, rule: &mut Rule) {
        for plugin in self
            .plugins
            .unresolved
            .get_or_init(|| self.find_unresolved())
        {
            let text = format!(
                "the route or service of the plugin `{}` is a variable. Replace it before the \
                 import",
                plugin.name
            );
            rule.close(&plugin.node.position, text);
        }
    }

    fn find_unresolved(&self) -> Vec<Plugin<'k>> {
        let services = self.root.list("services");
        let routes = services
            .iter()
            .flat_map(|service| service.list("routes"))
            .chain(self.root.list("routes"));
        let mut unresolved = Vec::new();
        for plugin in &self.plugins.all {
            let lacks_route = plugin
                .route
                .is_some_and(|owner| owner.is_unresolved(routes.clone()));
            let lacks_service = plugin
                .service
                .is_some_and(|owner| owner.is_unresolved(services.iter()));
            if (lacks_route || lacks_service) && !is_telemetry(plugin.name) {
                unresolved.push(*plugin);
            }
        }
        unresolved
    }

    /// Keeps a closed route from forwarding to the old gateway if an `ip-restriction` has no policy
    /// on the route. The old gateway would check the address of a node.
    pub(super) fn check_fallback(&self, route: &Node, service: Option<&Node>, rule: &mut Rule) {
        if rule.problems.is_empty() {
            return;
        }
        for plugin in self.plugins.covering(route, service) {
            if plugin.name == "ip-restriction"
                && (!plugin.applies_to(route, service) || plugin.node.get("_config").is_some())
            {
                let text = "this `ip-restriction` has no policy `ip`, so the old gateway can't \
                            serve the route either";
                rule.close_without_fallback(&plugin.node.position, text);
            }
        }
    }

    /// Closes the rule if WebAssembly filters run on its route.
    fn check_filter_chains(&self, route: &Node, service: Option<&Node>, rule: &mut Rule) {
        let top_level = self.root.list("filter_chains").iter().filter(|chain| {
            Owner::named(chain, "route").is_some_and(|owner| owner.is(Some(route)))
                || Owner::named(chain, "service").is_some_and(|owner| owner.is(service))
        });
        let nested = service
            .into_iter()
            .chain([route])
            .flat_map(|owner| owner.list("filter_chains"));
        for chain in nested.chain(top_level) {
            if chain.flag("enabled") != Some(false) {
                let text = "WebAssembly filters have no equivalent. Use the policy `ext-proc`";
                rule.close(&chain.position, text);
            }
        }
    }

    /// Translates one plugin for a rule. Authentication plugins depend on each other, so they are
    /// only collected in `auth_plugins`. An unknown plugin closes the rule.
    fn apply_plugin(
        &mut self,
        plugin: &Plugin<'k>,
        rule: &mut Rule,
        auth_plugins: &mut AuthPlugins,
    ) {
        let config = plugin.config();
        let position = &plugin.node.position;
        match plugin.name {
            name if plugin.node.get("_config").is_some() => {
                rule.close(
                    position,
                    format!(
                        "the plugin `{name}` has a shared `_config`. Import the result of `deck \
                         file render`"
                    ),
                );
            }
            "request-termination" if config.get("trigger").is_some() || config.is_on("echo") => {
                rule.close(
                    position,
                    "`trigger` and `echo` have no equivalent. Use a second route with a condition",
                );
            }
            "key-auth" => self.translate_key_auth(position, &config, rule, auth_plugins),
            "basic-auth" => self.translate_basic_auth(position, &config, auth_plugins),
            "jwt" => self.translate_jwt(plugin.node, &config, rule, auth_plugins),
            "acl" => self.translate_acl(position, &config, rule),
            "rate-limiting" => self.translate_rate_limiting(plugin, &config, rule),
            "request-size-limiting" => self.translate_size_limit(position, &config, rule),
            "ip-restriction" => self.translate_ip_restriction(position, &config, rule),
            "cors" => self.translate_cors(position, &config, rule),
            "correlation-id" => self.translate_correlation_id(position, &config, rule),
            "request-transformer" | "request-transformer-advanced" => {
                self.change_request(position, &config, rule)
            }
            "response-transformer" | "response-transformer-advanced" => {
                self.change_response(position, &config, rule)
            }
            "request-termination" => self.translate_termination(&config, rule),
            "redirect" => self.translate_redirect(position, &config, rule),
            "grpc-web" => {
                let policy = json!({"type": "grpc-web"});
                self.output.attach(rule, "grpc-web", policy, position);
            }
            "acme" => {
                self.output
                    .order_certificate(&config.texts("domains"), position);
            }
            "proxy-cache" | "proxy-cache-advanced" => {
                config.dismiss();
                let text = "`proxy-cache` is left out. Use the policy `cache`";
                self.output.report(Effect::Changed, position, text, rule);
            }
            name if is_telemetry(name) => {
                config.dismiss();
                let text = "plugins for logs, metrics and traces are left out. Nodes have \
                            Prometheus metrics, an access log, and sinks for OpenTelemetry";
                self.output.report(Effect::Changed, position, text, rule);
            }
            name => {
                config.dismiss();
                let text = format!("the plugin `{name}` has no equivalent{}", advice(name));
                rule.close(position, text);
            }
        }
    }
}

/// True if the config of an `acl` names the groups that it refuses.
fn denies_groups(config: &Node) -> bool {
    !config.list("deny").is_empty() || !config.list("blacklist").is_empty()
}

/// True for plugins that change neither requests nor responses.
pub(super) fn is_telemetry(name: &str) -> bool {
    matches!(
        name,
        "file-log"
            | "http-log"
            | "kafka-log"
            | "solace-log"
            | "tcp-log"
            | "udp-log"
            | "prometheus"
            | "statsd"
            | "statsd-advanced"
            | "datadog"
            | "syslog"
            | "loggly"
            | "zipkin"
            | "opentelemetry"
    )
}

/// Returns advice on how to replace a plugin manually, as a suffix for a message. May be empty.
fn advice(name: &str) -> &'static str {
    match name {
        "openid-connect" => ". Use the policy `login` for browsers, and `jwt` for access tokens",
        "oauth2" => ". Use the policies `token-issuer` and `jwt`, or an identity provider",
        "oauth2-introspection" => ". Use the policy `introspect`",
        "hmac-auth" => ". Use API keys, or let the service check the signatures",
        "ldap-auth" | "ldap-auth-advanced" => {
            ". Use the policy `login` or `jwt` with an identity provider"
        }
        "mtls-auth" | "header-cert-auth" => ". Use the policy `client-certificate`",
        "rate-limiting-advanced" | "response-ratelimiting" => {
            ". Use the policy `rate-limit`, with `cost` if needed"
        }
        "pre-function" | "post-function" | "opa" => {
            ". Use expressions, or the policy `forward-auth`"
        }
        "bot-detection" => {
            ". Use the policy `authorize`, with a `deny` rule for the `User-Agent` of each bot"
        }
        "request-validator" => ". Use the policy `validate`",
        "canary" => ". Use several `upstreams` with weights",
        _ => "",
    }
}

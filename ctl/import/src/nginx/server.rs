//! Servers: their hosts, and whether clients use TLS.
//!
//! nginx chooses a server by address, port and host, but imported routes match only scheme and
//! host. So servers on different ports compete for their hosts, and some must be left out.

mod index;

use model::HostPattern;
use serde_json::json;

use self::index::Servers;
use super::{
    Http, Nginx, Scope,
    condition::BranchRules,
    listen::{
        DefaultServers, forwards, has_port, is_marked_default, listeners, split_internal,
        tcp_listeners,
    },
    location, names, reply,
    syntax::{Directive, named},
};
use crate::{
    Effect, host,
    listener::{self, INTERNAL, Listener, how_to_keep_port},
    output::Output,
    path::Path,
    report::Origin,
    rule::{Condition, Rule},
    text,
};

const HOW_TO_OPEN: &str = "To open it, set `listen 80;` or `listen 443 ssl;` in a copy of the \
    config, and import that. Add `allow` and `deny` unless it is for all clients";

/// A server of nginx.
#[derive(Debug)]
pub(super) struct Server<'n> {
    pub(super) node: &'n Directive,
    /// Host patterns of Phalanx. Empty for all hosts.
    pub(super) hosts: Vec<String>,
    /// Hosts that Phalanx can't match.
    unsupported: Vec<String>,
    /// True if it is the default server of any of its ports.
    is_default: bool,
    /// True if clients of other servers may have been unable to reach this one.
    is_internal: bool,
    accepts_plain: bool,
    accepts_tls: bool,
}

/// Decides which server keeps a host that several servers have. Earlier variants win.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    StandardPort,
    Forwarding,
    Other,
}

impl Precedence {
    fn from_server(server: &Directive) -> Self {
        if has_port(server, 80) || has_port(server, 443) {
            Self::StandardPort
        } else if forwards(server) {
            Self::Forwarding
        } else {
            Self::Other
        }
    }
}

/// Returns the arguments of all `server_name` directives of a server.
fn server_names(server: &Directive) -> impl Iterator<Item = &String> {
    server.all("server_name").flat_map(|names| &names.arguments)
}

/// True if another server on the same port has an exact name or a leading wildcard for `host`.
/// nginx prefers these to all other forms.
fn is_shadowed(host: &str, server: &Directive, servers: &[&Directive]) -> bool {
    let server_listeners = listeners(server);
    servers
        .iter()
        .copied()
        .filter(|other| !std::ptr::eq(*other, server))
        .filter(|other| {
            server_listeners
                .iter()
                .any(|listener| has_port(other, listener.port))
        })
        .flat_map(server_names)
        .filter(|name| !is_inexact(name))
        .filter_map(|name| names::hosts(name, &[]))
        .flatten()
        .any(|name| HostPattern::new(&name).contains(host))
}

/// True for a regex, a wildcard at the end, or a name with a variable.
fn is_inexact(name: &str) -> bool {
    name.contains(['~', '$']) || name.ends_with('*')
}

/// True if a wildcard of another server covers `host`.
fn is_covered(host: &str, server: &Directive, servers: &[&Directive]) -> bool {
    servers
        .iter()
        .copied()
        .filter(|other| other.position != server.position)
        .flat_map(server_names)
        .filter(|name| name.starts_with(['*', '.']))
        .any(|name| HostPattern::new(&format!("*{}", name.trim_start_matches('*'))).contains(host))
}

/// Makes a server refuse the hosts that only the wildcard for one of its regexes matches. nginx
/// gives them to other servers, which may have further checks.
fn refuse_added_hosts(server: &Directive, http: &Http<'_>, domains: &[String], base: &mut Rule) {
    let is_widened = |name: &String| {
        let hosts = names::hosts(name, domains).unwrap_or_default();
        name.starts_with('~') && hosts.iter().any(|host| host.starts_with('*'))
    };
    let gets_unknown_hosts = listeners(server)
        .iter()
        .filter_map(|listener| http.default_servers.get(listener.port))
        .all(|default| std::ptr::eq(default, server));
    if gets_unknown_hosts || !server_names(server).any(is_widened) {
        return;
    }

    let own_hosts: Vec<String> = server_names(server)
        .filter(|name| names::hosts(name, domains).is_some())
        .filter_map(|name| names::to_expression(name))
        .collect();
    if !own_hosts.is_empty() {
        base.refused.push(format!("!({})", own_hosts.join(" || ")));
    }
}

/// Makes a server refuse the hosts that nginx gives to the inexact names of other servers, which
/// may have further checks. All such names win against a server for all hosts. Wildcards at the end
/// and earlier regexes win against a regex.
fn refuse_foreign_hosts(server: &Directive, http: &[Directive], base: &mut Rule) {
    let takes_all = base.hosts.is_empty() && forwards(server);
    if !takes_all && !server_names(server).any(|name| name.starts_with('~')) {
        return;
    }

    // nginx prefers the plain names and leading wildcards of the server.
    let own_hosts: Vec<String> = server_names(server)
        .filter(|name| !is_inexact(name))
        .filter_map(|name| names::to_expression(name))
        .collect();

    let server_listeners = listeners(server);
    let mut is_earlier = true;
    for other in named(http, "server") {
        is_earlier &= !std::ptr::eq(other, server);
        let shares_port = server_listeners
            .iter()
            .any(|listener| has_port(other, listener.port));
        if std::ptr::eq(other, server) || !shares_port {
            continue;
        }

        for name in server_names(other).filter(|name| is_inexact(name)) {
            let wins = if name.starts_with('~') {
                is_earlier
            } else {
                name.ends_with('*')
            };
            let overlaps = |host: &String| {
                base.patterns()
                    .any(|own| HostPattern::new(own).overlaps(host))
            };
            let may_overlap =
                names::hosts(name, &[]).is_none_or(|hosts| hosts.iter().any(overlaps));
            let is_foreign = takes_all || (wins && may_overlap);
            if !is_foreign {
                continue;
            }

            if let Some(expression) = names::to_expression(name) {
                let parts = [std::slice::from_ref(&expression), own_hosts.as_slice()].concat();
                base.refused.push(parts.join(" && !"));
            } else {
                let text = format!(
                    "another server would take the requests for `server_name {name}`. List \
                     these hosts, and import again"
                );
                base.close_without_fallback(&other.position, text);
            }
        }
    }
}

/// Replaces `$server_name` with the server's first name, or with `$host` if the two are always
/// equal. An `if` compares the two, so it always gets the name. Without a literal name the variable
/// stays, and is reported where it is used.
pub(super) fn replace_own_name(server: &mut Directive) {
    fn replace(block: &mut [Directive], replacement: &str, first_name: &str) {
        for directive in block {
            let new = if directive.name == "if" {
                first_name
            } else {
                replacement
            };
            for argument in &mut directive.arguments {
                *argument = argument.replace("$server_name", new);
            }
            replace(&mut directive.block, replacement, first_name);
        }
    }

    let names: Vec<&String> = server_names(server).collect();
    let Some(first_name) = names.first().map(|name| name.trim_start_matches('.')) else {
        return;
    };
    if !host::is_valid(first_name) || first_name == "_" || first_name.contains('*') {
        return;
    }

    // In a catch-all server, the client chooses `$host`.
    let is_catch_all = first_name == "localhost" || is_marked_default(server);
    let is_only_host = names.len() == 1 && names[0] == first_name && !is_catch_all;
    let replacement = if is_only_host { "$host" } else { first_name };
    let replacement = replacement.to_owned();
    let first_name = first_name.to_owned();
    replace(&mut server.block, &replacement, &first_name);
}

/// Reports a server that is left out. Each of its locations counts as a route.
fn skip(server: &Directive, name: &str, text: &str, output: &mut Output) {
    for _ in 0..server.all("location").count().max(1) {
        output.skip(&server.position, name, text);
    }
}

/// Explains why some server names have no host pattern.
fn describe_unsupported(names: &[String]) -> String {
    let advice = if names.iter().any(|name| name.ends_with(".*")) {
        "Import again with `--domain example.com`, which replaces a `*` at the end"
    } else {
        "List the hosts, or use a wildcard for the first label"
    };
    format!(
        "`server_name {}` can't be matched. {advice}",
        names.join(" ")
    )
}

impl<'n> Server<'n> {
    /// Returns the servers that Phalanx can distinguish.
    pub(super) fn read(http: &'n [Directive], output: &mut Output) -> Servers<'n> {
        let blocks: Vec<&Directive> = named(http, "server").collect();
        let config_listeners = listener::distinct(blocks.iter().copied().flat_map(listeners));
        let (internal, public) = split_internal(&blocks);
        let domains = &output.options.domains;
        let defaults = DefaultServers::new(&public);
        let mut candidates: Vec<Self> = public
            .iter()
            .map(|node| Self::new(node, &public, &defaults, domains))
            .collect();
        candidates.sort_by_key(|server| Precedence::from_server(server.node));

        // Internal servers come last, so that they never take a host from a public one.
        let defaults = DefaultServers::new(&internal);
        let closed = internal
            .iter()
            .map(|node| Self::new(node, &internal, &defaults, domains));
        candidates.extend(closed.map(|server| Self {
            is_internal: true,
            ..server
        }));

        let mut servers = Servers::default();
        for mut server in candidates {
            let earlier = servers.related(&server);
            match server.claim_hosts(&earlier, output) {
                Ok(()) => servers.push(server),
                Err(reason) => skip(server.node, &server.name(), &reason, output),
            }
        }
        Self::report_listeners(&servers.list, &config_listeners, output);
        servers
    }

    /// Removes the hosts that `earlier` servers have. Fails with the reason if the whole server
    /// must be left out.
    fn claim_hosts(&mut self, earlier: &[&Self], output: &mut Output) -> Result<(), String> {
        // Closed routes must not take the requests of a public server.
        let lacks_own_host =
            self.hosts.is_empty() || earlier.iter().any(|server| server.serves(self));
        if self.is_internal && lacks_own_host {
            return Err(format!(
                "this server {INTERNAL}. It needs a host of its own. {HOW_TO_OPEN}{}",
                how_to_keep_port(&tcp_listeners(self.node))
            ));
        }
        if !self.unsupported.is_empty() {
            let text = describe_unsupported(&self.unsupported);
            if self.hosts.is_empty() {
                return Err(text);
            }
            self.report(Effect::Missing, &text, output);
        }
        if self.hosts.is_empty() && !self.is_default {
            let text = "this server has no host, and another one is the default of its port";
            return Err(text.to_owned());
        }

        let same_scheme: Vec<&Self> = earlier
            .iter()
            .copied()
            .filter(|server| self.shares_scheme(server))
            .collect();
        let is_taken = |host: &String| same_scheme.iter().any(|server| server.hosts.contains(host));
        let are_all_hosts_taken = if self.hosts.is_empty() {
            same_scheme.iter().any(|server| server.hosts.is_empty())
        } else {
            self.hosts.iter().all(is_taken)
        };
        if are_all_hosts_taken {
            return Err(format!(
                "another server has the same host. Imported routes are served on all ports, so \
                 this server needs a host of its own{}",
                how_to_keep_port(&tcp_listeners(self.node))
            ));
        }

        let taken: Vec<String> = self.hosts.extract_if(.., |host| is_taken(host)).collect();
        for host in taken {
            let text = format!("`server_name {host}` is left out: another server has this host");
            self.report(Effect::Missing, &text, output);
        }
        Ok(())
    }

    /// Records that the nodes need these listeners of the server, unless the server is closed.
    pub(super) fn add_site(&self, written: Vec<Listener>, output: &mut Output) {
        if !self.is_internal {
            output.add_site(written, &self.node.position, Some(self.origin()));
        }
    }

    fn shares_scheme(&self, other: &Self) -> bool {
        (self.accepts_plain && other.accepts_plain) || (self.accepts_tls && other.accepts_tls)
    }

    /// Adds a finding about all routes of the server.
    fn report(&self, effect: Effect, text: &str, output: &mut Output) {
        output
            .findings
            .add_rule(effect, &self.node.position, text, self.origin());
    }

    /// Reports the default among the servers of one scheme, unless a server takes all hosts.
    fn report_lost_default(servers: &[&Self], output: &mut Output) {
        if servers.iter().any(|server| server.hosts.is_empty()) {
            return;
        }
        let default = servers.iter().find(|server| server.is_default);
        if let Some(default) = default.or(servers.first()) {
            let text = "nginx gives requests for unknown hosts to this `server`. Here they get \
                        404, or go to a route without `hosts`";
            default.report(Effect::Changed, text, output);
        }
    }

    /// Reports servers that will be reachable by different clients than before.
    fn report_listeners(servers: &[Self], config_listeners: &[Listener], output: &mut Output) {
        let public = || servers.iter().filter(|server| !server.is_internal);
        let plain: Vec<&Self> = public().filter(|server| server.accepts_plain).collect();
        let tls: Vec<&Self> = public().filter(|server| server.accepts_tls).collect();
        Self::report_lost_default(&plain, output);
        Self::report_lost_default(&tls, output);

        for server in public() {
            let rule = Rule::new(&server.name(), &server.node.position);
            output.report_reach(&listeners(server.node), config_listeners, &rule);

            let mut listens = server.node.all("listen");
            if let Some(listen) = listens.find(|listen| listen.has("proxy_protocol")) {
                let text = "to accept the PROXY protocol, set on each node: `proxy_protocol: any`";
                output.report_step(&listen.position, text);
            }

            for names in server.node.all("server_name") {
                if names.arguments.iter().any(|name| name.starts_with('~')) {
                    let text = "a regular expression in `server_name` became `hosts`, which may \
                                match more or fewer hosts. Check them";
                    output.findings.add_rule(
                        Effect::Changed,
                        &names.position,
                        text,
                        server.origin(),
                    );
                }
            }
        }
    }

    /// Reads the hosts and schemes of a `server` block. `servers` are the blocks that it competes
    /// with, and `domains` replace a trailing `*` in its names.
    fn new(
        node: &'n Directive,
        servers: &[&Directive],
        defaults: &DefaultServers<'_>,
        domains: &[String],
    ) -> Self {
        let server_listeners = listeners(node);
        let is_all_tls = node.all("ssl").any(|ssl| ssl.first() == "on");
        let is_default = server_listeners
            .iter()
            .filter_map(|listener| defaults.get(listener.port))
            .any(|default| std::ptr::eq(default, node));
        let mut server = Self {
            node,
            hosts: Vec::new(),
            unsupported: Vec::new(),
            is_default,
            is_internal: false,
            accepts_plain: !is_all_tls && server_listeners.iter().any(|listener| !listener.is_tls),
            accepts_tls: is_all_tls || server_listeners.iter().any(|listener| listener.is_tls),
        };

        for name in server_names(node) {
            let Some(mut hosts) = names::hosts(name, domains) else {
                server.unsupported.push(name.clone());
                continue;
            };
            if name.starts_with('~') || name.ends_with('*') {
                hosts.retain(|host| !is_shadowed(host, node, servers));
            }
            server.hosts.extend(hosts);
        }
        text::remove_repeats(&mut server.hosts);

        let matches_all = server.hosts.iter().any(|host| host == host::ANY);
        server.is_default |= matches_all;

        // `localhost` comes from the nginx examples. Most such servers rely on being the default.
        let is_catch_all = is_marked_default(node)
            || (is_default && server.hosts.iter().any(|host| host == "localhost"));
        // A catch-all route is enough, unless another server's wildcard covers this server's hosts.
        let needs_no_hosts = is_catch_all
            && !server
                .hosts
                .iter()
                .any(|host| is_covered(host, node, servers));
        if matches_all || needs_no_hosts {
            server.hosts.clear();
            server.unsupported.clear();
        }
        server
    }

    /// A name for the routes of the server.
    fn name(&self) -> String {
        let first_usable_name = || {
            self.node
                .all("server_name")
                .map(Directive::first)
                .find(|name| !text::name(name).is_empty())
        };
        let first = self
            .hosts
            .first()
            .map(|host| host.trim_start_matches("*."))
            .or_else(first_usable_name);
        text::name(first.unwrap_or("default"))
    }

    /// Returns the key by which findings refer to all routes of the server.
    fn origin(&self) -> Origin {
        Origin {
            name: self.name(),
            position: self.node.position.clone(),
        }
    }

    /// True if this server is public, and has content for a host of `other`.
    fn serves(&self, other: &Self) -> bool {
        let covers = |host: &String| {
            self.hosts
                .iter()
                .any(|pattern| HostPattern::new(pattern).contains(host))
        };
        let forwards_all_hosts = self.hosts.is_empty() && forwards(self.node);
        !self.is_internal && (forwards_all_hosts || other.hosts.iter().any(covers))
    }

    /// True if requests that match no route of `other` would fall through to this server.
    fn is_fallback_for(&self, other: &Self) -> bool {
        let covers = |host: &String| {
            self.hosts
                .iter()
                .any(|wider| wider != host && HostPattern::new(wider).contains(host))
        };
        !other.hosts.is_empty() && (self.hosts.is_empty() || other.hosts.iter().any(covers))
    }

    /// True if the server has a redirect to the same URL with HTTPS. The conditions of `if` and the
    /// patterns of `rewrite` are not checked.
    fn redirects_to_https(&self) -> bool {
        let returns_redirect = |block: &Directive| block.all("return").any(reply::is_to_https);
        let has_rewrite = self.node.all("rewrite").any(reply::is_to_https);
        let root = self
            .node
            .all("location")
            .find(|location| location.arguments == ["/"]);
        let has_return = returns_redirect(self.node)
            || self.node.all("if").any(returns_redirect)
            || root.is_some_and(returns_redirect);
        !self.accepts_tls && (has_rewrite || has_return)
    }

    /// True if `other` is a different server that has a host in common, or takes all hosts.
    fn shares_host(&self, other: &Self) -> bool {
        let has_common_host =
            other.hosts.is_empty() || self.hosts.iter().any(|host| other.hosts.contains(host));
        other.node.position != self.node.position && has_common_host
    }

    /// True if this server redirects to HTTPS, and each of its hosts has a TLS server in `others`.
    fn is_redundant_redirect(&self, others: &[&Self]) -> bool {
        let has_tls_server = |host: &String| {
            others
                .iter()
                .any(|other| other.accepts_tls && other.hosts.contains(host))
        };
        self.redirects_to_https() && !self.hosts.is_empty() && self.hosts.iter().all(has_tls_server)
    }
}

impl<'n> Nginx<'n> {
    /// Returns the rules of a server in the order in which nginx tries them. `servers` are the
    /// [related](Servers::related) ones.
    pub(super) fn translate_server(
        &mut self,
        server: &Server<'n>,
        servers: &[&Server<'n>],
    ) -> Vec<Rule> {
        let scope = Scope::new(self.http.settings).within(&server.node.block);
        let name = server.name();
        let mut base = Rule::new(&name, &server.node.position);
        base.parents.push(server.origin());
        base.hosts.clone_from(&server.hosts);
        if !server.is_internal {
            let domains = &self.output.options.domains;
            refuse_added_hosts(server.node, self.http, domains, &mut base);
            refuse_foreign_hosts(server.node, self.http.all, &mut base);
            self.refuse_escapes(&server.node.block, &mut base);
        }

        let others: Vec<&Server<'n>> = servers
            .iter()
            .copied()
            .filter(|other| server.shares_host(other))
            .collect();
        let scheme = self.choose_scheme(server, &others, &mut base);
        self.translate_tls(server, &scope, &name, &mut base);

        let BranchRules {
            before: mut rules,
            other_hosts,
        } = self.translate_conditions(&mut base, &Path::ANY, &scope);
        let locations = self.translate_locations(server.node, &base, &scope);
        if locations.iter().any(|rule| rule.problems.is_empty()) {
            self.report_unread(&server.node.block, &base);
        }

        let has_all_paths = locations.iter().any(location::matches_all_paths);
        rules.extend(locations);
        if server.is_redundant_redirect(&others) {
            // The other server's routes already redirect to HTTPS.
            rules.retain(|rule| !location::matches_all_paths(rule) && !is_https_redirect(rule));
        } else if !has_all_paths {
            let text = "nginx serves files for paths without a location. Here they get 404";
            self.output.report_change(&server.node.position, text);

            let could_fall_through = !other_hosts.is_empty()
                || servers.iter().any(|other| other.is_fallback_for(server));
            if could_fall_through {
                rules.push(not_found_rule(base));
            }
        }

        rules.extend(other_hosts);
        for rule in &mut rules {
            if rule.conditions.is_empty() {
                rule.conditions.push(Condition::new(Path::ANY));
            }
            for condition in &mut rule.conditions {
                condition.scheme = condition.scheme.or(scheme);
            }
            if server.is_internal {
                rule.close_without_fallback(
                    &server.node.position,
                    format!(
                        "this server {INTERNAL}. {HOW_TO_OPEN}{}",
                        how_to_keep_port(&tcp_listeners(server.node))
                    ),
                );
            }
        }
        rules
    }

    /// Returns the only scheme that the routes of a server take, if another server has the other
    /// scheme. `others` are the servers that share a host with this one.
    ///
    /// Also sets `https_redirect` in `base` if the server has only TLS, and no other server has
    /// content for plain HTTP.
    fn choose_scheme(
        &mut self,
        server: &Server<'_>,
        others: &[&Server<'_>],
        base: &mut Rule,
    ) -> Option<&'static str> {
        if !server.accepts_tls {
            let has_tls_twin = others
                .iter()
                .any(|other| other.accepts_tls && other.hosts == server.hosts);
            if has_tls_twin {
                return Some("http");
            }
            let text = "this `server` has no TLS, but its routes also take requests over HTTPS. \
                        To prevent that, add `scheme: http` to their `match`";
            if !server.redirects_to_https() {
                self.report(Effect::Changed, server.node, text, base);
            }
        } else if !server.accepts_plain {
            // Find the server that handles plain HTTP. Prefer one with hosts to a catch-all.
            let plain = others.iter().filter(|other| other.accepts_plain);
            let (node, text) = match plain.max_by_key(|other| !other.hosts.is_empty()) {
                Some(plain) if !plain.redirects_to_https() => return Some("https"),
                Some(plain) => (
                    plain.node,
                    "the redirect of this `server` became `https_redirect`, which has status 308, \
                     and normalises the path unless the route has `raw_path`",
                ),
                None => (
                    server.node,
                    "this `server` has only TLS. Requests over HTTP are redirected to HTTPS",
                ),
            };
            base.treatment.https_redirect = true;
            self.report(Effect::Changed, node, text, base);
        }
        None
    }

    /// Adds the command for the certificate, and the policy for client certificates.
    fn translate_tls(
        &mut self,
        server: &Server<'_>,
        scope: &Scope<'_>,
        name: &str,
        base: &mut Rule,
    ) {
        if !server.accepts_tls {
            return;
        }
        let mut options = match scope.text("ssl_verify_client") {
            "on" => {
                let policy = json!({"type": "client-certificate"});
                self.output
                    .attach(base, "client-certificate", policy, &server.node.position);
                format!(
                    " --client-ca {}",
                    text::shell(scope.text("ssl_client_certificate"))
                )
            }
            _ => String::new(),
        };
        if requires_tls13(server.node, self.http) {
            options.push_str(" --min-version 1.3");
        }

        if let Some(chain) = scope.one("ssl_certificate")
            && let Some(key) = scope.one("ssl_certificate_key")
        {
            // An ACME CA can't reach an internal host, so the whole order would fail.
            let domains = &self.output.options.domains;
            let hosts: Vec<String> = if server.is_internal {
                Vec::new()
            } else {
                server_names(server.node)
                    .filter_map(|name| names::hosts(name, domains))
                    .flatten()
                    .collect()
            };
            self.output.add_certificate(
                name,
                chain.first(),
                key.first(),
                &options,
                &hosts,
                &chain.position,
            );
        }
    }
}

/// True if a server refuses TLS 1.2. The default server of its port counts too, because nginx may
/// choose the version before it knows the host.
fn requires_tls13(server: &Directive, http: &Http<'_>) -> bool {
    let server_listeners = listeners(server);
    let defaults = server_listeners
        .iter()
        .filter(|listener| listener.is_tls)
        .filter_map(|listener| http.default_servers.get(listener.port));
    defaults.chain([server]).any(|block| {
        let scope = Scope::new(http.settings).within(&block.block);
        let lists = scope.all("ssl_protocols");
        let allows = |version: &str| lists.iter().any(|list| list.has(version));
        let commands = scope.all("ssl_conf_command");
        let has_minimum = commands
            .iter()
            .any(|command| command.arguments == ["MinProtocol", "TLSv1.3"]);
        has_minimum || (allows("TLSv1.3") && !allows("TLSv1.2"))
    })
}

/// Returns a rule that responds with 404, so that the unmatched requests of a server don't fall
/// through to other servers.
fn not_found_rule(base: Rule) -> Rule {
    let mut rule = Rule {
        is_synthetic: true,
        ..base
    };
    rule.name.push_str("-rest");
    rule.treatment.answer("respond", json!({"status": 404}));
    rule
}

fn is_https_redirect(rule: &Rule) -> bool {
    let redirect = rule.treatment.action.get("redirect");
    redirect.is_some_and(|redirect| redirect["scheme"] == "https")
}

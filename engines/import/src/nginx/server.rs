//! Servers: their hosts, and whether clients use TLS.

use serde_json::{Map, json};

use super::{Nginx, Scope, location, reply, syntax::Directive};
use crate::{
    host,
    output::Output,
    path::Path,
    rule::{Condition, Rule},
    text,
};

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
    accepts_plain: bool,
    accepts_tls: bool,
}

/// Replaces `$server_name` with the server's first name, or with `$host` if the two are always
/// equal.
pub(super) fn replace_own_name(server: &mut Directive) {
    fn replace(block: &mut [Directive], name: &str) {
        for directive in block {
            directive.arguments.iter_mut().for_each(|text| *text = text.replace("$server_name", name));
            replace(&mut directive.block, name);
        }
    }
    let names: Vec<&String> = server.all("server_name").flat_map(|names| &names.arguments).collect();
    let name = match names[..] {
        [first, _, ..] if host::is_valid(first) => first.clone(),
        _ => "$host".to_owned(),
    };
    replace(&mut server.block, &name);
}

/// Returns the ports of a server.
fn ports(server: &Directive) -> Vec<u16> {
    let port = |listen: &Directive| listen.first().rsplit(':').next().and_then(|port| port.parse().ok());
    let ports: Vec<u16> = server.all("listen").map(|listen| port(listen).unwrap_or(80)).collect();
    if ports.is_empty() { vec![80] } else { ports }
}

/// True if the server is reachable only from the local machine.
fn is_local(server: &Directive) -> bool {
    let is_local = |listen: &Directive| {
        ["127.", "localhost", "[::1]", "unix:"].iter().any(|start| listen.first().starts_with(start))
    };
    server.all("listen").next().is_some() && server.all("listen").all(is_local)
}

fn is_marked_default(server: &Directive) -> bool {
    server.all("listen").any(|listen| listen.has("default_server") || listen.has("default"))
}

impl<'n> Server<'n> {
    /// Returns the servers that Phalanx can distinguish.
    pub(super) fn read(http: &'n [Directive], output: &mut Output) -> Vec<Self> {
        let mut all: Vec<&Directive> = http.iter().filter(|directive| directive.name == "server").collect();
        if !all.iter().all(|node| is_local(node)) {
            for node in all.extract_if(.., |node| is_local(node)) {
                let text =
                    "this server accepts only local clients. To publish it, give it a host and a policy `ip`";
                output.skip(&node.position, "local", text);
            }
        }
        let mut servers: Vec<Self> = Vec::new();
        for node in &all {
            let server = Self::new(node, &all);
            if server.hosts.is_empty() && server.unsupported.is_empty() && !server.is_default {
                let text = "this server has no host, and another one is the default of its port";
                output.skip(&node.position, &server.name(), text);
                continue;
            }
            let is_taken = |other: &Self| {
                let shares_listener =
                    server.accepts_plain && other.accepts_plain || server.accepts_tls && other.accepts_tls;
                let is_same = |host: &String| other.hosts.contains(host);
                shares_listener
                    && (server.hosts.iter().any(is_same) || server.hosts.is_empty() && other.hosts.is_empty())
            };
            if servers.iter().any(is_taken) {
                let text = "another server has the same host. Phalanx has one address for HTTP and one for HTTPS, so \
                            servers on other ports need a host of their own";
                output.skip(&node.position, &server.name(), text);
                continue;
            }
            servers.push(server);
        }
        Self::report_listeners(&servers, output);
        servers
    }

    /// Reports servers that will be reachable by different clients than before.
    fn report_listeners(servers: &[Self], output: &mut Output) {
        let Some(first) = servers.first() else { return };
        if is_local(first.node) {
            let text = "nginx accepts only local clients. Give the nodes such an address too: `proxy`";
            output.report_step(&first.node.position, text);
        }
        if servers.iter().all(|server| !server.hosts.is_empty()) {
            let text = "nginx gives requests for unknown hosts to this server. Here they get 404";
            output.report_change(&first.node.position, text);
        }
        let is_usual = |port: &u16| matches!(port, 80 | 443);
        let has_others = servers.iter().any(|server| ports(server.node) != ports(first.node));
        for server in servers.iter().filter(|server| has_others && !ports(server.node).iter().any(is_usual)) {
            let text = "this server has a port of its own. Here, all clients of the nodes reach its hosts";
            output.report_change(&server.node.position, text);
        }
    }

    fn new(node: &'n Directive, all: &[&Directive]) -> Self {
        let listens: Vec<&Directive> = node.all("listen").collect();
        let is_tls = |listen: &&Directive| {
            listen.has("ssl") || listen.first().ends_with(":443") || listen.first() == "443"
        };
        // nginx sends unknown hosts to a port's `default_server`, or else to its first server.
        let is_default = ports(node).iter().any(|port| {
            let mut sharing = all.iter().copied().filter(|other| ports(other).contains(port));
            let marked = sharing.clone().find(|other| is_marked_default(other));
            marked.or_else(|| sharing.next()).is_some_and(|default| std::ptr::eq(default, node))
        });
        let mut server = Self {
            node,
            hosts: Vec::new(),
            unsupported: Vec::new(),
            is_default,
            accepts_plain: listens.is_empty() || listens.iter().any(|listen| !is_tls(listen)),
            accepts_tls: listens.iter().any(is_tls) || node.all("ssl").any(|ssl| ssl.first() == "on"),
        };
        for name in node.all("server_name").flat_map(|names| &names.arguments) {
            let name = name.to_ascii_lowercase();
            match name.strip_prefix('.') {
                _ if matches!(name.as_str(), "_" | "" | "$hostname") => {}
                Some(rest) if host::is_valid(rest) => {
                    server.hosts.extend([rest.to_owned(), format!("*.{rest}")])
                }
                None if host::is_valid(&name) => server.hosts.push(name),
                _ => server.unsupported.push(name),
            }
        }
        server.hosts.dedup();
        // A catch-all route is enough, unless another server's wildcard covers this server's hosts.
        let is_covered = |host: &String| {
            let names = all
                .iter()
                .filter(|other| other.position != node.position)
                .flat_map(|other| other.all("server_name"));
            let mut names = names.flat_map(|names| &names.arguments);
            names.any(|name| {
                name.starts_with(['*', '.'])
                    && host::covers(&format!("*{}", name.trim_start_matches('*')), host)
            })
        };
        // `localhost` comes from the nginx examples. Most such servers rely on being the default.
        let is_for_all =
            is_marked_default(node) || is_default && server.hosts.iter().any(|host| host == "localhost");
        if is_for_all && !server.hosts.iter().any(is_covered) {
            server.hosts.clear();
        }
        server
    }

    /// A name for the routes of the server.
    fn name(&self) -> String {
        let named =
            || self.node.all("server_name").map(Directive::first).find(|name| !text::name(name).is_empty());
        let first = self.hosts.first().map(|host| host.trim_start_matches("*.")).or_else(named);
        text::name(first.unwrap_or("default"))
    }

    /// True if requests that match no route of `other` would fall through to this server.
    fn is_fallback_for(&self, other: &Self) -> bool {
        let covers =
            |host: &String| self.hosts.iter().any(|wider| wider != host && host::covers(wider, host));
        !other.hosts.is_empty() && (self.hosts.is_empty() || other.hosts.iter().any(covers))
    }

    /// True if the server has a redirect to the same URL with HTTPS. The conditions of `if` and the
    /// patterns of `rewrite` are not checked.
    fn redirects_to_https(&self) -> bool {
        let returns = |block: &Directive| block.all("return").any(reply::is_to_https);
        let has_rewrite = self.node.all("rewrite").any(reply::is_to_https);
        let root = self.node.all("location").find(|location| location.arguments == ["/"]);
        let by_if = self.node.all("if").any(returns);
        !self.accepts_tls && (has_rewrite || returns(self.node) || by_if || root.is_some_and(returns))
    }
}

impl<'n> Nginx<'n> {
    /// Returns the rules of a server in the order in which nginx tries them.
    pub(super) fn server(&mut self, server: &Server<'n>, all: &[Server<'n>]) -> Vec<Rule> {
        let scope = Scope::new(self.http).within(&server.node.block);
        let name = server.name();
        let mut base = Rule::new(&name, &server.node.position);
        base.hosts.clone_from(&server.hosts);
        if !server.unsupported.is_empty() {
            let names = server.unsupported.join("`, `");
            let text =
                format!("the hosts `{names}` can't be matched: only the first label can be a wildcard");
            if server.hosts.is_empty() {
                self.output.skip(&server.node.position, &name, &text);
                return Vec::new();
            }
            self.output.report_change(&server.node.position, text);
        }
        let shares_host = |other: &&Server<'_>| {
            other.node.position != server.node.position
                && (other.hosts.is_empty() || server.hosts.iter().any(|host| other.hosts.contains(host)))
        };
        let others = || all.iter().filter(shares_host);
        let mut scheme = None;
        if !server.accepts_plain {
            // The server for the same host without TLS, the one for exactly this host first.
            let plain =
                others().filter(|other| other.accepts_plain).max_by_key(|other| !other.hosts.is_empty());
            match plain {
                Some(plain) if !plain.redirects_to_https() => scheme = Some("https"),
                _ => base.treatment.https_redirect = true,
            }
        } else if !server.accepts_tls
            && others().any(|other| other.accepts_tls && other.hosts == server.hosts)
        {
            scheme = Some("http");
        }
        let has_tls_server =
            |host: &String| others().any(|other| other.accepts_tls && other.hosts.contains(host));
        let is_replaced = server.redirects_to_https()
            && !server.hosts.is_empty()
            && server.hosts.iter().all(has_tls_server);
        self.report_tls(server, &scope, &name, &mut base);
        let mut rules = self.translate_conditions(&mut base, &Path::ANY, &scope);
        rules.extend(self.locations(server.node, &base, &scope));
        if !is_replaced && !rules.iter().any(location::is_for_all) {
            let text = "nginx serves files for paths without a location. Here they get 404";
            self.output.report_change(&server.node.position, text);
        }
        if is_replaced {
            // The other server's routes already redirect to HTTPS.
            let is_redirect = |rule: &Rule| {
                rule.treatment.action.get("redirect").is_some_and(|redirect| redirect["scheme"] == "https")
            };
            rules.retain(|rule| !location::is_for_all(rule) && !is_redirect(rule));
        } else if !rules.iter().any(location::is_for_all)
            && all.iter().any(|other| other.is_fallback_for(server))
        {
            // Unmatched requests must not fall through to other servers.
            let mut rest = Rule { is_synthetic: true, ..base };
            rest.name.push_str("-rest");
            rest.treatment.action = Map::from_iter([("respond".to_owned(), json!({"status": 404}))]);
            rules.push(rest);
        }
        for rule in &mut rules {
            if rule.conditions.is_empty() {
                rule.conditions.push(Condition::new(Path::ANY));
            }
            rule.conditions.iter_mut().for_each(|condition| condition.scheme = condition.scheme.or(scheme));
        }
        rules
    }

    /// Adds the command for the certificate, and the policy for client certificates.
    fn report_tls(&mut self, server: &Server<'_>, scope: &Scope<'_>, name: &str, base: &mut Rule) {
        if !server.accepts_tls {
            return;
        }
        let client = match scope.text("ssl_verify_client") {
            "on" => {
                let policy = json!({"type": "client-certificate"});
                self.output.attach(base, "client-certificate", policy, &server.node.position);
                format!(" --client-ca {}", text::shell(scope.text("ssl_client_certificate")))
            }
            _ => String::new(),
        };
        if let (Some(chain), Some(key)) = (scope.one("ssl_certificate"), scope.one("ssl_certificate_key")) {
            self.output.add_certificate(name, chain.first(), key.first(), &client);
        }
    }
}

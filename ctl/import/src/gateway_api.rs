//! Translates manifests of the Kubernetes Gateway API. Phalanx has the same rules for matches and
//! precedence.

mod attached;
mod filter;
mod listeners;
mod tcp;

use model::Kind;
use serde_json::{Map, Value, json};

use crate::{
    Error, Imported, Options,
    field::put,
    host,
    node::Node,
    order,
    output::{Output, Source},
    path::Path,
    rule::{Condition, Rule},
};

struct Manifests<'m> {
    /// All objects with their kinds.
    objects: Vec<(&'m str, &'m Node)>,
    output: Output,
}

/// Translates manifests of the Kubernetes Gateway API. `file` is their name for messages.
///
/// # Errors
///
/// Fails if the text has no such manifests.
pub fn gateway_api(file: &str, text: &str, options: &Options) -> Result<Imported, Error> {
    let documents = Node::parse(file, text)?;
    // `kubectl get -o yaml` prints a list.
    let objects = documents.iter().flat_map(|document| match document.text("kind") {
        Some("List") => document.list("items").iter().collect(),
        _ => vec![document],
    });
    let objects: Vec<(&str, &Node)> =
        objects.filter_map(|object| Some((object.text("kind")?, object))).collect();
    if !objects.iter().any(|(kind, _)| kind.ends_with("Route")) {
        let message = match objects.iter().any(|(kind, _)| *kind == "Ingress") {
            true => {
                "an Ingress can't be imported directly. Convert it to the Gateway API with `ingress2gateway print`"
            }
            false => "there is no HTTPRoute or other route of the Gateway API",
        };
        return Err(Error::in_file(file, message));
    }
    let mut manifests = Manifests { objects, output: Output::new(file, options) };
    manifests.report_gateways();
    let mut rules = Vec::new();
    for (kind, route) in manifests.objects.clone() {
        match kind {
            "HTTPRoute" | "GRPCRoute" => rules.extend(manifests.route(kind, route)),
            "TLSRoute" | "TCPRoute" => manifests.tcp(kind, route),
            "Ingress" => {
                let text = "convert the Ingress to the Gateway API with `ingress2gateway print`";
                manifests.output.skip(&route.position, name(route), text);
            }
            "UDPRoute" => manifests.output.skip(&route.position, name(route), "UDP is not supported"),
            _ => {}
        }
    }
    // Gateway API precedence: the most specific match, then the oldest, then by name.
    let specificity = |rule: &Rule| {
        let host = rule.patterns().map(host::rank).max();
        (host, rule.conditions.first().map(Condition::rank))
    };
    rules.sort_by_key(|rule| std::cmp::Reverse(specificity(rule)));
    let rules = order::settle(rules, &mut manifests.output);
    manifests.output.add_rules(rules, Source::GatewayApi);
    Ok(manifests.output.finish())
}

fn name(object: &Node) -> &str {
    object.at(&["metadata", "name"]).and_then(Node::as_text).unwrap_or("route")
}

fn namespace(object: &Node) -> Option<&str> {
    object.at(&["metadata", "namespace"]).and_then(Node::as_text)
}

/// True if `reference`, which is in the object `from`, points to the object `to`.
fn refers_to(reference: &Node, from: &Node, to: &Node) -> bool {
    let wanted = reference.text("namespace").or_else(|| namespace(from));
    let namespaces = wanted.zip(namespace(to));
    reference.text("name") == Some(name(to)) && namespaces.is_none_or(|(wanted, actual)| wanted == actual)
}

impl<'m> Manifests<'m> {
    /// Returns a rule for each match of a route.
    fn route(&mut self, kind: &str, route: &'m Node) -> Vec<Rule> {
        let Some(spec) = route.get("spec") else { return Vec::new() };
        let Some(listeners) = self.listeners(route, spec) else { return Vec::new() };
        let protocols: Vec<&str> =
            listeners.iter().filter_map(|listener| listener.text("protocol")).collect();
        let scheme = match (protocols.contains(&"HTTP"), protocols.contains(&"HTTPS")) {
            (true, false) => Some("http"),
            (false, true) => Some("https"),
            _ => None,
        };
        let hosts = hosts(spec, &listeners);
        let all = spec.list("rules");
        let mut rules = Vec::new();
        for (at, node) in all.iter().enumerate() {
            let named =
                || if all.len() > 1 { format!("{}-{}", name(route), at + 1) } else { name(route).to_owned() };
            let name = node.text("name").map_or_else(named, |rule| format!("{}-{rule}", name(route)));
            let mut rule = Rule::new(&name, &node.position);
            let Some(hosts) = &hosts else {
                let text = "the hosts of the route and of its listener have nothing in common";
                self.output.skip(&route.position, &name, text);
                continue;
            };
            rule.hosts.clone_from(hosts);
            self.backends(kind, route, node, &mut rule);
            self.check_attached(route, node, &listeners, &mut rule);
            let matches =
                node.list("matches").iter().map(|node| condition(kind, node, &mut rule)).collect::<Vec<_>>();
            let matches = if matches.is_empty() { vec![Condition::new(Path::ANY)] } else { matches };
            for (index, condition) in matches.into_iter().enumerate() {
                let mut rule = Rule { is_synthetic: index > 0, ..rule.clone() };
                rule.conditions = vec![Condition { scheme, ..condition }];
                self.filters(route, node, &mut rule);
                if !rule.treatment.forwards() && !rule.treatment.responds_directly() {
                    // The Gateway API requires a 500 for rules without backends.
                    rule.treatment.answer("respond", json!({"status": 500}));
                }
                rules.push(rule);
            }
            self.output.report_unread("the rule", node, &["group", "kind"], &[rule.origin()]);
        }
        rules
    }

    /// Adds the upstreams for the backends of a rule.
    fn backends(&mut self, kind: &str, route: &Node, node: &Node, rule: &mut Rule) {
        let mut upstreams: Vec<Value> = Vec::new();
        for backend in node.list("backendRefs") {
            let upstream =
                self.backend(route, backend, if kind == "GRPCRoute" { Some("http2") } else { None });
            upstreams.push(json!({"upstream": upstream, "weight": backend.number("weight").unwrap_or(1)}));
            if let Some(kind) =
                backend.text("kind").filter(|kind| !matches!(*kind, "Service" | "ServiceImport"))
            {
                rule.close(
                    &backend.position,
                    format!("the backend is a `{kind}`. Name its servers in `targets`"),
                );
            }
            if !backend.list("filters").is_empty() {
                rule.close(
                    &backend.position,
                    "filters of a single backend: use `request` and `response` of an entry in `upstreams`",
                );
            }
        }
        let mut timeout = Map::new();
        for (field, from) in [("request", "request"), ("attempt", "backendRequest")] {
            let time =
                node.get("timeouts").and_then(|timeouts| timeouts.text(from)).filter(|time| *time != "0s");
            timeout.extend(time.map(|time| (field.to_owned(), json!(time))));
        }
        if !timeout.is_empty() {
            rule.treatment.action.insert("timeout".to_owned(), Value::Object(timeout));
        }
        match &upstreams[..] {
            _ if upstreams.iter().all(|upstream| upstream["weight"] == 0) => {}
            [only] => drop(rule.treatment.action.insert("upstream".to_owned(), only["upstream"].clone())),
            _ => drop(rule.treatment.action.insert("upstreams".to_owned(), Value::Array(upstreams))),
        }
    }

    /// Returns the name of the upstream for a backend.
    fn backend(&mut self, route: &Node, backend: &Node, protocol: Option<&str>) -> String {
        let service = backend.text("name").unwrap_or("backend");
        let namespace = backend.text("namespace").or_else(|| namespace(route)).unwrap_or("default");
        let port = backend.number("port").unwrap_or(80);
        let domain = if backend.text("kind") == Some("ServiceImport") { "clusterset" } else { "cluster" };
        let target = format!("{service}.{namespace}.svc.{domain}.local:{port}");
        let mut upstream = json!({"targets": [{"address": target}]});
        put(&mut upstream, "protocol", protocol);
        let text = "targets have the names of services in the Kubernetes cluster. Nodes outside of it need other addresses";
        self.output.report_step(&backend.position, text);
        self.output.share(Kind::Upstream, service, upstream, &backend.position)
    }
}

/// Returns the hosts that match both the route and its listeners. Returns `None` if there are none.
fn hosts(spec: &Node, listeners: &[&Node]) -> Option<Vec<String>> {
    let own: Vec<String> = spec.texts("hostnames").iter().map(|host| host::normalize(host)).collect();
    let of_listeners: Vec<String> = listeners
        .iter()
        .map(|listener| listener.text("hostname").map_or_else(|| host::ANY.to_owned(), host::normalize))
        .collect();
    if of_listeners.iter().any(|host| host == host::ANY) || of_listeners.is_empty() {
        return Some(own);
    }
    if own.is_empty() {
        return Some(of_listeners);
    }
    let pairs =
        own.iter().flat_map(|own| of_listeners.iter().filter_map(move |host| host::intersect(own, host)));
    let mut hosts: Vec<String> = pairs.map(str::to_owned).collect();
    hosts.sort();
    hosts.dedup();
    (!hosts.is_empty()).then_some(hosts)
}

/// Translates a match.
fn condition(kind: &str, node: &Node, rule: &mut Rule) -> Condition {
    let mut condition = Condition::new(Path::ANY);
    if kind == "GRPCRoute" {
        let method = node.get("method");
        let part = |field| method.and_then(|method: &Node| method.text(field));
        condition.path = match (part("service"), part("method")) {
            (Some(service), Some(method)) => Path::Exact(format!("/{service}/{method}")),
            (Some(service), None) => Path::Below(format!("/{service}")),
            (None, Some(method)) => Path::Template(format!("/{{service}}/{method}")),
            (None, None) => Path::ANY,
        };
        if part("type") == Some("RegularExpression") {
            let text = |field| part(field).unwrap_or("[^/]+");
            condition.path = Path::Regex(format!("/{}/{}", text("service"), text("method")));
        }
    } else if let Some(path) = node.get("path") {
        let value = path.text("value").unwrap_or("/");
        condition.path = match path.text("type").unwrap_or("PathPrefix") {
            "Exact" => Path::Exact(value.to_owned()),
            "RegularExpression" => Path::Regex(value.to_owned()),
            _ => Path::below(value),
        };
    }
    condition.methods.extend(node.text("method").map(str::to_owned));
    for (field, values) in [("headers", &mut condition.headers), ("queryParams", &mut condition.query)] {
        for one in node.list(field) {
            let (Some(name), Some(value)) = (one.text("name"), one.text("value")) else { continue };
            let kind = if one.text("type") == Some("RegularExpression") { "regex" } else { "exact" };
            let name = if field == "headers" { name.to_ascii_lowercase() } else { name.to_owned() };
            values.entry(name).or_insert_with(|| json!({kind: value}));
        }
    }
    if let Path::Regex(regex) = &condition.path
        && regex::Regex::new(regex).is_err()
    {
        rule.close(&node.position, format!("the expression `{regex}` is not supported"));
        condition.path = Path::ANY;
    }
    condition
}

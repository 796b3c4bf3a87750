//! Translates Kong's routes: their conditions, their priority, and how they rewrite the path.
//!
//! Kong ranks each path of a route separately, so a route becomes one rule per path. The upstream
//! path is the path of the service followed by the request path. With `strip_path`, which is the
//! default, Kong first removes the part of the request path that the route matched.

use model::HostPattern;
use serde_json::{Value, json};

use super::{Kong, upstream};
use crate::{
    Effect, host,
    node::Node,
    path::{self, Path},
    pattern,
    rule::{Condition, Rewrite, Rule},
    text,
};

/// Kong's route priority (`router_flavor` `traditional_compatible`). Higher priorities are tried
/// first. The fields are compared in the order of their declaration.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    /// How many kinds of conditions the route has.
    conditions: usize,
    has_only_exact_hosts: bool,
    headers: usize,
    has_regex: bool,
    regex_priority: i64,
    path_length: usize,
}

impl Priority {
    /// The priority of a route for requests that match this path.
    fn new(route: &Node, path: Option<&str>, expects_tilde: bool) -> Self {
        let kinds = ["methods", "hosts", "headers", "paths", "snis"];
        let hosts = route.texts("hosts");
        let has_regex = path.is_some_and(|path| is_regex(path, expects_tilde));
        Self {
            conditions: kinds
                .iter()
                .filter(|kind| !route.list(kind).is_empty())
                .count(),
            has_only_exact_hosts: !hosts.is_empty() && hosts.iter().all(|host| !host.contains('*')),
            headers: route.entries("headers").count(),
            has_regex,
            regex_priority: if has_regex {
                let text = route.text("regex_priority").unwrap_or_default();
                text.trim_end_matches(".0").parse().unwrap_or(0)
            } else {
                0
            },
            path_length: if has_regex {
                0
            } else {
                path.map_or(0, str::len)
            },
        }
    }
}

/// True if Kong reads the path as a regular expression. Before Kong 3, any unusual character made a
/// path a regular expression.
fn is_regex(path: &str, expects_tilde: bool) -> bool {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "._~/%-".contains(char);
    if expects_tilde {
        path.starts_with('~')
    } else {
        !path.chars().all(is_plain)
    }
}

/// True if a route lists no plaintext protocol. The opposite case needs no condition, because
/// Kong also accepts HTTPS on routes for HTTP.
fn requires_tls(protocols: &[String]) -> bool {
    let is_plaintext = |protocol: &String| matches!(protocol.as_str(), "http" | "grpc" | "ws");
    !protocols.is_empty() && !protocols.iter().any(is_plaintext)
}

/// True for a route for gRPC. It does not strip paths by default.
pub(super) fn is_grpc(route: &Node) -> bool {
    let protocols = route.texts("protocols");
    !protocols.is_empty() && protocols.iter().all(|name| name.starts_with("grpc"))
}

impl<'k> Kong<'k> {
    /// Translates a route. The result has a rule for each path.
    pub(super) fn translate_route(
        &mut self,
        route: &'k Node,
        service: Option<&'k Node>,
    ) -> Vec<(Priority, Rule)> {
        if service.is_some_and(|service| service.flag("enabled") == Some(false)) {
            route.dismiss();
            return Vec::new();
        }

        let name = route
            .text("name")
            .or_else(|| service?.text("name"))
            .unwrap_or("route");
        let mut rule = Rule::new(name, &route.position);
        self.record_use(route, &rule);

        let protocols = route.texts("protocols");
        let is_stream = protocols
            .iter()
            .any(|protocol| matches!(protocol.as_str(), "tcp" | "tls" | "udp" | "tls_passthrough"));
        if is_stream {
            let text = "routes for TCP need a listener on each node: see `gwctl tcp-route add`";
            self.output.skip(&route.position, name, text);
            return Vec::new();
        }

        let is_protected = self.may_be_protected(route, service);
        if let Some(expression) = route.get("expression") {
            let text = "routes with an `expression` can't be read. Write its conditions as \
                        `match` of a route";
            self.output.skip(&route.position, name, text);
            if !is_protected {
                return Vec::new();
            }

            let (hosts, path) = widen_expression(expression.as_text().unwrap_or_default());
            let placeholder = Rule::placeholder(name, &route.position, hosts, Condition::new(path));
            // Kong tries expressions before all other routes.
            let priority = Priority {
                conditions: usize::MAX,
                ..Priority::new(route, None, self.expects_tilde())
            };
            return vec![(priority, placeholder)];
        }

        let condition = self.translate_condition(route, &mut rule);
        // The closed route must also take the requests for the hosts that can't be translated.
        if is_protected && rule.hosts.len() < route.list("hosts").len() {
            rule.hosts.clear();
        }
        rule.treatment.https_redirect = requires_tls(&protocols);

        if let Some(service) = service {
            let upstream = self.ensure_upstream(service, &mut rule);
            rule.treatment.forward_to(&upstream);
            if !route.is_on("preserve_host") {
                rule.treatment.host = self.host_of(service);
            }
        }

        self.apply_plugins(route, service, &mut rule);
        if !rule.treatment.responds_directly() {
            rule.treatment.request.set_client_headers();
            let text = "targets no longer get `X-Forwarded-Path`, `X-Forwarded-Prefix` and \
                        `X-Kong-Request-Id`. If they need them, set them in `request.headers`, \
                        with `request.path` or `request.id`";
            self.output
                .report(Effect::Changed, &route.position, text, &rule);
        }

        if rule.treatment.action.is_empty() {
            rule.close(&route.position, "the route has no service in this file");
        }
        let mut rules = self.build_path_rules(route, service, &rule, &condition);
        for (_, rule) in &mut rules {
            self.check_fallback(route, service, rule);
        }
        rules
    }

    /// Translates all conditions except the path. The hosts are stored in `rule`.
    fn translate_condition(&self, route: &Node, rule: &mut Rule) -> Condition {
        let mut condition = Condition::new(Path::ANY);
        condition.methods = route
            .texts("methods")
            .iter()
            .map(|method| method.to_ascii_uppercase())
            .collect();
        // Lists of all methods have this one, which nginx refuses before Kong gets the request.
        if condition.methods.iter().any(|method| method != "CONNECT") {
            condition.methods.retain(|method| method != "CONNECT");
        }

        let hosts = route.texts("hosts");
        rule.hosts = hosts
            .iter()
            .map(|host| host::normalize(host))
            .filter(|host| host::is_valid(host))
            .collect();
        rule.hosts_with_port = hosts
            .iter()
            .filter(|name| name.contains(':') && !hosts.contains(&host::normalize(name)))
            .cloned()
            .collect();
        if rule.hosts.len() < hosts.len() {
            let text = "only the first label of a host can be a wildcard. Name the other hosts";
            rule.close(&route.position, text);
        }

        if let Some(headers) = route.get("headers") {
            for (name, _) in headers.fields() {
                let values = headers.texts(name);
                let matcher = if values.iter().any(|value| value.contains("${")) {
                    let text = "a value in `headers` has a variable. Replace it before the import";
                    rule.close(&headers.position, text);
                    json!({"present": true})
                } else {
                    translate_header_match(&values)
                };
                condition.headers.insert(name.to_ascii_lowercase(), matcher);
            }
        }

        if !route.list("snis").is_empty() {
            rule.close(
                &route.position,
                "routes can't depend on the SNI. Use `hosts`",
            );
        }
        condition
    }

    /// Returns a copy of `rule` for each path of the route, with the rewrite that `strip_path` and
    /// the path of the service require.
    fn build_path_rules(
        &mut self,
        route: &Node,
        service: Option<&Node>,
        rule: &Rule,
        condition: &Condition,
    ) -> Vec<(Priority, Rule)> {
        let service_path = service.map(upstream::path).unwrap_or_default();
        let strip_path = route.flag("strip_path").unwrap_or(!is_grpc(route));
        let paths = route.texts("paths");
        // A plugin may have replaced the whole path.
        let forwards_request_path =
            rule.treatment.rewrite == Rewrite::None && !rule.treatment.responds_directly();

        // With `v1`, Kong concatenates the paths without a slash: `/s` and `req` give `/sreq`.
        let joins_segments = route.text("path_handling") == Some("v1")
            && !service_path.is_empty()
            && forwards_request_path;
        let may_lack_slash =
            !strip_path || paths.is_empty() || paths.iter().any(|path| path.ends_with('/'));

        let mut rule = rule.clone();
        if joins_segments && may_lack_slash {
            let text = "`path_handling: v1` can join the paths of the service and the request \
                        without a slash. If it doesn't here, use `v0`";
            rule.close(&route.position, text);
        }

        if paths.is_empty() {
            if forwards_request_path && !service_path.is_empty() {
                rule.treatment.rewrite = Rewrite::Prefix(service_path);
            }
            rule.conditions = vec![condition.clone()];
            return vec![(Priority::new(route, None, self.expects_tilde()), rule)];
        }

        // The rewrite of a plugin overrides both `strip_path` and the path of the service.
        let is_stripped = strip_path && forwards_request_path;
        let service_path = if forwards_request_path {
            service_path.as_str()
        } else {
            ""
        };
        let mut rules: Vec<(Priority, Rule)> = Vec::new();
        for kong_path in &paths {
            let mut rule = Rule {
                is_synthetic: rules.iter().any(|(_, earlier)| !earlier.is_synthetic),
                ..rule.clone()
            };
            let (path, rewrite) = if is_regex(kong_path, self.expects_tilde()) {
                translate_regex_path(
                    kong_path.trim_start_matches('~'),
                    is_stripped,
                    service_path,
                    &mut rule,
                )
            } else if path::is_normal(kong_path) && !kong_path.contains("${") {
                translate_plain_path(kong_path, is_stripped, service_path)
            } else {
                let text = if kong_path.contains("${") {
                    format!("the path `{kong_path}` has a variable. Replace it before the import")
                } else {
                    format!("no request has the path `{kong_path}` after it was normalised")
                };
                self.output.skip(&route.position, &rule.name, &text);
                // A variable has a value in Kong, and Kong decodes paths. So this one got requests.
                let is_unusual = |char: char| char == '$' || !char.is_ascii_graphic();
                if let Some((start, _)) = kong_path.split_once(is_unusual)
                    && self.may_be_protected(route, service)
                {
                    let widened = Condition {
                        path: widen_prefix(start),
                        ..condition.clone()
                    };
                    let placeholder =
                        Rule::placeholder(&rule.name, &route.position, rule.hosts.clone(), widened);
                    let priority = Priority::new(route, Some(kong_path), self.expects_tilde());
                    rules.push((priority, placeholder));
                }
                continue;
            };

            if forwards_request_path {
                rule.treatment.rewrite = rewrite;
            }
            rule.conditions = vec![Condition {
                path,
                ..condition.clone()
            }];
            let priority = Priority::new(route, Some(kong_path), self.expects_tilde());
            rules.push((priority, rule));
        }
        rules
    }
}

/// Closes each rule that takes requests of a stricter one, because `hosts` have lost their ports.
/// The rules must be in the order in which Kong tries them.
pub(super) fn close_for_lost_ports(rules: &mut [(Priority, Rule)]) {
    if rules
        .iter()
        .all(|(_, rule)| rule.hosts_with_port.is_empty())
    {
        return;
    }
    for index in 0..rules.len() {
        let (priority, rule) = &rules[index];
        let loses_requests = |(later_priority, later): &&(Priority, Rule)| {
            // Among equal routes, Kong may prefer the one with a port.
            let differs = has_own_port(rule, later)
                || (has_own_port(later, rule) && priority == later_priority);
            let overlaps =
                |own: &Condition| later.conditions.iter().any(|one| one.may_overlap(own));
            differs && may_be_stricter(later, rule) && rule.conditions.iter().any(overlaps)
        };
        if let Some((_, stricter)) = rules[index + 1..].iter().find(loses_requests) {
            let text = format!(
                "`hosts` have no ports here, so this route would take requests of `{}` without its \
                 checks. Give the two routes different hosts, and import again",
                stricter.name
            );
            let position = rule.position.clone();
            rules[index].1.close_without_fallback(&position, text);
        }
    }
}

/// True if `rule` has a host of `other`, with a port that `other` does not name.
fn has_own_port(rule: &Rule, other: &Rule) -> bool {
    rule.hosts_with_port.iter().any(|name| {
        let bare = host::normalize(name);
        !other.hosts_with_port.contains(name)
            && other
                .patterns()
                .any(|pattern| HostPattern::new(pattern).overlaps(&bare))
    })
}

/// True if `rule` may refuse a request that `other` forwards, or remove one of its headers.
fn may_be_stricter(rule: &Rule, other: &Rule) -> bool {
    let is_shared = |policy: &String| other.treatment.policies.contains(policy);
    let has_further_check = !rule.problems.is_empty()
        || rule.treatment.request != other.treatment.request
        || !rule.treatment.policies.iter().all(is_shared);
    other.treatment.forwards() && (has_further_check || rule.treatment.responds_directly())
}

/// Returns a condition for at least the paths that begin with this text.
fn widen_prefix(start: &str) -> Path {
    if path::is_normal(start) {
        Path::Start(start.to_owned())
    } else {
        Path::ANY
    }
}

/// Returns hosts and a path that match at least the requests of a route's `expression`. Reads only
/// the plain comparisons of an expression in which all conditions must hold.
fn widen_expression(expression: &str) -> (Vec<String>, Path) {
    let mut hosts = Vec::new();
    let mut path = Path::ANY;
    if expression.contains("||") || expression.replace("!=", "").contains('!') {
        return (hosts, path);
    }

    for part in expression.split("&&") {
        let part = part.trim_matches(|char: char| char.is_whitespace() || "()".contains(char));
        let Some((comparison, value)) =
            part.strip_suffix('"').and_then(|part| part.split_once('"'))
        else {
            continue;
        };
        let name = host::normalize(value);
        match comparison.replace(' ', "").as_str() {
            "http.host==" if host::is_valid(&name) => hosts.push(name),
            "http.path==" | "http.path^=" => path = widen_prefix(value),
            _ => {}
        }
    }
    (hosts, path)
}

/// Translates a header match. Kong accepts any of the values, case-insensitively.
fn translate_header_match(values: &[String]) -> Value {
    // Case doesn't matter in a value without letters. The prefix `~*` marks a regex.
    if let [value] = values
        && !value.starts_with("~*")
        && !value.contains(char::is_alphabetic)
    {
        return json!({"exact": value});
    }

    let patterns: Vec<String> = values
        .iter()
        .map(|value| match value.strip_prefix("~*") {
            Some(pattern) => format!(".*(?:{pattern}).*"),
            None => regex::escape(value),
        })
        .collect();
    json!({"regex": format!("(?i){}", patterns.join("|"))})
}

/// Translates a path prefix. With the service path `/v1` and the prefix `/a`, a request for `/a/b`
/// is sent to `/v1/b` if the prefix is stripped, and to `/v1/a/b` otherwise.
fn translate_plain_path(text: &str, is_stripped: bool, service_path: &str) -> (Path, Rewrite) {
    let kept_prefix = if is_stripped {
        ""
    } else {
        text.trim_end_matches('/')
    };
    let new_prefix = format!("{service_path}{kept_prefix}");
    let rewrite = if new_prefix == text.trim_end_matches('/') {
        Rewrite::None
    } else {
        Rewrite::Prefix(new_prefix)
    };
    (Path::Start(text.to_owned()), rewrite)
}

/// Translates a regex path, and closes the rule if the path has no equivalent.
fn translate_regex_path(
    source: &str,
    is_stripped: bool,
    service_path: &str,
    rule: &mut Rule,
) -> (Path, Rewrite) {
    let Some(full_match) = pattern::from_start(source) else {
        let text = format!(
            "the expression `{source}` uses look-around or back references. Write it without them"
        );
        rule.close_itself(text);
        // The closed route must match at least the requests of the original.
        let wider =
            pattern::without_look_around(source).and_then(|source| pattern::from_start(&source));
        return (wider.map_or(Path::ANY, Path::Regex), Rewrite::None);
    };

    // Kong strips the matched part, which is the whole path for such expressions.
    let matches_to_end = source.ends_with('$') || source.ends_with(".*") || source.ends_with(".+");
    let source = source.trim_start_matches('^');
    if is_stripped && matches_to_end {
        let path = if service_path.is_empty() {
            "/"
        } else {
            service_path
        };
        return (Path::Regex(full_match), Rewrite::Full(path.to_owned()));
    }
    if !is_stripped && service_path.is_empty() {
        return (Path::Regex(full_match), Rewrite::None);
    }

    // Capture the part of the request path that Kong appends to the path of the service.
    let (regex, separator) = if !is_stripped {
        (format!("(?<rest>{full_match})"), "")
    } else if service_path.is_empty() {
        (format!("(?:{source})/?(?<rest>.*)"), "/")
    } else if source.ends_with('/') {
        // Kong inserts a slash between the service path and a remainder that lacks one.
        (format!("(?:{source})(?<rest>.*)"), "/")
    } else {
        rule.close_itself(format!(
            "Kong replaces the part of the path that fits `{source}`. End the expression with `/` \
             or `$`"
        ));
        return (Path::Regex(full_match), Rewrite::None);
    };
    let new_path = model::template::escape(service_path) + separator + &text::group("rest");
    (Path::Regex(regex), Rewrite::Parts(new_path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_with_more_kinds_of_conditions_come_first() {
        let text = "
routes:
  - {name: path, paths: [/orders/special]}
  - {name: method, paths: [/orders], methods: [GET]}
  - {name: wildcard, paths: [/orders], hosts: ['*.example']}
  - {name: host, paths: [/orders], hosts: [a.example]}
  - {name: regex, paths: ['~/orders/[0-9]+']}
";
        let root = Node::parse("a", text).unwrap().remove(0);
        let mut routes: Vec<&Node> = root.list("routes").iter().collect();
        routes.sort_by_key(|route| {
            let paths = route.texts("paths");
            std::cmp::Reverse(Priority::new(
                route,
                paths.first().map(String::as_str),
                true,
            ))
        });

        let names: Vec<&str> = routes
            .iter()
            .filter_map(|route| route.text("name"))
            .collect();
        assert_eq!(names, ["host", "method", "wildcard", "regex", "path"]);
    }
}

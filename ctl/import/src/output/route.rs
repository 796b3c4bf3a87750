//! Turns rules into the routes of the output document.
//!
//! A rule with problems becomes a *closed* route. Such a route responds with 501 or forwards to
//! the old gateway, and has its translated action in a comment, for the user to complete.
//!
//! A route with more than 64 hosts or matches becomes several routes, which share their policies
//! and limits.

use model::{
    Kind,
    check::check_route_alone,
    route::{HOSTS_MAX, MATCHES_MAX},
};
use serde_json::{Map, Value, json};

use super::{Object, Output, Source, divide, forwarding::PathMode};
use crate::{
    Effect, SourcePosition,
    address::Address,
    field::put,
    listener::{self, Listener, Reach},
    path::Path,
    report::Origin,
    rule::{Condition, Rewrite, Rule, Treatment},
};

/// The status of closed routes.
const CLOSED_ROUTE_STATUS: u16 = 501;

impl Output {
    /// Adds a route for each rule. [`crate::order::settle`] must have sorted them.
    pub(crate) fn add_rules(&mut self, rules: Vec<Rule>, source: Source) {
        self.report_trailing_slashes(&rules);
        let modes = self.choose_path_modes(&rules, source);
        for (rule, mode) in rules.into_iter().zip(modes) {
            self.add_rule(rule, mode, source);
        }
    }

    /// Counts a route that is left out of the document.
    pub(crate) fn skip(&mut self, position: &SourcePosition, name: &str, text: &str) {
        self.routes += 1;
        self.closed += 1;
        self.findings
            .add_route(Effect::Missing, position, text, name);
    }

    /// Reports an open rule that more clients can reach after the import than before.
    pub(crate) fn report_reach(
        &mut self,
        rule_listeners: &[Listener],
        config_listeners: &[Listener],
        rule: &Rule,
    ) {
        let widest = rule_listeners
            .iter()
            .max_by_key(|listener| (listener.reach, listener.host.is_empty()));
        let Some(widest) = widest else {
            return;
        };

        let is_other_public_address = |other: &Listener| {
            other.reach == Reach::Public
                && rule_listeners
                    .iter()
                    .all(|listener| listener.host != other.host)
        };
        let host = &widest.host;
        // An empty host stands for all addresses.
        let lacks_public_address =
            !host.is_empty() && config_listeners.iter().any(is_other_public_address);
        if widest.reach < Reach::Public {
            let text = format!(
                "the old gateway accepts clients only at `{host}`. Give the nodes such an address \
                 too: `proxy` and `proxy_tls`"
            );
            self.report(Effect::Step, &rule.position, &text, rule);
        } else if lacks_public_address || listener::is_internal(rule_listeners, config_listeners) {
            let address = if host.is_empty() {
                format!("port {}", widest.port)
            } else {
                format!("`{host}`")
            };
            let text = format!(
                "clients reached this only at {address}, and now reach it at all addresses of the \
                 nodes. If a firewall protected it, add a policy `ip`"
            );
            self.report(Effect::Breaking, &rule.position, &text, rule);
        }
    }

    /// Returns the address of the old gateway if this rule is closed and forwards to it.
    pub(super) fn old_gateway_for(&self, rule: &Rule) -> Option<Address> {
        let needs_client_address = rule
            .problems
            .iter()
            .any(|problem| problem.needs_client_address);
        if rule.problems.is_empty() || needs_client_address {
            return None;
        }
        Address::parse(self.options.old_gateway.as_deref()?)
    }

    /// Adds the routes for a rule, open or closed, and counts the rule for the summary.
    fn add_rule(&mut self, mut rule: Rule, mode: PathMode, source: Source) {
        let origins: Vec<Origin> = rule
            .parents
            .iter()
            .cloned()
            .chain([rule.origin()])
            .collect();
        // Findings must have the name that the route gets in the document.
        rule.name = self.unique_name(Kind::Route, &rule.name);

        resolve_https_redirect(&mut rule);
        self.drop_reserved_headers(&mut rule);
        self.combine_policies(&mut rule);
        close_if_invalid(&mut rule, mode);
        if !rule.is_synthetic {
            self.routes += 1;
            if !rule.problems.is_empty() {
                self.closed += 1;
            }
        }

        if !rule.refused.is_empty() && rule.problems.is_empty() {
            self.add_refusal_policy(&mut rule);
        }

        if rule.problems.is_empty() {
            self.report_forwarding(&rule, mode, source);
        }

        for (index, mut part) in split(&rule).into_iter().enumerate() {
            if index > 0 {
                part.name = self.unique_name(Kind::Route, &rule.name);
                part.is_synthetic = true;
                let note = format!("More hosts or matches of `{}`.", rule.name);
                part.notes.push(note);
            }
            for origin in &origins {
                self.findings.record_route(origin.clone(), &part.name);
            }

            let route = self.write_route(&part, mode);
            self.objects.insert((Kind::Route, part.name.clone()), route);
            self.rules.insert(part.name.clone(), (part, mode));
        }
    }

    /// Closes a route that is in the document already. It does not forward to the old gateway,
    /// because the path modes of the other routes rely on its policies.
    pub(super) fn close_written_route(&mut self, name: &str, violation: &str) {
        let Some((mut rule, mode)) = self.rules.remove(name) else {
            return;
        };
        if rule.problems.is_empty() && !rule.is_synthetic {
            self.closed += 1;
        }
        rule.has_invalid_policies |= self.has_rejected(&rule.treatment.policies);
        let text = format!("the translation is not valid: {violation}");
        rule.close_without_fallback(&rule.position.clone(), text);

        let route = self.write_route(&rule, mode);
        self.objects.insert((Kind::Route, name.to_owned()), route);
        self.rules.insert(name.to_owned(), (rule, mode));
    }

    /// Returns the route for a rule, open or closed.
    fn write_route(&mut self, rule: &Rule, mode: PathMode) -> Object {
        let mut comments = vec![rule.position.to_string()];
        comments.extend_from_slice(&rule.notes);
        let mut route = matching_fields(rule);

        let mut action = forwarding_fields(rule);
        if mode == PathMode::Raw {
            action.insert("raw_path".to_owned(), json!(true));
        }
        if rule.problems.is_empty() {
            for (field, value) in action {
                route[field] = value;
            }
        } else {
            self.close(rule, &mut route, action, &mut comments);
        }
        Object::new(route, comments)
    }

    /// Adds the policy that denies the requests in [`Rule::refused`].
    fn add_refusal_policy(&mut self, rule: &mut Rule) {
        let deny: Vec<Value> = rule
            .refused
            .iter()
            .map(|when| json!({"when": when}))
            .collect();
        let policy = json!({"type": "authorize", "deny": deny});
        let comment = format!(
            "Requests that another route took before, although they fit `{}`.",
            rule.name
        );
        let preferred_name = format!("{}-not", rule.name);
        let name = self.add(Kind::Policy, &preferred_name, policy, vec![comment]);
        rule.treatment.policies.push(name);
    }

    /// Adds the upstream for the old gateway unless it exists, and returns its name.
    fn ensure_old_gateway(&mut self, address: &Address) -> String {
        const NAME: &str = "old-gateway";

        if self.get(Kind::Upstream, NAME).is_some() {
            return NAME.to_owned();
        }
        let comment = "The old gateway, for everything that is not imported yet.".to_owned();
        let verifies_certificate = false;
        self.add(
            Kind::Upstream,
            NAME,
            address.upstream(verifies_certificate),
            vec![comment],
        )
    }

    /// Makes the route respond with an error or forward to the old gateway, and adds a comment on
    /// how to enable the route.
    fn close(
        &mut self,
        rule: &Rule,
        route: &mut Value,
        mut action: Map<String, Value>,
        comments: &mut Vec<String>,
    ) {
        for problem in &rule.problems {
            let position = if problem.position == rule.position {
                String::new()
            } else {
                format!(" ({})", problem.position)
            };
            comments.push(format!("Closed: {}{position}", problem.text));
            self.findings
                .add_route(Effect::Closed, &problem.position, &problem.text, &rule.name);
        }

        let placeholder_field = match self.old_gateway_for(rule) {
            Some(old) => {
                let name = self.ensure_old_gateway(&old);

                // The old gateway checks everything except the client's address, which it does not
                // see.
                let ip_policies = rule
                    .treatment
                    .policies
                    .iter()
                    .filter(|name| self.has_policy(name, "ip"));
                put(route, "policies", ip_policies.cloned().collect::<Vec<_>>());
                // The old gateway must get the path exactly as the client sent it.
                action.remove("raw_path");
                route["raw_path"] = json!(true);
                route["upstream"] = json!(name);
                "upstream"
            }
            None => {
                if !rule.has_invalid_policies {
                    put(route, "policies", action.remove("policies"));
                }
                route["respond"] =
                    json!({"status": CLOSED_ROUTE_STATUS, "body": "Not available yet.\n"});
                "respond"
            }
        };

        if !action.is_empty() {
            comments.extend(reopening_instructions(rule, placeholder_field, &action));
        }
    }
}

/// Divides the hosts and conditions of a rule among copies that each fit into a route. The copies
/// name the same policies, so they share the counts of limits.
fn split(rule: &Rule) -> Vec<Rule> {
    let mut parts = Vec::new();
    for hosts in divide(&rule.hosts, HOSTS_MAX) {
        for conditions in divide(&rule.conditions, MATCHES_MAX) {
            parts.push(Rule {
                hosts: hosts.to_vec(),
                conditions: conditions.to_vec(),
                ..rule.clone()
            });
        }
    }
    parts
}

/// Returns the comment lines that tell the user to replace `placeholder_field` with `action`.
fn reopening_instructions(
    rule: &Rule,
    placeholder_field: &str,
    action: &Map<String, Value>,
) -> Vec<String> {
    let is_complete = action.contains_key("upstream")
        || action.contains_key("site")
        || rule.treatment.responds_directly();
    let missing_part = if is_complete {
        ""
    } else {
        " an `upstream` of your own, and"
    };
    let mut lines = vec![format!(
        "When this is solved, replace `{placeholder_field}` by{missing_part}:"
    )];

    let text = yaml::to_string(action).unwrap_or_default();
    lines.extend(text.lines().map(|line| format!("  {line}")));
    lines
}

/// Closes a rule whose action fails validation, such as a new path with a literal `$1`.
fn close_if_invalid(rule: &mut Rule, mode: PathMode) {
    if !rule.problems.is_empty() {
        return;
    }

    let mut route = Value::Object(forwarding_fields(rule));
    route["hosts"] = json!(rule.hosts);
    route["match"] = rule.conditions.iter().map(Condition::to_json).collect();
    route["raw_path"] = json!(mode == PathMode::Raw);
    for violation in check_route_alone(&route) {
        rule.close_itself(violation.to_string());
    }
}

/// `https_redirect` only applies to routes that match both schemes. Replaces it with a plain
/// redirect if the rule is only for HTTP, and removes it if the rule is only for HTTPS.
fn resolve_https_redirect(rule: &mut Rule) {
    let matches_only = |scheme| {
        rule.conditions
            .iter()
            .all(|condition| condition.scheme == Some(scheme))
    };
    if rule.treatment.https_redirect && matches_only("http") {
        rule.treatment = Treatment::default();
        rule.treatment
            .answer("redirect", json!({"status": 308, "scheme": "https"}));
    } else if matches_only("https") {
        rule.treatment.https_redirect = false;
    }
}

/// Returns the fields of a route that define which requests it takes.
fn matching_fields(rule: &Rule) -> Value {
    let mut route = json!({});
    put(&mut route, "hosts", json!(rule.hosts));
    if rule.conditions != [Condition::new(Path::ANY)] {
        route["match"] = rule.conditions.iter().map(Condition::to_json).collect();
    }
    if rule.treatment.https_redirect {
        route["https_redirect"] = json!(true);
    }
    route
}

/// Returns the fields of a route that define how it handles requests.
fn forwarding_fields(rule: &Rule) -> Map<String, Value> {
    let treatment = &rule.treatment;
    let mut fields = treatment.action.clone();
    if !treatment.policies.is_empty() {
        fields.insert("policies".to_owned(), json!(treatment.policies));
    }

    let mut request = Map::new();
    if let Some(headers) = treatment.request.to_json() {
        request.insert("headers".to_owned(), headers);
    }
    if let Some(host) = &treatment.host {
        request.insert("host".to_owned(), json!(host));
    }

    let path = match &treatment.rewrite {
        Rewrite::None => None,
        Rewrite::Prefix(path) if path.is_empty() => Some(json!({"prefix": "/"})),
        Rewrite::Prefix(path) => Some(json!({"prefix": path})),
        // `full` is a template, so literal braces are doubled.
        Rewrite::Full(path) => Some(json!({"full": path.replace('{', "{{").replace('}', "}}")})),
        Rewrite::Parts(text) => Some(json!({"full": text})),
    };
    if let Some(path) = path {
        request.insert("path".to_owned(), path);
    }

    // Routes that respond directly send no upstream request.
    if !request.is_empty() && !treatment.responds_directly() {
        fields.insert("request".to_owned(), Value::Object(request));
    }
    if let Some(headers) = treatment.response.to_json() {
        fields.insert("response".to_owned(), json!({"headers": headers}));
    }
    fields
}

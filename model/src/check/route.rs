//! Validates routes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Violations, canary, compose, path, text};
use crate::{
    Name, Route, TextOrSecret,
    route::{
        HeaderChanges, Labels, Match, PathMatch, REDIRECT_STATUSES, Redirect, RequestChanges,
        Respond, ResponseChanges, SplitUpstream, ValueMatch,
    },
    template,
};

/// The maximum number of changes to the headers of a message, or to a query.
const CHANGES_MAX: usize = 64;

/// Checks the labels of a route or consumer.
pub(super) fn check_labels(labels: &Labels, violations: &mut Violations) {
    for (name, value) in labels {
        if value.contains(char::is_control) {
            violations.add(
                format!("labels.{name}"),
                "must have no line breaks or control characters",
            );
        }
    }
}

/// Checks a route by itself, without the objects that it refers to.
pub(super) fn check(route: &Route, violations: &mut Violations) {
    check_hosts(route, violations);
    for (index, matching) in route.matches.iter().enumerate() {
        check_match(index, matching, route, violations);
    }
    check_labels(&route.labels, violations);
    check_policies("policies", &route.policies, violations);
    check_action(route, violations);
    check_timeouts(route, violations);
    check_replaced_by_splits(route, violations);
    canary::check(route, violations);
    check_mirrors(route, violations);
    check_changes("", &route.request, &route.response, route, violations);
    for (index, split) in route.upstreams.iter().enumerate() {
        check_split(&format!("upstreams[{index}]"), split, route, violations);
    }
    check_https_redirect(route, violations);
}

/// Refuses `https_redirect` together with a match for only one scheme.
fn check_https_redirect(route: &Route, violations: &mut Violations) {
    let names_scheme = |matching: &Match| matching.scheme.is_some();
    if route.https_redirect
        && let Some(index) = route.matches.iter().position(names_scheme)
    {
        violations.add(
            "https_redirect",
            format!(
                "needs matches for both http and https: remove match[{index}].scheme or \
                 https_redirect"
            ),
        );
    }
}

fn check_hosts(route: &Route, violations: &mut Violations) {
    let mut seen = BTreeSet::new();
    for (index, host) in route.hosts.iter().enumerate() {
        let location = format!("hosts[{index}]");
        violations.report(&location, text::check_host_pattern(host));
        // In nginx, `server_name _` is the usual catch-all.
        if host == "_" {
            violations.add(
                &location,
                "is not a wildcard: a route without hosts takes all",
            );
        }
        if !seen.insert(host) {
            violations.add(&location, format!("{host:?} occurs twice"));
        }
    }
}

/// Refuses time limits that can never be reached.
fn check_timeouts(route: &Route, violations: &mut Violations) {
    let Some(total) = route.timeout.request.filter(|total| !total.is_zero()) else {
        return;
    };
    let message =
        "has no effect, because the route's timeout.request is shorter: change one of them";
    if route.timeout.attempt.is_some_and(|limit| limit > total) {
        violations.add("timeout.attempt", message);
    }
    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        if step.timeout.is_some_and(|limit| limit > total) {
            violations.add(format!("compose.steps.{name}.timeout"), message);
        }
    }
}

/// Refuses a new path or host that no upstream gets. Routes from Kubernetes are exempt, because the
/// Gateway API allows that.
fn check_replaced_by_splits(route: &Route, violations: &mut Violations) {
    let splits = &route.upstreams;
    if splits.is_empty() || route.kubernetes.is_some() {
        return;
    }

    let all_set_path = splits.iter().all(|split| split.request.path.is_some());
    let all_set_host = splits.iter().all(|split| split.request.host.is_some());
    let fields = [
        ("path", route.request.path.is_some() && all_set_path),
        ("host", route.request.host.is_some() && all_set_host),
    ];
    let message = "has no effect, because each entry of upstreams replaces it: delete it";
    violations.refuse_fields("request.", &fields, message);
}

/// Checks one entry of `upstreams`, which gets a weighted share of the route's requests.
fn check_split(location: &str, split: &SplitUpstream, route: &Route, violations: &mut Violations) {
    check_changes(
        &format!("{location}."),
        &split.request,
        &split.response,
        route,
        violations,
    );
    if split.upstream.is_some() == split.respond.is_some() {
        violations.add(location, "must have exactly one of upstream and respond");
    }
    if let Some(respond) = &split.respond {
        check_respond(&format!("{location}.respond"), respond, violations);
        if split.request != Default::default() {
            let message = "has no effect, because respond forwards no request: delete it";
            violations.add(format!("{location}.request"), message);
        }
    }
}

/// Checks the request and response changes of a route, or of one of its upstreams. `prefix` begins
/// each location, and is either empty or ends with a dot.
fn check_changes(
    prefix: &str,
    request: &RequestChanges,
    response: &ResponseChanges,
    route: &Route,
    violations: &mut Violations,
) {
    check_header_changes(
        &format!("{prefix}request.headers"),
        &request.headers,
        violations,
    );
    check_header_changes(
        &format!("{prefix}response.headers"),
        &response.headers,
        violations,
    );

    let query = &request.query;
    let count = query.remove.len() + query.set.len() + query.add.len();
    violations.check_length(format!("{prefix}request.query"), count, CHANGES_MAX);
    if query.remove.iter().any(|name| name.contains('*')) {
        violations.add(
            format!("{prefix}request.query.remove"),
            "can't have a wildcard: list each name",
        );
    }

    if let Some(host) = &request.host {
        violations.report(
            format!("{prefix}request.host"),
            text::check_host_header(host),
        );
    }
    path::check_rewrite(
        &format!("{prefix}request.path"),
        request.path.as_ref(),
        route,
        violations,
    );

    // Without a regex, `$1` can't be meant as a capture group. In the Gateway API, all values are
    // literal.
    let has_regex = route
        .matches
        .iter()
        .any(|matching| matches!(matching.path, Some(PathMatch::Regex(_))));
    if has_regex && route.kubernetes.is_none() {
        check_numbered_groups(prefix, request, response, violations);
    }
}

/// Refuses `$1` to `$9` in the new values of headers and query parameters.
fn check_numbered_groups(
    prefix: &str,
    request: &RequestChanges,
    response: &ResponseChanges,
    violations: &mut Violations,
) {
    let fields = [
        ("request.headers.set", &request.headers.set),
        ("request.headers.add", &request.headers.add),
        ("request.query.set", &request.query.set),
        ("request.query.add", &request.query.add),
        ("response.headers.set", &response.headers.set),
        ("response.headers.add", &response.headers.add),
    ];
    for (field, values) in fields {
        for (name, value) in values {
            if let TextOrSecret::Text(text) = value {
                let result = path::check_numbered_groups(&template::without_expressions(text))
                    .map_err(|error| format!("{error}, or {{'$'}} for a dollar sign"));
                violations.report(format!("{prefix}{field}.{name}"), result);
            }
        }
    }
}

/// Refuses a list that names a policy twice.
pub(super) fn check_policies(location: &str, policies: &[Name], violations: &mut Violations) {
    let mut seen = BTreeSet::new();
    for (index, policy) in policies.iter().enumerate() {
        if !seen.insert(policy) {
            violations.add(
                format!("{location}[{index}]"),
                format!("{policy} occurs twice"),
            );
        }
    }
}

fn check_match(index: usize, matching: &Match, route: &Route, violations: &mut Violations) {
    let location = |rest: &str| format!("match[{index}].{rest}");
    if let Some(condition) = &matching.path {
        path::check_match(&location("path"), condition, route, violations);
    }
    for (position, method) in matching.methods.iter().enumerate() {
        violations.report(
            location(&format!("methods[{position}]")),
            text::check_method(method),
        );
    }
    check_header_matches(&location("headers"), &matching.headers, violations);
    check_query_matches(&location("query"), &matching.query, violations);
}

fn check_header_matches(
    location: &str,
    headers: &BTreeMap<String, ValueMatch>,
    violations: &mut Violations,
) {
    let mut seen = BTreeSet::new();
    for (name, value) in headers {
        let location = format!("{location}.{name}");
        violations.report(&location, text::parse_header_name(name));
        if !seen.insert(name.to_ascii_lowercase()) {
            violations.add(
                &location,
                "occurs twice, with different upper and lower case",
            );
        }

        let requires_header = *value != ValueMatch::Present(false);
        if requires_header && text::is_hop_by_hop(name) {
            violations.add(
                &location,
                "fits no request: the gateway removes this header before it looks for a route",
            );
        }
        if let ValueMatch::Exact(expected) = value
            && expected.trim_matches([' ', '\t']).len() < expected.len()
        {
            violations.add(
                &location,
                "fits no request: header values have no white space at their ends",
            );
        }
        check_value_regex(&location, value, violations);
    }
}

fn check_query_matches(
    location: &str,
    parameters: &BTreeMap<String, ValueMatch>,
    violations: &mut Violations,
) {
    for (name, value) in parameters {
        let location = format!("{location}.{name}");
        if name.is_empty() {
            violations.add(&location, "the name of a query parameter must not be empty");
        }
        check_value_regex(&location, value, violations);
    }
}

fn check_value_regex(location: &str, value: &ValueMatch, violations: &mut Violations) {
    if let ValueMatch::Regex(regex) = value {
        violations.report(format!("{location}.regex"), text::parse_regex(regex));
    }
}

/// Checks that a route has exactly one action.
fn check_action_count(route: &Route, violations: &mut Violations) {
    let actions = [
        route.upstream.is_some(),
        !route.upstreams.is_empty(),
        route.redirect.is_some(),
        route.respond.is_some(),
        route.compose.is_some(),
        route.site.is_some(),
    ];
    match actions.iter().filter(|is_set| **is_set).count() {
        1 => {}
        0 => violations.add(
            "",
            "has no action: set upstream, upstreams, redirect, respond, compose or site",
        ),
        _ => violations.add(
            "",
            "has several actions: set only one of upstream, upstreams, redirect, respond, \
             compose and site",
        ),
    }
}

/// Checks what a route does with its requests: forward, redirect, respond or compose.
fn check_action(route: &Route, violations: &mut Violations) {
    check_action_count(route, violations);

    if !route.upstreams.is_empty() && route.upstreams.iter().all(|upstream| upstream.weight == 0) {
        violations.add(
            "upstreams",
            "all have the weight 0, so none would receive requests",
        );
    }
    if let Some(redirect) = &route.redirect {
        check_redirect(redirect, route, violations);
    }
    if let Some(respond) = &route.respond {
        check_respond("respond", respond, violations);
    }
    if route.redirect.is_some() || route.respond.is_some() {
        let fields = [
            ("request", route.request != Default::default()),
            ("timeout", route.timeout != Default::default()),
            (
                "response.public_urls",
                route.response.public_urls == Some(true),
            ),
        ];
        let message = "has no effect, because redirect and respond forward no request: delete it";
        violations.refuse_fields("", &fields, message);
    }

    if route.site.is_some() {
        let changes_more_than_path = RequestChanges {
            path: None,
            ..(*route.request).clone()
        } != RequestChanges::default();
        let fields = [
            ("timeout", route.timeout != Default::default()),
            ("raw_path", route.raw_path),
            (
                "response.public_urls",
                route.response.public_urls == Some(true),
            ),
        ];
        let message = "has no effect, because a site forwards no request: delete it";
        violations.refuse_fields("", &fields, message);
        if changes_more_than_path {
            violations.add(
                "request",
                "may only have path, because a site forwards no request",
            );
        }
    }

    if let Some(compose) = &route.compose {
        compose::check(compose, route, violations);
    }
}

fn check_mirrors(route: &Route, violations: &mut Violations) {
    if !route.mirror.is_empty() && route.upstream.is_none() && route.upstreams.is_empty() {
        violations.add(
            "mirror",
            "only works for forwarded requests: also set upstream or upstreams",
        );
    }
    for (index, mirror) in route.mirror.iter().enumerate() {
        check_header_changes(
            &format!("mirror[{index}].request.headers"),
            &mirror.request.headers,
            violations,
        );
    }
}

fn check_redirect(redirect: &Redirect, route: &Route, violations: &mut Violations) {
    if !REDIRECT_STATUSES.contains(&redirect.status) {
        violations.add(
            "redirect.status",
            format!(
                "is {}, but must be 301, 302, 303, 307 or 308",
                redirect.status
            ),
        );
    }

    if let Some(host) = &redirect.host {
        violations.report("redirect.host", text::check_host(host));
    }
    let is_loop = route
        .matches_or_any()
        .any(|matching| route.redirects_to_itself(matching));
    if is_loop {
        violations.add(
            "redirect",
            "leads back to the same URL: change the scheme, host, port or path, or match only \
             methods that the redirect changes, as status 303 does with POST",
        );
    }
    path::check_rewrite("redirect.path", redirect.path.as_ref(), route, violations);
}

fn check_respond(location: &str, respond: &Respond, violations: &mut Violations) {
    // These statuses have no content (RFC 9110, sections 15.3.5, 15.3.6 and 15.4.5).
    if !respond.body.is_empty() && matches!(respond.status, 204 | 205 | 304) {
        violations.add(
            format!("{location}.body"),
            format!("must be empty for status {}", respond.status),
        );
    }
    if respond.body.contains("{request.") || respond.body.contains("{caller.") {
        let message =
            "can't have expressions: write a fixed text, or build the body with a transform policy";
        violations.add(format!("{location}.body"), message);
    }

    for (name, value) in &respond.headers {
        let location = format!("{location}.headers.{name}");
        if template::seems_to_have_expression(value) {
            let message = "can't have expressions: move the header to response.headers.set, where \
                           a literal brace is written twice";
            violations.add(&location, message);
        }
        violations.report(&location, text::check_header_is_changeable(name));
        violations.report(&location, text::check_header_value(value));
    }
}

fn check_header_changes(location: &str, changes: &HeaderChanges, violations: &mut Violations) {
    let count = changes.remove.len() + changes.set.len() + changes.add.len();
    violations.check_length(location, count, CHANGES_MAX);
    for (index, name) in changes.remove.iter().enumerate() {
        violations.report(
            format!("{location}.remove[{index}]"),
            text::check_header_is_changeable(name),
        );
    }
    check_headers(&format!("{location}.set"), &changes.set, violations);
    check_headers(&format!("{location}.add"), &changes.add, violations);
}

fn check_headers(
    location: &str,
    headers: &BTreeMap<String, TextOrSecret>,
    violations: &mut Violations,
) {
    for (name, value) in headers {
        let location = format!("{location}.{name}");
        violations.report(&location, text::check_header_is_changeable(name));
        if let TextOrSecret::Text(value) = value {
            violations.report(&location, text::check_header_value(value));
        }
    }
}

//! Validates the composition of a route, except for its expressions, which only the data plane can
//! read.

use std::collections::BTreeMap;

use super::{Violations, path, route::check_policies, text};
use crate::{
    Route,
    compose::{Compose, ComposedResponse, STEPS_MAX, Status, Step},
    document::unknown_word,
    route::{Match, PathMatch},
    template,
};

/// The maximum number of requests that one request of a client can cause.
const REQUESTS_MAX: u32 = 1_000;
/// Reserved names: expression variables, and words that have a special meaning in logs.
const RESERVED_NAMES: [&str; 7] = [
    "body", "caller", "now", "request", "respond", "response", "steps",
];
/// Reserved words of CEL (section "Syntax").
const CEL_KEYWORDS: [&str; 21] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

pub(super) fn check(compose: &Compose, route: &Route, violations: &mut Violations) {
    let steps = &compose.steps;
    if steps.len() > STEPS_MAX {
        // The schema refuses this. The checks below would compare each step with all others.
        return;
    }
    check_names(compose, route, violations);

    let known: Vec<&str> = steps.keys().map(String::as_str).collect();
    for (name, step) in steps {
        let location = format!("compose.steps.{name}");
        check_step(&location, step, violations);
        violations.report(
            format!("{location}.path"),
            path::check_placeholders(&step.path, route),
        );
        for (at, other) in step.after.iter().enumerate().take(STEPS_MAX) {
            let location = format!("{location}.after[{at}]");
            if other == name {
                violations.add(
                    location,
                    "is this step itself: write the names of other steps",
                );
            } else if !steps.contains_key(other) {
                violations.add(location, unknown_word(other, &known));
            }
        }

        if !step.is_safe()
            && let Some(at) = route.matches_or_any().position(accepts_get)
        {
            let of = if route.matches.is_empty() {
                "the route".to_owned()
            } else {
                format!("match[{at}]")
            };
            violations.add(
                &location,
                format!(
                    "writes with {}, but {of} also takes GET, which must change nothing: set \
                     match[{at}].methods to [POST], or safe to true if this request only reads",
                    step.method
                ),
            );
        }
    }

    let requests: u32 = steps
        .values()
        .map(requests_max)
        .fold(0, u32::saturating_add);
    if requests > REQUESTS_MAX {
        violations.add(
            "compose.steps",
            format!(
                "can cause {requests} requests, but at most {REQUESTS_MAX} are allowed: lower \
                 max_calls"
            ),
        );
    }

    if let Some(respond) = &compose.respond {
        check_respond(respond, violations);
    }
    if route.response.public_urls == Some(true) {
        violations.add(
            "response.public_urls",
            "has no effect together with compose: delete it",
        );
    }
    if route.request != Default::default() {
        violations.add(
            "request",
            "has no effect together with compose: write the path and headers in each step",
        );
    }
}

/// The maximum number of requests that a step can send.
fn requests_max(step: &Step) -> u32 {
    step.each.as_ref().map_or(1, |each| each.max_calls)
}

/// True if the match accepts the safe methods GET or HEAD (RFC 9110, section 9.2.1).
fn accepts_get(matching: &Match) -> bool {
    matching.methods.is_empty()
        || matching
            .methods
            .iter()
            .any(|method| matches!(&method[..], "GET" | "HEAD"))
}

/// Checks that no name in expressions is ambiguous.
fn check_names(compose: &Compose, route: &Route, violations: &mut Violations) {
    let mut taken = BTreeMap::new();
    for (at, matching) in route.matches.iter().enumerate() {
        if let Some(PathMatch::Template(path)) = &matching.path {
            let variables = template::variables(path);
            taken.extend(
                variables
                    .map(|variable| (variable.name, format!("the variable of match[{at}].path"))),
            );
        }
    }

    for name in compose.steps.keys() {
        violations.report(format!("compose.steps.{name}"), check_name(name, &taken));
    }
    taken.extend(
        compose
            .steps
            .keys()
            .map(|name| (name.as_str(), format!("the step {name}"))),
    );
    for (name, step) in &compose.steps {
        if let Some(each) = &step.each {
            let location = format!("compose.steps.{name}.each.as");
            violations.report(location, check_name(&each.item, &taken));
        }
    }
}

fn check_name(name: &str, taken: &BTreeMap<&str, String>) -> Result<(), String> {
    let is_word = name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_word {
        let meant: String = name
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
            .collect();
        return Err(format!(
            "{name:?} can't be used in expressions: write letters, digits and _, beginning with a \
             letter, as {:?}",
            meant
                .trim_start_matches(|c: char| !c.is_ascii_alphabetic())
                .chars()
                .take(64)
                .collect::<String>()
        ));
    }

    if RESERVED_NAMES.contains(&name) || CEL_KEYWORDS.contains(&name) {
        return Err(format!(
            "{name:?} has another meaning in expressions: use another name, as {name}_1"
        ));
    }
    match taken.get(name) {
        Some(other) => Err(format!(
            "{name:?} is already the name of {other}: use another name"
        )),
        None => Ok(()),
    }
}

fn check_step(location: &str, step: &Step, violations: &mut Violations) {
    violations.report(
        format!("{location}.method"),
        text::check_method(&step.method),
    );

    // Few servers read the body of a GET request (RFC 9110, section 9.3.1).
    if step.body.is_some() && matches!(step.method.as_str(), "GET" | "HEAD") {
        let message = format!(
            "can't be sent with {}: also set method, as POST, and safe to true if the request \
             changes nothing",
            step.method
        );
        violations.add(format!("{location}.body"), message);
    }

    if !step.path.starts_with('/') {
        violations.add(
            format!("{location}.path"),
            format!("{:?} must begin with /", step.path),
        );
    }
    check_policies(&format!("{location}.policies"), &step.policies, violations);
    for name in step
        .headers
        .keys()
        .filter(|name| !name.eq_ignore_ascii_case("host"))
    {
        violations.report(
            format!("{location}.headers.{name}"),
            text::check_header_is_changeable(name),
        );
    }

    for (at, name) in step.pick.iter().enumerate() {
        violations.report(format!("{location}.pick[{at}]"), check_member(name));
    }
    for (at, name) in step.send.iter().enumerate() {
        let location = format!("{location}.send[{at}]");
        match text::check_header_is_changeable(name) {
            Err(_) if name.eq_ignore_ascii_case("host") => {
                violations.add(
                    location,
                    "can't be host: write headers: {host: \"{request.host}\"}",
                );
            }
            checked => violations.report(location, checked),
        }
    }

    if let Some(name) = step.each.as_ref().and_then(|each| each.add.as_ref()) {
        violations.report(format!("{location}.each.add"), check_member(name));
    }
    if step.default.is_some() && !step.optional && step.when.is_none() {
        violations.add(
            format!("{location}.default"),
            "has no effect: also set optional to true, or when",
        );
    }

    let why = match (step.optional, &step.each) {
        (true, _) => Some("has no effect on an optional step: remove pass_errors or optional"),
        (_, Some(_)) => {
            Some("can't pass on the errors of several requests: remove pass_errors or each")
        }
        _ => None,
    };
    if let Some(why) = why.filter(|_| step.pass_errors) {
        violations.add(format!("{location}.pass_errors"), why);
    }
}

/// Checks that a member name is a plain name, not a path to a nested member.
fn check_member(name: &str) -> Result<(), String> {
    match name.split_once('.') {
        Some((first, _)) => Err(format!(
            "{name:?} is no member of the value itself: write its name only, as {first:?}"
        )),
        None => Ok(()),
    }
}

fn check_respond(respond: &ComposedResponse, violations: &mut Violations) {
    if let Some(Status::Fixed(status @ (204 | 205 | 304))) = respond.status
        && respond.body.is_some()
    {
        violations.add(
            "compose.respond.body",
            format!("must be left out, since {status} has no body"),
        );
    }
    for name in respond.headers.keys() {
        let location = format!("compose.respond.headers.{name}");
        violations.report(location, text::check_header_is_changeable(name));
    }
}

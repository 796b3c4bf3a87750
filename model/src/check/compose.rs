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
/// The maximum length of a name in expressions.
const NAME_BYTES_MAX: usize = 64;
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

/// Checks the `compose` section of `route`.
pub(super) fn check(compose: &Compose, route: &Route, violations: &mut Violations) {
    let steps = &compose.steps;
    if steps.len() > STEPS_MAX {
        // The schema refuses this. The checks below would compare each step with all others.
        return;
    }
    check_names(compose, route, violations);

    for (name, step) in steps {
        let location = format!("compose.steps.{name}");
        check_step(&location, step, violations);
        violations.report(
            format!("{location}.path"),
            path::check_placeholders(&step.path, route),
        );
        check_predecessors(&location, name, step, compose, violations);
        check_safety(&location, step, route, violations);
    }

    check_request_count(compose, violations);
    if let Some(respond) = &compose.respond {
        check_respond(respond, violations);
    }
    check_ineffective_fields(route, violations);
}

/// Limits the number of upstream requests that one request of a client can cause.
fn check_request_count(compose: &Compose, violations: &mut Violations) {
    let requests: u32 = compose
        .steps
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
}

/// Refuses the fields of a route that a composition ignores.
fn check_ineffective_fields(route: &Route, violations: &mut Violations) {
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

/// Checks that `after` of the step `name` only names other steps.
fn check_predecessors(
    location: &str,
    name: &str,
    step: &Step,
    compose: &Compose,
    violations: &mut Violations,
) {
    for (index, predecessor) in step.after.iter().enumerate().take(STEPS_MAX) {
        let location = format!("{location}.after[{index}]");
        if predecessor == name {
            violations.add(
                location,
                "is this step itself: write the names of other steps",
            );
        } else if !compose.steps.contains_key(predecessor) {
            let step_names: Vec<&str> = compose.steps.keys().map(String::as_str).collect();
            violations.add(location, unknown_word(predecessor, &step_names));
        }
    }
}

/// Refuses a step that writes if a safe request can trigger it.
fn check_safety(location: &str, step: &Step, route: &Route, violations: &mut Violations) {
    if step.is_safe() {
        return;
    }
    let Some(index) = route.matches_or_any().position(accepts_get) else {
        return;
    };

    let subject = if route.matches.is_empty() {
        "the route".to_owned()
    } else {
        format!("match[{index}]")
    };
    let message = format!(
        "writes with {}, but {subject} also takes GET, which must change nothing: set \
         match[{index}].methods to [POST], or safe to true if this request only reads",
        step.method
    );
    violations.add(location, message);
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
    // Each name in use, with a description of its owner for messages.
    let mut taken = BTreeMap::new();
    for (index, matching) in route.matches.iter().enumerate() {
        if let Some(PathMatch::Template(path)) = &matching.path {
            for variable in template::variables(path) {
                taken.insert(
                    variable.name,
                    format!("the variable of match[{index}].path"),
                );
            }
        }
    }

    for name in compose.steps.keys() {
        violations.report(format!("compose.steps.{name}"), check_name(name, &taken));
        taken.insert(name.as_str(), format!("the step {name}"));
    }

    // The variables of `each` are not added to `taken`, so several steps may use the same name.
    for (name, step) in &compose.steps {
        if let Some(each) = &step.each {
            let location = format!("compose.steps.{name}.each.as");
            violations.report(location, check_name(&each.item, &taken));
        }
    }
}

fn check_name(name: &str, taken: &BTreeMap<&str, String>) -> Result<(), String> {
    let is_identifier = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_identifier {
        return Err(format!(
            "{name:?} can't be used in expressions: write letters, digits and _, beginning with a \
             letter, as {:?}",
            suggest_name(name)
        ));
    }

    if RESERVED_NAMES.contains(&name) || CEL_KEYWORDS.contains(&name) {
        return Err(format!(
            "{name:?} has another meaning in expressions: use another name, as {name}_1"
        ));
    }
    match taken.get(name) {
        Some(owner) => Err(format!(
            "{name:?} is already the name of {owner}: use another name"
        )),
        None => Ok(()),
    }
}

/// Returns a similar name that expressions can use.
fn suggest_name(name: &str) -> String {
    name.chars()
        .skip_while(|c| !c.is_ascii_alphabetic())
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
        .take(NAME_BYTES_MAX)
        .collect()
}

/// Checks the fields of a step that depend neither on the route nor on other steps.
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
    for name in step.headers.keys() {
        // A step has no `request.host`, so it sets the host here.
        if name.eq_ignore_ascii_case("host") {
            continue;
        }
        violations.report(
            format!("{location}.headers.{name}"),
            text::check_header_is_changeable(name),
        );
    }

    for (index, name) in step.pick.iter().enumerate() {
        violations.report(format!("{location}.pick[{index}]"), check_member(name));
    }
    for (index, name) in step.send.iter().enumerate() {
        let location = format!("{location}.send[{index}]");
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
    check_error_handling(location, step, violations);
}

/// Checks that `default` and `pass_errors` of a step have an effect.
fn check_error_handling(location: &str, step: &Step, violations: &mut Violations) {
    if step.default.is_some() && !step.optional && step.when.is_none() {
        violations.add(
            format!("{location}.default"),
            "has no effect: also set optional to true, or when",
        );
    }

    if !step.pass_errors {
        return;
    }
    let location = format!("{location}.pass_errors");
    if step.optional {
        let message = "has no effect on an optional step: remove pass_errors or optional";
        violations.add(location, message);
    } else if step.each.is_some() {
        let message = "can't pass on the errors of several requests: remove pass_errors or each";
        violations.add(location, message);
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

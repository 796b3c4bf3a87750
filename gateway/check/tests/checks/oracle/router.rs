//! A router that follows "Route priority" in docs/reference/routes.md. It compares all routes, and
//! shares no code with the data plane.

use std::cmp::Reverse;

use super::world::{Request, Rule, World};

/// Returns the route of a request in exactly its spelling, among the routes that `is_present`.
pub(super) fn route<'w>(
    world: &'w World,
    request: Request<'_>,
    is_present: impl Fn(&Rule) -> bool,
) -> Option<&'w Rule> {
    let fitting = world.rules.iter().filter(|rule| {
        // The routes from Kubernetes are attached only to the listener with TLS.
        is_present(rule)
            && !(request.is_plain && rule.owner() == "k8s")
            && world.admits(rule, request)
            && rule.path.exact_case.is_match(request.path)
    });
    fitting.min_by_key(|rule| priority(rule))
}

/// The route with the lowest value wins.
fn priority(rule: &Rule) -> impl Ord + use<> {
    let host = match rule.host {
        Some("*.t") => 1,
        Some(_) => 0,
        None => 2,
    };
    let conditions = (rule.method.is_none(), !rule.needs_header);
    let owner = (rule.owner() == "k8s", ["web", "pay"].contains(&rule.team()));
    (
        host,
        path_priority(rule),
        conditions,
        owner,
        rule.born,
        rule.name.clone(),
    )
}

/// Returns the kind of pattern, the kinds of a template's segments, the length of the literal
/// beginning, and the length of a regex.
fn path_priority(rule: &Rule) -> (u8, Vec<u8>, Reverse<usize>, Reverse<usize>) {
    let text = rule.path.text;
    match rule.path.kind {
        "exact" => (0, Vec::new(), Reverse(0), Reverse(0)),
        "template" => {
            let segments = text.split('/').map(|segment| match segment {
                "{p}" => 1,
                "{p...}" => 2,
                _ => 0,
            });
            (1, segments.collect(), Reverse(0), Reverse(0))
        }
        "prefix" => (
            2,
            Vec::new(),
            Reverse(text.trim_end_matches('/').len()),
            Reverse(0),
        ),
        _ => {
            let words = text.trim_start_matches("(?i)");
            let mut parts = words.split(['.', '(', '[', '$']);
            let beginning = parts.next().unwrap().trim_end_matches('/');
            (2, Vec::new(), Reverse(beginning.len()), Reverse(text.len()))
        }
    }
}

//! Collects all violations in a document, so that one response lists them all.

use std::collections::BTreeSet;

use gateway_proxy::Catalog;
use model::{Config, Violation, check::DUPLICATE_MATCH, document::Document};

use crate::cluster::admission;

/// Returns the `parse_errors` of `document`, plus the violations that its objects would cause in
/// `config`. Follow-up errors of the parse errors are omitted.
pub(crate) fn all(
    catalog: &Catalog,
    config: &Config,
    document: &Document,
    parse_errors: Vec<Violation>,
) -> Vec<Violation> {
    // The check never prunes. Otherwise an object that could not be read would count as deleted.
    let change = document.change(config);
    let mut after = config.clone();
    after.apply(&change);
    // References to an object that could not be parsed are reported with these messages.
    let follow_up_messages: BTreeSet<String> = after
        .unreadable
        .keys()
        .map(|(kind, name)| format!("there is no {kind} {name}"))
        .collect();
    let error_paths: BTreeSet<String> = parse_errors
        .iter()
        .map(|error| error.path.clone())
        .collect();

    let mut violations = admission::violations(catalog, config, &change);
    violations.retain(|violation| !follow_up_messages.contains(&violation.message));
    // An unknown field may be a misspelled required one, which causes a follow-up violation for the
    // whole object.
    violations.retain(|violation| !has_path_within(&error_paths, &violation.path));
    // A route lacks its invalid fields, so it may only seem to have the match of another route.
    if has_path_within(&error_paths, "routes") {
        violations.retain(|violation| !violation.message.starts_with(DUPLICATE_MATCH));
    }

    violations.extend(parse_errors);
    violations.sort();
    violations
}

/// True if `paths` contains `parent` or a path below it: for `routes.a`, that is `routes.a.hosts`,
/// but not `routes.ab`.
fn has_path_within(paths: &BTreeSet<String>, parent: &str) -> bool {
    paths
        .range(parent.to_owned()..)
        .map_while(|path| path.strip_prefix(parent))
        .any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

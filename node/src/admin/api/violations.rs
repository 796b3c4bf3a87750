//! Collects all violations in a document, so that one response lists them all.

use std::collections::BTreeSet;

use gateway_proxy::Catalog;
use model::{Config, Violation, document::Document};

use crate::cluster::admission;

/// Returns the parse violations of `document` in `found`, plus the violations that its objects
/// would cause in `config`. Follow-up errors of the parse violations are omitted.
pub(crate) fn all(
    catalog: &Catalog,
    config: &Config,
    document: &Document,
    found: Vec<Violation>,
) -> Vec<Violation> {
    // The check never prunes. Otherwise an object that could not be read would count as deleted.
    let change = document.change(config, false);
    let mut after = config.clone();
    after.apply(&change);
    let unreadable = after
        .unreadable
        .keys()
        .map(|(kind, name)| format!("there is no {kind} {name}"));
    let unreadable: BTreeSet<String> = unreadable.collect();
    let paths: BTreeSet<String> = found
        .iter()
        .map(|violation| violation.path.clone())
        .collect();

    // An unknown field may be a misspelled required one, which causes a follow-up violation for the
    // whole object.
    let has_found_within = |path: &str| {
        let mut inner = paths
            .range(path.to_owned()..)
            .map_while(|other| other.strip_prefix(path));
        inner.any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let more = admission::violations(catalog, config, &change).into_iter();
    let more =
        more.filter(|more| !unreadable.contains(&more.message) && !has_found_within(&more.path));
    let mut all: Vec<Violation> = more.chain(found).collect();
    all.sort();
    all
}

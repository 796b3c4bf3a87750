//! Collects all violations in a document, so that one response lists them all.

use std::collections::BTreeSet;

use gateway::Catalog;
use model::{Config, Violation, document::Document};

use crate::cluster::admission;

/// Returns the violations in `found`, which come from reading `document`, and the violations that
/// its objects would cause in `config`. Consequences of the violations in `found` are left out.
pub(super) fn all(
    catalog: &Catalog,
    config: &Config,
    document: &Document,
    found: Vec<Violation>,
) -> Vec<Violation> {
    // The check never prunes. Otherwise an object that could not be read would count as deleted.
    let change = document.change(config, false);
    let mut after = config.clone();
    after.apply(&change);
    let unreadable = after.unreadable.keys().map(|(kind, name)| format!("there is no {kind} {name}"));
    let unreadable: BTreeSet<String> = unreadable.collect();
    let paths: BTreeSet<String> = found.iter().map(|violation| violation.path.clone()).collect();
    // An object with an unknown field may lack the field that was meant, which may cause a
    // violation of the whole object.
    let has_found_within = |path: &str| {
        let mut inner = paths.range(path.to_owned()..).map_while(|other| other.strip_prefix(path));
        inner.any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let more = admission::violations(catalog, config, &change).into_iter();
    let more = more.filter(|more| !unreadable.contains(&more.message) && !has_found_within(&more.path));
    let mut all: Vec<Violation> = more.chain(found).collect();
    all.sort();
    all
}

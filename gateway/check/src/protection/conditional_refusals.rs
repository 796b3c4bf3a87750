//! Compares the entries in `upstreams` of a route that refuses some requests by their conditions.

use expression::{Comparer, ParsedExpression};
use gateway_routes::CompiledRoute;

/// True if `open` may forward a request that `guarded` refuses by a condition.
pub(super) fn are_lost(guarded: &CompiledRoute, open: &CompiledRoute) -> bool {
    let refusals: Vec<Option<&str>> = guarded.conditional_refusals().collect();
    if refusals.is_empty() {
        return false;
    }
    let is_kept = |old: &Option<&str>| open.conditional_refusals().any(|new| implies(*old, new));

    // The entries whose conditions hold share a request by weight, so a further one takes some of
    // the refused requests. In an allowlist, a new entry for particular senders is no loss.
    let is_allowlist = refusals == [None];
    let is_harmless = |new: Option<&str>| match new {
        None if !refusals.contains(&None) => true,
        Some(new) if is_allowlist && names_sender(new) => true,
        _ => forwards(guarded).any(|old| implies(new, old)),
    };
    !(refusals.iter().all(is_kept) && forwards(open).all(is_harmless))
}

/// Returns the `when` of each entry that leads to an upstream.
fn forwards(route: &CompiledRoute) -> impl Iterator<Item = Option<&str>> {
    let entries = route.spec().upstreams.iter();
    let active = entries.filter(|entry| entry.weight > 0 && entry.respond.is_none());
    active.map(|entry| entry.when.as_deref())
}

/// True if `wide` holds for all requests of `narrow`. `None` stands for the remaining requests.
fn implies(narrow: Option<&str>, wide: Option<&str>) -> bool {
    let [narrow_tree, wide_tree] = [narrow, wide].map(|text| ParsedExpression::new(text?));
    let trees = narrow_tree.zip(wide_tree);
    narrow == wide
        || trees.is_some_and(|(narrow, wide)| Comparer::default().implies(&narrow, &wide))
}

/// True if a condition holds only for particular callers or addresses.
fn names_sender(condition: &str) -> bool {
    let reads_sender = |text: &str| {
        ParsedExpression::new(text).is_some_and(|part| {
            let mut request = part.member_uses("request").into_iter();
            !part.member_uses("caller").is_empty() || request.any(|used| used.path == ["address"])
        })
    };
    ParsedExpression::new(condition).is_some_and(|parsed| parsed.requires(&reads_sender))
}

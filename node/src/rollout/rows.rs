//! Finds the routes whose traffic a guard judges, and groups them into rows.
//!
//! Routes between which the change moves requests (`moves`) share a row. Each other route that the
//! change touches gets its own row, and so does each *neighbour*: a route that only shares an
//! upstream with the change.
//!
//! Beyond 300 routes, several are judged as a sum, which limits memory and messages.

use std::collections::BTreeSet;

use model::{Dependencies, Kind, Name, Owner, PolicyCatalog, Revision, rollout::NO_ROUTE};
use raft::Past;
use verdict::Row;

use crate::blame::change_of;

/// The maximum number of rows for touched routes without moves, and for neighbours. Further routes
/// share these rows.
const ROWS_MAX: usize = 300;
const NEIGHBOUR_ROWS_MAX: usize = 50;

/// Returns the rows of the change that has made `revision`. All nodes find the same rows.
/// Only a guard knows the `moves`.
pub(super) fn find(
    past: &Past,
    catalog: &dyn PolicyCatalog,
    revision: Revision,
    moves: Option<&[Vec<String>]>,
) -> Vec<Row> {
    let touched = touched_routes(past, catalog, revision).unwrap_or_default();
    // Without that knowledge, any request of these routes may have lost its route.
    let may_move =
        moves.is_none() && change_of(past, revision).is_some_and(|change| change.moves_requests());
    let assumed_moves = Vec::from_iter(may_move.then(|| {
        touched
            .iter()
            .cloned()
            .chain([NO_ROUTE.to_owned()])
            .collect()
    }));
    let moves = moves.unwrap_or(&assumed_moves);
    let neighbours = &routes_sharing_upstreams(past, catalog, revision) - &touched;

    let mut rows = Vec::new();
    for routes in moves.iter().cloned().chain(group(touched, moves, ROWS_MAX)) {
        rows.push(Row {
            routes,
            is_neighbour: false,
        });
    }
    for routes in group(neighbours, moves, NEIGHBOUR_ROWS_MAX) {
        rows.push(Row {
            routes,
            is_neighbour: true,
        });
    }
    rows
}

/// Returns the routes that use an object of the revision, or `None` if the history lacks it.
fn touched_routes(
    past: &Past,
    catalog: &dyn PolicyCatalog,
    revision: Revision,
) -> Option<BTreeSet<String>> {
    let changes = past.changes_of(revision).ok()?;
    let before = past.at(Owner::Platform, Revision(revision.0 - 1)).ok()?;

    let changed = changes
        .iter()
        .map(|change| (change.kind, change.name.clone()))
        .collect();
    let affected = Dependencies::affected(Kind::Route, changed, [&before, &past.config], catalog);
    Some(affected.iter().map(Name::to_string).collect())
}

/// Returns the routes that call an upstream on which the revision may put more load.
fn routes_sharing_upstreams(
    past: &Past,
    catalog: &dyn PolicyCatalog,
    revision: Revision,
) -> BTreeSet<String> {
    let Some(change) = change_of(past, revision) else {
        return BTreeSet::new();
    };
    let loaded = change.loaded_upstreams(&past.config, catalog);

    let mut routes = BTreeSet::new();
    for (name, route) in past.config.routes.iter() {
        let mut calls = route.spec.calls();
        if calls.any(|call| loaded.contains(call.upstream.as_str())) {
            routes.insert(name.to_string());
        }
    }
    routes
}

/// Divides the routes that are not in `moves` into at most `rows_max` rows.
fn group(mut routes: BTreeSet<String>, moves: &[Vec<String>], rows_max: usize) -> Vec<Vec<String>> {
    for route in moves.iter().flatten() {
        routes.remove(route);
    }
    let mut rows = vec![Vec::new(); routes.len().min(rows_max)];
    for (index, route) in routes.into_iter().enumerate() {
        rows[index % rows_max].push(route);
    }
    rows
}

#[cfg(test)]
mod tests {
    use model::{Change, Config, Op, document};
    use serde_json::{Value, json};

    use super::*;

    fn apply(config: &Config, objects: &[(Kind, &str, Value)]) -> Config {
        let put = |(kind, name, spec): &(Kind, &str, Value)| Op::Put {
            kind: *kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(spec),
        };
        let mut next = config.clone();
        next.apply(&Change {
            base: config.revision,
            ops: objects.iter().map(put).collect(),
        });
        next
    }

    #[test]
    fn a_change_touches_the_routes_that_use_its_objects_before_or_after() {
        let limit = json!({"type": "rate-limit", "limits": [{"limit": 10, "per": "1s"}]});
        let before = apply(
            &Config::default(),
            &[
                (Kind::Upstream, "app", json!({})),
                (Kind::Policy, "limit", limit),
                (Kind::Policy, "keys", json!({"type": "api-key"})),
                (Kind::Group, "gold", json!({"policies": {"limit": {}}})),
                (
                    Kind::Requirement,
                    "all",
                    json!({"policies": ["keys"], "for": ["c.example"]}),
                ),
                (
                    Kind::Route,
                    "a",
                    json!({"hosts": ["a.example"], "upstream": "app"}),
                ),
                (
                    Kind::Route,
                    "b",
                    json!({"hosts": ["b.example"], "upstream": "other", "policies": ["limit"]}),
                ),
                (
                    Kind::Route,
                    "c",
                    json!({"hosts": ["c.example"], "upstream": "other"}),
                ),
            ],
        );
        for (kind, name, spec, expected) in [
            (Kind::Upstream, "app", json!({"targets": []}), "a"),
            (Kind::Group, "gold", json!({}), "b"),
            (Kind::Consumer, "ann", json!({"groups": ["gold"]}), "b"),
            (
                Kind::Requirement,
                "all",
                json!({"policies": ["keys"], "for": ["d.example"]}),
                "c",
            ),
        ] {
            let after = apply(&before, &[(kind, name, spec)]);
            let changed = [(kind, Name::new(name).unwrap())].into();
            let touched = Dependencies::affected(
                Kind::Route,
                changed,
                [&before, &after],
                &policies_standard::standard(),
            );
            assert_eq!(
                Vec::from_iter(touched.iter().map(Name::as_str)),
                [expected],
                "{kind}"
            );
        }
    }

    #[test]
    fn each_route_is_in_one_row_and_the_rows_are_limited() {
        let moves = [vec!["r1".to_owned(), "old".to_owned()]];
        let rows = group(
            (0..1_000).map(|number| format!("r{number}")).collect(),
            &moves,
            ROWS_MAX,
        );
        assert_eq!((rows.len(), rows.concat().len()), (ROWS_MAX, 999));
    }
}

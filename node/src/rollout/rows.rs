//! Finds the routes whose traffic a guard judges, and groups them into rows.

use std::collections::BTreeSet;

use model::{Dependencies, Kind, Name, PolicyCatalog, Revision};
use raft::Past;
use serde::{Deserialize, Serialize};

use crate::blame::Change;

/// The maximum number of rows for touched routes without moves, and for neighbours. Further routes
/// share these rows.
const ROWS_MAX: usize = 300;
const NEIGHBOUR_ROWS_MAX: usize = 50;

/// Routes whose traffic is judged as a sum.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) routes: Vec<String>,
    /// True for routes that only share an upstream with the change.
    pub(super) is_neighbour: bool,
}

/// Returns the rows of the change that has made `revision`. All nodes find the same rows.
pub(super) fn find(
    past: &Past,
    catalog: &dyn PolicyCatalog,
    revision: Revision,
    moves: &[Vec<String>],
) -> Vec<Row> {
    let mut touched = BTreeSet::new();
    if let (Ok(changes), Ok(before)) =
        (past.changes_of(revision), past.at(Revision(revision.0 - 1)))
    {
        let changed = changes
            .iter()
            .map(|one| (one.kind, one.name.clone()))
            .collect();
        let affected =
            Dependencies::affected(Kind::Route, changed, [&before, &past.config], catalog);
        touched.extend(affected.iter().map(Name::to_string));
    }

    let loaded =
        Change::new(past, revision).map(|change| change.loaded_upstreams(&past.config, catalog));
    let loaded = loaded.unwrap_or_default();
    let sharing = past.config.routes.iter().filter(|(name, route)| {
        !touched.contains(name.as_str())
            && route
                .spec
                .calls()
                .any(|(_, upstream)| loaded.contains(upstream.as_str()))
    });
    let neighbours = group(
        sharing.map(|(name, _)| name.to_string()).collect(),
        moves,
        NEIGHBOUR_ROWS_MAX,
    );
    let own = moves
        .iter()
        .cloned()
        .chain(group(touched, moves, ROWS_MAX))
        .map(|routes| Row {
            routes,
            is_neighbour: false,
        });
    own.chain(neighbours.into_iter().map(|routes| Row {
        routes,
        is_neighbour: true,
    }))
    .collect()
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

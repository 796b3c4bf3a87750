//! Finds the recent revisions, and the groups of routes that each of them may have harmed.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use model::{Dependencies, Kind, Name, Revision, event::Event};
use traffic::NONE;

use super::{Observer, RouteGroup};
use crate::Change;

/// The maximum time from a revision to its effect on a busy route, in seconds. A rate limit first
/// uses up its burst.
pub(super) const DELAY_MAX_S: u64 = 120;
/// The maximum time that it takes to detect a regression, in seconds.
const DETECTION_MAX_S: u64 = 90;
/// The maximum number of recent revisions of one owner that are examined.
const REVISIONS_MAX: usize = 64;

/// What a node has found out about its recent revisions. Finding the moves compiles routes, so an
/// analysis is only repeated when the age of its revision has grown by a third.
#[derive(Default)]
pub struct Analyses(BTreeMap<Revision, Analysis>);

struct Analysis {
    /// When the revision is analyzed again, in seconds since the Unix epoch.
    expires_s: u64,
    change: Arc<Change>,
    /// The older routes that have requests, and use a changed object.
    routes: Vec<String>,
}

/// A recent change of routes that have requests.
pub(super) struct RecentChange {
    /// The time of the revision, in seconds since the Unix epoch.
    pub(super) at_s: u64,
    pub(super) change: Arc<Change>,
    /// Each set of routes that exchange requests, and each other changed route that seems worse.
    pub(super) groups: Vec<RouteGroup>,
    /// All routes that use a changed object, if any seems worse. Only their sum shows a lockout of
    /// many quiet routes.
    pub(super) all: Option<RouteGroup>,
}

/// A route with recent requests, and the objects that it uses.
struct ActiveRoute {
    name: String,
    objects: Vec<(Kind, Name)>,
}

/// Returns the newest revisions, each with its time in seconds since the Unix epoch. The revisions
/// of each owner are counted separately, and so are sign-ups, so that they hide no other revision.
pub(super) fn revisions<'e>(
    events: impl Iterator<Item = &'e Event>,
) -> impl Iterator<Item = (u64, Revision)> {
    let customer_kinds = [Kind::Consumer, Kind::Key, Kind::KeyImport].map(Kind::singular);
    let mut counts = BTreeMap::new();
    events.filter_map(move |event| {
        let revision = event.revision?;
        let mut kinds = event.objects.iter().map(|object| object.kind.as_str());
        let is_sign_up = kinds.all(|kind| customer_kinds.contains(&kind));
        let count = counts.entry((event.owner(), is_sign_up)).or_insert(0_usize);
        *count += 1;
        (*count <= REVISIONS_MAX).then_some((event.at_ms / 1_000, revision))
    })
}

impl Analyses {
    /// Returns the recent changes that have moved requests or have a suspect, the newest first.
    /// Moves can harm requests although no single route looks worse.
    pub(super) fn recent_changes(
        &mut self,
        observer: &impl Observer,
        now_s: u64,
    ) -> Vec<RecentChange> {
        let from_s = now_s.saturating_sub(DELAY_MAX_S + DETECTION_MAX_S);
        let active = LazyCell::new(|| active_routes(observer, from_s));
        let analyze = |at_s: u64, revision: Revision| {
            let mut change = observer.change(revision)?;
            if change.affects_routing() {
                change.moves = observer.moves(revision);
            }
            let routes = active
                .iter()
                .filter(|route| change.has_changed_any(&route.objects))
                .map(|route| route.name.clone())
                // A new route has no baseline. If it has got moved requests, it is in their group.
                .filter(|route| !change.has_created(route))
                .collect();
            Some(Analysis {
                expires_s: now_s + now_s.saturating_sub(at_s) / 3,
                change: Arc::new(change),
                routes,
            })
        };

        let mut earlier = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        let recent = revisions(observer.events()).take_while(|(at_s, _)| *at_s >= from_s);
        for (at_s, revision) in recent {
            let known = earlier.remove(&revision);
            let valid = known.filter(|known| now_s < known.expires_s);
            if let Some(analysis) = valid.or_else(|| analyze(at_s, revision)) {
                changes.extend(analysis.find_groups(observer, at_s));
                self.0.insert(revision, analysis);
            }
        }
        changes
    }
}

impl Analysis {
    /// Returns the change with the groups to judge, or `None` if it has none.
    fn find_groups(&self, observer: &impl Observer, at_s: u64) -> Option<RecentChange> {
        let mut groups = groups_of_moves(&self.change);
        let suspects = find_suspects(observer, &self.routes, &groups, at_s);
        let all = (!suspects.is_empty()).then(|| with_moves(self.routes.clone(), &groups));
        groups.extend(suspects);
        (!groups.is_empty()).then(|| RecentChange {
            at_s,
            change: self.change.clone(),
            all: all.filter(|all| !groups.contains(all)),
            groups,
        })
    }
}

/// Returns a group for each of the routes that seems worse since `at_s`, and has no `moved` group.
fn find_suspects(
    observer: &impl Observer,
    routes: &[String],
    moved: &[RouteGroup],
    at_s: u64,
) -> Vec<RouteGroup> {
    let traffic = observer.traffic();
    let mut suspects = Vec::new();
    for route in routes {
        let is_moved = moved
            .iter()
            .flat_map(RouteGroup::all_routes)
            .any(|other| other == route);
        if !is_moved && traffic.is_suspect_since(route, Timestamp::from_secs(at_s)) {
            suspects.push(RouteGroup::without_receivers(vec![route.clone()]));
        }
    }
    suspects
}

/// Returns a group for each set of routes that exchange requests. Changed routes come first.
fn groups_of_moves(change: &Change) -> Vec<RouteGroup> {
    let moves = &change.moves;
    let mut groups = Vec::new();
    for mut set in moves.connected() {
        // Requests that never had a route can't be harmed, and a team must not learn their number.
        set.retain(|route| moves.is_receiver(route) || (route != NONE && moves.is_source(route)));
        if set.is_empty() {
            continue;
        }

        set.sort_by_key(|route| !change.has_changed_route(route));
        let (routes, receivers) = set.into_iter().partition(|route: &String| {
            route != NONE && (change.has_changed_route(route) || moves.is_source(route))
        });
        groups.push(RouteGroup { routes, receivers });
    }
    groups
}

/// Returns the group of these routes and of the groups with `moved` requests. Without the other end
/// of its moves, a route would seem to have lost its successes, or to have gained failures.
fn with_moves(routes: Vec<String>, moved: &[RouteGroup]) -> RouteGroup {
    let mut all = RouteGroup::without_receivers(routes);
    for group in moved {
        all.routes
            .retain(|route| group.all_routes().all(|other| other != route));
        all.routes.extend_from_slice(&group.routes);
        all.receivers.extend_from_slice(&group.receivers);
    }
    all
}

fn active_routes(observer: &impl Observer, from_s: u64) -> Vec<ActiveRoute> {
    let names: Vec<String> = observer
        .traffic()
        .routes(Timestamp::from_secs(from_s))
        .map(str::to_owned)
        .collect();

    let mut dependencies = Dependencies::new(observer.config(), observer.catalog());
    names
        .into_iter()
        .map(|name| ActiveRoute {
            objects: dependencies.objects_of(&name),
            name,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use model::event::{Action, Subject};

    use super::*;

    fn event(revision: u64, team: &str, kind: Kind) -> Event {
        let team = Name::new(team).unwrap();
        Event {
            number: revision,
            at_ms: 0,
            author: String::new(),
            objects: vec![Subject::object(kind, &team)],
            objects_total: 1,
            revision: Some(Revision(revision)),
            action: Action {
                team: Some(team),
                ..Action::of_cluster("PUT", String::new())
            },
        }
    }

    #[test]
    fn neither_sign_ups_nor_other_teams_hide_a_change() {
        for (team, kind) in [
            ("pay", Kind::Consumer),
            ("pay", Kind::Key),
            ("web", Kind::Route),
        ] {
            let mut events = vec![event(1, "pay", Kind::Route)];
            events.extend((2..100).map(|revision| event(revision, team, kind)));

            let examined: Vec<_> = revisions(events.iter().rev()).collect();
            assert_eq!(examined.len(), REVISIONS_MAX + 1);
            assert_eq!(examined.last(), Some(&(0, Revision(1))));
        }
    }
}

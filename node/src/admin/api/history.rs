//! The history of the config: listing and comparing changes. Its modules undo and confirm them.

mod confirmation;
mod undo;

use std::{sync::Arc, time::Duration};

use base::clock::{self, Timestamp};
use model::{
    Config, Dependencies, Kind, Name, Op, Revision, Visibility,
    api::{
        ChangeReport, DiffReport, EventFilter, GetChange, GetDiff, HistoryReport, ListChanges,
        UnconfirmedChange, WaitFor,
    },
    event::{Event, Tool},
};
use raft::{CHANGES_MAX, Past};

use self::{
    confirmation::confirm,
    undo::{revert, rollback},
};
use super::{
    objects::{self, View},
    steps,
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, memory, reply},
    cluster::handle::ClusterHandle,
    node::{Node, wait},
};

endpoints!(list, get, diff, revert, rollback, confirm);

/// The default number of changes in a response.
const DEFAULT_PAGE_SIZE: usize = 100;
/// The maximum number of revisions in the error message for a conflict.
const LISTED_REVISIONS_MAX: usize = 5;
/// How long a conflict response waits for this node to apply the conflicting changes.
const CONFLICT_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns this node's config and history. With `consistency=linearizable`, they include every
/// change committed before this call.
pub(super) async fn read_past(node: &Node, call: &Context) -> Result<Past, ApiError> {
    // Called for its wait: it catches up with the leader if the request asks for that.
    objects::config(node, call).await?;
    Ok(node.cluster()?.consensus.past())
}

/// Selects the events of a response.
pub(super) struct Filter<'a> {
    /// The earliest time, in milliseconds since the Unix epoch.
    since_ms: u64,
    author: Option<&'a str>,
    pub(super) limit: usize,
}

impl<'a> Filter<'a> {
    /// Fails if the parameters ask for more than `limit_max` events.
    pub(super) fn new(parameters: &'a EventFilter, limit_max: usize) -> Result<Self, ApiError> {
        let since_ms = parameters.since.map_or(0, |since| {
            Timestamp::now()
                .as_millis()
                .saturating_sub(clock::millis(since))
        });
        let limit = parameters.limit.unwrap_or(DEFAULT_PAGE_SIZE);
        if limit > limit_max {
            return Err(ApiError::invalid(format!(
                "limit must be an integer from 1 to {limit_max}"
            )));
        }
        Ok(Self {
            since_ms,
            author: parameters.by.as_deref(),
            limit,
        })
    }

    /// True if an event with this time and author matches the filter.
    pub(super) fn matches(&self, at_ms: u64, author: &str) -> bool {
        at_ms >= self.since_ms && self.author.is_none_or(|wanted| wanted == author)
    }
}

/// Returns the object that the query filters by, for example `route=orders`.
fn filtered_object(query: &ListChanges) -> Option<(Kind, &Name)> {
    // Without `..`, so that a new parameter can't be forgotten here.
    let ListChanges {
        filter: _,
        upstream,
        policy,
        group,
        consumer,
        route,
        tcp_route,
        sink,
        requirement,
        floating_ip,
        site,
        schema,
        rule_set,
        address_list,
        registry,
    } = query;
    let names = [
        (Kind::Upstream, upstream),
        (Kind::Policy, policy),
        (Kind::Group, group),
        (Kind::Consumer, consumer),
        (Kind::Route, route),
        (Kind::TcpRoute, tcp_route),
        (Kind::Sink, sink),
        (Kind::Requirement, requirement),
        (Kind::FloatingIp, floating_ip),
        (Kind::Site, site),
        (Kind::Schema, schema),
        (Kind::RuleSet, rule_set),
        (Kind::AddressList, address_list),
        (Kind::Registry, registry),
    ];
    names
        .into_iter()
        .find_map(|(kind, name)| Some((kind, name.as_ref()?)))
}

/// Returns the objects whose changes concern an object: the object itself, the objects that a route
/// uses, and the groups of a consumer.
pub(super) fn find_related(
    node: &Node,
    config: &Config,
    kind: Kind,
    name: &Name,
) -> Vec<(Kind, Name)> {
    match kind {
        Kind::Route | Kind::Consumer => {
            Dependencies::new(config, &node.catalog).used_by(kind, name)
        }
        _ => vec![(kind, name.clone())],
    }
}

/// True if a revision has changed any of `objects`, or a key of a consumer among them. Without
/// `objects`, any revision counts whose diff the history has.
pub(super) fn is_listed(past: &Past, revision: Revision, objects: Option<&[(Kind, Name)]>) -> bool {
    let history = &past.history;
    let Some(objects) = objects else {
        return history.has_diff(revision);
    };
    objects.iter().any(|(kind, name)| {
        history.has_changed(revision, *kind, name)
            || (*kind == Kind::Consumer && history.has_changed_key_of(revision, name))
    })
}

/// True if a caller with this visibility may see the change that has made this revision.
pub(super) fn is_visible(past: &Past, visibility: &Visibility, revision: Revision) -> bool {
    visibility.is_all() || past.is_change_of(visibility.owner(), revision)
}

/// Fails if a team asks for a revision that has not changed its objects.
pub(super) fn check_visible(
    past: &Past,
    visibility: &Visibility,
    revision: Revision,
) -> Result<(), ApiError> {
    if is_visible(past, visibility, revision) {
        return Ok(());
    }
    Err(ApiError::not_found(format!(
        "the history of {} has no revision {revision}: see `gwctl history`",
        visibility.owner()
    )))
}

/// True if the object is visible, and exists or was touched by any change in the history.
fn has_existed(past: &Past, visibility: &Visibility, kind: Kind, name: &Name) -> bool {
    if !visibility.includes(name.as_str()) {
        return false;
    }
    let mut revisions = past.history.events().filter_map(|event| event.revision);
    past.config.get(kind, name).is_some()
        || revisions.any(|revision| past.history.has_changed(revision, kind, name))
}

/// Returns an event for a response. If the platform has guarded a change of a team's objects, the
/// team does not get the verdict, which can name any route.
fn show_event(event: &Event, visibility: &Visibility) -> Event {
    let mut event = event.clone();
    if !visibility.is_all() {
        event.action.guard = None;
        if event.action.tool == Tool::Cluster {
            event.action.message.clear();
        }
    }
    event
}

async fn list(node: Arc<Node>, call: Call<ListChanges>) -> Answer<HistoryReport> {
    let filter = Filter::new(&call.parameters.filter, CHANGES_MAX)?;
    let object = filtered_object(&call.parameters);
    let past = read_past(&node, &call).await?;
    let visibility = &call.caller.visibility;
    // A guarded change is also unconfirmed, but it does not wait for the user. No change waits for
    // a team.
    let unconfirmed = node
        .cluster
        .get()
        .and_then(|cluster| cluster.consensus.unconfirmed())
        .filter(|open| open.change.guard.is_none() && visibility.is_all());
    let history = &past.history;
    if let Some((kind, name)) = object
        && !has_existed(&past, visibility, kind, name)
    {
        return Err(ApiError::unknown_object(
            &past.config,
            visibility,
            kind,
            name,
        ));
    }

    let objects = object.map(|(kind, name)| find_related(&node, &past.config, kind, name));
    let is_wanted = |event: &Event| {
        event.revision.is_some_and(|revision| {
            is_visible(&past, visibility, revision)
                && is_listed(&past, revision, objects.as_deref())
        }) && filter.matches(event.at_ms, &event.author)
    };
    let items = history
        .events()
        .filter(|event| is_wanted(event))
        .take(filter.limit);
    let report = HistoryReport {
        revision: past.config.revision,
        since: past.since(visibility.owner()),
        consumers_since: past.consumers_since(visibility.owner()),
        unconfirmed: unconfirmed.map(|open| UnconfirmedChange {
            revision: open.change.revision,
            author: open.change.author,
            left_ms: clock::millis(open.time_left),
        }),
        items: items.map(|event| show_event(event, visibility)).collect(),
    };
    reply::json(&report)
}

async fn get(node: Arc<Node>, call: Call<GetChange>) -> Answer<ChangeReport> {
    let revision = call.parameters.revision;
    let _memory_permit = memory::for_list().await?;
    let past = read_past(&node, &call).await?;
    check_visible(&past, &call.caller.visibility, revision)?;
    let event = past.history.event_of(revision);
    let changes = match past.changes_of(revision) {
        // Without old versions, as for keys, the event still names the objects.
        Err(_) if event.is_some() => Vec::new(),
        changes => changes?,
    };
    let event =
        event.ok_or_else(|| ApiError::not_found(format!("revision {revision} has no event")))?;

    let (counts, steps) = steps::compare(View::new(&node, &call.caller, &past.config), &changes);
    let event = show_event(event, &call.caller.visibility);
    let guard = event.action.guard.as_deref().cloned();
    if guard.is_some() && call.common.wait == Some(WaitFor::All) {
        wait::until_served(&*node.cluster()?).await;
    }
    reply::json(&ChangeReport {
        event,
        guard,
        counts,
        steps,
    })
}

async fn diff(node: Arc<Node>, call: Call<GetDiff>) -> Answer<DiffReport> {
    let _memory_permit = memory::for_list().await?;
    let past = read_past(&node, &call).await?;
    let from = call.parameters.from;
    let to = call.parameters.to.unwrap_or(past.config.revision);
    let view = View::new(&node, &call.caller, &past.config);
    let owner = call.caller.visibility.owner();
    let (counts, steps) = steps::compare(view, &past.between(owner, from, to)?);
    reply::json(&DiffReport {
        from,
        to,
        consumers_since: past
            .consumers_since(owner)
            .filter(|since| from.min(to) < *since),
        counts,
        steps,
    })
}

/// Describes the changes between the request's `base` revision and the `current` one, for a
/// conflict error. The result is empty or begins with `. `, so it can be appended to a sentence.
pub(super) async fn describe_since(
    cluster: &ClusterHandle,
    call: &Context,
    base: Revision,
    current: Revision,
) -> String {
    let mut config = cluster.consensus.config();
    // Another node may be ahead of this one. After a timeout, the description is just incomplete.
    let catching_up = config.wait_for(|config| config.revision >= current);
    let _ = tokio::time::timeout(CONFLICT_CATCH_UP_TIMEOUT, catching_up).await;

    let changes = cluster.consensus.past().events_after(
        call.caller.visibility.owner(),
        base,
        LISTED_REVISIONS_MAX,
    );
    if changes.is_empty() {
        return String::new();
    }

    let descriptions: Vec<String> = changes.iter().map(|event| describe(event)).collect();
    format!(
        ". Changed since then: {}. See `{}`",
        descriptions.join("; "),
        call.caller.visibility.owner().diff_command(base)
    )
}

/// Describes a change, for example `revision 42 by ana (upstream orders)`.
fn describe(event: &Event) -> String {
    let objects = match &event.objects[..] {
        [object] if event.objects_total == 1 => {
            format!("{} {}", object.kind.replace('_', "-"), object.name)
        }
        _ => format!("{} objects", event.objects_total),
    };
    format!(
        "revision {} by {} ({objects})",
        event.revision.unwrap_or_default(),
        event.author
    )
}

/// Returns the config of a revision, or the current one.
pub(super) async fn config_at(
    node: &Node,
    call: &Context,
    revision: Option<Revision>,
) -> Result<Arc<Config>, ApiError> {
    let Some(revision) = revision else {
        return objects::config(node, call).await;
    };
    let past = read_past(node, call).await?;
    Ok(Arc::new(past.at(call.caller.visibility.owner(), revision)?))
}

/// Checks that a change can be reverted as a whole, as `option` requires.
///
/// # Errors
/// Fails if the change touches an object whose old versions are not stored.
pub(super) fn check_reversible(option: &str, config: &Config, ops: &[Op]) -> Result<(), ApiError> {
    let Some(op) = ops.iter().find(|op| !is_reversible(config, op)) else {
        return Ok(());
    };
    if op.kind().has_texts() {
        return Err(ApiError::invalid(format!(
            "{option} does not work for {} {} yet: the cluster keeps its old versions from feature \
             level {} on. See `gwctl cluster status`",
            op.kind(),
            op.name(),
            model::files::FILES_LEVEL
        )));
    }

    let kinds: Vec<&str> = Kind::ALL
        .into_iter()
        .filter(|kind| kind.is_in_documents())
        .map(Kind::plural)
        .collect();
    let kinds = kinds.join(", ");
    let kind = op.kind();
    Err(ApiError::invalid(format!(
        "{option} works only for {kinds}: the cluster keeps no old versions of a {kind}"
    )))
}

/// True if a change with this operation may be reverted. A deleted key stays deleted.
pub(super) fn is_reversible(config: &Config, op: &Op) -> bool {
    let deletes_key = op.kind() == Kind::Key && matches!(op, Op::Delete { .. });
    config.keeps_history_of(op) || deletes_key
}

#[cfg(test)]
mod tests {
    use model::{
        event::{Action, Subject},
        rollout::GuardReport,
    };

    use super::*;

    #[test]
    fn a_team_reads_no_verdicts_of_guards_and_no_messages_of_the_cluster() {
        let team = Visibility::new(Name::new("pay").ok());
        for (tool, visibility, message) in [
            (Tool::Cluster, &Visibility::ALL, "marker"),
            (Tool::Cluster, &team, ""),
            (Tool::Gwctl, &team, "marker"),
        ] {
            let event = Event {
                number: 1,
                at_ms: 0,
                author: "guard".into(),
                action: Action {
                    tool,
                    guard: Some(Box::new(model::rollout::GuardReport::confirmed_by(
                        "ana",
                        Revision(1),
                    ))),
                    ..Action::of_cluster("", "marker".to_owned())
                },
                objects: Vec::new(),
                objects_total: 0,
                revision: None,
            };
            let shown = show_event(&event, visibility).action;
            assert_eq!(shown.message, message);
            assert_eq!(shown.guard.is_some(), visibility.is_all());
        }
    }

    #[test]
    fn a_conflict_names_the_author_and_the_object() {
        let object = |name: &str| Subject {
            kind: "tcp_route".into(),
            name: name.into(),
            verb: None,
            consumer: None,
        };
        let mut event = Event {
            number: 1,
            at_ms: 0,
            author: "ana".into(),
            action: Action::of_cluster("", String::new()),
            objects: vec![object("db")],
            objects_total: 1,
            revision: Some(Revision(42)),
        };
        assert_eq!(describe(&event), "revision 42 by ana (tcp-route db)");
        event.objects_total = 3;
        assert_eq!(describe(&event), "revision 42 by ana (3 objects)");
    }

    #[test]
    fn a_filter_drops_older_events_and_those_of_other_authors() {
        let filter = Filter {
            since_ms: 10,
            author: Some("ana"),
            limit: 1,
        };
        assert!(filter.matches(10, "ana"));
        assert!(!filter.matches(9, "ana") && !filter.matches(10, "ben"));
    }

    #[test]
    fn a_team_does_not_see_the_verdict_of_a_guard() {
        let mut action = Action::of_cluster("", String::new());
        action.guard = Some(Box::new(GuardReport::reverted_by("ana", Revision(1))));
        let event = Event {
            number: 1,
            at_ms: 0,
            author: "cluster".into(),
            action,
            objects: Vec::new(),
            objects_total: 0,
            revision: Some(Revision(2)),
        };

        let for_platform = show_event(&event, &Visibility::ALL).action;
        assert!(for_platform.guard.is_some());
        let team = Visibility::new(Some(Name::new("pay").unwrap()));
        let for_team = show_event(&event, &team).action;
        assert!(for_team.guard.is_none());
    }

    #[test]
    fn only_changes_with_old_versions_can_wait_for_a_confirmation() {
        let delete = |kind| Op::Delete {
            kind,
            name: Name::new("a").unwrap(),
        };
        assert!(
            check_reversible(
                "a guard",
                &Config::default(),
                &[delete(Kind::Route), delete(Kind::Key)]
            )
            .is_ok()
        );
        let refused = check_reversible(
            "a guard",
            &Config::default(),
            &[delete(Kind::Route), delete(Kind::Secret)],
        )
        .unwrap_err();
        assert!(
            format!("{refused:?}").contains("old versions of a secret"),
            "{refused:?}"
        );
    }
}

//! Gives the crate `verdict` what this node knows about a revision, for guards, `doctor` and
//! `traffic --compare`.

use gateway_proxy::{Gateway, RecentRequest};
use model::{Config, Name, Revision, rollout::Verdict};
use raft::Past;
use verdict::{Change, Moves};

use crate::node::Node;

/// Returns what a revision has changed, or `None` if the history no longer has it. While a guard
/// watches the revision, the change has the moves of that guard.
pub(crate) fn change_of(past: &Past, revision: Revision) -> Option<Change> {
    let event = past.history.event_of(revision)?;
    let differences = past.changes_of(revision).unwrap_or_default();
    let can_revert = past.history.can_undo(revision);
    let mut change = Change::new(event, differences, can_revert, &past.config)?;

    if let Some(open) = past.history.unconfirmed()
        && open.revision == revision
        && let Some(guard) = &open.guard
    {
        change.moves = Moves::from_sets(&guard.moves);
    }
    Some(change)
}

/// True if the guard of a revision has reverted it.
pub(crate) fn is_reverted_by_guard(past: &Past, revision: Revision) -> bool {
    let event = past.history.event_of(revision);
    let report = event.and_then(|event| event.action.guard.as_ref());
    report.is_some_and(|report| report.verdict == Verdict::Reverted)
}

/// The current config without and with the objects of a revision.
pub(crate) struct Sides {
    pub(crate) before: Config,
    pub(crate) after: Config,
    /// The time of the revision, in seconds since the Unix epoch.
    at_s: u64,
}

impl Sides {
    /// Returns `None` if the history no longer has the revision. Also if a guard has reverted it,
    /// because its routes may have crashed the node that has tried them first.
    pub(crate) fn new(past: &Past, revision: Revision) -> Option<Self> {
        let event = past.history.event_of(revision)?;
        if is_reverted_by_guard(past, revision) {
            return None;
        }

        let mut sides = Self {
            before: past.config.clone(),
            after: past.config.clone(),
            at_s: event.at_ms / 1_000,
        };
        for difference in past.changes_of(revision).ok()? {
            let kind = difference.kind;
            let name = difference.name;
            let current = past.config.get(kind, &name);
            for (config, version) in [
                (&mut sides.before, difference.before),
                (&mut sides.after, difference.after),
            ] {
                match version {
                    // An object that stays in place is not compiled again.
                    _ if version == current => {}
                    Some(stored) => config.insert(kind, name.clone(), stored),
                    None => {
                        config.remove(kind, &name);
                    }
                }
            }
        }
        Some(sides)
    }

    /// Returns the moves among the recent requests since the revision. This compiles the changed
    /// routes, so it blocks.
    pub(crate) fn find_moves(&self, node: &Node, requests: Vec<RecentRequest>) -> Moves {
        let Ok(compiled) = node.with_gateway(Gateway::compiled_config) else {
            return Moves::default();
        };
        // Only the first node may compile a change that it tries.
        if requests.is_empty() || compiled.config().held_back.is_some() {
            return Moves::default();
        }
        let versions = [&self.before, &self.after];
        let reroutes = gateway_check::reroutes_since(&compiled, versions, requests, self.at_s);
        Moves::new(&reroutes)
    }
}

/// True if service discovery, a lease or a drain has changed the targets of an upstream after a
/// revision.
pub(crate) fn have_targets_changed(
    node: &Node,
    past: &Past,
    upstream: &Name,
    revision: Revision,
) -> bool {
    let Ok(compiled) = node.with_gateway(Gateway::compiled_config) else {
        return false;
    };
    let targets_changed_at_ms = compiled
        .upstream(upstream)
        .map_or(0, |upstream| upstream.targets_changed_at.as_millis());
    past.history
        .event_of(revision)
        .is_some_and(|event| event.at_ms < targets_changed_at_ms)
}

#[cfg(test)]
mod tests {
    use model::{
        Kind, Op,
        config::Difference,
        document,
        event::{Action, Event},
    };
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_deny_list_names_the_consumers_that_a_change_locks_out() {
        for (policy_type, is_denied) in [("authorize", true), ("cors", false)] {
            let name = Name::new("rules").unwrap();
            let policy = json!({"type": policy_type, "deny": [{"consumers": ["eve"]}]});
            let config = Config::default().with_ops(&[Op::Put {
                kind: Kind::Policy,
                name: name.clone(),
                doc: document::canonical(&policy),
            }]);
            let difference = Difference {
                kind: Kind::Policy,
                before: None,
                after: config.get(Kind::Policy, &name),
                name,
            };
            let event = Event {
                number: 1,
                at_ms: 0,
                author: String::new(),
                action: Action::of_cluster("POST /v1/apply", String::new()),
                objects: Vec::new(),
                objects_total: 1,
                revision: Some(config.revision),
            };

            let change = Change::new(&event, vec![difference], true, &config).unwrap();
            let locked_out = change.locked_out_consumers(&policies_standard::standard());
            assert_eq!(locked_out.contains("eve"), is_denied);
        }
    }
}

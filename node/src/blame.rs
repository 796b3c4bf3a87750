//! Gives the crate `verdict` what this node knows about a revision, for guards, `doctor` and
//! `traffic --compare`.

use gateway_proxy::Gateway;
use model::{Name, Revision};
use raft::Past;
use verdict::Change;

use crate::node::Node;

/// Returns what a revision has changed, or `None` if the history no longer has it.
pub(crate) fn change_of(past: &Past, revision: Revision) -> Option<Change> {
    let event = past.history.event_of(revision)?;
    let differences = past.changes_of(revision).unwrap_or_default();
    let can_revert = past.history.can_undo(revision);
    Change::new(event, differences, can_revert, &past.config)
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
        Config, Kind, Op,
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

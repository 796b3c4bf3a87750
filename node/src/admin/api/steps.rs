//! Describes the effect of a change on each object, for the responses of the admin API.

use model::{
    Kind, Name, Op,
    api::{Counts, Step, Verb, WriteResult},
    config::StoredObject,
};
use raft::Difference;
use serde_json::Value;

use super::objects::View;
use crate::admin::server::memory;

/// The maximum number of steps in a response. The counts still cover all steps.
const STEPS_MAX: usize = 10_000;

/// Counts all changes, and describes the first ones. Deletions come first, then updates, so that
/// potentially harmful steps are not left out. `bytes` returns the size of the documents of a step.
fn summarize<T>(
    changes: &[T],
    verb: impl Fn(&T) -> Verb,
    bytes: impl Fn(&T) -> usize,
    step: impl Fn(Verb, &T) -> Step,
) -> (Counts, Vec<Step>) {
    let mut all: Vec<(Verb, &T)> = changes
        .iter()
        .map(|change| (verb(change), change))
        .collect();
    all.sort_by_key(|(verb, _)| (*verb != Verb::Delete, *verb != Verb::Update));
    let counts = all.iter().map(|(verb, _)| *verb).collect();
    let count = memory::count_fitting(all.iter().take(STEPS_MAX).map(|(_, change)| bytes(change)));
    (
        counts,
        all.into_iter()
            .take(count)
            .map(|(verb, change)| step(verb, change))
            .collect(),
    )
}

fn doc_bytes(stored: Option<&StoredObject>) -> usize {
    stored.map_or(0, |stored| stored.doc.len())
}

/// Summarizes these operations on the config of `view`.
pub(super) fn describe(view: View<'_>, ops: &[Op]) -> (Counts, Vec<Step>) {
    let config = view.config;
    let verb = |op: &Op| match op {
        Op::Delete { .. } => Verb::Delete,
        Op::Put { kind, name, .. } if config.get(*kind, name).is_none() => Verb::Create,
        Op::Put { .. } | Op::SetCreated { .. } => Verb::Update,
    };
    let bytes = |op: &Op| {
        let (kind, name) = op.target();
        let after = if let Op::Put { doc, .. } = op {
            doc.len()
        } else {
            0
        };
        doc_bytes(config.get(kind, name).as_ref()) + after
    };
    summarize(ops, verb, bytes, |verb, op| {
        let (kind, name) = op.target();
        let after = match op {
            Op::Put { doc, .. } => serde_json::from_slice(doc).ok(),
            Op::Delete { .. } | Op::SetCreated { .. } => None,
        };
        let before = config
            .get(kind, name)
            .map(|stored| view.show(kind, name, &stored).spec);
        Step {
            verb,
            kind,
            name: name.clone(),
            before,
            after,
        }
    })
}

/// Summarizes the objects that differ between two revisions.
pub(super) fn compare(view: View<'_>, differences: &[Difference]) -> (Counts, Vec<Step>) {
    let verb = |one: &Difference| match (&one.before, &one.after) {
        (None, _) => Verb::Create,
        (_, None) => Verb::Delete,
        _ => Verb::Update,
    };
    let bytes = |one: &Difference| doc_bytes(one.before.as_ref()) + doc_bytes(one.after.as_ref());
    summarize(
        differences,
        verb,
        bytes,
        |verb,
         Difference {
             kind,
             name,
             before,
             after,
         }| {
            let spec = |stored: &Option<StoredObject>| {
                stored
                    .as_ref()
                    .map(|stored| view.show(*kind, name, stored).spec)
            };
            Step {
                verb,
                kind: *kind,
                name: name.clone(),
                before: spec(before),
                after: spec(after),
            }
        },
    )
}

/// Adds the step from `before` to `after` to `applied`, unless the object is unchanged.
pub(super) fn add_one(
    applied: &mut WriteResult,
    view: View<'_>,
    (kind, name): (Kind, Name),
    before: Option<&StoredObject>,
    after: Option<Value>,
) {
    let verb = match (before, &after) {
        _ if !applied.changed => return,
        (_, None) => Verb::Delete,
        (Some(_), Some(_)) => Verb::Update,
        (None, Some(_)) => Verb::Create,
    };
    let before = before.map(|stored| view.show(kind, &name, stored).spec);
    applied.counts = Counts::from_iter([verb]);
    applied.steps = vec![Step {
        verb,
        kind,
        name,
        before,
        after,
    }];
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::{Change, cluster::Role};

    use super::*;
    use crate::admin::server::Caller;

    fn put(name: &str, text: &str) -> Op {
        Op::Put {
            kind: Kind::Consumer,
            name: Name::new(name).unwrap(),
            doc: Arc::from(text.as_bytes()),
        }
    }

    #[test]
    fn every_change_is_counted_and_deletions_are_shown_first() {
        let mut config = model::Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: vec![put("old", "{}"), put("gone", "{}")],
        });

        let mut ops: Vec<Op> = (0..STEPS_MAX)
            .map(|number| put(&format!("new-{number}"), "{}"))
            .collect();
        ops.push(put("old", r#"{"disabled":true}"#));
        ops.push(Op::Delete {
            kind: Kind::Consumer,
            name: Name::new("gone").unwrap(),
        });

        let caller = Caller::new("test", Role::Operator);
        let view = View {
            catalog: &policies_standard::standard(),
            caller: &caller,
            config: &config,
        };
        let (counts, steps) = describe(view, &ops);
        assert_eq!(
            counts,
            Counts {
                create: STEPS_MAX,
                update: 1,
                delete: 1
            }
        );
        assert_eq!((steps.len(), counts.total()), (STEPS_MAX, STEPS_MAX + 2));

        let first: Vec<(Verb, &str)> = steps
            .iter()
            .take(3)
            .map(|step| (step.verb, step.name.as_str()))
            .collect();
        assert_eq!(
            first,
            [
                (Verb::Delete, "gone"),
                (Verb::Update, "old"),
                (Verb::Create, "new-0")
            ]
        );
    }
}

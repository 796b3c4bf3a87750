//! Describes the effect of a change on each object, for the responses of the admin API.

use model::{
    Config, Kind, Name, Op,
    api::{Counts, Step, Verb, WriteResult},
    config::StoredObject,
};
use raft::Difference;
use serde_json::Value;

use super::objects::show;
use crate::admin::server::Caller;

/// The maximum number of steps in a response. The counts include the others.
const STEPS_MAX: usize = 10_000;

/// Counts these operations on `config`, and describes the first of them. Deletions come first, then
/// updates, so that potentially harmful steps are not left out.
pub(super) fn describe(caller: &Caller, config: &Config, ops: &[Op]) -> (Counts, Vec<Step>) {
    let verb = |op: &Op| match op {
        Op::Delete { .. } => Verb::Delete,
        Op::Put { kind, name, .. } if config.get(*kind, name).is_none() => Verb::Create,
        Op::Put { .. } | Op::SetCreated { .. } => Verb::Update,
    };
    let mut all: Vec<(Verb, &Op)> = ops.iter().map(|op| (verb(op), op)).collect();
    all.sort_by_key(|(verb, _)| place(*verb));
    let counts = all.iter().map(|(verb, _)| *verb).collect();
    let steps = all.into_iter().take(STEPS_MAX).map(|(verb, op)| {
        let (kind, name) = op.target();
        let after = match op {
            Op::Put { doc, .. } => serde_json::from_slice(doc).ok(),
            Op::Delete { .. } | Op::SetCreated { .. } => None,
        };
        let before = config.get(kind, name).map(|stored| show(caller, kind, name, &stored).spec);
        Step { verb, kind, name: name.clone(), before, after }
    });
    (counts, steps.collect())
}

/// Deletions come first, then updates.
fn place(verb: Verb) -> u8 {
    match verb {
        Verb::Delete => 0,
        Verb::Update => 1,
        Verb::Create => 2,
    }
}

/// Counts the objects that differ between two revisions, and describes the first of them, in the
/// same order as [`describe`].
pub(super) fn compare(caller: &Caller, differences: &[Difference]) -> (Counts, Vec<Step>) {
    let verb = |one: &Difference| match (&one.before, &one.after) {
        (None, _) => Verb::Create,
        (_, None) => Verb::Delete,
        _ => Verb::Update,
    };
    let mut all: Vec<(Verb, &Difference)> = differences.iter().map(|one| (verb(one), one)).collect();
    all.sort_by_key(|(verb, _)| place(*verb));
    let counts = all.iter().map(|(verb, _)| *verb).collect();
    let steps = all.into_iter().take(STEPS_MAX).map(|(verb, one)| {
        let Difference { kind, name, before, after } = one;
        let spec = |stored: &Option<StoredObject>| {
            stored.as_ref().map(|stored| show(caller, *kind, name, stored).spec)
        };
        Step { verb, kind: *kind, name: name.clone(), before: spec(before), after: spec(after) }
    });
    (counts, steps.collect())
}

/// Adds to `applied` that one object was `before` and is `after`, if it was changed.
pub(super) fn add_one(
    applied: &mut WriteResult,
    caller: &Caller,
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
    let before = before.map(|stored| show(caller, kind, &name, stored).spec);
    applied.counts = Counts::from_iter([verb]);
    applied.steps = vec![Step { verb, kind, name, before, after }];
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::{Change, cluster::Role};

    use super::*;

    fn put(name: &str, text: &str) -> Op {
        Op::Put { kind: Kind::Consumer, name: Name::new(name).unwrap(), doc: Arc::from(text.as_bytes()) }
    }

    #[test]
    fn every_change_is_counted_and_deletions_are_shown_first() {
        let mut config = Config::default();
        config.apply(&Change { base: config.revision, ops: vec![put("old", "{}"), put("gone", "{}")] });
        let mut ops: Vec<Op> = (0..STEPS_MAX).map(|number| put(&format!("new-{number}"), "{}")).collect();
        ops.push(put("old", r#"{"disabled":true}"#));
        ops.push(Op::Delete { kind: Kind::Consumer, name: Name::new("gone").unwrap() });
        let caller = Caller::new("test", Role::Operator);
        let (counts, steps) = describe(&caller, &config, &ops);
        assert_eq!(counts, Counts { create: STEPS_MAX, update: 1, delete: 1 });
        assert_eq!((steps.len(), counts.total()), (STEPS_MAX, STEPS_MAX + 2));
        let first: Vec<(Verb, &str)> =
            steps.iter().take(3).map(|step| (step.verb, step.name.as_str())).collect();
        assert_eq!(first, [(Verb::Delete, "gone"), (Verb::Update, "old"), (Verb::Create, "new-0")]);
    }
}

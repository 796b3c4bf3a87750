//! Describes the effect of a change on each object, for the responses of the admin API.

use model::{
    Kind, Name, Op,
    api::{Counts, Step, Verb, WriteResult},
    config::Difference,
    config::StoredObject,
    document,
};
use serde_json::Value;

use super::{
    file_lists,
    objects::{View, hide_secrets},
};
use crate::admin::server::memory;

/// The maximum number of steps in a response. The counts still cover all steps.
const STEPS_MAX: usize = 10_000;

/// A change of one object, which a response can show as a [`Step`].
trait ObjectChange {
    fn verb(&self, view: View<'_>) -> Verb;

    /// Returns the size of the documents before and after the change.
    fn doc_bytes(&self, view: View<'_>) -> usize;

    fn to_step(&self, verb: Verb, view: View<'_>) -> Step;
}

/// Summarizes these operations on the config of `view`.
pub(super) fn describe(view: View<'_>, ops: &[Op]) -> (Counts, Vec<Step>) {
    summarize(view, ops)
}

/// Summarizes the objects that differ between two revisions.
pub(super) fn compare(view: View<'_>, differences: &[Difference]) -> (Counts, Vec<Step>) {
    summarize(view, differences)
}

/// Counts all changes, and describes the first ones. Deletions come first, then updates, so that
/// potentially harmful steps are not left out.
fn summarize<T: ObjectChange>(view: View<'_>, changes: &[T]) -> (Counts, Vec<Step>) {
    let mut sorted: Vec<(Verb, &T)> = changes
        .iter()
        .map(|change| (change.verb(view), change))
        .collect();
    sorted.sort_by_key(|(verb, _)| match verb {
        Verb::Delete => 0,
        Verb::Update => 1,
        Verb::Create => 2,
    });
    let counts = sorted.iter().map(|(verb, _)| *verb).collect();

    sorted.truncate(STEPS_MAX);
    let sizes = sorted.iter().map(|(_, change)| change.doc_bytes(view));
    let fitting = memory::count_fitting(sizes);
    let steps = sorted
        .into_iter()
        .take(fitting)
        .map(|(verb, change)| change.to_step(verb, view))
        .collect();
    (counts, steps)
}

fn doc_bytes(stored: Option<&StoredObject>) -> usize {
    stored.map_or(0, |stored| stored.doc.len())
}

fn doc_of(stored: Option<&StoredObject>) -> Option<&[u8]> {
    stored.map(|stored| &*stored.doc)
}

impl ObjectChange for Op {
    fn verb(&self, view: View<'_>) -> Verb {
        match self {
            Self::Delete { .. } => Verb::Delete,
            Self::Put { kind, name, .. } if view.config.get(*kind, name).is_none() => Verb::Create,
            Self::Put { .. } | Self::SetCreated { .. } => Verb::Update,
        }
    }

    fn doc_bytes(&self, view: View<'_>) -> usize {
        let (kind, name) = self.target();
        let after = match self {
            Self::Put { doc, .. } => doc.len(),
            Self::Delete { .. } | Self::SetCreated { .. } => 0,
        };
        doc_bytes(view.config.get(kind, name).as_ref()) + after
    }

    fn to_step(&self, verb: Verb, view: View<'_>) -> Step {
        let (kind, name) = self.target();
        let stored = view.config.get(kind, name);
        let doc = match self {
            Self::Put { doc, .. } => Some(&**doc),
            Self::Delete { .. } | Self::SetCreated { .. } => None,
        };
        let mut after = doc.and_then(|doc| serde_json::from_slice(doc).ok());
        if let Some(after) = after.as_mut().filter(|_| kind.has_texts()) {
            hide_secrets(kind, after);
        }
        let files = match self {
            Self::SetCreated { .. } => None,
            _ => file_lists::compare(view.config, kind, name, [doc_of(stored.as_ref()), doc]),
        };
        Step {
            verb,
            kind,
            name: name.clone(),
            before: stored.map(|stored| view.fields(kind, &stored)),
            after,
            files,
        }
    }
}

impl ObjectChange for Difference {
    fn verb(&self, _: View<'_>) -> Verb {
        match (&self.before, &self.after) {
            (None, _) => Verb::Create,
            (_, None) => Verb::Delete,
            _ => Verb::Update,
        }
    }

    fn doc_bytes(&self, _: View<'_>) -> usize {
        doc_bytes(self.before.as_ref()) + doc_bytes(self.after.as_ref())
    }

    fn to_step(&self, verb: Verb, view: View<'_>) -> Step {
        let show = |stored: &StoredObject| view.fields(self.kind, stored);
        let docs = [&self.before, &self.after].map(|stored| doc_of(stored.as_ref()));
        Step {
            verb,
            kind: self.kind,
            name: self.name.clone(),
            before: self.before.as_ref().map(show),
            after: self.after.as_ref().map(show),
            files: file_lists::compare(view.config, self.kind, &self.name, docs),
        }
    }
}

/// Adds the step from `before` to `after` to `applied`, unless the object is unchanged.
pub(super) fn add_one(
    applied: &mut WriteResult,
    view: View<'_>,
    kind: Kind,
    name: Name,
    before: Option<&StoredObject>,
    after: Option<Value>,
) {
    if !applied.changed {
        return;
    }

    let verb = match (before, &after) {
        (_, None) => Verb::Delete,
        (Some(_), Some(_)) => Verb::Update,
        (None, Some(_)) => Verb::Create,
    };
    let doc = after
        .as_ref()
        .filter(|_| kind.has_files())
        .map(document::canonical);
    let files = file_lists::compare(view.config, kind, &name, [doc_of(before), doc.as_deref()]);
    let before = before.map(|stored| view.fields(kind, stored));
    applied.counts = Counts::from_iter([verb]);
    applied.steps = vec![Step {
        verb,
        kind,
        name,
        before,
        after,
        files,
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

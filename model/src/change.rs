//! Atomic transactions on a configuration.

use std::{fmt, sync::Arc};

use crate::{
    Config, Key, Kind, Name, Revision,
    config::{Difference, StoredObject},
};

/// An atomic transaction in the Raft log: either all operations are applied, or none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Change {
    /// The revision that the change was validated against. It cannot be applied to any other
    /// revision.
    pub base: Revision,
    /// The operations, in order.
    pub ops: Vec<Op>,
}

impl Change {
    /// Returns the names of the objects of this kind that the change creates or updates.
    pub fn put_names(&self, wanted: Kind) -> impl Iterator<Item = &Name> {
        self.ops.iter().filter_map(move |op| match op {
            Op::Put { kind, name, .. } if *kind == wanted => Some(name),
            _ => None,
        })
    }
}

/// An operation of a [`Change`].
#[derive(Clone, PartialEq, Eq)]
pub enum Op {
    /// Create the object, or replace its document.
    Put {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
        /// The JSON document, in the form of [`crate::document::canonical`]. A disabled consumer
        /// may have the mark of [`crate::block`].
        doc: Arc<[u8]>,
    },
    /// Delete the object if it exists.
    Delete {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
    },
    /// Set the object's creation revision. The older of two equally specific routes wins, so a
    /// restored route needs its original creation revision.
    SetCreated {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
        /// The revision.
        created: Revision,
    },
}

// The document is left out because it may contain secrets.
impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.target();
        match self {
            Self::Put { doc, .. } => write!(f, "Put({kind} {name}, {} bytes)", doc.len()),
            Self::Delete { .. } => write!(f, "Delete({kind} {name})"),
            Self::SetCreated { created, .. } => write!(f, "SetCreated({kind} {name}, {created})"),
        }
    }
}

impl Op {
    /// Returns the kind of the object.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Put { kind, .. } | Self::Delete { kind, .. } | Self::SetCreated { kind, .. } => {
                *kind
            }
        }
    }

    /// Returns the name of the object.
    pub fn name(&self) -> &Name {
        match self {
            Self::Put { name, .. } | Self::Delete { name, .. } | Self::SetCreated { name, .. } => {
                name
            }
        }
    }

    /// Returns the kind and name, which together identify the object.
    pub fn target(&self) -> (Kind, &Name) {
        (self.kind(), self.name())
    }
}

/// The result of applying a [`Change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The change created this revision.
    Applied(Revision),
    /// The configuration already had this content, so the revision stays the same.
    Unchanged(Revision),
    /// The change was validated against another revision than the current one, which is returned.
    /// Nothing changed.
    Conflict(Revision),
}

impl Config {
    /// Applies a committed change. The result depends only on the base revision and the documents,
    /// so that nodes of different versions never diverge. Nothing changes on a conflict.
    pub fn apply(&mut self, change: &Change) -> Outcome {
        self.apply_reporting(change, &mut |_| {})
    }

    /// Like [`Self::apply`], and also returns the objects that differ afterwards, sorted by kind
    /// and name. This is faster than reading them back, which regenerates the document of each key.
    pub fn apply_and_diff(&mut self, change: &Change) -> (Outcome, Vec<Difference>) {
        let mut differences = Vec::with_capacity(change.ops.len());
        let outcome = self.apply_reporting(change, &mut |difference| differences.push(difference));

        // The sort is stable, so several operations on one object keep their order.
        differences.sort_by(|left, right| (left.kind, &left.name).cmp(&(right.kind, &right.name)));
        differences.dedup_by(|later, first| {
            let is_same_object = later.kind == first.kind && later.name == first.name;
            if is_same_object {
                first.after = later.after.take();
            }
            is_same_object
        });
        differences.retain(|difference| difference.before != difference.after);
        (outcome, differences)
    }

    /// Applies a change, and calls `report` for each operation that has an effect.
    fn apply_reporting(&mut self, change: &Change, report: &mut dyn FnMut(Difference)) -> Outcome {
        if change.base != self.revision {
            return Outcome::Conflict(self.revision);
        }

        let revision = self.revision.next();
        let mut changed = false;
        for op in &change.ops {
            if let Some(difference) = self.apply_op(op, revision) {
                changed = true;
                report(difference);
            }
        }

        if changed {
            self.revision = revision;
            Outcome::Applied(revision)
        } else {
            Outcome::Unchanged(self.revision)
        }
    }

    /// Returns the config that these operations would produce. This parses each changed object.
    #[must_use]
    pub fn with_ops(&self, ops: &[Op]) -> Self {
        let mut after = self.clone();
        after.apply(&Change {
            base: self.revision,
            ops: ops.to_vec(),
        });
        after
    }

    /// Returns the team whose objects these operations change, if all of them have that owner.
    pub fn team_of_change(&self, ops: &[Op]) -> Option<Name> {
        if self.teams.is_empty() {
            return None;
        }

        let mut names = ops.iter().flat_map(|op| self.deciding_names(op));
        let visibility = self.owner(names.next()?.as_str()).visibility();
        let team = visibility.team()?;
        names
            .all(|name| visibility.includes(name.as_str()))
            .then(|| team.clone())
    }

    /// Returns the names that decide whose object an operation changes. For an API key, these are
    /// its old and its new consumer. The record of an import is shared by all owners.
    pub(crate) fn deciding_names(&self, op: &Op) -> Vec<Name> {
        let (kind, name) = op.target();
        if kind == Kind::KeyImport {
            return Vec::new();
        }
        if kind != Kind::Key {
            return vec![name.clone()];
        }

        let mut consumers = Vec::new();
        if let Some(old) = self.keys.get(name.as_str()) {
            consumers.push(old.consumer.clone());
        }
        if let Op::Put { doc, .. } = op
            && let Ok(new) = serde_json::from_slice::<Key>(doc)
        {
            consumers.push(new.consumer);
        }
        consumers
    }

    /// Applies one operation of `revision`. Returns `None` if it has no effect.
    fn apply_op(&mut self, op: &Op, revision: Revision) -> Option<Difference> {
        let (kind, name) = op.target();
        let before = self.get(kind, name);
        let after = match (op, &before) {
            (Op::Put { doc, .. }, Some(old)) if old.original() == doc => return None,
            (Op::Put { doc, .. }, old) => {
                let created = old.as_ref().map_or(revision, |old| old.created);
                Some(StoredObject::new(kind, created, revision, doc.clone()))
            }
            (Op::Delete { .. }, Some(_)) => None,
            (Op::SetCreated { created, .. }, Some(old)) if old.created != *created => {
                Some(StoredObject {
                    created: *created,
                    changed: revision,
                    ..old.clone()
                })
            }
            (Op::Delete { .. } | Op::SetCreated { .. }, _) => return None,
        };

        if before.is_some() {
            self.remove(kind, name);
        }
        if let Some(stored) = &after {
            self.insert_new(kind, name.clone(), stored.clone());
        }
        Some(Difference {
            kind,
            name: name.clone(),
            before,
            after,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_differences_of_a_change_are_those_between_both_configs() {
        let name = |text: &str| Name::new(text).unwrap();
        let put = |kind, text: &str, doc: &str| Op::Put {
            kind,
            name: name(text),
            doc: doc.as_bytes().into(),
        };
        let delete = |text: &str| Op::Delete {
            kind: Kind::Consumer,
            name: name(text),
        };
        let digest = "0".repeat(64);
        let key = format!(r#"{{"consumer":"new","digest":"{digest}","hint":"","issued_at_s":1}}"#);
        let existing = ["deleted", "same", "twice"].map(|text| put(Kind::Consumer, text, "{}"));
        let before = Config::default().with_ops(&existing);

        let ops = vec![
            put(Kind::Key, "new", &key),
            put(Kind::Consumer, "twice", "unreadable"),
            put(Kind::Consumer, "brief", "{}"),
            put(Kind::Consumer, "new", "{}"),
            put(Kind::Consumer, "same", "{}"),
            delete("deleted"),
            delete("missing"),
            delete("brief"),
            put(Kind::Consumer, "twice", r#"{"disabled":true}"#),
        ];
        let mut after = before.clone();
        let base = before.revision;
        let (_, differences) = after.apply_and_diff(&Change { base, ops });

        let expected = [
            (Kind::Consumer, name("deleted")),
            (Kind::Consumer, name("new")),
            (Kind::Consumer, name("twice")),
            (Kind::Key, name("new")),
        ];
        let expected = expected.map(|(kind, name)| Difference {
            kind,
            before: before.get(kind, &name),
            after: after.get(kind, &name),
            name,
        });
        assert_eq!(differences, expected);
        assert!(after.unreadable.is_empty());
    }

    #[test]
    fn an_object_can_get_the_age_that_it_had_before_it_was_deleted() {
        let kind = Kind::Consumer;
        let name = Name::min();
        let put = || Op::Put {
            kind,
            name: name.clone(),
            doc: b"{}".as_slice().into(),
        };
        let age = |created| Op::SetCreated {
            kind,
            name: name.clone(),
            created: Revision(created),
        };
        let mut config = Config::default();
        let mut apply = |ops| {
            let outcome = config.apply(&Change {
                base: config.revision,
                ops,
            });
            (
                outcome,
                config
                    .get(kind, &name)
                    .map(|stored| (stored.created.0, stored.changed.0)),
            )
        };
        assert_eq!(apply(vec![age(7)]), (Outcome::Unchanged(Revision(0)), None));
        assert_eq!(apply(vec![put()]).1, Some((1, 1)));

        apply(vec![Op::Delete {
            kind,
            name: name.clone(),
        }]);
        assert_eq!(
            apply(vec![put(), age(1)]),
            (Outcome::Applied(Revision(3)), Some((1, 3)))
        );
        assert_eq!(
            apply(vec![put(), age(1)]),
            (Outcome::Unchanged(Revision(3)), Some((1, 3)))
        );
    }
}

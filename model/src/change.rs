//! Atomic transactions on a configuration.

use std::{fmt, sync::Arc};

use crate::{Config, Key, Kind, Name, Revision, config::StoredObject};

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
        if change.base != self.revision {
            return Outcome::Conflict(self.revision);
        }

        let revision = self.revision.next();
        let mut changed = false;
        for op in &change.ops {
            changed |= match op {
                Op::Put { kind, name, doc } => self.put(*kind, name, doc, revision),
                Op::Delete { kind, name } => self.remove(*kind, name),
                Op::SetCreated {
                    kind,
                    name,
                    created,
                } => self.set_created(*kind, name, *created, revision),
            };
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

    /// Returns true if the document is new or has changed.
    fn put(&mut self, kind: Kind, name: &Name, doc: &Arc<[u8]>, revision: Revision) -> bool {
        let created = match self.get(kind, name) {
            Some(old) if old.original() == doc => return false,
            Some(old) => old.created,
            None => revision,
        };
        let object = StoredObject::new(kind, created, revision, doc.clone());
        self.insert(kind, name.clone(), object);
        true
    }

    /// Returns true if the object exists, and had another creation revision.
    fn set_created(
        &mut self,
        kind: Kind,
        name: &Name,
        created: Revision,
        revision: Revision,
    ) -> bool {
        match self.get(kind, name) {
            Some(old) if old.created != created => {
                let object = StoredObject {
                    created,
                    changed: revision,
                    ..old
                };
                self.insert(kind, name.clone(), object);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

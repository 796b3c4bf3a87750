//! Queries on the history: the config at an earlier revision, the differences between two
//! revisions, and the operations that undo changes.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    Code, Config, Consumer, Kind, Name, Op, Owner, Revision, Visibility, block,
    config::{Difference, StoredObject},
    event::{Event, Subject, Verb},
    objects::Diff,
    usage::NodeProcess,
};

use super::{CHANGES_MAX, History, first_key};
use crate::Error;

/// The config of a node, with its history.
#[derive(Debug, Clone)]
pub struct Past {
    /// The current config.
    pub config: Config,
    /// The history up to that config.
    pub history: History,
}

/// Old versions of objects. `None` means that the object did not exist.
type Versions = BTreeMap<(Kind, Name), Option<StoredObject>>;

/// One change of an object.
struct ObjectChange<'a> {
    revision: Revision,
    /// The version before the change.
    old: Option<&'a StoredObject>,
}

fn restore_object(config: &mut Config, kind: Kind, name: Name, old: Option<StoredObject>) {
    match old {
        Some(old) => config.insert(kind, name, old),
        None => {
            config.remove(kind, &name);
        }
    }
}

/// Blocks in `config` the other consumers of `old` that have the name or an alias of a blocked
/// consumer. Otherwise they would still admit its callers.
fn block_former_holders(config: &mut Config, old: &Config, name: &Name, blocked: &Consumer) {
    for (_, holder) in old.holders_of_names(name, blocked) {
        if holder != name
            && let Some(entry) = old.consumers.get(holder)
        {
            let doc = block::blocked_doc(&entry.spec);
            let stored = StoredObject::new(Kind::Consumer, entry.created, entry.changed, doc);
            config.insert(Kind::Consumer, holder.clone(), stored);
        }
    }
}

/// True if two versions of an object have the same document, or if both don't exist.
fn has_same_doc(a: Option<&StoredObject>, b: Option<&StoredObject>) -> bool {
    a.map(|stored| &stored.doc) == b.map(|stored| &stored.doc)
}

fn not_found(reason: String) -> Error {
    Error::Refused {
        code: Code::NotFound,
        reason,
    }
}

impl Past {
    /// Checks that the objects of the owner are known at this revision.
    fn check_revision(&self, owner: Owner<'_>, revision: Revision) -> Result<(), Error> {
        let since = self.since(owner);
        let newest = self.config.revision;
        if revision > newest {
            return Err(not_found(format!(
                "there is no revision {revision}: the config is at {newest}"
            )));
        }
        if revision < since {
            return Err(not_found(format!(
                "the config at revision {revision} is not known any more: the history begins with \
                 revision {since}"
            )));
        }
        Ok(())
    }

    /// Checks that the consumers of the owner are known at this revision. `advice` ends the error.
    fn check_consumers(
        &self,
        owner: Owner<'_>,
        revision: Revision,
        advice: &str,
    ) -> Result<(), Error> {
        match self.consumers_since(owner) {
            Some(since) if revision < since => Err(not_found(format!(
                "the consumers at revision {revision} are not known any more: their history begins \
                 with revision {since}. {advice}"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that no dropped change has replaced an object of this revision. The result of a
    /// change is only stored as the old version of the next change.
    fn check_results(&self, revision: Revision) -> Result<(), Error> {
        let later_versions = LazyCell::new(|| self.versions_at(None, revision));
        let event = self.history.event_of(revision);
        let keys = first_key(revision)..first_key(revision.next());
        for ((_, kind, name), _) in self.history.old.range(keys) {
            let owner = self.config.owner(name.as_str());
            if owner.is_controller() || self.history.newest_dropped_of(owner, *kind) < revision {
                continue;
            }

            let next = later_versions.get(&(*kind, name.clone())).cloned();
            let deletion = Subject {
                verb: Some(Verb::Delete),
                ..Subject::object(*kind, name)
            };
            let is_known = match next.unwrap_or_else(|| self.config.get(*kind, name)) {
                Some(result) => result.changed == revision,
                None => event.is_some_and(|event| event.objects.contains(&deletion)),
            };
            if !is_known {
                return Err(not_found(format!(
                    "{kind} {name} may have changed after revision {revision}, in a change that \
                     the history has dropped. Change the objects by hand, or see `gwctl rollback`"
                )));
            }
        }
        Ok(())
    }

    /// True if this revision is the open change.
    fn is_open(&self, revision: Revision) -> bool {
        let open = self.history.unconfirmed();
        open.is_some_and(|open| open.revision == revision)
    }

    /// Checks that the changes of this revision are known.
    fn check_change(&self, revision: Revision) -> Result<(), Error> {
        if self.history.has_diff(revision) {
            // Only blocks can have replaced the objects of the open change, and an undo keeps them.
            if self.is_open(revision) {
                return Ok(());
            }
            return self.check_results(revision);
        }
        let event = self.history.event_of(revision);
        let owner = event.map_or(Owner::Platform, |event| event.owner());
        self.check_revision(owner, revision)?;

        let since = self.since(owner);
        let reason = if revision <= since {
            format!(
                "the change that made revision {revision} is not known: the history begins with \
                 revision {since}"
            )
        } else {
            format!(
                "the history has no old objects for revision {revision}. Changes of keys, \
                 certificates, secrets and files can't be undone. Of all changes of consumers, \
                 and of all by controllers, only {CHANGES_MAX} are known"
            )
        };
        Err(not_found(reason))
    }

    /// Returns the version at `revision` of each object that was changed later. With an owner, only
    /// its changes count.
    fn versions_at(&self, owner: Option<Owner<'_>>, revision: Revision) -> Versions {
        let mut versions = Versions::new();
        let first = first_key(revision.next());
        // The keys are ordered by revision, and the first later change has the wanted version.
        for ((changed_in, kind, name), old) in self.history.old.range(first..) {
            if owner.is_some_and(|owner| !self.is_change_of(owner, *changed_in)) {
                continue;
            }
            versions
                .entry((*kind, name.clone()))
                .or_insert_with(|| old.clone());
        }
        versions
    }

    /// Returns the config at an earlier revision, with the current keys, certificates and secrets.
    /// The objects of other owners are newer if the history has dropped their revisions.
    ///
    /// # Errors
    /// The history does not have this revision.
    pub fn at(&self, owner: Owner<'_>, revision: Revision) -> Result<Config, Error> {
        self.check_revision(owner, revision)?;
        self.check_consumers(owner, revision, "`gwctl diff` shows the other objects")?;

        // The history may have dropped the creation of a team's objects. Without their team, they
        // would pass for the platform's.
        let versions = self.versions_at(None, revision);
        let mut config = self.config.clone();
        for ((kind, name), old) in &versions {
            if *kind == Kind::Team && old.is_none() {
                self.remove_objects_of(name, &mut config);
            }
        }
        for ((kind, name), old) in versions {
            let old = old.filter(|old| old.created <= revision);
            restore_object(&mut config, kind, name, old);
        }
        config.revision = revision;
        Ok(config)
    }

    /// Removes a team, with its current objects in documents, from `config`.
    fn remove_objects_of(&self, team: &Name, config: &mut Config) {
        if !self.config.teams.contains_key(team) {
            return;
        }
        let visibility = Visibility::new(Some(team.clone()));
        for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
            for name in self.config.visible_names(&visibility, kind) {
                config.remove(kind, &name);
            }
        }
    }

    /// Returns the config that a process may give its data plane.
    ///
    /// An unconfirmed (*open*) change may be tried on one *first node*. Any other process, or an
    /// unknown one (`None`), then gets the old versions of the objects of that change. It still
    /// gets the consumers that the change disables, later revocations, and the newest revision
    /// number.
    pub fn served_by(&self, process: Option<NodeProcess>) -> Config {
        if let Some(open) = self.history.unconfirmed()
            && let Some(first) = open.first_node()
            && Some(first) != process
        {
            return self.keep_consumers_disabled(&self.without_open_change());
        }
        self.config.clone()
    }

    /// Returns `old` with the current version of each consumer that was disabled since.
    fn keep_consumers_disabled(&self, old: &Config) -> Config {
        let mut config = old.clone();
        for diff in old.consumers.diff(&self.config.consumers) {
            if let Diff::Put(name, before, after) = diff
                && after.spec.disabled
                && before.is_none_or(|before| !before.spec.disabled)
                && let Some(stored) = self.config.get(Kind::Consumer, name)
            {
                config.insert(Kind::Consumer, name.clone(), stored);
                if block::is_blocked(&self.config, name) {
                    block_former_holders(&mut config, old, name, &after.spec);
                }
            }
        }
        config
    }

    /// Returns the current config, with the old versions of the objects of the open change.
    pub(crate) fn without_open_change(&self) -> Config {
        let mut config = self.config.clone();
        if let Some(open) = self.history.unconfirmed() {
            let keys = first_key(open.revision)..first_key(open.revision.next());
            for ((_, kind, name), old) in self.history.old.range(keys) {
                restore_object(&mut config, *kind, name.clone(), old.clone());
                if *kind == Kind::Site {
                    config.restore_earlier_versions(name, open.revision);
                }
            }
            config.held_back = Some(open.revision);
        }
        config
    }

    /// Returns the objects of an owner that differ between two revisions. Consumers are left out if
    /// a revision is older than [`Self::consumers_since`].
    ///
    /// # Errors
    /// The history does not have `from` or `to`.
    pub fn between(
        &self,
        owner: Owner<'_>,
        from: Revision,
        to: Revision,
    ) -> Result<Vec<Difference>, Error> {
        self.check_revision(owner, from)?;
        self.check_revision(owner, to)?;

        let mut differences = self.differences(Some(owner), from, to);
        if Some(from.min(to)) < self.consumers_since(owner) {
            differences.retain(|difference| difference.kind != Kind::Consumer);
        }
        Ok(differences)
    }

    fn differences(
        &self,
        owner: Option<Owner<'_>>,
        from: Revision,
        to: Revision,
    ) -> Vec<Difference> {
        let mut from_versions = self.versions_at(owner, from);
        let mut to_versions = self.versions_at(owner, to);
        let objects: BTreeSet<(Kind, Name)> = from_versions
            .keys()
            .chain(to_versions.keys())
            .cloned()
            .collect();

        let mut differences = Vec::new();
        for object in objects {
            let before = from_versions.remove(&object);
            let after = to_versions.remove(&object);

            // An object without a later change still has its current version.
            let (kind, name) = object;
            let before = before.unwrap_or_else(|| self.config.get(kind, &name));
            let after = after.unwrap_or_else(|| self.config.get(kind, &name));
            if !has_same_doc(before.as_ref(), after.as_ref()) {
                differences.push(Difference {
                    kind,
                    name,
                    before,
                    after,
                });
            }
        }
        differences
    }

    /// Returns the objects that this revision has changed.
    ///
    /// # Errors
    /// The history does not have these changes.
    pub fn changes_of(&self, revision: Revision) -> Result<Vec<Difference>, Error> {
        self.check_change(revision)?;
        Ok(self.differences(None, Revision(revision.0 - 1), revision))
    }

    /// Returns the operations that restore the objects of an owner to this revision, except the
    /// kinds in `keep`.
    ///
    /// # Errors
    /// The history does not have this revision.
    pub fn rollback(
        &self,
        owner: Owner<'_>,
        revision: Revision,
        keep: &[Kind],
    ) -> Result<Vec<Op>, Error> {
        self.check_revision(owner, revision)?;
        if !keep.contains(&Kind::Consumer) {
            self.check_consumers(owner, revision, "Add `--keep consumers`")?;
        }

        let mut versions = self.versions_at(Some(owner), revision);
        let predates_migration = Some(revision) < self.history.head.packed_until;
        versions.retain(|(kind, _), _| {
            let is_unknown = predates_migration && kind.has_texts();
            !keep.contains(kind) && !is_unknown
        });
        self.restore(owner, versions)
    }

    /// Returns the operations that undo the changes of this revision. The later block of a consumer
    /// is no conflict, because the caller [keeps](block::keep) it.
    ///
    /// # Errors
    /// The history does not have these changes, they are already undone, or an object has a later
    /// change that is not undone. The revision of a controller is refused.
    pub fn revert(&self, revision: Revision) -> Result<Vec<Op>, Error> {
        self.check_change(revision)?;
        let event = self.history.event_of(revision);
        if let Some(event) = event
            && event.is_by_controller()
        {
            let reason = format!(
                "revision {revision} is by the controller {}, which owns its objects: undo the \
                 change in Kubernetes",
                event.author
            );
            return Err(Error::Refused {
                code: Code::Invalid,
                reason,
            });
        }

        let conflict = |reason: String| Error::Refused {
            code: Code::Conflict,
            reason,
        };

        let mut versions = Versions::new();
        let mut undone_by = None;
        for ((kind, name), changes) in self.changes_since(revision) {
            let current = self.config.get(kind, &name);

            // Find the first change that gave the object its current content; the changes after it
            // cancel each other out. The result of a change is stored as the old version of the
            // next change.
            let source_index = changes
                .iter()
                .skip(1)
                .take_while(|change| !has_same_doc(change.old, current.as_ref()))
                .count();
            let before = changes[0].old;
            let source = changes[source_index].revision;
            if source != revision {
                if has_same_doc(before, current.as_ref()) {
                    undone_by = undone_by.max(Some(source));
                } else if kind != Kind::Consumer || !self.is_only_blocked_since(&name, &changes) {
                    return Err(conflict(format!(
                        "{kind} {name} was changed again in revision {source}, so nothing was \
                         reverted. Revert revision {source} first, or see `{}`",
                        self.config.owner(name.as_str()).diff_command(revision)
                    )));
                }
            }
            versions.insert((kind, name), before.cloned());
        }

        let owner = event.map_or(Owner::Platform, |event| event.owner());
        let ops = self.restore(owner, versions)?;
        // The open change needs its revert to end, even if a new block has already undone it.
        if let Some(later) = undone_by
            && ops.is_empty()
            && !self.is_open(revision)
        {
            return Err(conflict(format!(
                "revision {revision} is already undone, by revision {later}"
            )));
        }
        Ok(ops)
    }

    /// True if a consumer differs only by a block from the result of the first of its `changes`.
    fn is_only_blocked_since(&self, name: &Name, changes: &[ObjectChange<'_>]) -> bool {
        let [first, second, ..] = changes else {
            return false;
        };
        let Some(current) = self.config.consumers.get(name) else {
            return false;
        };
        let is_same_but_blocked = second
            .old
            .is_some_and(|result| block::only_blocks(&result.doc, &current.doc));
        // A block may also drop groups and aliases, which must not keep the open change in place.
        is_same_but_blocked || self.is_open(first.revision)
    }

    /// True if all objects that this revision has changed are again as they were before it.
    pub fn is_undone(&self, revision: Revision) -> bool {
        let changes = self.changes_since(revision);
        !changes.is_empty()
            && changes.iter().all(|((kind, name), changes)| {
                has_same_doc(changes[0].old, self.config.get(*kind, name).as_ref())
            })
    }

    /// For each object that `revision` has changed, returns that change and all later ones, the
    /// oldest first. So no list is empty.
    fn changes_since(&self, revision: Revision) -> BTreeMap<(Kind, Name), Vec<ObjectChange<'_>>> {
        let mut changes: BTreeMap<(Kind, Name), Vec<_>> = BTreeMap::new();
        for ((changed_in, kind, name), old) in self.history.old.range(first_key(revision)..) {
            let object = (*kind, name.clone());
            if *changed_in == revision || changes.contains_key(&object) {
                changes.entry(object).or_default().push(ObjectChange {
                    revision: *changed_in,
                    old: old.as_ref(),
                });
            }
        }
        changes
    }

    /// Returns the operations that restore these versions, including their `created` revisions.
    /// Fails if a name has another owner by now, because a team was created or deleted.
    fn restore(&self, owner: Owner<'_>, versions: Versions) -> Result<Vec<Op>, Error> {
        let mut ops = Vec::new();
        for ((kind, name), version) in versions {
            let current = self.config.get(kind, &name);
            match (version, current) {
                (None, None) => {}
                (None, Some(_)) => ops.push(Op::Delete { kind, name }),
                (Some(version), current) => {
                    if !has_same_doc(current.as_ref(), Some(&version)) {
                        ops.push(Op::Put {
                            kind,
                            name: name.clone(),
                            doc: version.doc,
                        });
                    }
                    if current.is_none_or(|current| current.created != version.created) {
                        ops.push(Op::SetCreated {
                            kind,
                            name,
                            created: version.created,
                        });
                    }
                }
            }
        }

        for (kind, name) in ops.iter().map(Op::target) {
            let current_owner = self.config.owner(name.as_str());
            if current_owner != owner {
                return Err(Error::Refused {
                    code: Code::Invalid,
                    reason: format!(
                        "{kind} {name} belonged to {owner}, but now that name belongs to \
                         {current_owner}. Nothing was changed"
                    ),
                });
            }
        }
        Ok(ops)
    }

    /// Returns the events of an owner's last `max` changes after this revision that can be undone,
    /// the oldest first.
    pub fn events_after(
        &self,
        owner: Owner<'_>,
        revision: Revision,
        max: usize,
    ) -> Vec<Arc<Event>> {
        let changes = self
            .history
            .changes
            .range(revision.next()..)
            .rev()
            .filter(|(revision, _)| self.is_change_of(owner, **revision))
            .take(max);
        let mut events: Vec<_> = changes
            .filter_map(|(revision, _)| self.history.event_of(*revision).cloned())
            .collect();
        events.reverse();
        events
    }
}

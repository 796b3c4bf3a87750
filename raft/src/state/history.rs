//! The history of the config in the replicated state: the author and objects of each change, and
//! the previous versions of these objects (docs/design/config.md#history).
//!
//! All nodes must keep the same records. So the limits depend only on numbers of records and on
//! uncompressed bytes, and no clock is used.
//!
//! Old versions are kept only for *objects in documents*: the kinds that a config document
//! contains. Keys, certificates and secrets are not among them, so their changes can't be undone.
//! So an event names the consumer of each API key: nothing else could say whose key was deleted.
//! An old version shares its bytes with the object that it comes from. A restored route gets its
//! old age back, because the older of two equally specific routes gets a request.
//!
//! Changes of only consumers have their own budget, so that sign-ups displace no change of a route.
//! So do the events of each role, so that no flood displaces the records of admins. A full budget
//! drops the oldest record of the owner that has the most: by bytes if the budget is too large, and
//! otherwise by count. Nothing from the open change on is dropped, and no recent event that a sink
//! still needs.
//!
//! So the history has gaps. It remembers the newest dropped change of each owner, so that a busy
//! team does not make another owner's base revision too old. A team's history begins with its
//! creation. It also remembers each owner's newest dropped change of consumers. Before that
//! revision, a diff omits consumers, and a rollback must keep them. An older change with a consumer
//! can be reverted only if the next known version of that consumer is its own.
//!
//! The time for a confirmation runs on each node's monotonic clock, from when the node applied the
//! change. The leader reverts the change when that time is over.
//!
//! A *controller* is a program that owns some objects, such as the Kubernetes controller. Methods
//! that change the history add the keys of the affected records to `touched`, so that the caller
//! can write these records to the store.
//!
//! An earlier config is the present one with old versions put back. Why not whole configs: they
//! take far more memory. Why not inverse operations: they don't say what the config was when
//! objects were deleted and created again.
//!
//! Why no old versions of keys and certificates: a revoked key must stay revoked, and old private
//! keys must not be kept.

mod budgets;
mod controllers;
pub(super) mod early_entries;
mod owners;
mod past;
mod records;
mod sinks;
mod unconfirmed;

use std::{collections::BTreeMap, sync::Arc};

use imbl::OrdMap;
use model::{
    Config, Kind, Name, Op, Revision,
    api::Verb,
    config::{Difference, StoredObject},
    event::{Action, Event, OBJECTS_MAX, Subject},
    files::FILES_LEVEL,
    pem_fields,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::records::HistoryKey;
pub use self::{owners::BaseCondition, past::Past, unconfirmed::Unconfirmed};

/// How many changes of the config can be undone. As many revisions by controllers are kept in
/// addition, and as many changes of only consumers.
pub const CHANGES_MAX: usize = 1_000;
/// Maximum total size of old versions, in bytes. The newest change can always be undone.
const OLD_BYTES_MAX: u64 = 64 << 20;
/// How many events of one role are kept, besides the events of changes that can be undone.
pub const EVENTS_MAX: u64 = 10_000;
/// Maximum size of one role's events, in bytes. Sinks can always get the newest [`CHANGES_MAX`].
const EVENT_BYTES_MAX: u64 = 32 << 20;
/// The memory overhead of an old version or of an object in an event, besides its texts, in bytes.
const OVERHEAD_BYTES: u64 = 100;
/// The memory overhead of an event, besides its texts and objects, in bytes.
const EVENT_OVERHEAD_BYTES: u64 = 4 * OVERHEAD_BYTES;

/// The events, and the old versions of the objects in documents. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct History {
    head: Head,
    /// The events by their numbers.
    events: OrdMap<u64, Arc<Event>>,
    /// The event number of each revision.
    event_of: OrdMap<Revision, u64>,
    /// The previous version of each object that a revision has changed. `None` if it did not exist.
    old: OrdMap<(Revision, Kind, Name), Option<StoredObject>>,
    /// The total size of the old versions of each revision that can be undone.
    changes: OrdMap<Revision, u64>,
    /// The size of the old versions of `changes`.
    bytes: u64,
    /// The size of the events, except those of revisions by controllers.
    event_bytes: u64,
    /// The events by owner, for their limits.
    budgets: budgets::Budgets,
    /// The newest dropped change of only consumers, by team. The platform has the empty name. This
    /// is a record of its own, because the head has no room for a second list of all teams.
    consumers_since: BTreeMap<String, Revision>,
    /// The revisions by controllers, which have limits of their own.
    by_controllers: controllers::Revisions,
    /// Buffered parts of large old versions, until the version's own record is read.
    parts: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The history fields that share the head record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    /// The newest dropped change of any owner.
    since: Revision,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unconfirmed: Option<Unconfirmed>,
    /// The number of the last delivered event, by sink.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    delivered: BTreeMap<Name, u64>,
    /// The platform's newest dropped change, if it is older than `since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    platform_since: Option<Revision>,
    /// The newest dropped change of each team.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    teams_since: BTreeMap<Name, Revision>,
    /// The newest revision that has changed a schema or a rule set in the packed form, as their
    /// migration does. Their earlier versions are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    packed_until: Option<Revision>,
}

/// Returns the smallest key that an old version of `revision` can have, as the bound of a range.
fn first_key(revision: Revision) -> (Revision, Kind, Name) {
    (revision, Kind::ALL[0], Name::min())
}

/// Returns the size that an old version counts towards the limit.
fn old_version_size(name: &Name, stored: Option<&StoredObject>) -> u64 {
    let doc_len = stored.map_or(0, |stored| stored.original().len());
    OVERHEAD_BYTES + (name.as_str().len() + doc_len) as u64
}

/// Overwrites the private keys that an earlier release has stored among certificates, so that no
/// backup has them. This needs no log entry: the size stays, and with it each later decision.
fn without_private_keys(kind: Kind, old: StoredObject) -> StoredObject {
    match pem_fields::erase_private_keys(kind, old.original()) {
        Some(erased) if erased.len() == old.original().len() => {
            StoredObject::new(kind, old.created, old.changed, erased)
        }
        _ => old,
    }
}

/// Returns the size that an event counts towards the limit.
fn event_size(event: &Event) -> u64 {
    let text_bytes = event.author.len() + event.action.request.len() + event.action.message.len();
    let object_bytes: u64 = event
        .objects
        .iter()
        .map(|object| OVERHEAD_BYTES + object.name.len() as u64)
        .sum();
    let guarded_route_bytes: u64 = event
        .action
        .guard
        .iter()
        .flat_map(|report| &report.rows)
        .flat_map(|row| &row.routes)
        .map(|route| OVERHEAD_BYTES + route.len() as u64)
        .sum();
    EVENT_OVERHEAD_BYTES + text_bytes as u64 + object_bytes + guarded_route_bytes
}

/// True if the event belongs to the revision of a controller, which has limits of its own.
fn is_controller_revision(event: &Event) -> bool {
    event.revision.is_some() && event.is_by_controller()
}

/// Returns the consumer of an API key that a change has created, updated or deleted.
fn consumer_of_key(id: &Name, before: &Config, after: &Config) -> Option<Name> {
    let id = id.as_str();
    let key = after.keys.get(id).or_else(|| before.keys.get(id))?;
    Some(key.consumer.clone())
}

/// An action that was applied, for a new event.
pub(crate) struct Applied<'a> {
    pub(crate) at_ms: u64,
    pub(crate) author: &'a str,
    pub(crate) action: Option<&'a Action>,
    /// The feature level of the cluster.
    pub(crate) level: u32,
}

impl Applied<'_> {
    /// Returns the action. Without one, the cluster itself has made the change.
    fn action_or_default(&self) -> Action {
        let action = self.action.cloned();
        action.unwrap_or_else(|| Action::of_cluster("", String::new()))
    }
}

impl History {
    /// The oldest revision at which all objects are known, except consumers.
    pub fn since(&self) -> Revision {
        self.head.since
    }

    /// The approximate size of the history.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.event_bytes + self.by_controllers.bytes()
    }

    /// All events, the newest first.
    pub fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.events.values().rev()
    }

    /// Returns the event that produced this revision.
    pub fn event_of(&self, revision: Revision) -> Option<&Arc<Event>> {
        self.events.get(self.event_of.get(&revision)?)
    }

    /// True if this revision has changed objects in documents, so that it can be undone. The
    /// revisions by controllers can't.
    pub fn can_undo(&self, revision: Revision) -> bool {
        self.changes.contains_key(&revision)
    }

    /// True if the history knows what this revision has changed.
    pub fn has_diff(&self, revision: Revision) -> bool {
        self.can_undo(revision) || self.by_controllers.contains(revision)
    }

    /// True if this revision has changed this object.
    pub fn has_changed(&self, revision: Revision, kind: Kind, name: &Name) -> bool {
        self.old.contains_key(&(revision, kind, name.clone()))
    }

    /// True if this revision has created, updated or deleted an API key of this consumer.
    pub fn has_changed_key_of(&self, revision: Revision, consumer: &Name) -> bool {
        let is_key_of_consumer = |object: &Subject| object.consumer.as_ref() == Some(consumer);
        self.event_of(revision)
            .is_some_and(|event| event.objects.iter().any(is_key_of_consumer))
    }

    /// Records a config change from `before` to `after`, with the `differences` that
    /// [`Config::apply_and_diff`] has returned.
    pub(crate) fn add_change(
        &mut self,
        applied: &Applied<'_>,
        ops: &[Op],
        differences: &[Difference],
        (before, after): (&Config, &Config),
        touched: &mut Vec<HistoryKey>,
    ) {
        let revision = after.revision;
        let objects = differences.iter().take(OBJECTS_MAX).map(|difference| {
            let Difference { kind, name, .. } = difference;
            let verb = match (&difference.before, &difference.after) {
                (None, _) => Verb::Create,
                (_, None) => Verb::Delete,
                _ => Verb::Update,
            };
            let consumer = if *kind == Kind::Key {
                consumer_of_key(name, before, after)
            } else {
                None
            };
            Subject {
                verb: Some(verb),
                consumer,
                ..Subject::object(*kind, name)
            }
        });
        let objects: Vec<Subject> = objects.collect();
        let objects_total = differences.len();
        // The event lists objects of all kinds, but only some kinds keep their old versions.
        let mut changed: BTreeMap<_, _> = differences
            .iter()
            .filter(|difference| difference.kind.is_in_documents())
            .map(|difference| ((difference.kind, &difference.name), &difference.before))
            .collect();
        for op in ops.iter().filter(|op| op.kind().has_texts()) {
            if !before.keeps_history_of(op)
                && changed.remove(&op.target()).is_some()
                && applied.level >= FILES_LEVEL
            {
                self.head.packed_until = Some(revision);
                touched.push(HistoryKey::Head);
            }
        }

        // Skip internal changes, such as the deletion of expired keys.
        if applied.action.is_none() && changed.is_empty() {
            return;
        }

        // The event belongs to the owner of the objects, also if the platform has changed them.
        let action = Action {
            team: before.team_of_change(ops),
            ..applied.action_or_default()
        };
        if action.owner(applied.author).is_controller() {
            self.by_controllers.add(revision, 0);
        }
        for ((kind, name), old) in changed {
            touched.extend(records::part_keys(revision, kind, name, old.as_ref()));
            touched.push(HistoryKey::Old(revision, kind, name.clone()));
            self.insert_old(revision, kind, name.clone(), old.clone());
        }
        let applied = Applied {
            action: Some(&action),
            ..*applied
        };
        self.add_event(
            &applied,
            (objects, objects_total),
            Some(revision),
            after,
            touched,
        );
        self.forget_deleted_teams(after, touched);
        self.follow_sinks(after, touched);
    }

    /// Adds an event, and drops old records. An event without a revision changes no object of the
    /// config.
    pub(crate) fn add_event(
        &mut self,
        applied: &Applied<'_>,
        (objects, objects_total): (Vec<Subject>, usize),
        revision: Option<Revision>,
        config: &Config,
        touched: &mut Vec<HistoryKey>,
    ) {
        let number = self.newest_number() + 1;
        let event = Event {
            number,
            at_ms: applied.at_ms,
            author: applied.author.to_owned(),
            action: applied.action_or_default(),
            objects,
            objects_total,
            revision,
        };
        touched.push(HistoryKey::Event(number));

        if applied.level <= early_entries::LEVEL_MAX {
            return self.add_early_event(event, applied.level, config, touched);
        }
        if let Some(budget) = self.budget_of(&event) {
            self.make_room(budget, config, touched);
        }
        self.insert_event(event);
        self.drop_controller_revisions(touched);
    }

    fn insert_event(&mut self, event: Event) {
        if let Some(revision) = event.revision {
            self.event_of.insert(revision, event.number);
        }
        match event.revision {
            Some(revision) if event.is_by_controller() => {
                self.by_controllers.add(revision, event_size(&event))
            }
            _ => self.event_bytes += event_size(&event),
        }
        self.assign_budget(&event);
        self.events.insert(event.number, Arc::new(event));
    }

    /// Takes an event out of `event_bytes`.
    fn subtract_size(&mut self, event: &Event) {
        if !is_controller_revision(event) {
            self.event_bytes -= event_size(event);
        }
    }

    fn insert_old(
        &mut self,
        revision: Revision,
        kind: Kind,
        name: Name,
        old: Option<StoredObject>,
    ) {
        let old = old.map(|old| without_private_keys(kind, old));
        let bytes = old_version_size(&name, old.as_ref());
        // A revision by a controller is registered before its old versions are inserted. This also
        // holds at a restart, which loads all events first.
        if self.by_controllers.contains(revision) {
            self.by_controllers.add(revision, bytes);
        } else {
            *self.changes.entry(revision).or_default() += bytes;
            self.bytes += bytes;
        }
        self.old.insert((revision, kind, name), old);
        if let Some(event) = self.event_of(revision).cloned() {
            self.assign_budget(&event);
        }
    }

    /// Drops the old versions of a change. Its event stays.
    fn drop_change(&mut self, revision: Revision, touched: &mut Vec<HistoryKey>) {
        let bytes = self.changes.remove(&revision).unwrap_or(0);
        self.bytes -= bytes;
        self.drop_old_versions(revision, touched);
        if let Some(event) = self.event_of(revision).cloned() {
            self.assign_budget(&event);
        }
    }

    fn drop_old_versions(&mut self, revision: Revision, touched: &mut Vec<HistoryKey>) {
        let versions = self
            .old
            .range(first_key(revision)..first_key(revision.next()));
        let keys: Vec<_> = versions.map(|(key, _)| key.clone()).collect();
        for key in keys {
            let old = self.old.remove(&key).flatten();
            let (revision, kind, name) = key;
            touched.extend(records::part_keys(revision, kind, &name, old.as_ref()));
            touched.push(HistoryKey::Old(revision, kind, name));
        }
    }

    /// Drops an event, unless the history has the diff of its change.
    fn drop_event(&mut self, number: u64, touched: &mut Vec<HistoryKey>) {
        let revision = self.events.get(&number).and_then(|event| event.revision);
        if revision.is_some_and(|revision| self.has_diff(revision)) {
            return;
        }
        if let Some(revision) = revision {
            self.event_of.remove(&revision);
        }
        if let Some(event) = self.events.remove(&number) {
            self.subtract_size(&event);
            self.budgets.remove(&event);
            touched.push(HistoryKey::Event(number));
        }
    }
}

#[cfg(test)]
mod tests;

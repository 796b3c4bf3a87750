//! The history as one owner sees it. The changes of other owners neither conflict with its base
//! revision, nor make that revision too old.

use std::{
    cell::LazyCell,
    collections::{BTreeSet, HashMap},
};

use model::{
    Config, Kind, Name, Op, Owner, Revision, Visibility,
    config::StoredObject,
    event::{Subject, Verb},
    owner::team_prefix,
    team::TEAMS_MAX,
};

use super::{History, HistoryKey, Past, first_key};
use crate::state::EPOCH_STRIDE;

/// The condition that an owner's objects in documents have not changed since a revision.
#[derive(Debug, Clone, Copy)]
pub struct BaseCondition<'a> {
    /// The revision for which a change was planned.
    pub base: Revision,
    /// The owner of that change.
    pub owner: Owner<'a>,
    /// Its operations.
    pub ops: &'a [Op],
    /// The kinds whose objects only count if the operations write them.
    pub keep: &'a [Kind],
}

impl BaseCondition<'_> {
    /// True if a later change of one of these objects breaks the condition.
    pub(crate) fn covers_any<'n>(
        &self,
        config: &Config,
        mut objects: impl Iterator<Item = (Kind, &'n Name)>,
    ) -> bool {
        let written = LazyCell::new(|| self.ops.iter().map(Op::target).collect::<BTreeSet<_>>());
        objects.any(|(kind, name)| {
            let is_own = kind.is_in_documents() && config.owner(name.as_str()) == self.owner;
            is_own && (!self.keep.contains(&kind) || written.contains(&(kind, name)))
        })
    }
}

impl Past {
    /// Returns the oldest revision at which the objects of this owner are known. The history of a
    /// team begins with its creation, so it never sees an earlier team with the same name.
    pub fn since(&self, owner: Owner<'_>) -> Revision {
        let created = self.creation_of(owner);
        self.history.newest_dropped(owner).max(created)
    }

    /// Returns the oldest revision at which the consumers of this owner are known, if that is later
    /// than [`Self::since`].
    pub fn consumers_since(&self, owner: Owner<'_>) -> Option<Revision> {
        let since = self.history.newest_dropped_of(owner, Kind::Consumer);
        (since > self.since(owner)).then_some(since)
    }

    fn creation_of(&self, owner: Owner<'_>) -> Revision {
        let Some(team) = owner.team() else {
            return Revision::default();
        };
        let entry = self.config.teams.get(team);
        entry.map_or(self.config.revision, |entry| entry.created)
    }

    /// True if this revision has changed objects of this owner.
    pub fn is_change_of(&self, owner: Owner<'_>, revision: Revision) -> bool {
        let event = self.history.event_of(revision);
        event.is_some_and(|event| event.owner() == owner) && revision > self.creation_of(owner)
    }

    /// Returns the last version of each deleted consumer whose deletion the history still has. A
    /// team gets only its own consumers, and none of a former owner of their names.
    pub fn deleted_consumers(&self, visibility: &Visibility) -> HashMap<&str, &StoredObject> {
        let mut last_changes = HashMap::new();
        // The keys are ordered by revision, so the last change of a consumer stays.
        for ((revision, kind, name), old) in &self.history.old {
            if *kind == Kind::Consumer && self.config.consumers.get(name).is_none() {
                last_changes.insert(name, (*revision, old));
            }
        }

        let mut deleted = HashMap::new();
        for (name, (revision, old)) in last_changes {
            let is_visible = visibility.is_all()
                || (visibility.includes(name.as_str())
                    && self.is_change_of(visibility.owner(), revision));
            if let Some(old) = old
                && is_visible
                && self.is_deletion(name, revision)
            {
                deleted.insert(name.as_str(), old);
            }
        }
        deleted
    }

    /// True if the last known change of a deleted consumer is its deletion. The history may have
    /// dropped later changes.
    fn is_deletion(&self, consumer: &Name, revision: Revision) -> bool {
        let Some(event) = self.history.event_of(revision) else {
            return false;
        };
        if self
            .history
            .newest_dropped_of(event.owner(), Kind::Consumer)
            < revision
        {
            return true;
        }
        event.objects.contains(&Subject {
            verb: Some(Verb::Delete),
            ..Subject::object(Kind::Consumer, consumer)
        })
    }

    /// True if the condition holds for the current config. It does not if the history has dropped a
    /// change of the owner that is newer than the base.
    pub fn fulfills(&self, condition: &BaseCondition<'_>) -> bool {
        let covers_consumers = !condition.keep.contains(&Kind::Consumer)
            || condition.ops.iter().any(|op| op.kind() == Kind::Consumer);
        let oldest = if covers_consumers {
            self.history
                .newest_dropped_of(condition.owner, Kind::Consumer)
        } else {
            self.history.newest_dropped(condition.owner)
        };
        let known = oldest..=self.config.revision;
        // A restore from a backup may have lost the changes that the base includes.
        let is_same_epoch = condition.base.0 / EPOCH_STRIDE == known.end().0 / EPOCH_STRIDE;
        if !known.contains(&condition.base) || !is_same_epoch {
            return false;
        }

        let later_changes = self.history.old.range(first_key(condition.base.next())..);
        let objects = later_changes.map(|((_, kind, name), _)| (*kind, name));
        !condition.covers_any(&self.config, objects)
    }
}

impl History {
    /// Returns the prefixes of the objects that were changed or deleted at this time or later.
    pub(in crate::state) fn prefixes_changed_since(&self, since_ms: u64) -> BTreeSet<&str> {
        let recent = self.old.keys().filter(|(revision, _, _)| {
            self.event_of(*revision)
                .is_none_or(|event| event.at_ms >= since_ms)
        });
        recent
            .filter_map(|(_, _, name)| team_prefix(name.as_str()))
            .collect()
    }

    /// Returns the newest change of this owner that was dropped, or revision 0.
    fn newest_dropped(&self, owner: Owner<'_>) -> Revision {
        match owner.team() {
            Some(team) => self.head.teams_since.get(team).copied().unwrap_or_default(),
            None => self.head.platform_since.unwrap_or(self.head.since),
        }
    }

    /// Returns the newest dropped change that may have changed an object of this owner and kind.
    pub(super) fn newest_dropped_of(&self, owner: Owner<'_>, kind: Kind) -> Revision {
        let any_kind = self.newest_dropped(owner);
        match self.consumers_since.get(owner.team().unwrap_or_default()) {
            Some(consumers) if kind == Kind::Consumer => any_kind.max(*consumers),
            _ => any_kind,
        }
    }

    /// Records that the change of this revision is dropped.
    pub(super) fn advance_since(&mut self, revision: Revision, touched: &mut Vec<HistoryKey>) {
        let team = self
            .event_of(revision)
            .and_then(|event| event.action.team.clone());
        let head = &mut self.head;
        match team {
            Some(team) => {
                head.platform_since.get_or_insert(head.since);
                head.teams_since.insert(team, revision);
            }
            None => head.platform_since = (revision < head.since).then_some(revision),
        }
        head.since = head.since.max(revision);
        touched.push(HistoryKey::Head);
    }

    /// Records that an owner's change of only consumers is dropped.
    pub(super) fn advance_consumers_since(
        &mut self,
        owner: Owner<'_>,
        revision: Revision,
        touched: &mut Vec<HistoryKey>,
    ) {
        let team = owner.team().unwrap_or_default();
        self.consumers_since.insert(team.to_owned(), revision);
        touched.push(HistoryKey::ConsumersSince);
    }

    /// Keeps the lists of teams small enough for their records. A deleted team stays while there is
    /// room, because a revert may bring it back.
    pub(super) fn forget_deleted_teams(&mut self, config: &Config, touched: &mut Vec<HistoryKey>) {
        if self.head.teams_since.len() > TEAMS_MAX {
            self.forget_changes_of_deleted_teams(config, touched);
        }

        // The platform has an entry too.
        if self.consumers_since.len() > TEAMS_MAX + 1 {
            self.consumers_since
                .retain(|team, _| team.is_empty() || config.teams.contains_key(team.as_str()));
            touched.push(HistoryKey::ConsumersSince);
        }
    }

    /// Forgets which changes of deleted teams were dropped.
    pub(super) fn forget_changes_of_deleted_teams(
        &mut self,
        config: &Config,
        touched: &mut Vec<HistoryKey>,
    ) {
        let teams = &mut self.head.teams_since;
        let count = teams.len();
        teams.retain(|team, _| config.teams.contains_key(team));
        if teams.len() != count {
            touched.push(HistoryKey::Head);
        }
    }
}

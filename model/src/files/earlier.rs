//! The earlier versions of sites, whose assets are still served for `keep`.
//!
//! The deletion of a site or a shorter `keep` *withdraws* them. Only the revert or rollback of that
//! revision restores them. Any other change must not, because an asset may have had a secret.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range};

use base::clock::{Timestamp, millis};

use super::{Contents, Digest, EarlierVersion, Holder, RecordKey, Site, contents::Withdrawn};
use crate::{Name, Revision};

/// The maximum number of earlier versions whose assets a site serves.
const EARLIER_MAX: usize = 500;
/// The maximum number of an owner's withdrawn versions that a revert can restore.
const WITHDRAWN_MAX: usize = 5_000;

/// The change of a site by one revision.
pub(crate) struct SiteChange<'c> {
    pub(crate) holder: &'c Holder,
    pub(crate) name: &'c Name,
    pub(crate) old: Option<&'c Site>,
    pub(crate) new: Option<&'c Site>,
    pub(crate) revision: Revision,
}

impl EarlierVersion {
    /// Returns this version with the expiry that follows from the site's `keep`.
    fn kept_by(self, site: &Site) -> Self {
        Self {
            until_ms: self.replaced_at_ms.saturating_add(millis(site.keep())),
            ..self
        }
    }
}

impl Contents {
    /// Adds the version that a site has lost to its earlier versions, restores the versions that
    /// the `undone` revisions have withdrawn, and applies the site's `keep`.
    pub(crate) fn follow_site(
        &mut self,
        change: &SiteChange<'_>,
        undone: &Range<Revision>,
        at: Timestamp,
        touched: &mut Vec<RecordKey>,
    ) {
        let SiteChange { holder, name, .. } = *change;
        let now_ms = at.as_millis();
        let mut served = self.take_earlier(name, touched);
        // A longer `keep` brings no expired version back.
        served.retain(|_, version| version.until_ms > now_ms);

        if let Some(site) = change.new {
            let mut versions = served.clone();
            versions.extend(self.withdrawn_by(holder, name, undone));
            if let Some(old) = change.old
                && let (Some(digest), Some(assets)) = (old.digest, &old.assets)
            {
                let version = EarlierVersion {
                    assets: assets.clone(),
                    until_ms: now_ms,
                    replaced_at_ms: now_ms,
                    replaced_by: change.revision,
                };
                versions.insert(digest, version);
            }

            if let Some(current) = site.digest {
                served.remove(&current);
                versions.remove(&current);
                let key = (holder.clone(), name.clone(), current);
                if self.withdrawn.remove(&key).is_some() {
                    touched.push(RecordKey::Withdrawn(holder.clone(), name.clone(), current));
                }
            }
            self.keep_newest(name, site, versions, at, touched);
        }

        for (digest, version) in served {
            let kept = self.earlier.get(&(name.clone(), digest));
            if kept.is_none_or(|kept| kept.until_ms < version.until_ms) {
                let key = (holder.clone(), name.clone(), digest);
                self.withdraw(key, version, change.revision);
                touched.push(RecordKey::Withdrawn(holder.clone(), name.clone(), digest));
            }
        }
    }

    /// Removes and returns the earlier versions of a site.
    fn take_earlier(
        &mut self,
        name: &Name,
        touched: &mut Vec<RecordKey>,
    ) -> BTreeMap<Digest, EarlierVersion> {
        let mut versions = BTreeMap::new();
        for (digest, version) in self.earlier_of(name) {
            versions.insert(digest, version.clone());
        }
        for digest in versions.keys() {
            self.earlier.remove(&(name.clone(), *digest));
            touched.push(RecordKey::Earlier(name.clone(), *digest));
        }
        versions
    }

    /// Stores the newest `versions` that are within the site's `keep` as its earlier versions.
    fn keep_newest(
        &mut self,
        name: &Name,
        site: &Site,
        versions: BTreeMap<Digest, EarlierVersion>,
        at: Timestamp,
        touched: &mut Vec<RecordKey>,
    ) {
        let mut versions = Vec::from_iter(versions);
        versions.sort_by_key(|(_, version)| Reverse(version.replaced_by));
        for (digest, version) in versions.into_iter().take(EARLIER_MAX) {
            let version = version.kept_by(site);
            if version.until_ms > at.as_millis() && !site.keep().is_zero() {
                self.earlier.insert((name.clone(), digest), version);
                touched.push(RecordKey::Earlier(name.clone(), digest));
            }
        }
    }

    fn withdraw(&mut self, key: (Holder, Name, Digest), mut version: EarlierVersion, by: Revision) {
        // A rollback can undo several steps to a shorter `keep`.
        if let Some(known) = self.withdrawn.get(&key) {
            version.until_ms = version.until_ms.max(known.version.until_ms);
        }
        self.withdrawn.insert(key, Withdrawn { by, version });
    }

    /// Returns the versions that were earlier versions of a site before these revisions, and whose
    /// last withdrawal is among these revisions.
    fn withdrawn_by(
        &self,
        holder: &Holder,
        name: &Name,
        revisions: &Range<Revision>,
    ) -> Vec<(Digest, EarlierVersion)> {
        let key = |digest| (holder.clone(), name.clone(), digest);
        self.withdrawn
            .range(key(Digest::MIN)..=key(Digest::MAX))
            .filter(|(_, withdrawn)| revisions.contains(&withdrawn.by))
            .filter(|(_, withdrawn)| withdrawn.version.replaced_by < revisions.start)
            .map(|((_, _, digest), withdrawn)| (*digest, withdrawn.version.clone()))
            .collect()
    }

    /// Forgets the withdrawn versions of a holder that have expired, were dropped, or exceed the
    /// limit.
    pub(crate) fn prune_withdrawn(
        &mut self,
        holder: &Holder,
        at: Timestamp,
        touched: &mut Vec<RecordKey>,
    ) {
        let all = self.withdrawn.clone();
        let from_first = all.range((holder.clone(), Name::min(), Digest::MIN)..);
        let mut records = Vec::from_iter(from_first.take_while(|(key, _)| key.0 == *holder));
        records.sort_by_key(|(_, withdrawn)| Reverse(withdrawn.by));

        for (index, (key, withdrawn)) in records.into_iter().enumerate() {
            let (_, name, digest) = key;
            let is_kept = index < WITHDRAWN_MAX
                && withdrawn.version.until_ms > at.as_millis()
                && self.has(holder, *digest);
            if !is_kept {
                self.withdrawn.remove(key);
                touched.push(RecordKey::Withdrawn(holder.clone(), name.clone(), *digest));
            }
        }
    }

    /// Gives a site the earlier versions back that `revision` has withdrawn.
    pub(crate) fn restore_earlier(
        &mut self,
        holder: &Holder,
        name: &Name,
        site: &Site,
        revision: Revision,
    ) {
        for (digest, version) in self.withdrawn_by(holder, name, &(revision..revision.next())) {
            let key = (name.clone(), digest);
            self.earlier.insert(key, version.kept_by(site));
        }
    }
}

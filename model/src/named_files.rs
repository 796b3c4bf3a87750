//! Connects the objects of a config with the [files](crate::files) that they name.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use base::{
    address_set::{AddressSet, Builder},
    clock::Timestamp,
};

use crate::{
    Config, Kind, Name, Op, PolicyFiles, Revision,
    address_list::{NETWORKS_FILE, NETWORKS_MAX},
    files::{
        Contents, Digest, EARLIER_LIST_BYTES_MAX, File, Holder, ReadError, RecordKey, SiteChange,
        Texts, is_packed,
    },
};

impl Config {
    /// Returns the holder of the files of an object with this name.
    pub fn holder_of(&self, name: &Name) -> Holder {
        Holder(self.owner(name.as_str()).visibility().team().cloned())
    }

    /// Reads the files of a schema or a rule set, without byte order marks. Blocks the thread.
    ///
    /// # Errors
    /// The files are missing, damaged, too large, or not text.
    pub fn read_texts(&self, name: &Name, files: &PolicyFiles) -> Result<Texts, ReadError> {
        self.contents.read_texts(&self.holder_of(name), files)
    }

    /// Reads the networks of an address list, one chunk at a time. Blocks the thread.
    ///
    /// # Errors
    /// There is no such list, or its file is missing, damaged or not valid.
    pub fn read_address_list(&self, name: &Name) -> Result<AddressSet, ReadError> {
        let holder = self.holder_of(name);
        let mut builder = Builder::default();
        let mut pending = Vec::new();
        for digest in self.find_networks_file(name)?.chunks {
            let chunk = self.contents.read_chunk(&holder, digest)?;
            pending.extend_from_slice(chunk.data());

            // A chunk can end within a line, but no line is as long as a chunk.
            let last_end = pending.iter().rposition(|byte| *byte == b'\n');
            let whole_bytes = last_end.ok_or(ReadError::NotNetworks)? + 1;
            let lines = str::from_utf8(&pending[..whole_bytes]);
            let is_valid = lines.is_ok_and(|lines| builder.add_lines(lines).is_ok());
            if !is_valid || builder.count() > NETWORKS_MAX {
                return Err(ReadError::NotNetworks);
            }
            pending.drain(..whole_bytes);
        }

        if !pending.is_empty() || builder.count() == 0 {
            return Err(ReadError::NotNetworks);
        }
        Ok(builder.build())
    }

    /// Like [`Self::read_address_list`], but all copies of a config share the parsed list, and read
    /// it only once.
    ///
    /// # Errors
    /// There is no such list, or its file is missing, damaged or not valid.
    pub fn shared_address_list(&self, name: &Name) -> Result<Arc<AddressSet>, ReadError> {
        let entry = self.address_lists.get(name).ok_or(ReadError::Unknown)?;
        let digest = entry.spec.digest.ok_or(ReadError::Unknown)?;
        let holder = self.holder_of(name);
        // Another copy may have parsed a version that this copy must not read.
        if !self.contents.has(&holder, digest) || self.contents.is_hidden(&holder, digest) {
            return self.read_address_list(name).map(Arc::new);
        }
        let lists = &self.contents.parsed_lists;
        lists.get_or_parse((holder, digest), || self.read_address_list(name))
    }

    /// Frees the [shared lists](Self::shared_address_list) that nothing uses.
    pub fn release_address_lists(&self) {
        self.contents.parsed_lists.release();
    }

    /// Returns the size and the chunks of an address list's file. Blocks the thread.
    pub(crate) fn find_networks_file(&self, name: &Name) -> Result<File, ReadError> {
        let entry = self.address_lists.get(name).ok_or(ReadError::Unknown)?;
        let digest = entry.spec.digest.ok_or(ReadError::Unknown)?;
        let list = self.contents.read_list(&self.holder_of(name), digest)?;
        match list.files().get(NETWORKS_FILE) {
            Some(file) if list.files().len() == 1 => Ok(file.clone()),
            _ => Err(ReadError::NotNetworks),
        }
    }

    /// Returns the versions of a holder that the config names, or whose assets a site still serves.
    pub fn versions_in_use(&self, holder: &Holder, now: Timestamp) -> BTreeSet<Digest> {
        let policy_files = self.schemas.iter().chain(self.rule_sets.iter());
        let sites = self.sites.iter();
        let address_lists = self.address_lists.iter();
        let named = policy_files
            .map(|(name, entry)| (name, entry.spec.digest))
            .chain(sites.map(|(name, entry)| (name, entry.spec.digest)))
            .chain(address_lists.map(|(name, entry)| (name, entry.spec.digest)));
        let earlier = self.contents.earlier();
        let kept = earlier
            .filter(|(_, version)| version.until_ms > now.as_millis())
            .map(|((site, digest), _)| (site, Some(*digest)));
        named
            .chain(kept)
            .filter(|(name, _)| self.holder_of(name) == *holder)
            .filter_map(|(_, digest)| digest)
            .collect()
    }

    /// Returns the memory that the lists of a holder's sites can need on each node. Reads no list.
    pub(crate) fn site_lists_bytes(&self, holder: &Holder) -> usize {
        let list_bytes = |digest| self.contents.list_bytes(holder, digest);
        let mut total = 0;
        for (name, site) in &self.sites {
            if self.holder_of(name) == *holder {
                let current = site.spec.digest;
                // A revert names an earlier version, which must not count twice.
                let earlier = self.contents.earlier_of(name).map(|(digest, _)| digest);
                let others = earlier.filter(|digest| Some(*digest) != current);
                let earlier_bytes: usize = others.map(list_bytes).sum();
                total += current.map_or(0, list_bytes) + earlier_bytes.min(EARLIER_LIST_BYTES_MAX);
            }
        }
        total
    }

    /// Takes the result of `before.with_ops(ops)`, and adds the effects that a commit at the time
    /// `at` has on the contents: see [`Contents::follow`]. Only then do the sites have all assets
    /// that they will serve, so the gate must judge this config.
    #[must_use]
    pub fn into_committed(
        mut self,
        before: &Self,
        ops: &[Op],
        undone: &Range<Revision>,
        at: Timestamp,
    ) -> Self {
        if self.revision != before.revision {
            let mut contents = self.contents.clone();
            contents.follow(ops, [before, &self], undone, at);
            self.contents = contents;
        }
        self
    }

    /// Gives a site the earlier versions back that `revision` has withdrawn. This is for a copy of
    /// the config that has the site from before that revision.
    pub fn restore_earlier_versions(&mut self, name: &Name, revision: Revision) {
        let holder = self.holder_of(name);
        if let Some(site) = self.sites.get(name) {
            self.contents
                .restore_earlier(&holder, name, &site.spec, revision);
        }
    }

    /// True if an operation names a version that its owner does not have.
    pub fn lacks_files_of(&self, op: &Op) -> bool {
        let Op::Put { kind, name, doc } = op else {
            return false;
        };
        Digest::named_by(*kind, doc)
            .is_some_and(|digest| !self.contents.has(&self.holder_of(name), digest))
    }

    /// True if the history would keep the old version of the object that an operation changes.
    pub fn keeps_history_of(&self, op: &Op) -> bool {
        let (kind, name) = op.target();
        if !kind.has_files() {
            return kind.is_in_documents();
        }
        let was_packed = self
            .get(kind, name)
            .is_some_and(|stored| is_packed(kind, &stored.doc));
        !was_packed && !matches!(op, Op::Put { doc, .. } if is_packed(kind, doc))
    }

    /// True if an operation replaces the packed files of an object by a version with the same
    /// files, and changes nothing else. Blocks the thread.
    pub fn only_unpacks(&self, op: &Op) -> bool {
        let Op::Put { kind, name, doc } = op else {
            return false;
        };
        let Some(stored) = self
            .get(*kind, name)
            .filter(|old| is_packed(*kind, &old.doc))
        else {
            return false;
        };
        let read = |doc: &[u8]| {
            let files: PolicyFiles = serde_json::from_slice(doc).ok()?;
            Some((self.read_texts(name, &files).ok()?, files.skip_unsupported))
        };
        !is_packed(*kind, doc) && read(doc).is_some_and(|new| read(&stored.doc) == Some(new))
    }
}

impl Contents {
    /// Follows the operations of a revision that was made at the time `at`. `undone` has the
    /// revisions that it reverts or rolls back. Returns the records that have changed.
    pub fn follow(
        &mut self,
        ops: &[Op],
        [before, after]: [&Config; 2],
        undone: &Range<Revision>,
        at: Timestamp,
    ) -> Vec<RecordKey> {
        let mut touched = Vec::new();
        let mut holders = BTreeSet::new();
        for op in ops {
            let (kind, name) = op.target();
            if kind == Kind::Team && !after.teams.contains_key(name) {
                let holder = Holder(Some(name.clone()));
                self.drop_holder(&holder, &mut touched);
                holders.insert(holder);
            }
            if !kind.has_files() {
                continue;
            }

            // The time for which an unnamed version stays begins now.
            let old = before.get(kind, name);
            if let Some(digest) = old.and_then(|old| Digest::named_by(kind, &old.doc)) {
                self.mark_used(before.holder_of(name), digest, at, &mut touched);
            }
            if kind == Kind::Site {
                let [old, new] = [before, after].map(|config| Some(&*config.sites.get(name)?.spec));
                // The site's team can be created or deleted with it.
                let holder = if new.is_some() { after } else { before }.holder_of(name);
                let change = SiteChange {
                    holder: &holder,
                    name,
                    old,
                    new,
                    revision: after.revision,
                };
                self.follow_site(&change, undone, at, &mut touched);
                holders.insert(holder);
            }
        }

        for holder in &holders {
            self.prune_withdrawn(holder, at, &mut touched);
        }
        touched
    }
}

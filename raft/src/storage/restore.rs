//! Restores a cluster from a backup, or from the data directory of a member.
//!
//! The new cluster keeps the id of the old one and gets the next epoch. Every call between members
//! carries the epoch, so members of the old cluster are rejected. Log indexes, node ids and
//! revisions continue far above the old ones, so that none is used twice, even if the old cluster
//! continued after the backup was made.
//!
//! The gap is 1,000,000,000. The old cluster may still run. Two nodes with one id could split the
//! cluster, and an old ETag must not match a new config. At 30 changes per second, the gap lasts
//! for a year.
//!
//! The data directory of a stopped member can replace the backup. Its whole log then counts,
//! committed or not, because any entry may have been acknowledged. A backup is refused if such a
//! directory with later changes lies next to the new one. Why not merge its revocations: a deleted
//! key may be what the admin wants back.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    path::Path,
    sync::Arc,
};

use base::clock::Timestamp;
use journal::{DataDir, SystemFiles};
use model::{
    NodeId, PolicyCatalog, Revision,
    cluster::{Cluster, ClusterMember, GossipKey},
    files::{Chunk, Holder, Inventory, ReadError},
    rotation,
    secrets::{self, StoredSecrets},
};
use openraft::storage::RaftLogStorage;

use super::backup::NAMES_MAX;
use crate::{
    Error,
    state::{
        EPOCH_STRIDE, State,
        types::{self, Membership, PeerNode, StoredMembership, Vote},
    },
    storage::{
        LOG_DIR, SNAPSHOTS_DIR, Storage,
        backup_files::{self, BackupChunk},
        chunks::ChunkStore,
        snapshot::{self, Snapshots},
    },
};

fn chunk_store(data: &DataDir) -> Arc<ChunkStore> {
    ChunkStore::new(Arc::new(SystemFiles), data.cipher().cloned(), data.path())
}

/// The state of an old cluster, read from a backup or a data directory.
pub struct RestoreSource {
    state: State,
    /// The first log index of the new epoch, which is also the id of its first node.
    index: u64,
    term: u64,
}

impl RestoreSource {
    /// Reads and verifies the state in the backup `input`, which should be buffered. Continue with
    /// [`Self::read_files`]. `file` is for error messages.
    ///
    /// # Errors
    /// [`Error::Storage`] if the backup can't be read, is damaged, or is not a backup.
    pub fn from_backup(file: &Path, input: impl Read) -> Result<Self, Error> {
        Self::new(file, snapshot::read_backup(file, input)?)
    }

    /// Reads and verifies the rest of the backup, and calls `on_chunk` for each chunk of the
    /// config's files.
    ///
    /// # Errors
    /// The error of `on_chunk`, or [`Error::Storage`] if the backup is damaged.
    pub fn read_files<E: From<Error>>(
        &self,
        file: &Path,
        mut input: impl Read,
        on_chunk: impl FnMut(&Holder, BackupChunk<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if !self.has_files() {
            return Ok(());
        }
        backup_files::read(file, &mut input, on_chunk)
    }

    /// True if the cluster stores files by their digests.
    pub fn has_files(&self) -> bool {
        !self.state.config.contents.holders().is_empty()
    }

    /// Returns a function that writes a chunk to the data directory of the new cluster.
    pub fn chunk_writer(data: &DataDir) -> impl Fn(&Holder, &Chunk) -> Result<(), Error> + use<> {
        let store = chunk_store(data);
        move |holder, chunk| store.put(holder, chunk, 0)
    }

    /// Deletes the chunks that a failed restore has written, unless the directory has a log.
    pub fn discard_chunks(data: &DataDir) {
        if !data.path().join(LOG_DIR).exists() {
            // A restore refuses a directory in which files are left.
            let _ = chunk_store(data).discard();
        }
    }

    /// Copies the chunks from the data directory that this was read from. Returns the errors of
    /// the chunks that can't be read.
    ///
    /// # Errors
    /// [`Error::Io`] if `data` can't be written.
    pub fn copy_files(&self, data: &DataDir) -> Result<Vec<ReadError>, Error> {
        let contents = self.state.config.contents.without_uploads();
        let write = Self::chunk_writer(data);
        let mut unreadable = Vec::new();
        for holder in contents.holders() {
            let mut inventory = Inventory::new(&contents, &holder);
            for (digest, _) in contents.versions_of(&holder) {
                unreadable.extend(inventory.add_version(digest).err());
            }
            for (digest, _) in inventory.chunks() {
                match contents.read_chunk(&holder, digest) {
                    Ok(chunk) => write(&holder, &chunk)?,
                    Err(error) => unreadable.push(error),
                }
            }
        }
        Ok(unreadable)
    }

    /// Reads the data directory of a member, which must not be running. It is not changed.
    ///
    /// The result includes log entries that the member stored but doesn't know to be committed: the
    /// cluster may have acknowledged them, and nothing acknowledged may be lost.
    ///
    /// # Errors
    /// [`Error::Storage`] if a file is damaged, [`Error::Io`] if a file can't be read.
    pub fn from_data_dir(data: &DataDir) -> Result<Self, Error> {
        Self::new(data.path(), Storage::salvage(data)?)
    }

    fn new(from: &Path, state: State) -> Result<Self, Error> {
        let unusable = |reason: &str| Error::damaged(from, "its content", reason);
        let applied = match state.applied {
            Some(applied) if state.cluster.founding.is_some() => applied,
            _ => {
                return Err(unusable(
                    "it belongs to a node that was never part of a cluster",
                ));
            }
        };
        if applied.index.max(state.config.revision.0) > u64::MAX - EPOCH_STRIDE {
            return Err(unusable(
                "no log index or revision is left for a new cluster",
            ));
        }

        Ok(Self {
            index: applied.index + EPOCH_STRIDE,
            term: types::term(&applied),
            state,
        })
    }

    /// The replicated state of the old cluster besides its config.
    pub fn cluster(&self) -> &Cluster {
        &self.state.cluster
    }

    /// The config's revision in the old cluster.
    pub fn revision(&self) -> Revision {
        self.state.config.revision
    }

    /// The time of the newest record of the audit log.
    pub fn last_changed_at(&self) -> Option<Timestamp> {
        let newest = self.state.history.events().next()?;
        Some(Timestamp::from_millis(newest.at_ms))
    }

    /// True if `other` is a later state of the same cluster, which has changed the config or has
    /// deleted an admin token. Either can be a revocation. A restore alone is no change.
    pub fn lacks_changes_of(&self, other: &Self) -> bool {
        let [own_id, other_id] = [self, other].map(|source| {
            let founding = source.cluster().founding.as_ref();
            founding.map(|founding| &founding.cluster_id)
        });
        if own_id != other_id || other.index <= self.index {
            return false;
        }

        let remaining = &other.cluster().admin_tokens;
        let mut token_ids = self.cluster().admin_tokens.keys();
        let has_deleted_token = token_ids.any(|id| !remaining.contains_key(id));
        if other.revision() <= self.revision() {
            return has_deleted_token;
        }

        match other.restored_revision() {
            // Only the restore has raised the revision. An older source lacks tokens that were
            // never deleted.
            Some(restored) if other.revision().0 - restored.0 == EPOCH_STRIDE => {
                has_deleted_token && restored >= self.revision() && other.has_run()
            }
            _ => true,
        }
    }

    /// The revision from which this cluster was restored, or `None` if it never was.
    pub fn restored_revision(&self) -> Option<Revision> {
        let restored = self.cluster().founding.as_ref()?.restored_revision;
        let distance = self.revision().0.saturating_sub(restored);
        (distance >= EPOCH_STRIDE).then_some(Revision(restored))
    }

    /// False if the log of a restored cluster still ends at the index that is its first node's id.
    fn has_run(&self) -> bool {
        let last = NodeId(self.index - EPOCH_STRIDE);
        !self.cluster().nodes.keys().eq([&last])
    }

    /// The number of objects in the config.
    pub fn objects(&self) -> usize {
        model::Kind::ALL
            .into_iter()
            .map(|kind| self.state.config.count(kind))
            .sum()
    }

    /// Lists the stored secrets, with the first 10 names of each kind.
    pub fn secrets(&self, catalog: &dyn PolicyCatalog) -> Vec<StoredSecrets> {
        secrets::list(&self.state.config, &self.state.cluster, catalog, NAMES_MAX)
    }

    /// The id of the new cluster's first node.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.index)
    }

    /// Writes the state of the new cluster to `data`, durably. The new cluster has the
    /// config, CA and admin tokens of the old one, the next epoch, a higher revision, `node` as its
    /// only member, and a gossip key that the old members don't know. Join tokens and the tokens
    /// of logins are not kept. Returns the revision.
    ///
    /// # Errors
    /// [`Error::Io`] if the directory can't be written.
    pub async fn found(
        self,
        data: &DataDir,
        node: ClusterMember,
        gossip_key: GossipKey,
    ) -> Result<Revision, Error> {
        let node_id = self.index;
        let Self {
            mut state,
            index,
            term,
        } = self;
        state.applied = Some(types::log_id(term, index));

        let address = node.address.clone();
        let nodes = BTreeMap::from([(node_id, PeerNode { address })]);
        let membership = Membership::new(vec![BTreeSet::from([node_id])], nodes)
            .map_err(|error| Error::Fatal(error.to_string()))?;
        state.membership = StoredMembership::new(state.applied, membership);

        let restored_revision = state.config.revision.0;
        state.config.revision = Revision(restored_revision + EPOCH_STRIDE);
        // End all sessions, because the backup may predate logouts.
        rotation::end_sessions(&mut state.config);

        let cluster = Arc::make_mut(&mut state.cluster);
        if let Some(founding) = &mut cluster.founding {
            founding.epoch += 1;
            founding.restored_revision = restored_revision;
        }
        cluster.nodes = BTreeMap::from([(NodeId(node_id), node)]);
        cluster.leaving.clear();
        cluster.evicted.clear();
        cluster.join_tokens.clear();
        // The backup may predate a logout, or the deletion of an `sso`.
        cluster.logins.retain(|_| false);
        // The freeze was meant for the old cluster, for example while this backup was made.
        cluster.freeze = None;
        cluster.gossip_keys = vec![gossip_key];

        state.config.contents = state.config.contents.without_uploads();
        chunk_store(data).sync_for(&state)?;
        Snapshots::open(data.files(), data.path().join(SNAPSHOTS_DIR))?.write(&state)?;
        // The storage reads its own copy of the state.
        let revision = state.config.revision;
        drop(state);

        let mut storage = Storage::open(data)?;
        // The term continues from the old cluster, because the terms in a log never decrease.
        let voted = storage.log.save_vote(&Vote::new(term, node_id)).await;
        voted.map_err(|error| Error::io(data.path().join(LOG_DIR), &error))?;
        Ok(revision)
    }
}

#[cfg(test)]
mod tests {
    use model::{
        Kind, Name, Op,
        cluster::{AdminToken, ConfigFreeze, Founding, JoinToken, Role, Secret},
    };

    use super::*;

    fn gossip_key(id: u8) -> GossipKey {
        GossipKey {
            id,
            secret: Secret(id.to_string()),
        }
    }

    fn rotating_key(name: &str, algorithm: &str) -> Op {
        let doc =
            format!(r#"{{"policy":"p","algorithm":"{algorithm}","value":"00","used_from_s":1}}"#);
        Op::Put {
            kind: Kind::RotatingKey,
            name: Name::new(name).unwrap(),
            doc: doc.as_bytes().into(),
        }
    }

    /// Returns a state at entry 7 of term 3 and at revision 1. A restore keeps all its parts.
    fn old_state() -> State {
        let token = AdminToken {
            digest: String::new(),
            role: Role::Admin,
            upstream: None,
            team: None,
            label: String::new(),
            expires_at_ms: None,
        };
        let founding = Founding {
            cluster_id: "c".into(),
            epoch: 4,
            ca_certificate: "certificate".into(),
            ca_key: Secret("key".into()),
            pepper: Secret("ab".repeat(32)),
            pepper_number: 1,
            restored_revision: 0,
        };

        let mut state = State::default();
        state.cluster = Arc::new(Cluster {
            founding: Some(founding),
            admin_tokens: BTreeMap::from([("t".into(), token)]),
            old_peppers: BTreeMap::from([(0, Secret("cd".repeat(32)))]),
            ..Cluster::default()
        });
        state.applied = Some(types::log_id(3, 7));
        state.config = state.config.with_ops(&[rotating_key("signing", "ES256")]);
        state
    }

    #[tokio::test]
    async fn a_restore_drops_members_join_tokens_sessions_and_the_freeze() {
        let mut state = old_state();
        let mut expected = Cluster::clone(&state.cluster);
        state.config = state.config.with_ops(&[rotating_key("cookies", "session")]);
        let old = Arc::make_mut(&mut state.cluster);
        old.nodes.insert(NodeId(1), ClusterMember::default());
        old.leaving.insert(NodeId(2), String::new());
        old.evicted.push(NodeId(2));
        old.gossip_keys.push(gossip_key(1));
        let token = JoinToken {
            digest: String::new(),
            expires_at_ms: u64::MAX,
            uses_left: 1,
            used_by: BTreeSet::new(),
        };
        old.join_tokens.insert("j".into(), token);
        old.freeze = Some(ConfigFreeze {
            reason: "backup".into(),
            by: "ana".into(),
            since_ms: 0,
        });

        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::plain(dir.path());
        let node = ClusterMember {
            address: "10.0.0.9:7000".into(),
            ..ClusterMember::default()
        };
        let source = RestoreSource::new(Path::new("backup"), state).unwrap();
        let revision = source.found(&data, node.clone(), gossip_key(2)).await;
        assert_eq!(revision.unwrap(), Revision(2 + EPOCH_STRIDE));

        let id = 7 + EPOCH_STRIDE;
        let founding = expected.founding.as_mut().unwrap();
        founding.epoch = 5;
        founding.restored_revision = 2;
        expected.nodes.insert(NodeId(id), node);
        expected.gossip_keys.push(gossip_key(2));

        let snapshots = Snapshots::open(data.files(), dir.path().join(SNAPSHOTS_DIR)).unwrap();
        let restored = snapshots.current().unwrap().read().unwrap();
        assert_eq!(*restored.cluster, expected);
        assert_eq!(restored.applied, Some(types::log_id(3, id)));
        assert_eq!(restored.membership.voter_ids().collect::<Vec<_>>(), [id]);
        assert_eq!(
            restored.config.names(Kind::RotatingKey),
            [Name::new("signing").unwrap()]
        );
    }

    #[test]
    fn a_backup_lacks_only_later_revisions_and_deleted_tokens_of_its_own_cluster() {
        let backup = RestoreSource::new(Path::new("backup"), old_state()).unwrap();
        for (cluster_id, index, revision, has_token, expected) in [
            ("c", 8, 2, true, true),
            ("c", 8, 1, false, true),
            ("c", 8, 1, true, false),
            ("c", 6, 1, false, false),
            ("other", 8, 2, false, false),
        ] {
            let mut state = old_state();
            state.applied = Some(types::log_id(3, index));
            state.config.revision = Revision(revision);
            let cluster = Arc::make_mut(&mut state.cluster);
            cluster.founding.as_mut().unwrap().cluster_id = cluster_id.into();
            cluster.admin_tokens.retain(|_, _| has_token);

            let member = RestoreSource::new(Path::new("member"), state).unwrap();
            assert_eq!(backup.lacks_changes_of(&member), expected);
        }
    }

    #[test]
    fn a_restored_directory_counts_only_with_a_change_of_its_own() {
        let backup = RestoreSource::new(Path::new("backup"), old_state()).unwrap();
        let first_index = 7 + EPOCH_STRIDE;
        for (restored_revision, entries, revisions, has_token, expected) in [
            (1, 0, 0, true, false),
            (2, 0, 0, false, false),
            (1, 2, 0, true, false),
            (0, 2, 0, false, false),
            (1, 2, 0, false, true),
            (1, 2, 1, true, true),
        ] {
            let mut state = old_state();
            state.applied = Some(types::log_id(3, first_index + entries));
            state.config.revision = Revision(restored_revision + EPOCH_STRIDE + revisions);
            let cluster = Arc::make_mut(&mut state.cluster);
            cluster.founding.as_mut().unwrap().restored_revision = restored_revision;
            cluster.nodes = BTreeMap::from([(NodeId(first_index), ClusterMember::default())]);
            cluster.admin_tokens.retain(|_, _| has_token);

            let member = RestoreSource::new(Path::new("member"), state).unwrap();
            assert_eq!(
                backup.lacks_changes_of(&member),
                expected,
                "{restored_revision} {entries} {revisions} {has_token}"
            );
        }
    }

    #[test]
    fn a_source_needs_a_cluster_and_room_for_another_epoch() {
        const LAST: u64 = u64::MAX - EPOCH_STRIDE;
        let refusal = |change: fn(&mut State)| {
            let mut state = old_state();
            change(&mut state);
            let error = RestoreSource::new(Path::new("backup"), state).err();
            error.map(|error| error.to_string()).unwrap_or_default()
        };
        let no_cluster = "never part of a cluster";
        assert!(refusal(|state| state.applied = None).contains(no_cluster));
        assert!(refusal(|state| state.cluster = Arc::default()).contains(no_cluster));

        let no_room = "no log index or revision is left";
        assert_eq!(refusal(|state| state.config.revision.0 = LAST), "");
        assert!(refusal(|state| state.config.revision.0 = LAST + 1).contains(no_room));
        let too_late = |state: &mut State| state.applied = Some(types::log_id(3, LAST + 1));
        assert!(refusal(too_late).contains(no_room));
    }
}

//! The files of this node in `backup_dir`. Each access blocks, on a network mount possibly forever.
//!
//! The name of a backup begins with the node's name, the time in UTC and the cluster id.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufReader, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, anyhow};
use backup_keys::PublicKey;
use jiff::Timestamp;
use model::{NodeId, cluster::Cluster};
use raft::RestoreSource;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::NamedTempFile;

use super::{PART_BYTES, side_folder};
use crate::traffic::backup::Days;

/// The name of a draft is `.OWNER-`, this many random characters, and [`DRAFT_SUFFIX`].
const DRAFT_RANDOM_BYTES: usize = 8;
const DRAFT_SUFFIX: &str = ".partial";
const DAY_S: i64 = 86_400;
/// Some file systems round the time of a file.
const FILE_TIME_PRECISION: Duration = Duration::from_secs(60);

/// A directory with backups, which other nodes and programs may use too.
#[derive(Clone)]
pub(super) struct Folder {
    path: PathBuf,
    /// The name of the node, which is the start of the names of its backups.
    node_name: String,
    /// `CLUSTER-ID-JOINED`, the end of the names of this node's backups: the start of the cluster
    /// id, the node id, and the time of joining. All three are needed, because a new cluster reuses
    /// node ids, and two restores of one backup differ only in the time.
    owner: String,
}

/// A file that is not checked yet. Only its owner can read it. Dropping a draft deletes it.
enum Draft {
    /// Even a crash leaves nothing of this file (`O_TMPFILE`).
    Unnamed(File),
    /// For file systems without unnamed files, such as NFS.
    Hidden(NamedTempFile),
}

impl Draft {
    fn file(&self) -> &File {
        match self {
            Self::Unnamed(file) => file,
            Self::Hidden(file) => file.as_file(),
        }
    }

    fn path(&self) -> PathBuf {
        match self {
            Self::Unnamed(file) => PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())),
            Self::Hidden(file) => file.path().to_owned(),
        }
    }

    /// Gives the file its name, durably. Fails if the name is taken.
    fn publish(self, target: &Path) -> io::Result<()> {
        let source = self.path();
        match self {
            // `source` is only valid while the file is open.
            Self::Unnamed(_open) => {
                rustix::fs::linkat(CWD, &source, CWD, target, AtFlags::SYMLINK_FOLLOW)?
            }
            Self::Hidden(file) => {
                file.persist_noclobber(target)
                    .map_err(|error| error.error)?;
            }
        }
        base::file::sync_parent(target)
    }
}

impl Folder {
    /// Returns `None` if `cluster` lacks the member `id`. Does not access the directory.
    pub(super) fn new(path: &Path, cluster: &Cluster, id: NodeId, node_name: &str) -> Option<Self> {
        let cluster_id = &cluster.founding.as_ref()?.cluster_id;
        let owner = format!(
            "{cluster_id:.8}-{id}-{:x}",
            cluster.nodes.get(&id)?.joined_at_ms
        );
        Some(Self {
            path: path.to_owned(),
            node_name: node_name.replace('/', "_"),
            owner,
        })
    }

    fn file_name(&self, time: Timestamp) -> String {
        format!(
            "{}-{}-{}.age",
            self.node_name,
            time.strftime("%Y%m%dT%H%M%SZ"),
            self.owner
        )
    }

    /// Returns the time in the name of a backup, or `None` if the file is not a backup of this
    /// node. The node may have had another name.
    fn parse_time(&self, name: &str) -> Option<Timestamp> {
        let start = name.strip_suffix(format!("-{}.age", self.owner).as_str())?;
        let (_, time) = start.rsplit_once('-')?;
        time.parse().ok()
    }

    /// Returns the time of this node's oldest backup, also among those with an earlier node name.
    fn find_oldest(&self) -> io::Result<Option<Timestamp>> {
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            times.extend(self.parse_time(&entry?.file_name().to_string_lossy()));
        }
        Ok(times.into_iter().min())
    }

    fn draft_prefix(&self) -> String {
        format!(".{}-", self.owner)
    }

    fn is_draft(&self, name: &str) -> bool {
        let rest = name.strip_prefix(self.draft_prefix().as_str());
        rest.and_then(|rest| rest.strip_suffix(DRAFT_SUFFIX))
            .is_some_and(|random| random.len() == DRAFT_RANDOM_BYTES)
    }

    /// Returns the times and names of the backups with this node's current name up to `now`, the
    /// oldest first. Also deletes the drafts that a crash has left.
    pub(super) fn scan(&self, now: Timestamp) -> anyhow::Result<Vec<(Timestamp, String)>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.path).context("read the directory")? {
            let name = entry.context("read the directory")?.file_name();
            let Some(name) = name.to_str() else { continue };
            if self.is_draft(name) {
                self.delete(name)?;
            }
            if let Some(time) = self.parse_time(name)
                && time <= now
                && self.file_name(time) == name
            {
                backups.push((time, name.to_owned()));
            }
        }
        backups.sort_unstable();
        Ok(backups)
    }

    /// Deletes this node's backups up to `now`, except for the newest `keep`, and the last backup
    /// of each of the newest `keep` days (UTC). So a busy day does not displace the days before it.
    pub(super) fn prune(&self, now: Timestamp, keep: usize) -> anyhow::Result<()> {
        let mut days = BTreeSet::new();
        for (newer_count, (time, name)) in self.scan(now)?.into_iter().rev().enumerate() {
            let day = time.as_second() / DAY_S;
            let is_daily = days.len() < keep && !days.contains(&day);
            if is_daily {
                days.insert(day);
            }
            if newer_count >= keep && !is_daily {
                self.delete(&name)?;
            }
        }

        let Some(oldest) = self.find_oldest().context("read the directory")? else {
            return Ok(());
        };
        let oldest = file_time(oldest) - FILE_TIME_PRECISION;
        side_folder::prune(&self.path, &self.owner, oldest).context("delete old chunks")
    }

    /// Moves the files of the config out of a backup of this `time` if they are large, and writes
    /// those chunks that are missing or damaged in the side folder.
    pub(super) fn share_files(
        &self,
        backup: &mut raft::Backup,
        keys: &[PublicKey],
        time: Timestamp,
    ) -> anyhow::Result<()> {
        let name = side_folder::name(&self.owner, keys);
        let folder = self.path.join(&name);
        let chunks = backup.move_files_aside(&name);
        if !chunks.is_empty() && !folder.is_dir() {
            fs::create_dir(&folder)?;
            base::file::sync_parent(&folder)?;
        }

        for ((holder, digest), bytes) in chunks {
            let path = side_folder::chunk_path(&folder, &holder, digest);
            if side_folder::mark_needed(&path, bytes, file_time(time))? {
                continue;
            }
            let chunk = backup.read_chunk(&holder, digest)?;
            let (encryptor, _) = backup_keys::encryptor_with_throwaway_key(keys)?;
            let draft = self.create_draft()?;
            let mut writer = encryptor.wrap_output(draft.file())?;
            writer.write_all(chunk.data())?;
            writer.finish()?.set_modified(file_time(time))?;
            draft.file().sync_all()?;
            remove_if_present(&path)?;
            draft.publish(&path)?;
        }
        Ok(())
    }

    fn delete(&self, name: &str) -> anyhow::Result<()> {
        remove_if_present(&self.path.join(name)).with_context(|| format!("delete {name}"))
    }

    fn create_draft(&self) -> io::Result<Draft> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        match rustix::fs::open(&self.path, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => Ok(Draft::Unnamed(File::from(file))),
            Err(_) => self.create_hidden_draft(),
        }
    }

    fn create_hidden_draft(&self) -> io::Result<Draft> {
        let prefix = self.draft_prefix();
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(&prefix)
            .rand_bytes(DRAFT_RANDOM_BYTES)
            .suffix(DRAFT_SUFFIX);
        builder.tempfile_in(&self.path).map(Draft::Hidden)
    }

    /// Encrypts the content that `read_at` yields to `keys`, reads the file back, and then names it
    /// after `time`. Returns the name.
    pub(super) fn write(
        &self,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
        keys: &[PublicKey],
        time: Timestamp,
    ) -> anyhow::Result<String> {
        // The node has no private key for `keys`, so it adds a temporary one to verify the file.
        let (encryptor, throwaway_key) = backup_keys::encryptor_with_throwaway_key(keys)?;
        let draft = self.create_draft().context("create a file")?;
        encrypt(read_at, encryptor, draft.file()).context("write the file")?;

        let name = self.file_name(time);
        let written = File::open(draft.path()).context("open the written file")?;
        check(Path::new(&name), written, &*throwaway_key).context("check the written file")?;

        draft
            .publish(&self.path.join(&name))
            .with_context(|| format!("create {name}"))?;
        Ok(name)
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn file_time(time: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + time.as_duration().unsigned_abs()
}

fn encrypt(
    read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    encryptor: age::Encryptor,
    file: &File,
) -> io::Result<()> {
    let mut writer = encryptor.wrap_output(file)?;
    let mut part = vec![0; PART_BYTES];
    let mut offset = 0_u64;
    loop {
        let read = read_at(&mut part, offset)?;
        if read == 0 {
            return writer.finish()?.sync_all();
        }
        writer.write_all(&part[..read])?;
        offset += read as u64;
    }
}

/// Reads a backup as `gwnode restore --check` does. `name` is for error messages.
fn check(name: &Path, file: File, key: &dyn age::Identity) -> anyhow::Result<()> {
    let decrypted = age::Decryptor::new_buffered(BufReader::new(file))
        .and_then(|decryptor| decryptor.decrypt(std::iter::once(key)))
        .map_err(|error| anyhow!("{error}"))?;
    let mut input = Days::verify(Box::new(decrypted))?;
    RestoreSource::from_backup(name, &mut input)?.read_files(name, input, |_, _| Ok(()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn names(path: &Path) -> Vec<String> {
        let entries = fs::read_dir(path).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn folder(path: &Path) -> Folder {
        Folder {
            path: path.to_owned(),
            node_name: "gw".to_owned(),
            owner: "ea9d01c2-2-f1".to_owned(),
        }
    }

    #[test]
    fn only_the_oldest_own_backups_and_own_drafts_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let folder = folder(dir.path());
        let kept = [
            ".0badcafe-2-f1-abcdefgh.partial",
            ".ea9d01c2-2-f1-abcdefgh.partials",
            ".ea9d01c2-2-f1-abcdefghi.partial",
            ".gw-abcdefgh.partial",
            "gw#2-20261201T030000Z.age",
            "gw-1-20261201T030000Z-ea9d01c2-2-f1.age",
            "gw-20261201T030000Z-0badcafe-2-f1.age",
            "gw-20261201T030000Z-ea9d01c2-2-f2.age",
            "gw-20261201T030000Z-ea9d01c2-3-f1.age",
            "gw-20261201T030000Z.age",
            "gw-20261226T030000Z-ea9d01c2-2-f1.age",
            "gw-20261227T030000Z-ea9d01c2-2-f1.age",
            "gw-20991227T030000Z-ea9d01c2-2-f1.age",
        ];
        let deleted = [
            ".ea9d01c2-2-f1-abcdefgh.partial",
            "gw-20261225T030000Z-ea9d01c2-2-f1.age",
        ];
        for name in kept.into_iter().chain(deleted) {
            fs::write(dir.path().join(name), "").unwrap();
        }

        let now: Timestamp = "2026-12-27T03:00:00Z".parse().unwrap();
        assert_eq!(folder.scan(now).unwrap().pop().unwrap().0, now);
        folder.prune(now, 2).unwrap();
        assert_eq!(names(dir.path()), kept);
    }

    #[test]
    fn a_renamed_node_keeps_the_chunks_of_its_earlier_backups() {
        let dir = tempfile::tempdir().unwrap();
        let old = folder(dir.path());
        let renamed = Folder {
            node_name: "edge-1".to_owned(),
            ..old.clone()
        };
        let [earlier, now] = [1, 2].map(|day| Timestamp::from_second(day * DAY_S).unwrap());
        for name in [old.file_name(earlier), renamed.file_name(now)] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let side = dir.path().join(side_folder::name(&old.owner, &[]));
        fs::create_dir(&side).unwrap();
        let chunk = File::create(side.join("a.chunk")).unwrap();
        chunk.set_modified(file_time(earlier)).unwrap();
        drop(chunk);

        renamed.prune(now, 1).unwrap();
        assert_eq!(names(&side), ["a.chunk"]);

        old.delete(&old.file_name(earlier)).unwrap();
        renamed.prune(now, 1).unwrap();
        assert!(!side.exists());
    }

    #[test]
    fn a_busy_day_does_not_displace_the_days_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let folder = folder(dir.path());
        let time = |hour: i64| Timestamp::from_second(hour * 3_600).unwrap();
        for hour in 0..100 {
            fs::write(dir.path().join(folder.file_name(time(hour))), "").unwrap();
            folder.prune(time(hour), 3).unwrap();
        }
        assert_eq!(
            names(dir.path()),
            [71, 95, 97, 98, 99].map(|hour| folder.file_name(time(hour)))
        );
    }

    #[test]
    fn a_draft_is_private_and_stays_only_if_it_is_published() {
        for create in [Folder::create_draft, Folder::create_hidden_draft] {
            let dir = tempfile::tempdir().unwrap();
            let folder = folder(dir.path());
            let target = dir.path().join("done");
            drop(create(&folder).unwrap());
            let draft = create(&folder).unwrap();
            assert!(names(dir.path()).iter().all(|name| folder.is_draft(name)));
            draft.publish(&target).unwrap();
            assert!(create(&folder).unwrap().publish(&target).is_err());
            assert_eq!(names(dir.path()), ["done"]);
            assert_eq!(
                fs::metadata(&target).unwrap().permissions().mode() & 0o777,
                0o600
            );
        }
    }

    #[test]
    fn the_name_of_a_backup_has_the_cluster_the_node_and_the_time_of_its_join() {
        let mut cluster: Cluster = serde_json::from_value(serde_json::json!({"founding": {
            "cluster_id": "ea9d01c2ffffffff",
            "epoch": 1,
            "ca_certificate": "",
            "ca_key": "",
            "pepper": "",
        }}))
        .unwrap();
        let member = model::cluster::ClusterMember {
            joined_at_ms: 0xf1,
            ..Default::default()
        };
        cluster.nodes.insert(NodeId(2), member);

        let folder = |id| Folder::new(Path::new("backups"), &cluster, NodeId(id), "../gw");
        assert_eq!(
            folder(2).unwrap().file_name(Timestamp::UNIX_EPOCH),
            ".._gw-19700101T000000Z-ea9d01c2-2-f1.age"
        );
        assert!(folder(3).is_none());
    }

    #[test]
    fn a_file_that_is_incomplete_or_restores_nothing_is_not_published() {
        let dir = tempfile::tempdir().unwrap();
        let folder = folder(dir.path());
        let now = Timestamp::UNIX_EPOCH;

        let zeros = |_: &mut [u8], offset: u64| Ok(if offset == 0 { 16 } else { 0 });
        let error = format!("{:#}", folder.write(zeros, &[], now).unwrap_err());
        assert!(error.contains("not a snapshot"), "{error}");

        let unreadable = |_: &mut [u8], _: u64| Err(io::Error::other("a bad disk"));
        let error = format!("{:#}", folder.write(unreadable, &[], now).unwrap_err());
        assert_eq!(error, "write the file: a bad disk");
        assert!(names(dir.path()).is_empty());
    }
}

//! The files of this node in `backup_dir`. Each access blocks, on a network mount possibly forever.

use std::{
    fs::{self, File},
    io::{self, BufReader, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use backup_keys::PublicKey;
use jiff::Timestamp;
use model::NodeId;
use raft::RestoreSource;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::NamedTempFile;

use super::{Content, PART_BYTES};
use crate::traffic::backup::Days;

/// The name of a draft is `.NODE-`, this many random characters, and [`DRAFT_SUFFIX`].
const DRAFT_RANDOM_BYTES: usize = 8;
const DRAFT_SUFFIX: &str = ".partial";

/// A directory with backups, which other nodes and programs may use too.
#[derive(Clone)]
pub(super) struct Folder {
    path: PathBuf,
    /// The start of the names of this node's new files.
    prefix: String,
    /// The prefix with the node's id. These files stay its own when its name becomes unique.
    id_prefix: String,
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
            Self::Unnamed(_open) => rustix::fs::linkat(CWD, &source, CWD, target, AtFlags::SYMLINK_FOLLOW)?,
            Self::Hidden(file) => drop(file.persist_noclobber(target).map_err(|error| error.error)?),
        }
        base::file::sync_parent(target)
    }
}

impl Folder {
    /// Does not access the directory. If an older member has the same name, the files begin with
    /// `NAME#ID`, because both nodes may use this directory.
    pub(super) fn new(path: &Path, node_name: &str, id: NodeId, is_name_taken: bool) -> Self {
        let name = node_name.replace('/', "_");
        let id_prefix = format!("{name}#{id}-");
        let prefix = if is_name_taken { id_prefix.clone() } else { format!("{name}-") };
        Self { path: path.to_owned(), prefix, id_prefix }
    }

    /// Returns the rest of a name that begins like this node's files.
    fn strip_prefix<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(self.prefix.as_str()).or_else(|| name.strip_prefix(self.id_prefix.as_str()))
    }

    /// Returns the time in the name of a backup, or `None` if the file is not a backup of this node.
    fn parse_name(&self, name: &str) -> Option<Timestamp> {
        let rest = self.strip_prefix(name)?;
        let time: Timestamp = rest.strip_suffix(".age")?.parse().ok()?;
        (file_name("", time) == rest).then_some(time)
    }

    fn is_draft(&self, name: &str) -> bool {
        let rest = name.strip_prefix('.').and_then(|name| self.strip_prefix(name));
        rest.and_then(|rest| rest.strip_suffix(DRAFT_SUFFIX))
            .is_some_and(|random| random.len() == DRAFT_RANDOM_BYTES)
    }

    /// Returns the times and names of this node's backups up to `now`, the oldest first. Also
    /// deletes the drafts that a crash has left.
    pub(super) fn scan(&self, now: Timestamp) -> anyhow::Result<Vec<(Timestamp, String)>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.path).context("read the directory")? {
            let name = entry.context("read the directory")?.file_name();
            let Some(name) = name.to_str() else { continue };
            if self.is_draft(name) {
                self.delete(name)?;
            }
            let time = self.parse_name(name).filter(|time| *time <= now);
            backups.extend(time.map(|time| (time, name.to_owned())));
        }
        backups.sort_unstable();
        Ok(backups)
    }

    /// Deletes this node's backups up to `now`, except for the newest `keep`.
    pub(super) fn prune(&self, now: Timestamp, keep: usize) -> anyhow::Result<()> {
        self.scan(now)?.into_iter().rev().skip(keep).try_for_each(|(_, name)| self.delete(&name))
    }

    fn delete(&self, name: &str) -> anyhow::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("delete {name}")),
        }
    }

    fn create_draft(&self) -> io::Result<Draft> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        match rustix::fs::open(&self.path, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => Ok(Draft::Unnamed(File::from(file))),
            Err(_) => self.create_hidden_draft(),
        }
    }

    fn create_hidden_draft(&self) -> io::Result<Draft> {
        let prefix = format!(".{}", self.prefix);
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).rand_bytes(DRAFT_RANDOM_BYTES).suffix(DRAFT_SUFFIX);
        builder.tempfile_in(&self.path).map(Draft::Hidden)
    }

    /// Encrypts `content` to `keys`, reads the file back, and then names it after `time`.
    pub(super) fn write(&self, content: &Content, keys: &[PublicKey], time: Timestamp) -> anyhow::Result<()> {
        let (encryptor, throwaway) = backup_keys::encryptor_with_throwaway_key(keys)?;
        let draft = self.create_draft().context("create a file")?;
        encrypt(content, encryptor, draft.file()).context("write the file")?;
        let name = file_name(&self.prefix, time);
        let written = File::open(draft.path()).context("open the written file")?;
        check(Path::new(&name), written, &*throwaway).context("check the written file")?;
        draft.publish(&self.path.join(&name)).with_context(|| format!("create {name}"))?;
        tracing::info!(file = %name, revision = %content.state.revision, "wrote a backup");
        Ok(())
    }
}

fn file_name(prefix: &str, time: Timestamp) -> String {
    format!("{prefix}{}.age", time.strftime("%Y%m%dT%H%M%SZ"))
}

fn encrypt(content: &Content, encryptor: age::Encryptor, file: &File) -> io::Result<()> {
    let mut writer = encryptor.wrap_output(file)?;
    let (mut part, mut at) = (vec![0; PART_BYTES], 0_u64);
    loop {
        let read = content.read_at(&mut part, at)?;
        if read == 0 {
            return writer.finish()?.sync_all();
        }
        writer.write_all(&part[..read])?;
        at += read as u64;
    }
}

/// Reads a backup as `gwnode restore --check` does. `name` is for error messages.
fn check(name: &Path, file: File, key: &dyn age::Identity) -> anyhow::Result<()> {
    let decrypted = age::Decryptor::new_buffered(BufReader::new(file))
        .and_then(|decryptor| decryptor.decrypt(std::iter::once(key)))
        .map_err(|error| anyhow!("{error}"))?;
    RestoreSource::from_backup(name, Days::verify(Box::new(decrypted))?)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn names(path: &Path) -> Vec<String> {
        let entries = fs::read_dir(path).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn only_the_oldest_own_backups_and_own_drafts_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::new(dir.path(), "gw", NodeId(2), false);
        let kept = [
            ".gw-1-abcdefgh.partial",
            "gw#3-20261201T030000Z.age",
            "gw-1-20261201T030000Z.age",
            "gw-2026-12-01T03:00:00Z.age",
            "gw-20261226T030000Z.age",
            "gw-20261227T030000Z.age",
            "gw-20991227T030000Z.age",
        ];
        let deleted = [".gw-abcdefgh.partial", "gw#2-20261224T030000Z.age", "gw-20261225T030000Z.age"];
        for name in kept.into_iter().chain(deleted) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let now: Timestamp = "2026-12-27T03:00:00Z".parse().unwrap();
        assert_eq!(folder.scan(now).unwrap().pop().unwrap().0, now);
        folder.prune(now, 2).unwrap();
        assert_eq!(names(dir.path()), kept);
    }

    #[test]
    fn a_draft_is_private_and_stays_only_if_it_is_published() {
        for create in [Folder::create_draft, Folder::create_hidden_draft] {
            let dir = tempfile::tempdir().unwrap();
            let (folder, target) = (Folder::new(dir.path(), "gw", NodeId(2), false), dir.path().join("done"));
            drop(create(&folder).unwrap());
            let draft = create(&folder).unwrap();
            assert!(names(dir.path()).iter().all(|name| folder.is_draft(name)));
            draft.publish(&target).unwrap();
            assert!(create(&folder).unwrap().publish(&target).is_err());
            assert_eq!(names(dir.path()), ["done"]);
            assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}

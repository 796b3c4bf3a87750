//! `gwnode restore`: founds a new cluster from a backup, or from the data directory of a member
//! after the majority was lost.

mod decryption;
mod files;

use std::{
    fs::File,
    io::{self, BufReader, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use base::command_line::shell_quote;
use gateway_proxy::Catalog;
use jiff::Timestamp;
use journal::DataDir;
use model::Revision;
use raft::{RestoreSource, Storage};

pub(crate) use self::decryption::Key;
use self::files::BackupFiles;
use crate::{
    cluster::{address, counters::snapshots},
    identity::{self, NodeIdentity, NodeInfo},
    node::crashes,
    os::{
        data_dir::lock,
        data_key::{self, DataKey},
    },
    settings::Settings,
    tasks::quotas::backlog,
    tokens,
    traffic::backup::{Days, restore_from_member},
};

/// A data directory with only these files counts as empty.
const IGNORED_FILES: [&str; 4] = ["lock", "lost+found", data_key::FILE, base::file::GITIGNORE];

/// The source of the traffic statistics.
enum Statistics {
    Backup(Days),
    Member(DataDir),
}

impl Statistics {
    /// Names the event after which the source has no data, for use in a sentence.
    fn describe_cutoff(&self) -> &'static str {
        match self {
            Self::Backup(_) => "the backup",
            Self::Member(_) => "the old node's last contact with a leader",
        }
    }
}

/// Checks a backup or the data directory of a member, and lists its contents. With `settings`, it
/// also restores the cluster into their data directory.
///
/// `key` decrypts an encrypted backup. `data_key` decrypts the old data directory, and encrypts the
/// new one. `discard_newer` restores a backup although a newer state exists. Write errors on stdout
/// are ignored, because a reader such as `head` may have exited.
pub(crate) async fn run(
    from: PathBuf,
    key: Key,
    data_key: Option<DataKey>,
    settings: Option<Settings>,
    discard_newer: bool,
    catalog: Catalog,
) -> anyhow::Result<()> {
    let _source_lock = if from.is_dir() {
        Some(lock_member(&from)?)
    } else {
        None
    };
    let mut source = if from.is_dir() {
        Source::read_member(&from, &key, data_key.as_ref())?
    } else {
        Source::read_backup(&from, &key)?
    };
    // A restore verifies the files while it writes them.
    if settings.is_none()
        && let Some(files) = source.files.take()
    {
        files.check(&source.state, &key)?;
    }
    let is_verified = source.files.is_none();
    print_contents(
        &from,
        is_verified,
        &source.state,
        &source.statistics,
        &catalog,
    )?;

    let Some(settings) = settings else {
        return Ok(());
    };
    if !from.is_dir() && !discard_newer {
        let newer = list_newer_members(&source.state, &settings.data, data_key.as_ref());
        if !newer.is_empty() {
            bail!(
                "nothing was restored: the backup can make revoked keys and tokens valid again.\n\
                 {}\n\
                 To keep the changes, restore from the directory that served your clients instead \
                 of the backup. To lose them, add --discard-newer",
                newer.join("\n")
            );
        }
    }
    restore(source, &key, settings, data_key).await
}

/// Returns a line for each data directory beside `target` with changes that `backup` lacks, such as
/// the one that was moved away for this restore. Skips those that can't be a source of a restore.
fn list_newer_members(
    backup: &RestoreSource,
    target: &Path,
    data_key: Option<&DataKey>,
) -> Vec<String> {
    let siblings = std::path::absolute(target)
        .ok()
        .and_then(|target| std::fs::read_dir(target.parent()?).ok());
    let mut lines = Vec::new();
    for entry in siblings.into_iter().flatten().flatten() {
        let path = entry.path();
        if path.join("identity.json").is_file()
            && let Ok(_lock) = lock_member(&path)
            && let Ok(member) = Source::read_member(&path, &Key::default(), data_key)
            && backup.lacks_changes_of(&member.state)
        {
            lines.push(describe_newer_member(&path, &member.state));
        }
    }
    lines.sort();
    lines
}

/// Also names the origin of a restored directory: a rehearsal that has run can have the highest
/// revision and the latest change, and still lack revocations.
fn describe_newer_member(path: &Path, state: &RestoreSource) -> String {
    let origin = state
        .restored_revision()
        .map(|revision| format!(" (restored from revision {revision})"))
        .unwrap_or_default();
    let time = last_change(state).map_or_else(|| "unknown".to_owned(), |time| format!("{time:.0}"));
    format!(
        "  {} has later changes: revision {}{origin}, last change {time}",
        path.display(),
        state.revision()
    )
}

fn last_change(state: &RestoreSource) -> Option<Timestamp> {
    let changed_ms = i64::try_from(state.last_changed_at()?.as_millis()).ok()?;
    Timestamp::from_millisecond(changed_ms).ok()
}

/// The contents of a backup, or of the data directory of a member.
struct Source {
    state: RestoreSource,
    statistics: Statistics,
    /// The rest of a backup, if it has files of the config that are not read yet.
    files: Option<BackupFiles>,
}

impl Source {
    fn read_member(path: &Path, key: &Key, data_key: Option<&DataKey>) -> anyhow::Result<Self> {
        if !key.is_none() {
            bail!(
                "{} is a data directory, whose only key is --data-key-file: leave out the key",
                path.display()
            );
        }
        let member = data_key::unlock(path, data_key)?;
        if member.is_partly_encrypted {
            bail!(
                "{} is only partly encrypted: start its node once with the data key",
                path.display()
            );
        }

        Ok(Self {
            state: RestoreSource::from_data_dir(&member.data).map_err(not_restored)?,
            statistics: Statistics::Member(member.data),
            files: None,
        })
    }

    fn read_backup(path: &Path, key: &Key) -> anyhow::Result<Self> {
        let (days, snapshot) = Days::read(key.open(path)?)
            .map_err(|error| not_restored(format!("{}: {error:#}", path.display())))?;
        let mut input = BufReader::new(snapshot);
        let state = RestoreSource::from_backup(path, &mut input).map_err(not_restored)?;
        Ok(Self {
            files: state.has_files().then(|| BackupFiles::new(path, input)),
            state,
            statistics: Statistics::Backup(days),
        })
    }
}

/// Erases the type of an error, so that a corrupt source is not mistaken for corrupt local data.
fn not_restored(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow::anyhow!("nothing was restored: {error}")
}

/// Founds a new cluster from `source` in the data directory of `settings`.
async fn restore(
    source: Source,
    key: &Key,
    settings: Settings,
    data_key: Option<DataKey>,
) -> anyhow::Result<()> {
    let Source {
        state,
        statistics,
        files,
    } = source;
    let cluster = state.cluster();
    let voting = settings.voting();
    let advertise = settings.advertise.context(
        "the address at which other nodes reach this one is missing: --advertise HOST:PORT",
    )?;

    let unlocked = data_key::unlock(&settings.data, data_key.as_ref())?;
    let _lock = lock(&settings.data)?;
    prepare_empty_directory(&unlocked.data)?;
    let data = data_key::encrypt(&settings.data, data_key.as_ref())?;
    files::restore(&state, files, key, &data)?;
    // Called for its effect: it stores the address, which is used until the setting changes.
    address::choose(&data, None, Some(&advertise), None);

    let info = NodeInfo {
        name: settings.name,
        advertise,
        admin: settings.admin_advertise,
        voting,
    };
    let (identity, node) = identity::found_restored(&data, &info, cluster, state.node_id())?;

    // Members of the old cluster know its gossip keys, so the new cluster needs a new one.
    let newest_key_id = cluster.gossip_keys.first().map_or(0, |key| key.id);
    let gossip_key = tokens::gossip_key(newest_key_id.wrapping_add(1));
    let members = cluster.nodes.clone();
    let changed_s = state.last_changed_at().map_or(0, |time| time.as_secs());
    let revision = state.found(&data, node, gossip_key).await?;

    let cutoff = statistics.describe_cutoff();
    match statistics {
        Statistics::Backup(days) => {
            crashes::restore(&data, days.crashes());
            days.restore(data.path(), &members, changed_s)
                .context("restore the traffic statistics")?;
        }
        // A damaged disk must not prevent the recovery of the cluster.
        Statistics::Member(member) => {
            // These have what the member has counted without a quorum.
            snapshots::FILE.copy(&member, &data);
            backlog::FILE.copy(&member, &data);
            crashes::restore_from_member(&member, &data);
            if let Err(error) = restore_from_member(&member, data.path(), &members) {
                let _ = writeln!(
                    io::stderr(),
                    "Some traffic statistics were not restored: {error}"
                );
            }
        }
    }

    // Store the identity last, because it marks the data directory as a member's.
    identity.store()?;
    print_next_steps(&data, &identity, revision, cutoff);
    Ok(())
}

/// Prints what the admin must do after a restore. Changes after the event `cutoff` are lost.
fn print_next_steps(data: &DataDir, identity: &NodeIdentity, revision: Revision, cutoff: &str) {
    let socket = shell_quote(data.path().join(crate::os::data_dir::SOCKET_FILE));
    let _ = writeln!(
        io::stdout(),
        "{} is now the data directory of node {} in the restored cluster, with epoch {} and \
         revision {revision}.\n\n\
         1. Make no more changes in the old cluster. Its members serve the old config until they \
         join this one.\n\
         2. Start this node: gwnode run --data {} ...\n\
         3. Delete the admin tokens that were revoked since {cutoff}: gwctl --socket {socket} \
         token list\n\
         4. Rotate the old secrets, which are valid again: gwctl --socket {socket} cluster \
         rotate-secrets\n\
         5. Let the other nodes join, one at a time: gwctl --socket {socket} cluster token create \
         --uses 16\n\n\
         Settings are not restored. Give each node its settings again, above all backup_dir and \
         backup_encrypt_to: without them, it writes no backups.\n\n\
         All changes and traffic statistics since {cutoff} are lost. API keys and admin tokens \
         that were revoked since then are valid again: revoke them once more.",
        data.path().display(),
        identity.node_id,
        identity.epoch,
        shell_quote(data.path()),
    );
}

/// Prints the contents of the source `from`.
fn print_contents(
    from: &Path,
    is_verified: bool,
    state: &RestoreSource,
    statistics: &Statistics,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    let cluster = state.cluster();
    let revision = state.revision();
    let verdict = if is_verified { "is sound" } else { "contains" };
    let founding = cluster
        .founding
        .as_ref()
        .context("this node was never part of a cluster")?;
    let _ = writeln!(
        io::stdout(),
        "{} {verdict}: cluster {}, epoch {}, revision {revision}, {} objects, {} members, {} admin \
         tokens",
        from.display(),
        founding.cluster_id.escape_default(),
        founding.epoch,
        state.objects(),
        cluster.nodes.len(),
        cluster.all_admin_tokens().count(),
    );
    if let Some(time) = last_change(state) {
        let _ = writeln!(io::stdout(), "Time of its last change: {time:.0}");
    }
    if let Statistics::Backup(days) = statistics {
        let _ = writeln!(io::stdout(), "Days of traffic statistics: {}", days.count());
    }

    let _ = writeln!(io::stdout(), "It contains these secrets:");
    for secrets in state.secrets(catalog) {
        let _ = writeln!(io::stdout(), "  {secrets}");
    }
    Ok(())
}

/// Locks the data directory of a member, which must not be running.
fn lock_member(data_dir: &Path) -> anyhow::Result<File> {
    let path = data_dir.join("lock");
    let context = || format!("{} is not the data directory of a node", data_dir.display());
    let file = File::options()
        .write(true)
        .open(path)
        .with_context(context)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => {
            bail!(
                "{} is in use by a running gwnode: stop it first",
                data_dir.display()
            )
        }
        Err(std::fs::TryLockError::Error(error)) => Err(error).with_context(context),
    }
}

/// Accepts an empty directory, or the directory of a node that has run without a cluster, as after
/// the installation of a package. Deletes the empty storage of such a node.
fn prepare_empty_directory(data: &DataDir) -> anyhow::Result<()> {
    let has_cluster = ["identity.json", "forming.json"]
        .iter()
        .any(|name| data.path().join(name).exists());
    if !has_cluster {
        // If the storage can't be deleted, the check below reports its files.
        let was_deleted = Storage::delete_if_unused(data).unwrap_or(false);
        RestoreSource::discard_chunks(data);
        if was_deleted {
            return Ok(());
        }
    }

    let context = || format!("read the data directory {}", data.path().display());
    for entry in std::fs::read_dir(data.path()).with_context(context)? {
        let name = entry.with_context(context)?.file_name();
        if !IGNORED_FILES.iter().any(|ignored| name == *ignored) {
            bail!(
                "{} is not empty (it contains {}): move the directory away, or choose an empty one",
                data.path().display(),
                name.to_string_lossy()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_storage_of_a_node_that_has_joined_or_is_forming_is_not_deleted() {
        for marker in ["identity.json", "forming.json"] {
            let dir = tempfile::tempdir().unwrap();
            let data = DataDir::plain(dir.path());
            let _storage = Storage::open(&data).unwrap();
            std::fs::write(dir.path().join(marker), "").unwrap();

            let error = prepare_empty_directory(&data).unwrap_err();
            assert!(error.to_string().contains("is not empty"), "{error}");
            assert!(Storage::check_log_exists(dir.path()).is_ok());
        }
    }

    #[test]
    fn a_new_volume_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["lock", "lost+found", data_key::FILE, ".gitignore"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        prepare_empty_directory(&DataDir::plain(dir.path())).unwrap();
    }

    #[test]
    fn a_partly_encrypted_member_is_no_source() {
        let mut key_file = tempfile::NamedTempFile::new().unwrap();
        key_file.write_all("ab".repeat(32).as_bytes()).unwrap();
        let data_key = DataKey::read(key_file.path().to_owned()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        data_key.begin_encryption(dir.path());

        let source = Source::read_member(dir.path(), &Key::default(), Some(&data_key));
        let error = source.err().unwrap().to_string();
        assert!(error.contains("only partly encrypted"), "{error}");
    }
}

//! Lets a removed node with `bootstrap = "auto"` rejoin as a new member (docs/adr/0066).
//!
//! The node writes a marker and exits. At the next start, it moves its old data to a subdirectory.

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use model::NodeId;
use tokio::sync::watch;

use crate::{cluster::member::Member, identity, node::Node, traffic};

/// The marker, with the id of the removed member.
const MARKER_FILE: &str = "removed.json";
/// The name prefix of directories with old data.
const OLD_DIR_PREFIX: &str = "removed-";
/// Entries of the data directory that stay, at least in part.
const PRESERVED_ENTRIES: [&str; 4] = [MARKER_FILE, "lock", traffic::FOLDER, "lost+found"];
/// How often a starting node checks whether it was removed.
const INTERVAL: Duration = Duration::from_millis(200);

/// Shuts the node down if it learns of its removal before a quorum has confirmed its membership. A
/// node that is removed later keeps running, so that `gwctl cluster leave` does not undo itself.
pub(super) async fn end_if_removed(
    node: Arc<Node>,
    member: Arc<Member>,
    failed: watch::Sender<Option<String>>,
) {
    while node.lease.age().is_none() {
        if member.consensus.was_removed_itself() {
            let marker = node.settings.data.join(MARKER_FILE);
            let reason = match identity::write_file(&marker, &member.identity.node_id) {
                Ok(()) => {
                    "this node was removed from its cluster. At its next start, it joins again".to_owned()
                }
                Err(error) => error.to_string(),
            };
            failed.send_replace(Some(reason));
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// True if the data directory has the data of a removed member, which shows that a cluster exists.
pub(super) fn has_old_data(data: &Path) -> bool {
    let mut entries = fs::read_dir(data).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(OLD_DIR_PREFIX))
}

/// Moves the data of a removed member into a subdirectory, if there is a marker. After a crash, the
/// next start moves the rest. `name` is the name of this node.
///
/// # Errors
/// Fails if the data directory can't be read or changed.
pub(super) fn set_old_data_aside(data: &Path, name: &str) -> anyhow::Result<()> {
    let marker = data.join(MARKER_FILE);
    let Some(id) = identity::read_file::<NodeId>(&marker)? else { return Ok(()) };
    let old = data.join(format!("{OLD_DIR_PREFIX}{id}"));
    set_statistics_aside(data, &old, id, name)
        .and_then(|()| move_entries(data, &old, &PRESERVED_ENTRIES))
        .with_context(|| format!("move the old data to {}", old.display()))?;
    identity::remove_file(&marker)?;
    tracing::warn!(folder = %old.display(), "this node joins as a new member. You can delete its old data");
    Ok(())
}

/// Keeps only the copies of daily statistics, and adds the days of the removed member to them. Its
/// own summaries would count a second time, for the new id.
fn set_statistics_aside(data: &Path, old: &Path, id: NodeId, name: &str) -> io::Result<()> {
    let (folder, old) = (data.join(traffic::FOLDER), old.join(traffic::FOLDER));
    if !folder.is_dir() {
        return Ok(());
    }
    // If `old` exists, an earlier start has already made the copies.
    if !old.exists()
        && let Err(error) = traffic::copy_own_days(&folder, id, name)
    {
        tracing::warn!(%error, "can't keep the newest traffic statistics of the removed member");
    }
    move_entries(&folder, &old, &[traffic::COPIES_FOLDER])
}

fn move_entries(data: &Path, old: &Path, preserved: &[&str]) -> io::Result<()> {
    fs::create_dir_all(old)?;
    for entry in fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        let is_kept =
            name.to_str().is_some_and(|name| preserved.contains(&name) || name.starts_with(OLD_DIR_PREFIX));
        if !is_kept {
            fs::rename(entry.path(), old.join(name))?;
        }
    }
    fs::File::open(old)?.sync_all()?;
    fs::File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_rejoins_keeps_only_the_copies_of_statistics() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        fs::create_dir_all(data.join("traffic/minutes")).unwrap();
        fs::create_dir_all(data.join("traffic/copies")).unwrap();
        identity::write_file(&data.join(MARKER_FILE), &NodeId(7)).unwrap();
        assert!(!has_old_data(data));
        set_old_data_aside(data, "gw").unwrap();
        assert!(has_old_data(data));
        let folders = ["traffic/copies", "traffic/minutes", "removed-7/traffic/minutes"];
        assert_eq!(folders.map(|folder| data.join(folder).exists()), [true, false, true]);
    }
}

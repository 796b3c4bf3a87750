//! Lets a removed node with the join secret rejoin as a new member
//! (docs/design/membership.md#replacing-and-evicting).
//!
//! The node writes a marker, stops, and executes its binary again. At that start, it moves its old
//! data to a subdirectory.
//!
//! A node that learns of its removal at its start always joins again. A running node does so only
//! after an eviction, which has its own log entry, unlike a removal by an admin. It asks the
//! members, which remember the last 1,024 evicted ids. It then tries the addresses in `join`, and
//! those of its former members.
//!
//! A process becomes a member only once, so a restart in place is simpler than a second way to
//! start all parts. A node never deletes its data, so `removed-ID` stays until an admin deletes it.

use std::{
    env, fs, io, os::unix::process::CommandExt, path::Path, process::Command, time::Duration,
};

use anyhow::Context;
use cluster_proto::peer::{EvictionRequest, join_client::JoinClient};
use journal::DataDir;
use model::{NodeId, cluster::Cluster};
use tokio::time::{sleep, timeout};

use super::Runner;
use crate::{
    background::sleep_to_tick,
    cluster::{
        counters::snapshots,
        handle::{self, ClusterHandle},
    },
    identity,
    os::{data_dir::OLD_DIR_PREFIX, data_key},
    tasks::quotas::backlog,
    traffic,
};

/// The marker, with the id of the removed member.
pub(super) const MARKER_FILE: &str = "removed.json";
/// The addresses of the other members at the time of the last removal.
const ADDRESSES_FILE: &str = "former-members.json";
/// Entries of the data directory that stay, at least in part.
const PRESERVED_ENTRIES: [&str; 8] = [
    base::file::GITIGNORE,
    MARKER_FILE,
    ADDRESSES_FILE,
    super::restored::MOVE_FILE,
    data_key::FILE,
    "lock",
    traffic::FOLDER,
    "lost+found",
];
/// How often a node checks whether it was removed.
const INTERVAL: Duration = Duration::from_millis(200);
/// The time between two requests about an eviction, and the time limit for each.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// How this process has become a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberOrigin {
    /// It has joined or formed the cluster.
    New,
    /// It has loaded its identity from the disk.
    Resumed,
}

impl Runner {
    /// Stops the node for a restart once the cluster has evicted it, that is, removed it without an
    /// admin's request.
    ///
    /// A node that an admin has removed does not rejoin, because that would undo the removal. The
    /// exception is a node that was removed while it was off: it has resumed from its disk, and
    /// learns of the removal before a quorum has confirmed its config.
    pub(super) async fn rejoin_if_removed(&self, origin: MemberOrigin) {
        let Some(cluster) = self.node.cluster.get() else {
            return;
        };
        while !cluster.consensus.was_removed_itself() {
            sleep_to_tick(INTERVAL).await;
        }

        let was_removed_while_off =
            origin == MemberOrigin::Resumed && self.node.freshness.age().is_none();
        if !was_removed_while_off {
            wait_until_evicted(&cluster).await;
        }

        let cluster_state = cluster.consensus.cluster().borrow().clone();
        let reason = match mark_removed(&self.node.data, &cluster_state, cluster.identity.node_id) {
            Ok(()) => {
                "this node was removed from its cluster. It restarts, and joins again".to_owned()
            }
            Err(error) => error.to_string(),
        };
        self.fail(reason);
    }
}

/// Stores the addresses of the other members, and then the marker.
fn mark_removed(data: &DataDir, cluster: &Cluster, me: NodeId) -> Result<(), identity::Error> {
    let addresses: Vec<&String> = handle::others(cluster, me)
        .into_iter()
        .filter_map(|id| cluster.nodes.get(&id))
        .map(|node| &node.address)
        .collect();
    identity::write_file(data, ADDRESSES_FILE, &addresses)?;
    identity::write_file(data, MARKER_FILE, &me)
}

/// Returns the addresses of the members that this node knew when it was removed. They are only
/// hints, so a file that can't be read counts as empty.
pub(super) fn former_members(data: &DataDir) -> Vec<String> {
    identity::read_file(data, ADDRESSES_FILE)
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// Asks the other members in turn, until one says that this node was evicted.
async fn wait_until_evicted(cluster: &ClusterHandle) {
    let me = cluster.identity.node_id;
    loop {
        let others = handle::others(&cluster.consensus.cluster().borrow(), me);
        for id in others {
            let Ok(channel) = cluster.consensus.channel(id) else {
                continue;
            };
            let mut client = JoinClient::new(channel);
            let request = EvictionRequest { node_id: me.0 };
            let reply = timeout(ASK_INTERVAL, client.check_eviction(request)).await;
            match reply {
                Ok(Ok(reply)) if reply.get_ref().is_evicted => return,
                Ok(Ok(_)) => sleep(ASK_INTERVAL).await,
                Ok(Err(_)) | Err(_) => {}
            }
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// If there is a marker, replaces this process with a new run of the same command.
///
/// # Errors
/// Fails if the binary can't be executed.
pub(super) fn restart_if_removed(data: &Path) -> anyhow::Result<()> {
    if !data.join(MARKER_FILE).exists() {
        return Ok(());
    }
    base::stderr::flush();

    // After an upgrade has replaced the file, only `/proc/self/exe` leads to the running binary. It
    // is only the fallback, because it changes the name of the process to `exe`.
    let binary = env::current_exe()
        .ok()
        .filter(|path| path.exists())
        .unwrap_or_else(|| "/proc/self/exe".into());
    let mut args = env::args_os();
    let program_name = args.next().unwrap_or_default();

    // `exec` returns only if it fails.
    let error = Command::new(binary).arg0(program_name).args(args).exec();
    Err(error).context(
        "this node was removed from its cluster, and can't restart itself. Start it to join again",
    )
}

/// True if the data directory has the data of a removed member, which shows that a cluster exists.
pub(super) fn has_old_data(data: &Path) -> bool {
    let mut entries = fs::read_dir(data).into_iter().flatten().flatten();
    entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(OLD_DIR_PREFIX)
    })
}

/// Moves the data of a removed member into a subdirectory, if there is a marker. After a crash, the
/// next start moves the rest. `name` is the name of this node.
///
/// # Errors
/// Fails if the data directory can't be read or changed.
pub(super) fn set_old_data_aside(data: &DataDir, name: &str) -> anyhow::Result<()> {
    let Some(id) = identity::read_file::<NodeId>(data, MARKER_FILE)? else {
        return Ok(());
    };

    let data = data.path();
    let mut preserved = PRESERVED_ENTRIES.to_vec();
    if super::restored::is_moving(data) {
        // The restored cluster may lack requests that this node has counted or committed.
        preserved.extend([snapshots::FILE.0, backlog::FILE.0]);
    }

    let old = data.join(format!("{OLD_DIR_PREFIX}{id}"));
    set_statistics_aside(data, &old, id, name)
        .and_then(|()| move_entries(data, &old, &preserved))
        .with_context(|| format!("move the old data to {}", old.display()))?;
    identity::remove_file(&data.join(MARKER_FILE))?;
    tracing::warn!(
        folder = %old.display(),
        "this node joins as a new member. You can delete its old data"
    );
    Ok(())
}

/// Moves the traffic statistics aside, except for the copies of other members' days. The days of
/// the removed member become such copies. If they stayed the node's own, they would be counted a
/// second time under its new id.
fn set_statistics_aside(data: &Path, old: &Path, id: NodeId, name: &str) -> io::Result<()> {
    let folder = data.join(traffic::FOLDER);
    let old = old.join(traffic::FOLDER);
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

/// Durably moves the entries of `data` to `old`, except for `preserved` and earlier old data.
fn move_entries(data: &Path, old: &Path, preserved: &[&str]) -> io::Result<()> {
    fs::create_dir_all(old)?;
    for entry in fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        let is_kept = name
            .to_str()
            .is_some_and(|name| preserved.contains(&name) || name.starts_with(OLD_DIR_PREFIX));
        if !is_kept {
            fs::rename(entry.path(), old.join(name))?;
        }
    }

    fs::File::open(old)?.sync_all()?;
    fs::File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use model::cluster::ClusterMember;

    use super::*;

    #[test]
    fn a_node_that_rejoins_remembers_the_addresses_of_the_other_members() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::default();
        for id in 1..=3 {
            cluster.nodes.insert(
                NodeId(id),
                ClusterMember {
                    address: format!("gw{id}:7000"),
                    ..ClusterMember::default()
                },
            );
        }

        let data = DataDir::plain(dir.path());
        mark_removed(&data, &cluster, NodeId(2)).unwrap();
        set_old_data_aside(&data, "gw").unwrap();
        assert!(has_old_data(dir.path()));
        assert_eq!(former_members(&data), ["gw1:7000", "gw3:7000"]);
    }

    #[test]
    fn only_a_node_that_moves_to_a_restored_cluster_keeps_its_counts() {
        for is_moving in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let data = DataDir::plain(dir.path());
            assert!(snapshots::FILE.save(&data, b"null"));
            identity::write_file(&data, MARKER_FILE, &NodeId(7)).unwrap();
            if is_moving {
                fs::write(dir.path().join(crate::run::restored::MOVE_FILE), "").unwrap();
            }

            set_old_data_aside(&data, "gw").unwrap();
            assert_eq!(dir.path().join(snapshots::FILE.0).exists(), is_moving);
        }
    }

    #[test]
    fn a_node_that_rejoins_keeps_only_the_copies_of_statistics() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        fs::create_dir_all(data.join("traffic/minutes")).unwrap();
        fs::create_dir_all(data.join("traffic/copies")).unwrap();
        identity::write_file(&DataDir::plain(data), MARKER_FILE, &NodeId(7)).unwrap();
        assert!(!has_old_data(data));

        set_old_data_aside(&DataDir::plain(data), "gw").unwrap();
        assert!(has_old_data(data));
        let folders = [
            "traffic/copies",
            "traffic/minutes",
            "removed-7/traffic/minutes",
        ];
        assert_eq!(
            folders.map(|folder| data.join(folder).exists()),
            [true, false, true]
        );
    }
}

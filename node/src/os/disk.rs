//! Waits until the disk of the data directory accepts writes again.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use model::NodeId;

/// The time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);
/// The free space that a node needs to continue: more than a journal segment reserves at once.
const PROBE_BYTES: usize = 4 << 20;
/// The time between the restarts of two nodes whose disks recover together.
const STAGGER_INTERVAL: Duration = Duration::from_secs(5);
/// The number of distinct restart times. Further nodes share them.
const STAGGER_SLOTS: u32 = 7;

/// Waits until a test file can be written. If that fails at first, the node then also waits for its
/// turn: disks often recover together, and the nodes must not all close their ports at once.
pub(crate) async fn until_writable(data: PathBuf, node: NodeId) {
    let mut delay = Duration::ZERO;
    loop {
        let data = data.clone();
        let Ok(Err(error)) = tokio::task::spawn_blocking(move || probe(&data)).await else {
            break;
        };
        tracing::debug!(%error, "the disk does not accept writes yet");
        // Node ids begin at 1.
        let slot = u32::try_from(node.0.saturating_sub(1)).unwrap_or_default() % STAGGER_SLOTS;
        delay = STAGGER_INTERVAL * slot;
        tokio::time::sleep(INTERVAL).await;
    }
    tokio::time::sleep(delay).await;
}

fn probe(data: &Path) -> io::Result<()> {
    let path = data.join("probe");
    let written = File::create(&path).and_then(|mut file| {
        file.write_all(&vec![0; PROBE_BYTES])?;
        file.sync_all()
    });
    let removed = fs::remove_file(&path);
    written.and(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nodes_whose_disks_recover_together_take_turns() {
        let dir = tempfile::tempdir().unwrap();
        let disks = [dir.path().join("1"), dir.path().join("2")];
        let first = tokio::spawn(until_writable(disks[0].clone(), NodeId(1)));
        let second = tokio::spawn(until_writable(disks[1].clone(), NodeId(2)));
        // The paused clock advances only after both probes have failed.
        tokio::time::sleep(INTERVAL / 2).await;
        for disk in &disks {
            fs::create_dir(disk).unwrap();
        }

        tokio::time::sleep(STAGGER_INTERVAL).await;
        assert!(first.is_finished() && !second.is_finished());
        second.await.unwrap();
    }

    #[test]
    fn a_probe_leaves_no_file_and_returns_errors() {
        let dir = tempfile::tempdir().unwrap();
        probe(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(
            probe(&dir.path().join("gone")).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }
}

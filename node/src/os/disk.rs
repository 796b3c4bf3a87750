//! Waits until the disk of the data directory accepts writes again.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// The time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);
/// The free space that a node needs to continue: more than a journal segment reserves at once.
const PROBE_BYTES: usize = 4 << 20;

/// Waits until a test file can be written.
pub(crate) async fn until_writable(data: PathBuf) {
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        let data = data.clone();
        let probed = tokio::task::spawn_blocking(move || probe(&data)).await;
        match probed {
            Ok(Err(error)) => tracing::debug!(%error, "the disk does not accept writes yet"),
            Ok(Ok(())) | Err(_) => return,
        }
    }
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

    #[test]
    fn a_probe_leaves_no_file_and_returns_errors() {
        let dir = tempfile::tempdir().unwrap();
        probe(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(probe(&dir.path().join("gone")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

//! `SHA256SUMS` and its signature, which together cover all files of a release.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

/// Returns the files in `dist` that need a checksum, sorted by name.
pub(super) fn list_artifacts(sh: &Shell, dist: &Path) -> Result<Vec<PathBuf>> {
    let mut files = sh.read_dir(dist)?;
    files.retain(|file| {
        file.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("phalanx"))
    });
    Ok(files)
}

/// Fails if `key` is not an SSH key.
pub(super) fn check_key(sh: &Shell, key: &Path) -> Result<()> {
    cmd!(sh, "ssh-keygen -l -f {key}")
        .run()
        .context("--key needs ssh-keygen, and a file with an SSH key")
}

/// Writes `SHA256SUMS` into `dist`. With an SSH key, also writes `SHA256SUMS.sig`.
pub(super) fn write(sh: &Shell, dist: &Path, key: Option<&Path>) -> Result<()> {
    let artifacts = list_artifacts(sh, dist)?;
    let names = artifacts.iter().filter_map(|file| file.file_name());
    let _directory = sh.push_dir(dist);
    let checksums = cmd!(sh, "sha256sum {names...}").read()?;
    sh.write_file("SHA256SUMS", format!("{checksums}\n"))?;
    sh.remove_path("SHA256SUMS.sig")?;

    println!("These files are in {}:\n{checksums}", dist.display());
    match key {
        Some(key) => cmd!(sh, "ssh-keygen -Y sign -n file -f {key} SHA256SUMS").run()?,
        None => println!("They are not signed."),
    }
    Ok(())
}

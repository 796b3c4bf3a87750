//! An archive with only `gwctl`, for systems on which no node runs, such as macOS.

use std::{
    env::consts::{ARCH, OS},
    path::Path,
};

use anyhow::Result;
use xshell::{Shell, cmd};

use super::{VERSION, licenses};

/// Builds `gwctl` for this machine, and puts its archive into `folder`. The binary is linked
/// dynamically, because macOS has no static C library.
pub(super) fn build(sh: &Shell, folder: &Path) -> Result<()> {
    // Cargo would put its files for the profile into `target/dist`, which holds the release.
    let work = crate::target_dir().join("gwctl");
    cmd!(
        sh,
        "cargo build --locked --profile dist --package ctl --bin gwctl --target-dir {work}"
    )
    .run()?;

    let name = format!("gwctl-{VERSION}-{OS}-{ARCH}");
    let staging = sh.create_dir(work.join(&name))?;
    sh.copy_file(work.join("dist/gwctl"), &staging)?;
    licenses::write(sh, &staging)?;
    cmd!(sh, "{staging}/gwctl --version").run()?;

    sh.create_dir(folder)?;
    // These options are common to GNU tar and the tar of macOS.
    Ok(cmd!(sh, "tar -C {work} -czf {folder}/{name}.tar.gz {name}").run()?)
}

//! The debug build that all commands share.
//!
//! Cargo compiles a crate again for each set of features, and the selected packages and targets
//! decide the features. So all commands select the whole workspace, which has the same features as
//! the demo and `cargo test`.

use std::path::PathBuf;

use anyhow::Result;
use xshell::{Shell, cmd};

/// Builds all binaries and tests. Returns the directory of the binaries.
pub(crate) fn debug(sh: &Shell) -> Result<PathBuf> {
    build(sh, &["--tests"])
}

/// Builds all binaries. Returns their directory.
pub(crate) fn binaries(sh: &Shell) -> Result<PathBuf> {
    build(sh, &[])
}

fn build(sh: &Shell, tests: &[&str]) -> Result<PathBuf> {
    cmd!(sh, "cargo build --locked --workspace --bins {tests...}").run()?;
    Ok(crate::target_dir().join("debug"))
}

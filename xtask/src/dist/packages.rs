//! The .deb, the .rpm and the archive, with their SBOM. `node/Cargo.toml` lists the contents of the
//! packages.

use std::path::Path;

use anyhow::Result;
use xshell::{Shell, cmd};

use super::{VERSION, checksums, licenses, programs, sbom};
use crate::tools::{self, Tool};

/// Packages the binaries in `folder`, and replaces all artifacts in `dist` with the results.
pub(super) fn build(sh: &Shell, folder: &Path, dist: &Path) -> Result<()> {
    programs::check_version(sh, folder)?;
    tools::install(sh, &[Tool::CargoDeb, Tool::CargoGenerateRpm])?;
    sh.create_dir(dist)?;
    for old in checksums::list_artifacts(sh, dist)? {
        sh.remove_path(old)?;
    }

    // `node/Cargo.toml` hard-codes this path, so it can't follow CARGO_TARGET_DIR.
    let staging = crate::root().join("target/packages");
    stage_files(sh, folder, &staging)?;

    cmd!(
        sh,
        "cargo deb --quiet --package node --no-build --no-strip --output {dist}"
    )
    .run()?;
    cmd!(sh, "cargo generate-rpm --package node --output {dist}").run()?;

    let name = format!("phalanx-{VERSION}-linux-{}", std::env::consts::ARCH);
    let rename = format!(r"s|^\.|{name}|");
    cmd!(
        sh,
        "tar -C {staging} --owner 0 --group 0 --transform {rename} -czf {dist}/{name}.tar.gz ."
    )
    .run()?;
    sbom::write(sh, dist)
}

/// Replaces `staging` with the binaries in `folder` and all other files of a package.
fn stage_files(sh: &Shell, folder: &Path, staging: &Path) -> Result<()> {
    sh.remove_path(staging)?;
    programs::copy(sh, folder, staging)?;

    let manual = sh.create_dir(staging.join("manual"))?;
    for name in programs::NAMES {
        sh.cmd(staging.join(name))
            .arg("manual")
            .arg(&manual)
            .run()?;
    }

    let gwctl = staging.join("gwctl");
    for shell in ["bash", "zsh", "fish"] {
        let script = cmd!(sh, "{gwctl} completions {shell}").read()?;
        sh.write_file(
            staging.join(format!("completions/gwctl.{shell}")),
            format!("{script}\n"),
        )?;
    }

    for file in [
        "deploy/phalanx.service",
        "deploy/phalanx-announcer.service",
        "deploy/packages/settings.toml",
        "deploy/packages/announcer.env",
    ] {
        sh.copy_file(file, staging)?;
    }
    licenses::write(sh, staging)?;
    cmd!(sh, "chmod -R u=rwX,go=rX {staging}").quiet().run()?;
    Ok(())
}

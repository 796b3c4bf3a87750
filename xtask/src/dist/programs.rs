//! Static release builds of `gwnode` and `gwctl`, with or without profile-guided optimization
//! (docs/design/build.md#release-builds).
//!
//! The training load has the frequent cases in large numbers, and some of every policy, kind of
//! route and body. The benchmark against nginx uses other clients and requests, so that it stays
//! fair. PGO needs `llvm-profdata` of the compiler's LLVM version, and does not cover the C
//! libraries.
//!
//! Why not keep a profile in the repository: nobody can review that binary file, and the next
//! change makes it outdated.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use super::VERSION;
use crate::tools;

/// The binaries in a release.
pub(super) const NAMES: [&str; 2] = ["gwnode", "gwctl"];

/// The options of cargo that select the packages of the binaries. Both are always selected.
/// Otherwise the features, and with them the names of the functions in a profile, would differ.
pub(super) const PACKAGE_OPTIONS: [&str; 4] = ["--package", "gwnode", "--package", "ctl"];

/// Packed relocations make the binaries smaller, and need glibc 2.36 or later on the machine that
/// builds them.
const STATIC_FLAGS: &str = "-C target-feature=+crt-static -C link-arg=-Wl,-z,pack-relative-relocs";

/// Builds the binaries without PGO, and returns their directory.
pub(super) fn build(sh: &Shell) -> Result<PathBuf> {
    // Cargo would put its files for the profile into `target/dist`, which holds the release.
    compile(
        sh,
        &NAMES,
        "dist",
        &crate::target_dir().join("static"),
        None,
    )
}

/// Builds the binaries without optimization, as quickly as the demo. Returns their directory.
pub(super) fn build_debug(sh: &Shell) -> Result<PathBuf> {
    let target_dir = crate::target_dir().join("static");
    compile(sh, &NAMES, "dev", &target_dir, Some("-Cstrip=symbols"))
}

/// Profiles the training load, builds the binaries with that profile, and returns their directory.
pub(super) fn build_with_pgo(sh: &Shell) -> Result<PathBuf> {
    let profdata = tools::install_llvm(sh, "llvm-profdata")?;
    let work = crate::target_dir().join("pgo");
    let profiles = work.join("profiles");
    sh.remove_path(&profiles)?;
    sh.create_dir(&profiles)?;

    let flag = format!("-Cprofile-generate={}", profiles.display());
    let instrumented = compile(
        sh,
        &["gwnode"],
        "dist",
        &work.join("instrumented"),
        Some(&flag),
    )?;
    let microbench = crate::build::binaries(sh)?.join("microbench");
    cmd!(sh, "{microbench} training")
        .env("PHALANX_GWNODE", instrumented.join("gwnode"))
        .run()?;

    let raw_profiles = sh.read_dir(&profiles)?;
    let merged = work.join("merged.profdata");
    cmd!(sh, "{profdata} merge -o {merged} {raw_profiles...}").run()?;

    let flag = format!("-Cprofile-use={}", merged.display());
    compile(sh, &NAMES, "dist", &work.join("optimized"), Some(&flag))
}

/// Copies the binaries into the directory `to`, creating it if necessary.
pub(super) fn copy(sh: &Shell, from: &Path, to: &Path) -> Result<()> {
    let files = NAMES.map(|name| from.join(name));
    // Unlike a plain copy, `install` can replace a program that is running.
    Ok(cmd!(sh, "install -D --target-directory {to} {files...}")
        .quiet()
        .run()?)
}

/// Fails unless the binaries in `folder` have the version of the checkout.
pub(super) fn check_version(sh: &Shell, folder: &Path) -> Result<()> {
    for name in NAMES {
        let output = sh.cmd(folder.join(name)).arg("--version").read()?;
        ensure!(
            output.split_whitespace().nth(1) == Some(VERSION),
            "{} has {output}, but the checkout has version {VERSION}: run `cargo xtask dist \
             programs`",
            folder.display()
        );
    }
    Ok(())
}

/// Compiles these binaries with a Cargo profile below `target_dir`, and returns their directory.
fn compile(
    sh: &Shell,
    names: &[&str],
    profile: &str,
    target_dir: &Path,
    extra_flag: Option<&str>,
) -> Result<PathBuf> {
    let inherited = sh.var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = STATIC_FLAGS
        .split_whitespace()
        .chain(extra_flag)
        .chain(inherited.split_whitespace())
        .collect();

    // With an explicit target, the flags don't apply to build scripts and procedural macros.
    let host = read_rustc_property(sh, "host")?;
    cmd!(sh, "cargo build --locked --profile {profile}")
        .args(PACKAGE_OPTIONS)
        .args(names.iter().flat_map(|name| ["--bin", name]))
        .args(["--target", host.as_str()])
        .env("CARGO_TARGET_DIR", target_dir)
        // Unlike RUSTFLAGS, this variable allows spaces in the path of the profile.
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
        .run()?;
    let folder = if profile == "dev" { "debug" } else { profile };
    Ok(target_dir.join(host).join(folder))
}

/// Returns the value of a line of `rustc -vV`.
pub(super) fn read_rustc_property(sh: &Shell, name: &str) -> Result<String> {
    let output = cmd!(sh, "rustc -vV").read()?;
    let value = output
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
        .with_context(|| format!("`rustc -vV` printed no line for `{name}`"))?;
    Ok(value.to_owned())
}

//! Finds out whether this machine has io_uring, and checks the `unsafe` code that uses it.

use std::os::fd::RawFd;

use anyhow::Result;
use send_batch::Batch;
use xshell::{Shell, cmd};

/// Returns the reason why io_uring can't be used, or `None` if it can.
pub(crate) fn why_unavailable() -> Option<&'static str> {
    Batch::<RawFd>::with_io_uring()
        .is_err()
        .then_some("io_uring needs Linux 6.1, and seccomp or sysctl may forbid it")
}

/// Runs the tests of `send-batch` under AddressSanitizer.
pub(crate) fn run_sanitizer(sh: &Shell) -> Result<()> {
    // With `--target`, the flags don't apply to build scripts.
    let host = cmd!(sh, "rustc --print host-tuple").read()?;
    let folder = crate::target_dir().join("sanitizer");
    cmd!(sh, "cargo test --locked --package send-batch --lib --target {host} --target-dir {folder}")
        .args(["--", "--include-ignored"])
        .env("RUSTFLAGS", "-Zsanitizer=address")
        // Makes the stable toolchain accept a sanitizer.
        .env("RUSTC_BOOTSTRAP", "1")
        // A batch leaks its buffer on purpose when its ring fails.
        .env("ASAN_OPTIONS", "detect_leaks=0")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .run()?;
    Ok(())
}

//! Finds out whether this machine has io_uring, and checks the `unsafe` code that uses it.

use anyhow::Result;
use xshell::{Shell, cmd};

/// Returns the reason why io_uring can't be used, or `None` if it can.
#[cfg(target_os = "linux")]
pub(crate) fn why_unavailable() -> Option<&'static str> {
    send_batch::Batch::<std::os::fd::RawFd>::with_io_uring()
        .is_err()
        .then_some("io_uring needs Linux 6.1, and seccomp or sysctl may forbid it")
}

/// Returns the reason why io_uring can't be used.
#[cfg(not(target_os = "linux"))]
pub(crate) fn why_unavailable() -> Option<&'static str> {
    Some("io_uring needs Linux")
}

/// Runs the tests of `send-batch` under AddressSanitizer.
pub(crate) fn run_sanitizer(sh: &Shell) -> Result<()> {
    // With `--target`, the flags don't apply to build scripts.
    let host = cmd!(sh, "rustc --print host-tuple").read()?;
    let folder = crate::target_dir().join("sanitizer");
    cmd!(
        sh,
        "cargo test --locked --package send-batch --lib --target {host} --target-dir {folder}"
    )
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

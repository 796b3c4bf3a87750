//! Lets a panic end one operation instead of the process (docs/design/build.md#panics).
//!
//! Code that can survive a failed operation runs it in [`catch`], or in its wrappers for tasks and
//! threads. After [`install_hook`], every other panic aborts the process. So no task or thread ends
//! unnoticed, and consensus and storage never continue after a panic.
//!
//! The hook also applies to debug builds, and to the tasks that chitchat, hickory and tonic spawn.
//! A forgotten `catch` costs a restart, and never leaves a broken node. The price of unwinding is
//! larger binaries.
//!
//! | a panic in | costs |
//! |---|---|
//! | a request, with its policies, hooks and helper threads | 500, and an HTTP/1.1 connection |
//! | a response body, a connection or a handshake | this HTTP/2 stream, or this connection |
//! | an admin call, or a node's call that is not Raft's own | 500, or the gRPC status `internal` |
//! | the check of a change | 500, and nothing is changed |
//! | the installation of a config | the previous config stays, and `gwctl doctor` reports it |
//! | a health check, a DNS lookup, a mirrored request, a gossip datagram | this attempt |
//! | a batch of logouts, quota usage or traffic statistics | this batch |
//! | the task for providers, sinks, ACME, key rotation, expiry or `doctor` | its restart |
//! | consensus, storage, and all code without a `catch` | the process |
//!
//! Restarts of a task have a backoff.
//!
//! A starting node has no previous config. If its installation panics, the node serves no routes
//! and is not ready. It still takes part in the cluster, so the change can be undone.
//!
//! `phalanx_panics_total` counts each caught panic. The log gets at most 5 lines in 10 s for each
//! kind of operation, without a backtrace.
//!
//! The `fault` policy panics on request, and `cargo xtask bench panics` uses it on a release build.
//! Only debug builds can provoke a panic in a check or an installation.

mod report;
mod task;
mod thread;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    cell::Cell,
    panic::{self, AssertUnwindSafe, PanicHookInfo},
    sync::LazyLock,
};

pub use report::{Operation, Panic};
pub use task::{abort_on_panic, catch_future, contain, restart, spawn, spawn_blocking};
pub use thread::{CHECK_STACK_BYTES, STACK_BYTES, with_stack};

thread_local! {
    /// True while this thread runs inside of [`catch`].
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Makes every panic outside of [`catch`] abort the process, after the usual message. A panic
/// inside prints nothing, because [`Panic::report`] logs it.
pub fn install_hook() {
    panic::set_hook(Box::new(|info| {
        if !IS_CATCHING.get() {
            if let Some(resumed) = info.payload().downcast_ref::<Panic>() {
                resumed.log();
            }
            print(info);
            std::process::abort();
        }
        // Rust aborts if a destructor panics during unwinding. The cause must be logged here, or it
        // is lost.
        if !report::begin(info.location()) {
            print(info);
        }
    }));
}

/// True if objects with certain names cause faults, for cluster tests. Requires a debug build and
/// the environment variable `PHALANX_TEST_FAULTS`.
#[inline]
pub fn has_test_faults() -> bool {
    static IS_SET: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("PHALANX_TEST_FAULTS").is_some());
    cfg!(debug_assertions) && *IS_SET
}

/// Prints a panic like the default hook, which would wait forever for a blocked standard error.
fn print(info: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = match backtrace.status() {
        BacktraceStatus::Captured => format!("\nstack backtrace:\n{backtrace}"),
        _ => String::new(),
    };
    base::stderr::write_fatal(format_args!("thread '{name}' {info}{backtrace}"));
}

/// Runs `work`, and returns its panic as an error.
///
/// Destructors run as if `work` had returned early. So permits and counters that are released on
/// drop stay right, but the data that `work` was changing may be inconsistent.
///
/// # Errors
/// The panic of `work`.
#[inline]
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(outer);
    result.map_err(Panic::new)
}

/// Runs `work`. If it panics, the log line contains `key=value`. This costs nothing without a
/// panic.
#[inline]
pub fn with_label<'v, T>(
    key: &'static str,
    value: impl Fn() -> &'v str,
    work: impl FnOnce() -> T,
) -> T {
    struct OnUnwind<F: Fn()>(F);

    impl<F: Fn()> Drop for OnUnwind<F> {
        fn drop(&mut self) {
            self.0();
        }
    }

    let guard = OnUnwind(|| report::add_label(key, value()));
    let output = work();
    std::mem::forget(guard);
    output
}

#[cfg(test)]
mod tests;

//! Lets a panic end one operation instead of the process (ADR 0077).
//!
//! Code that can survive a failed operation runs it in [`catch`], or in its wrappers for tasks and
//! threads. After [`install_hook`], every other panic aborts the process. So no task or thread ends
//! unnoticed, and consensus and storage never continue after a panic.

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

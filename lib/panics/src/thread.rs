//! The stack sizes of threads. A stack overflow can't be caught: it aborts the process.

use std::thread;

use crate::catch;

/// The stack of every thread that compiles, uses or drops a config, in bytes.
pub const STACK_BYTES: usize = 8 << 20;
/// The stack size for checking a change, in bytes. It is smaller so that a change that barely
/// passes the check can't overflow the stack when all nodes install it at once.
pub const CHECK_STACK_BYTES: usize = STACK_BYTES / 4;

/// Runs `work` on a new thread with this name and stack size, and blocks until it ends.
///
/// # Panics
/// A panic of `work` continues in the caller. Also panics if no thread can be started.
pub fn with_stack<T: Send>(name: &str, stack_bytes: usize, work: impl FnOnce() -> T + Send) -> T {
    let builder = thread::Builder::new()
        .name(name.to_owned())
        .stack_size(stack_bytes);
    let result = thread::scope(|scope| {
        let worker = builder
            .spawn_scoped(scope, || catch(work))
            .expect("the system can start a thread");
        worker.join().expect("the thread catches its panics")
    });
    result.unwrap_or_else(|panic| panic.resume())
}

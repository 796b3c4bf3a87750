//! The daemon `gwnode`, which runs one node of a cluster.

use std::{thread, time::Duration};

use libmimalloc_sys::{mi_arenas_purge, mi_option_purge_delay, mi_option_set_default};

/// mimalloc needs about 7 % less CPU per request than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long freed pages are kept for reuse. With 10 ms, requests cause page faults.
const PURGE_DELAY_MS: std::ffi::c_long = 100;
/// mimalloc returns freed pages only during later frees. Without a timer, an idle node keeps 40 MB
/// more after it has applied 10,000 routes.
const PURGE_INTERVAL: Duration = Duration::from_secs(5);

fn main() -> std::process::ExitCode {
    #[expect(unsafe_code, reason = "a function of a C library")]
    // SAFETY: The option exists, and no other thread runs yet.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MS);
    }
    // Without the thread, the node only needs more memory.
    let _ = thread::Builder::new()
        .name("purge".to_owned())
        .spawn(return_freed_pages);
    node::main(policies_standard::standard())
}

#[expect(
    clippy::disallowed_methods,
    reason = "a timer, with no condition to wait for"
)]
fn return_freed_pages() {
    loop {
        thread::sleep(PURGE_INTERVAL);
        #[expect(unsafe_code, reason = "a function of a C library")]
        // SAFETY: It takes no arguments, and any thread may call it.
        unsafe {
            mi_arenas_purge();
        }
    }
}

//! The daemon `gwnode`, which runs one node of a cluster.

/// mimalloc needs about 7 % less CPU per request than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long freed pages are kept for reuse. With the default of a second, a node keeps 25 MB more
/// after it has applied 10,000 routes, because only later frees return the pages. With 10 ms,
/// requests cause page faults.
const PURGE_DELAY_MS: std::ffi::c_long = 100;

fn main() -> std::process::ExitCode {
    #[expect(unsafe_code, reason = "a function of a C library")]
    // SAFETY: The option exists, and no other thread runs yet.
    unsafe {
        libmimalloc_sys::mi_option_set_default(
            libmimalloc_sys::mi_option_purge_delay,
            PURGE_DELAY_MS,
        );
    }
    node::main(policies_standard::standard())
}

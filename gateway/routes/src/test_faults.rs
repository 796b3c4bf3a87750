//! Lets cluster tests crash or block a node, by the name of a route. See
//! [`panics::has_test_faults`].

use model::Name;

/// Aborts the process if the route `abort-compiler` is compiled.
#[inline]
pub(crate) fn trigger_while_compiling(route: &Name) {
    if panics::has_test_faults() && route.as_str() == "abort-compiler" {
        std::process::abort();
    }
}

/// Aborts the process for a request of the route `abort-worker`. Blocks this thread forever for a
/// request of the route `block-worker`.
#[inline]
pub fn trigger_while_serving(route: &Name) {
    if !panics::has_test_faults() {
        return;
    }
    match route.as_str() {
        "abort-worker" => std::process::abort(),
        "block-worker" => loop {
            std::thread::park();
        },
        _ => {}
    }
}

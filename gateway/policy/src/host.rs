//! What a host needs to compile and run policies. The proxy and `testkit` are hosts. A policy type
//! needs nothing from this module.

pub use gateway_core::support::{
    freshness::Moment,
    helper::THREADS_MAX,
    packed::{PackError, pack},
};
use http::{HeaderMap, HeaderValue, header};

use crate::credential_source::remove_cookies;
pub use crate::{
    catalog::{
        Registration,
        compiler::{CompileResult, Compiler},
        grouped::{GroupedPolicy, build_override},
    },
    facts::variables::{Fact, request_facts},
    request::{
        exchange::Resume,
        hooks::queue::HookQueue,
        parts::{Environment, RoutedRequest},
        snapshot::Snapshot,
    },
};

/// Removes the cookies whose names begin with this prefix.
pub fn remove_cookies_with_prefix(headers: &mut HeaderMap, prefix: &str) {
    // Searching is faster than splitting, and most requests have no such cookie.
    let has_any =
        |line: &HeaderValue| memchr::memmem::find(line.as_bytes(), prefix.as_bytes()).is_some();
    if headers.get_all(header::COOKIE).iter().any(has_any) {
        remove_cookies(headers, |pair| pair.starts_with(prefix.as_bytes()));
    }
}

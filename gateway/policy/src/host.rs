//! What a host needs to compile and run policies. The proxy and `testkit` are hosts. A policy type
//! needs nothing from this module.

use base::cookie;
pub use gateway_core::support::{freshness::Moment, helper::THREADS_MAX};
use http::{HeaderMap, HeaderValue, header};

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
use crate::{credential_source::remove_cookies, notes::PrivateCookies};

/// Removes and returns the [private cookies](crate::PolicyType::PRIVATE_COOKIES) with these
/// prefixes. A host calls this before anything else reads the request.
pub fn take_private_cookies(headers: &mut HeaderMap, prefixes: &[&str]) -> Option<PrivateCookies> {
    // Searching is faster than splitting, and most requests have no such cookie.
    let occurs = |prefix: &&str| {
        let mut lines = headers.get_all(header::COOKIE).iter();
        lines.any(|line| memchr::memmem::find(line.as_bytes(), prefix.as_bytes()).is_some())
    };
    if !prefixes.iter().any(occurs) {
        return None;
    }

    let is_private = |pair: &[u8]| {
        let name = pair.split(|byte| *byte == b'=').next().unwrap_or_default();
        name.contains(&b'.')
            && prefixes
                .iter()
                .any(|prefix| name.starts_with(prefix.as_bytes()))
    };
    let pairs: Vec<&[u8]> = cookie::pairs(headers)
        .filter(|pair| is_private(pair))
        .collect();
    let line = pairs.join(&b"; "[..]);
    remove_cookies(headers, is_private);

    let mut line = HeaderValue::from_maybe_shared(bytes::Bytes::from(line)).ok()?;
    line.set_sensitive(true);
    Some(PrivateCookies(HeaderMap::from_iter([(
        header::COOKIE,
        line,
    )])))
}

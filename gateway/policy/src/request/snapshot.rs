//! Finds out what a policy has changed in a request, by comparing it before and after the policy.
//! Caches treat each change that no [`Declaration`] covers as specific to the client
//! (docs/design/policies.md#undeclared-changes).
//!
//! The comparison costs two copies of the headers, so it is skipped for a complete declaration. It
//! ignores `Accept-Encoding`, `If-None-Match` and ranges of bytes, which select only a form or a
//! part of the same page.
//!
//! - Why not track each write in `Exchange`: every policy would pay, and would lose the plain
//!   `HeaderMap`.
//! - Why not `Vary` instead of `private`: nobody knows which headers an undeclared policy has read.
//! - Why not put changed headers into the key of a shared page: with a new value for each request,
//!   even `public` pages would never be hits.

use gateway_core::message::changed_body::remove_byte_range;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

use crate::{Declaration, Exchange, notes::PersonalChanges};

/// The parts of a request that a policy can change.
#[derive(Debug)]
pub struct Snapshot {
    headers: HeaderMap,
    request_line: RequestLine,
    has_body: bool,
    caller: Option<CallerSummary>,
    hook_count: usize,
}

/// The parts of the request line that policies can replace.
#[derive(Debug, PartialEq)]
struct RequestLine {
    new_method: Option<Method>,
    new_path: Option<String>,
    query: Option<String>,
}

/// Enough of a caller to notice that a policy has extended it. The consumer is in the headers.
#[derive(Debug, PartialEq)]
struct CallerSummary {
    group_count: usize,
    has_token: bool,
}

impl Snapshot {
    pub(crate) fn take(exchange: &Exchange<'_>) -> Self {
        let mut headers = exchange.headers.clone();
        // Leave out headers that can't make a response personal: they select only a form or a part
        // of the same page.
        headers.remove(header::ACCEPT_ENCODING);
        headers.remove(header::IF_NONE_MATCH);
        remove_byte_range(&mut headers);

        Self {
            headers,
            request_line: RequestLine {
                new_method: exchange.new_method.clone(),
                new_path: exchange.new_path.clone(),
                query: exchange.query.as_deref().map(str::to_owned),
            },
            has_body: exchange.body.is_some(),
            caller: exchange.caller.as_ref().map(|caller| CallerSummary {
                group_count: caller.groups.len(),
                has_token: caller.token.is_some(),
            }),
            hook_count: exchange.hooks.count(),
        }
    }

    /// Adds the changes since the snapshot to the note [`PersonalChanges`]. `declaration` belongs
    /// to the policy that has made them.
    pub fn note_changes(&self, declaration: &Declaration, exchange: &mut Exchange<'_>) {
        let after = Self::take(exchange);
        let headers = self.changed_headers(&after);

        // A body may change while it streams, which no snapshot shows. So any body counts as
        // changed, but only for the safe methods, whose responses shared caches store.
        let has_cacheable_body = exchange.method.is_safe() && (self.has_body || after.has_body);
        let is_other_resource = self.request_line != after.request_line
            || headers.contains(&header::HOST)
            || has_cacheable_body;
        let is_identified = is_other_resource || !headers.is_empty() || self.caller != after.caller;
        let has_hook = self.hook_count != after.hook_count && !declaration.marks_personal_responses;

        if is_identified || has_hook {
            let changes: &mut PersonalChanges = exchange.hooks.notes.get_or_insert_default();
            changes.headers.extend(headers);
            changes.is_identified |= is_identified;
            changes.is_private |= is_other_resource || has_hook;
        }
    }

    /// Returns the names of the headers that were added, written or removed.
    fn changed_headers(&self, after: &Self) -> Vec<HeaderName> {
        let added = after
            .headers
            .keys()
            .filter(|name| !self.headers.contains_key(*name));
        let changed = self
            .headers
            .keys()
            .filter(|name| !self.has_same_lines(after, name));
        added.chain(changed).cloned().collect()
    }

    /// True if nobody has written this header between the snapshots.
    ///
    /// Clones of a value share its bytes, so pointers are compared instead of contents. This also
    /// detects a policy that sets an identity header to the very value that the client has sent.
    fn has_same_lines(&self, after: &Self, name: &HeaderName) -> bool {
        let old = self.headers.get_all(name);
        let new = after.headers.get_all(name);
        let address = |value: &HeaderValue| std::ptr::from_ref(value.as_bytes());
        old.iter().map(address).eq(new.iter().map(address))
    }
}

//! Finds out what a policy has changed in a request. See ADR 0102.

use gateway_core::message::changed_body::remove_byte_range;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

use crate::{Declaration, Exchange, notes::PersonalChanges};

/// The parts of a request that a policy can change.
#[derive(Debug)]
pub struct Snapshot {
    headers: HeaderMap,
    /// The new method, the new path and the query.
    request_line: (Option<Method>, Option<String>, Option<String>),
    has_body: bool,
    /// The number of the caller's groups, and whether it has a token. The consumer is in the
    /// headers.
    caller: Option<(usize, bool)>,
    hook_count: usize,
}

impl Snapshot {
    pub(crate) fn take(exchange: &Exchange<'_>) -> Self {
        let mut headers = exchange.headers.clone();
        // Targets never get these cookies. The other headers select only a form or a part of the
        // same page.
        exchange.directory.remove_private_cookies(&mut headers);
        headers.remove(header::ACCEPT_ENCODING);
        headers.remove(header::IF_NONE_MATCH);
        remove_byte_range(&mut headers);

        let query = exchange.query.as_deref().map(str::to_owned);
        Self {
            headers,
            request_line: (
                exchange.new_method.clone(),
                exchange.new_path.clone(),
                query,
            ),
            has_body: exchange.body.is_some(),
            caller: exchange
                .caller
                .as_ref()
                .map(|caller| (caller.groups.len(), caller.token.is_some())),
            hook_count: exchange.hooks.count(),
        }
    }

    /// Adds the changes since the snapshot to the note [`PersonalChanges`]. `declaration` is that
    /// of the policy that has made them.
    pub fn note_changes(&self, declaration: &Declaration, exchange: &mut Exchange<'_>) {
        let after = Self::take(exchange);
        let added = after
            .headers
            .keys()
            .filter(|name| !self.headers.contains_key(*name));
        let changed = self
            .headers
            .keys()
            .filter(|name| !self.has_same_lines(&after, name));
        let headers: Vec<HeaderName> = added.chain(changed).cloned().collect();

        // A body may change while it streams, but shared caches store only the responses to safe
        // methods.
        let is_other_resource = self.request_line != after.request_line
            || headers.contains(&header::HOST)
            || (exchange.method.is_safe() && (self.has_body || after.has_body));
        let is_identified = is_other_resource || !headers.is_empty() || self.caller != after.caller;
        let has_hook = self.hook_count != after.hook_count && !declaration.marks_personal_responses;
        if is_identified || has_hook {
            let changes = exchange
                .hooks
                .notes
                .get_or_insert_default::<PersonalChanges>();
            changes.headers.extend(headers);
            changes.is_identified |= is_identified;
            changes.is_private |= is_other_resource || has_hook;
        }
    }

    /// True if nobody has written this header between the snapshots. Copies of a value share its
    /// bytes, so the addresses also reveal an identity that a policy sets and the client has sent
    /// too.
    fn has_same_lines(&self, after: &Self, name: &HeaderName) -> bool {
        let old = self.headers.get_all(name);
        let new = after.headers.get_all(name);
        // The removal of private cookies writes `Cookie` anew.
        if *name == header::COOKIE {
            return old == new;
        }
        let address = |value: &HeaderValue| std::ptr::from_ref(value.as_bytes());
        old.iter().map(address).eq(new.iter().map(address))
    }
}

//! Prepares requests for the cache: decides whether the cache handles a request, normalizes the
//! request, and builds its key.

use std::sync::Arc;

use base::clock::Timestamp;
use cache_engine::{Unstorable, condition, variant};
use http::{HeaderMap, HeaderValue, header};
use policy::{
    Dependence, Exchange,
    message::{changed_body::counts_bytes, headers, reading},
    notes::{MayBeCompressed, PersonalChanges},
    remaining_chain::Effect,
};

use super::{Cache, signed};
use crate::{
    key::{self, KeyBytes},
    store::entry::Entry,
};

/// A request that the cache handles.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) key: KeyBytes,
    /// True if the request has credentials and the cache entry would be shared with other callers.
    pub(super) must_be_public: bool,
    /// The deadline for waiting on other fetches.
    pub(super) wait_deadline: Timestamp,
    /// The number of fetches that the request has waited for.
    pub(super) waits: usize,
    /// The response for which the request has waited, if it is another variant or was purged.
    pub(super) awaited: Option<Arc<Entry>>,
    /// The number of the newest purge when the request arrived.
    pub(super) newest_known_purge: u64,
    /// Set after waiting for a response that was then purged: the newest purge number that the
    /// response survived. Requests with the same number share the next fetch.
    pub(super) purged_after: Option<u64>,
    /// True if a `compress` policy may compress the response.
    pub(super) may_be_compressed: bool,
}

impl Cache {
    /// Returns how this policy and the rest of the route change messages. This includes the
    /// policy's own settings: once `public` is removed, the pages stored under it must not be
    /// served.
    pub(super) fn effect(&self, exchange: &Exchange<'_>) -> Effect {
        exchange.remaining.effect(&self.name, exchange).and(Effect {
            version: self.version,
            ..Effect::default()
        })
    }

    /// Prepares a request for the cache.
    ///
    /// # Errors
    /// The reason why the cache does not handle the request.
    pub(super) fn prepare_request(
        &self,
        exchange: &mut Exchange<'_>,
    ) -> Result<Request, Unstorable> {
        let effect = self.effect(exchange);
        if !self.node.is_on() {
            return Err(Unstorable::Off);
        }
        // The response may depend on more of the request than the key contains.
        if effect.dependence > self.settings.dependence() {
            return Err(Unstorable::Personal);
        }
        if !is_plain_read(exchange) {
            return Err(Unstorable::Request);
        }
        let query = exchange.query.as_deref();
        if signed::could_break(exchange.headers, query, &self.settings.query) {
            return Err(Unstorable::Signed);
        }

        self.normalize_query(exchange);
        normalize_headers(exchange.headers);

        let owners = &self.settings.owners;
        let mut key =
            key::key(exchange, effect.version, owners).ok_or(Unstorable::UnknownCaller)?;
        if self.settings.dependence() == Dependence::Caller {
            key::write_identity(exchange, owners, effect.dependence, &mut key);
        }

        Ok(Request {
            key,
            must_be_public: self.must_be_public(exchange),
            wait_deadline: exchange.now.truncate_to_millis() + self.node.wait_timeout,
            waits: 0,
            awaited: None,
            newest_known_purge: self.node.purges.newest(),
            purged_after: None,
            may_be_compressed: exchange.hooks.notes.get::<MayBeCompressed>().is_some()
                && exchange.headers.contains_key(header::ACCEPT_ENCODING),
        })
    }

    /// Applies the `query` setting to the request itself, so that the target sees the same query
    /// as the key.
    fn normalize_query(&self, exchange: &mut Exchange<'_>) {
        let Some(query) = &exchange.query else {
            return;
        };
        let keyed_query = self.settings.query.apply(query);
        if *keyed_query != **query {
            exchange.query = (!keyed_query.is_empty()).then(|| keyed_query.into_owned().into());
        }
    }

    /// True if the request has credentials, and its response could be stored for other callers.
    fn must_be_public(&self, exchange: &Exchange<'_>) -> bool {
        let has_header = |name| exchange.headers.contains_key(name);
        if exchange.remaining.has_login() || has_header(header::COOKIE) {
            return true;
        }

        let is_stored_per_caller = self.settings.dependence() == Dependence::Caller;
        match &exchange.caller {
            // The key includes the caller, but not an unverified `Authorization` meant for the
            // target.
            Some(caller) if is_stored_per_caller => {
                has_header(header::AUTHORIZATION) && !caller.has_checked_authorization
            }
            Some(_) => true,
            None => has_other_identity(exchange),
        }
    }
}

/// True if a target could identify the client although no policy has authenticated a caller: by a
/// client certificate, by an earlier policy's changes, or by a header.
fn has_other_identity(exchange: &Exchange<'_>) -> bool {
    let identity_headers = key::identity_headers(exchange);
    let identifies = |name| headers::identifies_client(name) || identity_headers.contains(name);
    let changes = exchange.hooks.notes.get::<PersonalChanges>();
    exchange.certificate.is_some()
        || changes.is_some_and(|changes| changes.is_identified)
        || exchange.headers.keys().any(identifies)
}

/// True if a stored response can answer this GET or HEAD request.
fn is_plain_read(exchange: &Exchange<'_>) -> bool {
    // Neither the key nor a background request has a path or method that an earlier policy has set.
    if exchange.new_path.is_some() || exchange.new_method.is_some() {
        return false;
    }
    let headers = &*exchange.headers;
    if exchange.body.is_some() || headers.contains_key(header::UPGRADE) {
        return false;
    }

    let has_only_byte_ranges = headers.get_all(header::RANGE).iter().all(counts_bytes);
    has_only_byte_ranges
        && !overrides_method(exchange)
        && !condition::has_write_precondition(headers)
}

/// Normalizes `Host` and `Accept-Encoding`. The target gets the new values too, so that its
/// response depends only on the key. For example, it may put the host into links.
fn normalize_headers(headers: &mut HeaderMap) {
    if let Some(host) = headers.get_mut(header::HOST)
        && host.as_bytes().iter().any(u8::is_ascii_uppercase)
        && let Ok(lower) = HeaderValue::from_bytes(&host.as_bytes().to_ascii_lowercase())
    {
        *host = lower;
    }

    if headers.contains_key(header::ACCEPT_ENCODING) {
        let encodings = variant::common_encodings(headers);
        if let Ok(value) = base::header_value::from_text(&*encodings)
            && !value.is_empty()
        {
            headers.insert(header::ACCEPT_ENCODING, value);
        } else {
            headers.remove(header::ACCEPT_ENCODING);
        }
    }
}

/// True if the request has a method override. The key does not include it, so any value counts: a
/// target could refuse even `get`.
fn overrides_method(exchange: &Exchange<'_>) -> bool {
    if exchange.headers.keys().any(reading::is_method_override) {
        return true;
    }
    let query = exchange.query.as_deref();
    // The list has the real method, and one entry for each override.
    reading::methods(exchange.method.as_str(), query, exchange.headers).len() > 1
}

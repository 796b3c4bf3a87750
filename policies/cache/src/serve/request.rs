//! Prepares requests for the cache.

use std::sync::Arc;

use base::clock::Timestamp;
use cache_engine::{Unstorable, condition, variant};
use http::{HeaderValue, header};
use policy::{
    Dependence, Exchange,
    message::{changed_body::counts_bytes, headers, reading},
    notes::{MayBeCompressed, PersonalChanges},
    remaining_chain::Effect,
};

use super::Cache;
use crate::{
    key::{self, KeyBytes},
    store::entry::Entry,
};

/// A request that the cache handles.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) key: KeyBytes,
    /// True if the request has credentials and the cache entry would be shared with other callers.
    pub(super) needs_consent: bool,
    /// The deadline for waiting on other fetches.
    pub(super) waits_until: Timestamp,
    pub(super) waits: usize,
    /// The response for which the request has waited, if it is another variant or was purged.
    pub(super) other: Option<Arc<Entry>>,
    /// The number of the newest purge when the request arrived.
    pub(super) known_purge: u64,
    /// Set after waiting for a response that was then purged: the newest purge number that the
    /// response survived. Requests with the same number share the next fetch.
    pub(super) purged_after: Option<u64>,
    /// True if a `compress` policy may compress the response.
    pub(super) is_compressed: bool,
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
    pub(super) fn read(&self, exchange: &mut Exchange<'_>) -> Result<Request, Unstorable> {
        let effect = self.effect(exchange);
        if !self.node.is_on() {
            return Err(Unstorable::Off);
        }
        if effect.dependence > self.settings.dependence() {
            return Err(Unstorable::Personal);
        }

        // Neither the key nor a background request has a path or method that an earlier policy has
        // set.
        if exchange.body.is_some()
            || exchange.new_path.is_some()
            || exchange.new_method.is_some()
            || exchange.headers.contains_key(header::UPGRADE)
            || !exchange
                .headers
                .get_all(header::RANGE)
                .iter()
                .all(counts_bytes)
            || overrides_method(exchange)
            || condition::has_write_precondition(exchange.headers)
        {
            return Err(Unstorable::Request);
        }

        // The target never sees these cookies, so they can't personalize the response.
        exchange.directory.remove_private_cookies(exchange.headers);
        if let Some(query) = &exchange.query {
            let counted = self.settings.query.apply(query);
            if *counted != **query {
                exchange.query = (!counted.is_empty()).then(|| counted.into_owned().into());
            }
        }
        if let Some(host) = exchange.headers.get_mut(header::HOST)
            && host.as_bytes().iter().any(u8::is_ascii_uppercase)
            && let Ok(lower) = HeaderValue::try_from(host.as_bytes().to_ascii_lowercase())
        {
            // The target gets this spelling too, because it may put the host into links.
            *host = lower;
        }
        if exchange.headers.contains_key(header::ACCEPT_ENCODING) {
            // Forward the normalized value too, so that the response depends only on what is keyed.
            match HeaderValue::try_from(&*variant::common_encodings(exchange.headers)) {
                Ok(value) if !value.is_empty() => {
                    drop(exchange.headers.insert(header::ACCEPT_ENCODING, value))
                }
                _ => {
                    exchange.headers.remove(header::ACCEPT_ENCODING);
                }
            }
        }

        let owners = &self.settings.owners;
        let mut key =
            key::key(exchange, effect.version, owners).ok_or(Unstorable::UnknownCaller)?;
        if self.settings.dependence() == Dependence::Caller {
            key::write_identity(exchange, owners, effect.dependence, &mut key);
        }
        Ok(Request {
            key,
            needs_consent: self.needs_consent(exchange),
            waits_until: exchange.now.truncate_to_millis() + self.node.wait_timeout,
            waits: 0,
            other: None,
            known_purge: self.node.purges.newest(),
            purged_after: None,
            is_compressed: exchange.hooks.notes.get::<MayBeCompressed>().is_some()
                && exchange.headers.contains_key(header::ACCEPT_ENCODING),
        })
    }

    /// True if the request has credentials, and its response could be stored for other callers.
    fn needs_consent(&self, exchange: &Exchange<'_>) -> bool {
        let has = |name| exchange.headers.contains_key(name);
        if exchange.remaining.has_login() || has(header::COOKIE) {
            return true;
        }

        let is_own_copy = self.settings.dependence() == Dependence::Caller;
        match &exchange.caller {
            // The key includes the caller, but not an unverified `Authorization` meant for the
            // target.
            Some(caller) if is_own_copy => {
                has(header::AUTHORIZATION) && !caller.has_checked_authorization
            }
            Some(_) => true,
            None => {
                let names = key::identity_headers(exchange);
                let identifies = |name| headers::identifies_client(name) || names.contains(name);
                let changes = exchange.hooks.notes.get::<PersonalChanges>();
                exchange.certificate.is_some()
                    || changes.is_some_and(|changes| changes.is_identified)
                    || exchange.headers.keys().any(identifies)
            }
        }
    }
}

/// True if the request has a method override. The key does not include it, so any value counts: a
/// target could refuse even `get`.
fn overrides_method(exchange: &Exchange<'_>) -> bool {
    exchange.headers.keys().any(reading::is_method_override)
        || reading::methods(
            exchange.method.as_str(),
            exchange.query.as_deref(),
            exchange.headers,
        )
        .len()
            > 1
}

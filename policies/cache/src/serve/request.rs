//! Prepares requests for the cache.

use std::sync::Arc;

use cache::{Unstorable, condition, variant};
use gateway_core::message::{headers, reading};
use http::{HeaderValue, header};
use policy::{exchange::Exchange, remaining_chain::Effect};

use super::Cache;
use crate::{
    key::{self, KeyBytes},
    store::entry::Entry,
};

/// A request that the cache handles.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) key: KeyBytes,
    /// True if the request says who sends it, and the copy is not only for this caller.
    pub(super) needs_consent: bool,
    /// Until when the request waits for others, in milliseconds since the Unix epoch.
    pub(super) waits_until_ms: u64,
    pub(super) waits: usize,
    /// The response for which the request has waited, if it is another variant or was purged.
    pub(super) other: Option<Arc<Entry>>,
    /// The number of the newest purge when the request arrived.
    pub(super) known_purge: u64,
    /// Set if the request has waited for a purged response: the number of the newest purge that the
    /// response is known to have survived. Requests with the same number share the next fetch.
    pub(super) purged_after: Option<u64>,
    /// True if a `compress` policy may compress the response.
    pub(super) is_compressed: bool,
}

impl Cache {
    /// Returns how this policy and the rest of the route change messages. The settings of the policy count
    /// too: after someone has removed `public`, the pages that it has allowed must not be used.
    pub(super) fn effect(&self, exchange: &Exchange<'_>) -> Effect {
        exchange.remaining.effect(&self.name).and(Effect { version: self.version, is_personal: false })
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
        if effect.is_personal {
            return Err(Unstorable::Personal);
        }
        if exchange.body.is_some()
            || exchange.headers.contains_key(header::UPGRADE)
            || overrides_method(exchange)
            || condition::is_for_target(exchange.headers)
        {
            return Err(Unstorable::Request);
        }
        // The target does not get them, so they don't make the response personal.
        exchange.directory.remove_private_cookies(exchange.headers);
        if let Some(query) = &exchange.query {
            let counted = self.settings.query.apply(query);
            if *counted != **query {
                exchange.query = (!counted.is_empty()).then(|| counted.into_owned().into());
            }
        }
        if exchange.headers.contains_key(header::ACCEPT_ENCODING) {
            // The target gets the same value, so that it can't answer to more than is compared.
            match HeaderValue::try_from(&*variant::common_encodings(exchange.headers)) {
                Ok(value) if !value.is_empty() => {
                    drop(exchange.headers.insert(header::ACCEPT_ENCODING, value))
                }
                _ => drop(exchange.headers.remove(header::ACCEPT_ENCODING)),
            }
        }
        Ok(Request {
            key: key::key(exchange, effect.version, &self.settings.owners)
                .ok_or(Unstorable::UnknownCaller)?,
            needs_consent: self.needs_consent(exchange),
            waits_until_ms: exchange.now_us / 1000 + self.node.wait_ms,
            waits: 0,
            other: None,
            known_purge: self.node.purges.newest(),
            purged_after: None,
            is_compressed: exchange.hooks.is_compressed()
                && exchange.headers.contains_key(header::ACCEPT_ENCODING),
        })
    }

    /// True if the request says who sends it, and its response could be stored for others.
    fn needs_consent(&self, exchange: &Exchange<'_>) -> bool {
        let has = |name| exchange.headers.contains_key(name);
        if exchange.remaining.has_login() || has(header::COOKIE) {
            return true;
        }
        let is_own_copy = self.settings.owners.iter().any(key::Owner::is_caller);
        match &exchange.caller {
            // The key has the caller. But nobody has checked a credential that is only for the target.
            Some(caller) if is_own_copy => has(header::AUTHORIZATION) && !caller.has_checked_authorization,
            Some(_) => true,
            None => exchange.certificate.is_some() || exchange.headers.keys().any(headers::identifies_client),
        }
    }
}

/// True if a target can take the request for one with another method. The key has no such header, so its
/// value does not matter: a target could refuse even `get`.
fn overrides_method(exchange: &Exchange<'_>) -> bool {
    exchange.headers.keys().any(reading::is_method_override)
        || reading::methods(exchange.method.as_str(), exchange.query.as_deref(), exchange.headers).len() > 1
}

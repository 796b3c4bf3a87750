//! Caches the auth service's approvals.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::digest::{Context, SHA256};
use http::{HeaderName, HeaderValue, header::COOKIE};
use policy::Exchange;

use super::Approval;
use crate::digest_cache::DigestCache;

/// The memory for the cached decisions of a policy.
const BYTES_MAX: u64 = 4 * 1024 * 1024;
/// An estimate of the memory for each decision, besides its headers.
const OVERHEAD_BYTES: usize = 512;

/// A part of a request on which the service's answer depends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeyPart {
    Header(HeaderName),
    Method,
    /// The path and the query.
    Path,
    Address,
}

impl KeyPart {
    /// Parses `method`, `path`, `address` or the name of a header.
    pub(super) fn from_text(text: &str) -> Option<Self> {
        match text {
            "method" => Some(Self::Method),
            "path" => Some(Self::Path),
            "address" => Some(Self::Address),
            name => HeaderName::from_bytes(name.as_bytes())
                .ok()
                .map(Self::Header),
        }
    }
}

/// Identifies requests for which the service gives the same answer.
pub(super) type RequestDigest = [u8; 32];

/// The cached decisions of a policy.
#[derive(Debug)]
pub(super) struct Decisions {
    by: Vec<KeyPart>,
    ttl: Duration,
    accepted: DigestCache<Approval>,
}

impl Decisions {
    pub(super) fn new(by: Vec<KeyPart>, ttl: Duration) -> Self {
        Self {
            by,
            ttl,
            accepted: DigestCache::new(BYTES_MAX),
        }
    }

    /// Returns the cache key of a request, or `None` if it has none of the key's headers: the
    /// service must then have decided on something else. The service may also decide by
    /// `service_values`, the values of `service_headers`.
    pub(super) fn digest(
        &self,
        exchange: &Exchange<'_>,
        service_values: &[HeaderValue],
    ) -> Option<RequestDigest> {
        let mut context = Context::new(&SHA256);
        let mut has_header = false;
        // The length prefix keeps the values unambiguous.
        let mut add = |bytes: &[u8]| {
            context.update(&bytes.len().to_le_bytes());
            context.update(bytes);
        };

        // The service always sees the scheme and host, so they are always part of the key.
        let scheme = exchange.arrival.scheme(exchange.headers);
        add(scheme.as_str().as_bytes());
        add(exchange.host.as_bytes());
        for value in service_values {
            add(value.as_bytes());
        }

        let headers = exchange.headers_with_credentials();
        for part in &self.by {
            match part {
                KeyPart::Header(name) => {
                    // The service may decide by the identity headers of a login, so people must not
                    // share an approval.
                    if name == COOKIE {
                        let session = exchange.private_cookies().get(COOKIE);
                        let session = session.map(HeaderValue::as_bytes).unwrap_or_default();
                        has_header |= !session.is_empty();
                        add(session);
                    }

                    let values = headers.get_all(name);
                    has_header |= values.iter().next().is_some();
                    add(&values.iter().count().to_le_bytes());
                    for value in &values {
                        add(value.as_bytes());
                    }
                }
                KeyPart::Method => add(exchange.method.as_str().as_bytes()),
                KeyPart::Path => {
                    add(exchange.path.as_bytes());
                    let query = exchange.query_with_credentials();
                    add(query.as_deref().unwrap_or_default().as_bytes());
                }
                KeyPart::Address => add(exchange.client.for_service()?.to_string().as_bytes()),
            }
        }

        let mut digest = RequestDigest::default();
        digest.copy_from_slice(context.finish().as_ref());
        has_header.then_some(digest)
    }

    pub(super) fn get(&self, digest: &RequestDigest) -> Option<Arc<Approval>> {
        self.accepted.get(digest)
    }

    pub(super) fn insert(&self, digest: RequestDigest, approval: Arc<Approval>) {
        let bytes = approval
            .taken
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum::<usize>();
        // Each header is stored twice: for the target, and as a claim.
        let weight = 2 * bytes + OVERHEAD_BYTES;
        self.accepted.insert(digest, approval, weight, self.ttl);
    }
}

//! Derives the site from a browser's headers.

use model::route::Scheme;
use policy::{
    Exchange,
    message::{forwarded, host, oauth::is_loopback},
};

/// The site that a browser has asked for.
#[derive(Debug, Clone)]
pub(super) struct Site {
    /// The normalized host, without a port.
    pub(super) host: String,
    /// The origin, such as `https://shop.example`.
    pub(super) origin: String,
}

impl Site {
    /// Returns the site of a request. Returns `None` for a request without a host, which only
    /// HTTP/1.0 has.
    pub(super) fn new(exchange: &Exchange<'_>) -> Option<Self> {
        let authority = forwarded::requested_authority(exchange.headers)?;
        let host = host::canonical(&authority)?.into_owned();
        // Assume HTTPS, which the cookies require: a proxy in front may terminate TLS. Localhost is
        // exempt, for tests.
        let is_local = is_loopback(&host) || host.ends_with(".localhost");
        let is_plain = is_local && exchange.arrival.scheme(exchange.headers) == Scheme::Http;
        let scheme = if is_plain { "http" } else { "https" };
        Some(Self {
            host,
            origin: format!("{scheme}://{authority}"),
        })
    }
}

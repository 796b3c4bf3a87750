//! Derives the site and the kind of request from a browser's headers.

use http::{HeaderName, Method, header};
use model::route::Scheme;
use policy::{
    Exchange,
    message::{forwarded, host, oauth::is_loopback},
};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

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

fn header_text<'e>(exchange: &'e Exchange<'_>, name: HeaderName) -> Option<&'e str> {
    exchange.headers.get(name)?.to_str().ok()
}

/// True for a page navigation. False for requests from scripts, and for subresources.
pub(super) fn is_navigation(exchange: &Exchange<'_>) -> bool {
    match header_text(exchange, SEC_FETCH_MODE) {
        Some(mode) => mode == "navigate",
        None => {
            *exchange.method == Method::GET
                && header_text(exchange, header::ACCEPT)
                    .is_some_and(|types| types.contains("text/html"))
        }
    }
}

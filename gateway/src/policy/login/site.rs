//! What the headers of a browser say about its request.

use http::{HeaderName, Method, header};
use model::route::Scheme;

use crate::{
    message::{forwarded::X_FORWARDED_HOST, host},
    policy::{exchange::Exchange, provider::is_loopback},
};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The longest path with a query to which people return after a login, in bytes.
const RETURN_BYTES_MAX: usize = 1_024;

/// The site that a browser has asked for.
#[derive(Debug, Clone)]
pub(super) struct Site {
    /// The host in its normal form, without a port.
    pub(super) host: String,
    /// The beginning of its URLs, such as `https://shop.example`.
    pub(super) origin: String,
}

impl Site {
    /// Returns the site of a request. Returns `None` for a request without a host, which only HTTP/1.0 has.
    pub(super) fn new(exchange: &Exchange<'_>) -> Option<Self> {
        // Only trusted proxies can send the first one.
        let authority = [X_FORWARDED_HOST, header::HOST].iter().find_map(|name| {
            let authorities = exchange.headers.get(name)?.to_str().ok()?;
            let first = authorities.split(',').next()?.trim().to_ascii_lowercase();
            let host = host::canonical(&first)?.into_owned();
            Some((first, host))
        });
        let (authority, host) = authority?;
        // A proxy that ends TLS may be in front of the gateway, and browsers only keep the cookies over
        // HTTPS. The exception are programs on the same machine, for tests.
        let is_local = is_loopback(&host) || host.ends_with(".localhost");
        let is_plain = is_local && exchange.arrival.scheme(exchange.headers) == Scheme::Http;
        let scheme = if is_plain { "http" } else { "https" };
        Some(Self { host, origin: format!("{scheme}://{authority}") })
    }
}

fn text<'e>(exchange: &'e Exchange<'_>, name: HeaderName) -> Option<&'e str> {
    exchange.headers.get(name)?.to_str().ok()
}

/// True if a person opens a page. False for requests of scripts, and for images and other parts of pages.
pub(super) fn opens_page(exchange: &Exchange<'_>) -> bool {
    match text(exchange, SEC_FETCH_MODE) {
        Some(mode) => mode == "navigate",
        None => {
            let accepts_html =
                || text(exchange, header::ACCEPT).is_some_and(|types| types.contains("text/html"));
            *exchange.method == Method::GET && accepts_html()
        }
    }
}

/// True if a page of another site has caused a request that can change something. The browser adds the
/// cookies of a WebSocket whichever page has opened it.
pub(super) fn is_forged(exchange: &Exchange<'_>) -> bool {
    let is_harmless =
        matches!(*exchange.method, Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE)
            && !exchange.headers.contains_key(header::SEC_WEBSOCKET_KEY);
    if is_harmless {
        return false;
    }
    if let Some(site) = text(exchange, SEC_FETCH_SITE) {
        return site == "cross-site";
    }
    // Old browsers, and those without HTTPS.
    exchange.headers.get(header::ORIGIN).is_some_and(|origin| {
        let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        let host = authority.and_then(|(_, authority)| host::canonical(authority));
        host.as_deref() != Site::new(exchange).as_ref().map(|site| &*site.host)
    })
}

/// Returns the path to which a person returns after a login.
pub(super) fn return_path(exchange: &Exchange<'_>) -> String {
    // A raw path can begin with two slashes, which browsers take for the beginning of another host.
    // They remove the dot segment again.
    let dot = if exchange.path.starts_with("//") { "/." } else { "" };
    let path = format!("{dot}{}", exchange.path);
    match &exchange.query {
        Some(query) if path.len() + query.len() < RETURN_BYTES_MAX => format!("{path}?{query}"),
        _ if path.len() <= RETURN_BYTES_MAX => path,
        _ => "/".to_owned(),
    }
}

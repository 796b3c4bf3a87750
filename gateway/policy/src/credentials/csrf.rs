//! Protection against cross-site request forgery (CSRF). Browsers attach cookies, Basic credentials
//! and client certificates automatically, no matter which page caused the request.

use base::media_type;
use gateway_core::message::{forwarded, reading, reason::Reason, refusal::Refusal};
use http::{HeaderName, HeaderValue, Method, header};
use model::{Code, route::Scheme};

pub use crate::hooks::OriginAccess;
use crate::{credential_source::CredentialSource, exchange::Exchange};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Checks that no cross-origin page changes state with a credential that the browser has added by
/// itself.
///
/// # Errors
/// The response to a forged request.
pub fn check(sources: &[CredentialSource], exchange: &Exchange<'_>) -> Result<(), Refusal> {
    let is_forged = |source: &CredentialSource| {
        matches!(
            source,
            CredentialSource::Cookie(_) | CredentialSource::Basic | CredentialSource::Certificate
        ) && is_cross_origin(exchange)
            && can_change_state(exchange)
            && source.has_credential(exchange)
            && !is_permitted(source, exchange)
    };
    if !sources.iter().any(is_forged) {
        return Ok(());
    }
    let text = "A page of another origin has sent this request, and the route does not allow that origin to use \
                credentials (CORS).";
    Err(Refusal::new(Code::Denied, Reason::OriginDenied, text))
}

/// True if a page of another origin has caused the request. That includes other hosts of the same site.
pub fn is_cross_origin(exchange: &Exchange<'_>) -> bool {
    if let Some(site) = exchange.headers.get(SEC_FETCH_SITE) {
        // `none` means that the person has typed the address, or has opened a bookmark.
        return site != "same-origin" && site != "none";
    }
    // Browsers omit `Sec-Fetch-Site` without HTTPS, and some omit it for WebSockets.
    let origin = exchange.headers.get(header::ORIGIN);
    origin.is_some_and(|origin| !origin.to_str().is_ok_and(|origin| is_own_origin(origin, exchange)))
}

fn is_own_origin(origin: &str, exchange: &Exchange<'_>) -> bool {
    let (authority, default_port) = match origin.split_once("://") {
        // A proxy in front of the gateway may terminate TLS, so the request can look like plain
        // HTTP.
        Some(("https", authority)) => (authority, ":443"),
        Some(("http", authority)) if exchange.arrival.scheme(exchange.headers) == Scheme::Http => {
            (authority, ":80")
        }
        _ => return false,
    };
    let own = forwarded::requested_authority(exchange.headers);
    own.is_some_and(|own| own == authority || own.strip_suffix(default_port) == Some(authority))
}

/// True for unsafe methods (RFC 9110, section 9.2.1), WebSockets, and requests that override their method.
fn can_change_state(exchange: &Exchange<'_>) -> bool {
    !exchange.method.is_safe()
        || exchange.headers.contains_key(header::SEC_WEBSOCKET_KEY)
        || reading::methods(exchange.method.as_str(), exchange.query.as_deref(), exchange.headers).len() > 1
}

fn is_permitted(source: &CredentialSource, exchange: &Exchange<'_>) -> bool {
    match exchange.hooks.origin_access() {
        OriginAccess::None => false,
        // The preflight has forbidden the browser to add credentials, so the page has set this header itself.
        OriginAccess::WithoutCredentials => *source == CredentialSource::Basic && needs_preflight(exchange),
        OriginAccess::WithCredentials => true,
    }
}

/// True if browsers certainly send a request with this method and content type only after a preflight.
fn needs_preflight(exchange: &Exchange<'_>) -> bool {
    match *exchange.method {
        Method::GET | Method::HEAD => false,
        // Forms, pings and reports have other types, and need no preflight.
        Method::POST => {
            let kind = exchange.headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
            kind.is_some_and(|kind| media_type::essence(kind).eq_ignore_ascii_case(b"application/json"))
        }
        _ => true,
    }
}

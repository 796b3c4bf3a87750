//! Protection against cross-site request forgery (CSRF). Browsers attach cookies, Basic credentials
//! and client certificates automatically, no matter which page caused the request.

use base::media_type;
use http::{HeaderValue, Method, header};
use model::Code;
use policy::{
    Exchange, Reason, Refusal, credential_source::CredentialSource, message::reading,
    notes::OriginAccess,
};

use crate::credential_source::has_credential;

/// Checks that no cross-origin page changes state with a credential that the browser has added by
/// itself.
///
/// # Errors
/// The response to a forged request.
pub(crate) fn check(sources: &[CredentialSource], exchange: &Exchange<'_>) -> Result<(), Refusal> {
    if !sources.iter().any(|source| is_forged(source, exchange)) {
        return Ok(());
    }

    let text = "A page of another origin has sent this request, and the route does not allow that \
                origin to use credentials (CORS).";
    Err(Refusal::new(Code::Denied, Reason::OriginDenied, text))
}

/// True if a cross-origin page uses the credential in this source without permission.
fn is_forged(source: &CredentialSource, exchange: &Exchange<'_>) -> bool {
    let is_added_by_browser = matches!(
        source,
        CredentialSource::Cookie(_) | CredentialSource::Basic | CredentialSource::Certificate
    );
    let is_at_risk =
        is_added_by_browser && exchange.is_cross_origin() && can_change_state(exchange);
    is_at_risk && has_credential(source, exchange) && !is_permitted(source, exchange)
}

/// True for unsafe methods (RFC 9110, section 9.2.1), WebSockets, and requests that override their
/// method.
fn can_change_state(exchange: &Exchange<'_>) -> bool {
    if !exchange.method.is_safe() || exchange.headers.contains_key(header::SEC_WEBSOCKET_KEY) {
        return true;
    }
    let query = exchange.query.as_deref();
    let methods = reading::methods(exchange.method.as_str(), query, exchange.headers);
    methods.len() > 1
}

/// True if the route's `cors` policy lets the request's origin use this credential.
fn is_permitted(source: &CredentialSource, exchange: &Exchange<'_>) -> bool {
    let access = exchange.hooks.notes.get::<OriginAccess>();
    match access.copied().unwrap_or_default() {
        OriginAccess::None => false,
        // The preflight has forbidden the browser to add credentials, so the page has set this
        // header itself.
        OriginAccess::WithoutCredentials => {
            *source == CredentialSource::Basic && needs_preflight(exchange)
        }
        OriginAccess::WithCredentials => true,
    }
}

/// True if browsers certainly send a request with this method and content type only after a
/// preflight.
fn needs_preflight(exchange: &Exchange<'_>) -> bool {
    match *exchange.method {
        Method::GET | Method::HEAD => false,
        // Forms, pings and reports have other types, and need no preflight.
        Method::POST => {
            let content_type = exchange
                .headers
                .get(header::CONTENT_TYPE)
                .map(HeaderValue::as_bytes);
            content_type.is_some_and(|content_type| {
                media_type::essence(content_type).eq_ignore_ascii_case(b"application/json")
            })
        }
        _ => true,
    }
}

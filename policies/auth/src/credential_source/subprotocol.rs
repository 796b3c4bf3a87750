//! Credentials in `Sec-WebSocket-Protocol`. It is the only header of a WebSocket handshake that a
//! web page can set.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::SEC_WEBSOCKET_PROTOCOL};
use policy::{
    Hooks, ResponseBody, ResponseFacts, ResponseHook, Violations, credential_source::Subprotocol,
};

/// The subprotocols that a client offers, by their meaning.
#[derive(Default)]
struct Offer<'h> {
    /// The entries that contain a credential.
    credentials: Vec<&'h [u8]>,
    /// The entry that announces the credential.
    marker: Option<&'h [u8]>,
    /// The entries for the target.
    others: Vec<&'h [u8]>,
}

/// Reports an error at this path if browsers can't send the text (RFC 6455, section 4.1).
pub(super) fn check(source: &Subprotocol, path: &str, violations: &mut Violations) {
    let (Subprotocol::Prefix(text) | Subprotocol::Base64url(text) | Subprotocol::After(text)) =
        source;
    let is_token = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    let is_empty_marker = text.is_empty() && matches!(source, Subprotocol::After(_));
    if !is_token || is_empty_marker {
        let message = format!(
            "{text:?} is not valid in a subprotocol: use letters, digits, `.`, `-` and `_`"
        );
        violations.add(path.to_owned(), message);
    }
}

/// Sorts the offered entries. With `after: token`, the offer `chat, token, abc` has the marker
/// `token`, the credential `abc`, and the other entry `chat`.
fn parse_offer<'h>(source: &Subprotocol, headers: &'h HeaderMap) -> Offer<'h> {
    let mut entries = headers
        .get_all(SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|entry| !entry.is_empty());

    let mut offer = Offer::default();
    while let Some(entry) = entries.next() {
        match source {
            Subprotocol::Prefix(text) | Subprotocol::Base64url(text)
                if entry.starts_with(text.as_bytes()) =>
            {
                offer.credentials.push(entry);
            }
            Subprotocol::After(text) if entry == text.as_bytes() => {
                offer.marker = Some(entry);
                offer.credentials.extend(entries.next());
            }
            _ => offer.others.push(entry),
        }
    }
    offer
}

/// Returns the credentials of a request. An item is `None` if it can't be decoded.
pub(super) fn credentials<'h>(
    source: &Subprotocol,
    headers: &'h HeaderMap,
) -> Vec<Option<Cow<'h, [u8]>>> {
    let decode = |entry: &'h [u8]| match source {
        Subprotocol::Prefix(text) => entry.get(text.len()..).map(Cow::Borrowed),
        Subprotocol::Base64url(text) => URL_SAFE_NO_PAD
            .decode(entry.get(text.len()..)?)
            .ok()
            .map(Cow::Owned),
        Subprotocol::After(_) => Some(Cow::Borrowed(entry)),
    };
    parse_offer(source, headers)
        .credentials
        .into_iter()
        .map(decode)
        .collect()
}

/// Makes sure that the response selects a subprotocol. Browsers fail the connection if they have
/// offered some and get none.
pub(super) fn ensure_selection(source: &Subprotocol, headers: &HeaderMap, hooks: &mut Hooks) {
    let offer = parse_offer(source, headers);
    let Some(credential) = offer.credentials.first().copied() else {
        return;
    };
    // The selection must be one of the offered entries. Echoing the credential is the last resort.
    let fallback = offer
        .marker
        .or(offer.others.first().copied())
        .unwrap_or(credential);
    if let Ok(mut value) = HeaderValue::from_bytes(fallback) {
        value.set_sensitive(true);
        hooks.on_response(SelectSubprotocol(value));
    }
}

/// Removes the credential from a request, and keeps the other subprotocols.
pub(super) fn remove(source: &Subprotocol, headers: &mut HeaderMap) {
    let offer = parse_offer(source, headers);
    if offer.credentials.is_empty() {
        return;
    }

    let remaining = HeaderValue::from_bytes(&offer.others.join(&b", "[..]))
        .ok()
        .filter(|remaining| !remaining.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(remaining) = remaining {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, remaining);
    }
}

/// Selects this subprotocol if the target accepts a WebSocket without selecting one.
#[derive(Debug)]
struct SelectSubprotocol(HeaderValue);

impl ResponseHook for SelectSubprotocol {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        let is_open = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_open && !response.headers().contains_key(SEC_WEBSOCKET_PROTOCOL) {
            response
                .headers_mut()
                .insert(SEC_WEBSOCKET_PROTOCOL, self.0);
        }
    }
}

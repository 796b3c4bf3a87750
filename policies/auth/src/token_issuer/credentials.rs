//! The client credentials of a token request: the name of a consumer, and its API key.

use base::percent;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, header};
use model::Name;
use policy::{Exchange, message::matcher::parameter};

use super::TokenError;
use crate::identity::Allow;

/// Returns the consumer and the name of its key.
///
/// # Errors
/// If the credentials are not valid or sent in two ways (RFC 6749, section 2.3), or if `allow`
/// lacks the consumer.
pub(super) fn check(
    exchange: &Exchange<'_>,
    form: &str,
    allow: Option<&Allow>,
) -> Result<(Name, Name), TokenError> {
    let form_client = field(form, "client_id")?;
    let form_secret = field(form, "client_secret")?;
    let (client, secret) = match read_basic_credentials(exchange.headers)? {
        Some(_) if !form_secret.is_empty() => {
            return Err(TokenError::Request(
                "Send the credentials once: in Authorization or in the form.",
            ));
        }
        Some(credentials) => credentials,
        None => (form_client, form_secret),
    };

    let directory = exchange.directory;
    let key = directory.key(&secret).ok_or(TokenError::Client)?;
    let consumer = directory.consumer(key.consumer.as_str());
    let is_allowed = consumer.is_some_and(|(name, consumer)| {
        !consumer.disabled && allow.is_none_or(|allow| allow.contains(name, &consumer.groups))
    });
    if key.consumer.as_str() != client || key.is_expired(exchange.now) || !is_allowed {
        return Err(TokenError::Client);
    }

    exchange.directory.record_use(key, exchange.now);
    Ok((key.consumer.clone(), key.name()))
}

/// Returns a form field, or an empty string if it is missing.
pub(super) fn field(form: &str, name: &str) -> Result<String, TokenError> {
    let value = parameter(Some(form), name).unwrap_or_default().into_owned();
    String::from_utf8(value)
        .map_err(|_| TokenError::Request("The form has a value that is not UTF-8."))
}

/// Returns the credentials in `Authorization: Basic`. Both parts are encoded like fields of a form
/// (RFC 6749, section 2.3.1).
fn read_basic_credentials(headers: &HeaderMap) -> Result<Option<(String, String)>, TokenError> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    let text = value.to_str().map_err(|_| TokenError::Client)?;
    let (scheme, encoded) = text.split_once(' ').ok_or(TokenError::Client)?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(TokenError::Client);
    }

    let bytes = STANDARD
        .decode(encoded.trim())
        .map_err(|_| TokenError::Client)?;
    let decoded = String::from_utf8(bytes).map_err(|_| TokenError::Client)?;
    let (client, secret) = decoded.split_once(':').ok_or(TokenError::Client)?;
    let decode = |text: &str| {
        String::from_utf8(percent::decode_form(text).into_owned()).map_err(|_| TokenError::Client)
    };
    Ok(Some((decode(client)?, decode(secret)?)))
}

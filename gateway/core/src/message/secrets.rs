//! Stored secrets in requests to targets: their values, and the rules that keep them from others.
//!
//! Errors name the secret, but never contain its value. A missing secret gives no value and no
//! error, because `model` reports dangling references.

use http::{HeaderName, HeaderValue, Request, Uri};
use model::{NamedSecret, Objects, SecretText, TextOrSecret};

use crate::{
    message::{
        changes::{self, CompiledHeaders},
        error::ErrorResponse,
        query_changes::CompiledQuery,
        query_edit, reading,
    },
    support::violations::Violations,
};

/// The secrets of a config.
pub type Secrets = Objects<NamedSecret>;

/// The maximum size of a secret in a request, with its prefix.
const BYTES_MAX: usize = 16 << 10;

/// Returns the prefix and the value of a secret. `path` is the path of the field in the config.
pub fn text(spec: &SecretText, secrets: &Secrets, path: &str, violations: &mut Violations) -> Option<String> {
    let text = [spec.prefix.as_str(), secrets.get(&spec.secret)?.spec.value.0.as_str()].concat();
    if text.len() > BYTES_MAX {
        let message = format!("the secret {} is too long: a request can carry at most 16 KiB", spec.secret);
        violations.add(path.to_owned(), message);
        return None;
    }
    Some(text)
}

/// Returns a secret as the value of a header. The value is marked as sensitive.
pub fn header_value(
    spec: &SecretText,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Option<HeaderValue> {
    let text = text(spec, secrets, path, violations)?;
    // RFC 9110, section 5.5.
    let is_trimmed = text.trim_matches([' ', '\t']).len() == text.len();
    let Some(mut value) = HeaderValue::from_str(&text).ok().filter(|_| is_trimmed) else {
        let message = format!(
            "the secret {} can't be sent in a header: with its prefix, it must have no line breaks, no \
             other control characters, and no spaces at its ends",
            spec.secret
        );
        violations.add(path.to_owned(), message);
        return None;
    };
    value.set_sensitive(true);
    Some(value)
}

/// Returns the value of a header whose text has no expressions.
pub fn fixed_header_value(
    spec: &TextOrSecret,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Option<HeaderValue> {
    match spec {
        TextOrSecret::Text(text) => changes::header_value(text, path, violations),
        TextOrSecret::Secret(secret) => header_value(secret, secrets, path, violations),
    }
}

/// Checks that a request may carry a credential of the gateway.
///
/// # Errors
/// If a target can read the method as TRACE. The response would show the request to the client (RFC
/// 9110, section 9.3.8).
pub fn refuse_trace<B>(request: &Request<B>) -> Result<(), ErrorResponse> {
    let methods = reading::methods(request.method().as_str(), request.uri().query(), request.headers());
    // TRACK is the name in IIS.
    let is_echo =
        |method: &[u8]| method.eq_ignore_ascii_case(b"TRACE") || method.eq_ignore_ascii_case(b"TRACK");
    let is_refused = methods.iter().flatten().any(is_echo);
    if is_refused { Err(ErrorResponse::NO_TRACE) } else { Ok(()) }
}

/// Where a route or its policies have added secrets to a request.
#[derive(Debug, Default)]
pub struct AddedSecrets {
    /// The names of the headers with secrets.
    headers: Vec<HeaderName>,
    /// The names of the query parameters with secrets.
    parameters: Vec<String>,
}

impl AddedSecrets {
    /// Records the secrets in these changes.
    pub fn record(&mut self, headers: &CompiledHeaders, query: &CompiledQuery) {
        self.headers.extend(headers.secret_names().cloned());
        self.parameters.extend(query.secret_names().map(str::to_owned));
    }

    /// True if there are no secrets.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty() && self.parameters.is_empty()
    }

    /// Removes the headers and parameters with secrets from a copy of the request.
    pub fn remove_from<B>(&self, copy: &mut Request<B>) {
        for name in &self.headers {
            copy.headers_mut().remove(name);
        }
        if !self.parameters.is_empty() {
            let is_secret = |name: &str| self.parameters.iter().any(|secret| secret == name);
            let query = query_edit::without(copy.uri().query().unwrap_or_default(), is_secret).join("&");
            let mark = if query.is_empty() { "" } else { "?" };
            let target = format!("{}{mark}{query}", copy.uri().path());
            *copy.uri_mut() = Uri::try_from(target).unwrap_or_default();
        }
    }
}

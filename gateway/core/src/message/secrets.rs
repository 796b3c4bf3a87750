//! Stored secrets in requests to targets: their values, and the rules that keep them from others.
//!
//! Errors name the secret, but never contain its value. A missing secret gives no value and no
//! error, because `model` reports dangling references.

use std::borrow::Cow;

use expression::Scope;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, header};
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

/// Returns the revisions that have last changed these secrets. They stand for the values in a
/// version of the config, so that a cache drops the responses that an old value has fetched.
pub fn revisions<'n>(
    names: impl Iterator<Item = &'n model::Name>,
    stored: &Secrets,
) -> Vec<model::Revision> {
    names
        .filter_map(|name| Some(stored.get(name)?.changed))
        .collect()
}

/// The maximum size of a secret in a request, with its prefix.
const BYTES_MAX: usize = 16 * 1024;

/// Returns the scope in which expressions may also use `secret('NAME')`. Use it only for fields in
/// which `model::expressions` finds the references. Otherwise a new value would have no effect.
pub fn extend_scope(scope: &Scope, secrets: &Secrets) -> Scope {
    let secrets = secrets.clone();
    scope
        .clone()
        .secrets(move |name| Some(secrets.get(name)?.spec.value.0.as_bytes().to_vec()))
}

/// Returns the prefix and the value of a secret. `path` is the path of the field in the config.
pub fn text(
    spec: &SecretText,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Option<String> {
    let value = &secrets.get(&spec.secret)?.spec.value.0;
    let text = [spec.prefix.as_str(), value.as_str()].concat();
    if text.len() > BYTES_MAX {
        let message = format!(
            "the secret {} is too long: a request can carry at most 16 KiB",
            spec.secret
        );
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
    // Receivers strip white space at both ends of a value (RFC 9110, section 5.5).
    let is_trimmed = text.trim_matches([' ', '\t']).len() == text.len();
    if is_trimmed && let Ok(mut value) = base::header_value::from_text(&text) {
        value.set_sensitive(true);
        return Some(value);
    }

    let message = format!(
        "the secret {} can't be sent in a header: with its prefix, it must have no line breaks, \
         no other control characters, and no spaces at its ends",
        spec.secret
    );
    violations.add(path.to_owned(), message);
    None
}

/// Returns the value of a header whose text has no expressions.
pub fn fixed_header_value(
    spec: &TextOrSecret,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Option<HeaderValue> {
    match spec {
        TextOrSecret::Text(text) if model::template::seems_to_have_expression(text) => {
            let message = "can't have expressions, because it is the same for all requests: \
                           write a fixed text, or use `request.headers.set` of a route. If the \
                           braces are literal, put the text into a stored secret";
            violations.add(path.to_owned(), message.to_owned());
            None
        }
        TextOrSecret::Text(text) => changes::header_value(text, path, violations),
        TextOrSecret::Secret(secret) => header_value(secret, secrets, path, violations),
    }
}

/// Checks that a request may carry a credential of the gateway.
///
/// # Errors
///
/// Fails if a target can read the method as TRACE. The response would show the request to the
/// client (RFC 9110, section 9.3.8).
pub fn refuse_trace<B>(request: &Request<B>) -> Result<(), ErrorResponse> {
    let methods = reading::methods(
        request.method().as_str(),
        request.uri().query(),
        request.headers(),
    );

    // TRACK is the name in IIS.
    let is_echo = |method: &[u8]| {
        method.eq_ignore_ascii_case(b"TRACE") || method.eq_ignore_ascii_case(b"TRACK")
    };
    let is_refused = methods.iter().flatten().any(is_echo);
    if is_refused {
        Err(ErrorResponse::NO_TRACE)
    } else {
        Ok(())
    }
}

/// Where a route or its policies have added secrets to a request.
#[derive(Debug, Clone, Default)]
pub struct AddedSecrets {
    /// The names of the headers with secrets.
    pub headers: Vec<HeaderName>,
    /// The names of the query parameters with secrets.
    pub parameters: Vec<String>,
}

impl AddedSecrets {
    /// For a request without secrets.
    pub const NONE: &'static Self = &Self {
        headers: Vec::new(),
        parameters: Vec::new(),
    };

    /// Records the secrets in these changes.
    pub fn record(&mut self, headers: &CompiledHeaders, query: &CompiledQuery) {
        self.headers.extend(headers.secret_names().cloned());
        self.parameters
            .extend(query.secret_names().map(str::to_owned));
    }

    /// True if there are no secrets.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty() && self.parameters.is_empty()
    }

    /// Returns the headers of the request that have no secrets.
    pub fn visible_headers<'h>(&self, headers: &'h HeaderMap) -> Cow<'h, HeaderMap> {
        let mut visible = Cow::Borrowed(headers);
        for name in &self.headers {
            visible.to_mut().remove(name);
        }
        visible
    }

    /// Returns the query of the request without the parameters that have secrets.
    pub fn visible_query<'q>(&self, query: &'q str) -> Cow<'q, str> {
        if self.parameters.is_empty() {
            return query.into();
        }
        let is_secret = |name: &str| self.parameters.iter().any(|secret| secret == name);
        query_edit::without(query, is_secret).join("&").into()
    }

    /// Removes the headers and parameters with secrets from a copy of the request.
    pub fn remove_from<B>(&self, copy: &mut Request<B>) {
        for name in &self.headers {
            copy.headers_mut().remove(name);
        }
        if !self.parameters.is_empty() {
            let target = copy
                .uri()
                .path_and_query()
                .map_or("/", |target| target.as_str());
            let visible = self.without_parameters(target);
            // If the result is invalid, fall back to `/` rather than keep a secret.
            *copy.uri_mut() = Uri::try_from(visible).unwrap_or_default();
        }
    }

    /// Removes the parameters with secrets from the URLs in the headers of a response. Redirects
    /// and links to further pages often repeat the query.
    pub fn remove_from_urls(&self, response: &mut HeaderMap) {
        const WITH_URLS: [HeaderName; 4] = [
            header::LOCATION,
            header::CONTENT_LOCATION,
            header::LINK,
            header::REFRESH,
        ];
        if self.parameters.is_empty() {
            return;
        }

        for (name, value) in response {
            if !WITH_URLS.contains(name) {
                continue;
            }
            let text = String::from_utf8_lossy(value.as_bytes());
            // A query ends at a fragment, or at the `>` in `</a?key=1>; rel=next, </b?key=1>`.
            let redacted: String = text
                .split_inclusive(['>', '#'])
                .map(|url| self.without_parameters(url))
                .collect();
            if redacted != text {
                // If the result is invalid, send an empty value rather than the secret.
                *value =
                    base::header_value::from_text(redacted).unwrap_or(HeaderValue::from_static(""));
            }
        }
    }

    /// Removes the parameters with secrets from a text that ends with a query, and maybe with `>`
    /// or `#`. If `key` has a secret, `</a?key=1&page=2>` becomes `</a?page=2>`.
    fn without_parameters(&self, text: &str) -> String {
        let Some((before_query, rest)) = text.split_once('?') else {
            return text.to_owned();
        };
        let query_len = rest.trim_end_matches(['>', '#']).len();
        let (query, delimiter) = rest.split_at(query_len);
        let visible = self.visible_query(query);
        let question_mark = if visible.is_empty() { "" } else { "?" };
        format!("{before_query}{question_mark}{visible}{delimiter}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_in_a_response_lose_their_secrets() {
        let added = AddedSecrets {
            headers: Vec::new(),
            parameters: vec!["key".to_owned()],
        };
        for (name, sent, expected) in [
            (header::LOCATION, "/a/?key=s#b", "/a/#b"),
            (
                header::LINK,
                "</a?p=2&key=s>; rel=next, </a?key=s&p=9>",
                "</a?p=2>; rel=next, </a?p=9>",
            ),
        ] {
            let mut headers =
                HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(sent))]);
            added.remove_from_urls(&mut headers);
            assert_eq!(headers[name], expected);
        }
    }
}

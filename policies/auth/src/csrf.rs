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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::with_request;

    /// True if this request is refused, when it has a cookie and Basic credentials, and a page of
    /// another site has sent it.
    fn is_refused(source: CredentialSource, access: OriginAccess, head: &str) -> bool {
        let credentials = "cookie: t=a\nauthorization: Basic YTpi\nx-key: a";
        let head = format!("{head}\nsec-fetch-site: cross-site\n{credentials}");
        with_request(&head, |exchange| {
            exchange.hooks.notes.insert(access);
            check(&[CredentialSource::Bearer, source], exchange).is_err()
        })
    }

    #[test]
    fn only_credentials_that_the_browser_has_added_can_be_forged() {
        for (source, want) in [
            (CredentialSource::Cookie("t".into()), true),
            (CredentialSource::Basic, true),
            (CredentialSource::Cookie("other".into()), false),
            (CredentialSource::Header("x-key".parse().unwrap()), false),
            (CredentialSource::Certificate, false),
        ] {
            let found = is_refused(source.clone(), OriginAccess::None, "POST /");
            assert_eq!(found, want, "{source:?}");
        }
    }

    #[test]
    fn cors_without_credentials_permits_only_basic_after_a_preflight() {
        let json = "content-type: Application/JSON; charset=utf-8";
        for (head, changes_state, has_preflight) in [
            ("GET /".to_owned(), false, false),
            ("OPTIONS /".to_owned(), false, true),
            ("GET /\nsec-websocket-key: a".to_owned(), true, false),
            (format!("GET /?_method=PUT\n{json}"), true, false),
            ("HEAD /?_method=PUT".to_owned(), true, false),
            ("POST /".to_owned(), true, false),
            (
                "POST /\ncontent-type: application/reports+json".to_owned(),
                true,
                false,
            ),
            (
                "POST /\ncontent-type: text/plain; application/json".to_owned(),
                true,
                false,
            ),
            (format!("POST /\n{json}"), true, true),
            ("DELETE /".to_owned(), true, true),
        ] {
            let refusals = |source: CredentialSource| {
                [
                    OriginAccess::None,
                    OriginAccess::WithoutCredentials,
                    OriginAccess::WithCredentials,
                ]
                .map(|access| is_refused(source.clone(), access, &head))
            };
            let cookie = refusals(CredentialSource::Cookie("t".into()));
            assert_eq!(cookie, [changes_state, changes_state, false], "{head}");
            let basic = refusals(CredentialSource::Basic);
            assert_eq!(
                basic,
                [changes_state, changes_state && !has_preflight, false],
                "{head}"
            );
        }
    }

    #[test]
    fn an_origin_must_have_the_scheme_host_and_port_of_the_request() {
        for (headers, is_cross_origin) in [
            ("sec-fetch-site: none", false),
            ("sec-fetch-site: same-origin\norigin: null", false),
            ("sec-fetch-site: same-site\norigin: http://a.example", true),
            ("origin: http://a.example", false),
            ("origin: https://a.example", false),
            ("origin: http://a.example\nx-forwarded-proto: https", true),
            ("origin: ftp://a.example", true),
            ("origin: http://a.example:81", true),
            ("origin: http://a.example.evil", true),
            ("origin: http://b.a.example", true),
            ("origin: http://a.exam", true),
            ("origin: http://\u{e4}.example", true),
            ("origin: null", true),
            ("origin: http://b\nx-forwarded-host: b:80", false),
            ("origin: http://b\nx-forwarded-host: b:443", true),
            ("origin: https://b\nx-forwarded-host: b:80", true),
        ] {
            let found = with_request(&format!("POST /\nhost: a.example\n{headers}"), |exchange| {
                exchange.arrival.is_trusted = true;
                exchange.is_cross_origin()
            });
            assert_eq!(found, is_cross_origin, "{headers}");
        }
        assert!(with_request("POST /\norigin: http://h", |exchange| {
            exchange.is_cross_origin()
        }));
    }
}

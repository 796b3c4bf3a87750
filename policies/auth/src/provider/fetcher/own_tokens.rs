//! Renews the access tokens that the gateway sends to targets.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use base::backoff::{Backoff, jitter};
use bytes::Bytes;
use http::{HeaderValue, Response};
use serde::Deserialize;

use super::{Fetcher, http::retry_time};
use crate::provider::own_token::OwnToken;

/// The backoff after a failure.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(250),
    max: Duration::from_secs(5),
};
/// The lifetime of a token if the provider does not send one.
const LIFETIME_DEFAULT_S: u64 = 60;
/// The longest time until a new token is fetched, in seconds.
const LIFETIME_S_MAX: u64 = 24 * 60 * 60;
/// The maximum length of a provider's response in an error message.
const ERROR_CHARS_MAX: usize = 200;

/// A successful response (RFC 6749, section 5.1).
#[derive(Deserialize)]
struct Grant {
    access_token: String,
    /// In seconds. Some providers send it as a string.
    expires_in: Option<serde_json::Value>,
}

/// Renews a token after 80 % of its lifetime, until no upstream uses it.
pub(super) async fn renew_periodically(fetcher: Rc<Fetcher>, token: Arc<OwnToken>) {
    let mut failures: u32 = 0;
    let mut last_error = String::new();
    let mut expires = Instant::now();
    let mut not_before = None;
    while !token.header.is_closed() {
        let wait = match fetch(&fetcher, &token, &mut not_before).await {
            Ok((value, lifetime)) => {
                token.header.send_replace(Some(value));
                token.error.send_replace(None);
                expires = Instant::now() + lifetime;
                failures = 0;
                last_error.clear();
                jitter(lifetime * 4 / 5)
            }
            Err(error) => {
                // A single failure is not reported. Without endpoints, the failed discovery is the
                // real cause.
                let reported = match token.provider.endpoints() {
                    Some(_) if failures == 0 => None,
                    Some(_) => Some(error.clone()),
                    None => token.provider.failures.fetch_error(),
                };
                token.error.send_replace(reported);

                // Don't log the first failure: the discovery document may not be fetched yet.
                if failures > 0 && error != last_error {
                    let issuer = &*token.provider.source.issuer;
                    tracing::warn!(
                        issuer,
                        error,
                        "can't get an access token for requests to targets"
                    );
                    last_error = error;
                }

                if Instant::now() >= expires {
                    token.header.send_replace(None);
                }
                let delay = BACKOFF.jittered_delay(failures);
                failures = failures.saturating_add(1);
                delay
            }
        };
        // Sleeps, but wakes early when the last upstream stops using the token.
        let _ = tokio::time::timeout(wait.max(BACKOFF.base), token.header.closed()).await;
    }
}

/// Returns a new token as an `Authorization` header, and its lifetime. `not_before` is the end of
/// the wait that the provider has asked for.
async fn fetch(
    fetcher: &Fetcher,
    token: &OwnToken,
    not_before: &mut Option<Instant>,
) -> Result<(HeaderValue, Duration), String> {
    if not_before.is_some_and(|end| Instant::now() < end) {
        return Err("the provider has asked for a wait (Retry-After)".to_owned());
    }
    let request = token
        .request()
        .ok_or("the provider's discovery document is not known")?;
    let response = fetcher
        .post(request)
        .await
        .map_err(|error| error.to_string())?;
    *not_before = retry_time(&response);
    parse_grant(&response)
}

fn parse_grant(response: &Response<Bytes>) -> Result<(HeaderValue, Duration), String> {
    let status = response.status();
    if !status.is_success() {
        // RFC 6749, section 5.2: the body describes the error.
        let text = String::from_utf8_lossy(response.body());
        let excerpt: String = text.chars().take(ERROR_CHARS_MAX).collect();
        return Err(format!(
            "the provider answers with the status {status}: {excerpt}"
        ));
    }

    let grant: Grant = serde_json::from_slice(response.body())
        .map_err(|error| format!("the provider's answer is not valid: {error}"))?;
    let mut value = base::header_value::from_text(format!("Bearer {}", grant.access_token))
        .map_err(|_| "the provider's token has characters that a header can't have".to_owned())?;
    value.set_sensitive(true);

    let seconds = grant.expires_in.and_then(|value| match value {
        serde_json::Value::String(text) => text.parse().ok(),
        value => value.as_f64(),
    });
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "saturates"
    )]
    let lifetime_s = seconds
        .map_or(LIFETIME_DEFAULT_S, |seconds: f64| seconds as u64)
        .clamp(1, LIFETIME_S_MAX);
    Ok((value, Duration::from_secs(lifetime_s)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_becomes_a_header_and_errors_are_explained() {
        let parse_grant = |status: u16, body: &'static str| {
            parse_grant(
                &Response::builder()
                    .status(status)
                    .body(Bytes::from_static(body.as_bytes()))
                    .unwrap(),
            )
        };
        let (value, lifetime) = parse_grant(
            200,
            r#"{"access_token":"t","token_type":"Bearer","expires_in":60}"#,
        )
        .unwrap();
        assert_eq!(
            (value.to_str().unwrap(), lifetime),
            ("Bearer t", Duration::from_secs(60))
        );

        for seconds in [r#""60""#, "60.0", "60.9"] {
            let text = format!(r#"{{"access_token":"t","expires_in":{seconds}}}"#);
            let response = Response::new(Bytes::from(text));
            assert_eq!(
                super::parse_grant(&response).unwrap().1,
                Duration::from_secs(60),
                "{seconds}"
            );
        }
        assert!(
            parse_grant(401, r#"{"error":"invalid_client"}"#)
                .unwrap_err()
                .contains("invalid_client")
        );
        assert!(parse_grant(200, r#"{"access_token":"a\nb"}"#).is_err());
        assert!(parse_grant(200, "{}").is_err());
    }
}

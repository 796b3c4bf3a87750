//! Sends requests to identity providers.
//!
//! All requests honour `Retry-After`, for up to a minute.

use std::{
    cell::RefCell,
    collections::HashMap,
    io,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use policy::{HttpClient, RequestOptions, message::oauth::ProviderUrlError, retry_after};

use crate::{
    provider::{KeySource, ProviderRequest, WAIT_MAX},
    token::key_set::KeySetError,
};

/// The maximum size of a document, in bytes.
const BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of values in a document. Each can take hundreds of bytes once parsed.
const VALUES_MAX: usize = 20_000;
/// The longest wait that a provider can ask for. It is short, because requests need the answers.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// The media types of documents. Kubernetes offers its keys only as the second type.
const DOCUMENT_TYPES: HeaderValue =
    HeaderValue::from_static("application/json, application/jwk-set+json");

/// Why a request to a provider has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("the URL {0:?} {1}")]
    Url(String, ProviderUrlError),
    #[error("the discovery document names {0}, which is no URL that begins with https://")]
    Endpoint(String),
    #[error(transparent)]
    Request(#[from] io::Error),
    #[error("{0} answers with the status {1}")]
    Status(String, StatusCode),
    #[error("{url} redirects to {location}, which the gateway does not follow")]
    Redirect { url: String, location: String },
    #[error("{0} has asked for a wait (Retry-After)")]
    RetryAfter(String),
    #[error("the document {0} has more than {VALUES_MAX} values")]
    Values(String),
    #[error("the discovery document is not valid: {0}")]
    Discovery(serde_json::Error),
    #[error(
        "the discovery document names the issuer {0:?}: write exactly this in the policy if it is \
         the right one"
    )]
    Issuer(String),
    #[error("can't use the key set: {0}")]
    Keys(KeySetError),
}

/// An HTTP client that honours the `Retry-After` of providers: until then, all requests for the
/// same URL fail at once.
#[derive(Default)]
pub(super) struct Client {
    http: HttpClient,
    /// When each URL may be requested again. The key is the resolved URL, so that a server at an
    /// `internal_url` can't pause the requests to another server.
    retry_times: RefCell<HashMap<String, Instant>>,
}

/// Returns the time at which an overloaded provider allows a retry (RFC 9110, section 10.2.3).
fn retry_time(response: &Response<Bytes>) -> Option<Instant> {
    let is_overloaded = matches!(
        response.status(),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    );
    if !is_overloaded {
        return None;
    }
    let wait = retry_after(response.headers(), SystemTime::now())?;
    Some(Instant::now() + wait.min(RETRY_AFTER_MAX))
}

impl Client {
    pub(super) fn new(http: HttpClient) -> Self {
        Self {
            http,
            retry_times: RefCell::default(),
        }
    }

    /// Fetches a document. Redirects are not followed.
    pub(super) async fn get(&self, url: &str, source: &KeySource) -> Result<Bytes, FetchError> {
        let mut get = Request::new(Bytes::new());
        get.headers_mut().insert(header::ACCEPT, DOCUMENT_TYPES);
        let is_repeatable = false;
        let response = self.send(url, source, get, is_repeatable, WAIT_MAX).await?;

        let status = response.status();
        if status == StatusCode::OK {
            return Ok(response.into_body());
        }
        if status.is_redirection()
            && let Some(location) = response.headers().get(header::LOCATION)
            && let Ok(location) = location.to_str()
        {
            return Err(FetchError::Redirect {
                url: url.to_owned(),
                location: location.to_owned(),
            });
        }
        Err(FetchError::Status(url.to_owned(), status))
    }

    /// Sends a form, and returns the response whatever its status is.
    pub(super) async fn post(
        &self,
        request: ProviderRequest,
    ) -> Result<Response<Bytes>, FetchError> {
        let ProviderRequest {
            source,
            url,
            authorization,
            form,
            is_repeatable,
            timeout,
            ..
        } = request;
        let mut post = Request::new(Bytes::from(form));
        *post.method_mut() = Method::POST;

        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        post.headers_mut().insert(header::CONTENT_TYPE, form_type);
        let json_type = HeaderValue::from_static("application/json");
        post.headers_mut().insert(header::ACCEPT, json_type);
        if let Some(value) = authorization {
            post.headers_mut().insert(header::AUTHORIZATION, value);
        }
        self.send(&url, &source, post, is_repeatable, timeout).await
    }

    async fn send(
        &self,
        url: &str,
        source: &KeySource,
        mut request: Request<Bytes>,
        is_repeatable: bool,
        timeout: Duration,
    ) -> Result<Response<Bytes>, FetchError> {
        let uri = source
            .resolve(url)
            .map_err(|problem| FetchError::Url(url.to_owned(), problem))?;
        let resolved_url = uri.to_string();
        if self.must_wait(&resolved_url) {
            return Err(FetchError::RetryAfter(url.to_owned()));
        }
        let headers = request.headers_mut();

        // A provider that derives its issuer from the request needs the public address, as from a
        // proxy.
        if let Ok(public) = url.parse::<Uri>()
            && public.authority() != uri.authority()
        {
            add_forwarded_headers(headers, &public);
        }

        headers.insert(header::USER_AGENT, HeaderValue::from_static("phalanx"));
        *request.uri_mut() = uri;

        let options = RequestOptions {
            ca: source.ca.as_deref(),
            timeout,
            bytes_max: BYTES_MAX,
            is_repeatable,
        };
        let response = self.http.send(request, options).await?;
        if let Some(retry_at) = retry_time(&response) {
            self.retry_times.borrow_mut().insert(resolved_url, retry_at);
        }
        check_values(url, response.body())?;
        Ok(response)
    }

    /// True until the `Retry-After` of this URL has passed.
    fn must_wait(&self, resolved_url: &str) -> bool {
        let now = Instant::now();
        let mut retry_times = self.retry_times.borrow_mut();
        retry_times.retain(|_, retry_at| *retry_at > now);
        retry_times.contains_key(resolved_url)
    }
}

/// Adds `X-Forwarded-Host` and `X-Forwarded-Proto` for the public URL of a provider.
fn add_forwarded_headers(headers: &mut HeaderMap, public: &Uri) {
    if let Some(authority) = public.authority()
        && let Ok(value) = base::header_value::from_text(authority.as_str())
    {
        headers.insert("x-forwarded-host", value);
    }
    if let Some(scheme) = public.scheme_str()
        && let Ok(value) = base::header_value::from_text(scheme)
    {
        headers.insert("x-forwarded-proto", value);
    }
}

/// Limits the number of values in a JSON document. Commas and brackets in strings count too.
fn check_values(url: &str, json: &[u8]) -> Result<(), FetchError> {
    let values = memchr::memchr3_iter(b',', b'[', b'{', json).count();
    if values > VALUES_MAX {
        Err(FetchError::Values(url.to_owned()))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::provider::Provider;

    #[tokio::test]
    async fn no_request_is_sent_to_a_url_during_its_wait() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while lines
                .next_line()
                .await
                .unwrap()
                .is_some_and(|line| !line.is_empty())
            {}
            let response = b"HTTP/1.1 429 X\r\nRetry-After: 600\r\nContent-Length: 0\r\n\r\n";
            lines.get_mut().write_all(response).await.unwrap();
        });

        let client = Client::default();
        let url = format!("http://{address}/keys");
        assert!(matches!(
            client.get(&url, &KeySource::new(&url)).await,
            Err(FetchError::Status(..))
        ));
        assert!(matches!(
            client.get(&url, &KeySource::new(&url)).await,
            Err(FetchError::RetryAfter(_))
        ));

        let provider = Provider::new(KeySource::new(&url));
        let request = provider.request_with(url.as_str().into(), None, String::new());
        let posted = client.post(request).await;
        assert!(matches!(posted, Err(FetchError::RetryAfter(_))));
        assert!(!client.must_wait(&format!("http://{address}/token")));
    }

    #[tokio::test]
    async fn a_document_must_be_short_and_have_the_status_200() {
        for (status, body, is_accepted) in [
            (200, "{}".to_owned(), true),
            (203, "{}".to_owned(), false),
            (302, "{}".to_owned(), false),
            (200, ",".repeat(VALUES_MAX + 1), false),
            (200, " ".repeat(1024 * 1024 + 1), false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/keys", listener.local_addr().unwrap());
            let bytes = body.len();
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {bytes}\r\n\r\n{body}");
            tokio::spawn(async move {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                // The client may stop reading.
                let _ = lines.get_mut().write_all(response.as_bytes()).await;
            });

            let fetched = Client::default().get(&url, &KeySource::new(&url)).await;
            assert_eq!(fetched.is_ok(), is_accepted, "{status} {bytes}");
        }
    }

    #[test]
    fn a_document_has_a_limit_of_values() {
        let check = |count| check_values("a", format!("{:?}", vec![0; count]).as_bytes());
        assert!(check(VALUES_MAX).is_ok() && check(VALUES_MAX + 1).is_err());
    }

    #[test]
    fn only_an_overloaded_provider_can_ask_for_a_wait_of_at_most_a_minute() {
        for (status, waits) in [(429_u16, true), (503, true), (200, false), (500, false)] {
            let response = Response::builder()
                .status(status)
                .header("retry-after", "86400");
            let retry_at = retry_time(&response.body(Bytes::new()).unwrap());
            let latest = Instant::now() + Duration::from_secs(60);
            assert_eq!(
                retry_at.map(|at| at <= latest),
                waits.then_some(true),
                "{status}"
            );
        }
    }
}

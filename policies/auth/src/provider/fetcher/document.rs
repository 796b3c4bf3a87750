//! Finds the keys and endpoints of an identity provider by its discovery document (OpenID Connect
//! Discovery, section 4; RFC 8414, section 3).
//!
//! Discovery follows no redirect to another origin.

use base::url::{Url, has_scheme};
use bytes::Bytes;
use futures::future::{OptionFuture, join};
use policy::message::oauth::replace_origin;
use serde::Deserialize;
use serde_json::Value;
use url::Position;

use super::http::{Client, FetchError};
use crate::{
    provider::{Endpoints, KeySource, grant_error::is_outage},
    token::key_set::{KeySet, SkippedKey},
};

/// The maximum number of redirects on the way to a discovery document.
const REDIRECTS_MAX: usize = 3;

/// A provider's published key set and endpoints.
#[derive(Debug, Clone, Default)]
pub(super) struct Documents {
    /// The key set. Empty if the provider has none.
    pub(super) keys: Bytes,
    /// The URL of the key set, if the discovery document has named it.
    pub(super) keys_url: Option<String>,
    /// `None` if the config has the URL of the key set, so that the discovery document is not
    /// needed.
    pub(super) endpoints: Option<Endpoints>,
}

impl Documents {
    /// Reads the keys. Unusable keys are returned with the reason.
    pub(super) fn read_keys(&self) -> Result<(KeySet, Vec<SkippedKey>), FetchError> {
        if self.keys.is_empty() {
            return Ok((KeySet::new(Vec::new()), Vec::new()));
        }
        KeySet::read(&self.keys).map_err(FetchError::Keys)
    }
}

/// A discovery document. Only its issuer must be valid: any other member fails only the policies
/// that use it.
#[derive(Debug, Deserialize)]
struct Discovery {
    issuer: String,
    #[serde(flatten)]
    members: serde_json::Map<String, Value>,
}

impl Discovery {
    fn parse(source: &KeySource, document: &[u8]) -> Result<Self, FetchError> {
        let discovery: Self = serde_json::from_slice(document).map_err(FetchError::Discovery)?;
        // Otherwise, one provider could impersonate another (section 4.3).
        if discovery.issuer != *source.issuer {
            return Err(FetchError::Issuer(discovery.issuer));
        }
        Ok(discovery)
    }

    /// Returns a member, unless it is missing or null.
    fn member(&self, name: &str) -> Option<&Value> {
        self.members.get(name).filter(|value| !value.is_null())
    }

    /// Returns the URL in a member, or `None` if there is no such member.
    fn url(&self, name: &str, source: &KeySource) -> Result<Option<String>, FetchError> {
        let Some(value) = self.member(name) else {
            return Ok(None);
        };
        let text = value.as_str().unwrap_or_default();
        // Some providers name the address at which they were asked. Browsers need the public one.
        let url = to_public(text, source).unwrap_or_else(|| text.to_owned());

        // An HTTPS issuer must not direct the gateway to plain HTTP services on localhost (SSRF).
        let allows_http = !has_scheme(&source.issuer, "https");
        if has_scheme(&url, "https") || (allows_http && has_scheme(&url, "http")) {
            return Ok(Some(url));
        }
        Err(FetchError::Endpoint(format!("the {name} {value}")))
    }

    /// Returns the endpoints that can be used.
    fn endpoints(&self, source: &KeySource) -> Endpoints {
        let endpoint = |name: &str| match self.url(name, source) {
            Ok(url) => url.map(String::into_boxed_str),
            Err(error) => {
                let issuer = self.issuer.as_str();
                tracing::debug!(issuer, %error, "skipped an endpoint of an identity provider");
                None
            }
        };
        // Any value but false requires `iss`, so that a value of a wrong type skips no check.
        let names_issuer = self
            .member("authorization_response_iss_parameter_supported")
            .is_some_and(|value| value.as_bool() != Some(false) && value.as_str() != Some("false"));
        let client_methods = self
            .member("token_endpoint_auth_methods_supported")
            .and_then(|value| Vec::<String>::deserialize(value).ok());

        Endpoints {
            authorization: endpoint("authorization_endpoint"),
            token: endpoint("token_endpoint"),
            introspection: endpoint("introspection_endpoint"),
            userinfo: endpoint("userinfo_endpoint"),
            end_session: endpoint("end_session_endpoint"),
            names_issuer,
            client_methods,
        }
    }
}

/// Fetches the documents of a provider. `last` are the documents of the previous fetch.
/// `on_discovery` gets the endpoints even if the keys then fail, because some policies need no
/// keys.
pub(super) async fn fetch(
    source: &KeySource,
    last: &Documents,
    client: &Client,
    on_discovery: impl FnOnce(Endpoints),
) -> Result<Documents, FetchError> {
    if let Some(url) = &source.url {
        return Ok(Documents {
            keys: client.get(url, source).await?,
            ..Documents::default()
        });
    }

    // Requests may wait for the keys, whose URL hardly ever changes. So both documents are fetched
    // at the same time.
    let prefetched = OptionFuture::from(last.keys_url.as_ref().map(|url| client.get(url, source)));
    let (discovery, prefetched) = join(discover(source, client), prefetched).await;
    let discovery = discovery?;
    let endpoints = discovery.endpoints(source);
    on_discovery(endpoints.clone());

    let keys_url = discovery.url("jwks_uri", source)?;
    let keys = match (&keys_url, prefetched) {
        (_, Some(keys)) if keys_url == last.keys_url => keys?,
        (Some(url), _) => client.get(url, source).await?,
        // A provider without a key set has only opaque tokens.
        (None, _) => Bytes::new(),
    };
    Ok(Documents {
        keys,
        keys_url,
        endpoints: Some(endpoints),
    })
}

/// Fetches the discovery document of OpenID Connect, or the RFC 8414 metadata if there is none.
async fn discover(source: &KeySource, client: &Client) -> Result<Discovery, FetchError> {
    let issuer = source.issuer.trim_end_matches('/');
    let url = format!("{issuer}/.well-known/openid-configuration");
    let openid = discover_at(&url, source, client).await;
    if openid.as_ref().is_err_and(is_absent)
        && let Some(Url { origin, rest, .. }) = Url::split(issuer)
    {
        let url = format!("{origin}/.well-known/oauth-authorization-server{rest}");
        let oauth = discover_at(&url, source, client).await;
        if !oauth.as_ref().is_err_and(is_absent) {
            return oauth;
        }
    }
    openid
}

/// True if the server works, but has no discovery document at this URL. Besides 404, servers answer
/// unknown paths with 401, 403, their start page or a redirect.
fn is_absent(error: &FetchError) -> bool {
    match error {
        FetchError::Status(_, status) => !is_outage(*status),
        FetchError::Redirect { .. } | FetchError::Discovery(_) => true,
        _ => false,
    }
}

/// Fetches the discovery document at a URL, and follows redirects.
async fn discover_at(
    url: &str,
    source: &KeySource,
    client: &Client,
) -> Result<Discovery, FetchError> {
    let mut fetched = client.get(url, source).await;
    for _ in 0..REDIRECTS_MAX {
        let Err(FetchError::Redirect { url, location }) = &fetched else {
            break;
        };
        let Some(url) = redirect_target(url, location, source) else {
            break;
        };
        fetched = client.get(&url, source).await;
    }
    Discovery::parse(source, &fetched?)
}

/// Returns the target of a redirect from a URL of the issuer, or `None` if it leaves that origin.
/// The document decides which keys are trusted, so no other server may supply it.
fn redirect_target(from: &str, location: &str, source: &KeySource) -> Option<String> {
    let from = url::Url::parse(from).ok()?;
    let target = from.join(location).ok()?;
    if target[..Position::BeforePath] != from[..Position::BeforePath] {
        return to_public(location, source);
    }

    // Parsing normalizes the origin, but `internal_url` replaces only the issuer's own spelling.
    let origin = Url::split(&source.issuer)?.origin;
    let path_and_query = &target[Position::BeforePath..Position::AfterQuery];
    Some(format!("{origin}{path_and_query}"))
}

/// Returns a URL with the origin of the issuer, or `None` if it is not at `internal_url`.
fn to_public(url: &str, source: &KeySource) -> Option<String> {
    replace_origin(url, source.internal_url.as_deref()?, &source.issuer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    const OPENID_PATH: &str = "/a/.well-known/openid-configuration";
    const OAUTH_PATH: &str = "/.well-known/oauth-authorization-server/a";

    /// Starts a provider whose issuer has the path `/a`. `respond` maps a path to a status and a
    /// text, which is the body and the `Location`. `ORIGIN` in the text becomes the origin.
    async fn start(respond: impl Fn(&str) -> (u16, &'static str) + Send + 'static) -> KeySource {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = format!("http://{}", listener.local_addr().unwrap());
        let source = KeySource::new(&format!("{origin}/a"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(stream).lines();
                let first = lines.next_line().await.unwrap().unwrap();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}

                let (status, text) = respond(first.split(' ').nth(1).unwrap());
                let text = text.replace("ORIGIN", &origin);
                let response = format!(
                    "HTTP/1.1 {status} X\r\nLocation: {text}\r\nContent-Length: {}\r\n\r\n{text}",
                    text.len()
                );
                let stream = lines.get_mut();
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        source
    }

    /// Returns a document of this source's issuer with one further member.
    fn discovery(source: &KeySource, name: &str, value: &Value) -> Discovery {
        let document = json!({"issuer": source.issuer, name: value});
        Discovery::parse(source, document.to_string().as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn the_keys_are_fetched_while_the_discovery_document_is_on_its_way() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let issuer = format!("http://{address}");
        let keys_url = format!("http://{address}/keys");
        let body = format!(r#"{{"issuer": "{issuer}", "jwks_uri": "{keys_url}"}}"#);
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );

        // The provider answers only when it has both requests.
        tokio::spawn(async move {
            for (stream, _) in [
                listener.accept().await.unwrap(),
                listener.accept().await.unwrap(),
            ] {
                let mut lines = BufReader::new(stream).lines();
                while lines
                    .next_line()
                    .await
                    .unwrap()
                    .is_some_and(|line| !line.is_empty())
                {}
                lines
                    .get_mut()
                    .write_all(response.as_bytes())
                    .await
                    .unwrap();
            }
        });

        let source = KeySource::new(&issuer);
        let last = Documents {
            keys_url: Some(keys_url),
            ..Documents::default()
        };
        let client = Client::default();
        let fetched = fetch(&source, &last, &client, drop).await;
        assert_eq!(fetched.unwrap().keys, body);
    }

    #[test]
    fn browsers_get_no_internal_url() {
        let source = KeySource {
            internal_url: Some("http://idp:8080".into()),
            ..KeySource::new("https://idp.example/a")
        };
        let url = json!("http://idp:8080/a/auth");
        let endpoints = discovery(&source, "authorization_endpoint", &url).endpoints(&source);
        assert_eq!(
            endpoints.authorization.as_deref(),
            Some("https://idp.example/a/auth")
        );
    }

    #[test]
    fn a_discovery_document_counts_only_for_its_own_issuer() {
        let source = KeySource::new("https://idp.example/a");
        let parse = |document: Value| Discovery::parse(&source, document.to_string().as_bytes());
        assert!(parse(json!({"issuer": "https://idp.example/a", "more": 1})).is_ok());
        assert!(matches!(
            parse(json!({"issuer": "https://idp.example/a/"})),
            Err(FetchError::Issuer(_))
        ));
        assert!(matches!(parse(json!({})), Err(FetchError::Discovery(_))));
    }

    #[test]
    fn the_case_of_a_scheme_does_not_decide_about_a_downgrade() {
        let source = KeySource::new("HTTPS://idp.example");
        let read = |url: &str| discovery(&source, "jwks_uri", &json!(url)).url("jwks_uri", &source);
        assert!(read("HTTPS://keys.example/").is_ok());
        assert!(matches!(
            read("http://127.0.0.1/"),
            Err(FetchError::Endpoint(_))
        ));
    }

    #[test]
    fn an_unusable_endpoint_counts_as_missing() {
        let source = KeySource::new("https://idp.example");
        for name in [
            "authorization_endpoint",
            "token_endpoint",
            "introspection_endpoint",
            "userinfo_endpoint",
            "end_session_endpoint",
        ] {
            for (value, is_missing) in [
                (json!("https://other.example/"), false),
                (json!("http://127.0.0.1/"), true),
                (json!("urn:kubernetes:programmatic_authorization"), true),
                (json!(""), true),
                (json!([7]), true),
            ] {
                let endpoints = discovery(&source, name, &value).endpoints(&source);
                let is_empty = endpoints == Endpoints::default();
                assert_eq!(is_empty, is_missing, "{name} {value}");
            }
        }
    }

    #[test]
    fn a_flag_of_a_wrong_type_skips_no_check_of_callbacks() {
        let source = KeySource::new("https://idp.example");
        let name = "authorization_response_iss_parameter_supported";
        for (value, expected) in [
            (json!(null), false),
            (json!(false), false),
            (json!(true), true),
            (json!("true"), true),
        ] {
            let endpoints = discovery(&source, name, &value).endpoints(&source);
            assert_eq!(endpoints.names_issuer, expected, "{value}");
        }
    }

    #[test]
    fn a_redirect_stays_at_the_origin_of_the_issuer() {
        let source = KeySource {
            internal_url: Some("http://idp:8080".into()),
            ..KeySource::new("https://idp.example/a")
        };
        let from = "https://idp.example/a/c";
        for location in [
            "/b",
            "../b",
            "./../../b#d",
            "//idp.example/b",
            "https://idp.example/b",
            "https://idp.example:443/b",
            "http://idp:8080/b",
        ] {
            let target = redirect_target(from, location, &source);
            assert_eq!(target.as_deref(), Some("https://idp.example/b"));
        }
        for location in [
            "//other.example/b",
            "/\\other.example/b",
            "http://idp.example/b",
            "https://idp.example:8443/b",
            "https://idp.example.other.example/b",
            "https://idp.example@other.example/b",
        ] {
            let target = redirect_target(from, location, &source);
            assert_eq!(target, None, "{location}");
        }
    }

    #[tokio::test]
    async fn discovery_follows_redirects_and_then_tries_the_address_of_rfc_8414() {
        let document = (200, r#"{"issuer": "ORIGIN/a"}"#);
        let foreign = (200, r#"{"issuer": "ORIGIN/b"}"#);
        let absent = (404, "none");
        for (openid, oauth, is_found) in [
            ((301, "/moved"), absent, true),
            ((307, "../../moved"), absent, true),
            ((308, "ORIGIN/moved"), absent, true),
            ((302, OPENID_PATH), absent, false),
            (absent, document, true),
            ((200, "<html>"), document, true),
            (absent, foreign, false),
            (foreign, document, false),
            ((503, "down"), document, false),
        ] {
            let source = start(move |path| match path {
                OPENID_PATH => openid,
                OAUTH_PATH => oauth,
                "/moved" => document,
                _ => absent,
            })
            .await;
            let found = discover(&source, &Client::default()).await;
            assert_eq!(found.is_ok(), is_found, "{openid:?} {oauth:?}");
        }
    }

    #[tokio::test]
    async fn the_endpoints_are_known_although_the_keys_fail() {
        let document =
            r#"{"issuer": "ORIGIN/a", "jwks_uri": "ORIGIN/keys", "token_endpoint": "ORIGIN/t"}"#;
        let source = start(move |path| match path {
            OPENID_PATH => (200, document),
            _ => (404, "none"),
        })
        .await;

        let mut token_url = None;
        let on_discovery = |endpoints: Endpoints| token_url = endpoints.token;
        let last = Documents::default();
        let fetched = fetch(&source, &last, &Client::default(), on_discovery).await;
        assert!(matches!(fetched, Err(FetchError::Status(..))));
        assert!(token_url.is_some());
    }

    #[tokio::test]
    async fn the_keys_at_a_former_url_are_not_used() {
        let source = start(|path| match path {
            OPENID_PATH => (200, r#"{"issuer": "ORIGIN/a", "jwks_uri": "ORIGIN/new"}"#),
            "/new" => (200, "new"),
            _ => (200, "old"),
        })
        .await;
        let last = Documents {
            keys_url: Some(format!("{}/old", source.issuer)),
            ..Documents::default()
        };
        let fetched = fetch(&source, &last, &Client::default(), drop).await;
        assert_eq!(fetched.unwrap().keys, "new");
    }
}

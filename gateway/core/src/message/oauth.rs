//! Requests to OAuth 2.0 providers: their URLs and forms, and the interface through which upstreams
//! get access tokens from a policy type.

use std::{collections::BTreeMap, net::IpAddr};

use base::percent;
use http::{HeaderValue, Uri};
use model::{cluster::Secret, upstream::ClientMethod};
use tokio::sync::watch;

use crate::support::violations::Violations;

/// The maximum size of all extra parameters of a request. Providers limit the length of URLs.
const PARAMETERS_BYTES_MAX: usize = 2 * 1024;

/// Gets access tokens from identity providers (RFC 6749, section 4.4).
pub trait TokenSource: Send + Sync {
    /// Sends an `Authorization` header with a valid token to `header`, or `None` while there is no
    /// token. Renews the token until all receivers are dropped.
    fn supply(&self, request: &TokenRequest, header: watch::Sender<Option<HeaderValue>>);
}

/// Which token an upstream needs.
#[derive(Debug, PartialEq, Eq)]
pub struct TokenRequest {
    /// The address of the provider.
    pub issuer: String,
    /// The authorities that may sign the provider's certificate, as PEM. `None` means the system's
    /// trust store.
    pub ca: Option<String>,
    /// The id of the gateway at the provider.
    pub client_id: String,
    /// The secret with which the gateway authenticates there.
    pub client_secret: Secret<String>,
    /// How the secret is sent, if the config chooses a method.
    pub method: Option<ClientMethod>,
    /// The encoded form, without the client's credentials.
    pub form: String,
}

/// Parses the URL of a provider.
///
/// # Errors
/// The error in the URL, as the end of a sentence.
pub fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let uri: Uri = text.parse().map_err(|_| "is not a URL")?;
    let host = uri.host().filter(|host| !host.is_empty()).ok_or("is not a URL: write https://HOST/PATH")?;
    match uri.scheme_str() {
        Some("https") => Ok(uri),
        Some("http") if is_loopback(host) => Ok(uri),
        Some("http") => {
            Err("must begin with https://, because keys that are fetched without encryption prove nothing")
        }
        _ => Err("must begin with https://"),
    }
}

/// True for `localhost` and loopback addresses.
pub fn is_loopback(host: &str) -> bool {
    let address = base::address::without_brackets(host);
    host.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok_and(|one| one.is_loopback())
}

/// Encodes further parameters for the end of a form or query. `reserved` are the names that the config
/// must not set. Errors are reported below this path.
pub fn encode_parameters(
    parameters: &BTreeMap<String, String>,
    reserved: &[&str],
    path: &str,
    violations: &mut Violations,
) -> String {
    let mut encoded = String::new();
    for (name, value) in parameters {
        if name.is_empty() {
            violations.add(path.to_owned(), "has a parameter without a name".to_owned());
        } else if ["client_id", "client_secret"].contains(&name.as_str()) || reserved.contains(&name.as_str())
        {
            let message = "is chosen by the gateway, or by another field: remove it here";
            violations.add(format!("{path}.{name}"), message.to_owned());
        }
        encoded += &format!("&{}={}", percent::encode_component(name), percent::encode_component(value));
    }
    if encoded.len() > PARAMETERS_BYTES_MAX {
        let message = format!("may have {PARAMETERS_BYTES_MAX} bytes in all, but has {}", encoded.len());
        violations.add(path.to_owned(), message);
    }
    encoded
}

//! Where a provider is, and how the gateway connects to it.

use std::net::IpAddr;

use http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{base::violations::Violations, tls::roots};

/// How to connect to a provider.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(in crate::policy) struct TlsSpec {
    /// The authorities that may sign the provider's certificate, as PEM. By default, those that the
    /// system trusts.
    ca: Option<String>,
}

impl TlsSpec {
    /// Checks and returns the authorities. Errors are reported below this path.
    pub(in crate::policy) fn compile(self, path: &str, violations: &mut Violations) -> Option<Box<str>> {
        let ca = self.ca?;
        if let Err(error) = roots::read_trusted(&ca) {
            violations.add(format!("{path}.tls.ca"), error);
        }
        Some(ca.into())
    }
}

/// Parses the URL of a provider.
///
/// # Errors
/// The mistake in the URL, as the end of a sentence.
pub(crate) fn parse_url(text: &str) -> Result<Uri, &'static str> {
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
pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok_and(|one| one.is_loopback())
}

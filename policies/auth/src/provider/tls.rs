//! The TLS settings for connections to a provider.

use policy::{Violations, support::read_trusted};
use schemars::JsonSchema;
use serde::Deserialize;

/// How to connect to a provider.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct TlsSpec {
    /// The CAs that may sign the provider's certificate, as PEM. By default, the system's CAs.
    #[schemars(extend("x-text" = "plain"))]
    pub(crate) ca: Option<String>,
}

impl TlsSpec {
    /// Validates and returns the CA certificates.
    pub(crate) fn compile(self, violations: &mut Violations) -> Option<Box<str>> {
        let ca = self.ca?;
        if let Err(error) = read_trusted(&ca) {
            violations.add("tls.ca", error.to_string());
        }
        Some(ca.into())
    }
}

//! Access tokens that the gateway sends to targets.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, TextOrSecret, defaults::is_default};

/// An access token that the gateway gets from an identity provider for itself, and sends to the
/// targets (OAuth 2.0, client credentials).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpstreamToken {
    /// The address of the identity provider.
    #[schemars(length(min = 1), extend("x-text" = "plain"))]
    pub issuer: String,
    /// The address at which the gateway reaches the provider, as `http://keycloak:8080`. It
    /// replaces the scheme, host and port of `issuer` in requests of the gateway, and may use plain
    /// HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub internal_url: Option<String>,
    /// How the gateway identifies itself to the provider.
    pub client: TokenClient,
    /// The scopes that the gateway asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-text" = "plain"))]
    pub scopes: Vec<String>,
    /// The audience of the token, for providers that require it, such as Auth0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub audience: Option<String>,
    /// Further parameters of the request for a token, such as `resource`. A value is a text, or
    /// `{secret: NAME}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, TextOrSecret>,
    /// TLS settings for connections to the provider.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: ProviderTls,
}

/// TLS settings for connections to an identity provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ProviderTls {
    /// The certificate authorities that may sign the provider's certificate, in PEM format. The
    /// default is the trust store of the node's operating system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub ca: Option<String>,
}

/// The gateway as a client of an identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct TokenClient {
    /// The id that the provider has given to the gateway.
    #[schemars(extend("x-text" = "plain"))]
    pub id: String,
    /// The name of the secret with the client secret.
    pub secret: Name,
    /// How the gateway sends its id and secret. The default is the header, unless the provider
    /// offers only the form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<ClientMethod>,
}

/// How a client sends its id and secret to an identity provider (RFC 6749, section 2.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum ClientMethod {
    /// In the `Authorization` header.
    ClientSecretBasic,
    /// In the form.
    ClientSecretPost,
}

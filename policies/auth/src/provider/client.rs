//! The gateway as a client of identity providers.

use std::fmt;

use base::percent;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::HeaderValue;
use model::{Config, Kind, Name, policy::Reference, upstream::ClientMethod};
use policy::Violations;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Endpoints;

/// How the gateway identifies itself to a provider.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct ClientSpec {
    /// The id that the provider has given to the gateway.
    #[schemars(length(min = 1), extend("x-text" = "plain"))]
    pub(crate) id: String,
    /// The name of the secret with the client secret.
    secret: Name,
    /// How the gateway sends its id and secret. The default is the header, unless the provider
    /// offers only the form.
    method: Option<ClientMethod>,
}

impl ClientSpec {
    /// Returns the reference to the secret, for a policy that has this as its field `client`.
    pub(crate) fn reference(&self) -> Reference {
        Reference::new("client.secret", Kind::Secret, &self.secret)
    }

    /// Returns the credentials for requests to the provider.
    pub(crate) fn credentials(
        &self,
        config: Option<&Config>,
        violations: &mut Violations,
    ) -> Option<Credentials> {
        // Without a config, only the syntax is checked.
        let secret = match config {
            None => "",
            Some(config) => match config.secrets.get(&self.secret) {
                Some(entry) => entry.spec.value.0.as_str(),
                None => {
                    let message = format!("there is no secret {}", self.secret);
                    violations.add("client.secret", message);
                    return None;
                }
            },
        };
        Some(Credentials::new(&self.id, secret, self.method))
    }
}

/// The id and the secret of the gateway at a provider, in both forms of RFC 6749, section 2.3.1.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    /// The value of the `Authorization` header.
    authorization: String,
    /// The fields for a form.
    fields: String,
    method: Option<ClientMethod>,
}

/// Omits the fields, which are secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("method", &self.method)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Creates the credentials. Without a method, the provider's discovery document decides.
    pub(crate) fn new(id: &str, secret: &str, method: Option<ClientMethod>) -> Self {
        let id = percent::encode_component(id).to_string();
        let secret = percent::encode_component(secret).to_string();
        Self {
            authorization: format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))),
            fields: format!("&client_id={id}&client_secret={secret}"),
            method,
        }
    }

    /// Creates the credentials of a client without a secret. It only names itself (section 4.1.3).
    pub(crate) fn public(id: &str) -> Self {
        let fields = format!("&client_id={}", percent::encode_component(id));
        Self {
            authorization: String::new(),
            fields,
            method: Some(ClientMethod::ClientSecretPost),
        }
    }

    /// Adds the credentials to the form of a request, or returns them as an `Authorization` header.
    /// A request must not have both.
    pub(super) fn add_to(
        &self,
        form: &mut String,
        endpoints: Option<&Endpoints>,
    ) -> Option<HeaderValue> {
        let methods = endpoints
            .and_then(|endpoints| endpoints.client_methods.as_deref())
            .unwrap_or_default();
        let offers = |name: &str| methods.iter().any(|method| method == name);
        let is_in_form = match self.method {
            Some(method) => method == ClientMethod::ClientSecretPost,
            None => offers("client_secret_post") && !offers("client_secret_basic"),
        };
        if is_in_form {
            form.push_str(&self.fields);
            return None;
        }

        let mut value = base::header_value::from_text(&self.authorization).ok()?;
        value.set_sensitive(true);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_in_the_header_unless_the_config_or_the_provider_wants_the_form() {
        let basic = "client_secret_basic";
        let post = "client_secret_post";
        for (method, offered, is_in_form) in [
            (None, None, false),
            (None, Some(vec![post, basic]), false),
            (None, Some(vec!["private_key_jwt"]), false),
            (None, Some(vec![post, "private_key_jwt"]), true),
            (
                Some(ClientMethod::ClientSecretBasic),
                Some(vec![post]),
                false,
            ),
            (
                Some(ClientMethod::ClientSecretPost),
                Some(vec![basic]),
                true,
            ),
        ] {
            let document = serde_json::json!({"token_endpoint_auth_methods_supported": offered});
            let endpoints: Endpoints = serde_json::from_value(document).unwrap();
            let mut form = "a=1".to_owned();
            let header = Credentials::new("gw", "p&q", method).add_to(&mut form, Some(&endpoints));
            let want = if is_in_form {
                ("a=1&client_id=gw&client_secret=p%26q", None)
            } else {
                ("a=1", Some(HeaderValue::from_static("Basic Z3c6cCUyNnE=")))
            };
            assert_eq!((&*form, header), want, "{method:?} {offered:?}");
        }
    }
}

//! Policy `soap`: offers a SOAP service as a JSON API.

use std::collections::BTreeMap;

use formats::SoapVersion;
use model::{Config, Violation, policy::Reference};
use policy::{BuildContext, BuildResult, PolicyType, Review, Stage};
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};

use crate::transform::{self, MappingSpec, Removals, RequestSpec, soap::SoapRequest};

/// Offers a SOAP service as a JSON API. Requests become a POST with an envelope, and the content of the
/// returned envelope becomes JSON.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The version of SOAP: `1.1` or `1.2`. The default is `1.1`.
    #[serde(default)]
    version: VersionSpec,
    /// The action of requests, as the description of the service (WSDL) names it.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain"))]
    action: String,
    /// Prefixes with their namespaces, for the names of elements in expressions.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain"))]
    namespaces: BTreeMap<String, String>,
    /// Changes to requests, as in `transform`. Its `body` is the content of the envelope.
    #[serde(default)]
    request: Option<RequestSpec>,
    /// Changes to responses, as in `transform`. They see the content of the envelope.
    #[serde(default)]
    response: Option<MappingSpec>,
}

impl Spec {
    fn removals(&self) -> Removals<'_> {
        Removals::new(self.request.as_ref(), self.response.as_ref()).in_envelopes()
    }
}

/// A version of SOAP. In YAML, `1.1` without quotes is a number.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "1.1 or 1.2")]
#[schemars(inline)]
enum VersionSpec {
    Text(VersionName),
    Number(f64),
}

#[derive(Deserialize, JsonSchema, Clone, Copy)]
#[schemars(inline)]
enum VersionName {
    /// SOAP 1.1, which most services support.
    #[serde(rename = "1.1")]
    V1_1,
    /// SOAP 1.2.
    #[serde(rename = "1.2")]
    V1_2,
}

impl Default for VersionSpec {
    fn default() -> Self {
        Self::Text(VersionName::V1_1)
    }
}

/// Returns a `T` in which all fields have their serde defaults.
fn with_defaults<T: DeserializeOwned>() -> Option<T> {
    serde_json::from_str("{}").ok()
}

fn invalid_field(field: &str, message: String) -> Vec<Violation> {
    vec![Violation::new(field, message)]
}

/// The type `soap`. It compiles to a `transform` policy that wraps and unwraps envelopes.
pub(crate) struct Soap;

impl PolicyType for Soap {
    const NAME: &'static str = "soap";
    const EXAMPLE: &'static str =
        r#"{action: "urn:orders/GetOrder", request: {xml: {root: GetOrder}}}"#;
    const STAGE: Stage = Stage::Transform;
    const IS_FOR_TEAMS: bool = true;
    const IS_FOR_STEPS: bool = true;
    const ONE_PER_ROUTE: Option<&'static str> = Some("that converts requests to another protocol");
    type Spec = Spec;

    fn references(spec: &Spec) -> Vec<Reference> {
        spec.request
            .iter()
            .flat_map(RequestSpec::references)
            .collect()
    }

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let Spec {
            version,
            action,
            namespaces,
            request,
            response,
        } = spec;
        let version = match version {
            VersionSpec::Text(VersionName::V1_1) | VersionSpec::Number(1.1) => SoapVersion::V1_1,
            VersionSpec::Text(VersionName::V1_2) | VersionSpec::Number(1.2) => SoapVersion::V1_2,
            VersionSpec::Number(_) => {
                return Err(invalid_field("version", "must be 1.1 or 1.2".to_owned()));
            }
        };
        let head = SoapRequest::new(version, &action)
            .map_err(|problem| invalid_field("action", problem.message))?;

        // Envelopes are wrapped and unwrapped even if the config has no changes.
        let mut request = request.or_else(with_defaults);
        let mut response = response.or_else(with_defaults);
        if let Some(request) = &mut request {
            request.wrap(version, &namespaces);
        }
        if let Some(response) = &mut response {
            response.unwrap_envelope(version, &namespaces);
        }
        transform::compile(transform::Spec { request, response }, Some(head), context)
    }

    fn is_weakened(old: &Spec, new: &Spec, _: [&Config; 2]) -> bool {
        !old.removals().are_kept_by(&new.removals())
    }

    fn restricted_groups(spec: &Spec) -> Vec<String> {
        spec.removals().restricted_groups()
    }

    fn review(spec: &Spec, review: &mut Review) {
        if let Some(request) = &spec.request {
            request.review(review);
            if request.converts_to_json_or_form() {
                review.refuse(
                    "request.to",
                    "has no effect, because SOAP envelopes are XML: remove it",
                );
            }
        }
        if let Some(response) = &spec.response {
            response.review(review);
        }
    }
}

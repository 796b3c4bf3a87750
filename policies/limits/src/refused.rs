//! The configurable response to refused requests.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use policy::{
    Form, Refusal, Violations,
    message::{changes, header_map},
};
use schemars::JsonSchema;
use serde::Deserialize;

/// The default content type of a custom body.
const DEFAULT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";

/// The response to refused requests.
#[derive(Deserialize, Default, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Refusal")]
pub(crate) struct RefusalSpec {
    /// The status. The default is `429`.
    #[schemars(range(min = 400, max = 599))]
    status: Option<u16>,
    /// The detail in the problem document.
    #[serde(default)]
    #[schemars(length(max = 16_384), extend("x-text" = "plain"))]
    detail: String,
    /// A body instead of the problem document.
    #[schemars(length(max = 16_384))]
    body: Option<String>,
    /// The `Content-Type` of `body`. By default, plain text.
    #[schemars(extend("x-text" = "plain"))]
    content_type: Option<String>,
    /// Additional headers.
    #[serde(default)]
    #[schemars(extend("maxProperties" = header_map::CONFIGURED_MAX))]
    headers: BTreeMap<String, String>,
}

/// The compiled form of a refusal.
#[derive(Debug)]
pub(crate) struct CustomRefusal {
    detail: Cow<'static, str>,
    form: Form,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl CustomRefusal {
    /// Applies the configured status, texts and headers to a refusal.
    pub(crate) fn customize(&self, mut refusal: Refusal) -> Refusal {
        refusal.headers.extend(self.headers.iter().cloned());
        if !self.detail.is_empty() {
            refusal.detail = self.detail.clone();
        }
        let form = refusal.form.get_or_insert_default();
        form.status = self.form.status;
        form.body.clone_from(&self.form.body);
        refusal
    }
}

impl RefusalSpec {
    /// Compiles the config. Errors are reported at this path.
    pub(crate) fn compile(self, path: &str, violations: &mut Violations) -> Option<CustomRefusal> {
        let before = violations.len();
        let mut error = |field: &str, message: &str| {
            violations.add(format!("{path}.{field}"), message.to_owned())
        };
        let status = self
            .status
            .and_then(|status| StatusCode::from_u16(status).ok());
        if self.body.is_some() && !self.detail.is_empty() {
            error(
                "detail",
                "has no effect, because body replaces the problem document",
            );
        }
        if self.content_type.is_some() && self.body.is_none() {
            error("content_type", "needs a body");
        }

        let kind =
            HeaderValue::from_str(self.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE));
        if kind.is_err() {
            error("content_type", "is not a valid header value");
        }

        let body = kind.ok().zip(self.body.map(Bytes::from));
        let mut headers = Vec::with_capacity(self.headers.len());
        for (name, value) in &self.headers {
            let place = format!("{path}.headers.{name}");
            match changes::header(name, value, place.clone(), violations) {
                Some((name, _)) if [header::CONTENT_TYPE, header::RETRY_AFTER].contains(&name) => {
                    violations.add(
                        place,
                        "can't be changed, because the policy sets it".to_owned(),
                    );
                }
                one => headers.extend(one),
            }
        }

        let form = Form {
            status,
            body,
            ..Form::default()
        };
        (violations.len() == before).then(|| CustomRefusal {
            detail: self.detail.into(),
            form,
            headers,
        })
    }
}

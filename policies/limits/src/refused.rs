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
        let earlier_violations = violations.len();
        let body = self.compile_body(path, violations);
        let headers = self.compile_headers(path, violations);
        if violations.len() > earlier_violations {
            return None;
        }

        let status = self
            .status
            .and_then(|status| StatusCode::from_u16(status).ok());
        Some(CustomRefusal {
            detail: self.detail.into(),
            form: Form {
                status,
                body,
                ..Form::default()
            },
            headers,
        })
    }

    /// Returns the content type and the custom body, if there is one.
    fn compile_body(
        &self,
        path: &str,
        violations: &mut Violations,
    ) -> Option<(HeaderValue, Bytes)> {
        if self.body.is_some() && !self.detail.is_empty() {
            let message = "has no effect, because body replaces the problem document";
            violations.add(format!("{path}.detail"), message.to_owned());
        }
        if self.content_type.is_some() && self.body.is_none() {
            violations.add(format!("{path}.content_type"), "needs a body".to_owned());
        }

        let content_type = self.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE);
        let Ok(content_type) = base::header_value::from_text(content_type) else {
            let message = "is not a valid header value";
            violations.add(format!("{path}.content_type"), message.to_owned());
            return None;
        };
        let body = self.body.clone()?;
        Some((content_type, Bytes::from(body)))
    }

    fn compile_headers(
        &self,
        path: &str,
        violations: &mut Violations,
    ) -> Vec<(HeaderName, HeaderValue)> {
        let mut headers = Vec::with_capacity(self.headers.len());
        for (name, value) in &self.headers {
            let path = format!("{path}.headers.{name}");
            let Some((name, value)) = changes::header(name, value, path.clone(), violations) else {
                continue;
            };
            if name == header::CONTENT_TYPE || name == header::RETRY_AFTER {
                let message = "can't be changed, because the policy sets it";
                violations.add(path, message.to_owned());
            } else {
                headers.push((name, value));
            }
        }
        headers
    }
}

//! The headers that an upstream sets in all requests to its targets.

use gateway_core::{
    client::upload::RequestBody,
    message::{
        error::ErrorResponse,
        header_map,
        headers::remove_spellings,
        secrets::{self, Secrets},
    },
    support::violations::Violations,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use model::{Name, Upstream, Violation};

/// The compiled `headers` of an upstream.
#[derive(Debug)]
pub struct UpstreamHeaders {
    /// The names in `headers` except for `Host`, and `Authorization` if the upstream has a token.
    replaced: Box<[HeaderName]>,
    values: HeaderMap,
    has_secrets: bool,
    has_token: bool,
}

impl UpstreamHeaders {
    /// Compiles the headers. Returns `None` if the upstream has neither `headers` nor a `token`.
    ///
    /// # Errors
    /// A value is not valid in a header. `model` checks the names.
    pub fn compile(
        name: &Name,
        spec: &Upstream,
        stored: &Secrets,
    ) -> Result<Option<Box<Self>>, Vec<Violation>> {
        let has_token = spec.token.is_some();
        if spec.headers.is_empty() && !has_token {
            return Ok(None);
        }

        let mut violations = Violations::default();
        let mut replaced = if has_token {
            vec![header::AUTHORIZATION]
        } else {
            Vec::new()
        };
        let mut values = HeaderMap::new();
        for (field, value) in spec.headers.iter().take(header_map::CONFIGURED_MAX) {
            let Ok(header) = HeaderName::from_bytes(field.as_bytes()) else {
                continue;
            };
            let path = format!("upstreams.{name}.headers.{field}");
            if let Some(value) = secrets::fixed_header_value(value, stored, &path, &mut violations)
            {
                values.insert(&header, value);
            }
            if header != header::HOST {
                replaced.push(header);
            }
        }
        violations.into_result()?;

        let has_secrets = spec.headers.values().any(|value| value.secret().is_some());
        Ok(Some(Box::new(Self {
            replaced: replaced.into(),
            values,
            has_secrets,
            has_token,
        })))
    }

    /// Returns the configured `Host` header.
    pub fn host(&self) -> Option<&HeaderValue> {
        self.values.get(header::HOST)
    }

    /// Removes the headers that the upstream replaces, in every spelling.
    pub fn remove_replaced(&self, headers: &mut HeaderMap) {
        remove_spellings(headers, &self.replaced);
    }

    /// Removes the replaced headers and trailers from a request, before its first attempt.
    ///
    /// # Errors
    /// If the target could show a secret or the token to the client.
    pub(crate) fn prepare(&self, request: &mut Request<RequestBody>) -> Result<(), ErrorResponse> {
        if self.has_secrets || self.has_token {
            secrets::refuse_trace(request)?;
        }
        self.remove_replaced(request.headers_mut());
        if let Some(upload) = request.body().progress() {
            upload.withhold_trailers(&self.replaced);
        }
        Ok(())
    }

    /// Sets the headers for an attempt at the target with this authority. With secrets, the request
    /// never keeps its own `Host`, which could lead them to another virtual host.
    pub fn add_to(&self, headers: &mut HeaderMap, authority: &str) {
        if self.has_secrets {
            let host =
                base::header_value::from_text(authority).unwrap_or(HeaderValue::from_static(""));
            headers.insert(header::HOST, host);
        }
        for (name, value) in &self.values {
            headers.insert(name, value.clone());
        }
    }
}

//! Policy `error-pages`: replaces error responses with pages from the config.
//!
//! Pages never contain parts of the request. Otherwise attackers could inject scripts into pages of
//! this host.

mod accept;
mod page;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, ResponseBody,
    ResponseFacts, ResponseHook, Shadow, Stage, Verdict, Violations,
    message::{changed_body::DIGEST_HEADERS, vary},
};
use schemars::JsonSchema;
use serde::Deserialize;
use smallvec::SmallVec;

use self::page::{Page, PageSpec, PlaceholderValues};

/// The value of `{{code}}` for errors of targets.
const UPSTREAM_CODE: &str = "upstream";
/// Headers that describe the replaced body.
const BODY_HEADERS: [HeaderName; 10] = [
    header::CONTENT_DISPOSITION,
    header::ACCEPT_RANGES,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_LENGTH,
    header::CONTENT_LOCATION,
    header::CONTENT_RANGE,
    header::ETAG,
    header::LAST_MODIFIED,
    header::TRAILER,
];

/// Replaces the bodies of errors with your own pages.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Which errors get a page. The default is `gateway`.
    #[serde(default)]
    of: Of,
    /// The pages, by status (`"404"`) or class of statuses (`4xx`, `5xx`). A page has the formats
    /// `html`, `json` and `text`, with at most 16 KiB each.
    #[schemars(extend("minProperties" = 1, "maxProperties" = 64))]
    pages: BTreeMap<String, PageSpec>,
}

/// Which errors get a page.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Of {
    /// Errors of the gateway.
    #[default]
    Gateway,
    /// Errors of the gateway and of upstreams.
    All,
}

#[derive(Debug)]
pub(crate) struct ErrorPages {
    pages: Arc<Pages>,
}

#[derive(Debug)]
struct Pages {
    of: Of,
    by_status: BTreeMap<u16, Page>,
    /// The page for `4xx`.
    client_error: Option<Page>,
    /// The page for `5xx`.
    server_error: Option<Page>,
}

impl PolicyType for ErrorPages {
    const NAME: &'static str = "error-pages";
    const EXAMPLE: &'static str = r#"{pages: {"404": {html: "<h1>Not found</h1>"}}}"#;
    const STAGE: Stage = Stage::Edge;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Absent;
    type Spec = Spec;

    fn build(spec: Spec, _: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let mut pages = Pages {
            of: spec.of,
            by_status: BTreeMap::new(),
            client_error: None,
            server_error: None,
        };
        for (key, page) in spec.pages {
            let path = format!("pages.{key}");
            let page = page.compile(&path, &mut violations);
            match (key.as_str(), key.parse::<u16>()) {
                ("4xx", _) => pages.client_error = page,
                ("5xx", _) => pages.server_error = page,
                (_, Ok(status @ 400..600)) => {
                    if let Some(page) = page {
                        pages.by_status.insert(status, page);
                    }
                }
                _ => violations.add(
                    path,
                    "is not an error status: write for example 404, 4xx or 5xx".to_owned(),
                ),
            }
        }

        violations.into_result()?;
        Ok(Arc::new(ErrorPages {
            pages: Arc::new(pages),
        }))
    }
}

impl Policy for ErrorPages {
    fn declare(&self) -> Declaration {
        Declaration::complete()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let accept = exchange
            .headers
            .get_all(header::ACCEPT)
            .iter()
            .cloned()
            .collect();
        exchange.hooks.on_response(ReplaceError {
            pages: self.pages.clone(),
            accept,
        });
        Ok(Verdict::Pass)
    }
}

impl Pages {
    fn find(&self, status: StatusCode) -> Option<&Page> {
        let class_page = match status.as_u16() {
            400..500 => self.client_error.as_ref(),
            500..600 => self.server_error.as_ref(),
            _ => return None,
        };
        self.by_status.get(&status.as_u16()).or(class_page)
    }
}

/// Replaces the response if it is an error that has a page.
#[derive(Debug)]
struct ReplaceError {
    pages: Arc<Pages>,
    accept: SmallVec<HeaderValue, 1>,
}

impl ResponseHook for ReplaceError {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let Some(page) = self.pages.find(response.status()) else {
            return;
        };
        let is_gateway_error = facts.problem.is_some();
        let is_replaceable =
            is_gateway_error || (self.pages.of == Of::All && !has_configured_body(response));
        if !is_replaceable {
            return;
        }
        vary::add(response.headers_mut(), &header::ACCEPT);

        // The gateway's own problem document counts as a JSON page.
        let is_available =
            |format| page.has(format) || (format == page::Format::Json && is_gateway_error);
        let Some(format) = accept::choose(&self.accept, is_available) else {
            return;
        };

        let values = PlaceholderValues {
            status: response.status(),
            code: facts.problem.unwrap_or(UPSTREAM_CODE),
            request_id: facts.id.to_str().unwrap_or_default(),
        };
        let Some(text) = page.render(format, &values) else {
            return;
        };
        replace(response, format, text);
    }
}

/// True if the body comes from the config, as the fixed response of a route. Such a body is in
/// memory and not empty, while the body of a target is streamed.
fn has_configured_body(response: &Response<ResponseBody>) -> bool {
    response.body().is_full() && !http_body::Body::is_end_stream(response.body())
}

fn replace(response: &mut Response<ResponseBody>, format: page::Format, text: String) {
    let headers: &mut HeaderMap = response.headers_mut();
    for name in BODY_HEADERS.iter().chain(&DIGEST_HEADERS) {
        headers.remove(name);
    }
    headers.insert(header::CONTENT_TYPE, format.content_type());
    *response.body_mut() = ResponseBody::full(Bytes::from(text));
}

#[cfg(test)]
mod tests;

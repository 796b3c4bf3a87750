//! Builds the responses of a site.

use bytes::Bytes;
use gateway_core::message::{
    body::ResponseBody, changed_body::NotShared, error::ErrorResponse, header_map,
};
use gateway_routes::site::{Answer, Encoding, SiteFile};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};

use super::{
    body::Pieces,
    cache::Source,
    conditions, encoding,
    ranges::{self, Selection},
};
use crate::proxy::RequestTarget;

const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache");
const PUBLIC_ASSET: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
const PRIVATE_ASSET: HeaderValue = HeaderValue::from_static("private, max-age=31536000, immutable");
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");
const BYTES: HeaderValue = HeaderValue::from_static("bytes");
const PLAIN_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const ALLOWED_METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD");
const ACCEPT: HeaderValue = HeaderValue::from_static("accept");
const ACCEPT_ENCODING: HeaderValue = HeaderValue::from_static("accept-encoding");
const ACCEPT_AND_ENCODING: HeaderValue = HeaderValue::from_static("accept, accept-encoding");
/// Room for the headers of a file, and for some of a route.
const HEADERS_EXPECTED: usize = 12;

/// A GET or HEAD request that the policies have passed on to a site.
pub(super) struct SiteRequest<'r> {
    pub(super) head: &'r Parts,
    pub(super) target: &'r RequestTarget<'r>,
    pub(super) source: Source<'r>,
    /// True if shared caches must not store assets.
    pub(super) is_protected: bool,
    /// True if a response hook needs the whole file, without an encoding.
    pub(super) is_read_by_hook: bool,
}

impl SiteRequest<'_> {
    /// Returns the response for the site's answer.
    pub(super) async fn respond(
        &self,
        answer: Answer<'_>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let (status, depends_on_accept) = match answer {
            Answer::Redirect => return redirect_to_folder(self.target),
            Answer::File(_) => (StatusCode::OK, false),
            Answer::Fallback(_) => (StatusCode::OK, true),
            Answer::NotFound { has_fallback, .. } => (StatusCode::NOT_FOUND, has_fallback),
        };
        let file = answer.file();
        let mut response = match file {
            Some(file) => self.send(file, status).await?,
            None => text_response(status),
        };

        let is_immutable = matches!(answer, Answer::File(file) if file.is_asset)
            && !response.status().is_client_error();
        let cache_control = match (is_immutable, self.is_protected) {
            (false, _) => NO_CACHE,
            (true, false) => PUBLIC_ASSET,
            (true, true) => PRIVATE_ASSET,
        };
        let is_compressible = file.is_some_and(|file| file.representation().is_compressible);
        let vary = match (depends_on_accept, is_compressible) {
            (false, false) => None,
            (false, true) => Some(ACCEPT_ENCODING),
            (true, false) => Some(ACCEPT),
            (true, true) => Some(ACCEPT_AND_ENCODING),
        };

        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, cache_control);
        if let Some(vary) = vary {
            headers.insert(header::VARY, vary);
        }
        Ok(response)
    }

    /// Returns a file with this status. Conditions and ranges only apply to 200.
    async fn send(
        &self,
        file: &SiteFile,
        mut status: StatusCode,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let request = &self.head.headers;
        let representation = file.representation();
        let length = file.listed.bytes;
        let has_ranges = status == StatusCode::OK && !self.is_read_by_hook;
        let selection = if has_ranges {
            ranges::select(request, representation.etag(Encoding::Identity), length)
        } else {
            Selection::Whole
        };
        // Ranges count the bytes of the file itself, which are the same on all nodes.
        let may_compress = representation.is_compressible
            && selection == Selection::Whole
            && !self.is_read_by_hook;
        let encoding = if may_compress {
            encoding::choose(request)
        } else {
            Encoding::Identity
        };

        let mut headers = header_map::with_capacity(HEADERS_EXPECTED);
        if status == StatusCode::OK {
            let etag = representation.etag(encoding);
            if conditions::has_failed(request, etag) {
                return Ok(text_response(StatusCode::PRECONDITION_FAILED));
            }
            headers.insert(header::ETAG, etag.clone());
            if conditions::is_unchanged(request, etag) {
                let body = ResponseBody::empty();
                return Ok(new_response(StatusCode::NOT_MODIFIED, headers, body));
            }
        }
        headers.insert(header::CONTENT_TYPE, representation.content_type.clone());
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);

        let mut pieces = Pieces::default();
        match selection {
            Selection::Unsatisfiable => return Ok(range_not_satisfiable(length)),
            Selection::Ranges(selected) => {
                status = StatusCode::PARTIAL_CONTENT;
                ranges::add(file, &selected, &mut headers, &mut pieces);
            }
            Selection::Whole if encoding == Encoding::Identity => {
                if has_ranges {
                    headers.insert(header::ACCEPT_RANGES, BYTES);
                }
                pieces.add_range(&file.listed, 0..length);
            }
            Selection::Whole => {
                let name = HeaderValue::from_static(encoding.name());
                headers.insert(header::CONTENT_ENCODING, name);
                pieces.add_bytes(self.source.compressed(file, encoding).await?);
            }
        }

        headers.insert(header::CONTENT_LENGTH, pieces.length().into());
        let body = if self.head.method == Method::HEAD {
            ResponseBody::empty()
        } else {
            pieces.into_body(self.source).await?
        };
        Ok(new_response(status, headers, body))
    }
}

/// Returns the response to a method other than GET and HEAD.
pub(super) fn method_not_allowed() -> Response<ResponseBody> {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED);
    let headers = response.headers_mut();
    headers.insert(header::ALLOW, ALLOWED_METHODS);
    headers.insert(header::CACHE_CONTROL, NO_CACHE);
    response
}

fn range_not_satisfiable(length: u64) -> Response<ResponseBody> {
    let mut response = text_response(StatusCode::RANGE_NOT_SATISFIABLE);
    let range = format!("bytes */{length}");
    ranges::insert_text(response.headers_mut(), header::CONTENT_RANGE, range);
    response
}

/// Redirects to the client's own path with a slash at its end.
fn redirect_to_folder(target: &RequestTarget<'_>) -> Result<Response<ResponseBody>, ErrorResponse> {
    // After a second slash or a backslash, browsers would read a host.
    let mut location = format!("/{}/", target.path.trim_start_matches(['/', '\\']));
    if let Some(query) = target.query {
        location.push('?');
        location.push_str(query);
    }
    let location = base::header_value::from_text(location)
        .map_err(|_| ErrorResponse::bad_request("The request can't be redirected"))?;

    let mut response = text_response(StatusCode::MOVED_PERMANENTLY);
    response.headers_mut().insert(header::LOCATION, location);
    // The next release may have a file with this path.
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, NO_CACHE);
    // `Location` contains the client's query, parts of which may be missing from a cache key.
    response.extensions_mut().insert(NotShared);
    Ok(response)
}

/// Returns a response whose body is the name of its status.
fn text_response(status: StatusCode) -> Response<ResponseBody> {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, PLAIN_TEXT);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    let text = status.canonical_reason().unwrap_or_default();
    let body = ResponseBody::full(Bytes::from_static(text.as_bytes()));
    new_response(status, headers, body)
}

fn new_response(
    status: StatusCode,
    headers: HeaderMap,
    body: ResponseBody,
) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

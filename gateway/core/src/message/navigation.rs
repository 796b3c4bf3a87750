//! Recognises the requests with which a browser opens a page.

use http::{HeaderMap, HeaderName, Method, header};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// True for a page navigation. False for requests from scripts, and for subresources.
pub fn is_navigation(method: &Method, headers: &HeaderMap) -> bool {
    match text(headers, SEC_FETCH_MODE) {
        Some(mode) => mode == "navigate",
        None => *method == Method::GET && accepts_html(headers),
    }
}

/// True if `Accept` names HTML. A wildcard does not count, because most programs send one.
pub fn accepts_html(headers: &HeaderMap) -> bool {
    text(headers, header::ACCEPT).is_some_and(|types| types.contains("text/html"))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

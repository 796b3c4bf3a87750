//! Recognises the requests with which a browser opens a page.

use http::{HeaderMap, HeaderName, Method, header};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// True for a page navigation. False for requests from scripts, and for subresources.
pub fn is_navigation(method: &Method, headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    match text(SEC_FETCH_MODE) {
        Some(mode) => mode == "navigate",
        None => {
            *method == Method::GET
                && text(header::ACCEPT).is_some_and(|types| types.contains("text/html"))
        }
    }
}

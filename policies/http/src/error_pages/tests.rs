use policy::message::grpc::WithStatus;
use testkit::respond_to;

use super::*;
use crate::KIT;

const PAGES: &str = r#"{"type": "error-pages", "pages": {
    "404": {"html": "<p>{{code}} {{request_id}}", "json": "{\"is\": {{status}}}"},
    "5xx": {"html": "<p>{{title}}"}}}"#;

/// Runs the policy on a response with this status, which is an error of the gateway if `problem` is
/// set. Returns the content type and the length of the page, or no length if the response is
/// unchanged.
fn replaced(
    doc: &str,
    status: u16,
    problem: Option<&'static str>,
    accept: &'static str,
) -> (String, String) {
    let body = "the body as it was, with the size of it";
    let mut response = Response::new(match problem {
        Some(_) => ResponseBody::full(Bytes::from_static(body.as_bytes())),
        None => ResponseBody::empty(),
    });
    if problem.is_none() {
        let body = ResponseBody::full(Bytes::from_static(body.as_bytes()));
        response.body_mut().wrap(|_| WithStatus::new(body));
    }
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    for (name, value) in [
        (header::CONTENT_TYPE, "text/plain"),
        (header::CONTENT_LENGTH, "39"),
        (header::ETAG, "\"1\""),
        (header::CONTENT_DISPOSITION, "attachment"),
        (header::RETRY_AFTER, "7"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }

    let prepare = |exchange: &mut Exchange<'_>| {
        exchange
            .headers
            .insert(header::ACCEPT, HeaderValue::from_static(accept));
    };
    let response = respond_to(&KIT.policy(doc).unwrap(), prepare, response, problem);
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()[header::RETRY_AFTER]
        ),
        (status, &HeaderValue::from_static("7"))
    );

    let kind = response.headers()[header::CONTENT_TYPE]
        .to_str()
        .unwrap()
        .to_owned();
    let size = http_body::Body::size_hint(response.body()).exact().unwrap();
    let is_unchanged = size == body.len() as u64;
    assert_eq!(response.headers().contains_key(header::ETAG), is_unchanged);
    assert_eq!(
        response.headers().contains_key(header::CONTENT_DISPOSITION),
        is_unchanged
    );
    assert_eq!(
        response.headers().contains_key(header::CONTENT_LENGTH),
        is_unchanged
    );

    (
        kind,
        if is_unchanged {
            String::new()
        } else {
            size.to_string()
        },
    )
}

fn page(kind: &str, text: &str) -> (String, String) {
    (kind.to_owned(), text.len().to_string())
}

fn unchanged() -> (String, String) {
    ("text/plain".to_owned(), String::new())
}

const HTML: &str = "text/html; charset=utf-8";

#[test]
fn errors_of_the_gateway_are_replaced_in_the_preferred_format() {
    assert_eq!(
        replaced(PAGES, 404, Some("no_route"), "text/html, */*;q=0.1"),
        page(HTML, "<p>no_route id")
    );
    assert_eq!(
        replaced(PAGES, 404, Some("no_route"), "*/*"),
        page("application/json", "{\"is\": 404}")
    );
    assert_eq!(
        replaced(PAGES, 502, Some("bad_gateway"), "text/html"),
        page(HTML, "<p>Bad Gateway")
    );

    // The gateway's own error document stands for a JSON page.
    assert_eq!(
        replaced(PAGES, 502, Some("bad_gateway"), "*/*"),
        unchanged()
    );
    assert_eq!(
        replaced(PAGES, 502, Some("bad_gateway"), "image/png"),
        unchanged()
    );
    assert_eq!(
        replaced(PAGES, 429, Some("exhausted"), "text/html"),
        unchanged()
    );
}

#[test]
fn errors_of_targets_are_replaced_if_configured() {
    assert_eq!(replaced(PAGES, 404, None, "text/html"), unchanged());
    let all = PAGES.replace("\"pages\"", "\"of\": \"all\", \"pages\"");
    assert_eq!(
        replaced(&all, 404, None, "text/html"),
        page(HTML, "<p>upstream id")
    );
    assert_eq!(
        replaced(&all, 500, None, "*/*"),
        page(HTML, "<p>Internal Server Error")
    );
    assert_eq!(replaced(&all, 500, None, "application/json"), unchanged());
    assert_eq!(replaced(&all, 200, None, "text/html"), unchanged());
}

#[test]
fn fixed_responses_of_routes_are_not_replaced() {
    let all = r#"{"type": "error-pages", "of": "all", "pages": {"4xx": {"text": "a page"}}}"#;
    let given = |body: &'static str| {
        let mut response = Response::new(ResponseBody::full(Bytes::from_static(body.as_bytes())));
        *response.status_mut() = StatusCode::IM_A_TEAPOT;
        let response = respond_to(&KIT.policy(all).unwrap(), |_| (), response, None);
        http_body::Body::size_hint(response.body()).exact().unwrap()
    };
    assert_eq!(given("short and stout"), 15);
    assert_eq!(given(""), 6);
}

#[test]
fn errors_name_their_field() {
    let long =
        serde_json::json!({"type": "error-pages", "pages": {"404": {"text": "x".repeat(16_385)}}})
            .to_string();
    for (doc, paths) in [
        (
            r#"{"type": "error-pages", "pages": {}}"#,
            &["policies.p.pages"][..],
        ),
        (long.as_str(), &["policies.p.pages.404.text"]),
        (
            r#"{"type": "error-pages", "pages": {"200": {"html": ""}, "404": {}, "6xx": {"text": ""}, "500": {"json": "{{path}}"}}}"#,
            &[
                "policies.p.pages.200",
                "policies.p.pages.404",
                "policies.p.pages.500.json",
                "policies.p.pages.6xx",
            ],
        ),
    ] {
        let found: Vec<String> = KIT
            .policy(doc)
            .unwrap_err()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(found, paths, "{doc}");
    }
}

use testkit::respond;

use super::*;
use crate::KIT;

static GET: Method = Method::GET;
static OPTIONS: Method = Method::OPTIONS;

/// Returns the status and the CORS headers of the response to a request with these headers.
fn cors_headers(
    doc: &str,
    method: &'static Method,
    request: &str,
    response: Response<ResponseBody>,
) -> Vec<String> {
    let policy = KIT.policy(doc).unwrap();
    let prepare = |exchange: &mut Exchange<'_>| {
        exchange.method = method;
        for line in request.lines() {
            let (name, value) = line.split_once(": ").unwrap();
            let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
            exchange
                .headers
                .try_append(name, base::header_value::from_text(value).unwrap())
                .unwrap();
        }
    };
    let response = respond(&policy, prepare, response);
    let mut lines = vec![response.status().as_u16().to_string()];
    let cors =
        |name: &&HeaderName| name.as_str().starts_with("access-control-") || *name == header::VARY;
    for name in response.headers().keys().filter(cors) {
        let values: Vec<&str> = response
            .headers()
            .get_all(name)
            .iter()
            .map(|value| value.to_str().unwrap())
            .collect();
        lines.push(format!("{name}: {}", values.join("|")));
    }
    lines[1..].sort();
    lines
}

fn empty() -> Response<ResponseBody> {
    Response::new(ResponseBody::empty())
}

const SHOP: &str = r#"{"type": "cors", "origins": ["https://shop.example"], "methods": ["PUT", "DELETE"],
    "headers": ["X-Cart"], "expose": ["X-Total"], "credentials": true, "max_age": "1h"}"#;

#[test]
fn a_preflight_gets_the_permitted_methods_and_headers() {
    let asks = "origin: https://shop.example\naccess-control-request-method: PUT";
    let allowed = cors_headers(SHOP, &OPTIONS, asks, empty());
    assert_eq!(
        allowed,
        [
            "204",
            "access-control-allow-credentials: true",
            "access-control-allow-headers: X-Cart",
            "access-control-allow-methods: PUT, DELETE",
            "access-control-allow-origin: https://shop.example",
            "access-control-expose-headers: X-Total",
            "access-control-max-age: 3600",
            "vary: origin"
        ]
    );

    let foreign = asks.replace("shop", "evil");
    assert_eq!(
        cors_headers(SHOP, &OPTIONS, &foreign, empty()),
        ["204", "vary: origin"]
    );

    // Both headers are needed for a preflight.
    assert_eq!(
        cors_headers(SHOP, &OPTIONS, "origin: https://evil.example", empty())[0],
        "200"
    );
    assert_eq!(
        cors_headers(
            SHOP,
            &OPTIONS,
            "access-control-request-method: PUT",
            empty()
        )[0],
        "200"
    );
}

#[test]
fn only_named_origins_may_send_json_and_the_usual_methods_by_default() {
    let preflight = "origin: https://a.example\naccess-control-request-method: PATCH\n\
                     access-control-request-headers: authorization,content-type";
    for (fields, is_allowed) in [
        (r#""origins": ["https://a.example"]"#, true),
        (
            r#""origins": ["https://*.example"], "credentials": true"#,
            true,
        ),
        (
            r#""origins": ["https://a.example"], "methods": [], "headers": []"#,
            false,
        ),
        (r#""origins": ["https://a.example", "null"]"#, false),
        (r#""origins": ["*"]"#, false),
        (r#""origins": [{"regex": ".*"}]"#, false),
    ] {
        let policy = format!(r#"{{"type": "cors", {fields}}}"#);
        let response = cors_headers(&policy, &OPTIONS, preflight, empty()).join("\n");
        for line in [
            "allow-headers: authorization,content-type",
            "allow-methods: PUT, PATCH, DELETE",
        ] {
            assert_eq!(response.contains(line), is_allowed, "{fields}: {response}");
        }
    }
}

#[test]
fn cors_headers_of_the_target_are_replaced() {
    let of_target = || {
        let mut response = empty();
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, ANY);
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, ANY);
        headers.insert(header::VARY, HeaderValue::from_static("cookie"));
        response
    };
    let get = |origin: &str| cors_headers(SHOP, &GET, origin, of_target());
    assert_eq!(
        get("origin: https://shop.example"),
        [
            "200",
            "access-control-allow-credentials: true",
            "access-control-allow-origin: https://shop.example",
            "access-control-expose-headers: X-Total",
            "vary: cookie|origin"
        ]
    );
    assert_eq!(
        get("origin: https://evil.example"),
        ["200", "vary: cookie|origin"]
    );
    assert_eq!(get(""), ["200", "vary: cookie|origin"]);
}

#[test]
fn all_origins_can_be_permitted_without_credentials() {
    let any = r#"{"type": "cors", "origins": ["*"], "methods": ["*"], "headers": ["*", "authorization"]}"#;
    let everyone = ["200", "access-control-allow-origin: *"];
    assert_eq!(
        cors_headers(any, &GET, "origin: https://a.example", empty()),
        everyone
    );
    assert_eq!(cors_headers(any, &GET, "", empty()), everyone);

    let asks =
        "origin: null\naccess-control-request-method: PUT\naccess-control-request-headers: x-a";
    assert_eq!(
        cors_headers(any, &OPTIONS, asks, empty()),
        [
            "204",
            "access-control-allow-headers: *, authorization",
            "access-control-allow-methods: *",
            "access-control-allow-origin: *",
            "access-control-max-age: 5"
        ]
    );
}

#[test]
fn with_credentials_an_asterisk_permits_the_requested_names() {
    let all = r#"{"type": "cors", "origins": ["https://*.example"], "methods": ["*"], "headers": ["*"], "credentials": true}"#;
    let asks = "origin: https://a.example\naccess-control-request-method: PUT\n\
                access-control-request-headers: x-a, x-b";
    let allowed = cors_headers(all, &OPTIONS, asks, empty());
    assert!(
        allowed.contains(&"access-control-allow-methods: PUT".to_owned()),
        "{allowed:?}"
    );
    assert!(
        allowed.contains(&"access-control-allow-headers: x-a, x-b".to_owned()),
        "{allowed:?}"
    );
    assert_eq!(
        allowed.last().unwrap(),
        "vary: origin|access-control-request-method|access-control-request-headers"
    );

    let odd = cors_headers(all, &OPTIONS, &asks.replace("x-b", "x b"), empty());
    assert!(
        !odd.iter()
            .any(|line| line.starts_with("access-control-allow-headers")),
        "{odd:?}"
    );
}

#[test]
fn requests_from_other_origins_can_be_refused() {
    let strict = r#"{"type": "cors", "origins": ["https://shop.example"], "foreign": "refuse"}"#;
    let status = |method, request: &str| cors_headers(strict, method, request, empty())[0].clone();
    assert_eq!(status(&GET, "origin: https://evil.example"), "403");
    assert_eq!(status(&GET, "origin: null"), "403");
    assert_eq!(
        status(
            &OPTIONS,
            "origin: https://evil.example\naccess-control-request-method: GET"
        ),
        "403"
    );
    assert_eq!(status(&GET, "origin: https://shop.example"), "200");

    // Pages of the same origin, and requests that come from no page.
    assert_eq!(
        status(&GET, "origin: https://h\nsec-fetch-site: same-origin"),
        "200"
    );
    assert_eq!(status(&GET, ""), "200");
}

#[test]
fn errors_of_the_gateway_get_cors_headers() {
    let policy = KIT.policy(SHOP).unwrap();
    let origin = HeaderValue::from_static("https://shop.example");
    let prepare = |exchange: &mut Exchange<'_>| {
        exchange.headers.insert(header::ORIGIN, origin);
    };
    let mut response = empty();
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    let response = respond(&policy, prepare, response);
    assert_eq!(
        response.headers()[header::ACCESS_CONTROL_ALLOW_ORIGIN],
        "https://shop.example"
    );
}

#[test]
fn errors_name_their_field() {
    for (doc, paths) in [
        (r#"{"type": "cors"}"#, &["policies.p"][..]),
        (
            r#"{"type": "cors", "origins": []}"#,
            &["policies.p.origins"],
        ),
        (
            r#"{"type": "cors", "origins": ["*"], "credentials": true}"#,
            &["policies.p.credentials"],
        ),
        (
            r#"{"type": "cors", "origins": ["https://a"], "methods": ["A B"], "headers": ["x", "a b"], "expose": ["*"],
                "credentials": true}"#,
            &[
                "policies.p.methods[0]",
                "policies.p.headers[1]",
                "policies.p.expose",
            ],
        ),
        (
            r#"{"type": "cors", "origins": ["*"], "max_age": "2d"}"#,
            &["policies.p.max_age"],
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

//! A client can't forge a header, a parameter or a member by another spelling of its name.

use model::Kind;
use serde_json::{Value, json};

use crate::{
    observability::explain::explain,
    support::{Origin, ReceivedRequest, TestGateway, header, settings, start, status},
};

/// A gateway with one route, and its target.
struct Rig {
    gateway: TestGateway,
    origin: Origin,
}

impl Rig {
    /// `allows_underscores` is the setting `underscores_in_headers`.
    async fn new(allows_underscores: bool, mut route: Value, more: &[(Kind, &str, Value)]) -> Self {
        let origin = Origin::with_body("").await;
        route["upstream"] = "u".into();
        let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
        let mut objects = vec![(Kind::Upstream, "u", upstream), (Kind::Route, "r", route)];
        objects.extend(more.iter().cloned());
        let mut settings = settings();
        settings.limits.underscores_in_headers = allows_underscores;
        Self {
            gateway: start(settings, &objects),
            origin,
        }
    }

    /// Sends a POST request with a body in one chunk, and returns the request that the target gets.
    async fn post(
        &self,
        target: &str,
        headers: &str,
        body: &str,
        trailers: &str,
    ) -> ReceivedRequest {
        let head = format!("POST {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}");
        let chunks = format!("{:x}\r\n{body}\r\n0\r\n{trailers}\r\n", body.len());
        let response = self
            .gateway
            .send(format!("{head}Transfer-Encoding: chunked\r\n\r\n{chunks}"))
            .await;
        assert_eq!(status(&response), "200", "{response}");
        self.origin.last()
    }
}

#[tokio::test]
async fn a_header_with_an_underscore_stays_if_the_config_reads_it() {
    let origin = Origin::with_body("").await;
    let targets = json!([{"address": origin.address.to_string()}]);
    let by = json!({"header": "x_hash"});
    let limit = json!({"requests": 9, "per": "1s"});
    let set =
        |name: &str| json!({"headers": {"set": {"x-a": format!("{{request.headers['{name}']}}")}}});
    let route = json!({
        "policies": ["rules", "slots", "rate", "edit"],
        "request": set("X_Route"),
        "upstreams": [{"upstream": "u", "when": "'x_when' in request.headers"}],
    });
    let rules = json!({"type": "authorize", "allow": [{"when": "request.headers.x_rule == '1'"}]});
    let expression = json!({"expression": "request.headers.x_by"});
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": targets, "balance": {"maglev": {"by": by}}}),
        ),
        (Kind::Policy, "rules", rules),
        (
            Kind::Policy,
            "slots",
            json!({"type": "concurrency", "by": {"header": "x_slot"}, "limit": 9}),
        ),
        (
            Kind::Policy,
            "rate",
            json!({"type": "rate-limit", "by": expression, "limit": limit}),
        ),
        (
            Kind::Policy,
            "edit",
            json!({"type": "transform", "request": set("x_edit")}),
        ),
        (Kind::Route, "r", route),
    ];
    let rig = Rig {
        gateway: start(settings(), &objects),
        origin,
    };
    let read = [
        "x_hash", "x_route", "x_when", "x_rule", "x_slot", "x_by", "x_edit",
    ];
    let lines = read.map(|name| format!("{name}: 1\r\n")).concat() + "x_other: 1\r\n";
    let head = rig.post("/", &lines, "a", "").await.head;
    assert_eq!(
        read.map(|name| header(&head, name)),
        [Some("1"); 7],
        "{head}"
    );
    assert_eq!(header(&head, "x_other"), None);
}

#[tokio::test]
async fn headers_with_punctuation_are_dropped_unless_they_are_allowed() {
    for is_allowed in [false, true] {
        let policy = json!({"type": "request-id", "header": "trace_id", "accept": true});
        let route =
            json!({"policies": ["p"], "match": [{"headers": {"api_version": {"exact": "2"}}}]});
        let rig = Rig::new(is_allowed, route, &[(Kind::Policy, "p", policy)]).await;
        let headers = "api_version: 2\r\ntrace_id: 7\r\nx_a: 1\r\nx.b: 1\r\nx~c: 1\r\n";

        // A client can't keep its headers by a claim to send gRPC.
        for kind in ["text/plain", "application/grpc"] {
            let got = rig
                .post("/", &format!("{headers}Content-Type: {kind}\r\n"), "a", "")
                .await;
            for name in ["x_a", "x.b", "x~c"] {
                assert_eq!(
                    header(&got.head, name).is_some(),
                    is_allowed,
                    "{name} with {kind}"
                );
            }

            let named = (
                header(&got.head, "api_version"),
                header(&got.head, "trace_id"),
            );
            assert_eq!(named, (Some("2"), Some("7")));
        }

        let explanation = explain(&rig.gateway, &[("api_version", "2"), ("x_a", "1")]).await;
        assert_eq!(
            explanation.dropped_headers.join(","),
            if is_allowed { "" } else { "x_a" }
        );
    }
}

#[tokio::test]
async fn no_spelling_or_trailer_forges_a_header_that_is_set_or_removed() {
    let fixed = json!({"set": {"x-customer": "alice"}, "remove": ["x-internal"]});
    // The expression fails, because the caller is not known.
    let failing = json!({"set": {"x-customer": "{caller.subject}"}, "remove": ["x-internal"]});
    let forged = "x-customer: evil\r\nx_customer: evil\r\nx.internal: evil\r\nx-internal: evil\r\n\
                  x-own: 1\r\n";
    for changes in [fixed, failing] {
        let policy = [(
            Kind::Policy,
            "p",
            json!({"type": "transform", "request": {"headers": changes}}),
        )];
        for route in [
            json!({"request": {"headers": changes}}),
            json!({"policies": ["p"]}),
        ] {
            let rig = Rig::new(true, route.clone(), &policy).await;
            let headers = format!("{forged}Trailer: x-customer, x_customer, x-internal, x-own\r\n");
            let ReceivedRequest { head, body } = rig.post("/", &headers, "a", forged).await;
            for part in [head, body] {
                assert!(
                    part.contains("x-own: 1") && !part.contains("evil"),
                    "{route}: {part}"
                );
            }
        }
    }
}

#[tokio::test]
async fn standard_headers_that_policies_change_have_one_spelling() {
    let rig = Rig::new(true, json!({}), &[]).await;
    let headers = "accept_encoding: evil\r\naccept.charset: evil\r\nif_none_match: evil\r\n\
                   accept_other: 1\r\n";
    let head = rig.post("/", headers, "a", "").await.head;
    assert!(
        head.contains("accept_other") && !head.contains("evil"),
        "{head}"
    );
}

#[tokio::test]
async fn transform_leaves_no_other_spelling_of_a_changed_name() {
    let request = json!({
        "edit": {"remove": ["is_admin"], "set": {"owner": "'alice'"}},
        "query": {"set": {"tenant": "a"}},
    });
    let policy = [(
        Kind::Policy,
        "p",
        json!({"type": "transform", "request": request}),
    )];
    let rig = Rig::new(false, json!({"policies": ["p"]}), &policy).await;
    let target = "/?tenant%5B%5D=b&Tenant=b&c=1;tenant=b";
    let kind = "Content-Type: application/json\r\n";
    let got = rig
        .post(
            target,
            kind,
            r#"{"Is_Admin":true,"owner":"x","OWNER":"bob"}"#,
            "",
        )
        .await;
    assert!(
        got.head.starts_with("POST /?c=1%3Btenant=b&tenant=a "),
        "{}",
        got.head
    );
    assert_eq!(got.body, r#"{"owner":"alice"}"#);
}

#[tokio::test]
async fn validate_leaves_no_unchecked_spelling_of_a_header_or_cookie() {
    let document = "openapi: 3.1.0\npaths: {/a: {post: {parameters: [
        {name: X-Limit, in: header, schema: {type: integer}},
        {name: api-version, in: header}, {name: api_version, in: header},
        {name: page_size, in: cookie, schema: {type: integer}}]}}}";
    let files =
        model::PolicyFiles::pack(&[("shop.yaml".to_owned(), document.to_owned())].into()).unwrap();
    let objects = [
        (Kind::Schema, "shop", serde_json::to_value(files).unwrap()),
        (
            Kind::Policy,
            "p",
            json!({"type": "validate", "schema": "shop"}),
        ),
    ];
    let rig = Rig::new(true, json!({"policies": ["p"]}), &objects).await;
    let headers = "x_limit: evil\r\napi-version: 1\r\napi_version: 2\r\nTrailer: x-limit\r\n\
        Cookie: page.size=evil; page_size=1; Page_Size=evil; a=1\r\n";
    let ReceivedRequest { head, body } = rig.post("/a", headers, "a", "x-limit: evil\r\n").await;
    assert!(
        !head.contains("evil") && !body.contains("evil"),
        "{head}{body}"
    );
    let kept = ["api-version", "api_version", "cookie"].map(|name| header(&head, name));
    assert_eq!(kept, [Some("1"), Some("2"), Some("page_size=1; a=1")]);
}

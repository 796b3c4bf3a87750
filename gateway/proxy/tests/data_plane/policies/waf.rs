//! The policy `waf`, which refuses requests that carry attacks.

use std::io::Write;

use crate::{
    observability::explain::explain,
    support::{Client, Origin, ReceivedResponse, TestGateway, settings, start, wait_until},
};
use model::{
    Kind,
    api::{PolicyResult, WafOutcome},
};
use serde_json::{Value, json};

fn with_policy(origin: &Origin, policy: Value) -> TestGateway {
    let targets = json!({"targets": [{"address": origin.address.to_string()}]});
    let objects = [
        (Kind::Upstream, "u", targets),
        (Kind::Policy, "p", policy),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    start(settings(), &objects)
}

async fn post(client: &mut Client, content_type: &str, body: &[u8]) -> ReceivedResponse {
    let length = body.len();
    let head = format!(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: {content_type}\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    client.write([head.as_bytes(), body].concat()).await;
    client.response().await
}

#[tokio::test]
async fn a_refusal_names_the_request_but_not_the_rule() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(&origin, json!({"type": "waf", "shadow": false}));
    let mut client = gateway.client().await;
    client
        .write("GET /?q=books+%26+maps HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    assert_eq!(client.response().await.body, "hello");

    client
        .write("GET /?q=1'+or+1=1-- HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    let answer = client.response().await;
    let problem: Value = serde_json::from_str(&answer.body).unwrap();
    assert_eq!(
        (answer.status, &problem["code"]),
        (403, &json!("denied")),
        "{problem}"
    );
    assert!(!answer.body.contains("942100"), "{problem}");

    let id = problem["request_id"].as_str().unwrap();
    let reports = gateway.attacks().explain(id, model::Revision(0));
    let [report] = &*reports else {
        panic!("{reports:?}")
    };
    assert_eq!(
        (report.policy.as_str(), report.outcome, report.score),
        ("p", WafOutcome::Refused, 5)
    );
    assert_eq!(
        (report.findings[0].rule, report.findings[0].target.as_str()),
        (942_100, "ARGS:q")
    );
    assert_eq!(origin.count(), 1);

    let metric = |name: &str| gateway.metric(name);
    wait_until(|| {
        metric("phalanx_policy_requests_total{policy=\"p\",outcome=\"refused\"}") == Some(1.0)
    })
    .await;
    assert_eq!(
        metric("phalanx_waf_findings_total{rule=\"942100\"}"),
        Some(1.0)
    );
    assert!(metric("phalanx_waf_seconds_total").is_some_and(|seconds| seconds > 0.0));
}

#[tokio::test]
async fn bodies_are_inspected_before_the_target_gets_them() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "shadow": false, "max": "100KiB"}),
    );
    let mut client = gateway.client().await;
    let harmless = br#"{"comment": "It's 5 o'clock"}"#;
    assert_eq!(
        post(&mut client, "application/json", harmless).await.status,
        200
    );
    assert_eq!(origin.last().body.as_bytes(), harmless);
    assert_eq!(
        post(
            &mut client,
            "application/json",
            br#"{"comment": "<script>"}"#
        )
        .await
        .status,
        403
    );
    assert_eq!(
        post(&mut client, "application/json", br#"{"comment": "#)
            .await
            .status,
        400
    );
    assert_eq!(
        post(&mut client, "application/json; charset=utf-7", b"{}")
            .await
            .status,
        415
    );

    // Padding hides nothing: a helper thread inspects large bodies.
    let padded = |length: usize| [b"a=".as_slice(), &vec![b'x'; length], b"&b=<script>"].concat();
    let form = "application/x-www-form-urlencoded";
    assert_eq!(post(&mut client, form, &padded(90 << 10)).await.status, 403);
    let mut other = gateway.client().await;
    assert_eq!(post(&mut other, form, &padded(100 << 10)).await.status, 413);
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn the_beginning_of_a_larger_body_is_inspected() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "shadow": false, "max": "1KiB", "larger": "pass"}),
    );
    let incompressible: String = (0..3_000_u32)
        .map(|number| number.pow(2).to_string())
        .collect();
    for padding in [" ".repeat(20_000), incompressible] {
        for (value, status) in [("a", 200), ("<script>", 403)] {
            let json = json!([value, padding]).to_string().into_bytes();
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(&json).unwrap();
            for (kind, body) in [
                (
                    "application/json\r\nContent-Encoding: gzip",
                    gzip.finish().unwrap(),
                ),
                ("application/json", json.clone()),
                ("text/plain", json),
                (
                    "text/xml",
                    format!("<a><![CDATA[{value}{padding}]]></a>").into_bytes(),
                ),
            ] {
                assert_eq!(
                    post(&mut gateway.client().await, kind, &body).await.status,
                    status,
                    "{kind}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_body_that_takes_too_long_is_refused_unless_max_allows_more() {
    let origin = Origin::with_body("hello").await;
    // Each quote and the second encoding make the search for SQL read all of it again.
    let body = format!("a='\"{}%2525", "1*".repeat(125_000));
    // Settings that let other bodies pass without inspection don't apply.
    let except = json!([{"rules": [200_002]}]);
    for (max, status) in [("256KiB", 400), ("2MiB", 200)] {
        let gateway = with_policy(
            &origin,
            json!({"type": "waf", "shadow": false, "max": max, "larger": "pass", "except": except}),
        );
        let answer = post(
            &mut gateway.client().await,
            "application/x-www-form-urlencoded",
            body.as_bytes(),
        )
        .await;
        assert_eq!(answer.status, status, "{}", answer.body);
        assert_eq!(answer.body.contains("would take too long"), status == 400);
    }
}

#[tokio::test]
async fn compressed_bodies_are_inspected() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "shadow": false, "max": "10KiB"}),
    );
    let mut client = gateway.client().await;
    let mut send = async |encoding: &str, body: &[u8]| {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(body).unwrap();
        let kind = format!("application/json\r\nContent-Encoding: {encoding}");
        post(&mut client, &kind, &gzip.finish().unwrap())
            .await
            .status
    };
    assert_eq!(send("gzip", br#""<script>""#).await, 403);
    assert_eq!(send("gzip", &[b'a'; 20 << 10]).await, 413);
    assert_eq!(send("gzip", b"[]").await, 200);
    assert_eq!(send("lzma", b"[]").await, 415);
    assert_eq!(send("gzip\r\nContent-Encoding: identity", b"[]").await, 415);
}

#[tokio::test]
async fn a_compressed_body_is_refused_if_a_target_could_read_it_without_decompressing() {
    let origin = Origin::with_body("hello").await;
    let compress = |body: &str| {
        let builder = flate2::GzBuilder::new().comment("&q=<script>&");
        let mut gzip = builder.write(Vec::new(), flate2::Compression::fast());
        gzip.write_all(body.as_bytes()).unwrap();
        gzip.finish().unwrap()
    };

    // The head of a stored block of deflate is also the beginning of JSON.
    let json = [
        &b" {\"\x84\xdd"[..],
        format!("{:8827}", "\": \"<script>\"}").as_bytes(),
        b"\x03\0",
    ]
    .concat();
    let form = "application/x-www-form-urlencoded\r\nContent-Encoding: gzip";
    let strict = with_policy(&origin, json!({"type": "waf", "shadow": false}));
    for (kind, body) in [
        (form, compress("a=b")),
        (
            "multipart/form-data; boundary=x\r\nContent-Encoding: gzip",
            compress("--x--"),
        ),
        ("text/plain\r\nContent-Encoding: deflate", json),
    ] {
        let answer = post(&mut strict.client().await, kind, &body).await;
        assert_eq!(answer.status, 415, "{kind}");
        assert!(
            answer.body.contains("can also be read"),
            "{kind}: {}",
            answer.body
        );
    }

    // With an exception, the content is still inspected.
    let except = json!([{"rules": [200_002], "target": "REQUEST_BODY"}]);
    let tolerant = with_policy(
        &origin,
        json!({"type": "waf", "shadow": false, "except": except}),
    );
    for (body, status) in [("a=b", 200), ("a=<script>", 403)] {
        assert_eq!(
            post(&mut tolerant.client().await, form, &compress(body))
                .await
                .status,
            status
        );
    }
}

#[tokio::test]
async fn brotli_is_only_decompressed_with_an_exception() {
    let origin = Origin::with_body("hello").await;
    let stored_block = b"\x90\0\x10\"<script>\"\x03";
    for (except, status) in [(json!([]), 415), (json!([{"rules": [200_002]}]), 403)] {
        let gateway = with_policy(
            &origin,
            json!({"type": "waf", "shadow": false, "except": except}),
        );
        let kind = "application/json\r\nContent-Encoding: BR";
        assert_eq!(
            post(&mut gateway.client().await, kind, stored_block)
                .await
                .status,
            status
        );
    }
}

#[tokio::test]
async fn bodies_of_other_types_hide_nothing() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(&origin, json!({"type": "waf", "shadow": false}));
    let attack = br#"{"a": "<script>"}"#;
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(attack).unwrap();

    let gzip = gzip.finish().unwrap();
    for (kind, body, status) in [
        ("text/plain\r\nContent-Encoding: gzip", &*gzip, 403),
        (
            "text/plain\r\nContent-Encoding: gzip",
            &gzip[..gzip.len() - 1],
            415,
        ),
        ("text/plain\r\nContent-Encoding: gzip, identity", &gzip, 415),
        ("text/plain\r\nContent-Encoding: unknown", attack, 403),
        (
            "application/x-protobuf\r\nContent-Encoding: snappy",
            b"\x05\x10hello",
            200,
        ),
    ] {
        assert_eq!(
            post(&mut gateway.client().await, kind, body).await.status,
            status,
            "{kind}"
        );
    }

    let mut client = gateway.client().await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: text/plain\r\n\
                Transfer-Encoding: chunked\r\n\r\n";
    client
        .write(format!("{head}1\r\na\r\n9\r\n=<script>\r\n0\r\n\r\n"))
        .await;
    assert_eq!(
        client.response().await.status,
        403,
        "the first chunk is too short to show a form"
    );
}

#[tokio::test]
async fn bodies_with_the_type_of_grpc_must_be_grpc() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(&origin, json!({"type": "waf", "shadow": false}));
    post(
        &mut gateway.client().await,
        "application/grpc",
        b"\0\0\0\0\x02ab",
    )
    .await;
    assert_eq!(origin.last().body, "\0\0\0\0\x02ab");

    for kind in ["application/grpc", "application/grpc-web"] {
        let answer = post(&mut gateway.client().await, kind, br#"{"a": "<script>"}"#).await;
        assert_ne!(answer.body, "hello", "{kind}");
    }
    assert_eq!(
        gateway.metric("phalanx_waf_findings_total{rule=\"200002\"}"),
        Some(1.0)
    );
}

#[tokio::test]
async fn refusals_for_limits_have_explanations() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "shadow": false, "max": "10B"}),
    );
    let found = |answer: ReceivedResponse| {
        let problem: Value = serde_json::from_str(&answer.body).unwrap();
        let finding = gateway
            .attacks()
            .explain(problem["request_id"].as_str().unwrap(), model::Revision(0))
            .remove(0)
            .findings
            .remove(0);
        format!("{} {} {}", answer.status, finding.rule, finding.target)
    };
    let answer = post(
        &mut gateway.client().await,
        "application/json",
        b"[1, 2, 3, 4]",
    )
    .await;
    assert_eq!(found(answer), "413 200008 REQUEST_BODY_LENGTH");

    let get = async |first: &str| {
        let mut client = gateway.client().await;
        client
            .write(format!(
                "GET /?{first}{} HTTP/1.1\r\nHost: a\r\n\r\n",
                "&a=1".repeat(1001)
            ))
            .await;
        client.response().await
    };
    assert_eq!(found(get("").await), "400 200002 REQUEST_LINE");

    let except = json!([{"rules": [200_002], "target": "REQUEST_LINE"}]);
    gateway
        .put(&[(
            Kind::Policy,
            "p",
            json!({"type": "waf", "shadow": false, "except": except}),
        )])
        .await;
    assert_eq!(get("").await.status, 200);
    assert_eq!(
        get("q=%3Cscript%3E").await.status,
        403,
        "the first arguments are still inspected"
    );
    assert_eq!(
        get(&format!("{}q=%3Cscript%3E", "b&".repeat(1001)))
            .await
            .status,
        403,
        "so are later ones"
    );
}

#[tokio::test]
async fn explanations_name_the_rules() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(&origin, json!({"type": "waf", "shadow": true}));
    let explained = explain(&gateway, &[("user-agent", "<script>")])
        .await
        .policies
        .swap_remove(0);
    assert_eq!(
        (explained.result, explained.reason.as_deref()),
        (PolicyResult::WouldRefuse, Some("attack_found"))
    );
    assert_eq!(
        explained.why.unwrap(),
        "rules have found something: 941100 in REQUEST_HEADERS:user-agent"
    );
    assert_eq!(
        gateway.metric("phalanx_waf_findings_total{rule=\"941100\"}"),
        Some(0.0)
    );
}

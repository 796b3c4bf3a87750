//! The policy `waf` with rule sets.

use std::collections::BTreeMap;

use crate::{
    observability::explain::explain,
    support::{Client, Origin, TestGateway, header, settings, start, wait_until, with_timeout},
};
use model::{Kind, api::WafOutcome};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

/// Rules in the manner of the Core Rule Set: they add to a score, which the last ones compare.
const RULES: &str = r#"
SecAction "id:1,phase:1,nolog,pass,setvar:tx.outbound_anomaly_score_threshold=4"
SecRule REQUEST_HEADERS:User-Agent "@contains scanner" "id:100,phase:1,deny,msg:'Scanner'"
SecRule &REQUEST_HEADERS:X-Client "@eq 0" "id:101,phase:1,pass,msg:'No client',setvar:tx.inbound_anomaly_score_pl1=+1"
SecRule ARGS|XML:/* "@rx (?i)drop\s+table" \
  "id:200,phase:2,pass,msg:'SQL command',tag:'attack-sqli',setvar:tx.inbound_anomaly_score_pl1=+5"
SecRule TX:DETECTION_PARANOIA_LEVEL "@lt 2" "id:2,phase:2,nolog,pass,skipAfter:END"
SecRule ARGS "@rx (?i)\btable\b" "id:201,phase:2,pass,msg:'SQL word',setvar:tx.inbound_anomaly_score_pl1=+5"
SecMarker "END"
SecRule TX:INBOUND_ANOMALY_SCORE_PL1 "@ge %{tx.inbound_anomaly_score_threshold}" \
  "id:900,phase:2,deny,tag:'anomaly-evaluation',msg:'Score %{tx.inbound_anomaly_score_pl1}'"
SecRule RESPONSE_BODY "@rx ORA-\d{5}" \
  "id:300,phase:4,pass,msg:'Error of a database',setvar:tx.outbound_anomaly_score_pl1=+4"
SecRule TX:OUTBOUND_ANOMALY_SCORE_PL1 "@ge %{tx.outbound_anomaly_score_threshold}" \
  "id:901,phase:4,deny,tag:'anomaly-evaluation',msg:'Leak'"
"#;

fn rule_set(rules: &str) -> Value {
    json!(
        model::PolicyFiles::pack(&BTreeMap::from([("own.conf".to_owned(), rules.to_owned())]))
            .unwrap()
    )
}

fn with_policy(origin: &Origin, policy: Value) -> TestGateway {
    let targets = json!({"targets": [{"address": origin.address.to_string()}]});
    let objects = [
        (Kind::RuleSet, "own", rule_set(RULES)),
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

async fn get(client: &mut Client, target: &str, headers: &str) -> u16 {
    client
        .write(format!("GET {target} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"))
        .await;
    client.response().await.status
}

async fn post(client: &mut Client, content_type: &str, body: &str) -> u16 {
    let length = body.len();
    let head = format!("Content-Type: {content_type}\r\nContent-Length: {length}\r\n");
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nX-Client: a\r\n{head}\r\n{body}"
        ))
        .await;
    client.response().await.status
}

const CLIENT: &str = "X-Client: a\r\n";

#[tokio::test]
async fn the_rules_of_a_set_refuse_requests() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false}),
    );
    let mut client = gateway.client().await;
    assert_eq!(
        get(&mut client, "/?q=a+table", CLIENT).await,
        200,
        "the rule has a higher level"
    );
    assert_eq!(get(&mut client, "/?q=drop++table", CLIENT).await, 403);
    assert_eq!(get(&mut client, "/", "User-Agent: scanner\r\n").await, 403);
    assert_eq!(
        post(
            &mut client,
            "application/json",
            r#"{"a": ["drop table b"]}"#
        )
        .await,
        403
    );
    assert_eq!(
        post(&mut client, "text/xml", "<a>drop table b</a>").await,
        403
    );

    // A helper thread inspects long bodies.
    let long = format!("a={}&b=drop+table", "x".repeat(100_000));
    assert_eq!(
        post(&mut client, "application/x-www-form-urlencoded", &long).await,
        403
    );
    assert_eq!(origin.count(), 1);
    assert_eq!(
        gateway.metric("phalanx_waf_findings_total{rule=\"200\"}"),
        Some(4.0)
    );
    assert!(
        gateway
            .metric("phalanx_waf_regex_searches_total")
            .is_some_and(|count| count >= 4.0)
    );
}

#[tokio::test]
async fn the_level_decides_which_rules_run() {
    let origin = Origin::with_body("hello").await;
    let policy = json!({"type": "waf", "rules": "own", "paranoia": 2, "shadow": false});
    let gateway = with_policy(&origin, policy);
    let mut client = gateway.client().await;
    assert_eq!(get(&mut client, "/?q=a+table", CLIENT).await, 403);
    assert_eq!(get(&mut client, "/?q=tables", CLIENT).await, 200);
}

/// Each report names the exceptions that let the request pass.
#[tokio::test]
async fn reported_findings_can_be_excepted() {
    let origin = Origin::with_body("hello").await;
    let strict = json!({"type": "waf", "rules": "own", "threshold": 2, "shadow": false});
    let gateway = with_policy(&origin, strict.clone());
    let mut client = gateway.client().await;
    client
        .write("GET /?q=drop+table&token=x HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;

    let answer = client.response().await;
    let problem: Value = serde_json::from_str(&answer.body).unwrap();
    let reports = gateway
        .attacks()
        .explain(problem["request_id"].as_str().unwrap(), model::Revision(0));
    let [report] = &*reports else {
        panic!("{reports:?}")
    };
    assert_eq!(
        (report.outcome, report.score, report.threshold),
        (WafOutcome::Refused, 6, 2)
    );

    let found: Vec<_> = report
        .findings
        .iter()
        .map(|one| (one.rule, &*one.target, &*one.message))
        .collect();
    assert_eq!(
        found,
        [
            (101, "REQUEST_HEADERS:x-client", "No client"),
            (200, "ARGS:q", "SQL command")
        ]
    );

    let except: Vec<Value> = found
        .iter()
        .map(|(rule, target, _)| json!({"rules": [rule], "target": target}))
        .collect();
    let mut tolerant = strict.clone();
    tolerant["except"] = except.into();
    gateway.put(&[(Kind::Policy, "p", tolerant)]).await;
    assert_eq!(get(&mut client, "/?q=drop+table", "").await, 200);
    assert_eq!(get(&mut client, "/?other=drop+table", "").await, 403);
    let mut without_rule = strict;
    without_rule["except"] = json!([{"rules": [101]}, {"tag": "attack-sqli"}]);
    gateway.put(&[(Kind::Policy, "p", without_rule)]).await;
    assert_eq!(get(&mut client, "/?other=drop+table", "").await, 200);
    assert_eq!(get(&mut client, "/", "User-Agent: scanner\r\n").await, 403);
}

#[tokio::test]
async fn a_refusal_for_the_head_has_the_findings_of_later_rules() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false}),
    );
    assert_eq!(
        get(
            &mut gateway.client().await,
            "/?q=drop+table",
            "User-Agent: scanner\r\n"
        )
        .await,
        403
    );
    assert_eq!(
        gateway.metric("phalanx_waf_findings_total{rule=\"200\"}"),
        Some(1.0)
    );
}

#[tokio::test]
async fn rules_see_the_syntax_and_the_framing_of_the_body() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false}),
    );
    let rules = r#"
        SecRule REQBODY_PROCESSOR "@streq XML" "id:1,phase:1,deny"
        SecRule REQUEST_HEADERS:Transfer-Encoding "@streq chunked" "id:2,phase:1,deny"
    "#;
    gateway
        .put(&[(Kind::RuleSet, "own", rule_set(rules))])
        .await;
    assert_eq!(
        post(&mut gateway.client().await, "application/json", "{}").await,
        200
    );
    assert_eq!(
        post(&mut gateway.client().await, "text/xml", "<a/>").await,
        403
    );

    let mut client = gateway.client().await;
    client
        .write(
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
        )
        .await;
    assert_eq!(client.response().await.status, 403);
}

#[tokio::test]
async fn a_policy_for_larger_bodies_has_more_time() {
    let origin = Origin::with_body("hello").await;
    let policy = |max: &str| json!({"type": "waf", "rules": "own", "shadow": false, "max": max});
    let gateway = with_policy(&origin, policy("256KiB"));
    let rules: String = (1..=240)
        .map(|id| format!("SecRule ARGS \"!@contains x\" \"id:{id},deny\"\n"))
        .collect();
    gateway
        .put(&[(Kind::RuleSet, "own", rule_set(&rules))])
        .await;

    let body = format!("\"{}\"", "x".repeat(200_000));
    assert_eq!(
        post(&mut gateway.client().await, "application/json", &body).await,
        400
    );

    gateway.put(&[(Kind::Policy, "p", policy("1MiB"))]).await;
    assert_eq!(
        post(&mut gateway.client().await, "application/json", &body).await,
        200
    );
}

#[tokio::test]
async fn a_new_rule_set_replaces_the_old_one() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false}),
    );
    let mut client = gateway.client().await;
    assert_eq!(get(&mut client, "/?q=magic", CLIENT).await, 200);
    let rules = "SecRule ARGS \"@streq magic\" \"id:7,phase:2,deny\"";
    gateway
        .put(&[(Kind::RuleSet, "own", rule_set(rules))])
        .await;
    assert_eq!(get(&mut client, "/?q=magic", CLIENT).await, 403);
    assert_eq!(get(&mut client, "/?q=drop+table", CLIENT).await, 200);
}

#[tokio::test]
async fn responses_with_leaks_do_not_reach_the_client() {
    let respond = |request: &crate::support::ReceivedRequest| {
        let body = if request.head.starts_with("GET /leak") {
            "ORA-00942: no such table"
        } else {
            "hello"
        };
        let kind = if request.head.starts_with("GET /leak.png") {
            "image/png"
        } else {
            "text/html"
        };
        let status = match header(&request.head, "range") {
            Some(_) => "206 Partial Content\r\nContent-Range: bytes 0-4/9",
            None => "200 OK",
        };
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let origin = Origin::with_response(respond).await;
    let policy = json!({"type": "waf", "rules": "own", "responses": true, "shadow": false});
    let gateway = with_policy(&origin, policy.clone());
    let mut client = gateway.client().await;
    assert_eq!(
        get(
            &mut client,
            "/",
            "X-Client: a\r\nRange: bytes=1-2\r\nAccept-Charset: utf-7\r\n"
        )
        .await,
        200
    );

    let head = origin.last().head;
    assert_eq!(
        (header(&head, "range"), header(&head, "accept-charset")),
        (None, None),
        "{head}"
    );

    for (codings, is_kept) in [
        ("gzip, br;q=0.5", true),
        ("gzip, compress", false),
        ("*", false),
    ] {
        get(
            &mut client,
            "/",
            &format!("{CLIENT}Accept-Encoding: {codings}\r\n"),
        )
        .await;
        assert_eq!(
            header(&origin.last().head, "accept-encoding").is_some(),
            is_kept,
            "{codings}"
        );
    }

    client
        .write("GET /leak HTTP/1.1\r\nHost: a\r\nX-Client: a\r\n\r\n")
        .await;
    let answer = client.response().await;
    assert_eq!(answer.status, 502);
    assert!(!answer.body.contains("ORA"), "{}", answer.body);

    let problem: Value = serde_json::from_str(&answer.body).unwrap();
    let reports = gateway
        .attacks()
        .explain(problem["request_id"].as_str().unwrap(), model::Revision(0));
    assert_eq!(
        (reports[0].outcome, reports[0].score, reports[0].threshold),
        (WafOutcome::Refused, 4, 4)
    );
    assert_eq!(
        (reports[0].findings[0].rule, &*reports[0].findings[0].target),
        (300, "RESPONSE_BODY")
    );
    assert_eq!(
        get(&mut client, "/leak.png", CLIENT).await,
        200,
        "only texts are inspected"
    );

    let mut watching = policy;
    watching["shadow"] = true.into();
    gateway.put(&[(Kind::Policy, "p", watching)]).await;
    assert_eq!(get(&mut client, "/leak", CLIENT).await, 200);
}

#[tokio::test]
async fn the_beginning_of_a_larger_response_is_inspected() {
    let origin = Origin::with_body(format!("ORA-00942{}", " ".repeat(20_000)).leak()).await;
    let policy =
        json!({"type": "waf", "rules": "own", "responses": true, "shadow": false, "max": "1KiB"});
    let gateway = with_policy(&origin, policy);
    assert_eq!(get(&mut gateway.client().await, "/", CLIENT).await, 502);
}

#[tokio::test]
async fn a_response_that_breaks_off_is_not_made_complete() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let objects = [
        (Kind::RuleSet, "own", rule_set(RULES)),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]}),
        ),
        (
            Kind::Policy,
            "p",
            json!({"type": "waf", "rules": "own", "responses": true, "shadow": false}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let _ = client.read(&mut [0; 4096]).await.unwrap();
        let response =
            b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 8\r\n\r\nabc";
        client.write_all(response).await.unwrap();
    });

    let gateway = start(settings(), &objects);
    let response = gateway
        .send(format!("GET / HTTP/1.1\r\nHost: a\r\n{CLIENT}\r\n"))
        .await;
    assert!(
        !response.contains("content-length: 3") && !response.ends_with("0\r\n\r\n"),
        "{response}"
    );
}

#[tokio::test]
async fn shadow_mode_inspects_streams_without_holding_them_back() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let objects = [
        (Kind::RuleSet, "own", rule_set(RULES)),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]}),
        ),
        (
            Kind::Policy,
            "p",
            json!({"type": "waf", "rules": "own", "responses": true, "shadow": true}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let mut client = gateway.client().await;
    let chunked = |kind: &str, first: &str| {
        format!(
            "Content-Type: {kind}\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{first}\r\n",
            first.len()
        )
    };
    let upload = chunked("application/x-ndjson", "[\"drop table a\"]\n");
    client
        .write(format!("POST / HTTP/1.1\r\nHost: a\r\n{CLIENT}{upload}"))
        .await;

    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"drop table a") {
        received.push(with_timeout(target.read_u8()).await.unwrap());
    }
    client.write("0\r\n\r\n").await;
    while !received.ends_with(b"\r\n0\r\n\r\n") {
        received.push(with_timeout(target.read_u8()).await.unwrap());
    }

    let page = format!(
        "HTTP/1.1 200 OK\r\n{}",
        chunked("text/html", "ORA-00942\r\n")
    );
    target.write_all(page.as_bytes()).await.unwrap();
    while !client.line().await.contains("ORA-00942") {}
    target.write_all(b"0\r\n\r\n").await.unwrap();
    for rule in [200, 300] {
        let metric = format!("phalanx_waf_findings_total{{rule=\"{rule}\"}}");
        wait_until(|| gateway.metric(&metric) == Some(1.0)).await;
    }
}

#[tokio::test]
async fn json_is_inspected_whatever_its_type_says() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false, "max": "10KiB"}),
    );
    let attack = r#"{"a": "drop table b"}"#;
    for kind in ["text/plain", "image/png", "application/octet-stream"] {
        let mut client = gateway.client().await;
        assert_eq!(post(&mut client, kind, attack).await, 403, "{kind}");
        assert_eq!(
            post(&mut client, kind, &format!("{}{attack}", " ".repeat(5_000))).await,
            403,
            "{kind}"
        );
        assert_eq!(post(&mut client, kind, "drop table b").await, 200, "{kind}");
        assert_eq!(post(&mut client, kind, "[section]").await, 200, "{kind}");
        assert_eq!(
            post(&mut client, kind, &"x".repeat(20_000)).await,
            200,
            "{kind}"
        );
        assert_eq!(
            post(&mut client, kind, &format!("[\"{}\"]", "x".repeat(20_000))).await,
            413,
            "{kind}"
        );
    }
}

#[tokio::test]
async fn explanations_name_the_rules_of_a_set() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        json!({"type": "waf", "rules": "own", "shadow": false}),
    );
    let explained = explain(&gateway, &[("user-agent", "scanner")])
        .await
        .policies
        .swap_remove(0);
    let expected = "rules have found something: 100 in REQUEST_HEADERS:user-agent, 101 in \
                    REQUEST_HEADERS:x-client";
    assert_eq!(explained.why.as_deref(), Some(expected));
}

#[tokio::test]
async fn the_transformations_of_a_body_count_towards_body_memory() {
    // Each transformation doubles the text.
    let rules = r#"
        SecRule ARGS "@rx 3131" "id:1,phase:2,pass,t:hexEncode,t:hexEncode,t:hexEncode,t:hexEncode"
        SecRule RESPONSE_BODY "@rx 3131" "id:2,phase:4,pass,t:hexEncode,t:hexEncode,t:hexEncode,t:hexEncode"
    "#;
    let long: &str = "x".repeat(20_000).leak();
    for (request, response) in [(long, "x"), ("x", long)] {
        for (memory, status) in [(4 << 20, 200), (400_000, 503)] {
            let origin = Origin::with_body(response).await;
            let policy = json!({"type": "waf", "rules": "own", "shadow": false, "responses": true});
            let objects = [
                (Kind::RuleSet, "own", rule_set(rules)),
                (
                    Kind::Upstream,
                    "u",
                    json!({"targets": [{"address": origin.address.to_string()}]}),
                ),
                (Kind::Policy, "p", policy),
                (
                    Kind::Route,
                    "r",
                    json!({"upstream": "u", "policies": ["p"]}),
                ),
            ];
            let mut settings = settings();
            settings.limits.body_memory = memory;

            let gateway = start(settings, &objects);
            let mut client = gateway.client().await;
            let body = json!([request]).to_string();
            assert_eq!(
                post(&mut client, "application/json", &body).await,
                status,
                "{}",
                body.len()
            );
        }
    }
}

//! Caches in the steps of a composition.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use model::{Config, config::Secrets};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;
use crate::{
    auth::any_of::{PEPPER, issued_key, key_of},
    support::{start_config, unused_address, with, with_timeout},
};

const FRESH: &str = "Content-Type: application/json\r\nCache-Control: max-age=60\r\n";

/// Starts a gateway whose route has these steps. Callers may send an API key of `ann` or `eve`.
fn composed(target: SocketAddr, steps: Value) -> TestGateway {
    let upstream =
        json!({"targets": [{"address": target.to_string()}], "timeout": {"response": "5m"}});
    let personal =
        json!({"type": "transform", "request": {"query": {"set": {"for": "{caller.consumer}"}}}});
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Consumer, "ann", json!({})),
        (Kind::Consumer, "eve", json!({})),
        (Kind::Key, "k1", key_of("ann", &issued_key(1))),
        (Kind::Key, "k2", key_of("eve", &issued_key(2))),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (
            Kind::Policy,
            "callers",
            json!({"type": "any-of", "policies": ["keys"], "otherwise": "anonymous"}),
        ),
        (Kind::Policy, "parts", json!({"type": "cache"})),
        (
            Kind::Policy,
            "own",
            json!({"type": "cache", "by": "consumer"}),
        ),
        (
            Kind::Policy,
            "for-all",
            json!({"type": "cache", "public": true}),
        ),
        (Kind::Policy, "personal", personal),
        (
            Kind::Policy,
            "double",
            json!({"type": "transform", "response": {"body": "body * 2"}}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": ["callers"], "compose": {"steps": steps}}),
        ),
    ];
    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));

    let mut settings = settings();
    settings.limits.cache_wait = Duration::from_secs(3600);
    start_config(settings, config)
}

/// Returns the composed response.
async fn values(gateway: &TestGateway, path: &str, headers: &str) -> Value {
    let response = get(&mut gateway.client().await, path, headers).await;
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

/// Starts a target that reads one request on each connection, sends the next of these answers, and
/// closes the connection.
async fn closing(answers: Vec<String>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for answer in answers {
            let mut stream = listener.accept().await.unwrap().0;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn each_step_has_its_own_copies_until_they_are_purged() {
    let target = counting(FRESH).await;
    let gateway = composed(
        target.address,
        json!({
            "a": {"upstream": "u", "path": "/x", "policies": ["parts"]},
            "b": {"upstream": "u", "path": "/x", "after": ["a"], "policies": ["double", "parts"]},
            "c": {"upstream": "u", "path": "/x", "after": ["b"], "policies": ["parts"]},
            "d": {"upstream": "u", "path": "/x", "after": ["c"]},
        }),
    );
    assert_eq!(
        values(&gateway, "/", "").await,
        json!({"a": 1, "b": 4, "c": 3, "d": 4})
    );
    assert_eq!(
        values(&gateway, "/other", "").await,
        json!({"a": 1, "b": 4, "c": 3, "d": 5})
    );

    // A change of a later policy makes the copies of its step unusable.
    gateway
        .put(&[(
            Kind::Policy,
            "double",
            json!({"type": "transform", "response": {"body": "-body"}}),
        )])
        .await;
    assert_eq!(
        values(&gateway, "/", "").await,
        json!({"a": 1, "b": -6, "c": 3, "d": 7})
    );

    for mark in page(&format!("http://{}/x", target.address)).page() {
        gateway
            .cache()
            .purges
            .add(mark, policies_cache::PurgeKind::Hard);
    }
    assert_eq!(
        values(&gateway, "/", "").await,
        json!({"a": 8, "b": -9, "c": 10, "d": 11})
    );
}

#[tokio::test]
async fn a_caller_never_gets_the_part_of_another_one() {
    let ann = format!("X-Api-Key: {}\r\n", issued_key(1));
    let eve = format!("X-Api-Key: {}\r\n", issued_key(2));
    let with_keys = [("/", &*ann), ("/", &*eve)];
    let in_header = [("/", "X-Tenant: a\r\n"), ("/", "X-Tenant: b\r\n")];
    let in_query = [("/?tenant=a", ""), ("/?tenant=b", "")];
    let with_tokens = [
        ("/", "Authorization: Bearer a\r\n"),
        ("/", "Authorization: Bearer b\r\n"),
    ];

    // Two callers alternate. The target never sends `Vary`.
    let separate = [1, 2, 1, 2];
    let unstored = [1, 2, 3, 4];
    let shared = [1, 1, 1, 1];
    for (mut step, callers, want) in [
        (json!({"policies": ["parts"]}), with_keys, unstored),
        (json!({"policies": ["own"]}), with_keys, separate),
        (json!({"policies": ["own"]}), in_header, unstored),
        (json!({"policies": ["for-all"]}), with_keys, shared),
        (
            json!({"policies": ["for-all", "personal"]}),
            with_keys,
            unstored,
        ),
        (
            json!({"policies": ["for-all"], "path": "/{caller.consumer}"}),
            with_keys,
            separate,
        ),
        (
            json!({"policies": ["for-all"], "headers": {"x-for": "{caller.consumer}"}}),
            with_keys,
            separate,
        ),
        (
            json!({"policies": ["parts"], "headers": {"x-for": "{request.query.tenant}"}}),
            in_query,
            separate,
        ),
        (
            json!({"policies": ["parts"], "send": ["x-tenant"]}),
            in_header,
            separate,
        ),
        (json!({"policies": ["parts"]}), in_header, shared),
        (
            json!({"policies": ["parts"], "send": ["authorization"]}),
            with_tokens,
            unstored,
        ),
        (
            json!({"policies": ["for-all"], "send": ["authorization"]}),
            with_tokens,
            separate,
        ),
        (
            json!({"policies": ["for-all"], "body": "request.query.tenant"}),
            in_query,
            unstored,
        ),
    ] {
        let target = counting(FRESH).await;
        step["upstream"] = "u".into();
        let gateway = composed(target.address, json!({"a": step}));
        for ((path, headers), want) in callers.iter().cycle().zip(want) {
            assert_eq!(
                values(&gateway, path, headers).await["a"],
                want,
                "{step} {path} {headers}"
            );
        }
    }
}

#[tokio::test]
async fn a_stale_part_is_used_while_the_rest_of_its_step_runs_in_the_background() {
    let stale = "Content-Type: application/json\r\n\
                 Cache-Control: max-age=1, stale-while-revalidate=600\r\nAge: 5\r\n";
    let target = counting(stale).await;
    let step = json!({
        "upstream": "u",
        "path": "/x",
        "query": {"q": "1"},
        "send": ["x-tenant"],
        "policies": ["parts", "double"],
    });
    let gateway = composed(target.address, json!({"a": step}));
    let value = async || values(&gateway, "/", "X-Tenant: a\r\n").await["a"].clone();
    assert_eq!((value().await, value().await), (json!(2), json!(2)));

    wait_until(|| target.count() == 2).await;
    let refresh = target.last().head;
    assert!(
        refresh.starts_with("GET /x?q=1 ") && header(&refresh, "x-tenant") == Some("a"),
        "{refresh}"
    );

    let refreshed = with_timeout(async {
        loop {
            match value().await {
                old if old == 2 => {}
                new => break new,
            }
        }
    });
    assert_eq!(refreshed.await, 4);
}

#[tokio::test]
async fn a_stale_part_replaces_an_error_a_broken_body_and_a_missing_target() {
    let stale = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\
                 ETag: \"a\"\r\n\
                 Cache-Control: max-age=1, stale-if-error=600\r\nAge: 5\r\n";
    let answers = vec![
        format!("{stale}Content-Length: 1\r\n\r\n7"),
        "HTTP/1.1 304 Not Modified\r\nConnection: close\r\nETag: \"a\"\r\nAge: 5\r\n\r\n"
            .to_owned(),
        "HTTP/1.1 500 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_owned(),
        format!("{stale}Content-Length: 9\r\n\r\n8"),
    ];
    let gateway = composed(
        closing(answers).await,
        json!({"a": {"upstream": "u", "policies": ["parts"]}}),
    );
    for _ in 0..5 {
        assert_eq!(values(&gateway, "/", "").await["a"], 7);
    }

    let count = |outcome| {
        gateway.metric(&format!(
            r#"phalanx_cache_requests_total{{policy="parts",outcome="{outcome}"}}"#
        ))
    };
    assert_eq!(
        (count("revalidated"), count("stale")),
        (Some(1.0), Some(3.0))
    );

    // Without a copy, the failure remains.
    let gateway = composed(
        unused_address(),
        json!({"a": {"upstream": "u", "policies": ["parts"]}}),
    );
    assert_eq!(get(&mut gateway.client().await, "/", "").await.status, 502);
}

#[tokio::test]
async fn a_part_that_ends_with_its_connection_is_not_stored() {
    let answers = ["12", "34"].map(|body| format!("HTTP/1.1 200 OK\r\n{FRESH}\r\n{body}"));
    let gateway = composed(
        closing(answers.into()).await,
        json!({"a": {"upstream": "u", "policies": ["parts"]}}),
    );
    for want in [12, 34] {
        assert_eq!(values(&gateway, "/", "").await["a"], want);
    }
}

#[tokio::test]
async fn a_large_part_counts_once_for_the_limit_of_the_composition() {
    let target = Origin::with_response(|_| {
        let body = format!("\"{}\"", "a".repeat(700_000));
        format!(
            "HTTP/1.1 200 OK\r\n{FRESH}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\
             \r\n",
            body.len()
        )
    })
    .await;
    let gateway = composed(target.address, json!({"a": {"upstream": "u"}}));
    let steps = json!({"a": {"upstream": "u", "policies": ["parts"]}});
    let route =
        |max| json!({"compose": {"max": max, "steps": steps, "respond": {"body": "a.size()"}}});
    gateway.put(&[(Kind::Route, "r", route("1MiB"))]).await;
    for _ in 0..2 {
        assert_eq!(values(&gateway, "/", "").await, 700_000);
    }
    gateway.put(&[(Kind::Route, "r", route("512KiB"))]).await;
    assert_eq!(get(&mut gateway.client().await, "/", "").await.status, 502);
    assert_eq!(target.count(), 1);
}

#[tokio::test]
async fn a_step_that_waits_for_the_request_of_another_client_keeps_its_time_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = composed(
        listener.local_addr().unwrap(),
        json!({"a": {"upstream": "u", "policies": ["parts"]}}),
    );
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    tokio::spawn(async move {
        let mut silent = Vec::new();
        while let Ok(accepted) = listener.accept().await {
            silent.push(accepted);
            counted.fetch_add(1, Relaxed);
        }
    });

    let mut patient = gateway.client().await;
    patient
        .write("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
        .await;
    wait_until(|| requests.load(Relaxed) == 1).await;

    let steps = json!({"a": {"upstream": "u", "policies": ["parts"]}});
    gateway
        .put(&[(
            Kind::Route,
            "r",
            json!({"timeout": {"request": "100ms"}, "compose": {"steps": steps}}),
        )])
        .await;
    assert_eq!(get(&mut gateway.client().await, "/", "").await.status, 504);
    assert_eq!(requests.load(Relaxed), 1);
}

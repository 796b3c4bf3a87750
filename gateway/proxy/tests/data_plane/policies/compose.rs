//! Compositions when clients leave, and when targets are slow, send too much, or send something
//! else than their headers say.

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use gateway_proxy::{AccessLog, Destination};
use model::Kind;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    sync::Semaphore,
};

use crate::support::{
    Origin, TestGateway, header, settings, start, status, unused_address, wait_until, with,
    with_timeout,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";

fn json_response(body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Starts a gateway with these upstreams, and a route with this composition.
fn compose(upstreams: &[(&str, std::net::SocketAddr)], compose: Value) -> TestGateway {
    let mut objects: Vec<_> = upstreams
        .iter()
        .map(|(name, address)| {
            (
                Kind::Upstream,
                *name,
                json!({"targets": [{"address": address.to_string()}]}),
            )
        })
        .collect();
    objects.push((Kind::Route, "r", json!({"compose": compose})));
    start(settings(), &objects)
}

/// A target that sends these bytes to each request and then nothing more. Counts the connections
/// that are open.
async fn target_that_sends(bytes: &'static [u8]) -> (std::net::SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let open = Arc::<AtomicUsize>::default();
    let counted = open.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let open = counted.clone();
            open.fetch_add(1, SeqCst);
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
                    let _ = stream.write_all(bytes).await;
                }
                open.fetch_sub(1, SeqCst);
            });
        }
    });
    (address, open)
}

#[tokio::test]
async fn a_client_that_leaves_takes_all_requests_with_it() {
    let (one, open_at_one) = target_that_sends(b"").await;
    let (other, open_at_other) =
        target_that_sends(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{").await;
    let gateway = compose(
        &[("one", one), ("other", other)],
        json!({"steps": {
            "a": {"upstream": "one"},
            "b": {"upstream": "other", "optional": true},
            "c": {"upstream": "one", "each": {"in": "[1, 2, 3]"}, "path": "/{item}"},
        }}),
    );
    let mut client = gateway.client().await;
    client.write(GET).await;
    wait_until(|| open_at_one.load(SeqCst) == 4 && open_at_other.load(SeqCst) == 1).await;
    drop(client);
    wait_until(|| open_at_one.load(SeqCst) == 0 && open_at_other.load(SeqCst) == 0).await;
    wait_until(|| {
        gateway.metric("phalanx_refusals_total{reason=\"client_gone\",code=\"client_gone\"}")
            == Some(1.0)
    })
    .await;
}

#[tokio::test]
async fn a_write_starts_only_if_the_client_is_still_there() {
    let reader = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let writer = Origin::with_response(|_| json_response("2")).await;
    let upstream =
        |address: std::net::SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let steps = json!({
        "a": {"upstream": "reader"},
        "b": {"upstream": "writer", "method": "POST", "body": "a"},
    });
    let objects = [
        (
            Kind::Upstream,
            "reader",
            upstream(reader.local_addr().unwrap()),
        ),
        (Kind::Upstream, "writer", upstream(writer.address)),
        (
            Kind::Route,
            "r",
            json!({"match": [{"methods": ["POST"]}], "compose": {"steps": steps}}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let value = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 1\r\n\r\n1";
    let long = format!("Content-Length: 900000\r\n\r\n{}", "x".repeat(900_000));

    // No step reads these bodies.
    let endings = [
        "Content-Length: 0\r\n\r\n",
        "Content-Length: 2\r\n\r\n{}",
        long.as_str(),
    ];
    let mut left = 0.0;
    let mut written = 0;
    for (ending, has_left) in endings
        .into_iter()
        .flat_map(|ending| [(ending, true), (ending, false)])
    {
        let mut client = gateway.client().await;
        client
            .write(format!(
                "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{ending}"
            ))
            .await;

        let (mut read, _) = with_timeout(reader.accept()).await.unwrap();
        assert!(with_timeout(read.read(&mut [0; 4096])).await.unwrap() > 0);
        client.0.get_mut().shutdown().await.unwrap();
        let client = (!has_left).then_some(client);
        read.write_all(value).await.unwrap();
        if let Some(mut client) = client {
            assert_eq!(status(&client.rest().await), "200");
            written += 1;
        } else {
            left += 1.0;
            let gone = "phalanx_refusals_total{reason=\"client_gone\",code=\"client_gone\"}";
            wait_until(|| gateway.metric(gone) == Some(left)).await;
        }
        assert_eq!(writer.count(), written);
    }
}

#[tokio::test]
async fn a_required_step_that_fails_ends_the_other_requests() {
    let (slow, open) = target_that_sends(b"").await;
    let gateway = compose(
        &[("slow", slow), ("dead", unused_address())],
        json!({"steps": {"a": {"upstream": "slow"}, "b": {"upstream": "dead"}}}),
    );
    let response = gateway.send(GET).await;
    assert_eq!(status(&response), "502");
    assert!(
        response.contains("\"code\":\"step_failed\"") && response.contains("\"step\":\"b\""),
        "{response}"
    );
    wait_until(|| open.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn a_slow_part_is_left_out() {
    let begins =
        b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{\"a\"";
    let (slow, open) = target_that_sends(begins).await;
    let fast = Origin::with_response(|_| json_response("[1.0]")).await;
    let gateway = compose(
        &[("slow", slow), ("fast", fast.address)],
        json!({"steps": {
            "late": {"upstream": "slow", "optional": true, "timeout": "100ms"},
            "good": {"upstream": "fast"},
            "after": {"upstream": "fast", "after": ["late"]},
        }}),
    );
    let response = gateway.send(GET).await;
    assert_eq!(
        header(&response, "incomplete-parts"),
        Some("late;reason=timeout"),
        "{response}"
    );
    assert!(
        response.ends_with("\r\n\r\n{\"after\":[1.0],\"good\":[1.0],\"late\":null}"),
        "{response}"
    );
    wait_until(|| open.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn a_huge_part_is_not_read() {
    // The first response only declares a huge length. The second one really is huge.
    let (honest, open) =
        target_that_sends(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n[").await;
    let endless = Origin::with_response(|_| {
        let chunk = format!("{:x}\r\n{}\r\n", 70_000, " ".repeat(70_000));
        format!(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{}",
            chunk.repeat(20)
        )
    })
    .await;
    for upstream in [honest, endless.address] {
        let gateway = compose(
            &[("u", upstream)],
            json!({"max": "1MiB", "steps": {"a": {"upstream": "u", "optional": true}}}),
        );
        let response = gateway.send(GET).await;
        assert_eq!(
            header(&response, "incomplete-parts"),
            Some("a;reason=too_large"),
            "{response}"
        );
    }
    wait_until(|| open.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn bodies_share_the_memory_of_the_node() {
    let target =
        Origin::with_response(|_| json_response(&format!("\"{}\"", "x".repeat(200_000)))).await;
    let mut settings = settings();
    settings.limits.body_memory = 100_000;

    let upstream = json!({"targets": [{"address": target.address.to_string()}]});
    let route = json!({"compose": {"steps": {"a": {"upstream": "u"}}}});
    let gateway = start(
        settings,
        &[(Kind::Upstream, "u", upstream), (Kind::Route, "r", route)],
    );

    // The memory is free again after each failure.
    for _ in 0..3 {
        let response = gateway.send(GET).await;
        assert_eq!(status(&response), "503", "{response}");
    }
}

#[tokio::test]
async fn parts_that_are_not_what_they_say_fail() {
    for response in [
        json_response("{\"a\":1"),
        json_response(&"[".repeat(200)),
        json_response("{}").replace("Content-Type", "Content-Encoding: gzip\r\nContent-Type"),
        json_response("{}").replace("application/json", "application/octet-stream"),
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n{}\r\n".to_owned(),
    ] {
        let answer = response.clone();
        let target = Origin::with_response(move |_| answer.clone()).await;
        let gateway = compose(
            &[("u", target.address)],
            json!({"steps": {"a": {"upstream": "u"}}}),
        );
        assert_eq!(status(&gateway.send(GET).await), "502", "{response}");
    }
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn compressed_json_is_read() {
    let body = gzip("\u{feff}{\"a\": 1.0, \"b\": 2}");
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Encoding: gzip\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    let (target, _) = target_that_sends([head.as_bytes(), &body].concat().leak()).await;
    let gateway = compose(
        &[("u", target)],
        json!({
            "steps": {
                "a": {"upstream": "u", "pick": ["a"]},
                "b": {"upstream": "u", "path": "/{body.id}"},
            },
            "respond": {"body": "[a, b, body]"},
        }),
    );
    for (text, status_wanted) in [
        ("\u{feff}{\"id\": 7.0}", "200"),
        ("{", "400"),
        (&" ".repeat(5 << 20), "413"),
    ] {
        let body = gzip(text);
        let head = format!(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Encoding: gzip\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let response = gateway.send([head.as_bytes(), &body].concat()).await;
        assert_eq!(status(&response), status_wanted, "{response}");
        if status_wanted == "200" {
            assert!(
                response.ends_with("[{\"a\":1.0},{\"a\": 1.0, \"b\": 2},{\"id\": 7.0}]"),
                "{response}"
            );
        }
    }
}

#[tokio::test]
async fn decompressed_parts_count_for_the_limit() {
    let body = gzip(&format!("[{}]", " ".repeat(600_000)));
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let (target, _) = target_that_sends([head.as_bytes(), &body].concat().leak()).await;
    let gateway = compose(
        &[("u", target)],
        json!({
            "max": "1MiB",
            "steps": {
                "a": {"upstream": "u"},
                "b": {"upstream": "u", "after": ["a"], "optional": true},
            },
        }),
    );
    let response = gateway.send(GET).await;
    assert_eq!(
        header(&response, "incomplete-parts"),
        Some("b;reason=too_large"),
        "{response}"
    );
}

#[tokio::test]
async fn a_large_part_of_small_values_needs_memory_for_each_of_them() {
    let target =
        Origin::with_response(|_| json_response(&format!("[{}0]", "0,".repeat(200_000)))).await;
    let upstream = json!({"targets": [{"address": target.address.to_string()}]});
    for (memory, wanted) in [(1 << 20, "503"), (16 << 20, "200")] {
        let mut settings = settings();
        settings.limits.body_memory = memory;
        let route = json!({"compose": {"steps": {"a": {"upstream": "u"}}}});
        let gateway = start(
            settings,
            &[
                (Kind::Upstream, "u", upstream.clone()),
                (Kind::Route, "r", route),
            ],
        );
        assert_eq!(status(&gateway.send(GET).await), wanted);
    }
}

#[tokio::test]
async fn members_are_picked_and_added_in_large_lists() {
    let empty = "{\"x\":[],\"id\":1},".repeat(50_000);
    let target = Origin::with_response(move |request| {
        let is_list = request.head.starts_with("GET /list ");
        json_response(&if is_list {
            format!("[{empty}{{}}]")
        } else {
            "{\"big\":\"".to_owned() + &"y".repeat(70_000) + "\"}"
        })
    })
    .await;
    let gateway = compose(
        &[("u", target.address)],
        json!({
            "steps": {
                "list": {"upstream": "u", "path": "/list", "pick": ["id"]},
                "some": {"upstream": "u", "each": {"in": "list.slice(0, 2)", "add": "part"}},
            },
            "respond": {
                "body": "[list.size(), list[0], some.size(), some[1].part.big.size(), some[1].id]",
            },
        }),
    );
    let response = gateway.send(GET).await;
    assert!(
        response.ends_with("[50001,{\"id\":1},2,70000,1]"),
        "{response}"
    );
}

#[tokio::test]
async fn equal_elements_cause_one_request_and_only_some_run_at_a_time() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::<AtomicUsize>::default();
    let waiting = Arc::<AtomicUsize>::default();
    let gate = Arc::new(Semaphore::new(0));
    let counts = (requests.clone(), waiting.clone(), gate.clone());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (requests, waiting, gate) = counts.clone();
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
                    requests.fetch_add(1, SeqCst);
                    waiting.fetch_add(1, SeqCst);
                    gate.acquire().await.unwrap().forget();
                    waiting.fetch_sub(1, SeqCst);
                    let _ = stream.write_all(json_response("7").as_bytes()).await;
                }
            });
        }
    });

    let gateway = compose(
        &[("u", address)],
        json!({"steps": {"a": {
            "upstream": "u",
            "each": {"in": "lists.range(100)", "parallel": 10},
            // Sixty of the hundred elements are equal.
            "path": "/{item < 60 ? 0 : item}",
        }}}),
    );
    let mut client = gateway.client().await;
    client.write(GET).await;
    wait_until(|| waiting.load(SeqCst) == 10).await;
    gate.add_permits(5);
    wait_until(|| requests.load(SeqCst) == 15 && waiting.load(SeqCst) == 10).await;
    gate.add_permits(100);

    let response = client.rest().await;
    assert_eq!(requests.load(SeqCst), 41);
    assert!(
        response.ends_with(&format!("{{\"a\":[{}]}}", ["7"; 100].join(","))),
        "{response}"
    );
}

#[tokio::test]
async fn the_connection_stays_open_after_a_body_that_no_step_needs() {
    let target = Origin::with_response(|_| json_response("1")).await;
    let gateway = compose(
        &[("u", target.address)],
        json!({"steps": {"a": {"upstream": "u"}}}),
    );
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody")
            .await;
        assert_eq!(client.response().await.body, "{\"a\":1}");
    }
}

#[tokio::test]
async fn the_access_log_and_the_metrics_name_each_step() {
    let target = Origin::with_response(|_| json_response("[1]")).await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    settings.access_log = Some(AccessLog {
        to: Destination::File(path.clone()),
        json: true,
    });

    let upstream =
        |address: std::net::SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let mut dead = upstream(unused_address());
    dead["retry"] = json!({"attempts": 1});

    let steps = json!({
        "a": {"upstream": "u"},
        "b": {"upstream": "dead", "optional": true},
        "c": {"upstream": "u", "each": {"in": "[1, 2]"}, "path": "/{item}"},
        "d": {"upstream": "u", "when": "false"},
    });
    let objects = [
        (Kind::Upstream, "u", upstream(target.address)),
        (Kind::Upstream, "dead", dead),
        (Kind::Route, "r", json!({"compose": {"steps": steps}})),
    ];
    let gateway = start(settings, &objects);
    assert_eq!(status(&gateway.send(GET).await), "200");

    for (metric, value) in [
        (
            "phalanx_compose_requests_total{route=\"r\",outcome=\"incomplete\"}",
            1.0,
        ),
        (
            "phalanx_compose_steps_total{route=\"r\",step=\"a\",outcome=\"ok\"}",
            1.0,
        ),
        (
            "phalanx_compose_steps_total{route=\"r\",step=\"b\",outcome=\"failed\"}",
            1.0,
        ),
        (
            "phalanx_compose_steps_total{route=\"r\",step=\"d\",outcome=\"skipped\"}",
            1.0,
        ),
        (
            "phalanx_compose_step_seconds_count{route=\"r\",step=\"c\"}",
            1.0,
        ),
    ] {
        assert_eq!(gateway.metric(metric), Some(value), "{metric}");
    }

    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
    let line: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    let fields = [
        "step", "upstream", "outcome", "reason", "status", "requests", "bytes", "retries",
    ];
    let steps: Vec<Vec<&Value>> = line["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| fields.map(|field| &step[field]).to_vec())
        .collect();
    let want = json!([
        ["a", "u", "ok", null, 200, 1, 3, 0],
        ["b", "dead", "failed", "connect_refused", null, 1, 0, 1],
        ["c", "u", "ok", null, 200, 2, 6, 0],
        ["d", "u", "skipped", null, null, 0, 0, 0],
    ]);
    assert_eq!(json!(steps), want);
}

#[tokio::test]
async fn a_composition_that_leads_to_itself_ends() {
    let gateway = compose(
        &[("u", unused_address())],
        json!({"steps": {"a": {"upstream": "u"}}}),
    );
    let itself = json!({"targets": [{"address": gateway.inner.address().to_string()}]});
    let config = with(
        &gateway.config.borrow().clone(),
        &[(Kind::Upstream, "u", itself)],
    );
    let revision = config.revision;
    gateway.config.send_replace(Arc::new(config));
    let installed = gateway.inner.installed();
    wait_until(|| installed.borrow().revision == revision).await;
    assert_eq!(status(&with_timeout(gateway.send(GET)).await), "508");
}

#[tokio::test]
async fn policies_change_the_requests_and_responses_of_a_step() {
    let target = Origin::with_response(|request| {
        json_response(if request.head.contains(" /short") {
            "[]"
        } else {
            "{\"items\":[1.0,2]}"
        })
    })
    .await;
    let policy = json!({
        "type": "transform",
        "request": {
            "edit": {"set": {"from": "request.host"}},
            "headers": {"set": {"x-query": "{request.query.a}"}},
            "query": {"set": {"v": "{1 + 1}"}},
        },
        "response": {"body": "{'first': body.items[0], 'n': body.items.size()}"},
    });
    let changed = json!({
        "upstream": "u",
        "method": "POST",
        "safe": true,
        "path": "/x",
        "query": {"a": "1"},
        "body": "{'id': 7}",
        "headers": {"host": "inner"},
        "policies": ["p"],
    });
    let short = json!({
        "upstream": "u",
        "path": "/short",
        "after": ["a"],
        "optional": true,
        "policies": ["p"],
    });
    let plain = json!({"upstream": "u", "path": "/plain", "after": ["b"], "pick": ["items"]});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.address.to_string()}]}),
            ),
            (Kind::Policy, "p", policy),
            (
                Kind::Route,
                "r",
                json!({"compose": {"steps": {"a": changed, "b": short, "c": plain}}}),
            ),
        ],
    );
    let response = gateway.send(GET).await;
    assert!(
        response.ends_with("{\"a\":{\"first\":1.0,\"n\":2},\"b\":null,\"c\":{\"items\":[1.0,2]}}"),
        "{response}"
    );
    assert_eq!(
        header(&response, "incomplete-parts"),
        Some("b;reason=policy")
    );

    let got = target.requests.lock().unwrap()[0].clone();
    assert!(
        got.head.starts_with("POST /x?a=1&v=2 HTTP/1.1\r\n"),
        "{}",
        got.head
    );
    assert_eq!(
        (header(&got.head, "x-query"), &*got.body),
        (Some("1"), "{\"id\":7,\"from\":\"inner\"}")
    );
    let answers = "phalanx_policy_requests_total{policy=\"p\",outcome=\"refused\"}";
    assert_eq!(gateway.metric(answers), Some(1.0));
}

#[tokio::test]
async fn a_step_chooses_its_host_and_accepted_types() {
    let target = Origin::with_response(|request| {
        let path = request
            .head
            .split(' ')
            .nth(1)
            .unwrap_or_default()
            .to_owned();
        json_response(&format!("{{\"path\":\"{path}\"}}"))
    })
    .await;
    let gateway = compose(
        &[("u", target.address)],
        json!({
            "steps": {
                "a": {
                    "upstream": "u",
                    "path": "/x",
                    "headers": {"host": "inner", "accept": "text/plain"},
                },
            },
        }),
    );
    let response = gateway.send(GET).await;
    assert!(
        response.ends_with("{\"a\":{\"path\":\"/x\"}}"),
        "{response}"
    );

    let head = target.last().head;
    assert_eq!(
        (header(&head, "host"), header(&head, "accept")),
        (Some("inner"), Some("text/plain"))
    );
    assert_eq!(
        (header(&head, "via"), header(&head, "x-forwarded-host")),
        (Some("1.1 phalanx"), Some("a"))
    );
}

#[tokio::test]
async fn a_step_can_be_checked_by_the_description_of_its_service() {
    let document = r#"
openapi: 3.1.0
paths:
  /users/{id}:
    get:
      parameters: [{name: id, in: path, required: true, schema: {type: integer}}]
      responses: {"200": {description: a user, content: {application/json: {schema: {required: [name]}}}}}
  /orders:
    post:
      requestBody: {content: {application/json: {schema: {required: [item]}}}}
      responses: {"200": {description: done}}
"#;
    let target = Origin::with_response(|request| {
        json_response(if request.head.contains(" /users/1 ") {
            "{\"name\":\"Ann\"}"
        } else {
            "{}"
        })
    })
    .await;
    let step = |path: &str| {
        json!({
            "upstream": "u",
            "path": path,
            "optional": true,
            "policies": ["contract"],
        })
    };
    let post = |body: &str| {
        json!({
            "upstream": "u",
            "method": "POST",
            "safe": true,
            "path": "/orders",
            "body": body,
            "optional": true,
            "policies": ["contract"],
        })
    };
    let steps = json!({
        "a": step("/users/1"),
        "b": step("/users/2"),
        "c": step("/users/ann"),
        "d": step("/unknown"),
        "e": post("{'item': 1}"),
        "f": post("{'other': 1}"),
    });
    let files =
        model::PolicyFiles::pack(&[("shop.yaml".to_owned(), document.to_owned())].into()).unwrap();
    let gateway = start(
        settings(),
        &[
            (Kind::Schema, "shop", serde_json::to_value(files).unwrap()),
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.address.to_string()}]}),
            ),
            (
                Kind::Policy,
                "contract",
                json!({"type": "validate", "schema": "shop", "responses": true}),
            ),
            (Kind::Route, "r", json!({"compose": {"steps": steps}})),
        ],
    );
    let response = gateway.send(GET).await;
    assert!(
        response.ends_with(r#"{"a":{"name":"Ann"},"b":null,"c":null,"d":null,"e":{},"f":null}"#),
        "{response}"
    );

    let missing = "b;reason=policy, c;reason=policy, d;reason=policy, f;reason=policy";
    assert_eq!(header(&response, "incomplete-parts"), Some(missing));
    assert_eq!(target.count(), 3, "wrong requests are not sent");
}

#[tokio::test]
async fn a_long_expression_charges_its_memory() {
    let origin = Origin::with_response(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    let respond = json!({"body": "body.a.map(i, body.b + 'x').size()"});
    let compose =
        json!({"steps": {"s": {"upstream": "u", "path": "/"}}, "respond": respond, "max": "1MiB"});
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Route, "r", json!({"compose": compose})),
    ];
    for (memory, copies, status) in [
        (256 << 20, 20, 200),
        (2 << 20, 20, 503),
        (256 << 20, 200, 400),
    ] {
        let mut settings = settings();
        settings.limits.body_memory = memory;
        let gateway = start(settings, &objects);
        let mut client = gateway.client().await;
        let body = json!({"a": vec![0; copies], "b": "b".repeat(100_000)}).to_string();
        let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json";
        client
            .write(format!(
                "{head}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ))
            .await;
        assert_eq!(client.response().await.status, status, "{memory} {copies}");
    }
}

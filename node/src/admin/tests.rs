//! Tests the admin API over the local socket of a real node.

mod credentials;
mod login;
mod private_keys;
mod public_fields;

use std::path::Path;

use http::HeaderMap;
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use super::*;

type Got = (StatusCode, HeaderMap, Value);

async fn ask(
    data: &Path,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: Value,
) -> anyhow::Result<Got> {
    let stream = UnixStream::connect(data.join("admin.sock")).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "localhost");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let body = if body.is_null() {
        Bytes::new()
    } else {
        body.to_string().into()
    };
    let request = request.body(Full::new(body))?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        let body = serde_json::from_slice(&body)
            .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&body).into_owned()));
        anyhow::Ok((head.status, head.headers, body))
    };
    let (answered, _) = tokio::join!(exchange, connection);
    answered
}

/// Repeats a request until the response has this status.
async fn until(data: &Path, path: &str, status: StatusCode) -> Got {
    let asking = async {
        loop {
            match ask(data, Method::GET, path, &[], Value::Null).await {
                Ok(got) if got.0 == status => return got,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), asking)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_handler_computes() {
    let handler = poll_blocking(
        Lane::Quick,
        Box::pin(async {
            let (sender, heartbeat) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            heartbeat.recv_timeout(Duration::from_secs(60))
        }),
    );
    tokio::spawn(handler).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_few_handlers_compute_at_once_and_waiting_ones_do_not_count() {
    const HANDLERS: usize = 10 * HANDLER_THREADS_MAX;
    let shared = Arc::new((
        tokio::sync::Barrier::new(HANDLERS),
        Semaphore::new(HANDLER_THREADS_MAX),
    ));
    let handlers = (0..HANDLERS).map(|_| {
        let shared = shared.clone();
        tokio::spawn(poll_blocking(
            Lane::Compiling,
            Box::pin(async move {
                let (all_wait, computing) = &*shared;
                all_wait.wait().await;
                let _computing = computing.try_acquire().expect("few handlers compute");
                for _ in 0..1_000 {
                    std::thread::yield_now();
                }
            }),
        ))
    });
    futures::future::try_join_all(handlers).await.unwrap();
}

#[test]
fn revocations_share_no_threads_with_handlers_that_compile() {
    for (method, path, lane) in [
        (Method::DELETE, "/v1/keys/a", Lane::Quick),
        (Method::DELETE, "/v1/tokens/a", Lane::Quick),
        (Method::DELETE, "/v1/login", Lane::Quick),
        (Method::GET, "/v1/keys", Lane::Quick),
        (Method::PUT, "/v1/consumers/a", Lane::Quick),
        (Method::POST, "/v1/revocations", Lane::Quick),
        (Method::POST, "/v1/apply", Lane::Compiling),
        (Method::POST, "/v1/rollback", Lane::Compiling),
        (Method::PUT, "/v1/routes/keys", Lane::Compiling),
        (Method::DELETE, "/v1/routes/a", Lane::Compiling),
    ] {
        assert_eq!(Lane::for_request(&method, path), lane, "{method} {path}");
    }
    assert!(!std::ptr::eq(
        Lane::Quick.threads(),
        Lane::Compiling.threads()
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_formed_and_configured_over_its_socket() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut settings = crate::settings::RawSettings::default().check().unwrap();
    settings.data = data.clone();
    for address in [
        &mut settings.proxy[0],
        &mut settings.peer,
        &mut settings.admin,
    ] {
        *address = "127.0.0.1:0".parse().unwrap();
    }
    settings.options.workers = 1;
    settings.advertise = None;

    let running = tokio::spawn(crate::run::run(
        settings,
        policies_standard::standard(),
        gateway_proxy::Registry::new(),
        None,
    ));
    until(&data, "/healthz", StatusCode::OK).await;

    // Without a cluster, the error says how to form or join one.
    let (status, headers, problem) = ask(&data, Method::GET, "/v1/routes", &[], Value::Null)
        .await
        .unwrap();
    assert_eq!(
        (status, &problem["code"]),
        (StatusCode::SERVICE_UNAVAILABLE, &json!("not_formed"))
    );
    assert_eq!(headers["content-type"], "application/problem+json");

    until(&data, "/readyz", StatusCode::SERVICE_UNAVAILABLE).await;
    let nowhere = ask(&data, Method::POST, "/v1/cluster/init", &[], json!({}))
        .await
        .unwrap();
    assert_eq!(nowhere.0, StatusCode::BAD_REQUEST, "{}", nowhere.2);

    let init = json!({"advertise": "127.0.0.1:7000"});
    let (status, _, formed) = ask(&data, Method::POST, "/v1/cluster/init", &[], init)
        .await
        .unwrap();
    assert_eq!(status, StatusCode::CREATED, "{formed}");
    assert_eq!(formed["join_address"], "127.0.0.1:7000");

    until(&data, "/readyz", StatusCode::OK).await;
    let (_, _, types) = until(&data, "/v1/policy-types", StatusCode::OK).await;
    assert_eq!(types["items"][0], "cors");

    // An object is created, read, and changed with a condition, and errors are reported.
    let target = json!({"targets": [{"address": "127.0.0.1:9"}]});
    let put = |headers, body| {
        ask(
            &data,
            Method::PUT,
            "/v1/upstreams/u?wait=all",
            headers,
            body,
        )
    };
    let (status, _, made) = put(&[("if-none-match", "*")], target.clone())
        .await
        .unwrap();
    assert_eq!(
        (status, &made["changed"]),
        (StatusCode::OK, &json!(true)),
        "{made}"
    );
    assert_eq!(made["steps"][0]["verb"], "create");

    let (_, headers, object) = ask(&data, Method::GET, "/v1/upstreams/u", &[], Value::Null)
        .await
        .unwrap();
    assert_eq!(object["spec"]["targets"], target["targets"]);

    let tag = headers["etag"].to_str().unwrap();
    assert_eq!(tag, format!("\"{}\"", made["revision"]));
    let same = ask(
        &data,
        Method::GET,
        "/v1/upstreams/u",
        &[("if-none-match", tag)],
        Value::Null,
    )
    .await
    .unwrap();
    assert_eq!(same.0, StatusCode::NOT_MODIFIED);

    let again = put(&[("if-none-match", "*")], target.clone())
        .await
        .unwrap();
    assert_eq!(again.0, StatusCode::PRECONDITION_FAILED, "{}", again.2);

    let stale = put(&[("if-match", "\"999\"")], target.clone())
        .await
        .unwrap();
    assert_eq!(stale.0, StatusCode::PRECONDITION_FAILED, "{}", stale.2);

    let unknown = put(
        &[],
        json!({"targets": [{"address": "127.0.0.1:9"}], "colour": "red"}),
    )
    .await
    .unwrap();
    assert_eq!(unknown.0, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(
        unknown.2["violations"].to_string().contains("colour"),
        "{}",
        unknown.2
    );

    let linear = "/v1/upstreams?consistency=linearizable";
    assert_eq!(
        ask(&data, Method::GET, linear, &[], Value::Null)
            .await
            .unwrap()
            .0,
        StatusCode::OK
    );

    // A document with invalid references changes nothing. A valid one is applied and pruned again.
    let apply = |document: Value, prune: bool| {
        let body = json!({"document": document.to_string(), "prune": prune, "dry_run": false});
        ask(&data, Method::POST, "/v1/apply", &[], body)
    };
    let typo = json!({"document": "{version: 1, consumers: {a: {}}}", "dryrun": true});
    let (status, _, problem) = ask(&data, Method::POST, "/v1/apply", &[], typo)
        .await
        .unwrap();
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains("did you mean dry_run?"),
        "{problem}"
    );

    let dangling = json!({
        "version": 1,
        "routes": {"r": {"match": [{"path": {"prefix": "/"}}], "upstream": "none"}},
    });
    assert_eq!(
        apply(dangling, false).await.unwrap().0,
        StatusCode::UNPROCESSABLE_ENTITY
    );

    let good = json!({
        "version": 1,
        "consumers": {"alice": {}},
        "routes": {"r": {"match": [{"path": {"prefix": "/"}}], "respond": {"status": 204}}},
    });
    let (status, _, applied) = apply(good, true).await.unwrap();
    assert_eq!(status, StatusCode::OK, "{applied}");
    assert_eq!(applied["steps"].as_array().unwrap().len(), 3, "{applied}");
    assert_eq!(
        ask(&data, Method::GET, "/v1/upstreams/u", &[], Value::Null)
            .await
            .unwrap()
            .0,
        StatusCode::NOT_FOUND
    );

    // A document for an old revision changes nothing, and a dry run reports this too. The current
    // revision is accepted.
    let on = |base: &str, dry_run: bool| {
        let document = json!({"version": 1, "consumers": {"carol": {}}}).to_string();
        let data = data.clone();
        let headers = [("if-match".to_owned(), format!("\"{base}\""))];
        async move {
            let headers = headers
                .each_ref()
                .map(|(name, value)| (name.as_str(), value.as_str()));
            let body = json!({"document": document, "dry_run": dry_run});
            ask(&data, Method::POST, "/v1/apply", &headers, body)
                .await
                .unwrap()
        }
    };
    let newest = applied["revision"].to_string();
    for dry_run in [true, false] {
        let (status, _, problem) = on("1", dry_run).await;
        assert_eq!(
            (status, &problem["code"]),
            (StatusCode::PRECONDITION_FAILED, &json!("conflict"))
        );
        assert_eq!(on("x", dry_run).await.0, StatusCode::BAD_REQUEST);
        assert_eq!(on(&newest, dry_run).await.0, StatusCode::OK);
    }

    // A request with an unknown parameter changes nothing.
    let document = json!({"document": "{version: 1, consumers: {dave: {}}}"});
    for (method, target, body, advice) in [
        (
            Method::POST,
            "/v1/apply?dry_run=true",
            document,
            "dry_run belongs in the body",
        ),
        (
            Method::PUT,
            "/v1/consumers/dave?wiat=all",
            json!({}),
            "did you mean wait?",
        ),
    ] {
        let (status, _, problem) = ask(&data, method, target, &[], body).await.unwrap();
        assert!(
            status == StatusCode::BAD_REQUEST && problem.to_string().contains(advice),
            "{problem}"
        );
    }

    // Responses say how old their data may be, and don't wait for unreachable nodes.
    let (_, headers, _) = ask(&data, Method::GET, "/v1/consumers", &[], Value::Null)
        .await
        .unwrap();
    for name in [
        "x-phalanx-revision",
        "x-phalanx-installed",
        "x-phalanx-leader-contact-ms",
    ] {
        assert!(headers.contains_key(name), "{name}");
    }

    let (status, _, problem) = ask(
        &data,
        Method::PUT,
        "/v1/consumers/dave?wait=99",
        &[],
        json!({}),
    )
    .await
    .unwrap();
    assert_eq!(status, StatusCode::BAD_REQUEST, "{problem}");

    let none = ask(&data, Method::GET, "/v1/consumers/dave", &[], Value::Null)
        .await
        .unwrap();
    assert_eq!(none.0, StatusCode::NOT_FOUND);

    // A key is shown once, its digest never, and it can be revoked once.
    let issue = json!({"consumer": "alice", "label": "test"});
    let repeated = [("idempotency-key", "k")];
    let (_, _, first) = ask(
        &data,
        Method::POST,
        "/v1/keys?wait=all",
        &repeated,
        issue.clone(),
    )
    .await
    .unwrap();
    let (status, _, issued) = ask(&data, Method::POST, "/v1/keys?wait=all", &repeated, issue)
        .await
        .unwrap();
    assert_eq!(status, StatusCode::CREATED, "{issued}");

    let first = format!("/v1/keys/{}", first["id"].as_str().unwrap());
    assert_eq!(
        ask(&data, Method::GET, &first, &[], Value::Null)
            .await
            .unwrap()
            .0,
        StatusCode::OK
    );

    let key = format!("/v1/keys/{}", issued["id"].as_str().unwrap());
    let shown = ask(&data, Method::GET, &key, &[], Value::Null)
        .await
        .unwrap()
        .2;
    assert!(
        shown["spec"]["digest"].is_null() && shown["spec"]["consumer"] == "alice",
        "{shown}"
    );
    assert_eq!(
        ask(&data, Method::DELETE, &key, &[], Value::Null)
            .await
            .unwrap()
            .0,
        StatusCode::OK
    );
    assert_eq!(
        ask(&data, Method::DELETE, &key, &[], Value::Null)
            .await
            .unwrap()
            .0,
        StatusCode::NOT_FOUND
    );

    // A dry run finds the key that prevents a deletion. With its keys, a consumer can be deleted.
    for (query, status, key_status) in [
        (
            "dry_run=true",
            StatusCode::UNPROCESSABLE_ENTITY,
            StatusCode::OK,
        ),
        (
            "dry_run=true&with_keys=true",
            StatusCode::OK,
            StatusCode::OK,
        ),
        ("with_keys=true", StatusCode::OK, StatusCode::NOT_FOUND),
    ] {
        let target = format!("/v1/consumers/alice?{query}");
        assert_eq!(
            ask(&data, Method::DELETE, &target, &[], Value::Null)
                .await
                .unwrap()
                .0,
            status,
            "{query}"
        );
        assert_eq!(
            ask(&data, Method::GET, &first, &[], Value::Null)
                .await
                .unwrap()
                .0,
            key_status,
            "{query}"
        );
    }

    let explain = |document: &str| {
        let request = json!({"method": "GET", "url": "http://new.example/", "document": document});
        ask(&data, Method::POST, "/v1/explain", &[], request)
    };
    let document = "{version: 1, routes: {new: {hosts: [new.example], respond: {status: 200}}}}";
    assert_eq!(explain(document).await.unwrap().2["route"], "new");
    let wrong = explain("{version: 1, routes: {new: {respond: {status: 1}}}}")
        .await
        .unwrap();
    assert!(
        wrong.0 == StatusCode::UNPROCESSABLE_ENTITY
            && wrong.2.to_string().contains("respond.status"),
        "{wrong:?}"
    );

    let long = json!({"document": "x".repeat(2 << 20)});
    for (path, is_too_large) in [("/v1/routes/a", true), ("/v1/certificates/a", false)] {
        let status = ask(&data, Method::PUT, path, &[], long.clone())
            .await
            .unwrap()
            .0;
        assert_eq!(
            status == StatusCode::PAYLOAD_TOO_LARGE,
            is_too_large,
            "{path}"
        );
    }

    // Uploads whose bytes don't arrive block no other upload.
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut stream = UnixStream::connect(data.join("admin.sock")).await.unwrap();
        let head = "POST /v1/apply HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n\
                    transfer-encoding: chunked\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).await.unwrap();
        assert_eq!(&status_line, b"HTTP/1.1 100");
        stalled.push(stream);
    }
    let too_large = ask(&data, Method::POST, "/v1/explain/tcp", &[], long)
        .await
        .unwrap();
    assert_eq!(too_large.0, StatusCode::PAYLOAD_TOO_LARGE);
    drop(stalled);

    let wrong = ask(&data, Method::DELETE, "/v1/cluster", &[], Value::Null)
        .await
        .unwrap();
    assert_eq!(wrong.0, StatusCode::METHOD_NOT_ALLOWED);

    let status = ask(&data, Method::GET, "/v1/cluster", &[], Value::Null)
        .await
        .unwrap()
        .2;
    assert_eq!(
        (&status["quorum"], &status["members"][0]["role"]),
        (&json!(true), &json!("leader"))
    );

    let metrics = ask(&data, Method::GET, "/metrics", &[], Value::Null)
        .await
        .unwrap()
        .2;
    for name in [
        "phalanx_raft_term ",
        "process_open_fds ",
        "phalanx_ready 1",
        "phalanx_build_info{version=",
    ] {
        assert!(metrics.as_str().unwrap().contains(name), "{name}");
    }

    Box::pin(credentials::keys_are_checked_and_expire(&data)).await;
    Box::pin(credentials::tokens_are_checked_and_expire(&data)).await;
    Box::pin(login::only_valid_proofs_get_tokens(&data)).await;
    Box::pin(login::grants_of_a_team_count_only_for_that_team(&data)).await;

    // The node stops cleanly after a signal.
    kill_process(getpid(), Signal::TERM).unwrap();
    running.await.unwrap().unwrap();
    assert!(!data.join("admin.sock").exists());
}

//! Routes can enable and disable the access log for themselves at runtime, and its file can be
//! rotated.

use std::{sync::Arc, time::Duration};

use crate::support::{settings, start, wait_until, with, with_timeout};
use gateway_proxy::{AccessLog, Destination};
use model::Kind;
use serde_json::{Value, json};

fn route(path: &str, access_log: Value) -> Value {
    json!({
        "match": [{"path": {"exact": path}}],
        "respond": {"status": 200},
        "access_log": access_log,
    })
}

#[tokio::test]
async fn a_route_overrides_the_setting_of_the_node_at_runtime() {
    for (is_on, logged) in [
        (true, vec!["/default", "/on", "/some", "/changed"]),
        (false, vec!["/on", "/some", "/changed"]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let log = AccessLog {
            to: Destination::File(path.clone()),
            json: true,
        };
        let mut settings = settings();
        if is_on {
            settings.access_log = Some(log);
        } else {
            settings.route_log = log;
        }

        let objects = [
            (Kind::Route, "default", route("/default", Value::Null)),
            (Kind::Route, "on", route("/on", json!(true))),
            (Kind::Route, "off", route("/off", json!(false))),
            (
                Kind::Route,
                "some",
                route(
                    "/some",
                    json!("status >= 500 || path.endsWith('some') && policy == ''"),
                ),
            ),
            (
                Kind::Route,
                "failed",
                route("/failed", json!("status >= 500")),
            ),
            (Kind::Route, "changed", route("/changed", json!(false))),
        ];
        let gateway = start(settings, &objects);
        let ask = |path: &str| {
            format!("GET {path}?key=secret HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        };
        for path in ["/default", "/on", "/off", "/some", "/failed", "/changed"] {
            gateway.send(ask(path)).await;
        }

        let mut installed = gateway.inner.installed();
        installed.mark_unchanged();
        let config = with(
            &gateway.config.borrow(),
            &[(Kind::Route, "changed", route("/changed", json!(true)))],
        );
        gateway.config.send_replace(Arc::new(config));
        with_timeout(installed.changed()).await.unwrap();
        gateway.send(ask("/changed")).await;
        with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;

        let log = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<Value> = log
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let paths: Vec<_> = lines
            .iter()
            .map(|line| line["path"].as_str().unwrap())
            .collect();
        assert_eq!(paths, logged, "{is_on}");
        assert_eq!(lines[0]["host"], json!("a"));
        assert_eq!(lines.last().unwrap()["route"], json!("changed"));
    }
}

#[tokio::test]
async fn a_renamed_file_is_used_until_the_log_can_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let old = dir.path().join("access.log.1");
    let mut settings = settings();
    settings.access_log = Some(AccessLog {
        to: Destination::File(path.clone()),
        json: false,
    });

    let gateway = start(settings, &[]);
    let read = |path: &std::path::Path| std::fs::read_to_string(path).unwrap();
    std::fs::rename(&path, &old).unwrap();
    std::fs::create_dir(&path).unwrap();
    gateway
        .inner
        .reopen_access_log()
        .unwrap()
        .await
        .unwrap()
        .unwrap_err();
    gateway
        .send("GET /first HTTP/1.1\r\nHost: consumer=admin\r\nConnection: close\r\n\r\n")
        .await;
    wait_until(|| read(&old).contains(" GET consumer%3Dadmin /first ")).await;

    std::fs::remove_dir(&path).unwrap();
    gateway
        .inner
        .reopen_access_log()
        .unwrap()
        .await
        .unwrap()
        .unwrap();
    gateway
        .send("GET /second HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    wait_until(|| read(&path).contains(" /second ")).await;
    assert_eq!(
        (read(&old).lines().count(), read(&path).lines().count()),
        (1, 1)
    );
}

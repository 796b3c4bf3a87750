//! The access log in a file.

use std::time::Duration;

use crate::support::{Origin, header, settings};
use serde_json::json;

#[tokio::test]
async fn the_access_log_has_a_line_per_request_without_the_query() {
    let origin = Origin::with_body("hello").await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    for json in [true, false] {
        let _ = std::fs::remove_file(&path);
        let mut settings = settings();
        let to = gateway_proxy::Destination::File(path.clone());
        settings.access_log = Some(gateway_proxy::AccessLog { to, json });

        let address = origin.address.to_string();
        let gateway = crate::support::start_with_upstream(
            settings,
            json!({"targets": [{"address": address}]}),
        );
        let mut client = gateway.client().await;
        client
            .write("POST /a/b?key=secret HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc")
            .await;
        assert_eq!(client.response().await.status, 200);

        client.write("GET /c HTTP/1.1\nHost: a\r\n\r\n").await;
        let refused = client.rest().await;
        let id = header(&refused, "x-request-id").unwrap();
        let read = || std::fs::read_to_string(&path).unwrap_or_default();

        // After the drain, the log is complete.
        crate::support::with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
        let log = read();
        assert!(!log.contains("secret"), "{log}");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines.len(), 2, "{log}");

        if json {
            let lines: Vec<serde_json::Value> = lines
                .iter()
                .map(|line| serde_json::from_str(line).unwrap())
                .collect();
            for (field, want) in [
                ("client", json!("127.0.0.1")),
                ("method", json!("POST")),
                ("host", json!("a")),
                ("path", json!("/a/b")),
                ("status", json!(200)),
                ("bytes_in", json!(3)),
                ("bytes_out", json!(5)),
                ("route", json!("r")),
                ("upstream", json!("u")),
                ("target", json!(address)),
                ("retries", json!(0)),
                ("consumer", json!(null)),
            ] {
                assert_eq!(lines[0][field], want, "{field} in {log}");
            }
            assert!(
                lines[0]["duration_ms"].as_f64() >= lines[0]["target_ms"].as_f64(),
                "{log}"
            );

            let got = origin.last().head;
            assert_eq!(
                lines[0]["request_id"].as_str(),
                header(&got, "x-request-id")
            );
            assert_eq!(
                (&lines[1]["status"], &lines[1]["request_id"]),
                (&json!(400), &json!(id))
            );
        } else {
            let wanted = " 200 in=3 out=5 ms=";
            assert!(
                lines[0].contains(wanted) && lines[0].contains(" 127.0.0.1 POST a /a/b "),
                "{log}"
            );
            assert!(
                lines[0].contains(&format!(" route=r upstream=u target={address} target_ms=")),
                "{log}"
            );
            assert!(
                lines[1].contains(" 127.0.0.1 - - - 400 ") && lines[1].ends_with(id),
                "{log}"
            );
        }
    }
}

#[tokio::test]
async fn a_refused_upgrade_is_logged_once() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
            .to_owned()
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    let to = gateway_proxy::Destination::File(path.clone());
    settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });

    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = crate::support::start_with_upstream(settings, upstream);
    let response = gateway
        .send(
            "GET /a HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nahead",
        )
        .await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");

    crate::support::with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
    let log = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 1, "{log}");

    let id = header(&response, "x-request-id");
    assert_eq!(
        (&lines[0]["status"], &lines[0]["path"]),
        (&json!(400), &json!("/a"))
    );
    assert!(
        id.is_some() && lines[0]["request_id"].as_str() == id,
        "{log}"
    );
    assert_eq!(header(&origin.last().head, "x-request-id"), id);
}

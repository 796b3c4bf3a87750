//! All outputs about a request hide the same credentials.

use gateway_proxy::{AccessLog, Destination};
use model::{Kind, api::TapFilter};
use serde_json::json;

use crate::{
    observability::sinks::Syslog,
    support::{Origin, settings, start, wait_until, with_timeout},
};

#[tokio::test]
async fn no_output_shows_the_credentials_of_a_request() {
    let collector = Origin::with_body("").await;
    let syslog = Syslog::start().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    settings.access_log = Some(AccessLog {
        to: Destination::File(path.clone()),
        json: true,
    });

    let logs = json!({"headers": ["referer", "host", "x-badge", "x-auth-token", "x-other"]});
    let otlp =
        json!({"type": "otlp", "upstream": "collector", "traces": {"percent": 100}, "logs": logs});
    let gateway = start(
        settings,
        &[
            (
                Kind::Upstream,
                "collector",
                json!({"targets": [{"address": collector.address.to_string()}]}),
            ),
            (
                Kind::Upstream,
                "syslog",
                json!({"targets": [{"address": syslog.address.to_string()}]}),
            ),
            (Kind::Sink, "otlp", otlp),
            (
                Kind::Sink,
                "syslog",
                json!({"type": "syslog", "upstream": "syslog", "logs": logs}),
            ),
            (
                Kind::Policy,
                "keys",
                json!({"type": "api-key", "in": {"header": "x-badge"}}),
            ),
            (
                Kind::Route,
                "shop",
                json!({"policies": ["keys"], "respond": {"status": 200}}),
            ),
        ],
    );
    let filter = TapFilter {
        headers: true,
        ..TapFilter::default()
    };
    let guess = TapFilter {
        when: Some("path.contains('hush')".into()),
        ..TapFilter::default()
    };
    gateway.inner.open_tap("all", &filter).await.unwrap();
    gateway.inner.open_tap("guess", &guess).await.unwrap();
    for host in ["a", "ana:hush@a"] {
        let headers = "Referer: https://ana:hush@a/b;id=hush?key=hush\r\nX-Badge: hush\r\n\
                       X-Auth-Token: hush\r\nX-Other: Bearer hush\r\nConnection: close";
        let line = "GET /cart;jsessionid=hush?key=hush HTTP/1.1";
        gateway
            .send(format!("{line}\r\nHost: {host}\r\n{headers}\r\n\r\n"))
            .await;
    }

    let mut tapped = Vec::new();
    with_timeout(async {
        while tapped.len() < 2 {
            tapped.extend(
                gateway
                    .inner
                    .read_tap("all", &filter)
                    .await
                    .unwrap()
                    .requests,
            );
        }
    })
    .await;
    assert!(
        gateway
            .inner
            .read_tap("guess", &guess)
            .await
            .unwrap()
            .requests
            .is_empty()
    );

    let exports = |path: &str| -> String {
        let requests = collector.requests.lock().unwrap();
        requests
            .iter()
            .filter(|export| export.head.contains(path))
            .map(|export| &*export.body)
            .collect()
    };
    let failed = || {
        json!(gateway.inner.failed_requests(
            &serde_json::from_str("{}").unwrap(),
            &model::Visibility::ALL
        ))
        .to_string()
    };
    let outputs: [(&str, &dyn Fn() -> String); 6] = [
        ("failed requests", &failed),
        ("tap", &|| json!(tapped).to_string()),
        ("access log", &|| std::fs::read_to_string(&path).unwrap()),
        ("syslog", &|| json!(syslog.messages()).to_string()),
        ("OTLP logs", &|| exports("/v1/logs")),
        ("traces", &|| exports("/v1/traces")),
    ];
    for (name, read) in outputs {
        // An OTLP log record has the path in its body and in an attribute.
        let count = if name == "OTLP logs" { 4 } else { 2 };
        wait_until(|| read().matches("/cart;jsessionid=").count() >= count).await;
        assert!(!read().contains("hush"), "{name}: {}", read());
    }
    assert_eq!(
        syslog.messages()[0]["headers"]["referer"],
        "https://<hidden>@a/b;id=?<hidden>"
    );
}

//! Requests while a node installs a config, catches up with its cluster, or is removed.

use std::{sync::Arc, time::Duration};

use crate::support::{Origin, header, settings, start, status, wait_until, with, with_any};
use model::{Config, Kind, Name, Revision};
use serde_json::json;

#[tokio::test]
async fn a_new_config_is_installed_and_reported() {
    let gateway = start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "one"}}),
        )],
    );
    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert!(gateway.send(request).await.ends_with("one"));

    let newer = with(
        &gateway.config.borrow().clone(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "two"}}),
        )],
    );
    let mut installed = gateway.inner.installed();
    gateway.config.send_replace(newer.clone().into());
    installed
        .wait_for(|installed| installed.revision == newer.revision)
        .await
        .unwrap();
    assert!(gateway.send(request).await.ends_with("two"));
}

#[tokio::test]
async fn an_invalid_config_is_reported_and_the_previous_one_stays() {
    let gateway = start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "one"}}),
        )],
    );
    assert_eq!(gateway.metric("phalanx_config_failed_revision"), Some(0.0));

    let mut installed = gateway.inner.installed();
    let good = gateway.config.borrow().clone();
    let route = json!({"match": 7, "respond": {"status": 200, "body": "two"}});
    let bad = with_any(&good, &[(Kind::Route, "r", route)]);
    gateway.config.send_replace(bad.clone().into());
    installed
        .wait_for(|installed| installed.error.is_some())
        .await
        .unwrap();

    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert!(gateway.send(request).await.ends_with("one"));
    assert_eq!(
        gateway.metric("phalanx_config_failed_revision"),
        Some(bad.revision.0 as f64)
    );
    assert_eq!(gateway.metric("phalanx_config_failures_total"), Some(1.0));

    let better = with(
        &bad,
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "three"}}),
        )],
    );
    gateway.config.send_replace(better.clone().into());
    installed
        .wait_for(|installed| installed.revision == better.revision)
        .await
        .unwrap();
    assert_eq!(gateway.metric("phalanx_config_failed_revision"), Some(0.0));
}

#[tokio::test]
async fn old_configs_are_freed() {
    let origin = Origin::with_body("hello").await;
    let mut settings = settings();
    settings.options.workers = 2;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = crate::support::start_with_upstream(settings, upstream);
    let old = {
        let config = gateway.config.borrow();
        Arc::downgrade(&config.upstreams.get(&Name::new("u").unwrap()).unwrap().spec)
    };
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "hello");

    // No request arrives that would use the new config.
    let mut empty = Config::default();
    empty.revision = Revision(9);
    gateway.config.send_replace(Arc::new(empty));
    wait_until(|| old.upgrade().is_none()).await;
}

#[tokio::test]
async fn only_requests_that_need_credentials_wait_while_a_node_catches_up() {
    let settings = settings();
    let freshness = settings.freshness.clone();
    freshness.begin_catch_up(Duration::from_secs(3_600));
    let public = json!({"match": [{"path": {"prefix": "/public"}}], "respond": {"status": 200}});
    let private = json!({"respond": {"status": 200}, "policies": ["keys"]});
    let keys = json!({"type": "api-key", "on_partition": "deny"});
    let gateway = start(
        settings,
        &[
            (Kind::Policy, "keys", keys),
            (Kind::Route, "private", private),
            (Kind::Route, "public", public),
        ],
    );

    let mut waiting = gateway.client().await;
    waiting
        .write("GET / HTTP/1.1\r\nHost: a\r\nX-Api-Key: k\r\n\r\n")
        .await;
    let mut other = gateway.client().await;
    other.write("GET /public HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(other.response().await.status, 200);

    // Before the confirmation, the policy would have answered 503.
    freshness.confirm(gateway_proxy::Moment::now());
    assert_eq!(waiting.response().await.status, 401);
}

#[tokio::test]
async fn a_removed_node_closes_the_connection_with_its_503() {
    let settings = settings();
    settings.freshness.set_removed(true);
    let route = json!({"respond": {"status": 200}, "policies": ["keys"]});
    let gateway = start(
        settings,
        &[
            (Kind::Policy, "keys", json!({"type": "api-key"})),
            (Kind::Route, "r", route),
        ],
    );

    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nX-Api-Key: k\r\n\r\n")
        .await;
    let response = client.rest().await;
    assert_eq!(status(&response), "503");
    assert_eq!(header(&response, "connection"), Some("close"));
}

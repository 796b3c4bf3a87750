//! A gateway without free file descriptors closes idle connections to targets first, and does not
//! eject targets.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

#[path = "data_plane/support/mod.rs"]
mod support;

use std::{fs::File, os::fd::AsRawFd, time::Duration};

use gateway::Settings;
use parking_lot::Mutex;
use serde_json::json;
use support::{Origin, TestGateway, settings, start_with_upstream};

/// The first file descriptor that the gateway must not use.
const END: i32 = 200;
/// All tests of a process share its file descriptors.
static DESCRIPTORS: Mutex<()> = Mutex::new(());

fn few() -> Settings {
    let mut settings = settings();
    settings.limits.descriptors_end = END;
    settings
}

/// Takes all file descriptors below [`END`].
fn take_all() -> Vec<File> {
    let mut files = vec![File::open("/dev/null").unwrap()];
    while files.last().unwrap().as_raw_fd() < END {
        files.push(File::open("/dev/null").unwrap());
    }
    files
}

/// Runs a test while the other one does not run. All descriptors of the test are closed before the other
/// one begins.
fn alone(test: impl Future<Output = TestGateway>) {
    let _alone = DESCRIPTORS.lock();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { test.await.inner.drain(Duration::ZERO).await });
}

#[test]
fn idle_connections_to_targets_make_room_for_clients() {
    alone(make_room_for_clients());
}

async fn make_room_for_clients() -> TestGateway {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_upstream(few(), json!({"targets": [{"address": origin.address.to_string()}]}));
    let mut clients = Vec::new();
    for _ in 0..4 {
        let mut client = gateway.client().await;
        client.write("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM x\r\n\r\n").await;
        assert_eq!(client.response().await.status, 200);
        clients.push(client);
    }
    let _files = take_all();
    let mut late = gateway.client().await;
    late.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(late.response().await.status, 200);
    gateway
}

#[test]
fn a_target_is_not_blamed_if_the_gateway_has_no_descriptor() {
    alone(run_out_of_descriptors());
}

async fn run_out_of_descriptors() -> TestGateway {
    let origins = [Origin::with_body("hello").await, Origin::with_body("hello").await];
    let targets = origins.each_ref().map(|origin| json!({"address": origin.address.to_string()}));
    let health = json!({"passive": {"failures": 1, "eject": "1h"}});
    let gateway = start_with_upstream(few(), json!({"targets": targets, "health": health}));
    let mut client = gateway.client().await;
    client.write("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 200, "the gateway has accepted the connection");
    let files = take_all();
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 502);
    drop(files);
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(gateway.metric("phalanx_upstream_ejections_total{upstream=\"u\"}"), Some(0.0));
    gateway
}

//! A gateway without free file descriptors closes idle connections to targets first, and does not
//! eject targets. The streams of one HTTP/2 client can't take all descriptors.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

#[path = "data_plane/support/mod.rs"]
mod support;

use std::{fs::File, os::fd::AsRawFd, time::Duration};

use gateway_proxy::Settings;
use parking_lot::Mutex;
use serde_json::json;
use support::{
    Origin, TestGateway,
    frame_client::{FrameClient, assert_others_are_served, start_with_routes},
    holding::HoldingOrigin,
    settings, start_with_upstream, wait_until,
};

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

/// Runs a test while no other one runs. All descriptors of the test are closed before the next one
/// begins.
fn alone(test: impl Future<Output = TestGateway>) {
    let _alone = DESCRIPTORS.lock();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async { test.await.inner.drain(Duration::ZERO).await });
}

#[test]
fn idle_connections_to_targets_make_room_for_clients() {
    alone(make_room_for_clients());
}

async fn make_room_for_clients() -> TestGateway {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_upstream(
        few(),
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let mut clients = Vec::new();
    for _ in 0..4 {
        let mut client = gateway.client().await;
        client
            .write("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM x\r\n\r\n")
            .await;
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
    let origins = [
        Origin::with_body("hello").await,
        Origin::with_body("hello").await,
    ];
    let targets = origins
        .each_ref()
        .map(|origin| json!({"address": origin.address.to_string()}));
    let health = json!({"passive": {"failures": 1, "eject": "1h"}});
    let gateway = start_with_upstream(few(), json!({"targets": targets, "health": health}));
    let mut client = gateway.client().await;
    client.write("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(
        client.response().await.status,
        200,
        "the gateway has accepted the connection"
    );

    let files = take_all();
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 502);
    drop(files);
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(
        gateway.metric("phalanx_upstream_ejections_total{upstream=\"u\"}"),
        Some(0.0)
    );
    gateway
}

#[test]
fn the_streams_of_one_client_leave_descriptors_for_others() {
    alone(open_too_many_streams());
}

async fn open_too_many_streams() -> TestGateway {
    let origin = HoldingOrigin::start().await;
    let gateway = start_with_routes(few(), origin.upstream());
    let mut client = FrameClient::connect_from(&gateway, "127.0.0.2").await;
    let streams = client.open_many(128, "GET", "/held", &[]).await;

    // A network gets a sixth of the descriptors. The first request of a connection needs none of
    // them.
    let admitted = usize::try_from(END).unwrap() / 6 + 1;
    let count = |client: &FrameClient, status: u64| {
        streams
            .iter()
            .filter(|stream| client.stream(**stream).status() == Some(status))
            .count()
    };
    client
        .until(|client| count(client, 503) == streams.len() - admitted)
        .await;
    wait_until(|| origin.held() == admitted).await;

    assert_others_are_served(&gateway, "/").await;
    let mut http1 = gateway.client().await;
    http1.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(http1.response().await.status, 200);

    origin.release();
    client.until(|client| count(client, 200) == admitted).await;
    assert!(
        client.gets_two_responses("/").await,
        "the descriptors have come back"
    );
    assert_eq!(
        gateway.metric("phalanx_upstream_attempt_failures_total{upstream=\"u\"}"),
        Some(0.0)
    );
    gateway
}

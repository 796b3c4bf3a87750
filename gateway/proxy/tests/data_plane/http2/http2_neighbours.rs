//! No request to an HTTP/2 target harms the others, on a connection of its own or on a shared one.

mod broken_bodies;
mod client;
mod target;

use http::Version;
use model::Kind;
use serde_json::{Value, json};

use self::{
    client::{Exchange, VERSIONS},
    target::{Abort, Stream, Target},
};
use crate::support::{
    TestGateway, frames::RST_STREAM, settings, start, status, wait_until, with_timeout,
};

/// Netty ends a connection with all its streams after this many resets.
const TARGET_RESETS_MAX: usize = 200;
/// The maximum number of connections of a worker to a target.
const CONNECTIONS_MAX: usize = 64;
/// The initial window of a connection (RFC 9113, section 6.9.2).
const CONNECTION_WINDOW: usize = 65_535;

struct Rig {
    gateway: TestGateway,
    target: Target,
}

impl Rig {
    /// Starts a gateway whose upstream `u` has these fields.
    async fn start(fields: Value) -> Self {
        Self::start_with(fields, None).await
    }

    /// Like [`Rig::start`], but the requests become gRPC calls, which share connections.
    async fn for_calls(mut fields: Value) -> Self {
        fields["headers"] = json!({"content-type": "application/grpc"});
        Self::start(fields).await
    }

    /// Starts a gateway whose route has this policy.
    async fn with_policy(policy: Value) -> Self {
        Self::start_with(json!({}), Some(policy)).await
    }

    async fn start_with(fields: Value, policy: Option<Value>) -> Self {
        let target = Target::start().await;
        let mut upstream = json!({
            "targets": [{"address": target.address.to_string()}],
            "protocol": "http2",
            "timeout": {"connect": "1m", "response": "5m"},
        });
        upstream
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());

        let policies = if policy.is_some() {
            json!(["p"])
        } else {
            json!([])
        };
        let mut objects = vec![
            (Kind::Upstream, "u", upstream),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": policies}),
            ),
        ];
        objects.extend(policy.map(|policy| (Kind::Policy, "p", policy)));

        let mut settings = settings();
        settings.options.http2_plain = true;
        Self {
            gateway: start(settings, &objects),
            target,
        }
    }

    /// Sends a GET request, and waits until the target has it.
    async fn get(&mut self, version: Version) -> (Exchange, Stream) {
        (
            Exchange::get(&self.gateway, version).await,
            self.target.request().await,
        )
    }

    /// Begins a POST request, and waits until the target has this first part of its body.
    async fn post(&mut self, version: Version, part: &str) -> (Exchange, Stream) {
        let exchange = Exchange::post(&self.gateway, version, part).await;
        let stream = self.target.request().await;
        wait_until(|| stream.body() == part).await;
        (exchange, stream)
    }

    /// Completes a GET request, and returns its stream.
    async fn complete_request(&mut self) -> Stream {
        let (exchange, stream) = self.get(Version::HTTP_11).await;
        stream.respond("ok");
        assert_eq!(exchange.text().await, "ok");
        stream
    }

    /// Opens this many requests, whose clients then disconnect together. Returns the reset streams.
    async fn disconnect(&mut self, count: usize, phase: Phase) -> Vec<Stream> {
        let mut exchanges = Vec::new();
        let mut bodies = Vec::new();
        let mut streams = Vec::new();
        for _ in 0..count {
            let exchange = match phase {
                Phase::Uploading => Exchange::post(&self.gateway, Version::HTTP_11, "half").await,
                Phase::Waiting | Phase::Reading => {
                    Exchange::get(&self.gateway, Version::HTTP_11).await
                }
            };
            let stream = self.target.request().await;
            if phase == Phase::Reading {
                stream.send(&[stream.head(&[]), stream.data("event")]);
                bodies.push(exchange.head().await);
            } else {
                exchanges.push(exchange);
            }
            streams.push(stream);
        }

        drop((exchanges, bodies));
        for stream in &streams {
            wait_until(|| stream.is_reset()).await;
        }
        streams
    }

    /// Disconnects more clients than a target tolerates, and checks that no connection gets too
    /// many resets.
    async fn disconnect_many(&mut self, phase: Phase) {
        // The worst case: the connection is almost due to be avoided, and then all its other
        // streams end.
        for count in [63, 127, 20] {
            for stream in self.disconnect(count, phase).await {
                let resets = stream.connection.count(RST_STREAM);
                assert!(resets < TARGET_RESETS_MAX, "{resets} resets, {phase:?}");
            }
        }
    }

    /// Begins these uploads, which fill the window of their connection together. Returns their
    /// clients, and one of their streams.
    async fn block_connection(
        &mut self,
        version: Version,
        count: usize,
    ) -> (Vec<Exchange>, Stream) {
        let mut exchanges = Vec::new();
        let mut streams = Vec::new();
        for _ in 0..count {
            let (exchange, stream) = self.post(version, "first").await;
            exchanges.push(exchange);
            streams.push(stream);
        }
        for exchange in &mut exchanges {
            exchange.send(&"x".repeat(80_000 / count)).await;
        }
        wait_until(|| {
            streams
                .iter()
                .map(|stream| stream.body().len())
                .sum::<usize>()
                == CONNECTION_WINDOW
        })
        .await;
        (exchanges, streams.remove(0))
    }
}

/// What a client does when it disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Uploading,
    Waiting,
    Reading,
}

#[tokio::test]
async fn clients_that_disconnect_never_exceed_the_resets_that_a_target_tolerates() {
    for phase in [Phase::Uploading, Phase::Waiting, Phase::Reading] {
        let mut rig = Rig::for_calls(json!({})).await;
        let (watcher, watch) = rig.get(Version::HTTP_2).await;
        watch.send(&[watch.head(&[]), watch.data("before, ")]);
        let events = watcher.head().await;
        rig.disconnect_many(phase).await;
        watch.send(&[watch.last("after")]);
        assert_eq!(events.text().await, "before, after");
    }
}

#[tokio::test]
async fn clients_that_disconnect_never_exceed_the_resets_that_an_external_processor_tolerates() {
    let mut rig =
        Rig::with_policy(json!({"type": "ext-proc", "upstream": "u", "timeout": "50s"})).await;
    let (_waiting, call) = rig.get(Version::HTTP_11).await;
    rig.disconnect_many(Phase::Waiting).await;
    call.connection.ping().await;
    assert!(!call.is_reset());
}

#[tokio::test]
async fn an_upstream_with_one_connection_still_serves_after_many_resets() {
    let mut rig = Rig::start(json!({"limits": {"connections": 1}})).await;
    let (watcher, watch) = rig.get(Version::HTTP_11).await;
    rig.disconnect(70, Phase::Waiting).await;
    assert!(rig.complete_request().await.shares_connection_with(&watch));
    watch.respond("event");
    assert_eq!(watcher.text().await, "event");
    // The connection is idle now.
    rig.complete_request().await;
}

#[tokio::test]
async fn requests_share_connections_only_at_the_limit_of_a_worker_and_then_evenly() {
    let mut rig = Rig::start(json!({})).await;
    let mut open = Vec::new();
    for round in 1..=2 {
        for _ in 0..CONNECTIONS_MAX {
            open.push(rig.get(Version::HTTP_11).await);
        }
        for (_, stream) in &open {
            let on_its_connection = open
                .iter()
                .filter(|(_, other)| other.shares_connection_with(stream));
            assert_eq!(on_its_connection.count(), round);
        }
    }

    let mut client = rig.gateway.client().await;
    let path = "x".repeat(9_000);
    client
        .write(format!("GET /{path} HTTP/1.1\r\nHost: a\r\n\r\n"))
        .await;
    let large = rig.target.request().await;
    open.push(rig.get(Version::HTTP_11).await);
    assert!(
        !open
            .iter()
            .any(|(_, other)| other.shares_connection_with(&large)),
        "a request with a large head shares a connection"
    );
}

#[tokio::test]
async fn requests_spread_over_at_most_half_of_the_connections_of_an_upstream() {
    let mut rig = Rig::start(json!({"limits": {"connections": 2}})).await;
    let (_first_client, first) = rig.get(Version::HTTP_11).await;
    let (_second_client, second) = rig.get(Version::HTTP_11).await;
    assert!(first.shares_connection_with(&second));
}

#[tokio::test]
async fn a_large_head_that_ends_its_connection_fails_no_other_request_and_ejects_no_target() {
    let passive = json!({"health": {"passive": {"failures": 1}}});
    let large = "x".repeat(9_000);
    let rigs = [
        Rig::start(passive.clone()).await,
        Rig::for_calls(passive).await,
    ];
    for mut rig in rigs {
        let (neighbour, watch) = rig.get(Version::HTTP_11).await;
        for head in [
            format!("GET /{large} HTTP/1.1\r\nHost: a\r\n\r\n"),
            format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {large}\r\n\r\n"),
        ] {
            let mut client = rig.gateway.client().await;
            client.write(head).await;
            let stream = rig.target.request().await;
            stream.abort_after(&[], Abort::GoAway(h2::Reason::ENHANCE_YOUR_CALM));
            // A retry would get no response.
            assert_eq!(status(&client.head().await), "502");
        }

        watch.respond("ok");
        assert_eq!(neighbour.text().await, "ok");
        assert_eq!(rig.gateway.metric("phalanx_ejections_total"), Some(0.0));
    }
}

#[tokio::test]
async fn a_status_without_a_body_gets_no_length_even_if_its_stream_ends_later() {
    let mut rig = Rig::start(json!({})).await;
    for status in ["204", "304"] {
        let (Exchange::Http2(response, _), stream) = rig.get(Version::HTTP_2).await else {
            unreachable!()
        };
        stream.send(&[stream.head_with_status(status, &[])]);
        let response = with_timeout(response).await.unwrap();
        assert_eq!(
            (
                response.status().as_str(),
                response.headers().get("content-length")
            ),
            (status, None)
        );
        assert!(response.body().is_end_stream());
    }
}

#[tokio::test]
async fn complete_responses_do_not_count_as_resets() {
    let mut rig = Rig::start(json!({})).await;
    let first = rig.complete_request().await;
    for version in VERSIONS {
        for _ in 0..70 {
            let (exchange, stream) = rig.get(version).await;
            assert!(stream.shares_connection_with(&first), "{version:?}");
            // By its length, the body is complete before END_STREAM.
            stream.send(&[
                stream.head(&[("content-length", "2")]),
                stream.data("ok"),
                stream.last(""),
            ]);
            assert_eq!(exchange.text().await, "ok");
        }
    }
}

#[tokio::test]
async fn paused_streams_harm_no_other_stream_and_lose_no_data() {
    // Many tiny frames, and large frames that almost fill the window of their stream.
    for (count, size) in [(1_000, 12), (4, 16_000)] {
        let events: Vec<_> = (0..count)
            .map(|number| format!("{number:0size$}"))
            .collect();
        // A small window makes the limits of the connection cheap to reach.
        let mut rig =
            Rig::for_calls(json!({"http2": {"streams_max": 9, "stream_window": "64KiB"}})).await;
        let (neighbour, watch) = rig.get(Version::HTTP_11).await;
        let mut paused = Vec::new();
        for _ in 0..8 {
            let (exchange, stream) = rig.get(Version::HTTP_2).await;
            assert!(stream.shares_connection_with(&watch));
            stream.send(&[
                stream.head(&[]),
                events.iter().flat_map(|event| stream.data(event)).collect(),
            ]);
            paused.push((exchange, stream));
        }

        watch.connection.ping().await;
        watch.respond("event");
        assert_eq!(neighbour.text().await, "event");
        for (exchange, stream) in paused {
            stream.send(&[stream.last("")]);
            assert!(
                exchange.text().await == events.concat(),
                "frames of {size} bytes"
            );
        }
    }
}

#[tokio::test]
async fn uploads_that_fill_the_window_of_a_connection_do_not_block_later_uploads() {
    for (version, count) in [(Version::HTTP_11, 1), (Version::HTTP_2, 4)] {
        let mut rig = Rig::for_calls(json!({})).await;
        let (_uploads, blocked) = rig.block_connection(version, count).await;
        // The gateway needs a moment to tell a blocked upload from a slow one.
        with_timeout(async {
            while rig
                .complete_request()
                .await
                .shares_connection_with(&blocked)
            {}
        })
        .await;

        let (mut exchange, stream) = rig.post(Version::HTTP_11, "order").await;
        exchange.send("").await;
        wait_until(|| stream.has_whole_body()).await;
        stream.respond("ok");
        assert_eq!(exchange.text().await, "ok");
        assert!(!blocked.is_reset());
    }
}

#[tokio::test]
async fn empty_data_frames_on_hundreds_of_requests_do_not_end_the_connection() {
    let mut rig = Rig::for_calls(json!({})).await;
    let (watcher, watch) = rig.get(Version::HTTP_11).await;
    for version in VERSIONS {
        for body in ["", "ok"].repeat(60) {
            let (exchange, stream) = rig.get(version).await;
            assert!(stream.shares_connection_with(&watch));
            let empty = || stream.data("");
            stream.send(&[
                stream.head(&[]),
                empty(),
                stream.data(body),
                empty(),
                stream.trailers(),
            ]);
            assert_eq!(exchange.text().await, body);
        }
    }
    watch.respond("event");
    assert_eq!(watcher.text().await, "event");
}

#[tokio::test]
async fn hundreds_of_empty_data_frames_on_one_stream_do_not_end_the_connection() {
    let mut rig = Rig::start(json!({})).await;
    let (exchange, stream) = rig.get(Version::HTTP_2).await;
    let heartbeats = || stream.data("").repeat(300);
    stream.send(&[
        stream.head(&[]),
        heartbeats(),
        stream.data("one, "),
        heartbeats(),
        stream.last("two"),
    ]);
    assert_eq!(exchange.text().await, "one, two");
    stream.connection.ping().await;
}

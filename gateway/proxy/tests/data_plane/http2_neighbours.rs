//! The requests of many clients share a connection to an HTTP/2 target. No request harms the
//! others.

mod broken_bodies;
mod client;
mod target;

use http::Version;
use model::Kind;
use serde_json::{Value, json};

use self::{
    client::{Exchange, VERSIONS},
    target::{Stream, Target},
};
use crate::support::{TestGateway, frames::RST_STREAM, settings, start, wait_until, with_timeout};

/// Netty ends a connection with all its streams after this many resets.
const TARGET_RESETS_MAX: usize = 200;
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
        let mut rig = Rig::start(json!({})).await;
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
async fn an_upstream_still_serves_if_avoided_connections_reach_its_limit() {
    let mut rig = Rig::start(json!({"limits": {"connections": 2}})).await;
    let mut watchers = Vec::new();
    for _ in 0..2 {
        watchers.push(rig.get(Version::HTTP_11).await);
        rig.disconnect(70, Phase::Waiting).await;
    }
    assert!(!watchers[0].1.shares_connection_with(&watchers[1].1));
    rig.complete_request().await;
    for (watcher, watch) in watchers {
        watch.respond("event");
        assert_eq!(watcher.text().await, "event");
    }
}

#[tokio::test]
async fn connections_with_many_resets_count_towards_the_limit_of_a_worker() {
    // Each of these requests fills a connection.
    let mut rig = Rig::start(json!({"http2": {"streams_max": 1}})).await;
    let mut held = Vec::new();
    for _ in 0..64 {
        held.push(rig.get(Version::HTTP_11).await);
    }
    // All of these go to the first connection, since none has fewer requests.
    for _ in 0..64 {
        rig.disconnect(1, Phase::Waiting).await;
    }
    let next = rig.complete_request().await;
    assert!(
        held.iter()
            .any(|(_, other)| other.shares_connection_with(&next))
    );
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
            Rig::start(json!({"http2": {"streams_max": 9, "stream_window": "64KiB"}})).await;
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
        let mut rig = Rig::start(json!({})).await;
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
    let mut rig = Rig::start(json!({})).await;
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

//! A cost that a policy reports at the last moment reaches the access log and the statistics,
//! however the exchange ends.

use std::sync::{Arc, mpsc::sync_channel};

use bytes::Bytes;
use gateway_proxy::{AccessLog, Destination, Gateway};
use http::Response;
use model::{Config, Kind};
use policy::{
    BodyError, BodyFilter, BuildContext, BuildResult, Catalog, CostReport, Exchange, Policy,
    PolicyType, Refusal, ResponseBody, ResponseFacts, ResponseHook, Stage, Verdict,
};
use serde_json::{Map, Value, json};
use tokio::sync::watch;

use crate::support::{
    Client, Origin,
    frames::{self, DATA, END_HEADERS, END_STREAM, HEADERS, frame, request},
    settings, wait_until, with, with_timeout,
};

const COMPLETE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
const PART_OF_BODY: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhe";
const PART_OF_HEAD: &str = "HTTP/1.1 2";

/// A request costs 100, plus 1 for each byte of a successful response.
#[derive(Debug)]
struct Metered {
    is_buffered: bool,
}

impl PolicyType for Metered {
    const NAME: &'static str = "metered";
    const STAGE: Stage = Stage::Limit;
    type Spec = Map<String, Value>;

    fn build(spec: Self::Spec, _: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self {
            is_buffered: spec["buffered"] == true,
        }))
    }
}

impl Policy for Metered {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let report = exchange.hooks.claim_cost().unwrap();
        assert!(exchange.hooks.claim_cost().is_none());
        exchange.hooks.on_response(Meter {
            report,
            cost: 100,
            is_buffered: self.is_buffered,
        });
        Ok(Verdict::Pass)
    }
}

/// Reports the cost only when it is dropped.
#[derive(Debug)]
struct Meter {
    report: CostReport,
    cost: u64,
    is_buffered: bool,
}

impl ResponseHook for Meter {
    fn reads_body(&self, _: &Response<ResponseBody>) -> Option<usize> {
        self.is_buffered.then_some(1_024)
    }

    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        if response.status().is_success() {
            response.body_mut().filter(*self);
        }
    }
}

impl BodyFilter for Meter {
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        self.cost += data.len() as u64;
        Ok(data)
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.report.set(self.cost);
    }
}

/// When the client closes its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leaves {
    Never,
    BeforeResponse,
    WithinBody,
}

/// Sends a request. Returns the client unless it has left.
async fn send(
    gateway: &Gateway,
    origin: &Origin,
    is_http2: bool,
    leaves: Leaves,
) -> Option<Client> {
    let mut client = Client::connect(gateway.address()).await;
    if is_http2 {
        frames::greet(&mut client.0).await;
        client
            .write(frame(HEADERS, END_HEADERS | END_STREAM, 1, &request("GET")))
            .await;
    } else {
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    }

    match leaves {
        Leaves::Never => return Some(client),
        Leaves::BeforeResponse => wait_until(|| origin.count() > 0).await,
        Leaves::WithinBody if is_http2 => {
            while with_timeout(frames::next(&mut client.0))
                .await
                .unwrap()
                .kind
                != DATA
            {}
        }
        Leaves::WithinBody => {
            client.head().await;
            client.exact("he").await;
        }
    }
    None
}

/// Checks the cost of a request over HTTP/1.1 and over HTTP/2.
async fn check(
    response: &'static str,
    timeout: Value,
    is_buffered: bool,
    leaves: Leaves,
    cost: u64,
) {
    for is_http2 in [false, true] {
        let origin = Origin::with_response(move |_| response.to_owned()).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let (sender, batches) = sync_channel(8);
        let mut settings = settings();
        settings.traffic = Some(sender);
        settings.access_log = Some(AccessLog {
            to: Destination::File(path.clone()),
            json: true,
        });
        settings.options.http2_plain = true;

        let upstream =
            json!({"targets": [{"address": origin.address.to_string()}], "timeout": timeout});
        let objects = [
            (Kind::Upstream, "u", upstream),
            (
                Kind::Policy,
                "p",
                json!({"type": "metered", "buffered": is_buffered}),
            ),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["p"]}),
            ),
        ];
        let (_config, receiver) = watch::channel(Arc::new(with(&Config::default(), &objects)));
        let catalog = Catalog::default().with::<Metered>();
        let registry = gateway_proxy::Registry::new();
        let gateway = Gateway::start(settings, catalog, receiver, &registry).unwrap();
        let _client = send(&gateway, &origin, is_http2, leaves).await;

        let log = || std::fs::read_to_string(&path).unwrap();
        wait_until(|| log().ends_with('\n')).await;
        let line: Value = serde_json::from_str(&log()).unwrap();
        assert_eq!(line["cost"], cost, "HTTP/2: {is_http2}, {line}");

        let mut counts = traffic::Counts::default();
        wait_until(|| {
            for batch in batches.try_iter() {
                counts.add_batch(&batch);
            }
            counts.route("r").is_some()
        })
        .await;
        assert_eq!(
            counts.route("r").unwrap().tally.cost,
            cost,
            "HTTP/2: {is_http2}, {line}"
        );
    }
}

#[tokio::test]
async fn streamed_and_buffered_responses_have_their_final_cost() {
    for is_buffered in [false, true] {
        check(COMPLETE, json!({}), is_buffered, Leaves::Never, 105).await;
    }
}

#[tokio::test]
async fn the_cost_is_recorded_if_the_client_leaves() {
    check(PART_OF_HEAD, json!({}), false, Leaves::BeforeResponse, 100).await;
    check(PART_OF_BODY, json!({}), true, Leaves::BeforeResponse, 100).await;
    check(PART_OF_BODY, json!({}), false, Leaves::WithinBody, 102).await;
}

#[tokio::test]
async fn the_cost_is_recorded_after_a_timeout() {
    check(
        PART_OF_HEAD,
        json!({"request": "100ms"}),
        false,
        Leaves::Never,
        100,
    )
    .await;
    check(
        PART_OF_BODY,
        json!({"idle": "500ms"}),
        false,
        Leaves::Never,
        102,
    )
    .await;
}

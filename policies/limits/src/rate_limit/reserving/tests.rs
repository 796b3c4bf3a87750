mod metering;
mod tokens;

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    path::Path,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use base::clock::Timestamp;
use bytes::Bytes;
use gateway_proxy::CompiledConfig;
use http::{HeaderValue, Response};
use http_body::{Body, Frame};
use model::Code;
use policy::{
    BodyError, CompiledPolicy, ResponseBody, ResponseFacts, Upload,
    host::HookQueue,
    message::{BodyStream, FramePoll},
    support::RateLimits,
};
use serde_json::{Value, json};
use testkit::{World, config, run_under};

use super::*;
use crate::KIT;

/// Expressions for the APIs of OpenAI and Anthropic.
const RESERVE: &str = "raw_body.size() / 4 + [?body.?max_tokens, ?body.?max_completion_tokens, \
    ?body.?max_output_tokens].filter(n, type(n) == int && n > 0).sort().last().orValue(4096)";
const VALUE: &str = "has(usage.total_tokens) ? usage.total_tokens : usage.input_tokens + \
                     usage.output_tokens + usage.?cache_read_input_tokens.orValue(0) + \
                     usage.?cache_creation_input_tokens.orValue(0)";
/// A request that reserves 100.
const REQUEST: &str = r#"{"max_tokens":96}"#;
const JSON: &str = "application/json";
const EVENTS: &str = "text/event-stream; charset=utf-8";

/// A body of these chunks. `None` breaks it off.
struct Chunks(VecDeque<Option<Bytes>>);

impl BodyStream for Chunks {}

impl Body for Chunks {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> FramePoll {
        Poll::Ready(
            self.get_mut()
                .0
                .pop_front()
                .map(|chunk| chunk.map(Frame::data).ok_or(BodyError::Short)),
        )
    }
}

fn response(status: u16, kind: &str, chunks: &[Option<&[u8]>]) -> Response<ResponseBody> {
    let body = Chunks(
        chunks
            .iter()
            .map(|chunk| chunk.map(Bytes::copy_from_slice))
            .collect(),
    );
    Response::builder()
        .status(status)
        .header("content-type", kind)
        .body(ResponseBody::stream(body))
        .unwrap()
}

fn total(tokens: &str) -> Response<ResponseBody> {
    response(
        200,
        JSON,
        &[Some(
            format!(r#"{{"usage":{{"total_tokens":{tokens}}}}}"#).as_bytes(),
        )],
    )
}

/// A node with a monthly quota of 1,000 tokens.
struct Node {
    world: World,
    compiled: CompiledConfig,
    policy: Arc<CompiledPolicy>,
}

impl Node {
    /// `fields` replace the quota's default fields.
    fn new(fields: &Value) -> Self {
        let from = ["usage", "message.usage", "response.usage"];
        let mut spec = json!({
            "type": "quota",
            "limits": {"month": {"requests": 1_000, "per": "month"}},
            "cost": {"response_body": {"reserve": RESERVE, "from": from, "value": VALUE}},
        });
        spec.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        Self {
            world: World {
                rates: Some(RateLimits::standalone()),
                ..World::default()
            },
            compiled: KIT.compiled_config().install(&config(&[])).unwrap(),
            policy: KIT.policy(&spec.to_string()).unwrap(),
        }
    }

    fn admit(&self, body: &'static str) -> Result<HookQueue, Refusal> {
        let mut hooks = HookQueue::default();
        let prepare = |exchange: &mut Exchange<'_>| {
            exchange.now = Timestamp::now();
            *exchange.body = Some(Upload::from_bytes(body.into()));
        };
        run_under(
            &self.world,
            &self.compiled,
            &self.policy,
            prepare,
            |exchange| {
                std::mem::swap(exchange.hooks, &mut hooks);
            },
        )?;
        Ok(hooks)
    }

    /// Admits a request, and lets it reach a target.
    fn send(&self, body: &'static str) -> HookQueue {
        let hooks = self.admit(body).unwrap();
        hooks.delivery().unwrap().add_attempt();
        hooks
    }

    /// Returns the cost after the client has polled the response this many times, and has left.
    fn finish(&self, hooks: HookQueue, response: Response<ResponseBody>, polls: usize) -> u64 {
        self.finish_with(hooks, response, polls, |_| ())
    }

    /// Like [`Self::finish`], but `change` first changes the facts about the response.
    fn finish_with(
        &self,
        mut hooks: HookQueue,
        mut response: Response<ResponseBody>,
        polls: usize,
        change: impl FnOnce(&mut ResponseFacts<'_>),
    ) -> u64 {
        let mut facts = ResponseFacts {
            problem: None,
            reason: None,
            replaced: &[],
            id: &HeaderValue::from_static("id"),
            rates: self.world.rates.as_ref().unwrap(),
            now: &Timestamp::now,
            memory: &testkit::MEMORY,
            worker: 0,
            is_from_policy: false,
            is_failure: false,
            has_recovered: Default::default(),
            log_fields: Default::default(),
        };
        change(&mut facts);
        testkit::apply_hooks(&mut hooks, &mut response, &facts);
        for _ in 0..polls {
            let polled =
                Pin::new(response.body_mut()).poll_frame(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_ready(), "no chunk is held back");
        }
        drop(response);
        hooks.cost().unwrap().get().unwrap()
    }

    fn cost(&self, response: Response<ResponseBody>) -> u64 {
        self.finish(self.send(REQUEST), response, 3)
    }

    /// Returns how many more requests of 100 tokens fit.
    fn room(&self) -> usize {
        let open: Vec<HookQueue> = (0..20).filter_map(|_| self.admit(REQUEST).ok()).collect();
        open.len()
    }
}

fn large_node() -> Node {
    Node::new(&json!({"limits": {"month": {"requests": 1_000_000_000, "per": "month"}}}))
}

#[test]
fn the_final_cost_replaces_the_reservation_also_above_the_limit() {
    let node = Node::new(&json!({}));
    let open = node.send(REQUEST);
    assert_eq!(node.room(), 9);
    assert_eq!(node.finish(open, total("0"), 2), 0);
    assert_eq!(node.room(), 10);
    assert_eq!(node.cost(total("299.1")), 300);
    assert_eq!(node.room(), 7);
    assert_eq!(node.cost(total("5000")), 5_000);

    let refusal = node.admit(REQUEST).unwrap_err();
    assert_eq!(refusal.code, Code::Exhausted);
    let (_, after) = refusal
        .headers
        .iter()
        .find(|(name, _)| *name == RETRY_AFTER)
        .unwrap();
    assert!(after.to_str().unwrap().parse::<u64>().unwrap() <= RETRY_AFTER_S_MAX);
}

#[test]
fn leaving_early_saves_nothing() {
    let node = large_node();
    let event = |tokens: u32| format!("data: {{\"usage\":{{\"total_tokens\":{tokens}}}}}\n\n");
    for (tokens, expected) in [(7, 100), (700, 700)] {
        let event = event(tokens);
        let chunk = Some(event.as_bytes());
        assert_eq!(
            node.finish(node.send(REQUEST), response(200, EVENTS, &[chunk]), 1),
            expected
        );
        assert_eq!(
            node.finish(node.send(REQUEST), response(200, EVENTS, &[chunk, None]), 2),
            expected
        );
    }

    let whole = event(7) + "data: [DONE]\n\n";
    assert_eq!(
        node.finish(
            node.send(REQUEST),
            response(200, EVENTS, &[Some(whole.as_bytes())]),
            1
        ),
        7
    );

    let node = Node::new(&json!({}));
    drop(node.send(REQUEST));
    assert_eq!(node.room(), 9, "the client has left before the response");
}

#[test]
fn the_reservation_stays_if_the_usage_is_unknown() {
    let node = large_node();
    for tokens in ["-1", "\"7\"", "null", "7,"] {
        assert_eq!(node.cost(total(tokens)), 100, "{tokens}");
    }
    assert_eq!(node.cost(response(200, JSON, &[])), 100);
    assert_eq!(node.cost(response(101, JSON, &[])), 100);
    let mut compressed = total("7");
    compressed
        .headers_mut()
        .insert("content-encoding", HeaderValue::from_static("gzip"));
    assert_eq!(node.cost(compressed), 100);
}

#[test]
fn errors_without_usage_and_requests_without_a_target_are_free() {
    let node = Node::new(&json!({}));
    assert_eq!(
        node.cost(response(500, JSON, &[Some(br#"{"error":{}}"#.as_slice())])),
        0
    );
    assert_eq!(
        node.finish(node.admit(REQUEST).unwrap(), total("7"), 2),
        0,
        "a stored response"
    );

    drop(node.admit(REQUEST));
    assert_eq!(node.room(), 10);
    let mut failed = total("7");
    *failed.status_mut() = http::StatusCode::BAD_REQUEST;
    assert_eq!(node.cost(failed), 7);
}

#[test]
fn a_bad_reservation_is_refused_unless_in_shadow_mode() {
    let cost = json!({"response_body": {"reserve": "body.n", "from": "usage", "value": VALUE}});
    let node = Node::new(&json!({"cost": cost}));
    let shadow = Node::new(&json!({"cost": cost, "shadow": true}));
    for body in [
        "{}",
        r#"{"n":-1}"#,
        r#"{"n":1.5}"#,
        r#"{"n":"1"}"#,
        r#"{"n":1,"n":2}"#,
        "no JSON",
    ] {
        assert_eq!(node.admit(body).unwrap_err().code, Code::Invalid, "{body}");
        assert_eq!(shadow.finish(shadow.send(body), total("7"), 2), 7, "{body}");
    }
    assert!(node.admit(r#"{"n":0}"#).is_ok());

    let huge = r#"{"n":99999999999}"#;
    let refusal = node.admit(huge).unwrap_err();
    assert!(
        refusal.detail.contains("more than the whole limit of 1000"),
        "{refusal:?}"
    );
    assert!(refusal.headers.iter().all(|(name, _)| *name != RETRY_AFTER));
    assert_eq!(shadow.finish(shadow.send(huge), total("7"), 2), 7);
}

#[test]
fn a_refusal_by_one_limit_releases_the_others() {
    let month = json!({"requests": 1_000, "per": "month"});
    let node =
        Node::new(&json!({"limits": {"month": month, "week": {"requests": 300, "per": "week"}}}));
    assert_eq!((node.room(), node.room()), (3, 3));
}

#[test]
fn errors_in_the_config_name_their_field() {
    let cost =
        json!({"response_body": {"reserve": "usage.a", "from": ["a[].b"], "value": "body.a"}});
    let spec = json!({"type": "quota", "limit": {"requests": 9, "per": "day"}, "cost": cost});
    let paths: Vec<String> = KIT
        .policy(&spec.to_string())
        .unwrap_err()
        .into_iter()
        .map(|one| one.path)
        .collect();
    assert_eq!(
        paths,
        ["reserve", "value", "from"].map(|field| format!("policies.p.cost.response_body.{field}"))
    );
}

#[test]
fn recorded_responses_cost_the_same_wherever_they_are_split() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/responses");
    let read = |name: &str| fs::read(folder.join(name)).unwrap();
    let expected: BTreeMap<String, u64> = serde_json::from_slice(&read("expected.json")).unwrap();
    assert_eq!(expected.len(), 6);
    let node = large_node();
    for (name, cost) in expected {
        let body = read(&name);
        let kind = if name.ends_with(".sse") { EVENTS } else { JSON };
        for at in 0..body.len() {
            let split = response(200, kind, &[Some(&body[..at]), Some(&body[at..])]);
            assert_eq!(node.cost(split), cost, "{name}, split at {at}");
        }
    }
}

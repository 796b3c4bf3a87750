//! Runs a cache without sockets. A test plays the clients and the target, so it decides the order
//! of all events.

mod collapsing;
mod keys;
mod ranges;
mod staleness;
mod storing;

use std::{
    cell::Cell,
    pin::Pin,
    sync::{Arc, mpsc},
    time::Duration,
};

use base::clock::Timestamp;
use bytes::Bytes;
use cache_engine::Unstorable;
use futures::FutureExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use http_body_util::BodyExt;
use model::Name;
use policy::{
    Declaration, Exchange, InstalledPolicies, Refusal, ResponseBody, ResponseFacts, Verdict,
    Violations,
    caller::Caller,
    credential_source::CredentialSource,
    host::HookQueue,
    message::Provenance,
    remaining_chain::{BackgroundRequest, Effect, RemainingChain},
    support::{Limits, RateLimits},
};
use testkit::World;
use tokio::{runtime::Runtime, sync::oneshot, task::LocalSet};

use super::{Cache, request::Request};
use crate::{KIT, Mark, NodeCache, PurgeKind, spec::Spec};

const FRESH: &str = "200\ncache-control: max-age=3600";
const PUBLIC: &str = "200\ncache-control: public, max-age=3600";
/// A response that has been stale for 40 seconds, and can be revalidated.
const STALE: &str = "200\ncache-control: public, max-age=60\nage: 100\netag: \"a\"";
/// How long a request may wait for the fetch of another one.
const WAIT: Duration = Duration::from_secs(3600);

/// The work of the policies before the cache.
type Change = fn(&mut Exchange<'_>);

fn unchanged(_: &mut Exchange<'_>) {}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Returns the caller of the request. The default is `ann` of the group `staff`.
fn caller<'e, 'a>(exchange: &'e mut Exchange<'a>) -> &'e mut Caller<'a> {
    exchange.caller.get_or_insert_with(|| Caller {
        consumer: Some(name("ann")),
        groups: vec![name("staff")].into(),
        ..Caller::default()
    })
}

fn as_ann(exchange: &mut Exchange<'_>) {
    caller(exchange);
}

/// Parses the lines of a message that are headers.
fn parse_headers(message: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in message.lines().filter_map(|line| line.split_once(": ")) {
        let name: HeaderName = name.parse().unwrap();
        headers.try_append(name, value.parse().unwrap()).unwrap();
    }
    headers
}

/// Creates a response. `head` has the status, and a line for each header.
fn response(head: &str, body: &str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::full(Bytes::from(body.to_owned())));
    *response.status_mut() = head[..3].parse().unwrap();
    *response.headers_mut() = parse_headers(head);
    response
}

/// The route of the cache. Its policies read a credential in `X-Badge`, and set `X-Who`.
struct Chain {
    effect: Cell<Effect>,
    has_login: Cell<bool>,
    /// False if the config has lost the targets of all responses so far.
    has_targets: Cell<bool>,
    background: mpsc::Sender<Sent>,
}

impl RemainingChain for Chain {
    fn effect(&self, _: &Name, _: &Exchange<'_>) -> Effect {
        self.effect.get()
    }

    fn try_reuse(&self, _: &Provenance) -> bool {
        self.has_targets.get()
    }

    fn for_each_declaration(&self, visit: &mut dyn FnMut(&Declaration)) {
        visit(&Declaration {
            credentials: vec![CredentialSource::Header(HeaderName::from_static("x-badge"))],
            identity_headers: vec![HeaderName::from_static("x-who")],
            ..Declaration::complete()
        });
    }

    fn has_login(&self) -> bool {
        self.has_login.get()
    }

    fn run(&self, request: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>> {
        let background = self.background.clone();
        Box::pin(async move {
            let (running, ended) = oneshot::channel();
            let mut hooks = HookQueue::default();
            hooks.on_boxed_response(request.hook);
            let _ = background.send(Sent {
                text: String::new(),
                change: unchanged,
                headers: request.headers,
                query: request.query,
                has_caller: request.caller.is_some(),
                verdict: Verdict::Pass,
                hooks,
                _running: Some(running),
            });
            let _ = ended.await;
        })
    }
}

/// What the cache has done with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Answered,
    Forwarded,
    Waiting,
}

/// A request that has reached the cache. Its client leaves when it is dropped.
struct Sent {
    text: String,
    change: Change,
    /// The headers for the target.
    headers: HeaderMap,
    /// The query for the target.
    query: Option<String>,
    has_caller: bool,
    verdict: Verdict,
    hooks: HookQueue,
    /// Ends a background request when it is dropped.
    _running: Option<oneshot::Sender<()>>,
}

impl Sent {
    fn state(&self) -> State {
        match self.verdict {
            Verdict::Respond(_) => State::Answered,
            Verdict::Wait(_) => State::Waiting,
            _ => State::Forwarded,
        }
    }

    fn is_revalidation(&self) -> bool {
        self.headers.contains_key("if-none-match")
    }

    /// Returns the response with which the cache has answered.
    fn answer(self) -> Answer {
        let Verdict::Respond(response) = self.verdict else {
            panic!("the cache has not answered");
        };
        Answer::read(*response)
    }
}

/// The response that a client gets.
struct Answer {
    status: u16,
    headers: HeaderMap,
    body: String,
}

impl Answer {
    fn read(response: Response<ResponseBody>) -> Self {
        let (head, body) = response.into_parts();
        let bytes = body.collect().now_or_never().unwrap().unwrap().to_bytes();
        Self {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::from_utf8(bytes.to_vec()).unwrap(),
        }
    }

    /// Returns the last parameter of `Cache-Status`, such as `stored` or `detail=private`.
    fn outcome(&self) -> &str {
        let status = self.headers["cache-status"].to_str().unwrap();
        status.rsplit("; ").next().unwrap()
    }
}

/// Who has made a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Author {
    Target,
    Policy,
    Gateway,
}

/// A cache on a node of its own.
struct Rig {
    cache: Arc<Cache>,
    chain: &'static Chain,
    background: mpsc::Receiver<Sent>,
    world: World,
    tasks: LocalSet,
    runtime: Runtime,
}

impl Rig {
    /// Creates a cache with the fields in this JSON object.
    fn new(fields: &str) -> Self {
        Self::with_memory(fields, 1 << 20)
    }

    fn with_memory(fields: &str, cache_memory: usize) -> Self {
        let limits = Limits {
            cache_memory,
            cache_wait: WAIT,
            ..Limits::default()
        };
        let spec: Spec = serde_json::from_str(fields).unwrap();
        let cache = Cache {
            name: name("pages"),
            version: 1,
            settings: spec.compile(&mut Violations::default()),
            counts: Arc::default(),
            node: Arc::new(NodeCache::new(&limits, InstalledPolicies::new(|_| ()))),
        };

        let (sender, background) = mpsc::channel();
        let chain = Chain {
            effect: Cell::default(),
            has_login: Cell::new(false),
            has_targets: Cell::new(true),
            background: sender,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        Self {
            cache: Arc::new(cache),
            chain: Box::leak(Box::new(chain)),
            background,
            world: World::default(),
            tasks: LocalSet::new(),
            runtime: runtime.unwrap(),
        }
    }

    /// Does some work, and then runs the tasks that it has started or woken.
    fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        self.tasks.block_on(&self.runtime, async {
            let result = work();
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
            result
        })
    }

    /// Calls a function with the exchange of a request. `text` has a line for each header, and may
    /// begin with a line such as `HEAD /a?b`. The default is `GET /`.
    fn with_exchange<T>(
        &self,
        text: &str,
        change: Change,
        call: impl FnOnce(&mut Exchange<'_>) -> T,
    ) -> T {
        let line = text.lines().next().filter(|line| !line.contains(": "));
        let (method, target) = line.unwrap_or("GET /").split_once(' ').unwrap();
        let method: &'static Method = Box::leak(Box::new(method.parse::<Method>().unwrap()));
        let target: &'static str = target.to_owned().leak();

        let compiled = KIT.compiled_config();
        self.run(|| {
            testkit::with_exchange(&self.world, &compiled, |exchange| {
                exchange.method = method;
                exchange.path = target.split_once('?').map_or(target, |(path, _)| path);
                exchange.query = target.split_once('?').map(|(_, query)| query.into());
                *exchange.headers = parse_headers(text);
                exchange.now = Timestamp::now();
                exchange.remaining = self.chain;
                change(exchange);
                call(exchange)
            })
        })
    }

    fn prepare(&self, text: &str, change: Change) -> Result<Request, Unstorable> {
        self.with_exchange(text, change, |exchange| {
            self.cache.prepare_request(exchange)
        })
    }

    fn decide(
        &self,
        text: &str,
        change: Change,
        decide: impl FnOnce(&mut Exchange<'_>) -> Result<Verdict, Refusal>,
    ) -> Sent {
        self.with_exchange(text, change, |exchange| {
            let verdict = decide(exchange).unwrap();
            let mut hooks = HookQueue::default();
            std::mem::swap(exchange.hooks, &mut hooks);
            Sent {
                text: text.to_owned(),
                change,
                headers: exchange.headers.clone(),
                query: exchange.query.as_deref().map(str::to_owned),
                has_caller: exchange.caller.is_some(),
                verdict,
                hooks,
                _running: None,
            }
        })
    }

    fn send(&self, text: &str) -> Sent {
        self.send_with(text, unchanged)
    }

    fn send_with(&self, text: &str, change: Change) -> Sent {
        self.decide(text, change, |exchange| self.cache.request(exchange))
    }

    /// Continues a request whose wait is over.
    fn resume(&self, sent: Sent) -> Sent {
        let Verdict::Wait(wait) = sent.verdict else {
            panic!("the request does not wait");
        };
        let resume = self.run(|| wait.now_or_never()).expect("the wait is over");
        self.decide(&sent.text, sent.change, resume)
    }

    /// Returns the next request that the cache has sent in the background.
    fn background(&self) -> Option<Sent> {
        self.background.try_recv().ok()
    }

    /// Answers a forwarded request as the target.
    fn reply(&self, sent: Sent, head: &str, body: &str) -> Answer {
        self.reply_as(Author::Target, sent, response(head, body))
    }

    fn reply_as(
        &self,
        author: Author,
        mut sent: Sent,
        mut response: Response<ResponseBody>,
    ) -> Answer {
        assert_eq!(sent.state(), State::Forwarded);
        let facts = ResponseFacts {
            problem: (author == Author::Gateway).then_some("unavailable"),
            reason: None,
            replaced: &[],
            id: &HeaderValue::from_static("id"),
            is_from_policy: author == Author::Policy,
            is_failure: false,
            rates: &RateLimits::standalone(),
            now: &Timestamp::now,
            memory: &testkit::MEMORY,
            worker: 0,
            has_recovered: Cell::default(),
            log_fields: Default::default(),
        };
        self.run(|| {
            testkit::apply_hooks(&mut sent.hooks, &mut response, &facts);
            drop(sent);
        });
        Answer::read(response)
    }

    /// Stores a response with the body `old` for a request.
    fn store(&self, request: &str, head: &str) {
        let answer = self.reply(self.send(request), head, "old");
        assert_eq!(answer.outcome(), "stored", "{head}");
    }

    /// True if the cache answers this request itself.
    fn is_hit(&self, request: &str) -> bool {
        self.send(request).state() == State::Answered
    }

    fn purge(&self, kind: PurgeKind) {
        self.cache.node.purges.add(Mark::route("all"), kind);
    }
}

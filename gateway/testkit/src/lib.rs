//! Helpers for the tests of policies: compile a policy from JSON, and run it on a request.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    net::IpAddr,
    pin::Pin,
    sync::{Arc, LazyLock, OnceLock},
};

use base::{address_set::AddressSet, clock::Timestamp};
use bytes::Bytes;
use gateway_core::{
    client::client_address::ClientAddress,
    message::{
        body::ResponseBody, error::ErrorResponse, matcher::Arrival, pattern::PathPattern,
        reason::Reason, refusal::Refusal,
    },
    support::{freshness::ConfigFreshness, memory::Memory, rate_limits::RateLimits},
};
use gateway_proxy::CompiledConfig;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use jsonschema::Validator;
use model::{Config, Kind, Name, Op, address_list::NETWORKS_FILE};
use policy::{
    Catalog, CompiledPolicy, Exchange, ResponseFacts, Verdict,
    caller::Caller,
    host::{CompileResult, Compiler, Environment, HookQueue, RoutedRequest},
    outbound::{Outbound, Outcome},
};
use serde_json::{Value, json};

static GET: Method = Method::GET;
static ANY_PATH: PathPattern = PathPattern::ANY;
/// The request id of all test requests.
static ID: HeaderValue = HeaderValue::from_static("id");
/// A memory budget without a limit.
pub static MEMORY: LazyLock<Arc<Memory>> = LazyLock::new(|| Memory::new(usize::MAX));

/// Compiles policies and configs with the policy types under test.
#[derive(Debug)]
pub struct Kit {
    register: fn(Catalog) -> Catalog,
    catalog: OnceLock<Catalog>,
    schema: OnceLock<Schema>,
}

/// The compiled JSON schema of the config document.
#[derive(Debug)]
struct Schema(Validator);

impl Schema {
    fn compile(catalog: &Catalog) -> Self {
        let document = model::schema::document(&catalog.schemas());
        Self(jsonschema::validator_for(&document).unwrap())
    }

    /// Panics if the policy with this JSON violates the schema.
    fn assert_accepts(&self, doc: &str) {
        let policy: Value = serde_json::from_str(doc).unwrap();
        let document = json!({"version": 1, "policies": {"p": policy}});
        if let Err(error) = self.0.validate(&document) {
            panic!("{doc}: {}: {error}", error.instance_path());
        }
    }
}

impl Kit {
    /// Creates a kit for the types that `register` adds to a catalog. Keep it in a `static`.
    pub const fn new(register: fn(Catalog) -> Catalog) -> Self {
        Self {
            register,
            catalog: OnceLock::new(),
            schema: OnceLock::new(),
        }
    }

    /// Returns the catalog of the types under test.
    pub fn catalog(&self) -> &Catalog {
        self.catalog
            .get_or_init(|| (self.register)(Catalog::default()))
    }

    /// Compiles an empty config, on which a test installs its own.
    pub fn compiled_config(&self) -> CompiledConfig {
        CompiledConfig::new(self.catalog().clone())
    }

    /// Returns the compiler for a policy that is not part of a config.
    pub fn compiler(&self) -> Compiler<'_> {
        static EMPTY: LazyLock<Config> = LazyLock::new(Config::default);
        Compiler {
            config: None,
            ..Compiler::check(self.catalog(), &EMPTY)
        }
    }

    /// Compiles this JSON as the policy `p`.
    ///
    /// # Errors
    /// The errors in the config of the policy.
    ///
    /// # Panics
    /// If the text is not JSON with a `type`, or if the policy compiles but violates its JSON
    /// schema.
    pub fn policy(&self, doc: &str) -> CompileResult {
        self.build(self.compiler(), doc)
    }

    /// Like [`policy`](Self::policy), for a policy that references objects of this [`config`], such
    /// as a secret.
    ///
    /// # Errors
    /// The errors in the config of the policy.
    pub fn policy_in(&self, config: &Config, doc: &str) -> CompileResult {
        self.build(Compiler::check(self.catalog(), config), doc)
    }

    fn build(&self, compiler: Compiler<'_>, doc: &str) -> CompileResult {
        let name = Name::new("p").unwrap();
        let policy = compiler.build(&name, &serde_json::from_str(doc).unwrap())?;

        let schema = self.schema.get_or_init(|| Schema::compile(self.catalog()));
        schema.assert_accepts(doc);
        Ok(policy)
    }
}

/// Returns a compiled config with the route `all` and no policies.
fn empty_compiled_config() -> CompiledConfig {
    CompiledConfig::new(Catalog::default())
        .install(&config(&[]))
        .unwrap()
}

/// Returns the operation that stores an object, without checking it.
pub fn put(kind: Kind, name: &str, spec: &serde_json::Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: model::document::canonical(spec),
    }
}

/// Adds these files to a config, in memory. Returns `spec` with their digest, for the site `name`.
pub fn site(config: &mut Config, name: &str, mut spec: Value, files: &[(&str, &str)]) -> Value {
    let holder = config.holder_of(&Name::new(name).unwrap());
    let files = files.iter().map(|(path, text)| (*path, text.as_bytes()));
    spec["digest"] = json!(config.contents.assume_files(&holder, files).unwrap());
    spec
}

/// Adds the file of an address list to a config, in memory. Returns the operation that stores
/// `spec` with its digest. Spaces separate the networks.
pub fn address_list(config: &mut Config, name: &str, spec: Value, networks: &str) -> Op {
    let lines = networks.replace(' ', "\n") + "\n";
    let spec = site(config, name, spec, &[(NETWORKS_FILE, lines.as_str())]);
    put(Kind::AddressList, name, &spec)
}

/// Creates a config with these objects, and the route `all` that matches every request.
pub fn config(objects: &[(Kind, &str, &str)]) -> Config {
    let mut config = Config::default();
    let route = (Kind::Route, "all", r#"{"respond":{"status":200}}"#);
    for (kind, name, doc) in objects.iter().chain([&route]) {
        let stored = model::config::StoredObject::new(
            *kind,
            model::Revision(1),
            model::Revision(1),
            doc.as_bytes().into(),
        );
        config.insert(*kind, Name::new(name).unwrap(), stored);
    }
    config
}

/// The caller for this consumer, in no group and without a key.
pub fn caller(consumer: &str) -> Option<Caller<'static>> {
    Some(Caller {
        consumer: Some(Name::new(consumer).unwrap()),
        ..Caller::default()
    })
}

/// Returns the address of a client that a trusted proxy reports as `unknown`.
pub fn unreadable_client_address() -> ClientAddress {
    let mut headers = HeaderMap::new();
    headers.insert("x-forwarded-for", HeaderValue::from_static("unknown"));
    ClientAddress::behind(
        IpAddr::from([127, 0, 0, 1]),
        &headers,
        &AddressSet::default(),
    )
}

/// Returns the address of a client that 10.0.0.5 reports, which is no trusted proxy.
pub fn behind_unlisted_proxy(reported: [u8; 4]) -> ClientAddress {
    ClientAddress::from(IpAddr::from([10, 0, 0, 5]))
        .with_reported(Some(vec![IpAddr::from(reported)].into()))
}

/// The state of a process that policies use besides the config.
#[derive(Default)]
pub struct World {
    /// When the config was last confirmed to be the latest.
    pub freshness: ConfigFreshness,
    /// The counters of rate limits. `None`: each request gets new ones.
    pub rates: Option<Arc<RateLimits>>,
}

/// An upstream that is always unreachable.
struct Unreachable;

impl Outbound for Unreachable {
    fn send(&self, _: &Name, _: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>> {
        Box::pin(async { Err(Reason::NoTarget) })
    }
}

/// Runs the policy on `GET /`, after `prepare`.
///
/// # Errors
/// The policy refuses the request.
pub fn run(
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
) -> Result<(), Refusal> {
    let compiled = empty_compiled_config();
    run_in(&compiled, policy, prepare, |_| ())
}

/// Runs the policy in this compiled config. `inspect` gets the exchange afterwards.
///
/// # Errors
/// The policy refuses the request.
pub fn run_in(
    compiled: &CompiledConfig,
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
    inspect: impl FnOnce(&Exchange<'_>),
) -> Result<(), Refusal> {
    run_under(&World::default(), compiled, policy, prepare, |exchange| {
        inspect(exchange)
    })
}

/// Runs the policy in this process and compiled config. It may wait: on a busy machine, the
/// firewall passes even small requests to a helper thread.
///
/// # Errors
/// The policy refuses the request.
///
/// # Panics
/// If the policy answers the request itself, or asks for the body.
pub fn run_under(
    world: &World,
    compiled: &CompiledConfig,
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
    inspect: impl FnOnce(&mut Exchange<'_>),
) -> Result<(), Refusal> {
    let verdict = with_exchange(world, compiled, |exchange| {
        prepare(exchange);
        let mut verdict = policy.conclude(policy.inner().request(exchange), exchange);
        while let Ok(Verdict::Wait(wait)) = verdict {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap();
            let resume = runtime.block_on(wait);
            verdict = policy.conclude(resume(exchange), exchange);
        }
        inspect(exchange);
        verdict
    })?;
    assert!(
        matches!(verdict, Verdict::Pass),
        "the policy answers the request"
    );
    Ok(())
}

/// Runs the policy on `GET /`, and returns `true` if it waits for something.
pub fn waits(policy: &CompiledPolicy, prepare: impl FnOnce(&mut Exchange<'_>)) -> bool {
    let compiled = empty_compiled_config();
    let verdict = decide(&World::default(), &compiled, policy, prepare, |_| ());
    matches!(verdict, Ok(Verdict::Wait(_)))
}

/// Returns the response that a client gets if the target sends this response, or the policy's own
/// response.
pub fn respond(
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
    response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    respond_to(policy, prepare, response, None)
}

/// Like `respond`, for a problem document of the gateway with this code.
pub fn respond_to(
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
    response: Response<ResponseBody>,
    problem: Option<&'static str>,
) -> Response<ResponseBody> {
    let compiled = empty_compiled_config();
    let mut hooks = HookQueue::default();
    let inspect = |exchange: &mut Exchange<'_>| std::mem::swap(exchange.hooks, &mut hooks);
    let verdict = decide(&World::default(), &compiled, policy, prepare, inspect);
    let (mut response, problem) = match verdict {
        Ok(Verdict::Respond(response) | Verdict::Deny(_, response)) => (*response, None),
        Ok(_) => (response, problem),
        Err(refusal) => {
            let error =
                ErrorResponse::refusal(refusal.code, refusal.reason, refusal.detail, refusal.form);
            (error.response(&ID), error.problem())
        }
    };

    let facts = ResponseFacts {
        problem,
        reason: None,
        replaced: &[],
        id: &ID,
        is_from_policy: false,
        is_failure: false,
        rates: &RateLimits::standalone(),
        now: &Timestamp::now,
        memory: &MEMORY,
        worker: 0,
        has_recovered: Default::default(),
        log_fields: Default::default(),
    };
    apply_hooks(&mut hooks, &mut response, &facts);
    response
}

/// Adds the headers and runs the hooks.
///
/// # Panics
/// If a hook needs the body in memory.
pub fn apply_hooks(
    hooks: &mut HookQueue,
    response: &mut Response<ResponseBody>,
    facts: &ResponseFacts<'_>,
) {
    while let Some(hook) = hooks.next(response) {
        assert_eq!(hook.reads_body(response), None);
        hook.respond(response, facts);
    }
}

/// Returns the first verdict of the policy, without waiting.
fn decide(
    world: &World,
    compiled: &CompiledConfig,
    policy: &CompiledPolicy,
    prepare: impl FnOnce(&mut Exchange<'_>),
    inspect: impl FnOnce(&mut Exchange<'_>),
) -> Result<Verdict, Refusal> {
    with_exchange(world, compiled, |exchange| {
        prepare(exchange);
        let verdict = policy.conclude(policy.inner().request(exchange), exchange);
        inspect(exchange);
        verdict
    })
}

/// Calls a function with the exchange for `GET /`.
pub fn with_exchange<T>(
    world: &World,
    compiled: &CompiledConfig,
    call: impl FnOnce(&mut Exchange<'_>) -> T,
) -> T {
    let mut headers = HeaderMap::new();
    let mut hooks = HookQueue::default();
    let new_rates = RateLimits::standalone();
    let route = Name::new("all").unwrap();
    let mut body = None;

    let request = RoutedRequest {
        route: &route,
        method: &GET,
        host: "h",
        path: "/",
        pattern: &ANY_PATH,
        query: None,
        headers: &mut headers,
        body: &mut body,
        arrival: Arrival::PLAIN,
        id: &ID,
        client: IpAddr::from([127, 0, 0, 1]).into(),
        certificate: None,
    };
    let environment = Environment {
        directory: compiled,
        outbound: &Unreachable,
        freshness: &world.freshness,
        rates: world.rates.as_ref().unwrap_or(&new_rates),
        memory: &MEMORY,
    };

    let mut exchange = Exchange::new(environment, request, &mut hooks);
    exchange.now = Timestamp::from_secs(1_000);
    call(&mut exchange)
}

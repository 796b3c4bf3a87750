//! The per-worker services that exchanges use.

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    pin::pin,
    rc::{Rc, Weak},
    sync::Arc,
};

use arc_swap::{ArcSwap, Cache};
use base::{address_set::AddressSet, clock::Timestamp, log_writer::LogWriter};
use gateway_core::{
    client::connection::Connection,
    message::{
        body::{ResponseBody, Unframed},
        changed_body,
        error::ErrorResponse,
        forwarded::RequestIds,
        reason::Reason,
    },
    observe::{
        access,
        failures::{FailureRecorder, Failures},
        metrics::Metrics,
        record::SummaryBuffers,
        samples::Sampler,
        tap::Taps,
        traffic::Traffic,
    },
    support::{
        cancellations::CancellationsByAddress,
        memory::Memory,
        timer::{self, Deadlines},
    },
};
use gateway_routes::CompiledConfig;
use http::{HeaderValue, Response, header};
use policy::{ResponseFacts, ResponseHook, host::Environment};
use upstream::{
    client::metrics::ClientCounts, compiled::CompiledUpstream, sources::LOOKUP_TIME_MAX,
};

use super::{
    owned_streams::{OwnedStream, OwnedStreams, Owner},
    sinks::SinkBuffers,
};
use crate::settings::Settings;

/// The per-worker services that exchanges use.
pub(crate) struct Services {
    /// For futures that outlive the call that creates them.
    pub(super) this: Weak<Self>,
    pub(crate) settings: Arc<Settings>,
    /// The addresses of the setting with this name.
    pub(crate) trusted_proxies: AddressSet,
    /// The addresses of the setting with this name.
    pub(crate) trusted_identity_proxies: AddressSet,
    pub(crate) deadlines: Rc<Deadlines>,
    /// Sends requests to upstreams.
    pub(crate) client: Rc<upstream::Client>,
    pub(crate) ids: RequestIds,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) sampler: Sampler,
    /// Reusable buffers for the records of exchanges.
    pub(crate) summary_buffers: SummaryBuffers,
    pub(crate) failures: FailureRecorder,
    pub(crate) access: access::Log,
    pub(crate) sinks: SinkBuffers,
    pub(crate) taps: Arc<Taps>,
    /// The memory for bodies that policies need to read. All workers share it.
    pub(crate) body_memory: Arc<Memory>,
    /// A separate budget for response bodies, so that slow readers can't starve requests of memory.
    pub(crate) response_memory: Arc<Memory>,
    cancellations: Arc<CancellationsByAddress>,
    compiled: RefCell<CurrentConfig>,
    /// The counter of [`Self::next_turn`].
    turn: Cell<u64>,
    pub(crate) owned_streams: OwnedStreams,
    /// The compiled config by which all open streams were last judged.
    streams_config: Cell<Option<Rc<PinnedConfig>>>,
}

/// The counts of one worker.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkerCounts {
    pub(crate) exchanges: Arc<Metrics>,
    pub(crate) client: Arc<ClientCounts>,
}

/// What the services of all workers share.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) settings: Arc<Settings>,
    pub(crate) compiled: Arc<ArcSwap<CompiledConfig>>,
    /// The number of cancelled HTTP/2 requests per client address.
    pub(crate) cancellations: Arc<CancellationsByAddress>,
    /// Writes the access log.
    pub(crate) access: LogWriter,
    pub(crate) taps: Arc<Taps>,
    pub(crate) failures: Arc<Failures>,
    pub(crate) client: upstream::client::SharedState,
    pub(crate) body_memory: Arc<Memory>,
    pub(crate) response_memory: Arc<Memory>,
}

/// The current compiled config, and a pin on it that requests share.
struct CurrentConfig {
    cache: Cache<Arc<ArcSwap<CompiledConfig>>, Arc<CompiledConfig>>,
    pinned: Rc<PinnedConfig>,
}

impl CurrentConfig {
    fn new(compiled: Arc<ArcSwap<CompiledConfig>>) -> Self {
        let mut cache = Cache::new(compiled);
        let pinned = Rc::new(PinnedConfig(cache.load().clone()));
        Self { cache, pinned }
    }
}

/// A worker's handle to a compiled config. Requests clone it with a thread-local reference count,
/// because all cores contend on the compiled config's own count.
pub(crate) struct PinnedConfig(Arc<CompiledConfig>);

impl std::ops::Deref for PinnedConfig {
    type Target = CompiledConfig;

    fn deref(&self) -> &CompiledConfig {
        &self.0
    }
}

impl Services {
    /// The services of the worker with this number.
    pub(crate) fn new(number: usize, shared: Shared, counts: WorkerCounts) -> Rc<Self> {
        let Shared {
            settings,
            compiled,
            cancellations,
            access,
            taps,
            failures,
            client: client_state,
            body_memory,
            response_memory,
        } = shared;
        let WorkerCounts {
            exchanges: metrics,
            client: client_counts,
        } = counts;
        let limits = &settings.limits;
        let workers = settings.worker_count();

        // The sink thread counts its requests as if it were an additional worker.
        let mut client = upstream::Client::new(
            number,
            workers + 1,
            limits.clone(),
            metrics.clone(),
            client_counts,
            &client_state,
        );
        client.has_title_case = settings.options.title_case_headers;
        client.traffic = Traffic::new(settings.traffic.clone());

        let options = &settings.options;
        let trusted_proxies: AddressSet = options.trusted_proxies.iter().copied().collect();
        let trusted_identity_proxies = options.trusted_identity_proxies.iter().copied().collect();
        let owned_streams = OwnedStreams::new(trusted_proxies.clone());

        // Without an access log for the node, routes can still turn one on.
        let log = settings.access_log.as_ref().unwrap_or(&settings.route_log);
        let is_json = log.json;
        Rc::new_cyclic(|this| Self {
            this: this.clone(),
            trusted_proxies,
            trusted_identity_proxies,
            deadlines: client.deadlines.clone(),
            client: Rc::new(client),
            ids: RequestIds::default(),
            sampler: Sampler::new(settings.samples.clone()),
            summary_buffers: SummaryBuffers::default(),
            failures: FailureRecorder::new(failures),
            access: access::Log::new(is_json, access),
            sinks: SinkBuffers::default(),
            taps,
            metrics,
            body_memory,
            response_memory,
            cancellations,
            compiled: RefCell::new(CurrentConfig::new(compiled)),
            turn: Cell::new(0),
            owned_streams,
            streams_config: Cell::new(None),
            settings,
        })
    }

    /// Returns the current compiled config. A request keeps it until it ends.
    pub(crate) fn compiled_config(&self) -> Rc<PinnedConfig> {
        let CurrentConfig { cache, pinned } = &mut *self.compiled.borrow_mut();
        let newest = cache.load();
        if !Arc::ptr_eq(newest, &pinned.0) {
            *pinned = Rc::new(PinnedConfig(newest.clone()));
        }
        pinned.clone()
    }

    /// Watches a stream whose request was admitted by this compiled config.
    pub(super) fn watch_stream(
        &self,
        owner: Owner,
        admitted_by: &CompiledConfig,
    ) -> Rc<OwnedStream> {
        // All streams must have been judged by the same config, to which the next is compared.
        let now = Timestamp::now();
        let compiled = self.judge_streams(now);
        self.owned_streams.open(owner, &compiled, now, |owner| {
            self.still_admits(owner, admitted_by, &compiled)
        })
    }

    /// Watches a connection of a TCP route, which only a block can end.
    pub(crate) fn watch_connection(&self, connection: &Connection) -> Rc<OwnedStream> {
        let owner = Owner {
            request: None,
            client: Some(connection.peer.ip().into()),
            caller: None,
            chain: None,
        };
        self.watch_stream(owner, &self.compiled_config())
    }

    /// Ends the streams of callers who have lost their access.
    pub(crate) fn end_revoked_streams(&self) {
        self.judge_streams(Timestamp::now());
    }

    /// Ends the streams that the current compiled config refuses, and returns that config.
    fn judge_streams(&self, now: Timestamp) -> Rc<PinnedConfig> {
        let compiled = self.compiled_config();
        let before = self.streams_config.replace(Some(compiled.clone()));
        let before = before.as_ref().unwrap_or(&compiled);
        self.owned_streams.end_revoked(&compiled, now, |owner| {
            self.still_admits(owner, before, &compiled)
        });
        compiled
    }

    /// True if the policies of `after` accept a stream that those of `before` have accepted.
    fn still_admits(&self, owner: &Owner, before: &CompiledConfig, after: &CompiledConfig) -> bool {
        let Some(request) = &owner.request else {
            return true;
        };
        if before.access_version == after.access_version {
            return true;
        }
        // A panic in a policy ends only this stream.
        panics::catch(|| request.is_admitted(self, owner.caller.as_ref(), before, after))
            .unwrap_or(false)
    }

    /// Returns the environment in which the policies of this compiled config run.
    pub(super) fn environment<'a>(&'a self, compiled: &'a CompiledConfig) -> Environment<'a> {
        Environment {
            directory: compiled,
            outbound: self,
            freshness: &self.settings.freshness,
            rates: &self.settings.rate_limits,
            memory: &self.body_memory,
        }
    }

    /// The facts about a response that hooks of policies can use.
    pub(super) fn facts<'a>(
        &'a self,
        id: &'a HeaderValue,
        problem: Option<&'static str>,
    ) -> ResponseFacts<'a> {
        ResponseFacts {
            problem,
            reason: None,
            replaced: &[],
            id,
            is_from_policy: false,
            is_failure: false,
            rates: &self.settings.rate_limits,
            now: &Timestamp::now,
            memory: &self.response_memory,
            worker: self.client.number,
            has_recovered: Cell::new(false),
            log_fields: RefCell::default(),
        }
    }

    /// Runs a hook on a response. On failure, returns the error to send instead. `client` is the
    /// client's address, or `None` if many clients share it. Together with `has_caller`, it decides
    /// how much memory the buffered body may use.
    pub(super) async fn change_response(
        &self,
        mut hook: Box<dyn ResponseHook>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
        (client, has_caller): (Option<IpAddr>, bool),
    ) -> Result<(), ErrorResponse> {
        let headers = response.headers();
        if changed_body::is_byte_range(response.status(), headers) {
            // Several ranges have no `Content-Range`, and don't show the type of the body.
            let is_single_range = headers.contains_key(header::CONTENT_RANGE);
            if hook.needs_whole_body(is_single_range.then_some(headers)) {
                return Err(ErrorResponse::from_target(Reason::InvalidResponse));
            }
        }

        if let Some(bytes_max) = hook.reads_body(response) {
            // The hook may replace the body, and a cache must still know that it can be truncated.
            if response.body_mut().ends_with_connection() {
                response.extensions_mut().insert(Unframed);
            }
            let body = std::mem::replace(response.body_mut(), ResponseBody::empty());
            let memory = self.response_memory.reserve_for(client, has_caller);
            *response.body_mut() = Box::pin(body.read(bytes_max, memory)).await;
        }

        if let Some(work) = hook.prepare(response, facts) {
            work.await;
        }
        if let Some(error) = hook.failure() {
            return Err(error);
        }
        hook.respond(response, facts);
        Ok(())
    }

    /// Waits until an upstream's targets are resolved. Returns the upstream from the updated
    /// compiled config, or `upstream` itself if the first answer is late.
    pub(crate) async fn wait_until_resolved(
        &self,
        upstream: Arc<CompiledUpstream>,
    ) -> Arc<CompiledUpstream> {
        let waiting = async {
            loop {
                let mut resolved = pin!(upstream.state.resolved.notified());
                // Enabled before the compiled config is read, so that no notification is lost in
                // between.
                resolved.as_mut().enable();
                match self.compiled_config().upstream(&upstream.name) {
                    Some(newest) if newest.is_resolving => {}
                    newest => return newest.cloned(),
                }
                resolved.await;
            }
        };
        // A silent name server costs more than the usual connect timeout.
        let limit = upstream.spec.timeout.connect.max(LOOKUP_TIME_MAX);
        let newest = self.deadlines.within(limit, pin!(waiting)).await;
        newest.flatten().unwrap_or(upstream)
    }

    /// True if all requests are logged, except on routes that turn the access log off.
    pub(crate) fn logs_requests(&self) -> bool {
        self.settings.access_log.is_some()
    }

    /// Returns a counter that increases with each call, for round-robin selection.
    pub(crate) fn next_turn(&self) -> u64 {
        let turn = self.turn.get();
        self.turn.set(turn.wrapping_add(1));
        turn
    }

    /// Counts cancelled HTTP/2 requests, or a new HTTP/2 connection, for the client's address.
    /// Returns `true` if that address is busy. Trusted proxies stand for many clients and are not
    /// counted.
    pub(crate) fn count_for_address(&self, connection: &Connection, count: u64) -> bool {
        if connection.trusted {
            return false;
        }
        self.cancellations
            .add(connection.peer.ip(), count, timer::now())
    }
}

//! What a worker thread offers to the exchanges on it.

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    pin::pin,
    rc::{Rc, Weak},
    sync::{Arc, mpsc::SyncSender},
};

use arc_swap::{ArcSwap, Cache};
use base::clock;
use gateway_core::{
    client::connection::Connection,
    message::{body::ResponseBody, error::ErrorResponse, forwarded::RequestIds},
    observe::{access, metrics::Metrics, samples::Sampler, tap::Taps, traffic::Traffic},
    support::{
        cancellations::CancellationsByAddress,
        memory::Memory,
        timer::{self, Deadlines},
    },
};
use http::{HeaderValue, Response};
use policy::{
    caller::CallerId,
    exchange::Environment,
    hooks::{ResponseFacts, ResponseHook},
};
use upstream::{self, client::metrics::ClientCounts, compiled::CompiledUpstream};

use crate::{
    plan::Plan,
    proxy::{
        owned_streams::{OwnedStream, OwnedStreams},
        sinks::SinkBuffers,
    },
    settings::Settings,
};

/// What a worker thread offers to the exchanges on it.
pub(crate) struct Services {
    /// For futures that outlive the call that creates them.
    pub(super) this: Weak<Self>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) deadlines: Rc<Deadlines>,
    /// Sends requests to upstreams.
    pub(crate) client: Rc<upstream::Client>,
    pub(crate) ids: RequestIds,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) sampler: Sampler,
    pub(crate) access: access::Log,
    pub(crate) sinks: SinkBuffers,
    pub(crate) taps: Arc<Taps>,
    /// The memory for bodies that policies need to read. All workers share it.
    pub(crate) body_memory: Arc<Memory>,
    /// The same for responses. Clients that don't read theirs can't use up the memory for requests.
    pub(crate) response_memory: Arc<Memory>,
    cancellations: Arc<CancellationsByAddress>,
    plan: RefCell<CurrentPlan>,
    turn: Cell<u64>,
    pub(crate) owned_streams: OwnedStreams,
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
    pub(crate) plan: Arc<ArcSwap<Plan>>,
    /// How many HTTP/2 requests the clients of each address have cancelled.
    pub(crate) cancellations: Arc<CancellationsByAddress>,
    /// Writes the access log.
    pub(crate) access: SyncSender<access::Lines>,
    pub(crate) taps: Arc<Taps>,
    pub(crate) client: upstream::client::SharedState,
    pub(crate) body_memory: Arc<Memory>,
    pub(crate) response_memory: Arc<Memory>,
}

/// The current Plan, and a pin on it that requests share.
struct CurrentPlan {
    cache: Cache<Arc<ArcSwap<Plan>>, Arc<Plan>>,
    pinned: Rc<PinnedPlan>,
}

impl CurrentPlan {
    fn new(plan: Arc<ArcSwap<Plan>>) -> Self {
        let mut cache = Cache::new(plan);
        let pinned = Rc::new(PinnedPlan(cache.load().clone()));
        Self { cache, pinned }
    }
}

/// A Plan that requests of one worker hold. Its reference count belongs to this thread; the count
/// of the Plan itself is written by all cores.
pub(crate) struct PinnedPlan(Arc<Plan>);

impl std::ops::Deref for PinnedPlan {
    type Target = Plan;

    fn deref(&self) -> &Plan {
        &self.0
    }
}

impl Services {
    /// The services of the worker with this number.
    pub(crate) fn new(number: usize, shared: Shared, counts: WorkerCounts) -> Rc<Self> {
        let Shared { settings, plan, cancellations, access, taps, client, body_memory, response_memory } =
            shared;
        let WorkerCounts { exchanges: metrics, client: client_counts } = counts;
        let (limits, workers) = (&settings.limits, settings.worker_count());
        // The thread of the sinks counts its requests like a further worker.
        let mut client = upstream::Client::new(
            (number, workers + 1),
            limits.clone(),
            metrics.clone(),
            client_counts,
            &client,
        );
        client.has_title_case = settings.options.title_case_headers;
        client.traffic = Traffic::new(settings.traffic.clone());
        let is_json = settings.access_log.as_ref().unwrap_or(&settings.route_log).json;
        Rc::new_cyclic(|this| Self {
            this: this.clone(),
            deadlines: client.deadlines.clone(),
            client: Rc::new(client),
            ids: RequestIds::default(),
            sampler: Sampler::new(settings.samples.clone()),
            access: access::Log::new(is_json, access, metrics.clone()),
            sinks: SinkBuffers::default(),
            taps,
            metrics,
            body_memory,
            response_memory,
            cancellations,
            plan: RefCell::new(CurrentPlan::new(plan)),
            turn: Cell::new(0),
            owned_streams: OwnedStreams::default(),
            settings,
        })
    }

    /// The current Plan, which a request uses to its end.
    pub(crate) fn plan(&self) -> Rc<PinnedPlan> {
        let CurrentPlan { cache, pinned } = &mut *self.plan.borrow_mut();
        let newest = cache.load();
        if !Arc::ptr_eq(newest, &pinned.0) {
            *pinned = Rc::new(PinnedPlan(newest.clone()));
        }
        pinned.clone()
    }

    /// Watches a stream of this caller.
    pub(super) fn open_stream(&self, caller: CallerId) -> Rc<OwnedStream> {
        self.owned_streams.open(caller, &self.plan(), clock::unix_s())
    }

    /// Ends the streams of callers who have lost their access.
    pub(crate) fn end_revoked_streams(&self) {
        self.owned_streams.end_revoked(&self.plan(), clock::unix_s());
    }

    /// Returns what policies can use while they decide about a request in this Plan.
    pub(super) fn environment<'a>(&'a self, plan: &'a Plan) -> Environment<'a> {
        let (lease, rates) = (&self.settings.lease, &self.settings.rate_limits);
        Environment { directory: plan, outbound: self, lease, rates, memory: &self.body_memory }
    }

    /// The facts about a response that hooks of policies can use.
    pub(super) fn facts<'a>(
        &'a self,
        id: &'a HeaderValue,
        problem: Option<&'static str>,
    ) -> ResponseFacts<'a> {
        ResponseFacts {
            problem,
            id,
            is_from_policy: false,
            rates: &self.settings.rate_limits,
            now_us: &clock::unix_us,
            memory: &self.response_memory,
            worker: self.client.number,
            has_recovered: Cell::new(false),
            log_fields: RefCell::default(),
        }
    }

    /// Lets a hook change a response. Returns the error that the client gets instead if this fails.
    /// `client` is the client's address, unless it stands for many clients.
    pub(super) async fn change_response(
        &self,
        mut hook: Box<dyn ResponseHook>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
        client: Option<IpAddr>,
    ) -> Result<(), ErrorResponse> {
        if let Some(bytes_max) = hook.reads_body(response) {
            let body = std::mem::replace(response.body_mut(), ResponseBody::empty());
            let memory = self.response_memory.reserve(client);
            *response.body_mut() = Box::pin(body.read(bytes_max, memory)).await;
        }
        if let Some(work) = hook.prepare(response, facts) {
            work.await;
        }
        match hook.failure() {
            None => hook.respond(response, facts),
            Some(error) => return Err(error),
        }
        Ok(())
    }

    /// Waits for the addresses of an upstream's targets, which are not resolved yet. Returns the
    /// upstream of the Plan that has them, or this one if that takes longer than a connection may.
    pub(crate) async fn resolved(&self, upstream: Arc<CompiledUpstream>) -> Arc<CompiledUpstream> {
        let waiting = async {
            loop {
                let mut resolved = pin!(upstream.state.resolved.notified());
                // Enabled before the Plan is read, so that no notification is lost in between.
                resolved.as_mut().enable();
                match self.plan().upstream(&upstream.name) {
                    Some(newest) if newest.is_resolving => {}
                    newest => return newest.cloned(),
                }
                resolved.await;
            }
        };
        let newest = self.deadlines.within(upstream.spec.timeout.connect, pin!(waiting)).await;
        newest.flatten().unwrap_or(upstream)
    }

    /// True if the access log has all requests, except for routes that switch it off.
    pub(crate) fn logs_requests(&self) -> bool {
        self.settings.access_log.is_some()
    }

    /// A number that increases by one at each call, to take turns.
    pub(crate) fn turn(&self) -> u64 {
        let turn = self.turn.get();
        self.turn.set(turn.wrapping_add(1));
        turn
    }

    /// Counts cancelled HTTP/2 requests, or a new HTTP/2 connection, for the client's address.
    /// Returns `true` if that address is busy. Trusted proxies stand for many clients and are not
    /// counted.
    pub(crate) fn count_for_address(&self, connection: &Connection, count: u64) -> bool {
        !connection.trusted && self.cancellations.add(connection.peer.ip(), count, timer::now_ms())
    }
}

//! The HTTP client of a worker thread for requests to upstreams.

pub mod caller;
pub(crate) mod connect;
pub mod metrics;

use std::{
    net::Ipv4Addr,
    os::fd::AsRawFd,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use gateway_core::{
    client::{connection::Connection, replay::KeptBytes, upload::RequestBody},
    message::{body::ResponseBody, error::ErrorResponse},
    observe::{access::ExchangeRecord, metrics::Metrics, traffic::Traffic},
    support::{limits::Limits, timer::Deadlines},
};
use http::{Request, Response};
use model::route::RouteTimeout;

use self::{caller::Caller, metrics::ClientCounts};
use crate::{
    attempt::response::TargetResponse,
    compiled::CompiledUpstream,
    connection::pool::Pools,
    forward::{Timeouts, body_timeout::BodyTimeout, forward, mirror, response_body::TargetBody},
};

/// Sends requests to upstreams from one worker thread: for clients, and for the gateway
/// itself.
pub struct Client {
    /// The number of the worker, from 0.
    pub number: usize,
    /// How many threads have a client: the workers, and the thread of the sinks.
    pub worker_count: usize,
    pub(crate) limits: Limits,
    pub deadlines: Rc<Deadlines>,
    pub pools: Pools,
    /// The memory of request bodies that are kept for retries.
    pub(crate) kept_bytes: KeptBytes,
    pub(crate) mirrors: mirror::InFlight,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) counts: Arc<ClientCounts>,
    /// Counts requests by route, consumer and target.
    pub traffic: Traffic,
    /// True if the names of headers are sent as `Content-Length`.
    pub has_title_case: bool,
    /// Stands for the client's connection in requests of the gateway itself.
    pub(crate) own_connection: Rc<Connection>,
    /// How often a worker without idle connections has run out of file descriptors.
    descriptor_shortages: Arc<AtomicUsize>,
}

/// State that the clients of all workers share.
#[derive(Debug, Clone, Default)]
pub struct SharedState {
    descriptor_shortages: Arc<AtomicUsize>,
}

impl Client {
    pub fn new(
        (number, worker_count): (usize, usize),
        limits: Limits,
        metrics: Arc<Metrics>,
        counts: Arc<ClientCounts>,
        shared: &SharedState,
    ) -> Self {
        Self {
            number,
            worker_count,
            pools: Pools::new(&limits),
            limits,
            deadlines: Rc::default(),
            kept_bytes: KeptBytes::default(),
            mirrors: mirror::InFlight::default(),
            metrics,
            counts,
            traffic: Traffic::default(),
            has_title_case: false,
            own_connection: Rc::new(Connection::new((Ipv4Addr::LOCALHOST, 0).into(), false, 0, false)),
            descriptor_shortages: shared.descriptor_shortages.clone(),
        }
    }

    /// Sends a request of the gateway itself to an upstream, with the timeouts, retries and TLS
    /// settings of that upstream.
    pub async fn send(
        self: &Rc<Self>,
        upstream: &CompiledUpstream,
        request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let times = Timeouts::new(upstream, &RouteTimeout::default());
        let caller = Caller::gateway(&self.own_connection);
        let response =
            self.request(upstream, times, &caller, Box::new(request), &mut ExchangeRecord::default()).await?;
        Ok(response.map(ResponseBody::stream))
    }

    /// Sends a request to an upstream. The request counts as in flight until its response ends.
    /// `record` gets the target and its time.
    pub async fn request(
        self: &Rc<Self>,
        upstream: &CompiledUpstream,
        times: Timeouts,
        caller: &Caller<'_>,
        request: Box<Request<RequestBody>>,
        record: &mut ExchangeRecord,
    ) -> Result<Response<TargetBody>, ErrorResponse> {
        let in_flight = crate::admit(self, upstream)?;
        let answer = forward(self, upstream, times, caller, request, record).await?;
        let TargetResponse { response, lease, .. } = answer;
        let timeout = BodyTimeout::new(self.deadlines.clone(), upstream.spec.timeout.idle, times.end_ms);
        Ok(response.map(|body| TargetBody::new(body, timeout, (lease, in_flight))))
    }

    /// True if the gateway may keep this new socket. Above the gateway's share of file descriptors,
    /// an idle connection to a target is closed in exchange.
    pub fn has_descriptor(&self, socket: &impl AsRawFd) -> bool {
        socket.as_raw_fd() < self.limits.descriptors_end || self.free_descriptor()
    }

    /// Closes an idle connection to a target. Returns `false` if this worker has none; the other
    /// workers then close theirs soon.
    pub fn free_descriptor(&self) -> bool {
        let is_freed = self.pools.close_oldest();
        if !is_freed {
            self.descriptor_shortages.fetch_add(1, Relaxed);
        }
        is_freed
    }

    /// How often a worker has found no idle connection to close. When this number changes, every
    /// worker closes its idle connections.
    pub fn descriptor_shortages(&self) -> usize {
        self.descriptor_shortages.load(Relaxed)
    }
}

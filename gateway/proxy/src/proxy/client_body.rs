//! The response body sent to the client, and the bookkeeping at the end of an exchange.
//!
//! An exchange is a request with its response. Its [`Ending`] moves into the [`ClientBody`], so the
//! metrics and the log record are written when the body is dropped, whether it is complete or not.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use gateway_core::{
    client::{connection::Connection, streams::Stream, upload::Progress},
    message::{
        body::{BodyError, FramePoll, ResponseBody, SpliceBody, data_length},
        error::ErrorResponse,
        grpc::Call,
        reason::Reason,
    },
    observe::{Outcome, record::ExchangeRecord, traffic::Verdict},
    support::{
        held_resource::HeldResource,
        socket::pipe::Pipe,
        timer::{self, CoarseInstant},
    },
};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::{Body, Frame, SizeHint};
use panics::{Operation, Panic};
use policy::CostReport;

use super::{services::Services, upgrade::Tunnel};

/// The response body sent to the client. The exchange ends when it is dropped.
pub(crate) struct ClientBody {
    /// Dropped before `exchange`, which reads the cost that the body's filters report.
    body: ResponseBody,
    /// The tunnel that takes over the connection after a 101 response.
    tunnel: Option<Box<Tunnel>>,
    exchange: Box<Ending>,
}

/// The state of an exchange that is recorded on drop, however the exchange ends.
pub(crate) struct Ending {
    services: Rc<Services>,
    connection: Rc<Connection>,
    /// The stream of an HTTP/2 request.
    pub(crate) stream: Option<Rc<Stream>>,
    /// The status of the response.
    pub(crate) status: StatusCode,
    /// Why the gateway itself refused or failed the request, if it did.
    pub(crate) reason: Option<Reason>,
    /// Set if the last policy that has run wants to refuse the request with a response of its own.
    pub(super) denial: Option<Reason>,
    /// When the running policy began to wait.
    pub(super) wait_began: Option<Instant>,
    pub(crate) record: ExchangeRecord,
    /// How much of the request's body has arrived.
    pub(crate) upload: Option<Rc<Progress>>,
    /// Permits of concurrency limits, which the exchange holds until it ends.
    pub(crate) resources: Vec<Box<dyn HeldResource>>,
    /// The handle by which a policy reports the cost.
    pub(super) cost: Option<CostReport>,
    /// The number of body bytes sent to the client.
    bytes_out: u64,
    pub(crate) began: Instant,
    /// The [latency](Self::measure_latency), once there is a response.
    latency: Option<Duration>,
    /// Set for a gRPC call, once it has a response.
    pub(super) call: Option<Call>,
    /// The HTTP status that the status of the gRPC call stands for.
    call_status: Option<StatusCode>,
    initiator: Initiator,
}

/// The initiating side of an exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Initiator {
    Client,
    /// The gateway itself, in the background. Such an exchange is not counted or logged.
    Gateway,
}

impl Ending {
    /// Begins an exchange. Its status starts as 408 with the reason `ClientGone`, which is what
    /// gets recorded if the exchange is dropped before there is a response.
    pub(crate) fn begin(
        services: Rc<Services>,
        connection: Rc<Connection>,
        stream: Option<Rc<Stream>>,
    ) -> Box<Self> {
        connection.begin_exchange();
        Self::new(services, connection, stream, Initiator::Client)
    }

    /// Begins a background exchange that a request on this connection has triggered.
    pub(super) fn without_client(
        services: &Rc<Services>,
        connection: &Rc<Connection>,
    ) -> Box<Self> {
        Self::new(
            services.clone(),
            connection.clone(),
            None,
            Initiator::Gateway,
        )
    }

    fn new(
        services: Rc<Services>,
        connection: Rc<Connection>,
        stream: Option<Rc<Stream>>,
        initiator: Initiator,
    ) -> Box<Self> {
        let began = timer::refresh();
        // Allocating first lets the compiler write the fields directly to the heap.
        let memory = Box::new_uninit();
        let ending = Self {
            services,
            connection,
            stream,
            status: StatusCode::REQUEST_TIMEOUT,
            reason: (initiator == Initiator::Client).then_some(Reason::ClientGone),
            denial: None,
            wait_began: None,
            record: ExchangeRecord::default(),
            upload: None,
            resources: Vec::new(),
            cost: None,
            bytes_out: 0,
            began,
            latency: None,
            call: None,
            call_status: None,
            initiator,
        };
        Box::write(memory, ending)
    }

    /// Reports a panic that ended request `id` before its response began. Returns the error for the
    /// client.
    #[cold]
    pub(super) fn fail(&mut self, panic: Panic, id: &HeaderValue) -> ErrorResponse {
        self.report_panic(panic.label("request_id", id.to_str().unwrap_or_default()));
        ErrorResponse::panic()
    }

    #[cold]
    fn report_panic(&mut self, mut panic: Panic) {
        if let Some(route) = self.record.summary.route() {
            panic = panic.label("route", route);
        }
        panic.report(Operation::Request);
        self.reason = Some(Reason::Panic);
    }

    /// Notifies the held resources if the response ends. Most exchanges hold none, and skip the
    /// call of `is_end`.
    fn announce_end_if(&mut self, is_end: impl FnOnce() -> bool) {
        if !self.resources.is_empty() && is_end() {
            for resource in &mut self.resources {
                resource.response_ends();
            }
        }
    }

    /// Records a frame of `body` on its way to the client.
    #[inline]
    fn record_frame(&mut self, frame: &Frame<Bytes>, pipe: Option<&Pipe>, body: &mut ResponseBody) {
        if let Some(trailers) = frame.trailers_ref() {
            self.read_grpc_status(trailers);
            // A gRPC response reports an error of the request body in its trailers.
            if let Some(error) = self.upload.as_deref().and_then(Progress::error) {
                self.reason.get_or_insert(error.reason);
            }
        } else if let Some(data) = frame.data_ref() {
            self.bytes_out += data_length(frame, pipe) as u64;
            self.record.record_response_chunk(data);
            // gRPC-Web sends its trailers as a part of the body.
            if self.call.is_some()
                && let Some(trailers) = body.embedded_trailers()
            {
                self.read_grpc_status(trailers);
            }
        }
    }

    /// Records the gRPC status in the headers or trailers of the response, if they have one.
    pub(super) fn read_grpc_status(&mut self, headers: &HeaderMap) {
        self.record.summary.read_grpc_status(headers);
        if let Some(call) = &self.call {
            self.call_status = call.http_status(headers).or(self.call_status);
        }
    }

    /// Counts a gRPC call in the metrics of its route, and returns the status that it counts as.
    fn count_call(&self) -> StatusCode {
        let status = match self.call_status.filter(|_| self.status.is_success()) {
            // Any client can call an unknown method, so that must raise no alert.
            Some(StatusCode::NOT_IMPLEMENTED) => StatusCode::NOT_FOUND,
            status => status.unwrap_or(self.status),
        };

        // A call can outlast its config, so the route is found again by its name.
        let compiled = self.services.compiled_config();
        if !self.record.summary.is_in_maintenance
            && let Some(name) = self.record.summary.route()
            && let Some(route) = compiled.routes.get(name)
        {
            let worker = self.services.client.number;
            let counts = compiled.route_counts.for_worker(&compiled, route, worker);
            counts.add_status(status);
        }
        status
    }

    /// Returns the time for which the client has waited since the end of its request.
    fn measure_latency(&self) -> Duration {
        let total = timer::last().saturating_duration_since(self.began);
        self.upload
            .as_deref()
            .map_or(total, |upload| upload.exclude_upload_time(total))
    }

    /// Records that an error with this status and reason replaces the response. The verdict stays
    /// if the error only translates an error of the target.
    pub(super) fn replace_verdict(&mut self, status: StatusCode, reason: Reason) {
        if !reason.is_reported_by_target() {
            self.record.summary.verdict = if status.is_server_error() {
                Verdict::Failed
            } else {
                Verdict::Refused
            };
        }
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if self.initiator == Initiator::Gateway {
            return;
        }
        if std::thread::panicking() {
            // The task of the connection or stream reports the panic.
            self.status = StatusCode::INTERNAL_SERVER_ERROR;
            self.reason = Some(Reason::Panic);
            self.record.summary.verdict = Verdict::Failed;
        }

        let duration = timer::refresh().saturating_duration_since(self.began);
        let metrics = &self.services.metrics;
        let counted_status = if self.call.is_some() {
            self.count_call()
        } else {
            self.status
        };
        metrics.count_response(counted_status, duration);
        if let Some(stream) = &self.stream
            && !stream.is_complete()
        {
            self.reason.get_or_insert(Reason::ClientGone);
        }
        if let Some(reason) = self.reason {
            metrics.count_refusal(reason);
        }

        let outcome = Outcome {
            status: self.status,
            reason: self.reason,
            bytes_in: self.upload.as_deref().map_or(0, Progress::bytes),
            bytes_out: self.bytes_out,
            duration,
            cost: self.cost.as_ref().and_then(CostReport::get),
        };
        self.record.summary.is_past_deadline = self
            .call
            .as_ref()
            .is_some_and(|call| call.is_past_deadline(duration));
        self.record.summary.is_abandoned =
            self.latency.is_none() && matches!(self.reason, Some(Reason::ClientGone));

        let latency = self.latency.unwrap_or_else(|| self.measure_latency());
        self.services
            .end_record(&mut self.record, &outcome, latency);
        self.connection.end_exchange();
    }
}

impl ClientBody {
    pub(super) fn new(
        body: ResponseBody,
        tunnel: Option<Box<Tunnel>>,
        mut exchange: Box<Ending>,
    ) -> Self {
        exchange.latency = Some(exchange.measure_latency());
        exchange.announce_end_if(|| body.is_end_stream());
        Self {
            body,
            // A policy can replace the target's 101 response with an error.
            tunnel: tunnel.filter(|_| exchange.reason.is_none()),
            exchange,
        }
    }

    /// True if the response opens a tunnel.
    pub(crate) fn has_tunnel(&self) -> bool {
        self.tunnel.is_some()
    }

    /// Takes the tunnel that the connection becomes after a 101 response.
    pub(crate) fn take_tunnel(&mut self) -> Option<Box<Tunnel>> {
        self.tunnel.take()
    }

    /// Returns the length of the body if it is fully buffered.
    pub(crate) fn full_length(&self) -> Option<u64> {
        self.body.full_length()
    }

    /// Continues to send the request's body. A target may respond before it has all of the request.
    pub(crate) fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.exchange.upload.is_some() {
            self.body.poll_upload(cx)
        } else {
            Poll::Ready(())
        }
    }

    /// Returns when the request body last made progress, or zero if there is no body.
    pub(crate) fn upload_moved_at(&self) -> CoarseInstant {
        self.exchange
            .upload
            .as_deref()
            .map_or(CoarseInstant::ZERO, Progress::moved_at)
    }

    /// Records that the client gets this status instead, for this reason.
    pub(crate) fn replace_status(&mut self, status: StatusCode, reason: Reason) {
        self.exchange.status = status;
        self.exchange.reason = Some(reason);
        self.exchange.replace_verdict(status, reason);
    }

    /// Records that the response was truncated for this reason, unless the body itself has failed.
    pub(crate) fn record_truncation(&mut self, reason: Reason) {
        self.exchange.reason.get_or_insert(reason);
    }
}

impl SpliceBody for ClientBody {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        let Self { body, exchange, .. } = self;
        let mut pipe = pipe.filter(|_| !exchange.record.is_captured());
        let frame = match panics::catch(|| body.poll_spliced(pipe.as_deref_mut(), cx)) {
            Ok(polled) => ready!(polled),
            Err(panic) => {
                exchange.report_panic(panic);
                return Poll::Ready(Some(Err(BodyError::Panic)));
            }
        };

        match &frame {
            Some(Ok(frame)) => exchange.record_frame(frame, pipe.as_deref(), body),
            Some(Err(BodyError::Timeout)) => exchange.reason = Some(Reason::ResponseTimeout),
            Some(Err(BodyError::Revoked)) => exchange.reason = Some(Reason::AccessEnded),
            Some(Err(BodyError::Gateway(error))) => exchange.reason = Some(error.reason),
            Some(Err(_)) => exchange.reason = Some(Reason::ResponseIncomplete),
            None => {}
        }

        let has_trailers = || matches!(&frame, Some(Ok(frame)) if frame.is_trailers());
        exchange.announce_end_if(|| frame.is_none() || has_trailers() || body.is_end_stream());
        Poll::Ready(frame)
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

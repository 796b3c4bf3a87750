//! Counts the requests at endpoints, and records their load for the strategies that use it.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use gateway_core::support::timer;
use model::upstream::Balance;

use crate::endpoint::{
    Endpoint,
    state::{Stripe, TargetState},
};

/// The assumed response time of an endpoint that has not responded yet (as in Finagle's
/// `PeakEwma`).
const UNKNOWN_COST: f32 = 1e15;

/// Counts a request at its endpoint until it is dropped.
#[derive(Debug, Default)]
pub struct Load {
    /// Counts the request among the target's open requests, for any strategy.
    _open: Option<Arc<Stripe>>,
    /// `None` if the strategy does not use the load.
    request: Option<InFlightRequest>,
}

#[derive(Debug)]
struct InFlightRequest {
    state: Arc<TargetState>,
    /// When the request was sent. `None` after its response time was recorded.
    sent: Option<Instant>,
}

impl Load {
    /// Counts a request that is sent to this endpoint.
    pub(crate) fn begin(balance: &Balance, endpoint: &Endpoint) -> Self {
        let open = Some(endpoint.state.open_requests.begin());
        let is_timed = match balance {
            Balance::RoundRobin | Balance::Random | Balance::Maglev(_) => {
                return Self {
                    _open: open,
                    request: None,
                };
            }
            Balance::LeastRequests => false,
            Balance::P2c => true,
        };
        endpoint.state.load.in_flight.fetch_add(1, Relaxed);

        let request = InFlightRequest {
            state: endpoint.state.clone(),
            sent: is_timed.then(Instant::now),
        };
        Self {
            _open: open,
            request: Some(request),
        }
    }

    /// Records the response time when the head of the response has arrived.
    pub(crate) fn record_response(&mut self) {
        if let Some((state, sent)) = self.stop_timing() {
            let latency = &state.load.latency;
            latency.record(micros_since(sent), timer::now().as_millis());
        }
    }

    /// Records a failure, also for a response that counts as one.
    pub(crate) fn record_failure(&mut self) {
        if let Some((state, sent)) = self.stop_timing() {
            let latency = &state.load.latency;
            latency.record_failure(micros_since(sent), timer::now().as_millis());
        }
    }

    /// Returns the target and the start of a timed request. Later calls return `None`.
    fn stop_timing(&mut self) -> Option<(&TargetState, Instant)> {
        let request = self.request.as_mut()?;
        Some((&request.state, request.sent.take()?))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // The attempt was dropped while it waited for the response.
        if let Some((state, sent)) = self.stop_timing() {
            let latency = &state.load.latency;
            latency.record_minimum(micros_since(sent), timer::now().as_millis());
        }
        if let Some(request) = &self.request {
            request.state.load.in_flight.fetch_sub(1, Relaxed);
        }
    }
}

fn micros_since(sent: Instant) -> u32 {
    u32::try_from(sent.elapsed().as_micros()).unwrap_or(u32::MAX)
}

/// True if the first endpoint has at most as many requests in flight as the other, relative to
/// their weights.
pub(super) fn has_less_load(first: &Endpoint, second: &Endpoint) -> bool {
    let load = |endpoint: &Endpoint| u64::from(endpoint.state.load.in_flight.load(Relaxed));
    // Cross-multiplication compares the two ratios without a division.
    load(first) * u64::from(second.weight) <= load(second) * u64::from(first.weight)
}

/// True if the first endpoint is expected to respond at least as fast as the other. The estimate is
/// the recent response time, multiplied by the requests in flight relative to the endpoint's
/// weight.
pub(super) fn is_faster(first: &Endpoint, second: &Endpoint, mean_weight: f32) -> bool {
    let now_ms = timer::now().as_millis();
    let cost = |endpoint: &Endpoint| {
        let in_flight = endpoint.state.load.in_flight.load(Relaxed);
        match endpoint.state.load.latency.expected_us(now_ms) {
            // An endpoint without a measurement gets one request, and is then avoided until it
            // answers.
            None if in_flight == 0 => 0.0,
            None => UNKNOWN_COST * in_flight as f32,
            Some(us) => us * (1.0 + in_flight as f32 * mean_weight / endpoint.weight as f32),
        }
    };
    cost(first) <= cost(second)
}

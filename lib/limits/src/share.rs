//! The arithmetic of countdown push, on plain numbers: how much of a limit this node may admit
//! right now, given its own counter and the last reports of its peers.

use crate::{PUSH_INTERVAL_US, timeline::unexpired};

/// A node pushes once it has admitted `1 / PUSH_DIVISOR` of its equal share of the remainder.
pub(crate) const PUSH_DIVISOR: f64 = 8.0;
/// The share of a node without traffic, as a fraction of the average admission rate of its peers.
/// It lets the node admit the first requests when traffic starts.
const IDLE_SHARE: f64 = 0.02;
/// The time from sending a push until the receiver uses it, in microseconds.
const PUSH_TRANSIT_US: f64 = 2_000.0;

/// The last report of a peer about a key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PeerReport {
    /// The number of requests that the peer admitted in this window.
    pub(crate) current: f64,
    /// The number of requests that the peer admitted in the previous window.
    pub(crate) previous: f64,
    /// The timeline of the previous window.
    pub(crate) timeline: u64,
    /// Admitted requests per microsecond; 0 if the report is too old.
    pub(crate) admitted_rate: f64,
    /// Received requests per microsecond; 0 if the report is too old.
    pub(crate) request_rate: f64,
    /// The age of the report in microseconds.
    pub(crate) age_us: f64,
}

impl PeerReport {
    /// Returns how long an admitted request waits until the peer pushes its counter, in
    /// microseconds. Close to the limit, the peer pushes each request at once, unless that exceeds
    /// the allowed push rate.
    fn push_delay_us(&self) -> f64 {
        let interval_us = PUSH_INTERVAL_US as f64;
        interval_us * (self.admitted_rate * interval_us).min(1.0)
    }

    /// Lowers the admission rate of a peer that has been silent. If it had admitted more than
    /// `unpushed_max` requests since its last push, it would have pushed again.
    fn bounded_by_silence(self, unpushed_max: f64) -> Self {
        let silent_us = self.age_us - PUSH_TRANSIT_US - self.push_delay_us();
        let rate = if silent_us > 0.0 { (unpushed_max + 1.0) / silent_us } else { f64::INFINITY };
        Self { admitted_rate: self.admitted_rate.min(rate), ..self }
    }

    /// Returns an upper bound on the peer's admitted requests that are unreported due to push
    /// latency.
    fn unreported_max(&self) -> f64 {
        self.request_rate * (PUSH_TRANSIT_US + self.push_delay_us())
    }

    /// Estimates how many requests the peer will admit during one round trip: until it has this
    /// node's current counter, and its reply has arrived.
    fn upcoming(&self) -> f64 {
        self.admitted_rate * (PUSH_TRANSIT_US + 2.0 * self.push_delay_us())
    }
}

/// The state of a key on this node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct KeyState {
    /// The number of requests that may be admitted in a window.
    pub(crate) limit: f64,
    /// The current step of the window.
    pub(crate) step: u32,
    /// The number of this node's requests that still count.
    pub(crate) used: f64,
    /// Requests that this node admits per microsecond.
    pub(crate) admitted_rate: f64,
    /// The number of nodes that share the limit, including this node.
    pub(crate) nodes: f64,
}

/// The number of requests that this node may admit until the next computation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Share {
    /// The number of requests that this node may admit immediately.
    pub(crate) budget: f64,
    /// The remaining limit for all nodes together.
    pub(crate) remaining: f64,
    /// The same without estimates for requests that peers have not reported.
    pub(crate) reported_remaining: f64,
    /// This node's fraction of the remainder, from 0 to 1.
    pub(crate) weight: f64,
}

impl KeyState {
    /// Computes how many requests this node may admit.
    pub(crate) fn compute_share(&self, peers: impl Iterator<Item = PeerReport> + Clone) -> Share {
        let used = |peer: PeerReport| peer.current + unexpired(peer.timeline, peer.previous, self.step);
        let reported_remaining = self.limit - self.used - peers.clone().map(used).sum::<f64>();
        // The maximum number of requests that a node admits without a push.
        let unpushed_max = reported_remaining.max(0.0) / (PUSH_DIVISOR * self.nodes);
        let peers = peers.map(|peer| peer.bounded_by_silence(unpushed_max));
        let (mut peer_rate, mut upcoming) = (0.0, 0.0);
        for peer in peers.clone() {
            peer_rate += peer.admitted_rate;
            upcoming += peer.upcoming();
        }
        // Estimate how many requests each peer has admitted since its last report. Three bounds
        // apply: the requests it received, its share, and the number it can admit without a push.
        let total_rate = self.admitted_rate + peer_rate;
        let estimate_unreported = |peer: PeerReport| {
            let share = if total_rate > 0.0 { peer.admitted_rate / total_rate } else { 0.0 };
            let received = peer.request_rate * peer.age_us;
            let share_of_remaining = share * reported_remaining.max(0.0);
            received.min(share_of_remaining).min(peer.unreported_max() + unpushed_max)
        };
        let remaining = reported_remaining - peers.map(estimate_unreported).sum::<f64>();
        let idle_rate = IDLE_SHARE * peer_rate / self.nodes;
        let weight = if peer_rate == 0.0 {
            1.0
        } else {
            (self.admitted_rate + idle_rate) / (self.admitted_rate + idle_rate + peer_rate)
        };
        // Far from the limit, the peers cannot use up the remainder before this node hears from
        // them. So this node may borrow the part that they do not need. Only whole requests are
        // shared: if each node had a fraction of the last request, none could admit it.
        let whole_requests = remaining.floor();
        let budget = match whole_requests > 0.0 {
            true => (weight * whole_requests).max(remaining - upcoming),
            false => weight * remaining,
        };
        Share { budget, remaining, reported_remaining, weight }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE: KeyState = KeyState { limit: 100.0, step: 14, used: 30.0, admitted_rate: 1e-4, nodes: 3.0 };
    const PEER: PeerReport = PeerReport {
        current: 5.0,
        previous: 20.0,
        timeline: 0,
        admitted_rate: 1e-4,
        request_rate: 1e-4,
        age_us: 0.0,
    };

    fn share(state: KeyState, peers: &[PeerReport]) -> Share {
        state.compute_share(peers.iter().copied())
    }

    #[test]
    fn a_single_node_gets_the_whole_remainder() {
        let share = share(STATE, &[]);
        assert_eq!((share.remaining, share.weight, share.budget), (70.0, 1.0, 70.0));
    }

    #[test]
    fn equally_busy_nodes_get_equal_shares_and_borrow_what_the_others_cannot_use() {
        let share = share(STATE, &[PEER, PEER]);
        // Each peer has 5 requests in this window, and 10 that still count from the previous one.
        assert_eq!(share.remaining, 40.0);
        assert!((share.weight - 1.0 / 3.0).abs() < 0.01, "{share:?}");
        // The peers admit 5.2 requests in the 26 ms until they know this node's counter.
        assert!((share.budget - 34.8).abs() < 1e-9, "{share:?}");
        let close = self::share(KeyState { limit: 63.0, ..STATE }, &[PEER, PEER]);
        assert!(close.budget < 1.1 && close.remaining == 3.0, "{close:?}");
    }

    #[test]
    fn requests_that_peers_have_not_reported_are_estimated_within_bounds() {
        let silent = |age_us| share(STATE, &[PeerReport { age_us, ..PEER }]).remaining;
        assert_eq!(silent(0.0), 55.0);
        assert!(silent(10_000.0) < 54.1);
        // The estimate for a silent peer is bounded: its part of the remainder, plus the
        // requests that arrive while a push is in transit.
        assert!((52.2..52.6).contains(&silent(600_000.0)), "{}", silent(600_000.0));
    }

    #[test]
    fn a_silent_peer_loses_its_share_close_to_the_limit() {
        let weight =
            |age_us| share(KeyState { limit: 63.0, ..STATE }, &[PeerReport { age_us, ..PEER }]).weight;
        assert!((weight(0.0) - 0.5).abs() < 0.01);
        assert!(weight(200_000.0) > 0.8, "{}", weight(200_000.0));
    }

    #[test]
    fn less_than_one_request_is_not_shared() {
        let share = share(KeyState { limit: 60.9, ..STATE }, &[PEER, PEER]);
        assert!(share.remaining < 1.0 && share.budget < 0.5, "{share:?}");
        let over = self::share(KeyState { limit: 30.0, ..STATE }, &[PEER, PEER]);
        assert!(over.budget < 0.0, "{over:?}");
    }
}

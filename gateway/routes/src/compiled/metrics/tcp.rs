//! Metrics of each TCP route in the current compiled config.

use super::Family;
use crate::compiled::CompiledConfig;

/// The maximum number of TCP routes with their own metrics. The first ones by name are chosen.
const ROUTES_MAX: usize = 1_000;

pub(super) fn collect(compiled: &CompiledConfig) -> Vec<Family> {
    let mut open = Family::gauge(
        "phalanx_tcp_route_connections",
        &["tcp_route"],
        "Open connections, by TCP route.",
    );
    let mut accepted = Family::counter(
        "phalanx_tcp_route_connections_total",
        &["tcp_route"],
        "Accepted connections, by TCP route.",
    );
    let mut bytes = Family::counter(
        "phalanx_tcp_route_bytes_total",
        &["tcp_route", "direction"],
        "Bytes from clients (`in`) and from targets (`out`), by TCP route.",
    );

    let used = compiled
        .tcp
        .all()
        .filter(|route| route.state.stats.is_used());
    for route in used.take(ROUTES_MAX) {
        let name = route.name.as_str();
        let stats = &route.state.stats;
        open.add(&[name], stats.sum(|worker| worker.open.get()));
        accepted.add(&[name], stats.sum(|worker| worker.connections.get()));
        bytes.add(&[name, "in"], stats.sum(|worker| worker.bytes_in.get()));
        bytes.add(&[name, "out"], stats.sum(|worker| worker.bytes_out.get()));
    }
    vec![open, accepted, bytes]
}

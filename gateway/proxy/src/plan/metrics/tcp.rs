//! Metrics of each TCP route in the current Plan.

use std::sync::Arc;

use arc_swap::ArcSwap;
use gateway_core::observe::metrics::{Registry, counter, family, gauge};
use prometheus::proto::MetricType;

use crate::plan::{Plan, tcp::TcpRouteCounts};

/// The most TCP routes with their own metrics. The first ones by name are chosen.
const ROUTES_MAX: usize = 1_000;

const ROUTE_OPEN: (&str, &str) = ("phalanx_tcp_route_connections", "Open connections, by TCP route.");
const ROUTE_CONNECTIONS: (&str, &str) =
    ("phalanx_tcp_route_connections_total", "Accepted connections, by TCP route.");
const ROUTE_BYTES: (&str, &str) =
    ("phalanx_tcp_route_bytes_total", "Bytes from clients (`in`) and from targets (`out`), by TCP route.");

/// Registers the counters of the TCP routes in the current Plan.
pub(super) fn register(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    let metrics: &[(_, &[&str])] = &[
        (ROUTE_OPEN, &["tcp_route"]),
        (ROUTE_CONNECTIONS, &["tcp_route"]),
        (ROUTE_BYTES, &["tcp_route", "direction"]),
    ];
    registry.add_all(metrics, move || {
        let plan = plan.load();
        let used = plan.tcp.all().filter(|route| route.state.stats.is_used()).take(ROUTES_MAX);
        let (mut open, mut connections, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
        for route in used {
            let sum = |read: fn(&TcpRouteCounts) -> u64| route.state.stats.sum(read);
            let name = ("tcp_route", route.name.as_str());
            open.push(gauge(&[name], sum(|stats| stats.open.get()) as f64));
            connections.push(counter(&[name], sum(|stats| stats.connections.get())));
            bytes.push(counter(&[name, ("direction", "in")], sum(|stats| stats.bytes_in.get())));
            bytes.push(counter(&[name, ("direction", "out")], sum(|stats| stats.bytes_out.get())));
        }
        vec![
            family(ROUTE_OPEN, MetricType::GAUGE, open),
            family(ROUTE_CONNECTIONS, MetricType::COUNTER, connections),
            family(ROUTE_BYTES, MetricType::COUNTER, bytes),
        ]
    })
}

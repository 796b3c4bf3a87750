//! Runs a cluster for a long time under load, config changes and faults, and measures every minute
//! whether the resource usage of its nodes grows.
//!
//! Nodes are never killed, because a new process would start with low usage. The history of the
//! admin clients is checked every minute.

mod trend;
mod usage;

use std::time::{Duration, Instant};

use phalanx_tests::{
    history::{self, Pace, Recording},
    rng::Rng,
};
use serde_json::{Value, json};

pub use self::{
    trend::{Trend, trend},
    usage::{Resource, ResourceUsage},
};
use crate::{
    nodes::{Nodes, Platform},
    traffic::Traffic,
};

/// Leaves a small machine some idle time.
const PACE: Pace = Pace {
    clients: 4,
    rest_ms: 20..60,
};
const MINUTE: Duration = Duration::from_secs(60);
/// The duration of a fault, and of the pause before it.
const DURATION: Duration = Duration::from_secs(6);

/// Number of large routes written each minute. They add about 4 MB to the log, so that its segments
/// of 16 MiB are created and removed within an hour.
const BALLAST: u64 = 200;
const BALLAST_BYTES: usize = 20 << 10;

/// The results of a run.
pub struct SoakResult {
    /// The resource usage of each node, minute by minute.
    pub usage: Vec<Vec<ResourceUsage>>,
    /// The number of failed requests.
    pub failed: usize,
    /// The number of operations of admin clients.
    pub operations: usize,
    /// The violations in their histories.
    pub violations: Vec<String>,
}

/// Runs a cluster for this many minutes, and prints its resource usage each minute.
pub fn soak(platform: Platform, nodes: usize, minutes: usize, seed: u64) -> SoakResult {
    let nodes = platform.form(nodes, Vec::new(), seed);
    let origin = nodes.route_to_origin();
    let began = Instant::now();
    let mut traffic = Traffic::new(began);
    for member in &nodes.members() {
        traffic.add(member);
    }

    let direct = traffic.add_address("origin", origin.address);
    let mut rng = Rng::new(seed, u64::MAX);
    let mut result = SoakResult {
        usage: vec![Vec::new(); nodes.count()],
        failed: 0,
        operations: 0,
        violations: Vec::new(),
    };
    for minute in 0..minutes {
        // Each minute has its own routes and idempotency keys.
        let prefix = format!("m{minute}-");
        let recording = Recording::start(&nodes.members(), &prefix, seed + minute as u64, &PACE);
        let from_us = elapsed_us(began);
        let end = Instant::now() + MINUTE;
        while Instant::now() < end {
            wait(DURATION);
            inject_fault(&*nodes, &mut rng);
        }
        recording.wait_for_writes(10);

        let history = recording.stop();
        result.operations += history.operations.len();
        result.violations.extend(
            history::judge(&history)
                .into_iter()
                .map(|violation| violation.0),
        );
        delete_routes(&*nodes, &prefix);
        fill_log(&*nodes, minute as u64);
        for (index, usage) in result.usage.iter_mut().enumerate() {
            let median_us = |index| {
                traffic
                    .median_us(Some(index), from_us, elapsed_us(began))
                    .unwrap_or_default()
            };
            let percent = median_us(index) * 100 / median_us(direct).max(1);
            usage.push(ResourceUsage::measure(
                nodes.pid(index),
                nodes.data(index),
                percent,
            ));
        }

        let last: Vec<_> = result
            .usage
            .iter()
            .filter_map(|usage| usage.last())
            .collect();
        println!("minute {}: {last:?}", minute + 1);
    }
    result.failed = traffic.stop().failures.len();
    result
}

fn elapsed_us(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX)
}

fn wait(time: Duration) {
    let end = Instant::now() + time;
    while let Some(left) = end
        .checked_duration_since(Instant::now())
        .filter(|left| !left.is_zero())
    {
        std::thread::park_timeout(left);
    }
}

/// Injects a random network fault or a change of the leader, waits, and ends the fault.
fn inject_fault(nodes: &dyn Nodes, rng: &mut Rng) {
    let index = *rng.choose(&nodes.indexes());
    let other = (index + 1) % nodes.count();
    match rng.below(4) {
        0 => nodes.isolate(index),
        1 => {
            for other in nodes.others(index) {
                nodes.cut(other, index);
            }
        }
        2 => {
            nodes.cut(index, other);
            nodes.cut(other, index);
        }
        _ => {
            let to = json!({"to": nodes.admin(index).status()["node_id"]});
            // This node may already be the leader, or there may be none.
            let _ = nodes.admin(other).ask("POST", "/v1/cluster/transfer", &to);
        }
    }
    wait(DURATION);
    nodes.heal();
}

/// Deletes the routes with this prefix, so that the config does not grow.
fn delete_routes(nodes: &dyn Nodes, prefix: &str) {
    let leader = nodes.leader();
    for name in nodes
        .admin(leader)
        .routes()
        .1
        .keys()
        .filter(|name| name.starts_with(prefix))
    {
        let admin = nodes.admin(leader);
        phalanx_tests::until("a route is deleted", || {
            let deleted = admin
                .ask("DELETE", &format!("/v1/routes/{name}"), &Value::Null)
                .ok()?;
            matches!(deleted.status, 200 | 404).then_some(())
        });
    }
}

/// Writes the same large route repeatedly. This fills the log, but the config does not grow.
fn fill_log(nodes: &dyn Nodes, minute: u64) {
    let admin = nodes.admin(nodes.leader());
    for number in 0..BALLAST {
        let body = format!("{minute}.{number} {}", "x".repeat(BALLAST_BYTES));
        let route = json!({
            "match": [{"path": {"exact": "/ballast"}}],
            "respond": {"status": 200, "body": body},
        });
        phalanx_tests::until("a large route is written", || {
            admin
                .ask("PUT", "/v1/routes/ballast", &route)
                .ok()
                .filter(|answer| answer.status < 300)
        });
    }
}

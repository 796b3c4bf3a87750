//! Reads the voters' clocks, and keeps the time of this process in line with the majority.
//!
//! The process has its own time, which advances with the monotonic clock. It follows a jump of the
//! system clock only after a comparison with the other clocks.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use base::clock;
use futures::future::join_all;
use gateway_proxy::Registry;
use limits::{Limiter, Timestamp};
use model::NodeId;
use policy::cluster::ANSWER_TIMEOUT;
use prometheus::{GaugeVec, Opts};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use crate::{
    background::sleep_to_tick,
    cluster::{
        clocks::{ClockOffsets, Clocks, GetClock, Readings, Source, TOLERANCE_MS, Timekeeper},
        handle::{ClusterHandle, others},
    },
};

/// How often the system clock is checked for a jump.
const TICK: Duration = Duration::from_millis(500);
/// The time between two comparisons.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time between two comparisons while no majority agrees with this node's system clock.
const INTERVAL_IN_DOUBT: Duration = Duration::from_secs(1);
/// The tolerated clock skew, in milliseconds. Most rate limit windows are at least a second long.
pub(crate) const OFFSET_MAX_MS: u64 = 1_000;
/// How often the system clock is read for one comparison.
const SAMPLES: usize = 3;

/// Registers the clock skew metric.
///
/// # Errors
/// Fails if the registry already has a metric with this name.
pub(crate) fn register_metric(registry: &Registry) -> Result<GaugeVec, prometheus::Error> {
    let opts = Opts::new(
        "phalanx_clock_offset_seconds",
        "How far the clock of another member is ahead of this node's. A node whose clock \
         differs from most others by more than 3 s uses their time.",
    );
    let gauge = GaugeVec::new(opts, &["node"])?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}

/// Sets the time of this process and publishes `clocks`, for as long as this node is a member.
pub(crate) async fn keep_time(
    cluster: Arc<ClusterHandle>,
    clocks: watch::Sender<Clocks>,
    gauge: GaugeVec,
) {
    let me = cluster.identity.node_id;
    let limiter = &cluster.limits.limiter;
    clock::set(clock::system_time());
    // A node that has just joined learns the other members from the log.
    let _ = cluster
        .consensus
        .cluster()
        .wait_for(|cluster_state| cluster_state.nodes.contains_key(&me))
        .await;

    let mut keeper = Timekeeper::new(Instant::now());
    let mut reported = BTreeSet::new();
    let mut suspended = suspended_time();
    loop {
        let readings = read_clocks(&cluster).await;
        let (source, compared) = keeper.decide(&readings, Instant::now());

        // The system clock may have jumped again since it was read, so only move by the reading.
        let step_ms = match source {
            Source::System => readings.own_ms,
            Source::Running(ms) => ms,
        };
        let suspended_before = std::mem::replace(&mut suspended, suspended_time());
        if step_ms != 0 {
            step_clock(step_ms, suspended.saturating_sub(suspended_before), limiter);
        }
        if step_ms.unsigned_abs() > TOLERANCE_MS {
            tracing::warn!(
                forward_ms = step_ms,
                "this node has changed the time that it uses, to follow most clocks"
            );
        }

        update_gauge(&gauge, &compared.offsets);
        report(&compared.offsets, &mut reported);

        let is_sure = source == Source::System && compared.is_confirmed;
        clocks.send_replace(compared);
        let interval = if is_sure { INTERVAL } else { INTERVAL_IN_DOUBT };
        let ahead_ms = readings.own_ms.saturating_sub(step_ms);
        let _ = tokio::time::timeout(interval, wait_for_jump(ahead_ms)).await;
    }
}

fn update_gauge(gauge: &GaugeVec, offsets: &ClockOffsets) {
    gauge.reset();
    for (node, ahead_ms) in offsets {
        #[expect(clippy::cast_precision_loss, reason = "some microseconds in a century")]
        let ahead_s = *ahead_ms as f64 / 1000.0;
        gauge.with_label_values(&[&node.to_string()]).set(ahead_s);
    }
}

async fn read_clocks(cluster: &ClusterHandle) -> Readings {
    let voters = cluster.consensus.status().voters;
    let me = cluster.identity.node_id;
    let mut members: Vec<NodeId> = voters.iter().copied().filter(|node| *node != me).collect();
    if voters == [me] {
        // Data is deleted by its age only if a second clock confirms the time.
        members.extend(others(&cluster.consensus.cluster().borrow(), me).first());
    }

    let read = |node: NodeId| async move {
        let asked_ms = Timestamp::now().as_millis();
        let answer = cluster
            .ask_one(node, &GetClock, ANSWER_TIMEOUT)
            .await
            .ok()?;
        let answered_ms = Timestamp::now().as_millis();
        // If this process was paused, the answer is older than the timeout allows.
        let is_fresh = answered_ms.saturating_sub(asked_ms) <= clock::millis(ANSWER_TIMEOUT);
        // Assume that the other node has read its clock halfway through the round trip.
        is_fresh.then(|| (node, difference_ms(answer, asked_ms.midpoint(answered_ms))))
    };
    let answers = join_all(members.iter().copied().map(read)).await;
    Readings {
        own_ms: system_clock_ahead_ms(),
        others: answers.into_iter().flatten().collect(),
        is_voter: voters.contains(&me),
        has_one_voter: voters.len() == 1,
    }
}

fn difference_ms(time_ms: u64, reference_ms: u64) -> i64 {
    i64::try_from(i128::from(time_ms) - i128::from(reference_ms)).unwrap_or(i64::MAX)
}

/// The time of this process and the system clock, read one after the other.
#[derive(Default)]
struct Sample {
    process: Duration,
    system: Duration,
    /// How long the reading took.
    uncertainty: Duration,
}

impl Sample {
    fn take() -> Self {
        let process = clock::unix_time();
        let system = clock::system_time();
        let uncertainty = clock::unix_time().saturating_sub(process);
        Self {
            process,
            system,
            uncertainty,
        }
    }
}

/// Returns how far the system clock is ahead of the time of this process.
fn system_clock_ahead_ms() -> i64 {
    // The thread can be suspended between two readings. The quickest attempt is the most exact.
    let best = std::iter::repeat_with(Sample::take)
        .take(SAMPLES)
        .min_by_key(|sample| sample.uncertainty)
        .unwrap_or_default();
    let ms = i64::try_from(best.system.abs_diff(best.process).as_millis()).unwrap_or(i64::MAX);
    if best.system > best.process { ms } else { -ms }
}

/// Moves the time of this process by `ms` milliseconds, backward if negative. `suspended` is the
/// part of the step that has really passed, while the machine was suspended.
fn step_clock(ms: i64, suspended: Duration, limiter: &Limiter) {
    let from = Timestamp::now();
    let length = Duration::from_millis(ms.unsigned_abs());
    let to = if ms > 0 { from + length } else { from - length };
    clock::set(to.since(Timestamp::EPOCH));
    limiter.step_clock(from + suspended, to);
}

/// Returns how long the machine was suspended since its boot. The monotonic clock stood still then.
fn suspended_time() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let awake = read(ClockId::Monotonic);
    read(ClockId::Boottime).saturating_sub(awake)
}

/// Returns once the system clock is no longer `ahead_ms` ahead of the time of this process.
async fn wait_for_jump(ahead_ms: i64) {
    loop {
        sleep_to_tick(TICK).await;
        if system_clock_ahead_ms().abs_diff(ahead_ms) > OFFSET_MAX_MS {
            return;
        }
    }
}

/// Logs once when a member's clock drifts, and once when it recovers.
fn report(offsets: &ClockOffsets, reported: &mut BTreeSet<NodeId>) {
    for (node, ahead_ms) in offsets {
        if ahead_ms.unsigned_abs() <= OFFSET_MAX_MS {
            if reported.remove(node) {
                tracing::info!(%node, "the clocks of this node and another member agree again");
            }
        } else if reported.insert(*node) {
            tracing::warn!(
                %node,
                ahead_ms,
                "the clocks of this node and another member differ. Nodes use the time of most \
                 clocks; without such a majority, limits and expiry dates are wrong. Synchronize \
                 the clocks, for example with NTP"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_differs_is_reported_until_it_is_right() {
        let mut reported = BTreeSet::new();
        let mut after = |ahead_ms| {
            report(&ClockOffsets::from([(NodeId(2), ahead_ms)]), &mut reported);
            !reported.is_empty()
        };
        assert_eq!(
            [0, 900, -3_600_000, 5_000, 40].map(&mut after),
            [false, false, true, true, false]
        );
    }
}

//! Prometheus metrics: the registered ones, and some that are computed on each scrape.

mod process;

use std::sync::Arc;

use gateway_proxy::Registry;
use model::api::GetMetrics;
use prometheus::{IntGaugeVec, Opts};
use raft::Consensus;

use crate::{
    admin::server::{Answer, Call, Reply, reply},
    node::{Node, Phase},
};

endpoints!(metrics);

/// A metric that is computed on each scrape: name, help text and optional value. It is a counter if
/// its name ends with `_total`, and otherwise a gauge.
type Computed = (&'static str, &'static str, Option<f64>);

/// Returns the metrics about the cluster. Most have no value while the node is in no cluster, and
/// none has one without a node.
fn cluster_metrics(node: Option<&Node>) -> [Computed; 13] {
    let member = node.and_then(|node| node.member.get());
    let consensus = member.as_ref().map(|member| &member.consensus);
    let status = consensus.map(Consensus::status);
    let disk = consensus.map(Consensus::disk_usage);
    let raft = |read: fn(&raft::Status) -> u64| status.as_ref().map(|status| read(status) as f64);
    [
        (
            "phalanx_raft_term",
            "The current term of Raft.",
            raft(|status| status.term),
        ),
        (
            "phalanx_raft_last_log_index",
            "Index of the last entry in this node's Raft log.",
            raft(|status| status.last_log_index.unwrap_or(0)),
        ),
        (
            "phalanx_raft_applied_index",
            "Index of the last entry that this node has applied.",
            raft(|status| status.applied_index.unwrap_or(0)),
        ),
        (
            "phalanx_raft_leader",
            "1 if this node is the leader.",
            raft(|status| u64::from(status.role == raft::Role::Leader)),
        ),
        (
            "phalanx_raft_voter",
            "1 if this node votes. A node without a vote is healthy too.",
            raft(|status| u64::from(status.role != raft::Role::Learner)),
        ),
        (
            "phalanx_raft_quorum",
            "1 if this node is in contact with a majority of the voters.",
            raft(|status| u64::from(status.quorum)),
        ),
        (
            "phalanx_raft_log_bytes",
            "Size of the Raft log on the disk.",
            disk.map(|disk| disk.log_bytes as f64),
        ),
        (
            "phalanx_raft_snapshot_bytes",
            "Size of the newest snapshot of the replicated state.",
            disk.map(|disk| disk.snapshot_bytes as f64),
        ),
        (
            "phalanx_raft_store_bytes",
            "Size of the store with the applied state on the disk.",
            disk.map(|disk| disk.store_bytes as f64),
        ),
        (
            "phalanx_config_revision",
            "Revision of the newest config that the node has.",
            consensus.map(|consensus| consensus.config().borrow().revision.0 as f64),
        ),
        (
            "phalanx_config_installed_revision",
            "Revision of the config that the node serves.",
            node.filter(|_| member.is_some())
                .map(|node| node.installed.borrow().0 as f64),
        ),
        (
            "phalanx_config_confirmed_age_seconds",
            "Time since a majority confirmed that the config is the newest.",
            node.and_then(|node| node.freshness.age())
                .map(|age| age.as_secs_f64()),
        ),
        (
            "phalanx_ready",
            "1 while the node takes part in the cluster.",
            node.map(|node| f64::from(u8::from(node.phase() == Phase::Ready))),
        ),
    ]
}

/// Returns the metrics that don't depend on the cluster.
fn local_metrics() -> impl Iterator<Item = Computed> {
    let help =
        "Lines of the node's own log that were dropped, because the standard error was blocked.";
    let dropped = (
        "phalanx_log_dropped_total",
        help,
        Some(base::stderr::dropped() as f64),
    );
    process::metrics().into_iter().chain([dropped])
}

/// Returns the names and help texts of the metrics that are not in the registry.
pub(crate) fn computed_metrics() -> impl Iterator<Item = (&'static str, &'static str)> {
    cluster_metrics(None)
        .into_iter()
        .chain(local_metrics())
        .map(|(name, help, _)| (name, help))
}

/// Registers the metric with the version of this build.
///
/// # Errors
/// Fails if the registry already has a metric with this name.
pub(crate) fn register_build_info(registry: &Registry) -> Result<(), prometheus::Error> {
    let opts = Opts::new(
        "phalanx_build_info",
        "Always 1. The version is in the label.",
    );
    let gauge = IntGaugeVec::new(opts, &["version"])?;
    gauge.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
    registry.register(Box::new(gauge))
}

async fn metrics(node: Arc<Node>, _: Call<GetMetrics>) -> Answer<String> {
    let mut text = prometheus::TextEncoder::new()
        .encode_to_string(&node.registry.gather())
        .unwrap_or_default();
    for (name, help, value) in cluster_metrics(Some(&node))
        .into_iter()
        .chain(local_metrics())
    {
        let Some(value) = value else { continue };
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        text.push_str(&format!(
            "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n"
        ));
    }
    Ok(Reply::raw(reply::full_body(text)))
}

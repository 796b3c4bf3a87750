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

/// A metric that is computed on each scrape.
#[derive(Debug)]
struct ComputedMetric {
    /// The name of a counter ends with `_total`. Any other metric is a gauge.
    name: &'static str,
    help: &'static str,
    /// `None` omits the metric from the scrape.
    value: Option<f64>,
}

/// Returns the metrics about the cluster. Most have no value until the node has joined one.
/// With `None`, only the names and help texts are filled in.
fn cluster_metrics(node: Option<&Node>) -> [ComputedMetric; 13] {
    let cluster = node.and_then(|node| node.cluster.get());
    let consensus = cluster.as_ref().map(|cluster| &cluster.consensus);
    let status = consensus.map(Consensus::status);
    let disk = consensus.map(Consensus::disk_usage);
    let from_status =
        |read: fn(&raft::Status) -> u64| status.as_ref().map(|status| read(status) as f64);
    let joined_node = if cluster.is_some() { node } else { None };

    [
        ComputedMetric {
            name: "phalanx_raft_term",
            help: "The current term of Raft.",
            value: from_status(|status| status.term),
        },
        ComputedMetric {
            name: "phalanx_raft_last_log_index",
            help: "Index of the last entry in this node's Raft log.",
            value: from_status(|status| status.last_log_index.unwrap_or(0)),
        },
        ComputedMetric {
            name: "phalanx_raft_applied_index",
            help: "Index of the last entry that this node has applied.",
            value: from_status(|status| status.applied_index.unwrap_or(0)),
        },
        ComputedMetric {
            name: "phalanx_raft_leader",
            help: "1 if this node is the leader.",
            value: from_status(|status| u64::from(status.role == raft::Role::Leader)),
        },
        ComputedMetric {
            name: "phalanx_raft_voter",
            help: "1 if this node votes. A node without a vote is healthy too.",
            value: from_status(|status| u64::from(status.role != raft::Role::Learner)),
        },
        ComputedMetric {
            name: "phalanx_raft_quorum",
            help: "1 if this node is in contact with a majority of the voters.",
            value: from_status(|status| u64::from(status.quorum)),
        },
        ComputedMetric {
            name: "phalanx_raft_log_bytes",
            help: "Size of the Raft log on the disk.",
            value: disk.map(|disk| disk.log_bytes as f64),
        },
        ComputedMetric {
            name: "phalanx_raft_snapshot_bytes",
            help: "Size of the newest snapshot of the replicated state.",
            value: disk.map(|disk| disk.snapshot_bytes as f64),
        },
        ComputedMetric {
            name: "phalanx_raft_store_bytes",
            help: "Size of the store with the applied state on the disk.",
            value: disk.map(|disk| disk.store_bytes as f64),
        },
        ComputedMetric {
            name: "phalanx_config_revision",
            help: "Revision of the newest config that the node has.",
            value: consensus.map(|consensus| consensus.config().borrow().revision.0 as f64),
        },
        ComputedMetric {
            name: "phalanx_config_installed_revision",
            help: "Revision of the config that the node serves.",
            value: joined_node.map(|node| node.installed.borrow().0 as f64),
        },
        ComputedMetric {
            name: "phalanx_config_confirmed_age_seconds",
            help: "Time since a majority confirmed that the config is the newest.",
            value: node
                .and_then(|node| node.freshness.age())
                .map(|age| age.as_secs_f64()),
        },
        ComputedMetric {
            name: "phalanx_ready",
            help: "1 while the node takes part in the cluster.",
            value: node.map(|node| f64::from(u8::from(node.phase() == Phase::Ready))),
        },
    ]
}

/// Returns the metrics that don't depend on the cluster.
fn local_metrics() -> impl Iterator<Item = ComputedMetric> {
    let dropped = ComputedMetric {
        name: "phalanx_log_dropped_total",
        help: "Lines of the node's own log that were dropped, because the standard error was \
               blocked.",
        value: Some(base::stderr::dropped() as f64),
    };
    process::metrics().into_iter().chain([dropped])
}

/// Returns the names and help texts of the metrics that are not in the registry.
pub(crate) fn computed_metrics() -> impl Iterator<Item = (&'static str, &'static str)> {
    cluster_metrics(None)
        .into_iter()
        .chain(local_metrics())
        .map(|metric| (metric.name, metric.help))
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

    // Append the computed metrics in Prometheus's text exposition format.
    let cluster = cluster_metrics(Some(&node));
    for ComputedMetric { name, help, value } in cluster.into_iter().chain(local_metrics()) {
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

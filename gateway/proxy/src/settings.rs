//! The settings of the data plane: addresses and limits of this process, which are not part of the
//! cluster's config.

mod options;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, mpsc::SyncSender},
};

use base::handover::HandoverStep;
use gateway_core::{
    observe::{
        access::{AccessLog, Destination},
        samples::Samples,
    },
    support::{freshness::ConfigFreshness, limits::Limits, rate_limits::RateLimits},
    tls::Challenges,
};
use journal::DataDir;
use model::{Name, event::Event};
use tokio::sync::watch;
use upstream::{health::checks::Checks, sources::SourceAnswers};

pub use self::options::Options;

/// For each sink, the number of the last audit record that needs no more sending.
pub type AuditPositions = BTreeMap<Name, u64>;

/// The local addresses that move to another node, and what happens to their connections.
pub type Handovers = BTreeMap<IpAddr, HandoverStep>;

/// The part of the audit log that sinks still need.
#[derive(Debug, Clone, Default)]
pub struct AuditLog {
    /// The records, the oldest first. Missing numbers are lost.
    pub records: Arc<[Arc<Event>]>,
    /// The sinks that get the audit log, and where they continue.
    pub delivered: AuditPositions,
}

/// The settings of the data plane.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the node, for traces.
    pub name: String,
    /// The addresses for HTTP, at least one. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// The addresses for TLS.
    pub listen_tls: Vec<SocketAddr>,
    /// The listeners that only have TCP routes, by name.
    pub listen_tcp: Vec<(Name, SocketAddr)>,
    /// The handovers of floating IPs. `None` saves a system call for each connection.
    pub handovers: Option<watch::Receiver<Handovers>>,
    /// How clients, proxies and targets are treated.
    pub options: Options,
    /// The destination of the access log. `None` disables it. Routes can override this.
    pub access_log: Option<AccessLog>,
    /// The access log of routes that enable it while `access_log` is `None`.
    pub route_log: AccessLog,
    /// The audit log for sinks. It must be empty on all nodes except the sending node.
    pub audit_log: watch::Receiver<AuditLog>,
    /// How far this gateway has sent the audit log.
    pub audit_delivered: watch::Sender<AuditPositions>,
    /// When the config was last confirmed to be the latest. Set by the owner of the gateway.
    pub freshness: Arc<ConfigFreshness>,
    /// The counters of rate limits. By default they are not shared with other nodes.
    pub rate_limits: Arc<RateLimits>,
    /// How health checks are shared with other nodes. By default they are not shared.
    pub checks: Arc<Checks>,
    /// The addresses that the sources in the first config have until their first answer.
    pub source_answers: SourceAnswers,
    /// The data directory, for identity provider keys and sink spools. If `None`, nothing is
    /// stored.
    pub data: Option<DataDir>,
    /// Receives a record of each request, with its route, consumer and targets. Each worker sends a
    /// batch at least every second. If `None`, nothing is counted.
    pub traffic: Option<SyncSender<traffic::Batch>>,
    /// Collects request samples.
    pub samples: Arc<Samples>,
    /// The responses to ACME challenges.
    pub challenges: Arc<Challenges>,
    /// The limits for clients and memory.
    pub limits: Limits,
    /// Receives the workers' log messages instead of the process-wide log.
    pub log: Option<tracing::Dispatch>,
    /// True if the gateway only serves a single trial request from gwctl.
    pub is_trial: bool,
}

impl Settings {
    /// Default settings for this address.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            name: String::new(),
            listen: vec![listen],
            listen_tls: Vec::new(),
            listen_tcp: Vec::new(),
            handovers: None,
            options: Options::default(),
            access_log: None,
            route_log: AccessLog {
                to: Destination::Stderr,
                json: false,
            },
            audit_log: watch::channel(AuditLog::default()).1,
            audit_delivered: watch::Sender::new(AuditPositions::new()),
            freshness: Arc::default(),
            rate_limits: RateLimits::standalone(),
            checks: Arc::default(),
            source_answers: SourceAnswers::new(),
            data: None,
            traffic: None,
            samples: Arc::default(),
            challenges: Arc::default(),
            limits: Limits::default(),
            log: None,
            is_trial: false,
        }
    }

    /// Returns the number of worker threads.
    pub(crate) fn worker_count(&self) -> usize {
        match self.options.workers {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            workers => workers,
        }
    }
}

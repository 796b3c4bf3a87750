//! A cluster under load, into which one fault is injected, with everything that is observed
//! meanwhile.

mod end;
mod floating;
mod losses;

use std::{
    cell::RefCell,
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use phalanx_tests::{
    Admin, Cluster, Keys, Member, Origin, Watch,
    floating::FloatingIpState,
    history::{Pace, Recording},
    http,
    invariant::{DamagedStart, ImpairedPeriod, Impairment, LossReason, RepeatedRequest},
    links::Links,
    rng::Rng,
    until, until_true,
};
use serde_json::{Value, json};

pub use self::{end::RunResult, losses::RecordedNodes};
use crate::{
    disk::Loss,
    disks::Disks,
    metrics::{Metric, Metrics},
    nodes::Platform,
    quotas::{QuotaClients, QuotaRoutes},
    releases::Releases,
    target::Targets,
    traffic::Traffic,
};

/// The prefix of the routes that clients write.
const PREFIX: &str = "r";
/// Enough writes to overlap with the fault, and few enough not to slow down other requests.
const PACE: Pace = Pace {
    clients: 6,
    rest_ms: 5..30,
};
/// Acknowledged writes before and after a fault.
const WRITES: usize = 40;
/// Longer than the 5 s within which a node saves a count.
const SAVE_TIME: Duration = Duration::from_secs(7);

/// The path prefix of an upstream with two targets that can be broken. They must respond within 300
/// ms.
pub const BREAKABLE: &str = "/brittle";

/// A cluster with clients, observers and the results so far.
pub struct Experiment {
    /// How the nodes are run.
    pub platform: Platform,
    /// The nodes.
    pub nodes: RecordedNodes,
    disks: Option<Disks>,
    /// Random choices from the seed of the run.
    pub rng: Rng,
    /// The metrics so far.
    pub metrics: Metrics,
    /// Starts of nodes with damaged files.
    pub damaged_starts: Vec<DamagedStart>,
    /// Membership requests that were sent twice.
    pub repeated_requests: Vec<RepeatedRequest>,
    /// Clients of the proxies.
    pub traffic: Traffic,
    /// Clients of the routes with quotas.
    pub quotas: QuotaClients,
    /// The targets of the route [`BREAKABLE`].
    pub targets: Targets,
    /// Clients of the admin API.
    pub recording: Recording,
    keys: Keys,
    /// False if the cluster begins with the previous release, whose bill has no groups.
    checks_bill: bool,
    /// `None` if the cluster begins with the previous release.
    releases: Option<Releases>,
    /// The Raft term when the fault begins.
    first_term: u64,
    /// The number of elections that the fault causes.
    expected_elections: u64,
    impaired_periods: Vec<ImpairedPeriod>,
    floating_ips: Vec<IpAddr>,
    floating_ip_states: RefCell<Vec<(u64, FloatingIpState)>>,
    watch: Watch,
    _origin: Origin,
}

impl Experiment {
    /// Forms a cluster, starts all clients, and waits until writes succeed. The nodes run
    /// `build_before`, or else the release under test.
    ///
    /// # Errors
    /// Fails if `disks` is set and this machine can't mount simulated disks.
    pub fn start(
        platform: Platform,
        build_before: Option<String>,
        nodes: usize,
        disks: bool,
        seed: u64,
    ) -> io::Result<Self> {
        let disks = disks.then(|| Disks::mount(nodes)).transpose()?;
        // A site raises the feature level, which ends the way back to the previous release.
        let has_site = build_before.is_none();
        let checks_bill = build_before.is_none();
        let nodes = platform.form_of(
            build_before.unwrap_or_else(|| platform.build()),
            nodes,
            disks.as_ref().map(Disks::paths).unwrap_or_default(),
            seed,
        );
        let origin = nodes.route_to_origin();
        let targets = Targets::start(2, nodes.host());
        route_to_breakable(nodes.admin(0), &targets);
        Keys::create_route(nodes.admin(0));
        let quota_routes = QuotaRoutes::create(nodes.admin(0), nodes.host());
        if has_site {
            Releases::create_site(nodes.admin(0));
        }

        let recording = Recording::start(&nodes.members(), PREFIX, seed, &PACE);
        let began = Instant::now() - recording.elapsed();
        let keys = Keys::start(&nodes.members(), began, seed);
        let releases = has_site.then(|| Releases::start(nodes.members(), began, seed));
        let traffic = Traffic::new(began);
        let watch = Watch::new(began, PREFIX);
        let first_term = nodes.term();
        let mut experiment = Self {
            platform,
            nodes: RecordedNodes::new(nodes, began),
            disks,
            rng: Rng::new(seed, u64::MAX),
            metrics: Metrics::default(),
            damaged_starts: Vec::new(),
            repeated_requests: Vec::new(),
            traffic,
            quotas: QuotaClients::new(quota_routes, began),
            targets,
            recording,
            keys,
            checks_bill,
            releases,
            first_term,
            expected_elections: 0,
            impaired_periods: Vec::new(),
            floating_ips: Vec::new(),
            floating_ip_states: RefCell::default(),
            watch,
            _origin: origin,
        };
        for member in experiment.nodes.members() {
            experiment.observe(member);
        }
        experiment.wait_for_writes();
        experiment.first_term = experiment.nodes.term();
        Ok(experiment)
    }

    /// Includes a new member in the clients and the observation.
    pub fn add_member(&mut self, index: usize) {
        let member = self.nodes.member(index);
        self.keys.add(member.clone());
        if let Some(releases) = &self.releases {
            releases.add(member.clone());
        }
        self.observe(member);
    }

    fn observe(&mut self, member: Member) {
        self.traffic.add(&member);
        self.quotas.add(member.clone());
        self.watch.add(member);
    }

    /// The relays between the nodes. The fault must require them.
    pub fn links(&self) -> &Links {
        self.nodes.links().expect("the fault requires relays")
    }

    /// The cluster of processes. The fault must require them.
    pub fn processes(&mut self) -> &mut Cluster {
        self.nodes
            .processes()
            .expect("the fault requires processes")
    }

    /// The simulated disks. The fault must require them.
    pub fn disks(&self) -> &Disks {
        self.disks.as_ref().expect("the fault requires disks")
    }

    /// Simulates a power failure of all nodes. They must be started again afterwards. The fault
    /// must require disks.
    pub fn lose_power(&mut self, loss: Loss) {
        let disks = self.disks.as_ref().expect("the fault requires disks");
        let from_us = self.recording.now_us();
        disks.lose_power(&mut *self.nodes, loss);
        for index in self.nodes.indexes() {
            self.nodes.accept_loss(index, LossReason::Killed, from_us);
        }
    }

    /// Waits until more writes are acknowledged. Some nodes work then, so it also observes the
    /// floating IPs.
    pub fn wait_for_writes(&self) {
        self.recording.wait_for_writes(WRITES);
        self.observe_floating_ips();
    }

    /// Moves a consumer of the routes with quotas to another plan.
    pub fn change_plan(&mut self) {
        let members = self.nodes.members();
        self.recording
            .record_write(|| self.quotas.change_plan(&members));
    }

    /// Waits for this time, while clients continue.
    pub fn wait(&self, time: Duration) {
        let until = Instant::now() + time;
        while let Some(left) = until
            .checked_duration_since(Instant::now())
            .filter(|left| !left.is_zero())
        {
            std::thread::park_timeout(left);
        }
    }

    /// Waits until the requests so far are too old to be lost by a kill.
    pub fn wait_for_saved_counts(&self) {
        self.wait(SAVE_TIME);
    }

    /// Announces that the fault causes this many elections.
    pub fn expect_elections(&mut self, elections: u64) {
        self.expected_elections += elections;
    }

    /// Restarts the measurements, so that the preparation does not count as part of the fault.
    pub fn restart_measurements(&mut self) {
        self.first_term = self.nodes.term();
        self.expected_elections = 0;
        self.metrics = Metrics::default();
    }

    /// Marks the beginning of an impairment of this node.
    pub fn begin_impairment(&mut self, index: usize, impairment: Impairment) {
        let node = format!("node{}", index + 1);
        let from_us = self.recording.now_us();
        self.impaired_periods.push(ImpairedPeriod {
            node,
            impairment,
            from_us,
            to_us: u64::MAX,
        });
    }

    /// Marks the end of all impairments of this node.
    pub fn end_impairments(&mut self, index: usize) {
        let node = format!("node{}", index + 1);
        let now_us = self.recording.now_us();
        let open = self
            .impaired_periods
            .iter_mut()
            .filter(|period| period.node == node && period.to_us == u64::MAX);
        for period in open {
            period.to_us = now_us;
        }
    }

    /// Waits until the leader is among these nodes, measures the time since `since`, and returns
    /// its index.
    pub fn measure_election(&mut self, indexes: &[usize], since: Instant) -> usize {
        let leader = self.nodes.leader_among(indexes);
        self.measure(Metric::NewLeader, since);
        leader
    }

    /// Starts a killed node, and measures how long it takes to serve clients and to catch up. The
    /// time begins with its process, because docker may need seconds to start it.
    pub fn restart_node(&mut self, index: usize) {
        self.nodes.start(index);
        let since = self.nodes.started_at(index);
        self.wait_until_serving(index);
        self.end_impairments(index);
        self.measure_catch_up(index, since);
    }

    /// Waits until this node serves clients.
    pub fn wait_until_serving(&self, index: usize) {
        let proxy = self.nodes.member(index).proxy;
        until("the node serves clients", || {
            http::get(proxy, "/load", &[])
                .ok()
                .filter(|answer| answer.status == 200)
        });
    }

    /// Measures how long this node takes to reach the current revision of the others, and a quorum.
    pub fn measure_catch_up(&mut self, index: usize, since: Instant) {
        let others = self.nodes.others(index);
        let revision = |index: usize| self.nodes.admin(index).status()["revision"].as_u64();
        let newest = others.into_iter().filter_map(revision).max();
        until_true("the node has caught up", || {
            let status = self.nodes.admin(index).status();
            status["revision"].as_u64() >= newest && status["quorum"] == true
        });
        self.measure(Metric::CaughtUp, since);
    }

    /// Measures how long all nodes take to reach the newest current revision, and to agree on a
    /// leader.
    pub fn measure_convergence(&mut self, since: Instant) {
        let all = self.nodes.indexes();
        let status = |index: usize| self.nodes.admin(index).status();
        let newest = all
            .iter()
            .filter_map(|index| status(*index)["revision"].as_u64())
            .max();
        until_true(
            "all nodes have the newest config, and agree on a leader",
            || {
                let statuses: Vec<_> = all.iter().copied().map(status).collect();
                let agree = |status: &Value| {
                    status["revision"].as_u64() >= newest
                        && status["quorum"] == true
                        && status["leader"] == statuses[0]["leader"]
                };
                statuses.iter().all(agree)
            },
        );
        self.measure(Metric::CaughtUp, since);
    }

    /// Adds failed requests, given by their reasons, to the metrics, and prints the first ones.
    pub fn add_failures<'a>(&mut self, reasons: impl Iterator<Item = &'a String>) {
        let mut count = 0_u32;
        for why in reasons {
            if count < 5 {
                println!("  a request failed: {why}");
            }
            count += 1;
        }
        self.metrics.add(Metric::Failed, count.into());
    }

    /// Records the time since `since` for this metric.
    pub fn measure(&mut self, metric: Metric, since: Instant) {
        self.metrics.add(metric, since.elapsed().as_secs_f64());
    }
}

fn route_to_breakable(admin: &Admin, targets: &Targets) {
    let addresses: Vec<Value> = targets
        .addresses()
        .map(|address| json!({"address": address.to_string()}))
        .collect();
    let document = json!({
        "version": 1,
        "upstreams": {"breakable": {"targets": addresses, "timeout": {"response": "300ms"}}},
        "routes": {
            "breakable": {"match": [{"path": {"prefix": BREAKABLE}}], "upstream": "breakable"},
        },
    });
    let body = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &body);
}

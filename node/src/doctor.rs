//! Runs diagnostic checks on this node: once a minute, on demand, and after each slice while an
//! incident is open. Each check has its own file.
//!
//! A *slice* is the 3 s interval in which traffic is counted. An *incident* is a rise of errors or
//! latency on a route.
//!
//! A new check needs a row in `ProblemKind` and in [`CHECKS`]. Only `settings` compares the answers
//! of several nodes. `teams` decides what a team learns of its problems. Code decides by the
//! `ProblemSubject` and the slots of an `Advice`, never by a text.

mod backups;
mod canaries;
mod causes;
mod certificates;
mod clocks;
mod cluster;
mod config;
mod damaged_files;
mod dependents;
mod disk;
mod earlier;
mod files;
mod floating_ips;
mod held;
mod limit_keys;
mod members;
mod names;
mod outages;
mod providers;
mod refusals;
mod registries;
mod revisions;
mod routes;
mod settings;
mod sinks;
mod stored;
mod targets;
mod teams;
mod unprotected;
mod unsafe_traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use base::clock::Timestamp;
use gateway_proxy::Registry;
use model::{
    Config, NodeId,
    api::{FoundProblem, ProblemKind, Severity},
};
use parking_lot::Mutex;
use prometheus::{IntGaugeVec, Opts};
use raft::{Fault, Followers};
use serde::{Deserialize, Serialize};
use traffic::SLICE;

pub(crate) use self::{
    cluster::report,
    routes::{AcceptWithin, ROUTES_MAX, RecentTraffic},
    sinks::FailingWebhooks,
};
use self::{
    config::Lag, disk::SyncWindow, outages::Outages, refusals::RecentClients, routes::Incidents,
};
use crate::{
    cluster::{
        handle::ClusterHandle,
        queries::{PeerQuery, Responders},
        reachability::Quorum,
    },
    node::Node,
    tasks::certificates::Expiries,
};

/// How long after the end of a slice the node judges it. All nodes must have counted it by then.
pub(crate) const JUDGE_DELAY_MS: u64 = 400;
/// The number of slices between two complete checks.
const SLICES_PER_FULL_CHECK: u32 = 20;
/// Time limit for fetching the follower status from the leader.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for reading from the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of targets or DNS names that a problem lists.
const NAMED_MAX: usize = 3;
/// The maximum number of problems that one check reports for a team. The problems of all teams
/// share one response.
const TEAM_PROBLEMS_MAX: usize = 20;

/// Everything that the checks read.
struct CheckContext<'a> {
    doctor: &'a Doctor,
    node: &'a Node,
    cluster: &'a ClusterHandle,
    /// How long ago the members answered the leader. `None` if that is not known.
    followers: Option<Followers>,
    /// `None` if the disk does not answer.
    space: Option<disk::Space>,
    now_ms: u64,
}

impl CheckContext<'_> {
    /// True if the cluster accepts changes, as far as this node knows.
    fn has_quorum(&self) -> bool {
        Quorum::is_held(
            self.cluster,
            &self.cluster.consensus.status(),
            self.followers.as_ref(),
        )
    }
}

/// All checks of a single node.
const CHECKS: [fn(&CheckContext<'_>) -> Vec<FoundProblem>; 26] = [
    members::check,
    members::check_voters,
    members::check_crash,
    config::check,
    config::check_served_files,
    stored::check,
    damaged_files::check,
    floating_ips::check,
    floating_ips::check_standbys,
    names::check,
    held::check,
    targets::check,
    providers::check,
    registries::check,
    refusals::check_routes,
    refusals::check_connections,
    limit_keys::check,
    unprotected::check,
    unsafe_traffic::check,
    canaries::check,
    sinks::check,
    certificates::check,
    backups::check,
    disk::check,
    files::check,
    clocks::check,
];

/// The result of running all checks on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CheckReport {
    #[serde(deserialize_with = "earlier::read_problems")]
    pub(crate) problems: Vec<FoundProblem>,
    /// The settings that should be the same on all nodes, as text.
    pub(crate) settings: BTreeMap<String, String>,
    /// True if the check of the stored objects has not finished, so that problems may be missing.
    pub(crate) is_incomplete: bool,
    /// The routes that seem to have more errors, but exceed the limit of [`ROUTES_MAX`].
    #[serde(default)]
    pub(crate) unjudged_routes: BTreeSet<String>,
}

/// Asks a node to run all checks.
#[derive(Serialize, Deserialize)]
pub(crate) struct Examine;

impl PeerQuery for Examine {
    const NAME: &'static str = "problems";
    type Answer = CheckReport;
}

/// Adds the responders for the queries of the doctor.
pub(crate) fn add_responders(responders: &mut Responders, doctor: &Arc<Doctor>, node: &Arc<Node>) {
    responders.add(&(doctor.clone(), node.clone()), respond);
    responders.add(&node.traffic, routes::respond);
    responders.add(&(doctor.clone(), node.clone()), routes::accept);
    responders.add(&(doctor.clone(), node.clone()), routes::accept_within);
}

async fn respond(
    (doctor, node): (Arc<Doctor>, Arc<Node>),
    _: Examine,
) -> Result<CheckReport, String> {
    let cluster = node.cluster.require()?;
    Ok(doctor.examine(&node, &cluster).await)
}

/// Tracks the current problems of the node.
pub(crate) struct Doctor {
    /// For each kind of problem, 1 while this node has one.
    gauge: IntGaugeVec,
    critical_gauge: IntGaugeVec,
    incidents: Mutex<Incidents>,
    analyses: Arc<Mutex<routes::Analyses>>,
    unjudged_routes: Mutex<BTreeSet<String>>,
    outages: Mutex<Outages>,
    unprotected: Mutex<unprotected::LastSearch>,
    recent_clients: Mutex<RecentClients>,
    /// When each current problem was first seen, by kind and subject, in Unix milliseconds.
    since_ms: Mutex<BTreeMap<(ProblemKind, String), u64>>,
    expiries: Mutex<Expiries>,
    lag: Mutex<Lag>,
    syncs: Mutex<SyncWindow>,
    stored: stored::StoredObjects,
    /// The problems for the chunks whose last repair has failed.
    damaged_files: Mutex<Vec<FoundProblem>>,
    /// When the node started after an unclean end, in milliseconds since the Unix epoch.
    pub(crate) recovered_ms: OnceLock<u64>,
    pub(crate) webhooks: FailingWebhooks,
    /// The canaries with an overdue step, as this node last found them while it was the leader.
    pub(crate) waiting_canaries: Mutex<Vec<FoundProblem>>,
}

impl Doctor {
    /// Registers the metrics.
    ///
    /// # Errors
    /// Fails if the registry already has a metric with this name.
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let register = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["problem"])?;
            for problem in ProblemKind::ALL {
                gauge.with_label_values(&[problem.as_str()]).set(0);
            }
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, prometheus::Error>(gauge)
        };
        Ok(Self {
            gauge: register(
                "phalanx_problem",
                "1 while the node finds a problem of this kind: see `gwctl doctor`.",
            )?,
            critical_gauge: register(
                "phalanx_problem_critical",
                "1 while a problem of this kind is critical.",
            )?,
            incidents: Mutex::default(),
            analyses: Arc::default(),
            unjudged_routes: Mutex::default(),
            outages: Mutex::default(),
            unprotected: Mutex::default(),
            recent_clients: Mutex::default(),
            since_ms: Mutex::default(),
            expiries: Mutex::default(),
            lag: Mutex::default(),
            syncs: Mutex::default(),
            stored: stored::StoredObjects::default(),
            damaged_files: Mutex::default(),
            recovered_ms: OnceLock::new(),
            webhooks: FailingWebhooks::default(),
            waiting_canaries: Mutex::default(),
        })
    }

    /// Runs all checks.
    async fn examine(&self, node: &Node, cluster: &ClusterHandle) -> CheckReport {
        let measuring = read_disk(cluster, disk::measure_space(node.settings.data.clone()));
        let (followers, space, are_objects_checked) = tokio::join!(
            cluster.consensus.followers(FOLLOWERS_TIMEOUT),
            measuring,
            self.stored.refresh(node)
        );
        let context = CheckContext {
            doctor: self,
            node,
            cluster,
            followers,
            space: space.flatten(),
            now_ms: Timestamp::now().as_millis(),
        };

        let problems = CHECKS.iter().flat_map(|check| check(&context)).collect();
        let problems = self.track_problems(problems, cluster.identity.node_id, context.now_ms);
        CheckReport {
            problems,
            settings: settings::shared(&node.settings),
            is_incomplete: !are_objects_checked,
            unjudged_routes: self.unjudged_routes.lock().clone(),
        }
    }

    /// Adds the first-seen time to each problem, adds the incidents and ended outages, and updates
    /// the metrics.
    fn track_problems(
        &self,
        mut problems: Vec<FoundProblem>,
        me: NodeId,
        now_ms: u64,
    ) -> Vec<FoundProblem> {
        let mut first_seen = self.since_ms.lock();
        first_seen.retain(|(kind, subject), _| is_listed(&problems, *kind, subject));
        for problem in &mut problems {
            let key = (problem.problem, problem.subject.clone());
            problem.since_ms = *first_seen.entry(key).or_insert(now_ms);
        }

        routes::add_problems(&mut self.incidents.lock(), &mut problems);
        self.outages.lock().add_to(&mut problems);
        self.update_metrics(&problems);

        for problem in &mut problems {
            problem.nodes = vec![me];
        }
        problems
    }

    fn update_metrics(&self, problems: &[FoundProblem]) {
        for kind in ProblemKind::ALL {
            // The worst severity compares as the smallest.
            let worst_severity = problems
                .iter()
                .filter(|problem| problem.problem == *kind && problem.ended_ms.is_none())
                .map(|problem| problem.severity)
                .min();
            self.gauge
                .with_label_values(&[kind.as_str()])
                .set(worst_severity.is_some().into());
            self.critical_gauge
                .with_label_values(&[kind.as_str()])
                .set((worst_severity == Some(Severity::Critical)).into());
        }
    }
}

/// True if the list has a problem with this kind and subject.
fn is_listed(problems: &[FoundProblem], kind: ProblemKind, subject: &str) -> bool {
    problems
        .iter()
        .any(|problem| problem.problem == kind && problem.subject == subject)
}

/// Returns at most `max` items of the platform, and [`TEAM_PROBLEMS_MAX`] of each team. With a
/// shared limit, a team could count the problems of other owners. `name_of` returns the name of an
/// item's object.
fn take_per_owner<T>(
    items: impl IntoIterator<Item = T>,
    max: usize,
    config: &Config,
    name_of: impl Fn(&T) -> &str,
) -> Vec<T> {
    let mut counts = BTreeMap::<Option<String>, usize>::new();
    let mut taken = Vec::new();
    for item in items {
        let team = config.owner(name_of(&item)).team().map(str::to_owned);
        let limit = if team.is_some() {
            TEAM_PROBLEMS_MAX
        } else {
            max
        };
        let count = counts.entry(team).or_default();
        if *count < limit {
            *count += 1;
            taken.push(item);
        }
    }
    taken
}

/// Lists the first names in a sentence, such as `a, b, c and 2 more`.
fn list_names(names: &[String]) -> String {
    base::text::list_first(names, NAMED_MAX)
}

/// Awaits a read, or returns `None` if the disk hangs. The report must not hang with it. A disk
/// that is known to be stalled is not read at all, because each read would block another thread.
async fn read_disk<T>(cluster: &ClusterHandle, reading: impl Future<Output = T>) -> Option<T> {
    let fault = cluster.consensus.fault(cluster.identity.node_id);
    if matches!(fault, Some(Fault::Stalled(_))) {
        return None;
    }
    tokio::time::timeout(DISK_TIMEOUT, reading).await.ok()
}

/// Returns the time until all nodes have counted the current slice.
fn until_next_slice() -> Duration {
    const SLICE_MS: u64 = SLICE.as_secs() * 1_000;
    // A timer can fire just before the wall clock has reached its time.
    const TIMER_SLACK_MS: u64 = 50;

    // A check is due `JUDGE_DELAY_MS` after each multiple of `SLICE_MS`.
    let since_due_ms = (Timestamp::now().as_millis() + SLICE_MS - JUDGE_DELAY_MS) % SLICE_MS;
    Duration::from_millis(SLICE_MS - since_due_ms + TIMER_SLACK_MS)
}

/// Examines the node at intervals.
pub(crate) async fn watch(doctor: Arc<Doctor>, node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let cluster = &*cluster;
    let mut slices = 0;
    loop {
        tokio::time::sleep(until_next_slice()).await;
        config::track_lag(&doctor, &node, cluster);
        outages::track(&doctor, &node, cluster);
        refusals::track(&doctor, &node);

        slices += 1;
        let is_full_check_due = slices % SLICES_PER_FULL_CHECK == 0;
        if is_full_check_due {
            disk::advance_window(&doctor, cluster);
        }

        let has_incident = routes::update(&doctor, &node, cluster).await;
        if has_incident || is_full_check_due {
            routes::find_outliers(&doctor, &node, cluster).await;
            let problems = doctor.examine(&node, cluster).await.problems;
            for problem in problems {
                tracing::debug!(
                    problem = problem.problem.as_str(),
                    what = problem.what,
                    next = problem.next.as_str(),
                    "the node has a problem"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_keeps_its_first_time_until_it_is_gone() {
        let registry = Registry::new();
        let doctor = Doctor::new(&registry).unwrap();
        let found = || {
            vec![FoundProblem::new(
                ProblemKind::TargetsOut,
                model::api::ProblemSubject::object(model::Kind::Upstream, "orders"),
                "",
                "",
                "",
            )]
        };
        let metric = || {
            let text = prometheus::TextEncoder::new()
                .encode_to_string(&registry.gather())
                .unwrap();
            text.contains("phalanx_problem{problem=\"TargetsOut\"} 1")
        };
        assert!(!metric());
        assert_eq!(doctor.track_problems(found(), NodeId(1), 7)[0].since_ms, 7);
        assert_eq!(doctor.track_problems(found(), NodeId(1), 9)[0].since_ms, 7);
        assert!(metric());
        assert!(doctor.track_problems(Vec::new(), NodeId(1), 10).is_empty() && !metric());
        assert_eq!(
            doctor.track_problems(found(), NodeId(1), 11)[0].since_ms,
            11
        );
    }

    #[test]
    fn the_number_of_a_teams_problems_says_nothing_about_other_owners() {
        let config = Config::default().with_ops(&["pay", "web"].map(|team| model::Op::Put {
            kind: model::Kind::Team,
            name: model::Name::new(team).unwrap(),
            doc: b"{}".as_slice().into(),
        }));
        for others in [0_usize, 5, 60] {
            let mut names = Vec::new();
            for (prefix, count) in [("own-", others), ("pay.", others), ("web.", 60)] {
                names.extend((0..count).map(|number| format!("{prefix}{number}")));
            }
            let taken = take_per_owner(names, 50, &config, String::as_str);
            let count = |prefix: &str| taken.iter().filter(|name| name.starts_with(prefix)).count();
            assert_eq!(count("web."), TEAM_PROBLEMS_MAX);
            assert_eq!(count("own-"), others.min(50));
        }
    }
}

//! The JSON of the problems that nodes find in themselves and in the cluster.

mod advice;
mod subject;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    advice::{Advice, AdviceSlot},
    subject::ProblemSubject,
};
use crate::{Kind, Name, NodeId, Revision, rollout::Reason};

/// The maximum number of objects in [`FoundProblem::involves`].
const INVOLVED_MAX: usize = 20;

crate::operations! {
    /// List the problems of the cluster, each with the next step.
    ListProblems: GET "/v1/problems", Viewer => 200 ProblemReport, admits_teams = true,
        works_locally_when_removed = true;
    /// End the problem of a route's traffic: its present traffic counts as usual from now on.
    AcceptTraffic {
        /// The name of the route.
        pub route: Name,
    }: POST "/v1/problems/{route}/accept", Operator => 204, admits_teams = true;

    /// Send a test notification to a sink of the type `webhook`.
    TestSink {
        /// The name of the sink.
        pub name: Name,
    }: POST "/v1/sinks/{name}/test", Operator => 200 SinkTestResult;
}

/// The result of a test notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SinkTestResult {
    /// Why no node could deliver the notification. Missing if the receiver has answered with 2xx.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

macro_rules! problems {
    ($($problem:ident $description:literal;)*) => {
        /// The kinds of problems that a node looks for.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
        )]
        pub enum ProblemKind {
            $(#[doc = $description] $problem,)*
            /// A kind that only a newer node knows. The texts of the problem describe it.
            #[serde(other)]
            Other,
        }

        impl ProblemKind {
            /// All kinds that this build looks for, the most urgent first.
            pub const ALL: &'static [Self] = &[$(Self::$problem),*];

            /// The name in metrics and in the admin API.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$problem => stringify!($problem),)*
                    Self::Other => "Other",
                }
            }
        }
    };
}

problems! {
    NoQuorum "No majority of the nodes answers and can store changes.";
    NodeDown "A member has not been heard for 10 seconds.";
    NodeCrashed "A node has started after a crash, a kill or a power failure.";
    DiskFault "The disk of a member hangs, fails, or was rolled back.";
    ConfigStuck "A node does not use the newest config, or a stored object can't be served or \
                 would now be refused.";
    FileBroken "The last save of the files of `gwnode serve` has errors.";
    FilesDamaged "Files of a site, a schema or a rule set are damaged, and no node has a copy.";
    FloatingIpDown "No node can hold a floating IP, or another machine answers for it.";
    FloatingIpAtRisk "Only one node can hold a floating IP, or a node can't because it misses \
                      targets.";
    NameUnresolved "The DNS name or the port name of a target is unknown, or the name server \
                    fails.";
    TargetsOut "Targets of an upstream are ejected or unhealthy, or their requests fail.";
    TargetsHeld "An upstream keeps targets that have all vanished at once from their source.";
    ProviderDown "An identity provider can't be reached, or refuses the gateway.";
    RegistryDown "A registry can't be reached, hangs, refuses the node, or sends unreadable \
                  answers.";
    ErrorsUp "Errors, 4xx, redirects or slow responses have replaced the successful responses of \
              routes.";
    LimitRefuses "A limit refuses most requests of a route, or most new connections of a node.";
    UnsafeTraffic "Routes refuse traffic that would be unsafe to serve, until a setting, a route \
                   or a client is corrected.";
    RouteBypassed "Requests get past the protection of a route, a requirement or mTLS.";
    CanaryFailed "The canary of a route was worse than its upstream, or was aborted.";
    CanaryWaits "A step of a canary has lasted three times as long as planned.";
    LimitsCutOff "The rate limits of another node do not arrive.";
    LimitKeysFull "Rate limits or quotas are counted less exactly, because the table of keys \
                   is full.";
    SinkBehind "A sink does not take its data, or not fast enough.";
    HandshakesFail "Clients or targets refuse a certificate, or a host has lost its certificate.";
    CertificateEnds "A certificate expires soon, has expired, or can't be renewed.";
    FewVoters "The cluster has several nodes, but too few may vote to tolerate a failure.";
    BackupFailed "A node can't write its scheduled backup.";
    DiskFull "Little space is left on a disk.";
    DiskSlow "Writes to a disk take long.";
    FewFiles "The system allows fewer open files than the connections need.";
    ClockOff "The clocks of two members differ.";
    SettingsDiffer "The settings of two members differ.";
}

/// How urgent a problem is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The problem harms clients, or the cluster has lost a node or its quorum.
    Critical,
    /// Clients are not affected yet, or only one consumer with few requests is.
    Warning,
}

/// The requests to a problem's routes that fail, are refused or are slow. Shares are from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Impact {
    /// The responses that have replaced successes: `errors`, `client_errors`, `redirects` or
    /// `slow`.
    pub symptom: Reason,
    /// The share before the problem.
    pub usual: f64,
    /// The share now.
    pub share: f64,
    /// The highest share so far.
    pub peak: f64,
    /// The harmed requests per second above the usual share, in the last minute of the problem.
    pub harmed_per_s: f64,
}

/// A problem with one cause, and what to do about it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FoundProblem {
    /// The kind of problem.
    pub problem: ProblemKind,
    /// How urgent the problem is, or was.
    pub severity: Severity,
    /// `about` as a text, for example the name of an upstream. It distinguishes the problems of one
    /// kind, and is empty if there is only one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// What the problem is about.
    #[serde(default)]
    pub about: ProblemSubject,
    /// Up to 20 further objects, such as the upstreams that use a DNS name, or further revisions
    /// that have caused the problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub involves: Vec<ProblemSubject>,
    /// The problem, in one sentence.
    pub what: String,
    /// The effect on clients.
    pub clients: String,
    /// The next step.
    #[serde(flatten)]
    pub next: Advice,
    /// When a node found the problem first, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When the routes recovered, or the node started again. Such a problem stays in the list for
    /// 15 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The affected routes. With `impact`, the route with the most harmed requests comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Name>,
    /// Set if the traffic of the routes has become worse.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// Set if only this consumer is harmed. The shares in `impact` then count only its requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Name>,
    /// The revision that has caused the problem. Reverting it should help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The nodes that have found it.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
}

impl FoundProblem {
    /// Creates a warning without routes, time and nodes. `about` distinguishes problems of one
    /// kind.
    pub fn new(
        problem: ProblemKind,
        about: ProblemSubject,
        what: impl Into<String>,
        clients: impl Into<String>,
        next: impl Into<Advice>,
    ) -> Self {
        Self {
            problem,
            severity: Severity::Warning,
            subject: about.to_text(problem),
            about,
            involves: Vec::new(),
            what: what.into(),
            clients: clients.into(),
            next: next.into(),
            since_ms: 0,
            ended_ms: None,
            routes: Vec::new(),
            impact: None,
            consumer: None,
            revision: None,
            nodes: Vec::new(),
        }
    }

    /// Adds an object to `involves`.
    pub fn involve(&mut self, kind: Kind, name: impl AsRef<str>) {
        let object = ProblemSubject::object(kind, name);
        if self.involves.len() < INVOLVED_MAX && !self.involves.contains(&object) {
            self.involves.push(object);
        }
    }

    /// Blames a revision. Appends `lead_in` and the command that reverts it to the next step.
    pub fn advise_revert(&mut self, lead_in: &str, revision: Revision) {
        self.revision = Some(revision);
        self.next += lead_in;
        self.next
            .push_slot(AdviceSlot::Revert, &format!("gwctl revert {revision}"));
    }

    /// Makes the problem critical.
    #[must_use]
    pub fn critical(self) -> Self {
        Self {
            severity: Severity::Critical,
            ..self
        }
    }
}

/// The problems that the nodes have found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemReport {
    /// The problems, the most urgent first. Problems that have ended come last.
    pub problems: Vec<FoundProblem>,
    /// The number of kinds of problems that were looked for.
    pub checks: usize,
    /// The nodes that have answered.
    pub nodes: Vec<NodeId>,
    /// The nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
    /// Advice that is no problem, such as how to finish an upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_of_an_unknown_kind_keeps_its_texts() {
        let about = ProblemSubject::Cluster;
        let problem = FoundProblem::new(ProblemKind::DiskFull, about, "what", "clients", "next");
        let mut json = serde_json::to_value(&problem).unwrap();
        json["problem"] = "OfALaterRelease".into();
        let read: FoundProblem = serde_json::from_value(json).unwrap();
        assert_eq!(
            read,
            FoundProblem {
                problem: ProblemKind::Other,
                ..problem
            }
        );
    }
}

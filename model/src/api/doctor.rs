//! The JSON of the problems that nodes find in themselves and in the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeId;

crate::operations! {
    /// List the problems of the cluster, each with the next step.
    ListProblems: GET "/v1/problems", Viewer => 200 ProblemReport;
}

macro_rules! problems {
    ($($problem:ident $description:literal;)*) => {
        /// The kinds of problems that a node looks for.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        pub enum ProblemKind {
            $(#[doc = $description] $problem,)*
        }

        impl ProblemKind {
            /// All kinds, the most urgent first.
            pub const ALL: &'static [Self] = &[$(Self::$problem),*];

            /// The name in metrics and in the admin API.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$problem => stringify!($problem),)* }
            }
        }
    };
}

problems! {
    NoQuorum "No majority of the nodes answers and can store changes.";
    NodeDown "A member has not been heard for a minute.";
    DiskFault "The disk of a member hangs, fails, or was rolled back.";
    ConfigStuck "A node does not use the newest config.";
    TargetsOut "Targets of an upstream are ejected or unhealthy.";
    ErrorsUp "The errors or times of a route have risen.";
    LimitsCutOff "The rate limits of another node do not arrive.";
    SinkBehind "A sink does not take its data, or not fast enough.";
    CertificateEnds "A certificate expires soon.";
    DiskFull "Little space is left on a disk.";
    DiskSlow "Writes to a disk take long.";
    FewFiles "The system allows fewer open files than the connections need.";
    ClockOff "The clocks of two members differ.";
    SettingsDiffer "The settings of two members differ.";
}

/// A problem, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FoundProblem {
    /// The kind of problem.
    pub problem: ProblemKind,
    /// The affected part, for example the name of an upstream. Empty if there is only one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// The problem, in one sentence.
    pub what: String,
    /// The effect on clients.
    pub clients: String,
    /// The next step.
    pub next: String,
    /// When a node found the problem first, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The nodes that have found it.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
}

/// The problems that the nodes have found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemReport {
    /// The problems, the most urgent first.
    pub problems: Vec<FoundProblem>,
    /// The number of kinds of problems that were looked for.
    pub checks: usize,
    /// The nodes that have answered.
    pub nodes: Vec<NodeId>,
    /// The nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

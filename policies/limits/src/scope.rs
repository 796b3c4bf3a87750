//! Whether nodes share the counts of a limit, and what isolated nodes do.

use limits::Scope;
use model::Code;
use policy::{Exchange, Isolation, Refusal, Violations};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::reasons;

/// Whether nodes count together.
#[derive(Debug, Deserialize, JsonSchema, Clone, Copy, Default, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(super) enum Counting {
    /// Each node has a limit of its own.
    Node,
    /// All nodes share one limit.
    #[default]
    Cluster,
}

/// What nodes do while they are partitioned from the majority of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(super) enum OnPartition {
    /// The nodes that still reach each other admit the rest of the limit.
    #[default]
    Local,
    /// They refuse all requests with 503.
    Deny,
}

impl OnPartition {
    /// Returns the isolation in which a limit refuses all requests.
    pub(super) fn refuses_in(self) -> Option<Isolation> {
        match self {
            Self::Local => None,
            Self::Deny => Some(Isolation::NoDatagrams),
        }
    }
}

impl Counting {
    /// Compiles the scope.
    pub(super) fn compile(
        self,
        on_partition: Option<OnPartition>,
        violations: &mut Violations,
    ) -> Scope {
        if self == Self::Cluster {
            return Scope::Cluster;
        }
        if on_partition.is_some() {
            let message =
                "needs scope: cluster. Nodes that count separately do not depend on each other";
            violations.add("on_partition", message.to_owned());
        }
        Scope::Node
    }
}

/// Decides whether a node may admit requests without the counts of the other nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionRule {
    scope: Scope,
    on_partition: OnPartition,
}

impl PartitionRule {
    pub(super) fn new(scope: Scope, on_partition: Option<OnPartition>) -> Self {
        Self {
            scope,
            on_partition: on_partition.unwrap_or_default(),
        }
    }

    /// Refuses a request for a shared limit if this node was removed, or if it is isolated and the
    /// policy has `on_partition: deny`.
    pub(super) fn check(self, exchange: &Exchange<'_>) -> Result<(), Refusal> {
        let is_denied =
            self.on_partition == OnPartition::Deny && exchange.rates.limiter().is_isolated();
        let is_removed = self.scope == Scope::Cluster && exchange.freshness.is_removed();
        if is_denied || is_removed {
            return Err(unavailable());
        }
        Ok(())
    }
}

/// Returns the refusal of a node that can't count together with the others.
pub(super) fn unavailable() -> Refusal {
    let text = "Rate limits can't be checked at the moment. Try again later.";
    Refusal::new(Code::Unavailable, reasons::PARTITIONED, text)
}

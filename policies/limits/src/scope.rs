//! Whether nodes share the counts of a limit, and what isolated nodes do.

use limits::Scope;
use model::Code;
use policy::{Exchange, Refusal, Violations, parse_part};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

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

/// Reads the field `on_partition`. A stored policy can have the removed value `share`, which now
/// means `local`. An alias of serde would offer that value in error messages.
pub(super) fn read_on_partition<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<OnPartition>, D::Error> {
    let value = serde_json::Value::deserialize(from)?;
    if value == "share" {
        return Ok(Some(OnPartition::Local));
    }
    parse_part(&value)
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

impl OnPartition {
    /// Refuses a request if this node is isolated and the policy refuses requests in this case.
    pub(super) fn check(self, exchange: &Exchange<'_>) -> Result<(), Refusal> {
        if self == Self::Deny && exchange.rates.limiter().is_isolated() {
            let text = "Rate limits can't be checked at the moment. Try again later.";
            return Err(Refusal::new(Code::Unavailable, reasons::PARTITIONED, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stored_share_is_read_as_local_and_no_error_offers_it() {
        assert_eq!(
            read_on_partition(json!("share")).unwrap(),
            Some(OnPartition::Local)
        );
        assert_eq!(
            read_on_partition(json!("deny")).unwrap(),
            Some(OnPartition::Deny)
        );
        let error = read_on_partition(json!("other")).unwrap_err().to_string();
        assert!(!error.contains("share"), "{error}");
    }
}

//! Explains why an authenticated caller is refused, or is in no group.

use expression::{COST_ON_WORKER, Value};
use policy::{Exchange, Reason};

use super::{
    ClaimedIdentity, Identity,
    claims::{ClaimFacts, ConsumerClaim},
};
use crate::{
    reasons,
    sentence::{list, quoted},
};

impl Identity {
    /// Explains why these claims match no configured group, or returns `None` if they match one.
    pub(crate) fn explain_groups(&self, exchange: &Exchange<'_>, claims: &Value) -> Option<String> {
        if let Err(failure) = self
            .groups
            .as_ref()?
            .run(&ClaimFacts(claims), COST_ON_WORKER)
        {
            return Some(format!("`groups` has failed: {failure}"));
        }

        let named = self.claimed_groups(claims);
        let are_unknown = !named.is_empty()
            && named
                .iter()
                .all(|text| exchange.directory.group(text).is_none());
        are_unknown.then(|| {
            format!(
                "no group has the name or alias {}",
                list(named.iter().map(|text| quoted(text)), "or")
            )
        })
    }

    /// Explains why a request with these claims was refused.
    pub(crate) fn explain(
        &self,
        exchange: &Exchange<'_>,
        found: &ClaimedIdentity,
        reason: Reason,
    ) -> Option<String> {
        let text = match (reason, &found.consumer) {
            (reasons::GROUPS_OMITTED, _) => {
                "the identity provider has left out the groups, because the caller has too many"
            }
            (reasons::TOKEN_REVOKED, _) => {
                "a revocation refuses the token: see `gwctl revocation list`"
            }
            (_, Some(ConsumerClaim::Named(name))) => {
                return explain_consumer(exchange, name, reason);
            }
            (reasons::CONSUMER_UNKNOWN, _) => {
                "`consumer` gives no text for the claims of this caller"
            }
            _ => return None,
        };
        Some(text.to_owned())
    }
}

/// Explains why the consumer was refused. `named` is its name or an alias.
pub(crate) fn explain_consumer(
    exchange: &Exchange<'_>,
    named: &str,
    reason: Reason,
) -> Option<String> {
    let named = quoted(named);
    Some(match reason {
        reasons::CONSUMER_UNKNOWN => format!("no consumer has the name or alias {named}"),
        Reason::ConsumerDisabled => format!("the consumer {named} is disabled"),
        Reason::ConsumerDiffers => {
            let other = exchange.caller.as_ref()?.consumer.as_ref()?;
            format!("the caller is the consumer {named}, but an earlier policy has found `{other}`")
        }
        _ => return None,
    })
}

//! Explains which rule decided a request.

use std::{collections::BTreeSet, fmt};

use expression::EvalError;
use model::credential;
use policy::{Exchange, addresses::Addresses};

use super::{
    Authorize, Denial, IfUndecidable, Mismatch, Objection, Rule, TooManyMethods, consumer_name,
};
use crate::sentence::{list, quoted};

/// The maximum number of rules in an explanation.
const RULES_MAX: usize = 10;

impl Authorize {
    /// Returns the address list by which a rule of `deny` matches, or the lists of the rules of
    /// `allow` that lack the client's address.
    pub(super) fn refusing_lists(&self, exchange: &Exchange<'_>, denial: &Denial<'_>) -> Vec<&str> {
        match denial {
            Denial::Deny(index, None) => Vec::from_iter(self.deny[*index].list_with(exchange)),
            Denial::NotAllowed(_) if let Some(client) = exchange.client.allowable() => {
                let rules = self.allow.iter().flatten();
                let fields = rules.filter_map(|rule| rule.addresses.as_ref());
                let lacking = fields.filter(|addresses| !addresses.contains(client));
                let names: BTreeSet<&str> = lacking.flat_map(Addresses::list_names).collect();
                names.into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Explains which rule decides the request, or why none does.
    pub(super) fn explain_decision(&self, exchange: &Exchange<'_>) -> String {
        // With method overrides, a target may act on another method. Find the first refused one.
        let method_if_refused = |method: &str| {
            let is_refused = self.check(exchange, method).is_err();
            is_refused.then(|| method.to_owned())
        };
        match self.find_for_methods(exchange, method_if_refused) {
            Ok(Some(method)) if method != exchange.method.as_str() => {
                let rule = self.explain_decision_for(exchange, &method);
                format!("a target can read the method as {method}, and then {rule}")
            }
            Ok(_) => self.explain_decision_for(exchange, exchange.method.as_str()),
            Err(TooManyMethods) => Denial::TooManyMethods.to_string(),
        }
    }

    fn explain_decision_for(&self, exchange: &Exchange<'_>, method: &str) -> String {
        if let Err(Objection::Denied(denial)) = self.check(exchange, method)
            && let Denial::Deny(index, undecided) = denial
        {
            let list = self.deny[index].list_with(exchange);
            let cause = undecided
                .map(|field| format!(", because {}", field.describe(exchange, method)))
                .or_else(|| Some(format!(", because the client is in address list {}", list?)));
            return format!("`deny[{index}]` refuses it{}", cause.unwrap_or_default());
        }

        let Some(allow) = &self.allow else {
            return "no rule of `deny` matches".to_owned();
        };
        let mismatches: Vec<Option<String>> = allow
            .iter()
            .map(|rule| rule.explain_mismatch(exchange, method))
            .collect();
        // The first rule without a mismatch accepts the request.
        if let Some(index) = mismatches.iter().position(Option::is_none) {
            return format!("`allow[{index}]` accepts it");
        }

        let left_out = mismatches.len().saturating_sub(RULES_MAX);
        let reasons: Vec<String> = mismatches
            .into_iter()
            .flatten()
            .take(RULES_MAX)
            .enumerate()
            .map(|(index, why)| format!("`allow[{index}]`: {why}"))
            .collect();
        let more = if left_out > 0 {
            format!("; and {left_out} more")
        } else {
            String::new()
        };
        format!("no rule of `allow` matches: {}{more}", reasons.join("; "))
    }
}

impl Rule {
    /// Returns the address list of the rule that has the client.
    fn list_with(&self, exchange: &Exchange<'_>) -> Option<&str> {
        self.addresses.as_ref()?.list_with(&exchange.client)
    }

    /// Explains why the rule does not match a request, or returns `None` if it does.
    fn explain_mismatch(&self, exchange: &Exchange<'_>, method: &str) -> Option<String> {
        let address = exchange.client.allowable();
        if let Some(mismatch) = self.mismatch(exchange, method, address, IfUndecidable::Differs) {
            let description = mismatch.describe(exchange, method);
            let lists = self
                .addresses
                .as_ref()
                .map_or_default(Addresses::list_names);
            if matches!(mismatch, Mismatch::Addresses) && address.is_some() && !lists.is_empty() {
                let lists = lists.join(" or ");
                return Some(format!(
                    "{description}, which is not in address list {lists}"
                ));
            }
            return Some(description);
        }

        let token = exchange
            .caller
            .as_ref()
            .and_then(|caller| caller.token.as_ref());
        let missing = self
            .scopes
            .iter()
            .filter(|scope| !token.is_some_and(|token| token.scopes.contains(scope)));
        let missing = list(missing.map(|scope| quoted(scope)), "and");
        (!missing.is_empty()).then(|| format!("the token lacks the scope {missing}"))
    }
}

impl Mismatch {
    /// Describes a mismatched field.
    fn describe(&self, exchange: &Exchange<'_>, method: &str) -> String {
        match self {
            Self::Methods => format!("the method is {method}"),
            Self::Groups if exchange.groups().is_empty() => "the caller is in no group".to_owned(),
            Self::Groups => {
                let groups = exchange.groups().iter().map(|group| quoted(group.as_str()));
                format!("the caller is only in {}", list(groups, "and"))
            }
            Self::Consumers => match consumer_name(exchange) {
                Some(consumer) => format!("the caller is `{consumer}`"),
                None => "the caller is no consumer".to_owned(),
            },
            Self::Addresses => exchange.client.describe(),
            Self::UnreadBody => "`when` needs the body".to_owned(),
            Self::AmbiguousBody(ambiguous) | Self::AmbiguousHead(ambiguous) => {
                ambiguous.to_string()
            }
            Self::Failed(error) => format!("`when` has failed: {}", without_literals(error)),
            Self::When => "`when` is false".to_owned(),
        }
    }
}

/// The text for the record of a request. Viewers can read it, so it has no values of the request.
impl fmt::Display for Denial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deny(index, None) => write!(f, "`deny[{index}]` matches"),
            Self::Deny(index, Some(Mismatch::Failed(error))) => {
                write!(
                    f,
                    "`deny[{index}].when` has failed: {}",
                    without_literals(error)
                )
            }
            Self::Deny(index, Some(Mismatch::Addresses)) => {
                write!(
                    f,
                    "`deny[{index}]` may match, because the client's address can't be read"
                )
            }
            Self::Deny(index, Some(_)) => write!(
                f,
                "`deny[{index}]` may match, because the request is ambiguous"
            ),
            Self::Scopes(index, _) => write!(f, "the token lacks a scope of `allow[{index}]`"),
            Self::NotAllowed(None) => f.write_str("no rule of `allow` matches"),
            Self::NotAllowed(Some((index, error))) => {
                let error = without_literals(error);
                write!(
                    f,
                    "no rule of `allow` matches, and `allow[{index}].when` has failed: {error}"
                )
            }
            Self::UnlistedProxy(index) => write!(
                f,
                "`allow[{index}]` needs the client's address, but its proxy is not trusted"
            ),
            Self::TooManyMethods => f.write_str("the request has too many method overrides"),
        }
    }
}

/// Formats an error without the literals of its expression, which viewers must not see.
fn without_literals(error: &EvalError) -> String {
    error.map_quote(credential::hide_in_expression)
}

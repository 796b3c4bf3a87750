//! Applies the rules to a request.

use expression::EvalError;
use policy::{BodyUse, Exchange, message::reading::Ambiguous};

use super::{Authorize, IfUndecidable, Mismatch, Rule};

/// Why the rules don't let a request pass.
pub(super) enum Objection<'p> {
    /// The rules refuse the request.
    Denied(Denial<'p>),
    /// A rule needs the body in this form.
    UnreadBody(BodyUse),
    /// A rule has used an ambiguous member of the body. No other rule can allow the request.
    AmbiguousBody(Ambiguous),
}

/// The rule that refuses a request. The numbers are indexes in `deny` or `allow`.
pub(super) enum Denial<'p> {
    /// A rule of `deny` matches, or has a field that can't be decided.
    Deny(usize, Option<Mismatch>),
    /// A rule of `allow` matches, except for these scopes.
    Scopes(usize, &'p [Box<str>]),
    /// No rule of `allow` matches. Has the first rule whose `when` has failed.
    NotAllowed(Option<(usize, EvalError)>),
    /// The request has too many method overrides to check them all.
    TooManyMethods,
}

impl Authorize {
    /// Checks the request as if it had this method. The first matching rule decides, so the body is
    /// only needed if the request gets as far as a rule that uses it.
    pub(super) fn check(&self, exchange: &Exchange<'_>, method: &str) -> Result<(), Objection<'_>> {
        self.check_deny(exchange, method)?;
        self.check_allow(exchange, method)
    }

    /// Fails if a rule of `deny` matches, or can't be decided.
    fn check_deny(&self, exchange: &Exchange<'_>, method: &str) -> Result<(), Objection<'_>> {
        for (index, rule) in self.deny.iter().enumerate() {
            if !rule.matches_scopes(exchange) {
                continue;
            }
            let undecided_field = match rule.compare(exchange, method, IfUndecidable::Matches)? {
                // The rule has only matched because the client's address is unknown.
                None if rule.addresses.is_some() && exchange.client.exact().is_none() => {
                    Some(Mismatch::Addresses)
                }
                None => None,
                Some(field @ (Mismatch::Failed(_) | Mismatch::AmbiguousHead(_))) => Some(field),
                Some(_) => continue,
            };
            return Err(Objection::Denied(Denial::Deny(index, undecided_field)));
        }
        Ok(())
    }

    /// Fails if the policy has `allow`, and none of its rules matches.
    fn check_allow(&self, exchange: &Exchange<'_>, method: &str) -> Result<(), Objection<'_>> {
        let Some(allow) = &self.allow else {
            return Ok(());
        };

        // For the refusal: the first rule that only lacks scopes, and the first whose `when` fails.
        let mut missing_scopes = None;
        let mut first_error = None;
        for (index, rule) in allow.iter().enumerate() {
            let has_scopes = rule.matches_scopes(exchange);
            if !has_scopes && missing_scopes.is_some() {
                continue;
            }
            match rule.compare(exchange, method, IfUndecidable::Differs)? {
                None if has_scopes => return Ok(()),
                None => missing_scopes = Some(Denial::Scopes(index, &rule.scopes)),
                Some(Mismatch::Failed(error)) => first_error = first_error.or(Some((index, error))),
                Some(_) => {}
            }
        }

        Err(Objection::Denied(
            missing_scopes.unwrap_or(Denial::NotAllowed(first_error)),
        ))
    }
}

impl Rule {
    /// Returns the first field except `scopes` that the request does not match. Fails if the body
    /// prevents a decision.
    fn compare(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        if_undecidable: IfUndecidable,
    ) -> Result<Option<Mismatch>, Objection<'_>> {
        match self.mismatch(exchange, method, if_undecidable) {
            Some(Mismatch::UnreadBody) => Err(Objection::UnreadBody(self.body)),
            Some(Mismatch::AmbiguousBody(ambiguous)) => Err(Objection::AmbiguousBody(ambiguous)),
            mismatch => Ok(mismatch),
        }
    }
}

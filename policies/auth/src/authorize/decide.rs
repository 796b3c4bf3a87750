//! Applies the rules to a request.

use policy::{BodyUse, Exchange, Reason, message::reading::Ambiguous};

use super::{Authorize, IfUndecidable, Mismatch, Rule};

/// Why the rules don't let a request pass.
pub(super) enum Objection<'p> {
    /// The rules refuse the request. It lacks these scopes.
    Denied(Reason, &'p [Box<str>]),
    /// A rule needs the body in this form.
    UnreadBody(BodyUse),
    /// A rule has used an ambiguous member of the body. No other rule can allow the request.
    AmbiguousBody(Ambiguous),
}

impl Authorize {
    /// Checks the request as if it had this method. The first matching rule decides, so the body is
    /// only needed if the request gets as far as a rule that uses it.
    pub(super) fn check(&self, exchange: &Exchange<'_>, method: &str) -> Result<(), Objection<'_>> {
        for rule in &self.deny {
            if rule.matches_scopes(exchange) && rule.matches(exchange, method, IfUndecidable::Matches)? {
                return Err(Objection::Denied(Reason::RuleDenied, &[]));
            }
        }
        let Some(allow) = &self.allow else { return Ok(()) };
        // The scopes of the first rule that matches in all other fields.
        let mut missing: Option<&[Box<str>]> = None;
        for rule in allow {
            let has_scopes = rule.matches_scopes(exchange);
            if (has_scopes || missing.is_none()) && rule.matches(exchange, method, IfUndecidable::Differs)? {
                if has_scopes {
                    return Ok(());
                }
                missing = Some(&rule.scopes);
            }
        }
        let reason = if missing.is_some() { Reason::ScopeMissing } else { Reason::RuleDenied };
        Err(Objection::Denied(reason, missing.unwrap_or_default()))
    }
}

impl Rule {
    /// True if the request matches all fields except `scopes`.
    fn matches(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        doubt: IfUndecidable,
    ) -> Result<bool, Objection<'_>> {
        match self.mismatch(exchange, method, doubt) {
            Some(Mismatch::UnreadBody) => Err(Objection::UnreadBody(self.body)),
            Some(Mismatch::AmbiguousBody(ambiguous)) => Err(Objection::AmbiguousBody(ambiguous)),
            mismatch => Ok(mismatch.is_none()),
        }
    }
}

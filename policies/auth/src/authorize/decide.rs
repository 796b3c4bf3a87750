//! Applies the rules to a request.

use std::net::IpAddr;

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
    /// A rule of `allow` would match the address of an unlisted proxy, or the one that it reports.
    UnlistedProxy(usize),
    /// The request has too many method overrides to check them all.
    TooManyMethods,
}

impl Authorize {
    /// Checks the request as if it had this method. The first matching rule decides, so the body is
    /// only needed if the request gets as far as a rule that uses it.
    pub(super) fn check(&self, exchange: &Exchange<'_>, method: &str) -> Result<(), Objection<'_>> {
        self.check_all_deny(exchange, method, |_| true)?;
        self.check_allow(exchange, method)
    }

    /// Like [`Self::check`], for an open stream. Its body is gone, so a `when` that uses the body
    /// is no reason to end the stream.
    pub(super) fn allows_stream(&self, exchange: &Exchange<'_>, method: &str) -> bool {
        let has_no_body = |rule: &Rule| rule.body == BodyUse::None;
        if self.check_all_deny(exchange, method, has_no_body).is_err() {
            return false;
        }

        let address = exchange.client.allowable();
        let allows =
            |rule: &Rule| match rule.mismatch(exchange, method, address, IfUndecidable::Differs) {
                Some(
                    Mismatch::Methods
                    | Mismatch::Groups
                    | Mismatch::Consumers
                    | Mismatch::Addresses,
                ) => false,
                Some(_) if has_no_body(rule) => false,
                _ => rule.matches_scopes(exchange),
            };
        self.allow
            .as_ref()
            .is_none_or(|rules| rules.iter().any(allows))
    }

    /// Checks the selected rules of `deny`, also with each address that an unlisted proxy reports.
    fn check_all_deny(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        is_selected: impl Fn(&Rule) -> bool,
    ) -> Result<(), Objection<'_>> {
        self.check_deny(exchange, method, exchange.client.exact(), &is_selected)?;
        for &reported in exchange.client.reported() {
            self.check_deny(exchange, method, Some(reported), |rule| {
                is_selected(rule) && rule.reads_address()
            })?;
        }
        Ok(())
    }

    /// Fails if a selected rule of `deny` matches with this client address, or can't be decided.
    fn check_deny(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        address: Option<IpAddr>,
        is_selected: impl Fn(&Rule) -> bool,
    ) -> Result<(), Objection<'_>> {
        for (index, rule) in self.deny.iter().enumerate() {
            if !is_selected(rule) || !rule.matches_scopes(exchange) {
                continue;
            }
            let mismatch = rule.compare(exchange, method, address, IfUndecidable::Matches)?;
            let undecided_field = match mismatch {
                // The rule has only matched because the client's address is unknown.
                None if rule.addresses.is_some() && address.is_none() => Some(Mismatch::Addresses),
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

        let address = exchange.client.allowable();
        // For the refusal: the first rule that only lacks scopes, and the first whose `when` fails.
        let mut missing_scopes = None;
        let mut first_error = None;
        for (index, rule) in allow.iter().enumerate() {
            let has_scopes = rule.matches_scopes(exchange);
            if !has_scopes && missing_scopes.is_some() {
                continue;
            }
            match rule.compare(exchange, method, address, IfUndecidable::Differs)? {
                None if has_scopes => return Ok(()),
                None => missing_scopes = Some(Denial::Scopes(index, &rule.scopes)),
                Some(Mismatch::Failed(error)) => first_error = first_error.or(Some((index, error))),
                Some(_) => {}
            }
        }

        let denial = allow
            .iter()
            .position(|rule| rule.lacks_only_trust(exchange, method))
            .map(Denial::UnlistedProxy)
            .or(missing_scopes)
            .unwrap_or(Denial::NotAllowed(first_error));
        Err(Objection::Denied(denial))
    }
}

impl Rule {
    /// True if the rule would match the address of an unlisted proxy, or the one that it reports.
    fn lacks_only_trust(&self, exchange: &Exchange<'_>, method: &str) -> bool {
        let client = &exchange.client;
        if !client.is_hidden() || !self.reads_address() || !self.matches_scopes(exchange) {
            return false;
        }
        client
            .reported()
            .iter()
            .copied()
            .map(Some)
            .chain([client.exact()])
            .any(|address| {
                self.mismatch(exchange, method, address, IfUndecidable::Differs)
                    .is_none()
            })
    }

    /// Returns the first field except `scopes` that the request does not match. Fails if the body
    /// prevents a decision.
    fn compare(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        address: Option<IpAddr>,
        if_undecidable: IfUndecidable,
    ) -> Result<Option<Mismatch>, Objection<'_>> {
        match self.mismatch(exchange, method, address, if_undecidable) {
            Some(Mismatch::UnreadBody) => Err(Objection::UnreadBody(self.body)),
            Some(Mismatch::AmbiguousBody(ambiguous)) => Err(Objection::AmbiguousBody(ambiguous)),
            mismatch => Ok(mismatch),
        }
    }
}

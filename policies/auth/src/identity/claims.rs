//! Derives the caller's identity from a credential's claims.

use std::sync::Arc;

use expression::{COST_ON_WORKER, Facts, Template, Value};
use http::{HeaderName, HeaderValue};
use policy::caller::AccessToken;

use super::{Identity, binding::Binding};

/// The maximum length of an identity header, in bytes.
const HEADER_BYTES_MAX: usize = 8 * 1024;
/// The maximum number of groups that are read from a credential.
const GROUPS_MAX: usize = 1_000;

/// The identity that a policy's expressions derive from the claims of a credential. Whether its
/// consumer and groups exist is checked for each request.
#[derive(Debug)]
pub(crate) struct ClaimedIdentity {
    pub(super) token: Arc<AccessToken>,
    pub(super) binding: Binding,
    /// `None` if the policy does not ask for a consumer.
    pub(super) consumer: Option<ConsumerClaim>,
    /// The names or aliases of groups, including unknown groups.
    pub(super) groups: Box<[Box<str>]>,
    /// True if the provider has left out the groups because there are too many.
    pub(super) omits_groups: bool,
    /// The headers for targets.
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

/// The consumer that a credential names.
#[derive(Debug)]
pub(super) enum ConsumerClaim {
    /// The name or an alias.
    Named(Box<str>),
    /// The expression has failed, or its value is not a string.
    Unreadable,
}

/// Exposes the claims to expressions.
pub(crate) struct ClaimFacts<'c>(pub(crate) &'c Value);

impl Facts for ClaimFacts<'_> {
    fn value(&self, _: &expression::Name) -> Option<Value> {
        // `claims` is the only variable in the scope.
        Some(self.0.clone())
    }
}

impl Identity {
    /// Evaluates the expressions of the policy for these claims. Revocations use `issuer` if the
    /// claims have no `iss`.
    pub(crate) fn read(&self, claims: Value, issuer: &str) -> ClaimedIdentity {
        self.read_token(AccessToken::new(claims, issuer))
    }

    /// Evaluates the expressions of the policy for the claims of this token.
    pub(crate) fn read_token(&self, token: AccessToken) -> ClaimedIdentity {
        let claims = &token.claims;
        ClaimedIdentity {
            consumer: self.claimed_consumer(claims),
            groups: self.claimed_groups(claims),
            omits_groups: self.omits_groups(claims),
            headers: self.claimed_headers(claims),
            binding: Binding::from_claims(claims),
            token: Arc::new(token),
        }
    }

    fn claimed_consumer(&self, claims: &Value) -> Option<ConsumerClaim> {
        let value = self
            .consumer
            .as_ref()?
            .run(&ClaimFacts(claims), COST_ON_WORKER);
        let text = value.ok().and_then(|value| Some(value.to_text()?.into()));
        Some(text.map_or(ConsumerClaim::Unreadable, ConsumerClaim::Named))
    }

    /// Returns the groups in the claims. There are none if the claim is missing: many providers
    /// leave it out for users without groups.
    pub(super) fn claimed_groups(&self, claims: &Value) -> Box<[Box<str>]> {
        let Some(program) = &self.groups else {
            return Box::default();
        };
        let value = match program.run(&ClaimFacts(claims), COST_ON_WORKER) {
            Ok(value) => value,
            Err(failure) => {
                tracing::debug!(policy = %self.name, %failure, "a credential has no groups");
                return Box::default();
            }
        };
        // A single value counts as a list of one.
        let values = value.elements().unwrap_or_else(|| vec![value]);
        values
            .iter()
            .filter_map(|value| Some(value.to_text()?.into()))
            .take(GROUPS_MAX)
            .collect()
    }

    /// True if the policy needs the groups, and the provider has left them out because there are
    /// too many (OpenID Connect Core, section 5.6.2; Entra does so above 200).
    fn omits_groups(&self, claims: &Value) -> bool {
        let reads_groups = self
            .groups
            .as_ref()
            .is_some_and(|program| program.text().contains("groups"));
        if !reads_groups || claims.member("groups").is_some() {
            return false;
        }

        if let Some(distributed) = claims.member("_claim_names")
            && distributed.member("groups").is_some()
        {
            return true;
        }
        claims
            .member("hasgroups")
            .is_some_and(|value| value.to_text().as_deref() == Some("true"))
    }

    /// Returns the identity headers, omitting any whose claims are missing.
    fn claimed_headers(&self, claims: &Value) -> Vec<(HeaderName, HeaderValue)> {
        let render = |template: &Template| {
            let text = template.render(&ClaimFacts(claims), COST_ON_WORKER).ok()?;
            base::header_value::from_text(text)
                .ok()
                .filter(|value| value.len() <= HEADER_BYTES_MAX)
        };
        self.headers
            .iter()
            .filter_map(|(name, template)| Some((name.clone(), render(template)?)))
            .collect()
    }
}

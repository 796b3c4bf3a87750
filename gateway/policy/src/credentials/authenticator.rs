//! The interface between policies that check a credential and the policy `any-of`.

use http::HeaderValue;

use crate::Exchange;

/// A policy that checks a credential, and that `any-of` policies can reference.
pub trait Authenticator {
    /// Returns whether the request's credential seems to be issued for this policy. Only called if
    /// several policies look for credentials in the same source.
    fn fit(&self, exchange: &Exchange<'_>) -> Fit;

    /// Returns the challenge for clients that send no credential (RFC 9110, section 11.6.1).
    fn challenge(&self) -> Option<HeaderValue>;

    /// True if the policy answers this request with a redirect to a login page, instead of refusing
    /// it. Only called for requests without a credential.
    fn asks_to_log_in(&self, _exchange: &Exchange<'_>) -> bool {
        false
    }
}

/// How well a credential matches a policy, judging by its format alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    /// The policy refuses such a credential.
    Foreign,
    /// The credential is from the right issuer, but for another service.
    Related,
    /// The credential seems to be issued for this policy.
    Good,
}

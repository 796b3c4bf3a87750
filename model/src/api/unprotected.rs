//! The JSON of requests that get past a protection.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Name;

/// Requests that get past a protection: a policy that keeps requests out, a fixed 4xx response, or
/// mTLS.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Unprotected {
    /// The route that has the protection, or had it before the change.
    pub from: Name,
    /// The route that serves the requests without it. It can equal `from`.
    pub to: Name,
    /// The kind of the protection.
    pub kind: LossKind,
    /// How the requests get past it.
    pub cause: LossCause,
    /// The policies that the requests lose.
    pub policies: Vec<Name>,
    /// For `mtls`: the certificate that requires a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Name>,
    /// Their share of all requests of the last one to two hours, from 0 to 1. It is 0 for paths
    /// that nobody has called.
    pub share: f64,
    /// Some of the requests, as `GET api.example/orders/{id}`. The most frequent is first.
    pub examples: Vec<String>,
    /// Explains an overlap or a bypass.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// What to do about an overlap or a bypass.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub advice: String,
}

/// The kind of protection that requests lose.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum LossKind {
    /// The policies in `policies`.
    Policy,
    /// A fixed 4xx response.
    Refusal,
    /// The `pick` or `respond.body` with which a composition leaves out members.
    Members,
    /// The client certificate that a host requires.
    Mtls,
    /// The search has given up, so any protection may be lost.
    Unknown,
}

/// How requests get past a protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LossCause {
    /// The same requests had the protection before the change.
    Change,
    /// They fit the protected route, but the other route has priority.
    Overlap,
    /// They reach the same page as protected requests, by another host, path or protocol.
    Bypass,
}

impl Unprotected {
    /// Creates a loss by a change, without policies and examples.
    pub fn new(from: &Name, to: &Name, kind: LossKind) -> Self {
        Self {
            from: from.clone(),
            to: to.clone(),
            kind,
            cause: LossCause::Change,
            policies: Vec::new(),
            certificate: None,
            share: 0.0,
            examples: Vec::new(),
            message: String::new(),
            advice: String::new(),
        }
    }

    /// Turns the loss into an overlap or a bypass.
    #[must_use]
    pub fn explained(self, cause: LossCause, message: String, advice: &str) -> Self {
        Self {
            cause,
            message,
            advice: advice.to_owned(),
            ..self
        }
    }

    /// Returns the message and the advice as one text.
    pub fn warning(&self) -> String {
        format!("{}: {}", self.message, self.advice)
    }
}

impl fmt::Display for Unprotected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.from)?;
        if self.from != self.to {
            write!(f, " -> {}", self.to)?;
        }
        let policies: Vec<&str> = self.policies.iter().map(Name::as_str).collect();
        let verb = if self.cause == LossCause::Change {
            "loses"
        } else {
            "avoids"
        };
        match (self.kind, &policies[..]) {
            (LossKind::Policy, [policy]) => write!(f, " {verb} the policy {policy}"),
            (LossKind::Policy, _) => write!(f, " {verb} the policies {}", policies.join(", ")),
            (LossKind::Refusal, _) => write!(f, " {verb} a fixed refusal"),
            (LossKind::Members, _) => write!(f, " {verb} a selection of members"),
            (LossKind::Mtls, _) => write!(f, " {verb} mTLS"),
            (LossKind::Unknown, _) => f.write_str(" is too complex to check"),
        }
    }
}

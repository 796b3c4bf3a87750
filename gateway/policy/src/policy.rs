//! The interface of a compiled policy.

use gateway_core::message::{oauth::ProviderOutage, pattern::Address, reason::Reason, refusal::Refusal};
use model::Name;
use serde_json::{Map, Value};

use crate::{
    Declaration,
    authenticator::Authenticator,
    exchange::{Exchange, Verdict},
};

/// A policy of the config. It handles one kind of traffic behavior, such as a rate limit. The chain
/// counts its decisions, and applies `shadow` to them.
pub trait Policy: Send + Sync + std::fmt::Debug {
    /// Decides about a request before it is forwarded: passes it on, possibly changed, answers it,
    /// or refuses it. To change the response, the policy registers a hook in [`Exchange::hooks`].
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal>;

    /// Declares what the policy reads, adds and removes. The result must always be the same.
    fn declare(&self) -> Declaration {
        Declaration::default()
    }

    /// Returns the interface for `any-of` policies, if the policy checks a credential.
    fn authenticator(&self) -> Option<&dyn Authenticator> {
        None
    }

    /// Returns the operations that the policy offers, each with its name and all its addresses.
    fn operations(&self) -> Box<dyn Iterator<Item = (&str, &[Address])> + '_> {
        Box::new(std::iter::empty())
    }

    /// Describes how clients can use this policy to bypass the policy `name` on the same route, if
    /// they can.
    fn bypasses(&self, _name: &Name, _other: RequestUse) -> Option<String> {
        None
    }

    /// Returns the outage of the identity provider that the policy needs, for `gwctl doctor`. It is
    /// called every few seconds, and must not block.
    fn provider_outage(&self) -> Option<ProviderOutage> {
        None
    }

    /// Explains to operators why the policy passed or refused a request. The exchange has the state
    /// from before the decision. `refused` is the reason for a refusal.
    fn explain(&self, _exchange: &Exchange<'_>, _refused: Option<Reason>) -> Option<String> {
        None
    }
}

/// The parts of a request that a policy reads to check or change it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestUse {
    /// True if the policy reads the method, the path, the query or the body.
    pub reads_content: bool,
    /// How the policy finds query parameters and members of the body.
    pub field_names: FieldNames,
}

/// How a policy finds query parameters and members of a body by their names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FieldNames {
    /// The policy does not look for names.
    #[default]
    Unused,
    /// A name also matches in another case, and with or without underscores.
    AnySpelling,
    /// A name must match exactly.
    Exact,
}

impl RequestUse {
    /// The policy reads the content of a request, and does not look for names.
    pub const CONTENT: Self = Self { reads_content: true, field_names: FieldNames::Unused };

    /// True if the policy's fields contain any of these strings, such as a variable name.
    pub fn is_mentioned(fields: &Map<String, Value>, texts: &[&str]) -> bool {
        let json = serde_json::to_string(fields).unwrap_or_default();
        texts.iter().any(|text| json.contains(text))
    }
}

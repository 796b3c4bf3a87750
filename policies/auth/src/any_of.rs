//! Policy `any-of`: accepts any of several credentials. Only the member policy that matches the
//! request's credential is evaluated.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, header};
use model::{
    Code, Kind, Name,
    policy::{CredentialUse, Reference},
};
use policy::{
    BuildContext, BuildResult, CompiledPolicy, Declaration, Dependence, Exchange, Policy,
    PolicyType, Reason, Refusal, Stage, Verdict, Violations,
    authenticator::{Authenticator, Fit},
    credential_source::CredentialSource,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    credential_source::{self, has_credential},
    reasons,
    sentence::list,
};

/// Accepts callers with any of several credentials.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Names of policies that check a credential, of the types `client-certificate`, `api-key`,
    /// `basic`, `jwt`, `introspect` and `login`. The first one whose credential a request has
    /// decides alone. The route names only the `any-of` policy.
    #[schemars(length(min = 1, max = 16))]
    policies: Vec<Name>,
    /// What to do with requests that have none of these credentials. The default is `refuse`.
    #[serde(default)]
    otherwise: Otherwise,
}

/// What to do with requests without a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Otherwise {
    /// Refuse them with 401.
    #[default]
    Refuse,
    /// Let them pass without a caller.
    Anonymous,
}

#[derive(Debug)]
pub(crate) struct AnyOf {
    members: Vec<Member>,
    /// The credentials, identity headers and facts of all members.
    declaration: Declaration,
    otherwise: Otherwise,
}

/// A policy in the list.
#[derive(Debug)]
struct Member {
    policy: Arc<CompiledPolicy>,
    sources: Vec<CredentialSource>,
    /// The credential sources of the other members, which are not verified if this member is
    /// chosen.
    other_sources: Vec<CredentialSource>,
    /// The headers that only other members may set.
    other_headers: Vec<HeaderName>,
}

impl PolicyType for AnyOf {
    const NAME: &'static str = "any-of";
    const EXAMPLE: &'static str = "{policies: [keys, tokens]}";
    const STAGE: Stage = Stage::Authenticate;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let mut policies = Vec::with_capacity(spec.policies.len());
        for (at, member) in spec.policies.iter().enumerate() {
            match find(member, context) {
                Ok(_) if spec.policies[..at].contains(member) => {
                    violations.add(
                        format!("policies[{at}]"),
                        format!("{member} is in the list already"),
                    );
                }
                Ok(policy) => policies.push(policy),
                Err(problem) => violations.add(format!("policies[{at}]"), problem),
            }
        }

        violations.into_result()?;
        let declared: Vec<&Declaration> =
            policies.iter().map(|policy| policy.declaration()).collect();
        let headers = |except: Option<usize>| -> Vec<HeaderName> {
            let others = declared
                .iter()
                .enumerate()
                .filter(|(at, _)| Some(*at) != except);
            others
                .flat_map(|(_, one)| one.identity_headers.clone())
                .collect()
        };
        let credentials: Vec<CredentialSource> = declared
            .iter()
            .flat_map(|one| one.credentials.clone())
            .collect();
        let members = policies
            .iter()
            .zip(&declared)
            .enumerate()
            .map(|(at, (policy, own))| {
                let sources = own.credentials.clone();
                let other_sources = credentials
                    .iter()
                    .filter(|source| !sources.contains(source))
                    .cloned()
                    .collect();
                Member {
                    policy: policy.clone(),
                    sources,
                    other_sources,
                    other_headers: headers(Some(at)),
                }
            });
        let gives: Option<Vec<_>> = declared.iter().map(|one| one.gives.clone()).collect();
        Ok(Arc::new(AnyOf {
            members: members.collect(),
            declaration: Declaration {
                gives: gives.map(|of_members| of_members.concat()),
                credentials,
                requires_credential: spec.otherwise == Otherwise::Refuse,
                hides_credential: declared.iter().all(|one| one.hides_credential),
                identity_headers: headers(None),
                is_complete: declared
                    .iter()
                    .all(|one| one.is_complete && one.dependence == Dependence::None),
                ..Declaration::default()
            },
            otherwise: spec.otherwise,
        }))
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        Reference::list("policies", Kind::Policy, &spec.policies)
    }

    /// Any of the members may accept API keys.
    fn credentials(_: &Name, _: &Self::Spec) -> CredentialUse {
        CredentialUse {
            accepts_api_keys: true,
            ..CredentialUse::default()
        }
    }
}

/// Returns a policy that can be in the list.
///
/// # Errors
/// The reason why the policy can't be a member.
fn find(name: &Name, context: BuildContext<'_>) -> Result<Arc<CompiledPolicy>, String> {
    let spec = context
        .config
        .and_then(|config| Some(&config.policies.get(name)?.spec));
    let spec = spec.ok_or_else(|| format!("there is no policy {name}"))?;
    let kind = &*spec.kind;
    if spec.is_shadow() {
        return Err(format!(
            "{name} has `shadow: true`, so any credential for it would open the route"
        ));
    }

    // Nested lists could form a cycle, and can always be written as one list.
    let policy = if kind == AnyOf::NAME {
        None
    } else {
        Some(context.policy(name))
    };
    match policy {
        Some(None) => Err(format!("the policy {name} is not valid")),
        Some(Some(policy)) if policy.inner().authenticator().is_some() => Ok(policy),
        _ => Err(format!(
            "{name} has the type {kind}, which can't be in this list: name policies that check a \
             credential, such as api-key and jwt"
        )),
    }
}

fn authenticators(policy: &Arc<CompiledPolicy>) -> impl Iterator<Item = &dyn Authenticator> {
    policy.inner().authenticator().into_iter()
}

impl Policy for AnyOf {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Some(member) = self
            .select_member(exchange)
            .or_else(|| self.login(exchange))
        else {
            return self.decide_without_credential(exchange);
        };
        // Strip the headers and credentials that this member does not verify.
        exchange.remove_headers(&member.other_headers);
        credential_source::remove(&member.other_sources, exchange);
        member.policy.delegate(exchange)
    }

    fn declare(&self) -> Declaration {
        self.declaration.clone()
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        let Some(member) = self
            .select_member(exchange)
            .or_else(|| self.login(exchange))
        else {
            let sources = list(self.members.iter().flat_map(|member| &member.sources), "or");
            return Some(format!("the request has no credential in {sources}"));
        };
        let name = member.policy.name();
        Some(match member.policy.inner().explain(exchange, refused) {
            Some(why) => format!("`{name}` decides: {why}"),
            None => format!("`{name}` decides"),
        })
    }
}

impl AnyOf {
    /// Returns the first member that matches a credential in the request.
    fn select_member(&self, exchange: &Exchange<'_>) -> Option<&Member> {
        let mut first: Option<usize> = None;
        for (at, member) in self.members.iter().enumerate() {
            if first.is_some_and(|first| first <= at) {
                break;
            }
            for source in member
                .sources
                .iter()
                .filter(|source| has_credential(source, exchange))
            {
                let owner = self.owner(source, at, exchange);
                first = Some(first.map_or(owner, |first| first.min(owner)));
            }
        }
        self.members.get(first?)
    }

    /// Returns the member that would send a request without credentials to a login, if any.
    fn login(&self, exchange: &Exchange<'_>) -> Option<&Member> {
        let asks = |member: &&Member| {
            authenticators(&member.policy).any(|one| one.asks_to_log_in(exchange))
        };
        self.members
            .iter()
            .find(asks)
            .filter(|_| self.otherwise == Otherwise::Refuse)
    }

    /// Returns the member that owns the credential in `source`. Falls back to `first`, the first
    /// member that reads this source, so that unrecognized credentials are refused.
    fn owner(&self, source: &CredentialSource, first: usize, exchange: &Exchange<'_>) -> usize {
        let rivals =
            (first..self.members.len()).filter(|at| self.members[*at].sources.contains(source));
        if rivals.clone().nth(1).is_none() {
            return first;
        }
        let fit = |at: &usize| {
            self.members[*at]
                .policy
                .inner()
                .authenticator()
                .map_or(Fit::Foreign, |one| one.fit(exchange))
        };
        // On a tie, the first member wins.
        rivals.rev().max_by_key(fit).unwrap_or(first)
    }

    fn decide_without_credential(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        if self.otherwise == Otherwise::Anonymous {
            exchange.remove_headers(&self.declaration.identity_headers);
            return Ok(Verdict::Pass);
        }

        let mut challenges: Vec<HeaderValue> = Vec::new();
        for challenge in self
            .members
            .iter()
            .flat_map(|member| authenticators(&member.policy))
        {
            challenges.extend(
                challenge
                    .challenge()
                    .filter(|challenge| !challenges.contains(challenge)),
            );
        }

        // A 401 needs a challenge (RFC 9110, section 15.5.2). There is none for certificates.
        let code = if challenges.is_empty() {
            Code::Denied
        } else {
            Code::Unauthenticated
        };
        let mut refusal = Refusal::new(
            code,
            reasons::CREDENTIAL_MISSING,
            "The request needs a credential.",
        );
        refusal.headers = challenges
            .into_iter()
            .map(|value| (header::WWW_AUTHENTICATE, value))
            .collect();
        Err(refusal)
    }
}

#[cfg(test)]
mod tests;

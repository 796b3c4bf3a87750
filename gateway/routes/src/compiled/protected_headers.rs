//! The protected headers that every client may send: credentials such as `X-Auth-Token`, and the
//! names in the setting `pass_headers`. Admission keeps them.
//!
//! If the config sets such a header, targets may trust its value. So it is dropped after routing,
//! also on other routes, which may lead to the same targets. A header that a team or a namespace
//! of Kubernetes sets is dropped only on its own routes, so that it can't break the APIs of others.
//!
//! `ext-proc` can set any header, so it counts as setting all credentials. Further exceptions are:
//!
//! - A policy can read its credential from such a header if no target gets the client's value: the
//!   policy hides its only credential, or the route or an authentication policy replaces the
//!   header.
//! - A route that sets the header to a secret affects no other route. Nor do an upstream's
//!   `headers`.

use std::{collections::BTreeSet, sync::Arc};

use gateway_core::message::headers::{self, HopInfo, Trust};
use http::{HeaderMap, HeaderName};
use imbl::OrdMap;
use model::{Config, Name, Owner};
use policy::Declaration;

use crate::compiled::{Action, CompiledConfig, CompiledRoute, Matched};

/// Stands for the headers of a policy that lets another service choose their names.
const ANY_NAME: &str = "*";

/// The exceptions from the removal of protected headers.
#[derive(Debug, Clone, Default)]
pub struct ProtectedHeaders {
    /// The setting `pass_headers`.
    pub listed: Arc<[HeaderName]>,
    /// The kinds of headers for which this node trusts any proxy.
    pub proxies: Trust,
    /// The number of policies that set each header.
    set_by_policies: Counts,
    /// The headers of each policy that sets any.
    headers_of_policies: OrdMap<Name, BTreeSet<SetHeader>>,
    /// The headers that closed objects may set.
    set_by_closed: Arc<BTreeSet<SetHeader>>,
    /// The number of routes that set each header.
    set_by_routes: Counts,
}

/// The number of objects that set each header. It is never 0.
type Counts = OrdMap<SetHeader, usize>;

fn add_headers(counts: &mut Counts, headers: BTreeSet<SetHeader>) {
    for header in headers {
        *counts.entry(header).or_insert(0) += 1;
    }
}

fn remove_headers(counts: &mut Counts, headers: BTreeSet<SetHeader>) {
    for header in headers {
        if let Some(count) = counts.remove(&header)
            && count > 1
        {
            counts.insert(header, count - 1);
        }
    }
}

/// A protected header that the config sets in requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SetHeader {
    scope: Scope,
    /// In lower case, and with `-` for all punctuation.
    name: String,
}

/// The routes on which a header is dropped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    All,
    Team(String),
    /// The routes of a controller from one namespace of no team.
    Namespace {
        registry: String,
        name: String,
    },
}

impl Scope {
    /// Returns the routes that an object of this owner affects. A controller's policies set no
    /// headers, and its closed routes name no namespace, so they affect none.
    fn for_owner(owner: Owner<'_>) -> Self {
        match owner {
            Owner::Platform => Self::All,
            Owner::Team(team) => Self::Team(team.to_owned()),
            Owner::Controller(registry) => Self::Namespace {
                registry: registry.to_owned(),
                name: String::new(),
            },
        }
    }

    fn for_route(route: &CompiledRoute) -> Self {
        match route.namespace() {
            Some((registry, name)) if route.team().is_none() => Self::Namespace {
                registry: registry.to_owned(),
                name: name.to_owned(),
            },
            _ => Self::for_owner(Owner::from_team(route.team())),
        }
    }
}

impl SetHeader {
    /// Returns `None` for a header that is not protected.
    fn new(scope: &Scope, name: &str) -> Option<Self> {
        let name = name
            .to_ascii_lowercase()
            .replace(|char: char| !char.is_ascii_alphanumeric(), "-");
        if !headers::is_protected(&name) || headers::describes_address(&name) {
            return None;
        }
        let scope = scope.clone();
        Some(Self { scope, name })
    }

    fn any(scope: &Scope) -> Self {
        Self {
            scope: scope.clone(),
            name: ANY_NAME.to_owned(),
        }
    }
}

/// Why the gateway drops a header of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The header is only for the connection to the gateway.
    HopByHop,
    /// The header describes the client's connection.
    Address,
    /// The gateway states the client's identity in this header.
    OwnIdentity,
    /// Targets may take the header for an identity.
    Identity,
    /// Another spelling of a header that the gateway relies on.
    Spelling,
    /// The name has `_` or other punctuation.
    Punctuation,
    /// A policy or route can set the header.
    SetByConfig,
}

impl DropReason {
    /// Returns the reason why admission has removed this header.
    pub fn at_admission(name: &str) -> Self {
        if !headers::must_not_send(name, Trust::default()) {
            Self::HopByHop
        } else if headers::has_punctuation(name) {
            Self::Spelling
        } else if headers::describes_address(name) {
            Self::Address
        } else if headers::is_own_identity_header(name) {
            Self::OwnIdentity
        } else {
            Self::Identity
        }
    }

    /// Returns the reason and the way out. Teams read it too, and can't change a setting.
    pub fn describe(self) -> &'static str {
        match self {
            Self::HopByHop => "it is only for the connection to the gateway",
            Self::Address => {
                "it describes the client's connection, so only proxies in the setting \
                 trusted_proxies may send it"
            }
            Self::OwnIdentity => {
                "the gateway states the client's identity in it, so only proxies in the setting \
                 trusted_identity_proxies may send it"
            }
            Self::Identity => {
                "it can assert an identity. Use another header. Or ask an admin of the nodes to \
                 add it to the setting pass_headers, or its proxy to trusted_identity_proxies"
            }
            Self::Spelling => "targets can mistake it for another header. Use `-` in its name",
            Self::Punctuation => {
                "its name has `_` or other punctuation. Use `-`, or ask an admin of the nodes to \
                 turn on the setting underscores_in_headers"
            }
            Self::SetByConfig => {
                "a policy or route can set it, so targets may trust it. Set another header there. \
                 For a credential, you can also ask an admin of the nodes to add the name to the \
                 setting pass_headers"
            }
        }
    }
}

impl ProtectedHeaders {
    /// True if admission keeps this protected header of any client.
    pub fn is_exception(&self, name: &HeaderName) -> bool {
        headers::is_credential_header(name.as_str()) || self.listed.contains(name)
    }

    /// Removes headers as admission does for a simulated request. Its peer counts as a trusted
    /// proxy, so that `X-Forwarded-*` can describe the client.
    pub fn clean_simulated(&self, headers: &mut HeaderMap) -> HopInfo {
        let trust = Trust {
            addresses: true,
            identity: false,
        };
        let is_exception = |name: &HeaderName| self.is_exception(name);
        headers::clean_request_into(headers, trust, is_exception, &mut Vec::new())
    }

    /// Returns the policies whose document or owner may differ between two configs.
    pub fn outdated_policies<'c>(old: &'c Config, new: &'c Config) -> BTreeSet<&'c Name> {
        let edited = old.policies.diff(&new.policies);
        let mut policies: BTreeSet<&Name> = edited.map(|diff| diff.name()).collect();
        let teams = Vec::from_iter(old.teams.diff(&new.teams).map(|diff| diff.name()));
        if !teams.is_empty() {
            policies.extend(new.policies.possibly_of_teams(teams).into_keys());
        }
        policies
    }

    /// Records the headers that a policy of `config` sets. `None` stands for a deleted policy.
    pub fn set_policy(&mut self, config: &Config, name: &Name, policy: Option<&Declaration>) {
        if let Some(old) = self.headers_of_policies.remove(name) {
            remove_headers(&mut self.set_by_policies, old);
        }
        let Some(policy) = policy else {
            return;
        };

        let scope = &Scope::for_owner(config.owner(name.as_str()));
        let mut set = BTreeSet::new();
        for header in policy.set_headers() {
            set.extend(SetHeader::new(scope, header.as_str()));
        }
        if policy.changes_any_request_header {
            set.insert(SetHeader::any(scope));
        }
        if !set.is_empty() {
            add_headers(&mut self.set_by_policies, set.clone());
            self.headers_of_policies.insert(name.clone(), set);
        }
    }

    /// Records the headers that closed objects may set, each with the owner of its object.
    pub(super) fn set_closed<'o>(
        &mut self,
        headers: impl Iterator<Item = (Owner<'o>, HeaderName)>,
    ) {
        let set = headers
            .filter_map(|(owner, name)| SetHeader::new(&Scope::for_owner(owner), name.as_str()));
        self.set_by_closed = Arc::new(set.collect());
    }

    pub(super) fn add_route(&mut self, route: &CompiledRoute) {
        add_headers(&mut self.set_by_routes, set_by_route(route));
    }

    pub(super) fn remove_route(&mut self, route: &CompiledRoute) {
        remove_headers(&mut self.set_by_routes, set_by_route(route));
    }

    /// True if a header that admission has kept must be dropped on a route with these policies.
    pub fn must_drop<'p>(
        &self,
        name: &HeaderName,
        route: &CompiledRoute,
        policies: impl Iterator<Item = &'p Declaration>,
    ) -> bool {
        if self.set_by_policies.is_empty()
            && self.set_by_closed.is_empty()
            && self.set_by_routes.is_empty()
        {
            return false;
        }
        // Credentials pass anyway, so listing one can only mean that it must always pass.
        let is_credential = headers::is_credential_header(name.as_str());
        if is_credential && self.listed.contains(name) {
            return false;
        }

        let is_set_in = |scope: &Scope| {
            let is_named = SetHeader::new(scope, name.as_str()).is_some_and(|header| {
                self.set_by_policies.contains_key(&header)
                    || self.set_by_closed.contains(&header)
                    || self.set_by_routes.contains_key(&header)
            });
            is_named || (is_credential && self.set_by_policies.contains_key(&SetHeader::any(scope)))
        };
        let own = Scope::for_route(route);
        let is_set = is_set_in(&Scope::All) || (own != Scope::All && is_set_in(&own));
        is_set && !is_consumed(name, route, policies)
    }
}

/// Returns the protected headers that a route sets. Secrets are left out: a target compares such a
/// value, so a client can't forge it.
fn set_by_route(route: &CompiledRoute) -> BTreeSet<SetHeader> {
    let spec = route.spec();
    let splits = spec.upstreams.iter().map(|split| &split.request.headers);
    let mirrors = spec.mirror.iter().map(|mirror| &mirror.request.headers);
    let in_steps = spec
        .compose
        .iter()
        .flat_map(|compose| compose.steps.values())
        .flat_map(|step| &step.headers);

    let scope = &Scope::for_route(route);
    std::iter::once(&spec.request.headers)
        .chain(splits)
        .chain(mirrors)
        .flat_map(|changes| changes.set.iter().chain(&changes.add))
        .chain(in_steps)
        .filter(|(_, value)| value.secret().is_none())
        .filter_map(|(name, _)| SetHeader::new(scope, name))
        .collect()
}

/// True if a policy reads its credential from this header, and no target gets the client's value.
fn is_consumed<'p>(
    name: &HeaderName,
    route: &CompiledRoute,
    policies: impl Iterator<Item = &'p Declaration>,
) -> bool {
    let mut is_read = false;
    let mut is_removed = matches!(route.action, Action::Forward(_))
        && route.mirrors().is_empty()
        && route.request.removed().contains(name);
    for policy in policies {
        let reads = policy.credential_headers().any(|header| header == *name);
        // With several sources, the policy may accept and hide another one.
        let hides =
            policy.requires_credential && policy.hides_credential && policy.credentials.len() == 1;
        is_read |= reads;
        is_removed |= (reads && hides) || policy.identity_headers.contains(name);
    }
    is_read && is_removed
}

impl CompiledConfig {
    /// Drops the protected headers that admission has kept, if the config sets them. Returns their
    /// names.
    pub fn drop_set_headers(
        &self,
        matched: Matched<'_>,
        headers: &mut HeaderMap,
    ) -> Vec<HeaderName> {
        let protected = &self.protected_headers;
        let dropped: Vec<HeaderName> = headers
            .keys()
            .filter(|name| protected.is_exception(name))
            .filter(|name| protected.must_drop(name, matched.route, self.declarations(matched)))
            .cloned()
            .collect();
        for name in &dropped {
            headers.remove(name);
        }
        dropped
    }
}

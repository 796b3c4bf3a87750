//! Decides whether a request loses a protection. The searches only supply pairs of routed requests:
//! a *guarded* one, and an *open* one that may get past its protections.
//!
//! The fixed 4xx response of a fallback route counts as a protection only when that route is
//! deleted or changed.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use gateway_core::message::matcher::Head;
use gateway_routes::{CompiledConfig, Matched, route::PolicyKinds, teams::visible_name};
use model::{
    HostPattern, Kind, Name, Op, Visibility,
    api::{LossCause, LossKind, Unprotected},
    route::Scheme,
};
use policy::Stage;

use super::{
    bypasses,
    compositions::Successor,
    conditional_refusals,
    gate_rules::GateRules,
    moved_members::Chain,
    operations, outranked,
    replacements::{self, Replacement},
    site_files, wider_routes,
};
use crate::{
    affected::Affected,
    errors::certificates::{has_mtls, hosts::Hosts},
    search::{Search, host_match::HostMatch, invented},
};

/// The maximum number of (old route, new route) pairs in each list of a report.
pub(crate) const PAIRS_MAX: usize = 100;

/// The objects whose problems are reported.
pub(crate) type Selection<'n> = BTreeSet<(Kind, &'n Name)>;

/// One version of the config.
pub(crate) struct View<'p> {
    /// Only its routes and its config belong to this version.
    pub(crate) compiled: &'p CompiledConfig,
    pub(crate) affected: Affected<'p>,
    /// The certificates, if any of them has mTLS.
    pub(crate) mtls: Option<Hosts<'p>>,
    /// A cache of the policies to which a policy delegates.
    pub(crate) members: RefCell<BTreeMap<Name, Vec<Name>>>,
    /// A cache of which policies their types take for weakened.
    pub(crate) weakened: RefCell<BTreeMap<Replacement, bool>>,
    /// If set, the searches find only the losses that need a further confirmation.
    pub(crate) rules: Option<&'p GateRules<'p>>,
}

/// A request that one version of the config has routed.
#[derive(Clone, Copy)]
pub(crate) struct Routed<'v> {
    view: &'v View<'v>,
    host: &'v str,
    matched: Matched<'v>,
}

/// Returns the requests that get past a protection which the config states.
pub fn unprotected(compiled: &CompiledConfig) -> Vec<Unprotected> {
    let routes = compiled.routes.keys().map(|name| (Kind::Route, name));
    let selection: Selection<'_> = routes.collect();
    let view = View::new(compiled, &[]);
    let mut gaps = view.find_gaps(&selection);
    gaps.extend(site_files::find(None, &view, &selection));
    gaps
}

impl<'p> View<'p> {
    /// The compiled policies of `compiled` are reused, unless `ops` change them.
    pub(crate) fn new(compiled: &'p CompiledConfig, ops: &[Op]) -> Self {
        let config = &compiled.config;
        Self {
            compiled,
            affected: Affected::new(
                PolicyKinds::new(&compiled.catalog, config),
                ops,
                Some(compiled),
            )
            .with_users_of_address_lists(ops),
            mtls: has_mtls(config).then(|| Hosts::new(config)),
            members: RefCell::default(),
            weakened: RefCell::default(),
            rules: None,
        }
    }

    /// Returns a view with the same rules for other routes.
    pub(crate) fn for_routes<'v>(&'v self, compiled: &'v CompiledConfig, ops: &[Op]) -> View<'v> {
        View {
            rules: self.rules,
            ..View::new(compiled, ops)
        }
    }

    pub(crate) fn routed<'v>(&'v self, host: &'v str, matched: Matched<'v>) -> Routed<'v> {
        Routed {
            view: self,
            host,
            matched,
        }
    }

    /// Returns the objects that `ops` change, and the routes that they affect.
    pub(crate) fn select(&self, ops: &'p [Op]) -> Selection<'p> {
        let routes = self.affected.routes.iter();
        let routes = routes.map(|(name, _)| (Kind::Route, *name));
        routes.chain(ops.iter().map(Op::target)).collect()
    }

    /// Returns the host matches of the selected routes.
    pub(crate) fn host_matches(&self, selection: &Selection<'_>) -> Vec<HostMatch<'p>> {
        let names = selection.iter().filter(|(kind, _)| *kind == Kind::Route);
        let routes = names.filter_map(|(_, name)| self.compiled.routes.get(*name));
        routes
            .flat_map(|route| HostMatch::list(self.compiled, route))
            .collect()
    }

    /// Returns the ways in which the selected objects let requests past a protection that this
    /// version states.
    pub(crate) fn find_gaps(&self, selection: &Selection<'_>) -> Vec<Unprotected> {
        self.find_gaps_among(selection, selection)
    }

    /// Like [`Self::find_gaps`], but finds only the overlaps of the `competing` routes.
    pub(super) fn find_gaps_among(
        &self,
        selection: &Selection<'_>,
        competing: &Selection<'_>,
    ) -> Vec<Unprotected> {
        let search = Search::new(&[&self.compiled.config], self.compiled.routes.len());
        let mut gaps = bypasses::find(self, selection, None, &search);
        gaps.extend(outranked::find(self, competing, None, &search));
        gaps.extend(wider_routes::find(self, selection, &search));
        gaps.extend(operations::find(self, selection));
        gaps.extend(search.unfinished().iter().map(unfinished));
        gaps
    }

    pub(crate) fn requires_certificate(&self, host: &str) -> bool {
        self.mtls
            .as_ref()
            .is_some_and(|hosts| hosts.requiring(host).is_some())
    }

    /// True if the policy keeps members of bodies from clients or targets.
    pub(crate) fn removes_members(&self, policy: &Name) -> bool {
        self.affected.kinds.enforcing_stage(policy) == Some(Stage::Transform)
            && self
                .affected
                .policy(policy)
                .is_some_and(|policy| policy.declaration().removes_members)
    }

    /// False if the searches ignore that requests of `guarded` go to the route `to` without this
    /// policy.
    pub(crate) fn counts_policy(&self, guarded: Matched<'_>, to: &Name, policy: &Name) -> bool {
        self.rules
            .is_none_or(|rules| rules.stops_policy(self, guarded, to, policy))
    }

    /// Like [`Self::counts_policy`], for the refusal or the composition of `guarded`.
    pub(crate) fn counts_own_protection(&self, guarded: Matched<'_>, to: &Name) -> bool {
        self.rules
            .is_none_or(|rules| rules.stops_own_protection(guarded, to))
    }

    /// Like [`Self::counts_policy`], for the mTLS of a certificate.
    pub(crate) fn counts_mtls(&self, guarded: Matched<'_>, certificate: &Name) -> bool {
        self.rules
            .is_none_or(|rules| rules.stops_mtls(guarded, certificate))
    }

    /// Returns the certificate with which `host` requires mTLS here, if `other_host` of `other` lets
    /// in more clients. New CAs of the same certificate are an edit, like new entries in a policy.
    pub(crate) fn lost_mtls(&self, host: &str, other: &Self, other_host: &str) -> Option<Name> {
        let own = self.mtls.as_ref()?.requiring(host)?;
        let next = other
            .mtls
            .as_ref()
            .and_then(|hosts| hosts.requiring(other_host));
        let is_lost = next.is_none_or(|next| next.name != own.name && !next.trusts_subset_of(&own));
        is_lost.then(|| own.name.clone())
    }
}

impl Routed<'_> {
    /// Returns what a client avoids of this request's protections if it is served as `open`.
    pub(crate) fn loss(self, open: Routed<'_>) -> Option<Unprotected> {
        let Self { view, matched, .. } = self;
        let route = open.matched.route;
        let is_served = route.reaches_target()
            || match view.rules {
                Some(rules) => rules.is_takeover(matched, route),
                None => route
                    .fixed_status()
                    .is_some_and(|status| status.is_success()),
            };
        if !is_served {
            return None;
        }

        let mut is_refusal_lost = conditional_refusals::are_lost(matched.route, route);
        let mut policies = self.lost_policies_of_steps(open);
        for protection in view.compiled.protections(matched) {
            let Some(policy) = protection.policy else {
                is_refusal_lost |= protection.is_certain && !self.is_fallback_beside(open);
                continue;
            };
            if (protection.is_certain || view.removes_members(policy))
                && view.counts_policy(matched, &route.name, policy)
                && (!open.has_policy(view, policy) || self.is_undone_in(open, policy))
            {
                policies.push(policy.clone());
            }
        }

        let loss = |kind| Unprotected::new(&matched.route.name, &route.name, kind);
        let counts_own = || view.counts_own_protection(matched, &route.name);
        if is_refusal_lost && counts_own() {
            return Some(Unprotected {
                policies,
                ..loss(LossKind::Refusal)
            });
        }
        if !policies.is_empty() {
            return Some(Unprotected {
                policies,
                ..loss(LossKind::Policy)
            });
        }
        if self.reveals_members_of_steps(open) && counts_own() {
            return Some(loss(LossKind::Members));
        }
        let certificate = view.lost_mtls(self.host, open.view, open.host)?;
        view.counts_mtls(matched, &certificate)
            .then(|| Unprotected {
                certificate: Some(certificate),
                ..loss(LossKind::Mtls)
            })
    }

    /// Returns the policies that remove members in a step of this route's composition, and that
    /// `open` lacks where it gets the same page.
    fn lost_policies_of_steps(self, open: Routed<'_>) -> Vec<Name> {
        let Self { view, matched, .. } = self;
        let route = open.matched.route;
        let composition = matched.route.spec().compose.iter();

        let mut lost = BTreeSet::new();
        for (name, step) in composition.flat_map(|compose| &compose.steps) {
            let Some(successor) = Successor::find(matched, name, step, route) else {
                continue;
            };
            let old = Chain::for_step(view, &step.policies);
            let new = Chain::for_step(open.view, successor.policies());
            lost.extend(step.policies.iter().filter(|policy| {
                let mut kept = successor.policies().iter();
                view.removes_members(policy)
                    && view.counts_policy(matched, &route.name, policy)
                    && (!kept.any(|own| replacements::replaces(open.view, own, view, policy))
                        || old.is_undone_in(&new, policy))
            }));
        }
        lost.into_iter().cloned().collect()
    }

    /// True if the policy hides members of this request, and `open` moves them past it.
    fn is_undone_in(self, open: Routed<'_>, policy: &Name) -> bool {
        self.view.removes_members(policy)
            && Chain::for_request(self.view, self.matched)
                .is_undone_in(&Chain::for_request(open.view, open.matched), policy)
    }

    /// True if `open` returns members that this route's composition leaves out.
    fn reveals_members_of_steps(self, open: Routed<'_>) -> bool {
        let Some(compose) = &self.matched.route.spec().compose else {
            return false;
        };
        compose.steps.iter().any(|(name, step)| {
            Successor::find(self.matched, name, step, open.matched.route)
                .is_some_and(|successor| successor.reveals_members(compose, name, step))
        })
    }

    /// True if the request gets this policy of `view`, or one that replaces it.
    pub(crate) fn has_policy(self, view: &View<'_>, policy: &Name) -> bool {
        let mut own = self.matched.policies();
        own.any(|own| replacements::replaces(self.view, own, view, policy))
    }

    /// Like [`Self::loss`], with the open request as the example.
    pub(crate) fn loss_with_example(
        self,
        open: Routed<'_>,
        head: &Head<'_>,
    ) -> Option<Unprotected> {
        let needs_tls =
            open.matched.route.https_redirect || open.view.requires_certificate(head.host);
        if needs_tls && head.arrival.scheme(head.headers) == Scheme::Http {
            return None;
        }
        let mut loss = self.loss(open)?;
        loss.examples.push(invented::describe(head));
        Some(loss)
    }

    /// True if this route is a fallback, also in the config of `open`. It is meant to lose requests.
    fn is_fallback_beside(self, open: Routed<'_>) -> bool {
        let Matched { route, index, .. } = self.matched;
        route.name != open.matched.route.name
            && HostMatch::list(self.view.compiled, route).any(|host_match| {
                host_match.index == index
                    && host_match.is_fallback()
                    && HostPattern::new(host_match.host).contains(open.host)
                    && host_match.counterpart(open.view.compiled).is_some()
            })
    }
}

/// Reports that a search has given up. A pipeline must not take that for safety.
pub(crate) fn unfinished(route: &Name) -> Unprotected {
    Unprotected::new(route, route, LossKind::Unknown).explained(
        LossCause::Overlap,
        format!("the overlaps of route {route} are too complex to find all requests that avoid a protection"),
        "check important requests with `gwctl route explain`",
    )
}

/// Returns `route NAME` for a message, or only the owner of a route that is hidden.
pub(crate) fn describe_route(name: &Name, visibility: &Visibility) -> String {
    if visibility.includes(name.as_str()) {
        format!("route {name}")
    } else if name.belongs_to_controller() {
        "a route from Kubernetes".to_owned()
    } else {
        "a route of the platform".to_owned()
    }
}

/// Returns a loss as a caller with this visibility may see it, or `None` if it concerns only
/// others.
pub(crate) fn visible(mut loss: Unprotected, visibility: &Visibility) -> Option<Unprotected> {
    let [has_from, has_to] = [&loss.from, &loss.to].map(|name| visibility.includes(name.as_str()));
    // Only the platform has certificates.
    loss.certificate.take_if(|_| !visibility.is_all());
    if has_from && has_to {
        return Some(loss);
    }
    let from = visible_name(&loss.from, visibility);
    let to = visible_name(&loss.to, visibility);
    if loss.kind == LossKind::Unknown {
        return Some(unfinished(&to));
    }
    if !has_from && !has_to {
        return None;
    }

    // A team knows all policies of its own routes, also the shared and required ones.
    if !has_from {
        loss.policies = Vec::from_iter(
            loss.policies
                .first()
                .map(|name| visible_name(name, visibility)),
        );
    }
    // Such a request can have the host or the path of another owner.
    if loss.cause == LossCause::Bypass {
        loss.examples.clear();
    }
    if loss.cause != LossCause::Change {
        let request = loss.examples.first().map_or("a request", String::as_str);
        let winner = describe_route(&loss.to, visibility);
        let protector = if has_from || loss.from.belongs_to_controller() {
            describe_route(&loss.from, visibility)
        } else {
            "the platform".to_owned()
        };
        loss.message =
            format!("{request} goes to {winner} and avoids a protection that {protector} has");
        let advice = if has_to {
            "narrow your route, or ask the platform"
        } else {
            "ask the platform to delete or narrow its route"
        };
        loss.advice = advice.to_owned();
    }
    Some(Unprotected { from, to, ..loss })
}

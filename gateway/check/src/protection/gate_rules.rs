//! Decides which lost protections the gate stops: those about access or hidden data, unless a sender
//! who has the right confirms them. The searches ask for each protection, so a confirmed loss or a
//! lost limit never hides another loss.

use std::collections::BTreeSet;

use gateway_routes::{CompiledConfig, CompiledRoute, Matched};
use model::{HostPattern, Kind, Name, Op, Owner, gate::Intent};
use policy::Stage;

use super::losses::View;

/// The registry and the namespace of a route from Kubernetes.
type Namespace<'r> = (&'r str, &'r str);

/// What the sender of one change may end.
pub(crate) struct GateRules<'r> {
    /// The configs before and after the change.
    versions: [&'r CompiledConfig; 2],
    /// The owner whose rights count. That is the platform if it only acts for a team.
    authority: Owner<'r>,
    names: &'r BTreeSet<String>,
    /// The namespaces whose routes the change edits.
    edited_namespaces: BTreeSet<Namespace<'r>>,
}

impl<'r> GateRules<'r> {
    pub(crate) fn new(
        versions: [&'r CompiledConfig; 2],
        ops: &[Op],
        sender: Owner<'r>,
        intent: &'r Intent,
    ) -> Self {
        let routes = ops.iter().filter(|op| op.kind() == Kind::Route);
        let edited_namespaces = routes
            .filter_map(|op| namespace_of(versions, op.name()))
            .collect();
        let authority = match sender {
            Owner::Team(_) if !intent.has_team_token => Owner::Platform,
            sender => sender,
        };
        Self {
            versions,
            authority,
            names: &intent.unprotect,
            edited_namespaces,
        }
    }

    /// Returns the same rules for a sender who confirms nothing.
    pub(crate) fn without_names(&self) -> Self {
        static NO_NAMES: BTreeSet<String> = BTreeSet::new();
        Self {
            names: &NO_NAMES,
            edited_namespaces: self.edited_namespaces.clone(),
            ..*self
        }
    }

    /// True if the gate stops requests of `guarded` that go to the route `to` without this policy.
    pub(crate) fn stops_policy(
        &self,
        view: &View<'_>,
        guarded: Matched<'_>,
        to: &Name,
        policy: &Name,
    ) -> bool {
        let from = guarded.route;
        let is_required = !from.spec().policies.contains(policy)
            || view
                .compiled
                .config
                .policies_of(&from.name, from.spec())
                .is_required(policy);
        let stage = view.affected.kinds.enforcing_stage(policy);
        if stage.is_none() {
            return false;
        }
        let is_gated = is_required
            || stage.is_some_and(Stage::decides_access)
            || view.removes_members(policy)
            // As for a team: no namespace takes a path for which the platform states any protection.
            || (self.authority.is_controller() && view.compiled.is_kept_from_teams(guarded));

        let is_confirmed = if self.authority.is_controller() {
            !is_required && self.is_own_edit(from, to)
        } else {
            self.may_confirm(policy) && (self.is_named(policy) || self.is_named(&from.name))
        };
        is_gated && !is_confirmed
    }

    /// True if the gate stops requests that go to the route `to`, although `guarded` refuses them
    /// or leaves out members in a composition.
    pub(crate) fn stops_own_protection(&self, guarded: Matched<'_>, to: &Name) -> bool {
        let from = guarded.route;
        if self.authority.is_controller() {
            return !self.is_own_edit(from, to);
        }
        !(self.may_confirm(&from.name) && self.is_named(&from.name))
    }

    /// True if the gate stops requests of `guarded` that no longer need the mTLS of a certificate.
    pub(crate) fn stops_mtls(&self, guarded: Matched<'_>, certificate: &Name) -> bool {
        let is_named = self.is_named(certificate) || self.is_named(&guarded.route.name);
        !(self.may_confirm(certificate) && is_named)
    }

    /// True if a rule from Kubernetes gets the requests of another owner's path. That is a loss even
    /// if the rule answers by itself, because the owner has not agreed.
    pub(crate) fn is_takeover(&self, guarded: Matched<'_>, open: &CompiledRoute) -> bool {
        self.authority.is_controller()
            && open.namespace().is_some()
            && open.namespace() != guarded.route.namespace()
            && !guarded.has_all_paths()
    }

    /// True if the sender may confirm the end of this policy, route or certificate.
    pub(crate) fn may_confirm(&self, name: &Name) -> bool {
        match self.authority {
            Owner::Platform => true,
            Owner::Team(_) => self.versions[0].config.owner(name.as_str()) == self.authority,
            Owner::Controller(_) => false,
        }
    }

    /// True if the sender may confirm an incomplete search about this route. The search may have
    /// missed the loss of any protection on the route's hosts, so all of them must be the sender's.
    pub(crate) fn may_confirm_unchecked(&self, route: &Name) -> bool {
        if self.authority == Owner::Platform {
            return true;
        }
        let versions = self.versions.into_iter();
        let routes = versions.filter_map(|compiled| compiled.routes.get(route));
        let hosts: Vec<HostPattern<'_>> = routes
            .flat_map(|route| route.hosts())
            .map(HostPattern::new)
            .collect();

        let old = self.versions[0];
        let mut neighbours = old.routes.values().filter(|other| {
            let mut own = other.hosts();
            own.any(|own| hosts.iter().any(|host| host.overlaps(own)))
        });
        !self.authority.is_controller()
            && neighbours.all(|other| {
                let mut policies = old.config.all_policies_of(&other.name, other.spec());
                policies.all(|policy| self.may_confirm(policy))
                    && (!other.may_protect() || self.may_confirm(&other.name))
            })
    }

    pub(crate) fn is_named(&self, name: &Name) -> bool {
        self.names.contains(name.as_str())
    }

    /// True if only the namespace of `from` can have caused that its requests go to the route `to`.
    /// The controller splits a refused change until each part has one object.
    fn is_own_edit(&self, from: &CompiledRoute, to: &Name) -> bool {
        from.namespace().is_some_and(|own| {
            namespace_of(self.versions, to) == Some(own)
                || self.edited_namespaces.iter().all(|edited| *edited == own)
        })
    }
}

fn namespace_of<'r>(versions: [&'r CompiledConfig; 2], route: &Name) -> Option<Namespace<'r>> {
    let mut versions = versions.into_iter();
    versions.find_map(|compiled| compiled.routes.get(route)?.namespace())
}

//! Runs the steps of the translation whose inputs have changed, and collects the results of all
//! steps.
//!
//! There is one step for all Gateways, one for each route, and one for each BackendTLSPolicy.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use model::{Kind, Name, Registry, registry::GatewayApi};
use serde_json::Value;

use crate::{
    attachment,
    context::{Checker, Context, Gaps, Generated, Trace},
    gateway::Gateways,
    key::{ObjectKey, ResourceKind},
    objects::{Objects, Version},
    route::{self, TranslatedRoute},
    spec::Reference,
    status::{ANCESTORS, Status},
    tls_policy,
};

/// The config and the statuses for all objects of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translation {
    /// True if a GatewayClass names the controller.
    pub has_class: bool,
    /// The generated objects. Each has passed the checks.
    pub objects: BTreeMap<(Kind, Name), Generated>,
    /// The statuses of the controller's GatewayClasses and Gateways, and of all routes and
    /// BackendTLSPolicies. An unchanged status keeps its `Arc`.
    pub statuses: BTreeMap<ObjectKey, Arc<Status>>,
}

impl Translation {
    /// Adds the warnings about generated routes to the statuses of their objects in Kubernetes.
    pub fn add_lost_requests(&mut self, warnings: &BTreeMap<Name, String>) {
        let mut by_source = BTreeMap::<&ObjectKey, BTreeSet<&str>>::new();
        for (route, warning) in warnings {
            if let Some(generated) = self.objects.get(&(Kind::Route, route.clone())) {
                by_source
                    .entry(&generated.source)
                    .or_default()
                    .insert(warning);
            }
        }

        for (source, warnings) in by_source {
            if let Some(status) = self.statuses.get_mut(source) {
                Arc::make_mut(status).add_lost_requests(&Vec::from_iter(warnings).join(". "));
            }
        }
    }
}

/// Translates the objects of one registry. It remembers results to save time. That changes the
/// outcome only for a listener on the host of another team, which stays while it is remembered.
/// Create a new one after the registry or the answers of the [`Checker`] have changed.
pub struct Translator {
    registry: Name,
    settings: GatewayApi,
    /// The input of the last translation.
    objects: Objects,
    last: Arc<Translation>,
    gateways: Step<Gateways>,
    routes: BTreeMap<ObjectKey, Step<TranslatedRoute>>,
    /// The version and the conditions of each policy.
    tls_policies: BTreeMap<ObjectKey, Step<(Version, Vec<Value>)>>,
}

/// The result of a step, and the inputs from which it was computed.
#[derive(Default)]
struct Step<T> {
    result: T,
    trace: Trace,
}

/// The inputs of one translation.
struct Round<'r> {
    registry: &'r Name,
    settings: &'r GatewayApi,
    objects: &'r Objects,
    gaps: &'r Gaps,
    checker: &'r dyn Checker,
    changes: BTreeSet<ObjectKey>,
}

impl Round<'_> {
    /// True if a step has never run, or has read something that has changed, or is or was in a gap.
    fn is_stale<T>(&self, step: &Step<T>) -> bool {
        step.trace.reads.is_empty()
            || !step.trace.reads.is_disjoint(&self.changes)
            || !step.trace.gaps.is_empty()
            || step.trace.reads.iter().any(|key| self.gaps.hides(key))
    }

    /// Runs a step, and returns its previous result.
    fn run<T>(&self, step: &mut Step<T>, compute: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let mut context = Context {
            registry: self.registry,
            settings: self.settings,
            objects: self.objects,
            gaps: self.gaps,
            checker: self.checker,
            last: mem::take(&mut step.trace),
            trace: Trace::default(),
        };
        let result = compute(&mut context);
        step.trace = context.trace;
        mem::replace(&mut step.result, result)
    }

    /// Adds and removes steps, so that each object of these kinds has one. Returns true if such an
    /// object has changed.
    fn update_steps<T: Default>(
        &self,
        steps: &mut BTreeMap<ObjectKey, Step<T>>,
        kinds: &[ResourceKind],
    ) -> bool {
        let mut is_changed = false;
        for key in self.changes.iter().filter(|key| kinds.contains(&key.kind)) {
            is_changed = true;
            if self.objects.get(key).is_some() {
                steps.entry(key.clone()).or_default();
            } else {
                steps.remove(key);
            }
        }
        is_changed
    }
}

impl Translator {
    /// Creates the translator for the registry with this name.
    pub fn new(registry: Name, spec: &Registry) -> Self {
        Self {
            registry,
            settings: spec.gateway_api.clone().unwrap_or_default(),
            objects: Objects::default(),
            last: Arc::default(),
            gateways: Step::default(),
            routes: BTreeMap::new(),
            tls_policies: BTreeMap::new(),
        }
    }

    /// Translates all objects. Only config objects that have changed are checked.
    pub fn translate(&mut self, objects: &Objects, checker: &dyn Checker) -> Arc<Translation> {
        self.update(objects, &Gaps::default(), checker)
    }

    /// Like [`Self::translate`], while some objects may be unknown. Returns `None` if they decide
    /// where routes attach: a protected route could then lose its requests to another route.
    pub fn translate_with_gaps(
        &mut self,
        objects: &Objects,
        gaps: &Gaps,
        checker: &dyn Checker,
    ) -> Option<Arc<Translation>> {
        let mut translation = self.update(objects, gaps, checker);
        let gateway_gaps = &self.gateways.trace.gaps;
        let lacks_gateways = gateway_gaps.iter().any(|kind| match kind {
            ResourceKind::GatewayClass | ResourceKind::Gateway => true,
            ResourceKind::Service => self.gateways.result.lacks_address(),
            // Routes can show whether a listener for a team's host is already served.
            kind => ResourceKind::ROUTES.contains(kind),
        });
        let lacks_labels = self
            .routes
            .values()
            .any(|step| step.trace.gaps.contains(&ResourceKind::Namespace));
        if lacks_gateways || lacks_labels {
            return None;
        }

        // A status that depends on a gap could be wrong, so the object keeps its current one.
        let hidden_routes = gaps.hidden_routes();
        if !gateway_gaps.is_empty() || !hidden_routes.is_empty() {
            let statuses = &mut Arc::make_mut(&mut translation).statuses;
            statuses.retain(|key, _| key.kind != ResourceKind::Gateway);
        }
        for (key, step) in &self.tls_policies {
            if !step.trace.gaps.is_empty() {
                Arc::make_mut(&mut translation).statuses.remove(key);
            }
        }

        for (key, served) in hidden_routes {
            Arc::make_mut(&mut translation)
                .objects
                .entry(key)
                .or_insert(served);
        }
        Some(translation)
    }

    fn update(
        &mut self,
        objects: &Objects,
        gaps: &Gaps,
        checker: &dyn Checker,
    ) -> Arc<Translation> {
        if self.run_steps(objects, gaps, checker) {
            self.last = Arc::new(self.collect());
        }
        self.objects = objects.clone();
        self.last.clone()
    }

    /// Returns true if a result may have changed.
    fn run_steps(&mut self, objects: &Objects, gaps: &Gaps, checker: &dyn Checker) -> bool {
        let changes = objects.changes_since(&self.objects);
        let round = Round {
            registry: &self.registry,
            settings: &self.settings,
            objects,
            gaps,
            checker,
            changes,
        };
        let mut is_changed = round.update_steps(&mut self.routes, &ResourceKind::ROUTES);
        is_changed |= round.update_steps(&mut self.tls_policies, &[ResourceKind::BackendTlsPolicy]);

        // Routes read the translated Gateways directly, so their traces miss this dependency.
        let mut has_new_parents = false;
        if round.is_stale(&self.gateways) {
            let old = mem::take(&mut self.gateways.result);
            round.run(&mut self.gateways, |context| {
                Gateways::translate(context, &old.listeners)
            });
            let new = &self.gateways.result;
            has_new_parents = old.by_key != new.by_key || old.listeners != new.listeners;
            is_changed = true;
        }

        for (key, step) in &mut self.routes {
            if has_new_parents || round.is_stale(step) {
                let old = round.run(step, |context| {
                    route::translate(context, &self.gateways.result, key)
                });
                // An unchanged status keeps its `Arc`: see `Translation::statuses`.
                if old.status == step.result.status {
                    step.result.status = old.status;
                }
                is_changed = true;
            }
        }

        for (key, step) in &mut self.tls_policies {
            if round.is_stale(step) {
                round.run(step, |context| tls_policy::conditions(context, key));
                is_changed = true;
            }
        }
        is_changed
    }

    fn collect(&self) -> Translation {
        let gateways = &self.gateways.result;
        let route_objects = self.routes.values().flat_map(|step| &step.result.objects);
        let mut objects = BTreeMap::new();
        for (key, generated) in route_objects.chain(&gateways.certificates) {
            // Routes can generate the same upstream. The first counts as its source.
            objects
                .entry(key.clone())
                .or_insert_with(|| generated.clone());
        }

        Translation {
            has_class: !gateways.classes.is_empty(),
            objects,
            statuses: self.collect_statuses(),
        }
    }

    fn collect_statuses(&self) -> BTreeMap<ObjectKey, Arc<Status>> {
        let gateways = &self.gateways.result;
        let mut statuses = BTreeMap::new();
        let mut attached_routes = vec![0; gateways.listeners.len()];
        for (key, step) in &self.routes {
            statuses.insert(key.clone(), step.result.status.clone());
            for &index in &step.result.listeners {
                attached_routes[index] += 1;
            }
        }

        let mut recomputed = gateways.classes.clone();
        for (key, gateway) in &gateways.by_key {
            recomputed.push((key.clone(), gateways.status(gateway, &attached_routes)));
        }
        recomputed.extend(self.policy_statuses());

        for (key, status) in recomputed {
            let status = match self.last.statuses.get(&key) {
                Some(old) if **old == status => old.clone(),
                _ => Arc::new(status),
            };
            statuses.insert(key, status);
        }
        statuses
    }

    /// A BackendTLSPolicy has a status for each Gateway with a route to the policy's Services.
    fn policy_statuses(&self) -> Vec<(ObjectKey, Status)> {
        let mut ancestors: BTreeMap<&ObjectKey, BTreeSet<&ObjectKey>> = BTreeMap::new();
        for route in self.routes.values().map(|step| &step.result) {
            for policy in &route.tls_policies {
                let gateways = route
                    .listeners
                    .iter()
                    .map(|index| &self.gateways.result.listeners[*index].gateway);
                ancestors.entry(policy).or_default().extend(gateways);
            }
        }

        let mut statuses = Vec::new();
        for (key, step) in &self.tls_policies {
            let (version, conditions) = &step.result;
            let mut entries = Vec::new();
            for gateway in ancestors.remove(key).unwrap_or_default() {
                let reference = Reference {
                    namespace: Some(gateway.namespace.clone()),
                    name: gateway.name.clone(),
                    ..Reference::default()
                };
                entries.push((attachment::status_reference(&reference), conditions.clone()));
            }
            let status = Status::shared(version, &ANCESTORS, &self.settings.controller, entries);
            statuses.push((key.clone(), status));
        }
        statuses
    }
}

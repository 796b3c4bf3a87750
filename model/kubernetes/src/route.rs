//! Translates an HTTPRoute, GRPCRoute or TLSRoute to one route for each rule, and to its status.
//!
//! An invalid rule is not simply dropped, because its requests would reach another route. It
//! becomes a *refusal*: a route that responds with 500, or that rejects the connections of a
//! TLSRoute.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    Kind, Name, Route, TcpRoute,
    check::foreign_syntax,
    controller::KubernetesOrigin,
    route::{Match, PROXY_TLS, PathMatch},
};
use serde_json::{Value, json};

use crate::{
    attachment::{self, Parent, Placement},
    backend::Resolver,
    context::{Checked, Context, Draft},
    gateway::Gateways,
    key::{ObjectKey, ResourceKind},
    listener::Listener,
    objects::Body,
    regex_budget::RegexBudget,
    rule::{self, Action, Fragment},
    status::{ConditionError, PARENTS, Status, condition},
};

/// The reason in the status of a route with invalid rules.
const UNSUPPORTED: &str = "UnsupportedValue";

/// The result for one route of Kubernetes.
#[derive(Default)]
pub(crate) struct TranslatedRoute {
    pub(crate) objects: Vec<Checked>,
    pub(crate) status: Arc<Status>,
    /// The indexes of the listeners that have accepted the route.
    pub(crate) listeners: BTreeSet<usize>,
    /// The BackendTLSPolicies of the route's Services.
    pub(crate) tls_policies: BTreeSet<ObjectKey>,
}

/// The errors of a route that are the same for all of its parents.
#[derive(Default)]
struct ConditionErrors {
    /// Set if no rule is valid.
    refusal: Option<ConditionError>,
    /// Set if only some rules are valid, or if a part of a rule has no effect.
    partial: Option<ConditionError>,
    /// The first reference to a backend or policy that could not be resolved.
    unresolved: Option<ConditionError>,
}

/// The requests that a rule gets, and the rule's origin.
struct RuleScope {
    hosts: Vec<String>,
    /// Empty for a TLSRoute.
    matches: Vec<Fragment<Match>>,
    origin: KubernetesOrigin,
}

/// Translates the route `key`. The result is empty if there is no such route.
pub(crate) fn translate(
    context: &mut Context<'_>,
    gateways: &Gateways,
    key: &ObjectKey,
) -> TranslatedRoute {
    let mut route = TranslatedRoute::default();
    let Some(object) = context.get(key) else {
        return route;
    };
    let Body::Route(spec) = &object.body else {
        return route;
    };

    let parents = attachment::parents(context, gateways, key, spec);
    route.listeners = parents
        .iter()
        .flat_map(|parent| parent.listeners.iter().flatten().copied())
        .collect();

    let condition_errors = if let Some(error) = &object.error {
        ConditionErrors {
            refusal: Some(ConditionError::new(UNSUPPORTED, error)),
            ..ConditionErrors::default()
        }
    } else if parents.is_empty() {
        ConditionErrors::default()
    } else {
        // The default of the CRD: one rule for all requests, without a backend.
        let default_rules = match key.kind {
            ResourceKind::HttpRoute => vec![json!({})],
            _ => Vec::new(),
        };
        let placement = Placement::new(
            &gateways.listeners,
            &route.listeners,
            &spec.hostnames,
            context.checker.feature_level(),
        );
        let rules = spec.rules.as_ref().unwrap_or(&default_rules);
        route.add_rules(context, key, object.created_s, rules, placement.as_ref())
    };
    if condition_errors.refusal.is_some() {
        route.listeners.clear();
    }

    let entries = parents.iter().map(|parent| {
        (
            parent.reference.clone(),
            condition_errors.conditions(parent, &gateways.listeners),
        )
    });
    route.status = Arc::new(Status::shared(
        &object.version,
        &PARENTS,
        &context.settings.controller,
        entries.collect(),
    ));
    route
}

impl TranslatedRoute {
    /// Translates the rules. Without a placement, they generate nothing, but still have a status.
    fn add_rules(
        &mut self,
        context: &mut Context<'_>,
        key: &ObjectKey,
        created_s: u64,
        rules: &[Value],
        placement: Option<&Placement>,
    ) -> ConditionErrors {
        let gaps = context.gaps;
        let mut budget = RegexBudget::new(key, &gaps.served);
        let mut resolver = Resolver {
            context,
            route: key,
            // A placeholder: the loop sets the name for each rule.
            name: Name::min(),
            drafts: Vec::new(),
            unresolved: None,
            tls_policies: BTreeSet::new(),
        };
        let kind = key.kind.kind();
        let protocol = kind.trim_end_matches("Route").to_ascii_lowercase();

        let mut errors = Vec::new();
        let mut warnings = Vec::new();
        // The origin stores a rule's number in 16 bits.
        for (number, rule) in (0..u16::MAX).zip(rules) {
            let local_name = format!("{}.{protocol}-{number}", key.name);
            resolver.name = resolver.context.name(&key.namespace, &local_name);
            resolver.drafts.clear();
            let mut action =
                rule::action(key.kind, rule, &mut resolver).map_err(|error| error.to_string());
            let Some(placement) = placement else { continue };

            let mut scope = RuleScope {
                hosts: placement.hosts.clone(),
                matches: Vec::new(),
                origin: KubernetesOrigin {
                    kind: kind.to_owned(),
                    name: format!("{}/{}", key.namespace, key.name),
                    created_s,
                    rule: number,
                    listeners: placement.listeners.clone(),
                },
            };
            // The matches are added even if the action is invalid, because the refusal needs
            // them. Their error is reported first.
            if key.kind != ResourceKind::TlsRoute
                && let Err(error) = scope.add_matches(key.kind, rule, &mut budget)
            {
                action = Err(error);
            }

            if let Err(error) = self.add_rule(&mut resolver, &scope, action) {
                errors.push(format!("Rule {number}: {error}"));
            } else if let Some(warning) = find_ineffective_part(key.kind, rule) {
                warnings.push(format!("Rule {number}: {warning}"));
            }
        }

        self.tls_policies = resolver.tls_policies;
        ConditionErrors {
            unresolved: resolver.unresolved,
            ..ConditionErrors::from_rules(rules.len(), &errors, warnings)
        }
    }

    /// Adds the objects of a rule, or of its refusal if the rule is invalid.
    fn add_rule(
        &mut self,
        resolver: &mut Resolver<'_, '_>,
        scope: &RuleScope,
        action: Result<Action, String>,
    ) -> Result<(), String> {
        let checked = action.and_then(|action| check_route(resolver, scope, &action));
        match checked {
            Ok(objects) => {
                self.objects.extend(objects);
                Ok(())
            }
            Err(error) => {
                self.objects.extend(check_refusal(resolver, scope)?);
                Err(error)
            }
        }
    }
}

impl RuleScope {
    /// Adds the matches that are readable and fit the budget. Fails if any match was left out, or
    /// if all paths look like wildcards, which are compared literally.
    fn add_matches(
        &mut self,
        kind: ResourceKind,
        rule: &Value,
        budget: &mut RegexBudget<'_>,
    ) -> Result<(), String> {
        let mut first_error = None;
        for entry in rule::matches(kind, rule) {
            let entry = entry.map_err(|error| error.to_string());
            match entry.and_then(|entry| budget.admit(entry)) {
                Ok(entry) => self.matches.push(entry),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }

        // Next to a working match, such as `/a` for `/a/*`, a wildcard only gets a warning.
        let wildcards: Vec<String> = self
            .matches
            .iter()
            .filter_map(|entry| find_wildcard(&entry.typed))
            .collect();
        if wildcards.len() == self.matches.len() {
            return Err(wildcards.join("; "));
        }
        Ok(())
    }

    fn with_matches(&self, matches: Vec<Fragment<Match>>) -> Self {
        Self {
            hosts: self.hosts.clone(),
            matches,
            origin: self.origin.clone(),
        }
    }

    /// Returns the config of the HTTP route that applies `action` to the requests of this scope.
    fn route_document(&self, action: &Action) -> Value {
        let (matches, verbatim_matches) = Fragment::unzip(self.matches.clone());
        let mut route = action.clone();
        route.typed.hosts.clone_from(&self.hosts);
        route.typed.kubernetes = Some(Box::new(self.origin.clone()));
        route.typed.matches = matches;
        route.verbatim["match"] = verbatim_matches.into();
        route.to_json()
    }

    /// Like [`Self::route_document`], for a TLSRoute.
    fn tcp_route_document(&self, action: &Action) -> Value {
        let route = Fragment {
            typed: TcpRoute {
                listeners: vec![Name::new(PROXY_TLS).expect("is a valid name")],
                hosts: self.hosts.clone(),
                kubernetes: Some(Box::new(self.origin.clone())),
                ..TcpRoute::default()
            },
            // The checks refuse the parts of an action that need HTTP.
            verbatim: action.to_json(),
        };

        // Serializing writes out the default timeout. Remove it, so that a new default would apply.
        let mut document = route.to_json();
        if let Some(fields) = document.as_object_mut() {
            fields.remove("idle_timeout");
        }
        document
    }
}

/// Returns a warning if a part of a valid rule doesn't do what its author probably expects.
fn find_ineffective_part(kind: ResourceKind, rule: &Value) -> Option<String> {
    for entry in rule::matches(kind, rule).iter().flatten() {
        if let Some(wildcard) = find_wildcard(&entry.typed) {
            return Some(wildcard);
        }
        if let Some(PathMatch::Regex(regex)) = &entry.typed.path
            && regex.contains("/*")
            && let Err(glob) = foreign_syntax::check_regex(regex)
        {
            return Some(glob.to_string());
        }
    }

    rule["sessionPersistence"]
        .is_object()
        .then(|| "sessionPersistence is not supported, and has no effect".to_owned())
}

/// Describes a match whose exact path or prefix seems to be a pattern.
fn find_wildcard(entry: &Match) -> Option<String> {
    let Some(PathMatch::Prefix(path) | PathMatch::Exact(path)) = &entry.path else {
        return None;
    };
    foreign_syntax::check_literal(path).is_err().then(|| {
        format!(
            "{path:?} is compared literally: a PathPrefix without wildcards takes all paths below \
             it, and other patterns need the type RegularExpression"
        )
    })
}

/// Returns the objects for an invalid rule. They refuse the requests of the rule's valid matches,
/// so that no other route gets these requests.
fn check_refusal(
    resolver: &mut Resolver<'_, '_>,
    scope: &RuleScope,
) -> Result<Vec<Checked>, String> {
    let kind = resolver.route.kind;
    resolver.drafts.clear();
    let refusal = rule::refusal(kind, resolver);
    if kind == ResourceKind::TlsRoute {
        return check_route(resolver, scope, &refusal);
    }

    // Validate each match by itself, because one invalid match would make the refusal invalid too.
    let mut valid_matches = Vec::new();
    for entry in &scope.matches {
        let single_match = scope.with_matches(vec![entry.clone()]);
        if check_route(resolver, &single_match, &refusal).is_ok() {
            valid_matches.push(entry.clone());
        }
    }

    // A route without matches would take all requests.
    if valid_matches.is_empty() {
        return Ok(Vec::new());
    }
    check_route(resolver, &scope.with_matches(valid_matches), &refusal)
}

/// Validates the route with this action, and returns it with the upstreams and policies that it
/// needs. Takes the resolver's drafts.
fn check_route(
    resolver: &mut Resolver<'_, '_>,
    scope: &RuleScope,
    action: &Action,
) -> Result<Vec<Checked>, String> {
    let (kind, mut document) = match resolver.route.kind {
        ResourceKind::TlsRoute => (Kind::TcpRoute, scope.tcp_route_document(action)),
        _ => (Kind::Route, scope.route_document(action)),
    };
    // Serializing omits an empty list, but stored documents have it, and are compared as bytes.
    if scope.hosts.is_empty() {
        document["hosts"] = json!([]);
    }

    // A rule that answers by itself has resolved its references only for the status.
    let mut drafts = std::mem::take(&mut resolver.drafts);
    drafts.retain(|draft| refers_to(&action.typed, draft.kind, &draft.name));
    drafts.push(Draft {
        kind,
        name: resolver.name.clone(),
        document,
    });
    resolver.context.check(resolver.route, &drafts)
}

/// True if a route names this upstream or policy.
fn refers_to(route: &Route, kind: Kind, name: &Name) -> bool {
    if kind == Kind::Policy {
        return route.policies.contains(name);
    }
    route.all_upstreams().any(|upstream| upstream == name)
}

/// Returns the outage of the last listener of a parent, or `None` if any listener serves routes.
fn total_outage(parent: &Parent, listeners: &[Listener]) -> Option<ConditionError> {
    let mut outage = None;
    for &index in parent.listeners.iter().flatten() {
        outage = Some(listeners[index].outage()?);
    }
    outage
}

impl ConditionErrors {
    /// Summarizes the rules of a route. `errors` has one message for each invalid rule.
    fn from_rules(rule_count: usize, errors: &[String], mut warnings: Vec<String>) -> Self {
        let mut condition_errors = Self::default();
        if rule_count == 0 {
            condition_errors.refusal =
                Some(ConditionError::new(UNSUPPORTED, "the route has no rules"));
        } else if errors.len() == rule_count {
            condition_errors.refusal = Some(ConditionError::new(UNSUPPORTED, errors.join(". ")));
        } else if !errors.is_empty() {
            // The Gateway API requires the message to begin with "Dropped Rule".
            warnings.insert(0, format!("Dropped {}", errors.join(". ")));
        }

        if !warnings.is_empty() {
            condition_errors.partial = Some(ConditionError::new(UNSUPPORTED, warnings.join(". ")));
        }
        condition_errors
    }

    /// Returns the conditions for one parent in the route's status.
    fn conditions(&self, parent: &Parent, listeners: &[Listener]) -> Vec<Value> {
        let refusal = parent.listeners.as_ref().err().or(self.refusal.as_ref());
        let outage = match refusal {
            Some(refusal) => Some(ConditionError::new("Invalid", &refusal.message)),
            None => total_outage(parent, listeners),
        };

        let mut conditions = vec![
            condition("Accepted", refusal),
            condition("ResolvedRefs", self.unresolved.as_ref()),
            condition("Programmed", outage.as_ref()),
        ];
        if refusal.is_none()
            && let Some(partial) = &self.partial
        {
            conditions.push(partial.condition("PartiallyInvalid", true));
        }
        conditions
    }
}

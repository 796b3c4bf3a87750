//! Translates an HTTPRoute, GRPCRoute or TLSRoute to one route for each rule, and to its status.

use std::{collections::BTreeSet, sync::Arc};

use model::{Kind, Name, check::foreign_syntax, controller::KubernetesOrigin, route::PROXY_TLS};
use serde_json::{Value, json};

use crate::{
    attachment::{self, Parent, Placement},
    backend::Resolver,
    context::{Checked, Context},
    gateway::Gateways,
    key::{ObjectKey, ResourceKind},
    listener::Listener,
    objects::{Body, Object},
    regex_budget::RegexBudget,
    rule,
    status::{Fault, PARENTS, Status, condition},
};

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

/// The faults of a route that are the same for all of its parents.
#[derive(Default)]
struct Faults {
    /// Set if no rule is valid.
    refusal: Option<Fault>,
    /// Set if only some rules are valid, or if a part of a rule has no effect.
    partial: Option<Fault>,
    unresolved: Option<Fault>,
}

pub(crate) fn translate(
    context: &mut Context<'_>,
    gateways: &Gateways,
    key: &ObjectKey,
) -> TranslatedRoute {
    let mut route = TranslatedRoute::default();
    let Some(
        object @ Object {
            body: Body::Route(spec),
            ..
        },
    ) = context.get(key)
    else {
        return route;
    };

    let parents = attachment::parents(context, gateways, key, spec);
    route.listeners = parents
        .iter()
        .flat_map(|parent| parent.listeners.iter().flatten().copied())
        .collect();

    let faults = if let Some(error) = &object.error {
        Faults {
            refusal: Some(Fault::new(UNSUPPORTED, error)),
            ..Faults::default()
        }
    } else if parents.is_empty() {
        Faults::default()
    } else {
        // The default of the CRD: one rule for all requests, without a backend.
        let default = Vec::from_iter((key.kind == ResourceKind::HttpRoute).then(|| json!({})));
        let placement = Placement::new(&gateways.listeners, &route.listeners, &spec.hostnames);
        let rules = spec.rules.as_ref().unwrap_or(&default);
        route.add_rules(context, key, object.created_s, rules, placement.as_ref())
    };
    if faults.refusal.is_some() {
        route.listeners.clear();
    }

    let entries = parents.iter().map(|parent| {
        (
            parent.reference.clone(),
            faults.conditions(parent, &gateways.listeners),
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
    ) -> Faults {
        let name = Name::min();
        let tls_policies = BTreeSet::new();
        let mut resolver = Resolver {
            context,
            route: key,
            name,
            drafts: Vec::new(),
            unresolved: None,
            tls_policies,
        };
        let kind = key.kind.kind();
        let name = format!("{}/{}", key.namespace, key.name);
        let protocol = kind.trim_end_matches("Route").to_ascii_lowercase();
        let mut errors = Vec::new();
        let mut budget = RegexBudget::default();
        let mut warnings = Vec::new();
        for (number, rule) in (0..u16::MAX).zip(rules) {
            resolver.name = resolver
                .context
                .name(&key.namespace, &format!("{}.{protocol}-{number}", key.name));
            resolver.drafts.clear();

            let action = rule::action(key.kind, rule, &mut resolver);
            let Some(placement) = placement else { continue };
            let listeners = placement.listeners.clone();
            let origin = KubernetesOrigin {
                kind: kind.to_owned(),
                name: name.clone(),
                created_s,
                rule: number,
                listeners,
            };
            let base = json!({"hosts": placement.hosts, "kubernetes": origin});
            if let Err(error) = self.add_rule(&mut resolver, &mut budget, rule, base, action) {
                errors.push(format!("Rule {number}: {error}"));
            } else if let Some(warning) = find_ineffective_part(key.kind, rule) {
                warnings.push(format!("Rule {number}: {warning}"));
            }
        }

        self.tls_policies = resolver.tls_policies;
        let mut faults = Faults {
            unresolved: resolver.unresolved,
            ..Faults::default()
        };
        if errors.len() == rules.len() {
            let message = if rules.is_empty() {
                "the route has no rules".to_owned()
            } else {
                errors.join(". ")
            };
            faults.refusal = Some(Fault::new(UNSUPPORTED, message));
        } else if !errors.is_empty() {
            // The Gateway API requires the message to begin with "Dropped Rule".
            warnings.insert(0, format!("Dropped {}", errors.join(". ")));
        }

        if !warnings.is_empty() {
            faults.partial = Some(Fault::new(UNSUPPORTED, warnings.join(". ")));
        }
        faults
    }

    /// Adds the objects of a rule. An invalid rule refuses the requests of its valid matches, so
    /// that no other route gets them.
    fn add_rule(
        &mut self,
        resolver: &mut Resolver<'_, '_>,
        budget: &mut RegexBudget,
        rule: &Value,
        mut base: Value,
        mut action: Result<Value, String>,
    ) -> Result<(), String> {
        let kind = resolver.route.kind;
        if kind == ResourceKind::TlsRoute {
            base["listeners"] = json!([PROXY_TLS]);
        } else {
            let matches: Vec<_> = rule::matches(kind, rule)
                .into_iter()
                .map(|entry| budget.admit(entry?))
                .collect();
            action = matches
                .iter()
                .find_map(|entry| entry.clone().err())
                .map_or(action, Err);

            // Beside a working match, such as `/a` for `/a/*`, a wildcard only gets a warning.
            let wildcards: Vec<String> =
                matches.iter().flatten().filter_map(find_wildcard).collect();
            if wildcards.len() == matches.len() {
                action = Err(wildcards.join("; "));
            }
            base["match"] = matches.into_iter().flatten().collect();
        }

        let result = action.and_then(|action| check_route(resolver, base.clone(), &action));
        let result = result.map(|objects| self.objects.extend(objects));
        if result.is_err() {
            resolver.drafts.clear();
            let refusal = rule::refusal(kind, resolver);
            if let Some(Value::Array(mut matches)) = base.get_mut("match").map(Value::take) {
                matches.retain(|entry| {
                    base["match"] = json!([entry]);
                    check_route(resolver, base.clone(), &refusal).is_ok()
                });
                // A route without matches would take all requests.
                if matches.is_empty() {
                    return result;
                }
                base["match"] = matches.into();
            }
            self.objects.extend(check_route(resolver, base, &refusal)?);
        }
        result
    }
}

/// Describes a part of a valid rule that does not do what it seems to.
fn find_ineffective_part(kind: ResourceKind, rule: &Value) -> Option<String> {
    for entry in rule::matches(kind, rule).iter().flatten() {
        if let Some(wildcard) = find_wildcard(entry) {
            return Some(wildcard);
        }
        if let Some(regex) = entry["path"]["regex"]
            .as_str()
            .filter(|regex| regex.contains("/*"))
            && let Err(glob) = foreign_syntax::check_regex(regex)
        {
            return Some(glob.to_string());
        }
    }

    rule["sessionPersistence"]
        .is_object()
        .then(|| "sessionPersistence is not supported, and has no effect".to_owned())
}

/// Describes an entry of `match` whose exact path or prefix seems to be a pattern.
fn find_wildcard(entry: &Value) -> Option<String> {
    let path = entry["path"]["prefix"]
        .as_str()
        .or(entry["path"]["exact"].as_str())?;
    foreign_syntax::check_literal(path).is_err().then(|| {
        format!(
            "{path:?} is compared literally: a PathPrefix without wildcards takes all paths below \
             it, and other patterns need the type RegularExpression"
        )
    })
}

/// Returns the route with this action, and the upstreams and policies that it needs.
fn check_route(
    resolver: &mut Resolver<'_, '_>,
    mut route: Value,
    action: &Value,
) -> Result<Vec<Checked>, String> {
    for (field, value) in action.as_object().into_iter().flatten() {
        route[field] = value.clone();
    }
    let mut drafts = std::mem::take(&mut resolver.drafts);
    // A rule that answers by itself has resolved its references only for the status.
    drafts.retain(|(kind, name, _)| mentions(action, *kind, name));
    let kind = if resolver.route.kind == ResourceKind::TlsRoute {
        Kind::TcpRoute
    } else {
        Kind::Route
    };
    drafts.push((kind, resolver.name.clone(), route));
    resolver.context.check(resolver.route, &drafts)
}

/// True if the fields of a route name an upstream or policy.
fn mentions(action: &Value, kind: Kind, name: &Name) -> bool {
    let list = |field: &str| action[field].as_array().into_iter().flatten();
    if kind == Kind::Policy {
        return list("policies").any(|policy| policy == name.as_str());
    }
    list("upstreams")
        .chain(list("mirror"))
        .chain([action])
        .any(|entry| entry["upstream"] == name.as_str())
}

impl Faults {
    fn conditions(&self, parent: &Parent, listeners: &[Listener]) -> Vec<Value> {
        let refusal = parent.listeners.as_ref().err().or(self.refusal.as_ref());
        let outage = match refusal {
            Some(refusal) => Some(Fault::new("Invalid", &refusal.message)),
            None => {
                let outages = parent
                    .listeners
                    .iter()
                    .flatten()
                    .map(|at| listeners[*at].outage());
                outages.reduce(Option::and).flatten()
            }
        };
        let mut conditions = vec![
            condition("Accepted", refusal),
            condition("ResolvedRefs", self.unresolved.as_ref()),
            condition("Programmed", outage.as_ref()),
        ];
        let partial = self.partial.as_ref().filter(|_| refusal.is_none());
        conditions.extend(partial.map(|fault| fault.condition("PartiallyInvalid", true)));
        conditions
    }
}

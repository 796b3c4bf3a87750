//! Finds bypasses of requirements: two requests that reach the same path of the same target, of
//! which only one gets a required policy.
//!
//! A [`Way`] is one match of a route, combined with one of its upstreams. For each target, the
//! search picks the paths at which policies can change, invents a request (a [`Probe`]) for each
//! way to such a path, and compares the policies of these requests. A *guarded* probe gets the
//! policy, and an *open* one does not.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_core::message::matcher::Head;
use http::Method;
use model::{Config, HostPattern, Kind, Name, cluster::Role, drain::canonical_address};
use policy::Stage;

use super::ways::{Way, target_paths};
use crate::{
    check::{
        reroutes::invented::{ConditionValues, example_host, meet_conditions},
        warnings::{hosts_to_examine, runs},
    },
    plan::{Matched, Plan, route::PolicyKinds},
};

/// The search ends after this many ways and requests, because their number can be quadratic.
const STEPS_MAX: usize = 4_000_000;
/// The warning for a search that has reached [`STEPS_MAX`].
const INCOMPLETE: &str = "too many routes share a target to find all ways around requirements: \
    check important requests with `gwctl route explain`";
/// For each path and policy, at most this many requests that need it are compared with the others.
const GUARDED_MAX: usize = 8;
/// The methods that are tried for a match without methods, because other routes may take some.
static METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
];

/// An invented request that takes a way.
struct Probe<'p> {
    way: &'p Way<'p>,
    matched: Matched<'p>,
    /// The request for messages, as `GET api.example/admin`.
    request: String,
    /// An exact name or a wildcard. Empty stands for all other hosts.
    host: &'p str,
    path: String,
}

/// Returns a warning for each route that gets around a requirement. `is_new` selects the
/// requirements, routes and upstreams that are worth a warning.
pub(super) fn warnings(plan: &Plan, is_new: &dyn Fn(Kind, &Name) -> bool) -> Vec<String> {
    let config = &plan.config;
    let all_ways = Way::by_upstream(plan, is_new);
    let tcp_routes = tcp_routes_by_upstream(config);
    let prefixes = requirement_prefixes(config);
    let has_new_requirement = config
        .requirements
        .keys()
        .any(|name| is_new(Kind::Requirement, name));

    let mut report = Report {
        plan,
        is_new,
        warnings: BTreeMap::new(),
    };
    let mut steps = 0;
    for upstreams in upstreams_by_target(config) {
        let tcp_route = upstreams
            .iter()
            .find_map(|name| tcp_routes.get(name).copied());
        let is_tcp_new = tcp_route.is_some_and(|name| is_new(Kind::TcpRoute, name));
        let is_touched = |way: &Way<'_>| has_new_requirement || is_tcp_new || way.is_new;
        let ways_to_target = upstreams
            .iter()
            .filter_map(|name| all_ways.get(name))
            .flatten();
        if !ways_to_target.clone().any(is_touched) {
            continue;
        }

        let mut by_start = BTreeMap::<&str, Vec<&Way<'_>>>::new();
        for way in ways_to_target.clone() {
            by_start.entry(way.start()).or_default().push(way);
        }
        for path in target_paths(ways_to_target, &prefixes) {
            let ways_to_path = segment_prefixes(&path)
                .filter_map(|start| by_start.get(start))
                .flatten()
                .copied();
            let mut probes = Vec::new();
            if ways_to_path.clone().any(is_touched) {
                probes.extend(
                    ways_to_path
                        .clone()
                        .flat_map(|way| invent_probes(plan, way, &path)),
                );
            }
            // Changed ways come first, because `compare` looks only at the first guarded probes.
            probes.sort_by_key(|probe| !probe.way.is_new);
            report.compare(&probes, &path, tcp_route);

            steps += ways_to_path.count() + probes.len();
            if steps > STEPS_MAX {
                let warnings = report.warnings.into_values();
                return warnings.chain([INCOMPLETE.to_owned()]).collect();
            }
        }
    }
    report.warnings.into_values().collect()
}

/// Returns the path prefixes that requirements name, and the empty prefix for the root.
fn requirement_prefixes(config: &Config) -> BTreeSet<&str> {
    config
        .requirements
        .values()
        .flat_map(|entry| entry.spec.listed_shares())
        .map(|share| share.prefix)
        .chain([""])
        .collect()
}

/// Returns the prefixes of a path that end with a whole segment: `""`, `/a` and `/a/b` for
/// `/a/b`.
fn segment_prefixes(path: &str) -> impl Iterator<Item = &str> + Clone {
    path.match_indices('/')
        .map(move |(end, _)| &path[..end])
        .chain([path])
}

/// Returns one TCP route for each upstream that has any.
fn tcp_routes_by_upstream(config: &Config) -> BTreeMap<&Name, &Name> {
    let mut routes = BTreeMap::new();
    for (name, entry) in &config.tcp_routes {
        for (upstream, _) in entry.spec.weighted_upstreams() {
            routes.insert(upstream, name);
        }
    }
    routes
}

/// Returns the distinct groups of upstreams that share a target.
fn upstreams_by_target(config: &Config) -> BTreeSet<Vec<&Name>> {
    let mut by_target = BTreeMap::<String, Vec<&Name>>::new();
    for (name, entry) in &config.upstreams {
        for target in &entry.spec.targets {
            let key = match (&target.address, target.service_query()) {
                (Some(address), _) => canonical_address(address),
                (None, Some(query)) => query.to_string(),
                // Hosts register themselves for one upstream.
                (None, None) => format!("registered for {name}"),
            };
            by_target.entry(key).or_default().push(name);
        }
    }
    by_target.into_values().collect()
}

/// Collects the warnings of a search.
struct Report<'r> {
    plan: &'r Plan,
    is_new: &'r dyn Fn(Kind, &Name) -> bool,
    /// The first warning for each pair of a requirement and a route.
    warnings: BTreeMap<(Name, Name), String>,
}

impl Report<'_> {
    /// Compares the requests that reach one path of a target. `tcp_route` leads to the same target.
    fn compare(&mut self, probes: &[Probe<'_>], path: &str, tcp_route: Option<&Name>) {
        let is_new = self.is_new;
        for ((requirement, policy), guarded) in by_required_policy(self.plan, probes) {
            let is_requirement_new = is_new(Kind::Requirement, &requirement);
            let should_report = |probe: &Probe<'_>| is_requirement_new || probe.way.is_new;

            // A TCP route runs no policies, so it bypasses every guarded probe.
            if let Some(tcp_route) = tcp_route
                && (is_new(Kind::TcpRoute, tcp_route) || should_report(guarded[0]))
            {
                let loss = describe_loss(guarded[0], path, policy);
                let text = format!("TCP route {tcp_route} {loss}. Use an HTTP route instead");
                self.warn(&requirement, tcp_route, &text);
            }

            for open in probes.iter().filter(|probe| !runs(probe.matched, policy)) {
                let bypassed = guarded
                    .iter()
                    .take(GUARDED_MAX)
                    .filter(|probe| should_report(open) || should_report(probe))
                    .find(|probe| !is_deliberate(open.way, probe.way));
                if let Some(bypassed) = bypassed {
                    let text = describe_bypass(open, &describe_loss(bypassed, path, policy));
                    self.warn(&requirement, &open.matched.route.name, &text);
                }
            }
        }
    }

    fn warn(&mut self, requirement: &Name, route: &Name, text: &str) {
        self.warnings
            .entry((requirement.clone(), route.clone()))
            .or_insert_with(|| format!("requirement {requirement}: {text}"));
    }
}

fn describe_bypass(open: &Probe<'_>, loss: &str) -> String {
    let Probe {
        matched: Matched { route, index, .. },
        request,
        host,
        path,
        ..
    } = open;
    let advice = format!("Let the requirement cover {host}{path}, or narrow the route");
    let conditions = route.matches[*index].describe(Role::Viewer);
    format!(
        "{request} (route {}, {conditions}) {loss}. {advice}",
        route.name
    )
}

fn describe_loss(guarded: &Probe<'_>, path: &str, policy: &Name) -> String {
    let upstream = guarded.way.upstream;
    let request = &guarded.request;
    format!("reaches {path} of upstream {upstream} without policy {policy}, which {request} needs")
}

/// Invents a request for each host on which this way leads to a path of the target.
fn invent_probes<'p>(plan: &'p Plan, way: &'p Way<'p>, target_path: &str) -> Vec<Probe<'p>> {
    let Some(path) = way.client_path(target_path) else {
        return Vec::new();
    };
    let Matched { route, index, .. } = way.matched;
    let listed_methods = route.matches[index].methods();
    let methods = if listed_methods.is_empty() {
        &METHODS[..]
    } else {
        listed_methods
    };
    let conditions = meet_conditions(way.matcher);
    let mut hosts = hosts_to_examine(&plan.config, &route.name, way.spec);
    hosts.retain(|host| {
        route
            .hosts()
            .any(|pattern| HostPattern::new(pattern).contains(host))
    });
    hosts.retain(|host| route.serves(plan.router.team_of(host, &path)));

    let takes_way = |method: &Method, host: &str| {
        // If no value was found for a condition, the match is assumed to get the request.
        let Some(ConditionValues {
            headers,
            query,
            arrival,
        }) = &conditions
        else {
            return true;
        };
        let head = Head {
            method,
            host,
            path: &path,
            query: Some(query),
            headers,
            arrival: *arrival,
        };
        plan.route(&head)
            .is_some_and(|winner| Arc::ptr_eq(winner.route, route) && winner.index == index)
    };

    let mut probes = Vec::new();
    for host in hosts {
        if let Some(method) = methods.iter().find(|method| takes_way(method, host))
            && let Ok(matched) = way.matched.with_exemptions(host, &path)
        {
            probes.push(Probe {
                way,
                matched,
                request: format!("{method} {}{path}", example_host(host)),
                host,
                path: path.clone(),
            });
        }
    }
    probes
}

/// Groups the requests that need a policy by the requirement and the policy.
fn by_required_policy<'p>(
    plan: &Plan,
    probes: &'p [Probe<'p>],
) -> BTreeMap<(Name, &'p Name), Vec<&'p Probe<'p>>> {
    let kinds = PolicyKinds::new(&plan.catalog, &plan.config);

    // A client gains nothing if it avoids a cache or compression.
    let protects = |name: &&Name| {
        kinds
            .get(name)
            .is_some_and(|kind| !matches!(kind.stage, Stage::Edge | Stage::Cache))
    };
    let mut required = BTreeMap::<_, Vec<_>>::new();
    for probe in probes.iter().filter(|probe| probe.way.is_forwarded) {
        for policy in probe.matched.policies().filter(protects) {
            if let Some(name) = plan.required_by(probe.matched, policy, probe.host, &probe.path) {
                required.entry((name, policy)).or_default().push(probe);
            }
        }
    }
    required
}

/// True if the config shows that `open` is meant to pass without a policy that `guarded` needs:
/// the target gets different `Host` headers, or the ways have no method in common.
fn is_deliberate(open: &Way<'_>, guarded: &Way<'_>) -> bool {
    let is_other_site = open.host.is_some() && guarded.host.is_some() && open.host != guarded.host;
    let open_methods = &open.matcher.methods;
    let guarded_methods = &guarded.matcher.methods;
    let has_disjoint_methods = !open_methods.is_empty()
        && !guarded_methods.is_empty()
        && !open_methods
            .iter()
            .any(|method| guarded_methods.contains(method));
    is_other_site || (has_disjoint_methods && open.is_forwarded)
}

#[cfg(test)]
mod tests;

//! Finds bypasses of requirements: two requests that reach the same path of the same target, of
//! which only one gets a required policy.
//!
//! An [`UpstreamMapping`] is one match of a route, combined with one of its upstreams. For each
//! target, the search picks the paths at which policies can change, invents a request (a [`Probe`])
//! for each mapping to such a path, and compares the policies of these requests. A *guarded* probe
//! gets the policy, and an *open* one does not.

mod previous;
mod targets;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_core::message::{matcher::Head, pattern::PathPattern};
use gateway_routes::{CompiledConfig, CompiledRoute, Matched};
use http::Method;
use model::{
    Config, HostPattern, Kind, Name, Owner,
    api::{LossCause, LossKind, Unprotected},
    cluster::Role,
};

use self::{previous::Previous, targets::Targets};
use super::{
    losses::{Selection, View},
    moves::only_answers,
};
use crate::{
    affected::hosts_to_examine,
    search::{
        Search,
        invented::{self, ConditionValues, example_host, meet_conditions},
        upstream_mapping::{UpstreamMapping, target_paths},
    },
};

/// The cost of a mapping or a probe, in the steps of a [`Search`].
const STEPS_PER_PROBE: usize = 25;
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

/// An invented request that uses a mapping.
struct Probe<'p> {
    mapping: &'p UpstreamMapping<'p>,
    matched: Matched<'p>,
    /// The request for messages, as `GET api.example/admin`.
    request: String,
    /// The same with its headers and parameters.
    example: String,
    /// An exact name or a wildcard. Empty stands for all other hosts.
    host: &'p str,
    path: String,
    /// True if a route that answers by itself gets the request for now, as a maintenance page does.
    /// The page still needs its policies, but the request does not reach it.
    is_covered: bool,
    /// The route with which the previous config led the request to the same path of a target.
    former: Option<&'p CompiledRoute>,
}

/// Returns an example for each route that gets around a requirement, if a route or an upstream
/// is selected. With `previous`, only the requests count that went elsewhere in that config.
pub(crate) fn find<'p>(
    view: &View<'p>,
    selection: &Selection<'_>,
    previous: Option<&'p CompiledConfig>,
    search: &Search<'_>,
) -> Vec<Unprotected> {
    let compiled = view.compiled;
    let config = &compiled.config;
    if !has_avoidable_requirement(compiled) {
        return Vec::new();
    }
    let targets = Targets::new(compiled);
    let selected = targets.select(selection);
    if selected.is_empty() {
        return Vec::new();
    }

    let is_new = &|kind: Kind, name: &Name| selection.contains(&(kind, name));
    let all_upstreams: BTreeSet<&Name> = selected.iter().flatten().copied().collect();
    let all_mappings = UpstreamMapping::by_upstream(compiled, &all_upstreams, is_new);
    let tcp_routes = tcp_routes_by_upstream(config);
    let prefixes = requirement_prefixes(config);
    let previous = previous.map(|old| Previous::new(old, view, selection));
    let previous = previous.as_ref();

    let mut report = Report {
        view,
        previous,
        is_new,
        losses: BTreeMap::new(),
    };
    for upstreams in selected {
        let tcp_route = upstreams
            .iter()
            .find_map(|name| tcp_routes.get(name).copied());
        let is_tcp_new = tcp_route.is_some_and(|name| is_new(Kind::TcpRoute, name));
        let is_touched = |mapping: &UpstreamMapping<'_>| is_tcp_new || mapping.is_new;
        let mappings_to_target = upstreams
            .iter()
            .filter_map(|name| all_mappings.get(name))
            .flatten();
        if !mappings_to_target.clone().any(is_touched) {
            continue;
        }

        let by_start = targets.by_start(mappings_to_target.clone(), is_tcp_new);
        // A team's route may get only a part of the paths that it matches.
        let mut prefixes = prefixes.clone();
        for mapping in mappings_to_target.clone() {
            prefixes.extend(team_prefixes(config, mapping.matched.route));
        }

        // A rewrite gives a required prefix another name at the target.
        let mut rewritten = BTreeSet::new();
        for mapping in mappings_to_target.clone() {
            rewritten.extend(
                prefixes
                    .iter()
                    .filter_map(|prefix| mapping.rewrite_inner(prefix)),
            );
        }
        prefixes.extend(rewritten.iter().map(String::as_str));

        let mut paths = target_paths(mappings_to_target.clone(), &prefixes);
        let requirements = config.requirements.values();
        let mut required: Vec<&Name> = requirements
            .flat_map(|entry| &entry.spec.policies)
            .collect();
        required.retain(|policy| {
            mappings_to_target
                .clone()
                .any(|mapping| mapping.matched.runs(policy))
        });
        for mapping in mappings_to_target.filter(|mapping| mapping.is_new) {
            // Each further path costs a probe of all mappings, so it must be able to show a bypass.
            let is_open = |path: &String| {
                let probes = invent_probes(compiled, None, mapping, path);
                let mut probes = probes.iter();
                probes.any(|probe| required.iter().any(|policy| !probe.matched.runs(policy)))
            };
            let inner = find_inner_paths(previous, mapping, &prefixes, search);
            let open = inner.iter().filter(|path| is_open(path));
            paths.extend(open.filter_map(|path| mapping.page(path)));
        }

        for path in paths {
            let mappings_to_path = segment_prefixes(&path)
                .filter_map(|start| by_start.get(start))
                .flatten()
                .copied();
            let Some(touched) = mappings_to_path.clone().find(|mapping| is_touched(mapping)) else {
                continue;
            };
            let route = touched.matched.route;
            if !search.spend(route, STEPS_PER_PROBE * mappings_to_path.clone().count()) {
                break;
            }

            let mut probes: Vec<Probe<'_>> = mappings_to_path
                .flat_map(|mapping| {
                    let paths = mapping.client_paths(&path).into_iter();
                    paths.flat_map(move |sent| invent_probes(compiled, previous, mapping, &sent))
                })
                .collect();
            // Changed mappings come first, because `compare` looks only at the first guarded
            // probes.
            probes.sort_by_key(|probe| !probe.mapping.is_new);
            report.compare(&probes, &path, tcp_route);
            search.spend(route, STEPS_PER_PROBE * probes.len());
        }
    }
    report.losses.into_values().collect()
}

/// Returns further paths of clients for a mapping. They come from a regex, or from the matches that
/// the change removes.
fn find_inner_paths(
    previous: Option<&Previous<'_>>,
    mapping: &UpstreamMapping<'_>,
    prefixes: &BTreeSet<&str>,
    search: &Search<'_>,
) -> Vec<String> {
    let Matched { route, .. } = mapping.matched;
    let own = mapping.matched.pattern();
    let mut paths = Vec::new();
    for prefix in prefixes {
        let below = &PathPattern::Prefix((*prefix).into());
        if !below.may_overlap(own) {
            continue;
        }
        if matches!(own, PathPattern::Regex(_)) && !prefix.is_empty() {
            let former = previous.map_or_default(|previous| previous.patterns_of(&route.name));
            // The example costs no automaton, and usually fits.
            let example = invented::example_path(own)
                .filter(|path| former.is_empty() && own.matches(path) && below.matches(path));
            paths
                .extend(example.or_else(|| search.find_common_path(route, &[own, below], &former)));
        }
        for donor in previous.iter().flat_map(|previous| &previous.gone) {
            if search.spend(route, 1) && donor.path().may_overlap(own) {
                paths.extend(search.find_common_path(route, &[own, below, donor.path()], &[]));
            }
        }
    }
    paths
}

/// True if a route could get around a requirement. Only TCP routes get around a requirement that
/// holds for all requests. If it holds for some paths of all hosts, all other routes are in one
/// [class](targets), unless they can alias pages.
fn has_avoidable_requirement(compiled: &CompiledConfig) -> bool {
    let config = &compiled.config;
    let has_tcp_routes = !config.tcp_routes.is_empty();
    config.requirements.values().any(|entry| {
        let mut listed = entry.spec.listed_host_prefixes();
        has_tcp_routes || listed.any(|own| !own.host.is_empty() || compiled.has_aliasing_routes())
    })
}

/// Returns the path prefixes that the team of a route owns.
fn team_prefixes<'c>(config: &'c Config, route: &CompiledRoute) -> Vec<&'c str> {
    let team = route.team().and_then(|name| config.teams.get(name));
    let owned = team.into_iter().flat_map(|team| team.spec.host_prefixes());
    owned.map(|host_prefix| host_prefix.prefix).collect()
}

/// Returns the path prefixes that requirements name, and the empty prefix for the root.
fn requirement_prefixes(config: &Config) -> BTreeSet<&str> {
    config
        .requirements
        .values()
        .flat_map(|entry| entry.spec.listed_host_prefixes())
        .map(|host_prefix| host_prefix.prefix)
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

/// Collects the results of a search.
struct Report<'r> {
    view: &'r View<'r>,
    previous: Option<&'r Previous<'r>>,
    is_new: &'r dyn Fn(Kind, &Name) -> bool,
    /// The first loss for each pair of a requirement and a route.
    losses: BTreeMap<(Name, Name), Unprotected>,
}

impl Report<'_> {
    /// Compares the requests that reach one path of a target. `tcp_route` leads to the same target.
    fn compare(&mut self, probes: &[Probe<'_>], path: &str, tcp_route: Option<&Name>) {
        let Self { view, previous, .. } = *self;
        for ((requirement, policy), guarded) in by_required_policy(view.compiled, probes) {
            let describe = |guarded: &Probe<'_>, subject: &str| {
                let Probe {
                    mapping, request, ..
                } = guarded;
                format!(
                    "requirement {requirement}: {subject} reaches {path} of upstream {} without \
                     policy {policy}, which {request} needs",
                    mapping.upstream
                )
            };
            let mut add = |guarded: &Probe<'_>,
                           to: &Name,
                           message: String,
                           advice: &str,
                           examples| {
                if !view.counts_policy(guarded.matched, to, policy) {
                    return;
                }
                let loss = Unprotected {
                    policies: vec![policy.clone()],
                    examples,
                    ..Unprotected::new(&guarded.mapping.matched.route.name, to, LossKind::Policy)
                };
                let entry = self.losses.entry((requirement.clone(), to.clone()));
                entry.or_insert(loss.explained(LossCause::Bypass, message, advice));
            };

            // A TCP route runs no policies, so it bypasses every guarded probe.
            if let Some(route) = tcp_route
                && previous.is_none()
                && ((self.is_new)(Kind::TcpRoute, route) || guarded[0].mapping.is_new)
            {
                let message = describe(guarded[0], &format!("TCP route {route}"));
                add(
                    guarded[0],
                    route,
                    message,
                    "use an HTTP route instead",
                    Vec::new(),
                );
            }

            let is_open = |probe: &&Probe<'_>| !probe.is_covered && !probe.matched.runs(policy);
            for open in probes.iter().filter(is_open) {
                let Probe {
                    matched,
                    request,
                    host,
                    path: client_path,
                    ..
                } = open;
                let bypassed = guarded
                    .iter()
                    .take(GUARDED_MAX)
                    .filter(|probe| open.mapping.is_new || probe.mapping.is_new)
                    .filter(|probe| {
                        previous.is_none_or(|previous| !previous.had_bypass(probe, open))
                    })
                    .find(|probe| !is_deliberate(open.mapping, probe.mapping));
                if let Some(bypassed) = bypassed
                    && !view.routed(host, *matched).has_policy(view, policy)
                {
                    let route = &matched.route.name;
                    if is_foreign_path(view.compiled, [bypassed, open], path) {
                        let message = format!(
                            "requirement {requirement}: route {route} reaches paths of upstream \
                             {} without policy {policy}, which they need on route {}",
                            bypassed.mapping.upstream, bypassed.matched.route.name
                        );
                        let advice = "let the requirement cover the route, or narrow the route";
                        add(bypassed, route, message, advice, Vec::new());
                        continue;
                    }

                    let conditions = matched.route.matches[matched.index].describe(Role::Viewer);
                    let subject = format!("{request} (route {route}, {conditions})");
                    let advice = format!(
                        "let the requirement cover {host}{client_path}, or narrow the route"
                    );
                    add(
                        bypassed,
                        route,
                        describe(bypassed, &subject),
                        &advice,
                        vec![open.example.clone()],
                    );
                }
            }
        }
    }
}

/// True if both probes take routes of one team, and their path at the target comes from neither
/// these routes nor the team's host prefixes. It is then the path of a route or a requirement that
/// the team can't read.
fn is_foreign_path(compiled: &CompiledConfig, probes: [&Probe<'_>; 2], path: &str) -> bool {
    let [team, other_team] = probes.map(|probe| probe.matched.route.team());
    if team.is_none() || team != other_team {
        return false;
    }

    let mut prefixes = BTreeSet::from([""]);
    let requirements = compiled.config.requirements.values();
    for host_prefix in requirements.flat_map(|entry| entry.spec.listed_host_prefixes()) {
        let is_own = probes.iter().any(|probe| {
            HostPattern::new(host_prefix.host).contains(probe.host)
                && compiled.router.owner_of(probe.host, host_prefix.prefix)
                    == Owner::from_team(team)
        });
        if is_own {
            prefixes.insert(host_prefix.prefix);
        }
    }
    let mappings = probes.iter().map(|probe| probe.mapping);
    !target_paths(mappings, &prefixes).contains(path)
}

/// Invents a request for each host on which a client's path takes this mapping.
fn invent_probes<'p>(
    compiled: &'p CompiledConfig,
    previous: Option<&Previous<'p>>,
    mapping: &'p UpstreamMapping<'p>,
    path: &str,
) -> Vec<Probe<'p>> {
    let Matched { route, index, .. } = mapping.matched;
    let listed_methods = route.matches[index].methods();
    let methods = if listed_methods.is_empty() {
        &METHODS[..]
    } else {
        listed_methods
    };
    let Some(ConditionValues {
        headers,
        query,
        arrival,
    }) = meet_conditions(mapping.matcher)
    else {
        return Vec::new();
    };
    let mut hosts = hosts_to_examine(&compiled.config, &route.name, mapping.spec);
    // The route of a team gets requests only on the team's hosts.
    if let Some(team) = route
        .team()
        .and_then(|name| compiled.config.teams.get(name))
    {
        hosts.extend(
            team.spec
                .host_prefixes()
                .map(|host_prefix| host_prefix.host),
        );
    }
    hosts.retain(|host| {
        route
            .hosts()
            .any(|pattern| HostPattern::new(pattern).contains(host))
    });
    hosts.retain(|host| route.serves(compiled.router.owner_of(host, path)));

    let invent = |host: &'p str| {
        let name = example_host(host);
        let probes = methods.iter().filter_map(|method| {
            let head = Head {
                method,
                host: &name,
                path,
                query: Some(&query),
                headers: &headers,
                arrival,
            };
            let winner = compiled.matched(&head)?;
            let is_covered = only_answers(winner.route);
            let uses_mapping = Arc::ptr_eq(winner.route, route) && winner.index == index;
            (uses_mapping || is_covered).then(|| Probe {
                mapping,
                matched: if is_covered { mapping.matched } else { winner },
                request: format!("{method} {name}{path}"),
                example: invented::describe(&head),
                host,
                path: path.to_owned(),
                is_covered,
                former: previous.and_then(|previous| previous.former_route(mapping, &head)),
            })
        });
        // One method is enough, unless the change may have opened only some.
        let (served, covered): (Vec<_>, Vec<_>) = probes.partition(|probe| !probe.is_covered);
        let count = if previous.is_some() { methods.len() } else { 1 };
        served
            .into_iter()
            .chain(covered)
            .take(count)
            .collect::<Vec<_>>()
    };

    // If a team takes the path on a wildcard, the route may still get it on another team's host.
    let invent_within = |pattern: &str| {
        let teams = compiled.config.teams.values();
        let owned = teams.flat_map(|team| team.spec.host_prefixes());
        let inside = owned.filter(|owned| {
            pattern.starts_with('*') && HostPattern::new(pattern).contains(owned.host)
        });
        inside
            .map(|owned| invent(owned.host))
            .find(|probes| !probes.is_empty())
    };
    let mut probes = Vec::new();
    for host in hosts {
        let own = invent(host);
        if own.is_empty() {
            probes.extend(invent_within(host).unwrap_or_default());
        }
        probes.extend(own);
    }
    probes
}

/// Groups the requests that need a policy by the requirement and the policy.
fn by_required_policy<'p>(
    compiled: &CompiledConfig,
    probes: &'p [Probe<'p>],
) -> BTreeMap<(Name, &'p Name), Vec<&'p Probe<'p>>> {
    let mut required = BTreeMap::<_, Vec<_>>::new();
    for probe in probes.iter().filter(|probe| probe.mapping.is_forwarded) {
        for policy in compiled
            .protections(probe.matched)
            .filter_map(|own| own.policy)
        {
            if let Some(name) = compiled.required_by(probe.matched, policy, probe.host, &probe.path)
            {
                required.entry((name, policy)).or_default().push(probe);
            }
        }
    }
    required
}

/// True if the config shows that `open` is meant to pass without a policy that `guarded` needs:
/// the target gets different `Host` headers, or the mappings have no method in common.
fn is_deliberate(open: &UpstreamMapping<'_>, guarded: &UpstreamMapping<'_>) -> bool {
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

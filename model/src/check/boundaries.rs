//! Checks that each object stays within the bounds of its owner: which objects it names, the memory
//! of sites and address lists, and for a team also its kind, its requests and its targets
//! (docs/design/config.md#owners).

use std::collections::BTreeSet;

use super::{Violations, address_list, files, references, team, text};
use crate::{
    Change, Config, Kind, Name, Op, Owner, PolicyCatalog, Route, Team, Upstream, Violation,
    policy::Reference,
    requirement::{HostPrefix, Region},
    route::{HOSTS_MAX, MATCHES_MAX, Match},
    team::HostPrefixes,
};

/// The kinds of objects that `uses` can offer to another owner.
const USABLE_KINDS: [Kind; 3] = [Kind::Policy, Kind::Upstream, Kind::Group];

/// Returns the violations of these bounds in `after`, the config with the change applied.
///
/// Run no other check unless this one has passed. The others follow references, so their errors
/// could tell a team about the objects of other owners.
pub fn boundaries(after: &Config, change: &Change, catalog: &dyn PolicyCatalog) -> Vec<Violation> {
    let mut violations = Violations::default();
    // Otherwise it is unclear which team a request belongs to.
    team::check_unique(after, change, &mut violations);
    if !violations.list.is_empty() {
        return violations.list;
    }

    for (kind, name) in objects_to_check(after, change) {
        let owner = after.owner_of(kind, &name);
        violations.set_object(kind, &name);
        if owner.team().is_some() && !kind.is_for_teams() {
            let message = format!(
                "has the prefix of {owner}, but only the platform can have {}",
                kind.plural()
            );
            violations.add("", message);
            continue;
        }

        for reference in references::find(after, kind, &name, catalog) {
            violations.report(
                &reference.field,
                check_reference(after, owner, kind, &reference),
            );
        }
        check_uses(after, kind, &name, &mut violations);

        let Some((team_name, team)) = owner
            .team()
            .and_then(|team| after.teams.get_key_value(team))
        else {
            continue;
        };
        let bounds = TeamBounds {
            name: team_name,
            team: &team.spec,
        };
        match kind {
            Kind::Route if let Some(route) = after.routes.get(&name) => {
                bounds.check_route(&route.spec, after.host_prefixes(), &mut violations);
                check_timeouts(&bounds.team.uses.upstreams, &route.spec, &mut violations);
            }
            Kind::Upstream if let Some(upstream) = after.upstreams.get(&name) => {
                bounds.check_upstream(&upstream.spec, &mut violations);
            }
            Kind::Policy if let Some(policy) = after.policies.get(&name) => {
                violations.report("type", check_policy_type(&policy.spec.kind, catalog));
            }
            Kind::Consumer if let Some(consumer) = after.consumers.get(&name) => {
                violations.report("aliases", check_no_aliases(&consumer.spec.aliases));
            }
            Kind::Group if let Some(group) = after.groups.get(&name) => {
                violations.report("aliases", check_no_aliases(&group.spec.aliases));
            }
            _ => {}
        }
    }

    // Later checks read the list of each written site, and each written address list.
    files::check_site_lists(after, change, &mut violations);
    address_list::check_sizes(after, change, &mut violations);
    violations.list
}

/// Returns the written objects, and the objects whose bounds the change can move.
fn objects_to_check(after: &Config, change: &Change) -> BTreeSet<(Kind, Name)> {
    let mut objects = BTreeSet::new();
    for op in &change.ops {
        if let Op::Put { kind, name, .. } = op {
            objects.insert((*kind, name.clone()));
        }
    }

    let written_teams: BTreeSet<&Name> = change.put_names(Kind::Team).collect();
    if written_teams.is_empty() {
        return objects;
    }
    for team in after.teams.keys() {
        // A new host prefix can take all requests from the route of any team.
        let kinds: &[Kind] = if written_teams.contains(team) {
            &[Kind::Route, Kind::Upstream, Kind::Policy]
        } else {
            &[Kind::Route]
        };
        for &kind in kinds {
            objects.extend(after.names_with_prefix(kind, team).map(|name| (kind, name)));
        }
    }
    // A new team can claim a name in the `uses` of another owner.
    for kind in [Kind::Team, Kind::Registry] {
        objects.extend(after.names_after(kind, "").map(|name| (kind, name)));
    }
    objects
}

/// Checks that an object of this owner and kind may have the reference. For a team, the error does
/// not depend on whether the named object exists, or on who owns it.
fn check_reference(
    config: &Config,
    owner: Owner<'_>,
    kind: Kind,
    reference: &Reference,
) -> Result<(), String> {
    let Reference {
        kind: named_kind,
        name,
        ..
    } = reference;
    let named_owner = config.owner(name.as_str());
    // The bounds of a target in a registry are namespaces, which have their own check.
    if named_owner == owner || *named_kind == Kind::Registry {
        return Ok(());
    }

    // Otherwise a team could put its consumers into a group, or raise the limits of a policy.
    let may_use = !matches!(kind, Kind::Consumer | Kind::Group);
    let is_offered =
        named_owner == Owner::Platform && config.uses(owner, *named_kind).contains(name);
    if may_use && is_offered {
        return Ok(());
    }

    let plural = named_kind.plural();
    Err(match (owner, named_owner) {
        (Owner::Team(_), _) if !named_kind.is_for_teams() => {
            format!("only the platform can use {plural}")
        }
        (Owner::Team(team), _) if may_use && USABLE_KINDS.contains(named_kind) => format!(
            "{name} is no {named_kind} of team {team}, and not in its `uses.{plural}`: name one \
             that begins with `{team}.`, or ask the platform"
        ),
        (Owner::Team(team), _) => {
            format!("{name} is no {named_kind} of team {team}: name one that begins with `{team}.`")
        }
        (_, Owner::Controller(_)) => format!(
            "{name} belongs to a controller, which can delete it at any time: create an object of \
             your own"
        ),
        (_, Owner::Team(team)) => format!(
            "{name} belongs to team {team}, which can change it at any time: create an object of \
             your own"
        ),
        (_, Owner::Platform) => format!("{name} is not in `gateway_api.uses` of the registry"),
    })
}

/// Checks that the `uses` of a team or registry has only names of the platform. They are no
/// references, because the objects need not exist.
fn check_uses(config: &Config, kind: Kind, name: &Name, violations: &mut Violations) {
    let (user, field) = match kind {
        Kind::Team => (Owner::Team(name.as_str()), "uses"),
        Kind::Registry => (Owner::Controller(name.as_str()), "gateway_api.uses"),
        _ => return,
    };
    for used_kind in USABLE_KINDS {
        let field = format!("{field}.{}", used_kind.plural());
        for reference in Reference::list(&field, used_kind, config.uses(user, used_kind)) {
            let checked = check_reference(config, Owner::Platform, kind, &reference);
            violations.report(reference.field, checked);
        }
    }
}

/// Checks that the route of a team sets no timeout for an upstream of the platform. Timeouts count
/// against the health of targets, so a short one could eject them for all owners.
fn check_timeouts(shared: &[Name], route: &Route, violations: &mut Violations) {
    let is_shared = |upstream: &Name| shared.contains(upstream);
    let message = "a team can't set a timeout for an upstream of the platform, because timeouts \
                   eject its targets for all routes: remove it, or ask the platform";

    let has_timeout = route.timeout.request.or(route.timeout.attempt).is_some();
    if has_timeout && route.calls().any(|call| is_shared(call.upstream)) {
        violations.add("timeout", message);
    }
    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        if step.timeout.is_some() && is_shared(&step.upstream) {
            violations.add(format_args!("compose.steps.{name}.timeout"), message);
        }
    }
}

fn check_policy_type(policy_type: &str, catalog: &dyn PolicyCatalog) -> Result<(), String> {
    if catalog.is_closed_to_teams(policy_type) {
        return Err(format!(
            "a team can't have a policy of the type {policy_type}: ask the platform to create it, \
             and to add it to `uses.policies` of the team"
        ));
    }
    Ok(())
}

fn check_no_aliases(aliases: &[String]) -> Result<(), String> {
    if aliases.is_empty() {
        return Ok(());
    }
    Err("the consumers and groups of a team can't have aliases: remove them".to_owned())
}

/// The requests and targets of a team.
struct TeamBounds<'c> {
    name: &'c Name,
    team: &'c Team,
}

impl TeamBounds<'_> {
    /// Checks that each host and each match of a route can get a request of the team.
    fn check_route(
        &self,
        route: &Route,
        host_prefixes: &HostPrefixes,
        violations: &mut Violations,
    ) {
        // The lengths of the lists are not validated yet.
        let matches: Vec<&Match> = route.matches_or_any().take(MATCHES_MAX).collect();
        let mut hosts: Vec<&str> = route
            .hosts
            .iter()
            .take(HOSTS_MAX)
            .map(String::as_str)
            .collect();
        if hosts.is_empty() {
            hosts.push(HostPrefix::ALL.host);
        }
        let is_reachable = |host: &str, matching: &Match| {
            self.has_request_in(Region::of_match(host, matching), host_prefixes)
        };

        let mut dead_fields = Vec::new();
        let any_path = Match::default();
        for (index, host) in hosts.iter().enumerate() {
            if !is_reachable(host, &any_path) {
                let field = if host.is_empty() {
                    "hosts".to_owned()
                } else {
                    format!("hosts[{index}]")
                };
                dead_fields.push(field);
            }
        }
        // A wrong host already explains why the matches get no request.
        if dead_fields.is_empty() {
            for (index, matching) in matches.iter().enumerate() {
                if !hosts.iter().any(|host| is_reachable(host, matching)) {
                    dead_fields.push(format!("match[{index}].path"));
                }
            }
        }

        for field in dead_fields {
            let message = format!(
                "can get no request of team {}, whose `owns` is [{}]. A request belongs to the \
                 team with the most specific host and prefix",
                self.name,
                self.team.owns.join(", ")
            );
            violations.add(field, message);
        }
    }

    fn has_request_in(&self, region: Region<'_>, host_prefixes: &HostPrefixes) -> bool {
        self.team
            .host_prefixes()
            .filter_map(|host_prefix| host_prefix.narrow_to(region))
            .any(|part| host_prefixes.team_of(part.host, part.prefix) == Some(self.name))
    }

    fn check_upstream(&self, upstream: &Upstream, violations: &mut Violations) {
        if upstream.token.is_some() {
            // The nodes would call its provider, at any address.
            let message = "an upstream of a team can't have a token: ask the platform to create \
                           the upstream, and to add it to `uses.upstreams` of the team";
            violations.add("token", message);
        }

        for (index, target) in upstream.targets.iter().enumerate() {
            // A malformed value gets a more helpful error from the later checks.
            if let Some(address) = &target.address
                && text::check_address(address).is_ok()
                && !self.team.allows_address(address)
            {
                let message = self.describe_outside(address, "targets", &self.team.targets);
                violations.add(format_args!("targets[{index}].address"), message);
            }

            for (position, text) in target.registered.iter().enumerate() {
                if text
                    .parse()
                    .is_ok_and(|network| !self.team.allows_network(&network))
                {
                    let message = self.describe_outside(text, "targets", &self.team.targets);
                    violations.add(
                        format_args!("targets[{index}].registered[{position}]"),
                        message,
                    );
                }
            }

            if let Some(registry) = &target.registry {
                let service = target.service.as_deref().unwrap_or_default();
                // A service in Consul has no slash.
                let is_allowed = service.split_once('/').is_some_and(|(namespace, _)| {
                    self.team.has_namespace(registry.as_str(), namespace)
                });
                if !is_allowed {
                    let service = format!("{registry}/{service}");
                    let message =
                        self.describe_outside(&service, "namespaces", &self.team.namespaces);
                    violations.add(format_args!("targets[{index}].service"), message);
                }
            }
        }
    }

    /// Returns the error for a value that the team's `field` does not allow.
    fn describe_outside(&self, value: &str, field: &str, allowed: &[String]) -> String {
        format!(
            "{value} lies outside the `{field}` of team {}, which are [{}]. Only the platform can \
             extend them",
            self.name,
            allowed.join(", ")
        )
    }
}

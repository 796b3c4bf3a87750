//! Invents the requests that reach a file of a site.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use base::{address_set::AddressSet, cidr::Cidr};
use gateway_core::message::{matcher::Head, path};
use gateway_routes::{
    CompiledConfig, CompiledRoute, Matched,
    required::RequirementSet,
    site::{Answer, CompiledSite, INDEX, SiteFile},
};
use http::{HeaderMap, HeaderValue, Method, header};
use model::{
    AccessList, HostPattern, Name, PolicyCatalog,
    api::{LossKind, Unprotected},
};
use policy::Stage;
use serde_json::Value;

use crate::{
    affected::hosts_to_examine,
    protection::losses::{Routed, View},
    search::{
        invented::{
            ConditionValues, RARE_VALUE, describe, example_host, example_path, meet_conditions,
        },
        upstream_mapping::UpstreamMapping,
    },
};

/// The cost of trying one way to one file, in the steps of a search.
pub(super) const STEPS_PER_VISIT: usize = 8;

static GET: Method = Method::GET;

/// The routes of each site.
pub(super) type Routes<'p> = BTreeMap<&'p Name, Vec<&'p Arc<CompiledRoute>>>;

/// One match of a site's route, on one host.
pub(super) struct Way<'p> {
    view: &'p View<'p>,
    mapping: UpstreamMapping<'p>,
    host: String,
    conditions: ConditionValues,
    /// Identifies the way in all configs, also if its route is renamed.
    pub(super) key: String,
}

/// An invented request that takes a way, or that a fixed refusal keeps from it.
#[derive(Clone)]
pub(super) struct Visit<'w, 'p> {
    way: &'w Way<'p>,
    pub(super) matched: Matched<'p>,
    path: String,
    /// True if the path has no file, so the request gets the fallback or the page for 404.
    pub(super) is_substitute: bool,
}

pub(super) fn routes_by_site(compiled: &CompiledConfig) -> Routes<'_> {
    let mut routes = Routes::new();
    for route in compiled.routes_with_site() {
        if let Some(site) = route.site() {
            routes.entry(site).or_default().push(route);
        }
    }
    routes
}

/// Returns the ways of all routes of a site.
pub(super) fn list_ways<'p>(view: &'p View<'p>, routes: &Routes<'p>, site: &Name) -> Vec<Way<'p>> {
    let routes = routes.get(site).into_iter().flatten().copied();
    routes.flat_map(|route| Way::list(view, route)).collect()
}

/// Returns the hosts on which a fixed refusal may keep requests from particular files.
pub(super) fn hosts_with_refusals(compiled: &CompiledConfig) -> BTreeSet<&str> {
    let refusing = compiled.routes_with_fixed_error().filter(|route| {
        (0..route.matches.len()).any(|index| refuses_files(Matched::new(route, index)))
    });
    refusing.flat_map(|route| route.hosts()).collect()
}

/// True for a fixed refusal. A fallback route for all other requests protects no particular file.
fn refuses_files(matched: Matched<'_>) -> bool {
    matched.route.fixed_error().is_some() && !matched.has_all_paths()
}

/// True if a policy admits only certain clients. A site with only a deny list, or with an optional
/// credential, is public.
fn restricts_access(view: &View<'_>, policy: &Name) -> bool {
    match view.affected.kinds.enforcing_stage(policy) {
        Some(Stage::Filter | Stage::Authorize) => has_allow_list(view.compiled, policy),
        Some(Stage::Authenticate) => {
            let compiled = view.affected.policy(policy);
            compiled.is_some_and(|compiled| compiled.declaration().requires_caller())
        }
        stage => stage.is_some_and(Stage::decides_access),
    }
}

/// True if a policy has an allow list, other than one with all IPv4 or all IPv6 addresses.
fn has_allow_list(compiled: &CompiledConfig, policy: &Name) -> bool {
    let Some(entry) = compiled.config.policies.get(policy) else {
        return false;
    };
    let Some(schema) = compiled.catalog.schema(&entry.spec.kind) else {
        return false;
    };
    entry.spec.body.iter().any(|(field, value)| {
        let texts = value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let ranges = AddressSet::from_iter(texts.filter_map(|text| text.parse::<Cidr>().ok()));
        let mut families = Cidr::ALL.into_iter();
        schema.access_list(field, value) == Some(AccessList::Allow)
            && !families.any(|all| ranges.includes(all))
    })
}

/// Returns the paths for which a site finds a file.
pub(super) fn pages_of(file: &SiteFile) -> Vec<String> {
    let own = file.url_path();
    let mut pages = Vec::new();
    if let Some(folder) = own.strip_suffix(INDEX)
        && folder.ends_with('/')
    {
        pages.push(folder.to_owned());
        pages.extend(path::toggle_final_slash(folder));
    }
    pages.push(own);
    pages
}

impl<'p> Way<'p> {
    /// Returns all ways of a site's route.
    fn list(view: &'p View<'p>, route: &'p Arc<CompiledRoute>) -> Vec<Self> {
        let config = &view.compiled.config;
        let mut hosts = hosts_to_examine(config, &route.name, route.spec());
        // The route of a team gets requests only on the team's hosts.
        if let Some(team) = route.team().and_then(|name| config.teams.get(name)) {
            hosts.extend(team.spec.host_prefixes().map(|owned| owned.host));
        }
        hosts.retain(|host| {
            let mut own = route.hosts();
            own.any(|pattern| HostPattern::new(pattern).contains(host))
        });

        let mut ways = Vec::new();
        for host in hosts {
            for index in 0..route.matches.len() {
                let matched = Matched::new(route, index);
                for mapping in UpstreamMapping::for_match(matched) {
                    let Some(conditions) = meet_conditions(mapping.matcher) else {
                        continue;
                    };
                    ways.push(Self {
                        view,
                        key: format!("{host} {} {}", matched.pattern().text(), mapping.to),
                        mapping,
                        host: example_host(host),
                        conditions,
                    });
                }
            }
        }
        ways
    }

    pub(super) fn route(&self) -> &'p CompiledRoute {
        self.mapping.matched.route
    }

    pub(super) fn is_on_host(&self, pattern: &str) -> bool {
        HostPattern::new(pattern).contains(&self.host)
    }

    /// Returns the protections that all requests by this way have: the policies, and the host if it
    /// has mTLS.
    pub(super) fn minimum_protections(&self) -> (Vec<&'p Name>, Option<&str>) {
        let has_mtls = self.view.requires_certificate(&self.host);
        let policies = self.without_partial_requirements().policies();
        (policies.collect(), has_mtls.then_some(self.host.as_str()))
    }

    /// False if each request by `open` has all protections of this way's route and host. This
    /// routes no request.
    pub(super) fn may_protect_more_than(&self, open: &Way<'_>) -> bool {
        let most = self.view.routed(&self.host, self.mapping.matched);
        let least = open
            .view
            .routed(&open.host, open.without_partial_requirements());
        most.loss(least).is_some()
    }

    fn without_partial_requirements(&self) -> Matched<'p> {
        Matched {
            exempt: RequirementSet::MAX,
            ..self.mapping.matched
        }
    }

    /// Returns a request by this way for no particular file.
    pub(super) fn example(&self) -> Option<Visit<'_, 'p>> {
        self.visit(self.rare_path()?, true)
    }

    /// Returns the requests by this way for any of these paths of the site.
    pub(super) fn visits<'w>(&'w self, pages: &[String]) -> Vec<Visit<'w, 'p>> {
        let mut paths = Vec::new();
        for page in pages {
            paths.extend(self.mapping.client_paths(page));
            if self.mapping.to == *page {
                // The mapping only guesses the paths of a regex.
                paths.extend(example_path(self.mapping.matched.pattern()));
                // Another route may take the prefix itself.
                paths.extend(self.rare_path());
            }
        }
        let visits = paths.into_iter().filter_map(|path| self.visit(path, false));
        visits.collect()
    }

    /// Returns the files that this way serves for a path without a file, each with such a request.
    pub(super) fn substitutes<'w>(
        &'w self,
        site: &'w CompiledSite,
    ) -> Vec<(&'w SiteFile, Visit<'w, 'p>)> {
        let Some(visit) = self.example() else {
            return Vec::new();
        };
        let path = &visit.path;
        let page = self.mapping.page(path).unwrap_or_else(|| path.clone());

        let html = HeaderValue::from_static("text/html");
        let navigation = HeaderMap::from_iter([(header::ACCEPT, html)]);
        let mut substitutes = Vec::new();
        for headers in [navigation, HeaderMap::new()] {
            let answer = site.answer(&page, false, &headers);
            if !matches!(answer, Answer::File(_)) {
                substitutes.extend(answer.file().map(|file| (file, visit.clone())));
            }
        }
        substitutes
    }

    /// Returns the requests by this way that get a file, or would get it without their protections.
    pub(super) fn downloads<'w>(
        &'w self,
        site: &'w CompiledSite,
        file: &SiteFile,
    ) -> Vec<Visit<'w, 'p>> {
        let mut visits = self.visits(&pages_of(file));
        visits.retain(|visit| !visit.is_redirected(site));
        for (substitute, visit) in self.substitutes(site) {
            if substitute.path == file.path {
                visits.push(visit);
            }
        }
        visits
    }

    /// Returns a path of this way. If possible, no file and no other route has that path.
    fn rare_path(&self) -> Option<String> {
        let pattern = self.mapping.matched.pattern();
        let example = example_path(pattern)?;
        let below = format!("{}/{RARE_VALUE}", example.trim_end_matches('/'));
        Some(if pattern.matches(&below) {
            below
        } else {
            example
        })
    }

    fn visit(&self, path: String, is_substitute: bool) -> Option<Visit<'_, 'p>> {
        let compiled = self.view.compiled;
        let matched = compiled.matched(&self.head(&path))?;
        let is_own = Arc::ptr_eq(matched.route, self.mapping.matched.route);
        (is_own || refuses_files(matched)).then_some(Visit {
            way: self,
            matched,
            path,
            is_substitute,
        })
    }

    fn head<'h>(&'h self, path: &'h str) -> Head<'h> {
        Head {
            method: &GET,
            host: &self.host,
            path,
            query: Some(&self.conditions.query),
            headers: &self.conditions.headers,
            arrival: self.conditions.arrival,
        }
    }
}

impl<'w, 'p> Visit<'w, 'p> {
    pub(super) fn head(&self) -> Head<'_> {
        self.way.head(&self.path)
    }

    fn routed(&self) -> Routed<'_> {
        self.way.view.routed(&self.way.host, self.matched)
    }

    /// Returns everything that decides which protections the request has.
    pub(super) fn outcome(&self) -> (&'w str, &'p Name, RequirementSet, bool) {
        let way = self.way;
        let Matched { route, exempt, .. } = self.matched;
        (&way.key, &route.name, exempt, self.is_substitute)
    }

    /// Identifies this kind of request for a file in all configs.
    pub(super) fn key(&self, file: &str) -> String {
        let pattern = self.matched.pattern().text();
        let substitute = if self.is_substitute { file } else { "" };
        format!("{} {pattern} {substitute}", self.way.key)
    }

    /// True if both requests name the same page of a host. The router and the other searches
    /// compare their protections.
    pub(super) fn is_spelling_of(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|visit| {
            let path = visit.path.as_str();
            path.strip_suffix(INDEX)
                .unwrap_or(path)
                .trim_end_matches('/')
        });
        if self.way.host != other.way.host || ours != theirs {
            return false;
        }

        // The router does not guard a folder's path without its slash, which only redirects.
        let is_bare_folder = self.path == ours && self.path != other.path;
        let page = self.way.mapping.page(&self.path);
        !is_bare_folder
            || page.is_none_or(|page| self.matched.route.may_redirect_to_folder(&self.path, &page))
    }

    /// True if the site only redirects the request to a folder's path with a slash.
    fn is_redirected(&self, site: &CompiledSite) -> bool {
        let Some(page) = self.way.mapping.page(&self.path) else {
            return false;
        };
        let may_redirect = self.matched.route.may_redirect_to_folder(&self.path, &page);
        let answer = site.answer(&page, may_redirect, &HeaderMap::new());
        matches!(answer, Answer::Redirect)
    }

    pub(super) fn way_key(&self) -> &'w str {
        &self.way.key
    }

    /// True if `ways` has the request's way, and that way is for all paths of its host.
    pub(super) fn takes_whole_host_of(&self, ways: &[Way<'_>]) -> bool {
        self.matched.has_all_paths() && ways.iter().any(|way| way.key == self.way.key)
    }

    /// Returns the protections of access that this request has, and that `open` lacks.
    pub(super) fn loss(&self, open: &Visit<'_, '_>) -> Option<Unprotected> {
        let mut loss = self
            .routed()
            .loss_with_example(open.routed(), &open.head())?;
        // A host may well lack the limits of another one.
        loss.policies.retain(|policy| self.is_closed_by(policy));
        if loss.kind == LossKind::Policy && loss.policies.is_empty() {
            return None;
        }
        Some(loss)
    }

    /// True if this request has mTLS or a policy that restricts access, and `open` lacks that.
    /// Unlike in [`Self::loss`], a refusal, a deny list or a required WAF does not count.
    pub(super) fn restricts_access_beyond(&self, open: &Visit<'_, '_>) -> bool {
        let Way { view, host, .. } = self.way;
        let restricts = |policy: &Name| restricts_access(view, policy);
        let loss = self.routed().loss(open.routed());
        loss.is_some_and(|loss| loss.policies.iter().any(restricts))
            || view
                .lost_mtls(host, open.way.view, &open.way.host)
                .is_some()
    }

    /// Says that `open` avoids the protection of this request.
    pub(super) fn describe_bypass(&self, open: &Visit<'_, '_>) -> String {
        format!(
            "{} avoids the protection that route {} gives to {}",
            describe(&open.head()),
            self.matched.route.name,
            describe(&self.head())
        )
    }

    /// True if a policy of the request controls access, or is required.
    fn is_closed_by(&self, policy: &Name) -> bool {
        self.way.view.compiled.decides_access(policy)
            || !self.matched.route.spec().policies.contains(policy)
    }
}

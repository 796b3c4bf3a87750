//! Finds a second way to a protected file of a site: another host, a rewrite, the fallback, the page
//! for 404, or a copy of the site.
//!
//! A [`Way`] is one match of a site's route on one host. For each file, the search invents the
//! requests that reach it by each way, and compares their protections.

mod way;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_routes::{CompiledConfig, CompiledRoute, site::CompiledSite};
use model::{
    Kind, Name,
    api::{LossCause, LossKind, Unprotected},
};

use self::way::{Visit, Way};
use super::losses::{self, PAIRS_MAX, Selection, View};
use crate::search::{Search, invented};

/// The cost of trying one way to one file, in the steps of a [`Search`].
const STEPS_PER_VISIT: usize = 8;

/// The routes of each site.
type Routes<'p> = BTreeMap<&'p Name, Vec<&'p Arc<CompiledRoute>>>;
/// An example for each pair of a protected way and an open way. The keys are the same in all configs,
/// whichever files the site has. Only the fallback and the page for 404 have keys of their own.
type Gaps = BTreeMap<[String; 2], Unprotected>;

/// Returns the second ways to the files of the selected sites, and of the selected routes' sites.
/// The ways that `old` has too are left out.
pub(super) fn find<'p>(
    old: Option<&'p View<'p>>,
    new: &'p View<'p>,
    selection: &Selection<'_>,
) -> Vec<Unprotected> {
    let compiled = new.compiled;
    let names = selected_sites(compiled, selection);
    if names.is_empty() {
        return Vec::new();
    }

    let search = Search::new(&[&compiled.config], compiled.routes.len());
    let routes = routes_by_site(compiled);
    let old_routes = old.map_or_else(Routes::new, |old| routes_by_site(old.compiled));
    let mut found = BTreeMap::new();
    for name in names {
        let Some(first) = routes.get(name).and_then(|routes| routes.first()) else {
            continue;
        };
        let Some(site) = compiled.read_site(name) else {
            let key = [first.name.clone(), first.name.clone()];
            found.insert(key, losses::unfinished(&first.name));
            continue;
        };

        let ways = list_ways(new, &routes, name);
        let old_ways = old.map_or_else(Vec::new, |old| list_ways(old, &old_routes, name));
        // A file must not lose its protection by moving to another host or path.
        let mut further: Vec<&Way<'_>> = old_ways.iter().collect();
        further.retain(|former| ways.iter().all(|way| way.key != former.key));
        // Only a new site is compared with its copies. A later release with the files of a
        // protected site is the usual step from staging to production.
        let mut of_copies = Vec::new();
        if old.is_some() && old_ways.is_empty() {
            for copy in copies(compiled, name) {
                of_copies.extend(list_ways(new, &routes, copy));
            }
        }
        further.extend(&of_copies);

        let mut gaps = find_gaps(&site, &ways, &further, &old_ways, &search);
        if !gaps.is_empty()
            && let Some(old) = old
            && let Some(old_site) = old.compiled.read_site(name)
        {
            let known = find_gaps(&old_site, &old_ways, &[], &[], &search);
            gaps.retain(|key, _| !known.contains_key(key));
        }
        for gap in gaps.into_values() {
            let key = [gap.from.clone(), gap.to.clone()];
            found.entry(key).or_insert(gap);
        }
    }

    let mut found: Vec<Unprotected> = found.into_values().take(PAIRS_MAX).collect();
    found.extend(search.unfinished().iter().map(losses::unfinished));
    found
}

fn selected_sites<'p>(
    compiled: &'p CompiledConfig,
    selection: &Selection<'_>,
) -> BTreeSet<&'p Name> {
    let sites = &compiled.config.sites;
    if sites.is_empty() {
        return BTreeSet::new();
    }
    let names = selection.iter().filter_map(|&(kind, name)| match kind {
        Kind::Site => Some(sites.get_key_value(name)?.0),
        Kind::Route => compiled.routes.get(name)?.site(),
        _ => None,
    });
    names.collect()
}

fn routes_by_site(compiled: &CompiledConfig) -> Routes<'_> {
    let mut routes = Routes::new();
    for route in compiled.routes.values() {
        if let Some(site) = route.site() {
            routes.entry(site).or_default().push(route);
        }
    }
    routes
}

fn list_ways<'p>(view: &'p View<'p>, routes: &Routes<'p>, site: &Name) -> Vec<Way<'p>> {
    let routes = routes.get(site).into_iter().flatten().copied();
    routes.flat_map(|route| Way::list(view, route)).collect()
}

/// Returns the other sites of the same owner that have the same files.
fn copies<'p>(compiled: &'p CompiledConfig, site: &Name) -> Vec<&'p Name> {
    let config = &compiled.config;
    let digest = config.sites.get(site).and_then(|entry| entry.spec.digest);
    let mut copies = Vec::new();
    for (name, entry) in &config.sites {
        if name != site
            && entry.spec.digest == digest
            && config.holder_of(name) == config.holder_of(site)
        {
            copies.push(name);
        }
    }
    copies
}

/// Compares the requests for each file. The `further` ways only count as protected ones.
fn find_gaps<'p>(
    site: &CompiledSite,
    ways: &[Way<'p>],
    further: &[&Way<'p>],
    old_ways: &[Way<'p>],
    search: &Search<'_>,
) -> Gaps {
    let mut gaps = Gaps::new();
    let Some(first) = ways.first() else {
        return gaps;
    };
    let substitutes: Vec<_> = ways.iter().flat_map(|way| way.substitutes(site)).collect();
    let way_count = ways.len() + further.len();
    let mut files = if way_count > 1 {
        Vec::from_iter(site.files())
    } else {
        Vec::from_iter(substitutes.iter().map(|(file, _)| *file))
    };
    files.sort_by(|a, b| a.path.cmp(&b.path));

    let mut compared = BTreeSet::new();
    for file in files {
        if !search.spend(first.route(), STEPS_PER_VISIT * way_count) {
            break;
        }
        let pages = way::pages_of(file);
        let mut open: Vec<Visit<'_, 'p>> = ways.iter().flat_map(|way| way.visits(&pages)).collect();
        let mut guarded = open.clone();
        let own_count = guarded.len();
        guarded.extend(further.iter().flat_map(|way| way.visits(&pages)));
        let in_place = substitutes.iter().filter(|(own, _)| own.path == file.path);
        open.extend(in_place.map(|(_, visit)| visit.clone()));

        // Most files take the same routes as an earlier file.
        let outcomes =
            [&guarded, &open].map(|visits| Vec::from_iter(visits.iter().map(Visit::outcome)));
        let substitute = (open.len() > own_count).then_some(&file.path);
        if !compared.insert((outcomes, substitute)) {
            continue;
        }
        search.spend(first.route(), guarded.len() * open.len());
        for (index, guard) in guarded.iter().enumerate() {
            for visit in &open {
                // A further way no longer covers the other spellings of its path.
                let is_covered = index < own_count || visit.head().path == guard.head().path;
                if is_covered && visit.is_spelling_of(guard) {
                    continue;
                }
                // A site that is public already loses nothing if it gets a protected host too.
                // But its fallback may be a file that no path of the public host leads to.
                if guard.matched.has_all_paths()
                    && visit.takes_whole_host_of(old_ways)
                    && open[..own_count].iter().any(|own| own.has_way_of(visit))
                {
                    continue;
                }
                if let Some(loss) = find_loss(guard, visit, &file.path) {
                    let key = [guard.key(&file.path), visit.key(&file.path)];
                    gaps.entry(key).or_insert(loss);
                }
            }
        }
    }
    gaps
}

/// Returns the protections of access that `guarded` has for a file, and that `open` lacks.
fn find_loss(guarded: &Visit<'_, '_>, open: &Visit<'_, '_>, file: &str) -> Option<Unprotected> {
    let mut loss = guarded
        .routed()
        .loss_with_example(open.routed(), &open.head())?;
    // A host may well lack the limits of another one.
    loss.policies.retain(|policy| guarded.is_closed_by(policy));
    if loss.kind == LossKind::Policy && loss.policies.is_empty() {
        return None;
    }

    let site = open.matched.route.site()?;
    let message = format!(
        "{} gets /{file} of site {site} from route {}, without the protection that route {} gives \
         this file at {}",
        loss.examples[0],
        loss.to,
        loss.from,
        invented::describe(&guarded.head())
    );
    let advice = "protect both routes, or move the protected files into their own site";
    Some(loss.explained(LossCause::Bypass, message, advice))
}

//! Finds a second way to a protected file of a site: another host, a rewrite, the fallback, or the
//! page for 404. `copies` finds the same contents in another file.
//!
//! A [`Way`] is one match of a site's route on one host. For each file, the search invents the
//! requests that reach it by each way, and compares their protections.

mod copies;
mod way;

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{CompiledConfig, site::CompiledSite};
use model::{
    Kind, Name,
    api::{LossCause, Unprotected},
};

use self::way::{Routes, STEPS_PER_VISIT, Visit, Way, list_ways, routes_by_site};
use super::losses::{self, PAIRS_MAX, Selection, View};
use crate::search::Search;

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
    for &name in &names {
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

        let mut gaps = find_gaps(&site, &ways, &further, &old_ways, &search);
        if !gaps.is_empty()
            && let Some(old_site) = old.and_then(|old| old.compiled.read_site(name))
        {
            let known = find_gaps(&old_site, &old_ways, &[], &[], &search);
            gaps.retain(|key, _| !known.contains_key(key));
        }
        for gap in gaps.into_values() {
            let key = [gap.from.clone(), gap.to.clone()];
            found.entry(key).or_insert(gap);
        }
    }

    for loss in old.map_or_else(Vec::new, |old| copies::find([old, new], &names)) {
        let key = [loss.from.clone(), loss.to.clone()];
        found.entry(key).or_insert(loss);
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
    files.dedup_by(|a, b| a.path == b.path);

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
                    && open[..own_count]
                        .iter()
                        .any(|own| own.way_key() == visit.way_key())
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

/// Describes how `open` gets a file without the protections of `guarded`.
fn find_loss(guarded: &Visit<'_, '_>, open: &Visit<'_, '_>, file: &str) -> Option<Unprotected> {
    let loss = guarded.loss(open)?;
    let site = open.matched.route.site()?;
    let route = &loss.to;
    let bypass = guarded.describe_bypass(open);

    if open.is_substitute {
        let message = format!(
            "route {route} serves /{file} of site {site} for paths without a file, so {bypass}"
        );
        let advice = "use a public file as the fallback or the page for 404";
        return Some(loss.explained(LossCause::Bypass, message, advice));
    }
    let message = format!("route {route} is another way to /{file} of site {site}, so {bypass}");
    let advice = format!("protect the file on route {route} too, or move it to a separate site");
    Some(loss.explained(LossCause::Bypass, message, &advice))
}

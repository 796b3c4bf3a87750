//! Finds a protected file that a change publishes in another site, or that a release moves to an
//! open path. Files are compared by their contents, and only within one owner.
//!
//! Unrelated apps share scripts, images and licences, so only documents are compared. Sites with
//! the same digest are compared in all files.

mod promotions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_routes::{
    required::RequirementSet,
    site::{CompiledSite, NOT_FOUND_PAGE, SiteFile},
};
use model::{
    Name,
    api::{LossCause, Unprotected},
    files::{Digest, Holder},
};

use super::way::{self, STEPS_PER_VISIT, Visit, Way};
use crate::{
    protection::losses::{self, View},
    search::Search,
};

/// The extensions of pages, office documents, exports and archives.
const DOCUMENT_EXTENSIONS: [&str; 17] = [
    "csv", "doc", "docx", "htm", "html", "odp", "ods", "odt", "pdf", "ppt", "pptx", "sql", "tar",
    "tgz", "xls", "xlsx", "zip",
];

/// A site with its routes, before or after the change.
struct ServedSite<'p> {
    name: &'p Name,
    digest: Option<Digest>,
    staging: Option<&'p Name>,
    compiled: Arc<CompiledSite>,
    ways: Vec<Way<'p>>,
    /// True if a fixed refusal on one of its hosts may protect some of its files.
    has_refusals: bool,
    is_old: bool,
}

/// Equal for the files that count as copies of each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Identity<'s> {
    contents: Digest,
    /// The digest of the whole site, unless the file is a document.
    site: Option<Digest>,
    holder: &'s Holder,
}

/// A file in a site.
#[derive(Clone, Copy)]
struct Location<'s, 'p> {
    site: &'s ServedSite<'p>,
    file: &'s SiteFile,
}

/// A request that gets a file.
struct Download<'s, 'p> {
    location: Location<'s, 'p>,
    visit: Visit<'s, 'p>,
}

/// Everything about a download that decides whether it causes or suffers a loss.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Signature<'s> {
    is_old: bool,
    site: &'s Name,
    outcome: (&'s str, &'s Name, RequirementSet, bool),
    /// The index of the group's first download whose file has the same path.
    path_index: Option<usize>,
    is_not_found_page: bool,
}

/// Compares the requests for equal files.
struct Comparison<'c> {
    /// The sites that the change may open.
    selected: &'c BTreeSet<&'c Name>,
    search: &'c Search<'c>,
}

/// Returns an example for each route of a selected site, and each route whose files it publishes.
pub(super) fn find<'p>(
    [old, new]: [&'p View<'p>; 2],
    selected: &BTreeSet<&Name>,
) -> Vec<Unprotected> {
    let config = &new.compiled.config;
    let holders = BTreeSet::from_iter(selected.iter().map(|name| config.holder_of(name)));
    let mut sites = list_sites(old, &holders, true);
    sites.extend(list_sites(new, &holders, false));

    let search = Search::new(&[config], new.compiled.routes.len());
    let comparison = Comparison {
        selected,
        search: &search,
    };
    let mut compared = BTreeSet::new();
    let mut found = BTreeMap::new();
    for group in comparison.list_groups(&sites) {
        let downloads = comparison.list_downloads(group);
        // Most groups take the same routes as an earlier group.
        if !compared.insert(list_signatures(&downloads)) {
            continue;
        }
        for loss in comparison.find_losses(&downloads) {
            let key = [loss.from.clone(), loss.to.clone()];
            found.entry(key).or_insert(loss);
        }
    }
    let mut found = Vec::from_iter(found.into_values());
    found.extend(search.unfinished().iter().map(losses::unfinished));
    found
}

fn list_sites<'p>(
    view: &'p View<'p>,
    holders: &BTreeSet<Holder>,
    is_old: bool,
) -> Vec<ServedSite<'p>> {
    let config = &view.compiled.config;
    let routes = way::routes_by_site(view.compiled);
    let refusing_hosts = way::hosts_with_refusals(view.compiled);
    let mut sites = Vec::new();
    for &name in routes.keys() {
        if holders.contains(&config.holder_of(name))
            && let Some(compiled) = view.compiled.read_site(name)
        {
            let ways = way::list_ways(view, &routes, name);
            let mut hosts = refusing_hosts.iter();
            let has_refusals = hosts.any(|host| ways.iter().any(|way| way.is_on_host(host)));
            let entry = config.sites.get(name);
            sites.push(ServedSite {
                name,
                digest: entry.and_then(|entry| entry.spec.digest),
                staging: entry.and_then(|entry| entry.spec.staging.as_ref()),
                compiled,
                ways,
                has_refusals,
                is_old,
            });
        }
    }
    sites
}

fn is_document(path: &str) -> bool {
    let (_, extension) = path.rsplit_once('.').unwrap_or_default();
    let mut known = DOCUMENT_EXTENSIONS.iter();
    known.any(|known| known.eq_ignore_ascii_case(extension))
}

/// False if the equal files are all in one site, and no release has moved them.
fn has_copies(group: &[Location<'_, '_>]) -> bool {
    let Some(Location { site, file }) = group.first() else {
        return false;
    };
    let is_one_site = group.iter().all(|other| other.site.name == site.name);
    let is_one_release = group.iter().all(|other| other.site.digest == site.digest);
    let is_one_path = group.iter().all(|other| other.file.path == file.path);
    !(is_one_site && (is_one_release || is_one_path))
}

fn list_signatures<'s>(downloads: &[Download<'s, '_>]) -> Vec<Signature<'s>> {
    let mut signatures = Vec::new();
    for Download { location, visit } in downloads {
        let path = &*location.file.path;
        let mut paths = downloads.iter().map(|other| &*other.location.file.path);
        signatures.push(Signature {
            is_old: location.site.is_old,
            site: location.site.name,
            outcome: visit.outcome(),
            path_index: paths.position(|other| other == path),
            is_not_found_page: path == NOT_FOUND_PAGE,
        });
    }
    signatures
}

impl<'p> ServedSite<'p> {
    /// Returns the files that are not empty.
    fn locations(&self) -> impl Iterator<Item = Location<'_, 'p>> {
        let files = self.compiled.files().filter(|file| file.listed.bytes > 0);
        files.map(move |file| Location { site: self, file })
    }
}

impl<'s> Location<'s, '_> {
    fn identity(self) -> Identity<'s> {
        let is_document = is_document(&self.file.path);
        Identity {
            contents: self.file.listed.digest(),
            site: if is_document { None } else { self.site.digest },
            holder: &self.site.compiled.holder,
        }
    }

    /// True if `copy` is in another site, or if a release has given it another path. The sites of
    /// one owner often share their page for 404.
    fn may_be_source_of(self, copy: Location<'_, '_>) -> bool {
        let is_moved = self.site.digest != copy.site.digest && self.file.path != copy.file.path;
        (self.site.name != copy.site.name || is_moved) && &*self.file.path != NOT_FOUND_PAGE
    }
}

impl Comparison<'_> {
    fn may_open(&self, site: &ServedSite<'_>) -> bool {
        !site.is_old && self.selected.contains(site.name)
    }

    /// Returns the groups of equal files in which a file may lose a protection.
    fn list_groups<'s, 'p>(&self, sites: &'s [ServedSite<'p>]) -> Vec<Vec<Location<'s, 'p>>> {
        let guarded = self.list_guarded_ways(sites);
        if guarded.is_empty() {
            return Vec::new();
        }

        // The leader does this for each release, so it indexes only the files of the selected sites.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for site in sites.iter().filter(|site| self.may_open(site)) {
            for location in site.locations() {
                groups.entry(location.identity()).or_default();
            }
        }
        for location in sites.iter().flat_map(ServedSite::locations) {
            if let Some(group) = groups.get_mut(&location.identity()) {
                group.push(location);
            }
        }

        let mut groups = Vec::from_iter(groups.into_values());
        groups.retain(|group| {
            has_copies(group)
                && group.iter().any(|&Location { site, file }| {
                    let ways = guarded.get(&(site.is_old, site.name));
                    ways.is_some_and(|ways| self.may_reach(ways, file))
                })
        });
        groups
    }

    /// Returns the ways that may have a protection which a way of a selected site lacks. The keys
    /// are `is_old` and the name of their site. Sites that are all protected alike have none.
    fn list_guarded_ways<'s, 'p>(
        &self,
        sites: &'s [ServedSite<'p>],
    ) -> BTreeMap<(bool, &'p Name), Vec<&'s Way<'p>>> {
        let selected = sites.iter().filter(|site| self.may_open(site));
        let mut open_ways = Vec::from_iter(selected.flat_map(|site| &site.ways));
        let mut seen = BTreeSet::new();
        open_ways.retain(|&way| seen.insert(way.minimum_protections()));

        let mut guarded = BTreeMap::<_, Vec<_>>::new();
        for site in sites {
            for way in &site.ways {
                let mut others = open_ways.iter();
                if site.has_refusals || others.any(|open| way.may_protect_more_than(open)) {
                    guarded
                        .entry((site.is_old, site.name))
                        .or_default()
                        .push(way);
                }
            }
        }
        guarded
    }

    /// True if a request by one of these ways names the file.
    fn may_reach(&self, ways: &[&Way<'_>], file: &SiteFile) -> bool {
        let pages = way::pages_of(file);
        ways.iter().any(|way| {
            self.search.spend(way.route(), STEPS_PER_VISIT) && !way.visits(&pages).is_empty()
        })
    }

    /// Compares the requests for a group of equal files.
    fn find_losses(&self, downloads: &[Download<'_, '_>]) -> Vec<Unprotected> {
        let new_count = downloads.partition_point(|download| !download.location.site.is_old);
        let (new, old) = downloads.split_at(new_count);
        let mut losses = Vec::new();
        for open in new {
            // Contents that were public already lose nothing.
            if !self.may_open(open.location.site) || !self.avoids_all(open, old) {
                continue;
            }
            if !self.search.spend(open.visit.matched.route, downloads.len()) {
                continue;
            }
            let by_site = downloads.chunk_by(|a, b| std::ptr::eq(a.location.site, b.location.site));
            losses.extend(by_site.filter_map(|sources| self.find_loss(sources, open)));
        }
        losses
    }

    /// Returns one request for each site and route that serve these files. The requests are sorted
    /// by site, and the sites of the new config come first.
    fn list_downloads<'s, 'p>(&self, mut group: Vec<Location<'s, 'p>>) -> Vec<Download<'s, 'p>> {
        group.sort_by_key(|&Location { site, file }| (site.is_old, site.name, &file.path));
        let mut seen = BTreeSet::new();
        let mut downloads = Vec::new();
        for location in group {
            let Location { site, file } = location;
            for way in &site.ways {
                if !self.search.spend(way.route(), STEPS_PER_VISIT) {
                    continue;
                }
                for visit in way.downloads(&site.compiled, file) {
                    if seen.insert((site.is_old, visit.outcome(), site.name)) {
                        downloads.push(Download { location, visit });
                    }
                }
            }
        }
        downloads
    }

    /// Returns the protection that one site gives to all its `sources`, and that `open` lacks.
    fn find_loss(
        &self,
        sources: &[Download<'_, '_>],
        open: &Download<'_, '_>,
    ) -> Option<Unprotected> {
        let source = sources.iter().find(|source| {
            !source.visit.is_substitute && source.location.may_be_source_of(open.location)
        })?;
        if !self.avoids_all(open, sources) {
            return None;
        }
        let from = source.location.site;
        let to = open.location.site;
        let may_promote = from.name != to.name && promotions::may_promote(from, sources, open);
        if may_promote && to.staging == Some(from.name) {
            return None;
        }

        let loss = source.visit.loss(&open.visit)?;
        let message = format!(
            "route {} serves /{} of site {}, which is a copy of /{} of site {}, so {}",
            loss.to,
            open.location.file.path,
            to.name,
            source.location.file.path,
            from.name,
            source.visit.describe_bypass(&open.visit)
        );
        let mut advice = format!(
            "protect the copy on route {} too, or leave it out of the site",
            loss.to
        );
        if may_promote && to.staging.is_none() {
            advice += &format!(
                ". To publish it in this release only, use `--unprotect`. If site {0} is the \
                 staging site of {1}, give site {1} `staging: {0}`, or add `--staging {0}` to \
                 `gwctl site set`. That setting stays, and lets ALL files of site {0} be \
                 published in site {1} without a confirmation",
                from.name, to.name
            );
        }
        Some(loss.explained(LossCause::Bypass, message, &advice))
    }

    /// True if each of the `guarded` requests has a protection that `open` lacks.
    fn avoids_all(&self, open: &Download<'_, '_>, guarded: &[Download<'_, '_>]) -> bool {
        guarded.iter().all(|download| {
            self.search.spend(open.visit.matched.route, 1)
                && download.visit.loss(&open.visit).is_some()
        })
    }
}

#[cfg(test)]
mod tests;

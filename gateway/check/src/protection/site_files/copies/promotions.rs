//! Tells a *promotion*, which is a release from staging to production, from the copy of a protected
//! file in an unrelated site. Only a promotion needs no confirmation.
//!
//! No config says that two sites are one app, so their files must show it. The evidence is mostly
//! paths, because staging may be a release ahead, and its pages may have another base URL.

use std::{cell::RefCell, collections::BTreeMap};

use gateway_routes::site::{INDEX, NOT_FOUND_PAGE};
use model::files::{Digest, FileList};

use super::{Download, ServedSite, is_document};
use crate::{
    protection::site_files::way::{STEPS_PER_VISIT, Visit, Way},
    search::Search,
};

/// Recognises the promotions of one change.
pub(super) struct Promotions<'c> {
    /// The sites before the change, by the keys of their ways.
    old_sites: BTreeMap<&'c str, Vec<&'c ServedSite<'c>>>,
    /// A cache of [`is_same_app`], by the digests of its arguments.
    same_apps: RefCell<BTreeMap<[Option<Digest>; 3], bool>>,
    search: &'c Search<'c>,
}

impl<'c> Promotions<'c> {
    pub(super) fn new(sites: &'c [ServedSite<'c>], search: &'c Search<'c>) -> Self {
        let mut old_sites = BTreeMap::<_, Vec<_>>::new();
        for site in sites.iter().filter(|site| site.is_old) {
            for way in &site.ways {
                old_sites.entry(way.key.as_str()).or_default().push(site);
            }
        }
        Self {
            old_sites,
            same_apps: RefCell::default(),
            search,
        }
    }

    /// True if `copy` takes an existing way to the same file in another site of the same app, and
    /// the two sites are meant for different clients.
    pub(super) fn is_promotion(&self, source: &Download<'_, '_>, copy: &Download<'_, '_>) -> bool {
        let from = source.location.site;
        let to = copy.location.site;
        let Some(replaced) = self.old_sites.get(copy.visit.way_key()) else {
            return false;
        };
        if from.name == to.name || !has_other_clients(source, &copy.visit) {
            return false;
        }
        if from.digest == to.digest {
            return true;
        }
        if source.location.file.path != copy.location.file.path {
            return false;
        }

        replaced.iter().any(|previous| {
            let key = [from.digest, to.digest, previous.digest];
            let compare = || {
                let lists = [read_list(from)?, read_list(to)?, read_list(previous)?];
                let file_count: usize = lists.iter().map(|list| list.files().len()).sum();
                let route = source.visit.matched.route;
                let has_budget = self.search.spend(route, STEPS_PER_VISIT * file_count);
                Some(has_budget && is_same_app(&lists[0], &lists[1], &lists[2]))
            };
            let mut known = self.same_apps.borrow_mut();
            *known.entry(key).or_insert_with(|| compare() == Some(true))
        })
    }
}

/// Returns the files of a site without the assets of its earlier versions. Blocks the thread.
fn read_list(site: &ServedSite<'_>) -> Option<FileList> {
    let holder = &site.compiled.holder;
    site.contents.read_list(holder, site.digest?).ok()
}

/// True if the whole site of `source` admits other clients than `copy`. Its home page stands for
/// the site. Without a home page, each of its ways does.
fn has_other_clients(source: &Download<'_, '_>, copy: &Visit<'_, '_>) -> bool {
    let is_stricter = |entrance: &Visit<'_, '_>| {
        entrance.restricts_access_beyond(copy) || source.visit.loses_only_filters_of(entrance, copy)
    };

    let ways = &source.location.site.ways;
    let root = ["/".to_owned()];
    let mut homes = Vec::from_iter(ways.iter().flat_map(|way| way.visits(&root)));
    homes.retain(|home| home.matched.route.reaches_target());
    if homes.is_empty() {
        let mut examples = ways.iter().map(Way::example);
        return examples.all(|example| example.is_some_and(|visit| is_stricter(&visit)));
    }
    homes
        .iter()
        .all(|home| is_stricter(home) || copy.restricts_access_beyond(home))
}

/// True if most documents of `source` and of `release` have their paths in common. `previous` is
/// the version that `release` replaces.
fn is_same_app(source: &FileList, release: &FileList, previous: &FileList) -> bool {
    let home = source.files().get(INDEX);
    let has_same_home = home.is_some() && home == release.files().get(INDEX);
    // Unrelated sites have these paths too.
    let is_evidence = |path: &str| {
        is_document(path) && path != NOT_FOUND_PAGE && (path != INDEX || has_same_home)
    };
    let [mut shared, released] = [source, release].map(|list| {
        let paths = list.files().keys().map(|path| &**path);
        Vec::from_iter(paths.filter(|path| is_evidence(path)))
    });
    let document_count = shared.len().max(released.len());
    shared.retain(|path| release.files().contains_key(*path));

    // The copies alone prove nothing, although they may be most of a small site.
    let was_shared = || {
        shared
            .iter()
            .any(|path| previous.files().contains_key(*path))
    };
    2 * shared.len() > document_count && (has_same_home || was_shared())
}

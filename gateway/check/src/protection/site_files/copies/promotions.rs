//! Decides which files a *promotion* may publish. That is a release to a site from the site that it
//! names as `staging`.
//!
//! A promotion leaves behind the protection of the whole staging site, but not that of a part, such
//! as `/admin`.

use super::{Download, ServedSite};
use crate::protection::site_files::way::{Visit, Way};

/// True if `staging` protects a file no more than its home page, or if `copy` is in a protected
/// part of its site too. `sources` are the requests that get the file from `staging`.
pub(super) fn may_promote(
    staging: &ServedSite<'_>,
    sources: &[Download<'_, '_>],
    copy: &Download<'_, '_>,
) -> bool {
    let is_like_home = list_entrances(staging).iter().all(|entrance| {
        let mut sources = sources.iter();
        sources.any(|source| source.visit.loss(entrance).is_none())
    });
    is_like_home
        || list_entrances(copy.location.site)
            .iter()
            .any(|entrance| copy.visit.restricts_access_beyond(entrance))
}

/// Returns the requests for the home page of a site. If no route serves it, returns a request by
/// each way.
fn list_entrances<'s, 'p>(site: &'s ServedSite<'p>) -> Vec<Visit<'s, 'p>> {
    let root = ["/".to_owned()];
    let mut entrances = Vec::from_iter(site.ways.iter().flat_map(|way| way.visits(&root)));
    entrances.retain(|home| home.matched.route.reaches_target());
    if entrances.is_empty() {
        entrances.extend(site.ways.iter().filter_map(Way::example));
    }
    entrances
}

//! Host prefixes (`HOST`, `HOST/PREFIX` or `/PREFIX`), and how they relate to routes and requests.
//!
//! A host prefix is an entry in `for` or `except` of a requirement, or in `owns` of a team. The
//! readings of a path are the ways in which targets may interpret it, for example with or without
//! its `;` parameters.

use crate::{
    HostPattern, Route,
    route::{Match, PathMatch},
};

/// The host pattern that matches all hosts.
const ANY_HOST: &str = "";

/// The requests for a host pattern whose path begins with some segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPrefix<'t> {
    /// An exact name or a wildcard. Empty stands for all hosts.
    pub host: &'t str,
    /// The prefix, without a trailing slash.
    pub prefix: &'t str,
}

/// A set of requests that is compared with host prefixes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Region<'t> {
    /// An exact name or a wildcard. Empty stands for all hosts.
    host: &'t str,
    /// The segments with which all paths begin, in all their readings.
    start: &'t str,
    extent: Extent,
}

/// Whether a path stands for itself, or also for all paths below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Exact,
    Prefix,
}

/// Whether upper and lower case matter in a comparison of paths.
#[derive(Debug, Clone, Copy)]
pub(super) enum Case {
    Exact,
    Ignored,
}

impl<'t> HostPrefix<'t> {
    /// The host prefix with all requests.
    pub(crate) const ALL: Self = Self {
        host: ANY_HOST,
        prefix: "",
    };

    /// Splits the text of a host prefix. `*/admin` is the same as `/admin`. It does not validate
    /// the parts.
    pub(crate) fn parse(text: &'t str) -> Self {
        let (host, prefix) = text.split_at(text.find('/').unwrap_or(text.len()));
        Self {
            host: if host == "*" { ANY_HOST } else { host },
            prefix: prefix.strip_suffix('/').unwrap_or(prefix),
        }
    }

    pub(super) fn region(self) -> Region<'t> {
        Region {
            host: self.host,
            start: self.prefix,
            extent: Extent::Prefix,
        }
    }

    /// True if all requests of the region fit the host prefix.
    pub(super) fn contains(self, region: Region<'_>, case: Case) -> bool {
        HostPattern::new(self.host).contains(region.host)
            && has_prefix(region.start, self.prefix, case)
    }

    /// True if some request of the region may fit the host prefix.
    pub(super) fn overlaps(self, region: Region<'_>) -> bool {
        if !HostPattern::new(self.host).overlaps(region.host) {
            return false;
        }

        let is_region_inside = has_prefix(region.start, self.prefix, Case::Ignored);
        let is_host_prefix_inside =
            region.extent == Extent::Prefix && has_prefix(self.prefix, region.start, Case::Ignored);
        is_region_inside || is_host_prefix_inside
    }

    /// Returns the widest part of the host prefix that the region reaches, if it reaches any.
    pub(crate) fn narrow_to(self, region: Region<'t>) -> Option<Self> {
        if !self.overlaps(region) {
            return None;
        }

        let host = HostPattern::new(self.host).intersection(region.host)?;
        let prefix = if has_prefix(self.prefix, region.start, Case::Exact) {
            self.prefix
        } else {
            region.start
        };
        Some(Self { host, prefix })
    }
}

impl<'t> Region<'t> {
    /// Returns the region with only this path.
    pub(super) fn exact(host: &'t str, path: &'t str) -> Self {
        Self {
            host,
            start: path,
            extent: Extent::Exact,
        }
    }

    /// Returns a region with all paths of a pattern. Its fixed start ends before the first segment
    /// that has a wildcard or several readings: `/users/{id}/keys` has the start `/users`.
    pub(super) fn from_pattern(host: &'t str, pattern: &'t str, extent: Extent) -> Self {
        // `{` and `*` begin wildcards. Targets differ in how they read `%`, `;` and `//`.
        let special_character = pattern.find(['{', '*', '%', ';']);
        let empty_segment = pattern.find("//");
        let fixed_end = special_character.into_iter().chain(empty_segment).min();
        match fixed_end {
            None => Self {
                host,
                start: pattern.strip_suffix('/').unwrap_or(pattern),
                extent,
            },
            Some(end) => {
                let start = pattern[..end]
                    .rsplit_once('/')
                    .map_or("", |(start, _)| start);
                Self {
                    host,
                    start,
                    extent: Extent::Prefix,
                }
            }
        }
    }

    /// Returns a region for each host and match of a route.
    pub(super) fn of_route(route: &'t Route) -> impl Iterator<Item = Self> {
        let any_host = route.hosts.is_empty().then_some(ANY_HOST);
        let hosts = route.hosts.iter().map(String::as_str).chain(any_host);
        hosts.flat_map(move |host| {
            route
                .matches_or_any()
                .map(move |matching| Self::of_match(host, matching))
        })
    }

    /// Returns the region of one match. An empty `host` stands for all hosts.
    pub(crate) fn of_match(host: &'t str, matching: &'t Match) -> Self {
        let (pattern, extent) = match &matching.path {
            Some(PathMatch::Exact(path) | PathMatch::Template(path)) => {
                (path.as_str(), Extent::Exact)
            }
            Some(PathMatch::Prefix(path)) => (path.as_str(), Extent::Prefix),
            // A regex may match any path.
            Some(PathMatch::Regex(_)) | None => ("", Extent::Prefix),
        };
        Self::from_pattern(host, pattern, extent)
    }
}

/// True if the path begins with the whole segments of the prefix.
fn has_prefix(path: &str, prefix: &str, case: Case) -> bool {
    let Some((start, rest)) = path.split_at_checked(prefix.len()) else {
        return false;
    };
    let is_equal = match case {
        Case::Exact => start == prefix,
        Case::Ignored => start.eq_ignore_ascii_case(prefix),
    };
    is_equal && (rest.is_empty() || rest.starts_with('/'))
}

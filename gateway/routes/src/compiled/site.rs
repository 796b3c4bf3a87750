//! A compiled site: the list of its files, and which of them answers a request. It has no contents.

mod explain;
mod file;
mod guards;

use std::{borrow::Cow, cmp::Reverse, collections::HashMap, sync::Arc};

use ahash::RandomState;
use base::{clock::Timestamp, media_type, weight};
use http::{HeaderMap, header};
use model::{
    Config, Name, Site, Violation,
    files::{Digest, EARLIER_LIST_BYTES_MAX, File, Holder, ReadError},
};
use percent_encoding::percent_decode_str;

pub use self::file::{Encoding, Representation, SiteFile};
pub(super) use self::guards::paths_of_same_file;
use crate::compiled::{CompiledConfig, CompiledRoute, route::NewPath};

/// The file that a folder serves.
pub const INDEX: &str = "index.html";
/// The page for the status 404.
pub const NOT_FOUND_PAGE: &str = "404.html";

/// The files that a site serves. All routes of the site share it.
#[derive(Debug)]
pub struct CompiledSite {
    /// The owner of the files' chunks.
    pub holder: Holder,
    /// The files of the current version, and the assets of earlier versions.
    files: HashMap<Arc<str>, SiteFile, RandomState>,
    fallback: Option<Box<str>>,
    /// The folder of the assets, without a slash at either end.
    assets: Option<Box<str>>,
    /// The earlier versions whose lists could not be read.
    unreadable: Vec<Digest>,
}

/// The answer of a site to GET or HEAD.
#[derive(Debug, Clone, Copy)]
pub enum Answer<'s> {
    /// The file with the requested path, or the index of the requested folder.
    File(&'s SiteFile),
    /// The path names a folder. The client must add a slash, so that relative links work.
    Redirect,
    /// The path has no file, and the request is a navigation.
    Fallback(&'s SiteFile),
    /// The path has no file.
    NotFound {
        /// The site's page for this case.
        page: Option<&'s SiteFile>,
        /// True if a navigation would have got the fallback.
        has_fallback: bool,
    },
}

impl<'s> Answer<'s> {
    /// Returns the file in the body of the response.
    pub fn file(self) -> Option<&'s SiteFile> {
        match self {
            Self::File(file) | Self::Fallback(file) => Some(file),
            Self::NotFound { page, .. } => page,
            Self::Redirect => None,
        }
    }
}

impl CompiledSite {
    /// Reads the lists of a site's versions. Blocks the thread.
    ///
    /// # Errors
    /// The list of the current version can't be read.
    pub(super) fn compile(
        name: &Name,
        spec: &Site,
        config: &Config,
    ) -> Result<Self, Vec<Violation>> {
        let holder = config.holder_of(name);
        let list = spec
            .digest
            .ok_or(ReadError::Unknown)
            .and_then(|digest| config.contents.read_list(&holder, digest))
            .map_err(|error| vec![Violation::new(format!("sites.{name}"), error.to_string())])?;

        let without_slashes = |path: &str| Box::<str>::from(path.trim_matches('/'));
        let mut site = Self {
            holder,
            files: HashMap::with_capacity_and_hasher(list.files().len(), RandomState::new()),
            fallback: spec.fallback.as_deref().map(without_slashes),
            assets: spec.assets.as_deref().map(without_slashes),
            unreadable: Vec::new(),
        };
        for (path, file) in list.files() {
            let is_asset = site.is_below_assets(path);
            site.add(path, file, is_asset, None);
        }
        site.add_earlier_assets(name, config);
        Ok(site)
    }

    /// Adds the assets that open tabs may still request. The newest version of a path wins.
    fn add_earlier_assets(&mut self, name: &Name, config: &Config) {
        let now_ms = Timestamp::now().as_millis();
        let mut versions = Vec::from_iter(config.contents.earlier_of(name));
        versions.retain(|(_, version)| version.until_ms > now_ms);
        versions.sort_by_key(|(_, version)| Reverse(version.replaced_at_ms));

        let mut added_bytes = 0;
        for (digest, version) in versions {
            let list = match config.contents.read_list(&self.holder, digest) {
                Ok(list) => list,
                Err(error) => {
                    tracing::warn!(site = %name, %error, "can't read an earlier version of a site");
                    self.unreadable.push(digest);
                    continue;
                }
            };
            let until = Timestamp::from_millis(version.until_ms);
            for (path, file) in list.below(&version.assets) {
                if self.files.contains_key(path) {
                    continue;
                }
                added_bytes += file.list_bytes(path);
                if added_bytes > EARLIER_LIST_BYTES_MAX {
                    return;
                }
                self.add(path, file, true, Some(until));
            }
        }
    }

    /// True if the site lacks the assets of an earlier version whose list can be read by now. May
    /// block the thread.
    pub(super) fn has_repaired_version(&self, config: &Config) -> bool {
        let mut digests = self.unreadable.iter();
        digests.any(|digest| config.contents.read_list(&self.holder, *digest).is_ok())
    }

    fn add(&mut self, path: &str, file: &File, is_asset: bool, until: Option<Timestamp>) {
        let file = SiteFile::new(path.into(), file.clone(), is_asset, until);
        self.files.insert(file.path.clone(), file);
    }

    /// Returns all files in no particular order, also the expired assets of earlier versions.
    pub fn files(&self) -> impl Iterator<Item = &SiteFile> {
        self.files.values()
    }

    /// Answers a request for `path`, which is percent-encoded. Without `may_redirect`, a folder
    /// serves its index also if the path has no slash at its end.
    pub fn answer(&self, path: &str, may_redirect: bool, headers: &HeaderMap) -> Answer<'_> {
        let name = decode(path);
        if let Some(name) = &name {
            if let Some(file) = self.file(name) {
                return Answer::File(file);
            }
            match self.index_of(name) {
                Some(_) if may_redirect => return Answer::Redirect,
                Some(index) => return Answer::File(index),
                None => {}
            }
        }

        let may_fall_back = name.is_some_and(|name| !self.is_below_assets(&name));
        let fallback = self.fallback.as_deref().filter(|_| may_fall_back);
        match fallback.and_then(|fallback| self.file(fallback)) {
            Some(file) if accepts_html(headers) => Answer::Fallback(file),
            fallback => Answer::NotFound {
                page: self.file(NOT_FOUND_PAGE),
                has_fallback: fallback.is_some(),
            },
        }
    }

    fn file(&self, name: &str) -> Option<&SiteFile> {
        self.files.get(name).filter(|file| !file.has_expired())
    }

    fn index_of(&self, folder: &str) -> Option<&SiteFile> {
        if folder.is_empty() {
            return self.file(INDEX);
        }
        let folder = folder.strip_suffix('/').unwrap_or(folder);
        self.file(&[folder, "/", INDEX].concat())
    }

    fn is_below_assets(&self, name: &str) -> bool {
        self.assets.as_deref().is_some_and(|assets| {
            let rest = name.strip_prefix(assets);
            assets.is_empty() || rest.is_some_and(|rest| rest.starts_with('/'))
        })
    }
}

/// Returns the name that a path has in a list of files, or `None` if no file can have it. Nothing
/// but escapes is interpreted, so parameters (`;`) and another case lead to no file.
fn decode(path: &str) -> Option<Cow<'_, str>> {
    let path = path.strip_prefix('/')?;
    if !path.contains('%') {
        return Some(path.into());
    }
    // The router has not read an encoded slash as the end of a segment.
    if path.contains("%2F") || path.contains("%2f") {
        return None;
    }
    percent_decode_str(path).decode_utf8().ok()
}

/// True if `Accept` names `text/html` with a weight above 0. A wildcard does not count.
fn accepts_html(headers: &HeaderMap) -> bool {
    let is_zero_weight = |parameter: &[u8]| match parameter.trim_ascii() {
        [b'q' | b'Q', b'=', text @ ..] => weight::read(text) == Some(0),
        _ => false,
    };
    let lines = headers.get_all(header::ACCEPT).iter();
    let mut ranges = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    ranges.any(|range| {
        media_type::essence(range.trim_ascii()).eq_ignore_ascii_case(b"text/html")
            && !range.split(|byte| *byte == b';').any(is_zero_weight)
    })
}

impl CompiledRoute {
    /// True if a client that has `sent` this path is redirected if `page` is a folder. `page` is the
    /// path after the rewrite. A rewrite that sets the end of the path gets no redirect, because
    /// the client's slash would change nothing.
    pub fn may_redirect_to_folder(&self, sent: &str, page: &str) -> bool {
        !sent.ends_with('/')
            && match self.new_path() {
                None => true,
                Some(NewPath::Rewrite(rewrite)) => {
                    rewrite.prefix().is_some() || !page.ends_with('/')
                }
                Some(NewPath::Template(_)) => !page.ends_with('/'),
            }
    }
}

impl CompiledConfig {
    /// Returns a site, or `None` if it is missing or closed.
    pub fn site(&self, name: &Name) -> Option<&Arc<CompiledSite>> {
        self.sites.get(name)
    }

    /// Like [`Self::site`], but also for the result of [`Self::with_routes_of`], which lacks the
    /// changed sites. May block the thread.
    pub fn read_site(&self, name: &Name) -> Option<Arc<CompiledSite>> {
        if let Some(site) = self.site(name) {
            return Some(site.clone());
        }
        let spec = &self.config.sites.get(name)?.spec;
        let site = CompiledSite::compile(name, spec, &self.config).ok()?;
        Some(Arc::new(site))
    }
}

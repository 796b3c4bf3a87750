//! Decides which files a site gets, and how the path of a request names them.

use super::Obstacle;
use crate::{
    nginx::{Scope, syntax::Directive},
    path::Path,
    rule::Rewrite,
};

/// The files of a location.
pub(super) struct Mount {
    /// The folder or the file that is uploaded.
    pub(super) from: String,
    /// The part of a request's path that stands for `from`. Has no trailing slash.
    pub(super) prefix: String,
    pub(super) rewrite: Rewrite,
}

impl Mount {
    /// Translates the `root` or `alias` of a location that matches `path`. Of a `root`, only the
    /// part for that path is uploaded, unless `needs_whole_root` is set: the rest may be private.
    pub(super) fn new(
        folder: &Directive,
        path: &Path,
        needs_whole_root: bool,
        scope: &Scope<'_>,
    ) -> Result<Self, Obstacle> {
        let name = folder.name.as_str();
        let source = folder.first();
        let refuse = |reason: &str| Obstacle::new(folder, format!("`{name} {source}` {reason}"));
        if source.contains('$') {
            return Err(refuse("has variables"));
        }
        if !source.starts_with('/') {
            return Err(refuse("is relative to the prefix of nginx"));
        }

        let mount = if name == "root" {
            Self::from_root(source.trim_end_matches('/'), path, needs_whole_root)
        } else if scope.local_block().contains(folder) {
            Self::from_alias(source, path)
        } else {
            None
        };
        mount
            .filter(|mount| !mount.from.is_empty())
            .ok_or_else(|| refuse("has no equivalent for the paths of this location"))
    }

    fn from_root(root: &str, path: &Path, needs_whole_root: bool) -> Option<Self> {
        match path {
            _ if needs_whole_root => Some(Self::folder(root, "")),
            Path::Exact(exact) if !exact.ends_with('/') => {
                Self::file(&format!("{root}{exact}"), exact)
            }
            Path::Start(start) if find_file_name(start).is_none() => {
                Some(Self::folder(&format!("{root}{start}"), start))
            }
            _ => Some(Self::folder(root, "")),
        }
    }

    fn from_alias(alias: &str, path: &Path) -> Option<Self> {
        match path {
            Path::Exact(exact) => Self::file(alias, exact),
            // nginx joins two segments: `/a/x` becomes `/bx`.
            Path::Start(start) if start.ends_with('/') && !alias.ends_with('/') => None,
            Path::Start(start) if find_file_name(start).is_none() => {
                Some(Self::folder(alias, start))
            }
            _ => None,
        }
    }

    fn folder(from: &str, prefix: &str) -> Self {
        let prefix = prefix.trim_end_matches('/');
        let rewrite = if prefix.is_empty() {
            Rewrite::None
        } else {
            Rewrite::Prefix(String::new())
        };
        Self {
            from: from.trim_end_matches('/').to_owned(),
            prefix: prefix.to_owned(),
            rewrite,
        }
    }

    /// Returns `None` if `from` may be a folder.
    fn file(from: &str, path: &str) -> Option<Self> {
        let name = find_file_name(from)?;
        Some(Self {
            from: from.to_owned(),
            prefix: path.to_owned(),
            rewrite: Rewrite::Full(format!("/{name}")),
        })
    }

    /// Returns the path within the site for the path of a request.
    pub(super) fn to_site_path<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.prefix.as_str())
            .filter(|rest| rest.starts_with('/'))
    }
}

/// Returns the last segment if it has an extension, and does not begin with a dot.
fn find_file_name(path: &str) -> Option<&str> {
    let (_, name) = path.rsplit_once('/')?;
    (name.contains('.') && !name.starts_with('.')).then_some(name)
}

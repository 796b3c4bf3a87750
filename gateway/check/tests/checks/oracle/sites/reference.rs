//! Says which files a fixed set of requests gets. It follows "Route priority" in
//! docs/reference/routes.md and "Serving rules" in docs/reference/files.md, and shares no code with
//! the data plane or the gate.

use super::world::{NOT_FOUND_PAGE, Pattern, Rewrite, Route, World};

const INDEX: &str = "index.html";
const HOSTS: [&str; 3] = ["a.t", "b.t", "other"];
/// The path of a request is a folder from this list, followed by a page from [`PAGES`].
const FOLDERS: [&str; 4] = ["", "/admin", "/docs", "/x"];
const PAGES: [&str; 11] = [
    "",
    "/",
    "/index.html",
    "/404.html",
    "/data.txt",
    "/admin",
    "/admin/",
    "/admin/index.html",
    "/admin/data.txt",
    "/docs/",
    "/missing",
];

/// A response with a file.
pub(super) struct Served {
    pub(super) host: &'static str,
    pub(super) path: String,
    pub(super) file: &'static str,
    pub(super) needs_key: bool,
    /// True if the path has no file, so this is the fallback or the page for 404.
    pub(super) is_substitute: bool,
}

/// Returns the files that all requests get, as navigations and otherwise.
pub(super) fn serve_all(world: &World) -> Vec<Served> {
    let mut served = Vec::new();
    for folder in FOLDERS {
        for page in PAGES {
            let path = [folder, page].concat();
            for host in HOSTS {
                served.extend(serve(world, host, &path));
            }
        }
    }
    served
}

fn serve(world: &World, host: &'static str, path: &str) -> Vec<Served> {
    let Some((route, rest)) = find_route(world, host, path) else {
        return Vec::new();
    };
    if !route.needs_key && is_covered(world, host, path) {
        return Vec::new();
    }
    let served = |file: &'static str, is_substitute: bool| Served {
        host,
        path: path.to_owned(),
        file,
        needs_key: route.needs_key,
        is_substitute,
    };

    let page = match route.rewrite {
        None => path.to_owned(),
        Some(Rewrite::Prefix(prefix)) => [prefix.trim_end_matches('/'), rest].concat(),
        Some(Rewrite::Full(full)) => full.to_owned(),
    };
    let index = [page.trim_end_matches('/'), "/", INDEX].concat();
    let Some(file) = world.files().find(|file| *file == page || *file == index) else {
        let not_found_page = world.has_not_found_page.then_some(NOT_FOUND_PAGE);
        let substitutes = world.fallback.into_iter().chain(not_found_page);
        return substitutes.map(|file| served(file, true)).collect();
    };

    // A protected route also gets the redirected request. For an open route, that request decides.
    let is_redirected =
        file == index && !path.ends_with('/') && !matches!(route.rewrite, Some(Rewrite::Full(_)));
    if is_redirected && !route.needs_key {
        return Vec::new();
    }
    vec![served(file, false)]
}

/// True if an open route for exactly this path serves the request.
pub(super) fn has_open_exact_route(world: &World, host: &str, path: &str) -> bool {
    let is_open_and_exact = find_route(world, host, path)
        .is_some_and(|(route, _)| !route.needs_key && matches!(route.pattern, Pattern::Exact(_)));
    is_open_and_exact && !is_covered(world, host, path)
}

/// Returns the route of a request, and the part of the path after its pattern.
fn find_route<'p>(world: &World, host: &str, path: &'p str) -> Option<(Route, &'p str)> {
    let fitting = world
        .routes
        .values()
        .filter(|route| route.host.is_none_or(|own| own == host))
        .filter_map(|route| Some((*route, strip_pattern(route.pattern, path)?)));
    fitting.max_by_key(|(route, _)| match route.pattern {
        Pattern::Exact(_) => (route.host.is_some(), usize::MAX),
        Pattern::Prefix(prefix) => (route.host.is_some(), prefix.len()),
    })
}

/// Returns the rest of a path that fits a pattern. An empty path fits none.
fn strip_pattern(pattern: Pattern, path: &str) -> Option<&str> {
    match pattern {
        Pattern::Exact(exact) => (path == exact).then_some(""),
        Pattern::Prefix(_) if path.is_empty() => None,
        Pattern::Prefix(prefix) => path
            .strip_prefix(prefix.trim_end_matches('/'))
            .filter(|rest| rest.is_empty() || rest.starts_with('/')),
    }
}

/// True if a protected route covers the path as another spelling of its own: `/admin`, `/admin/`
/// and `/admin/index.html` are one page. A route that fits the path itself has lost it by priority.
fn is_covered(world: &World, host: &str, path: &str) -> bool {
    let folder = path.strip_suffix(INDEX).unwrap_or(path);
    if !folder.ends_with('/') {
        return false;
    }
    let index = [folder, INDEX].concat();
    let spellings = [folder.trim_end_matches('/'), folder, &index];
    spellings
        .into_iter()
        .filter_map(|spelling| find_route(world, host, spelling))
        .any(|(route, _)| route.needs_key && strip_pattern(route.pattern, path).is_none())
}

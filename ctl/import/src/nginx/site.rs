//! Translates the locations that serve files to sites.
//!
//! A route serves each file of its site that its paths can name. Locations that protect files stay
//! routes of their own, and take these paths first. A location is closed if nginx does more with
//! its files than to send them, or if a site would skip the checks of an internal redirect.

mod match_end;
mod mount;
mod targets;

use std::{cell::Cell, rc::Rc};

use model::Kind;
use serde_json::json;

use self::{mount::Mount, targets::Locations};
use super::{
    Nginx, Scope, directives, reply, rewrite,
    search::{self, parse_location},
    syntax::{Directive, named},
};
use crate::{
    Effect, SourcePosition,
    field::put,
    path::{self, Path},
    rule::{Headers, Rewrite, Rule},
    text,
};

/// The file that a site serves for a folder.
const INDEX: &str = "index.html";
/// The file that a site serves with the status 404.
const NOT_FOUND_PAGE: &str = "/404.html";
const CACHE_CONTROL: &str = "cache-control";

/// Directives by which nginx sends something other than the bytes of the requested file.
const FILE_HANDLERS: &str = "autoindex random_index fancyindex dav_methods disable_symlinks \
    passenger_enabled empty_gif mp4 flv hls f4f ssi sub_filter subs_filter xslt_stylesheet \
    image_filter js_body_filter body_filter_by_lua*";

const UPLOAD_MESSAGE: &str = "`gwctl apply` uploads all files in `from` of the site, also those \
    that nginx had no permission to read. Check them, and run it where they are. A changed file \
    needs another `gwctl apply`, so keep nginx for a folder that an application writes to";
const DIFFERENCES_MESSAGE: &str = "a site leaves out names that begin with a dot, except \
    `.well-known`. Its only index is `index.html`, and its `404.html` is the page for 404. Files \
    get `Cache-Control: no-cache` unless the route sets that header";
const FALLBACK_MESSAGE: &str = "the last file of `try_files` now answers only navigations, whose \
    `Accept` names `text/html`. Other requests for a missing file get 404";

/// The reason why a location can't become a site.
struct Obstacle {
    position: SourcePosition,
    text: String,
}

impl Obstacle {
    fn new(directive: &Directive, text: impl Into<String>) -> Self {
        Self {
            position: directive.position.clone(),
            text: text.into(),
        }
    }
}

/// Adds `location /` to a server that has a `root` and no such location, because nginx serves files
/// for the remaining paths. `inherited_root` is the `root` of `http`.
pub(super) fn add_default_location(server: &mut Directive, inherited_root: Option<&Directive>) {
    if server.all("location").any(is_default_location) || server.has_child("return") {
        return;
    }
    let Some(root) = server.all("root").next().or(inherited_root) else {
        return;
    };

    let position = root.position.clone();
    // The `try_files` of a server applies only to paths without a location.
    let block = server
        .block
        .extract_if(.., |directive| directive.name == "try_files")
        .collect();
    server.block.push(Directive {
        name: "location".to_owned(),
        arguments: vec!["/".to_owned()],
        merged: Rc::default(),
        block,
        position,
        is_read: Cell::new(false),
    });
}

/// True for the prefix location `/`.
fn is_default_location(location: &Directive) -> bool {
    parse_location(location).is_some_and(|(kind, pattern)| {
        matches!(kind, search::Kind::Prefix | search::Kind::Final) && pattern == "/"
    })
}

/// Returns the `root` or `alias` of a location that has no other handler than files.
pub(super) fn find_folder<'n>(scope: &Scope<'n>) -> Option<&'n Directive> {
    let is_handler =
        |directive: &Directive| directives::is_listed("*_pass stub_status", &directive.name);
    if scope.local_block().iter().any(is_handler) {
        return None;
    }
    scope
        .blocks()
        .flatten()
        .find(|directive| matches!(directive.name.as_str(), "root" | "alias"))
}

/// True for the `error_page` that a site has without any config.
pub(super) fn is_not_found_page(page: &Directive) -> bool {
    page.arguments == ["404", NOT_FOUND_PAGE]
}

impl<'n> Nginx<'n> {
    /// Makes the rule serve the files of `folder`, which is a `root` or an `alias`. Closes the rule
    /// with `advice` if no site is equivalent.
    pub(super) fn translate_site(
        &mut self,
        location: &Directive,
        folder: &Directive,
        rule: &mut Rule,
        scope: &Scope<'n>,
        advice: &str,
    ) {
        if let Err(Obstacle { position, text }) = self.add_site(location, folder, rule, scope) {
            rule.close(&position, format!("{text}. {advice}"));
        }
    }

    fn add_site(
        &mut self,
        location: &Directive,
        folder: &Directive,
        rule: &mut Rule,
        scope: &Scope<'n>,
    ) -> Result<(), Obstacle> {
        check_handlers(scope)?;
        check_index(scope)?;
        let fallback = read_fallback(scope)?;
        let locations = Locations::new(self.http, location, scope)?;

        let path = rule.conditions[0].path.clone();
        let is_inside =
            |file: &str| matches!(&path, Path::Start(start) if Path::below(start).matches(file));
        let needs_whole_root =
            locations.publishes(folder) || fallback.is_some_and(|file| !is_inside(file));
        let mount = Mount::new(folder, &path, needs_whole_root, scope)?;
        let targets = locations.check_targets(self, &mount, fallback)?;

        let mut site = json!({"from": mount.from});
        if let Some(file) = fallback {
            let Some(file) = mount.to_site_path(file) else {
                let text = format!("`{file}` of `try_files` is outside of this `alias`");
                return Err(Obstacle::new(folder, text));
            };
            put(&mut site, "fallback", file);
        }
        let name = rule.parents.first().map_or("", |server| &server.name);
        let name = self.output.share(Kind::Site, name, site, &folder.position);
        rule.treatment.action.insert("site".to_owned(), json!(name));
        restrict_cache_control(&mut rule.treatment.response);

        self.report(Effect::Step, folder, UPLOAD_MESSAGE, rule);
        self.report(Effect::Changed, folder, DIFFERENCES_MESSAGE, rule);
        if let Some(try_files) = scope.find_local("try_files").filter(|_| fallback.is_some()) {
            self.report(Effect::Changed, try_files, FALLBACK_MESSAGE, rule);
        }
        for target in &targets {
            self.report_target_headers(target, rule, scope);
        }
        self.report_types(rule, scope);

        let has_page = mount.rewrite == Rewrite::None && locations.has_page_in(folder);
        for page in scope.all("error_page") {
            if is_not_found_page(page) && !has_page {
                self.report_error_page(page, rule);
            }
        }
        rule.treatment.rewrite = mount.rewrite;
        Ok(())
    }

    /// Reports the headers that nginx adds after an internal redirect to the location of `target`.
    fn report_target_headers(&mut self, target: &Scope<'_>, rule: &Rule, scope: &Scope<'_>) {
        for name in ["add_header", "more_set_headers", "expires"] {
            let own = scope.all(name);
            for header in target.all(name) {
                if own.iter().any(|other| other.arguments == header.arguments) {
                    continue;
                }

                // By default, a site makes browsers ask again for a page.
                let is_about_caching = name == "expires"
                    || directives::is_listed(
                        "cache-control pragma expires",
                        &header.first().to_ascii_lowercase(),
                    );
                let is_cached = rule.treatment.response.set.contains_key(CACHE_CONTROL);
                let effect = if is_about_caching && !is_cached {
                    Effect::Changed
                } else {
                    Effect::Breaking
                };
                let text = format!(
                    "this `{name}` now applies only to requests that name the file, and not to an \
                     index or a fallback. Use `response.headers` of the route"
                );
                self.report(effect, header, &text, rule);
            }
        }
    }

    /// Reports the types of a server or a location, which may keep browsers from showing a file.
    fn report_types(&mut self, rule: &Rule, scope: &Scope<'_>) {
        for name in ["types", "default_type"] {
            if let Some(types) = scope
                .one(name)
                .filter(|types| !self.http.settings.contains(types))
            {
                let text = format!(
                    "`{name}` is left out: a site takes the type of a file from its extension. Set \
                     `content-type` in `response.headers` of the route"
                );
                self.report(Effect::Breaking, types, &text, rule);
            }
        }
    }
}

/// Fails if nginx does more with the files than to send them.
fn check_handlers(scope: &Scope<'_>) -> Result<(), Obstacle> {
    for directive in scope.blocks().flatten() {
        let name = &directive.name;
        if directives::is_listed(FILE_HANDLERS, name) && scope.enabled(name).is_some() {
            let text = format!("`{name}` has no equivalent for a site");
            return Err(Obstacle::new(directive, text));
        }
    }

    let mut server = scope.server().local_block().iter();
    if let Some(block) = server.find(|block| block.contains(&runs_scripts)) {
        let text = "this server runs scripts, and a site could publish their sources";
        return Err(Obstacle::new(block, text));
    }

    let mut rewrites = named(scope.local_block(), "rewrite");
    if let Some(rewrite) = rewrites.find(|rewrite| rewrite::parse_redirect(rewrite).is_none()) {
        let text = "nginx serves files for the new path of this `rewrite`";
        return Err(Obstacle::new(rewrite, text));
    }

    for page in scope.all("error_page") {
        let is_for_files = page.has("403") || page.has("404") || page.has("405");
        if is_for_files && page.arguments.iter().any(|word| word.starts_with('@')) {
            let text = "nginx gives the requests without a file to a named location";
            return Err(Obstacle::new(page, text));
        }
    }
    Ok(())
}

/// True for FastCGI, and for a location for PHP that does not refuse its requests.
fn runs_scripts(directive: &Directive) -> bool {
    let is_for_php = directive.name == "location"
        && parse_location(directive).is_some_and(|(kind, pattern)| match kind {
            search::Kind::Regex { .. } => pattern.contains("php"),
            _ => pattern.contains(".php"),
        });
    let refuses = directive.has_child("deny") || directive.has_child("return");
    let forwards = directive.has_child("proxy_pass");
    directive.name == "fastcgi_pass" || (is_for_php && (forwards || !refuses))
}

/// Fails unless `index.html` is the first index apart from `index.htm`, and all others are pages.
fn check_index(scope: &Scope<'_>) -> Result<(), Obstacle> {
    let lists = scope.all("index");
    let Some(first) = lists.first() else {
        return Ok(());
    };

    let mut files = lists
        .iter()
        .flat_map(|list| &list.arguments)
        .filter(|file| *file != "index.htm");
    let is_usual =
        files.next().is_some_and(|file| file == INDEX) && files.all(|file| is_page(file));
    if is_usual {
        return Ok(());
    }
    Err(Obstacle::new(
        first,
        "the only index of a site is `index.html`",
    ))
}

/// True for the path of an HTML file, without variables.
fn is_page(path: &str) -> bool {
    let extension = path.rsplit_once('.').map(|(_, extension)| extension);
    matches!(extension, Some("html" | "htm")) && !path.contains('$')
}

/// Returns the path of the page that `try_files` serves instead of a missing file.
fn read_fallback<'n>(scope: &Scope<'n>) -> Result<Option<&'n str>, Obstacle> {
    let Some(try_files) = scope.find_local("try_files") else {
        return Ok(None);
    };

    let words: Vec<&'n str> = try_files.arguments.iter().map(String::as_str).collect();
    let rest = words
        .strip_prefix(&["$uri", "$uri/"])
        .or_else(|| words.strip_prefix(&["$uri"]));
    match rest {
        Some(&["=404"]) => return Ok(None),
        Some(&[last] | &[last, "=404"]) => {
            let (file, _) = reply::without_query(last);
            if path::is_normal(file) && is_page(file) && !file.contains("/.") {
                return Ok(Some(file));
            }
        }
        _ => {}
    }
    let text = "nginx looks for files first, and a site has no equivalent of this `try_files`";
    Err(Obstacle::new(try_files, text))
}

/// Joins `expires` and `add_header Cache-Control`, so that they replace the site's own header. As
/// in nginx, errors don't get them: a browser would keep the 404 for a file of the next release.
fn restrict_cache_control(headers: &mut Headers) {
    let parts = [
        headers.set.remove(CACHE_CONTROL),
        headers.add.remove(CACHE_CONTROL),
    ];
    let mut value = Vec::from_iter(parts.into_iter().flatten()).join(", ");
    if value.is_empty() || value == "no-cache" {
        return;
    }

    let has_expression = value.contains('{');
    if !has_expression {
        let literal = text::literal(&value);
        value = format!("{{response.status < 400 ? {literal} : 'no-cache'}}");
    }
    headers.set.insert(CACHE_CONTROL.to_owned(), value);
}

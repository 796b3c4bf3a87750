//! The *targets* of a location: the locations that nginx redirects to internally, for an index or
//! for the last file of `try_files`.
//!
//! nginx runs the checks of the target too. A site serves these files without choosing another
//! route. So each target must have the same files, and no further check.

use super::{
    INDEX, NOT_FOUND_PAGE, Obstacle, find_folder, is_default_location, match_end, mount::Mount,
};
use crate::{
    nginx::{
        Http, Nginx, Scope, access,
        condition::condition_text,
        directives, rewrite,
        search::{self, Kind, Step},
        syntax::Directive,
        variable,
    },
    rule::{Rewrite, Rule},
};

/// The directives of a location that can't refuse a request, or change the contents of a file.
const PLAIN: &str = "root index location add_header more_set_headers expires etag \
    if_modified_since charset gzip* brotli* *_log log_* open_* sendfile* tcp_*";
/// The checks that a location inherits, apart from `allow` and `deny`.
const CHECKS: [&str; 4] = [
    "auth_basic",
    "auth_basic_user_file",
    "auth_request",
    "internal",
];
/// The variables that an internal redirect changes.
const PATH_VARIABLES: &str = "uri document_uri request_filename";

/// A location with its parents, outermost first.
type Chain<'n> = Vec<Step<'n>>;

/// The locations of a server, as seen from a location that serves files.
pub(super) struct Locations<'n> {
    server: &'n Directive,
    all: Vec<Chain<'n>>,
    own: Chain<'n>,
    /// The last step of `own`.
    step: Step<'n>,
    scope: Scope<'n>,
}

impl<'n> Locations<'n> {
    /// Lists the locations of the server that has `location`, whose scope is `scope`.
    pub(super) fn new(
        http: &Http<'n>,
        location: &Directive,
        scope: &Scope<'n>,
    ) -> Result<Self, Obstacle> {
        let find = || {
            let block = scope.server().local_block();
            let server = http.find_server(block)?;
            let mut all = Vec::new();
            collect_chains(server, &[], &mut all);
            let own = all.iter().find(|chain| ends_in(chain, location))?.clone();
            let step = own.last()?.clone();
            Some(Self {
                server,
                all,
                own,
                step,
                scope: scope.clone(),
            })
        };
        find().ok_or_else(|| Obstacle::new(location, "a named location serves files"))
    }

    /// True if `location /` serves the files of this `root`.
    pub(super) fn publishes(&self, root: &Directive) -> bool {
        self.all.iter().any(|chain| {
            matches!(&chain[..], [step] if is_default_location(step.location))
                && has_root(&self.scope_of(chain), root)
        })
    }

    /// True if nginx takes `/404.html` from this `root`.
    pub(super) fn has_page_in(&self, root: &Directive) -> bool {
        let chain = search::find(self.server, NOT_FOUND_PAGE);
        has_root(&self.scope_of(&chain), root)
    }

    /// Returns the scopes of the other locations that are targets. Fails if a site would serve a
    /// file that a target refuses or replaces.
    pub(super) fn check_targets(
        &self,
        nginx: &Nginx<'_>,
        mount: &Mount,
        fallback: Option<&str>,
    ) -> Result<Vec<Scope<'n>>, Obstacle> {
        let mut paths = Vec::from_iter(fallback.map(str::to_owned));
        if matches!(mount.rewrite, Rewrite::Prefix(_)) {
            // The route for `/a/` may also take `/a`, and the site gets `/` for both.
            paths.push(format!("{}/", mount.prefix));
        }

        let mut targets: Vec<Chain<'n>> = Vec::new();
        let pattern = &self.step.pattern;
        match self.step.kind {
            Kind::Exact if pattern.ends_with('/') => paths.push(format!("{pattern}{INDEX}")),
            Kind::Exact => {}
            Kind::Regex { ignores_case } if match_end::may_miss_index(pattern, ignores_case) => {
                let text = "this expression may match a folder, but not its `index.html`";
                return Err(Obstacle::new(self.step.location, text));
            }
            Kind::Prefix | Kind::Final | Kind::Regex { .. } => {
                let rivals = self.all.iter().filter(|chain| self.may_take_index(chain));
                targets.extend(rivals.cloned());
            }
        }
        targets.extend(paths.iter().map(|path| search::find(self.server, path)));
        self.check_scripts(nginx.http, fallback)?;

        let mut scopes = Vec::new();
        for target in targets {
            if ends_in(&target, self.step.location) {
                continue;
            }
            let scope = self.scope_of(&target);
            if target.is_empty() || !self.serves_alike(nginx, &scope) {
                let location = target.last().unwrap_or(&self.step).location;
                let text = "nginx may look for an index or a fallback in another location, which \
                            has other files or further checks";
                return Err(Obstacle::new(location, text));
            }
            scopes.push(scope);
        }
        Ok(scopes)
    }

    /// Fails if an `if` or a `rewrite` may treat the path after an internal redirect differently.
    fn check_scripts(&self, http: &Http<'_>, fallback: Option<&str>) -> Result<(), Obstacle> {
        let server = self.server.block.iter();
        for directive in server.chain(self.scope.local_block()) {
            let depends_on_path = match directive.name.as_str() {
                "if" => variable::find_sources(&condition_text(directive), http)
                    .iter()
                    .any(|name| directives::is_listed(PATH_VARIABLES, name)),
                "rewrite" if rewrite::parse_redirect(directive).is_none() => {
                    let regex = directive.first();
                    match_end::may_match_only_index(regex, false)
                        || fallback.is_some_and(|path| search::may_match(regex, false, path))
                }
                _ => false,
            };
            if depends_on_path {
                let text = format!(
                    "nginx runs this `{}` again for the path of an index or a fallback",
                    directive.name
                );
                return Err(Obstacle::new(directive, text));
            }
        }
        Ok(())
    }

    /// False if `rival` takes the index of no folder that belongs to the own location.
    fn may_take_index(&self, rival: &[Step<'_>]) -> bool {
        let Some(step) = rival.last().filter(|_| search::beats(rival, &self.own)) else {
            return false;
        };
        if let Kind::Regex { ignores_case } = step.kind {
            return match_end::may_match_only_index(&step.pattern, ignores_case);
        }

        step.pattern.rsplit_once('/').is_some_and(|(folder, name)| {
            let is_own_folder = || {
                let chain = search::find(self.server, &format!("{folder}/"));
                ends_in(&chain, self.step.location)
            };
            !name.is_empty() && INDEX.starts_with(name) && is_own_folder()
        })
    }

    /// True if the location of `target` sends the same files to all clients of the own location.
    fn serves_alike(&self, nginx: &Nginx<'_>, target: &Scope<'n>) -> bool {
        let is_plain = target.local_block().iter().all(|directive| {
            directives::is_listed(PLAIN, &directive.name)
                || (directive.name == "try_files" && directive.first() == "$uri")
        });
        let has_same_files = find_folder(&self.scope).is_some_and(|root| has_root(target, root));

        let has_same_logins = CHECKS.into_iter().all(|name| {
            let check = target.one(name);
            check.is_none() || check == self.scope.one(name)
        });
        let addresses = access::find_address_rules(target);
        let has_same_addresses =
            addresses.is_none() || addresses == access::find_address_rules(&self.scope);
        let mut probe = Rule::default();
        nginx.close_for_unsupported(&mut probe, target, "");

        let has_same_checks = has_same_logins && has_same_addresses && probe.problems.is_empty();
        is_plain && has_same_files && has_same_checks
    }

    fn scope_of(&self, chain: &[Step<'n>]) -> Scope<'n> {
        let mut scope = self.scope.server();
        for step in chain {
            scope = scope.within(&step.location.block);
        }
        scope
    }
}

/// Adds the chains of all locations in a block, recursively.
fn collect_chains<'n>(block: &'n Directive, parents: &[Step<'n>], chains: &mut Vec<Chain<'n>>) {
    for step in search::steps(block) {
        let location = step.location;
        let mut chain = parents.to_vec();
        chain.push(step);
        collect_chains(location, &chain, chains);
        chains.push(chain);
    }
}

fn ends_in(chain: &[Step<'_>], location: &Directive) -> bool {
    chain
        .last()
        .is_some_and(|step| std::ptr::eq(step.location, location))
}

/// True if `root` is a `root`, and the location of `scope` serves the files of the same folder.
fn has_root(scope: &Scope<'_>, root: &Directive) -> bool {
    find_folder(scope).is_some_and(|other| {
        root.name == "root"
            && other.name == "root"
            && root.first().trim_end_matches('/') == other.first().trim_end_matches('/')
    })
}

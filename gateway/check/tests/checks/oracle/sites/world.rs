//! Generates a site with a few routes, and changes of them.

use std::collections::{BTreeMap, BTreeSet};

use model::{Config, Kind, Name, Op};
use serde_json::json;
use testkit::put;

use crate::oracle::world::Dice;

pub(super) const NOT_FOUND_PAGE: &str = "/404.html";
const FILES: [&str; 4] = [
    "/index.html",
    "/admin/index.html",
    "/admin/data.txt",
    "/docs/index.html",
];
const FALLBACKS: [&str; 3] = ["/index.html", "/admin/index.html", "/docs/index.html"];
const HOSTS: [Option<&str>; 3] = [Some("a.t"), Some("b.t"), None];
/// The usual patterns are listed twice.
const PATTERNS: [Pattern; 11] = [
    Pattern::Prefix("/"),
    Pattern::Prefix("/"),
    Pattern::Prefix("/admin"),
    Pattern::Prefix("/admin"),
    Pattern::Prefix("/docs"),
    Pattern::Prefix("/x"),
    Pattern::Exact("/"),
    Pattern::Exact("/admin"),
    Pattern::Exact("/admin/index.html"),
    Pattern::Exact(NOT_FOUND_PAGE),
    Pattern::Exact("/x"),
];
const REWRITES: [Rewrite; 6] = [
    Rewrite::Prefix("/"),
    Rewrite::Prefix("/admin"),
    Rewrite::Prefix("/docs"),
    Rewrite::Full("/admin/"),
    Rewrite::Full("/admin/data.txt"),
    Rewrite::Full("/missing"),
];
const ROUTES_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pattern {
    Prefix(&'static str),
    Exact(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Rewrite {
    Prefix(&'static str),
    Full(&'static str),
}

/// A route to the site.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) host: Option<&'static str>,
    pub(super) pattern: Pattern,
    pub(super) rewrite: Option<Rewrite>,
    pub(super) needs_key: bool,
}

/// A config with one site.
#[derive(Debug, Clone)]
pub(super) struct World {
    /// The routes by the numbers in their names.
    pub(super) routes: BTreeMap<usize, Route>,
    pub(super) fallback: Option<&'static str>,
    pub(super) has_not_found_page: bool,
}

impl Route {
    fn generate(dice: &mut Dice) -> Self {
        Self {
            host: dice.pick(&HOSTS),
            pattern: dice.pick(&PATTERNS),
            rewrite: dice.maybe(&REWRITES),
            needs_key: dice.pick(&[false, true]),
        }
    }

    fn op(&self, number: usize) -> Op {
        let path = match self.pattern {
            Pattern::Prefix(path) => json!({"prefix": path}),
            Pattern::Exact(path) => json!({"exact": path}),
        };
        let mut spec = json!({"match": [{"path": path}], "site": "app"});
        if let Some(host) = self.host {
            spec["hosts"] = json!([host]);
        }
        match self.rewrite {
            Some(Rewrite::Prefix(path)) => spec["request"] = json!({"path": {"prefix": path}}),
            Some(Rewrite::Full(path)) => spec["request"] = json!({"path": {"full": path}}),
            None => {}
        }
        if self.needs_key {
            spec["policies"] = json!(["keys"]);
        }
        put(Kind::Route, &format!("r{number}"), &spec)
    }
}

impl World {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let numbers = 0..=dice.below(ROUTES_MAX - 1);
        let routes = numbers.map(|number| (number, Route::generate(dice)));
        Self {
            routes: routes.collect(),
            fallback: dice.maybe(&FALLBACKS),
            has_not_found_page: dice.pick(&[false, true]),
        }
    }

    /// Returns the config after one or two edits.
    pub(super) fn changed(&self, dice: &mut Dice) -> Self {
        let mut world = self.clone();
        for _ in 0..=dice.below(2) {
            world.edit(dice);
        }
        world
    }

    fn edit(&mut self, dice: &mut Dice) {
        let number = dice.below(ROUTES_MAX);
        let other = Route::generate(dice);
        match (dice.below(8), self.routes.get_mut(&number)) {
            (0, _) => self.fallback = dice.maybe(&FALLBACKS),
            (1, _) => self.has_not_found_page = !self.has_not_found_page,
            (2, Some(_)) => {
                self.routes.remove(&number);
            }
            (3, Some(route)) => route.host = other.host,
            (4, Some(route)) => route.pattern = other.pattern,
            (5, Some(route)) => route.rewrite = other.rewrite,
            (6, Some(route)) => route.needs_key = !route.needs_key,
            _ => {
                self.routes.insert(number, other);
            }
        }
    }

    /// False if two routes have the same match, or if an exact path has a rewrite of its prefix.
    pub(super) fn is_valid(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.routes.values().all(|route| {
            let lacks_prefix = matches!(
                (route.pattern, route.rewrite),
                (Pattern::Exact(_), Some(Rewrite::Prefix(_)))
            );
            !lacks_prefix && seen.insert((route.host, route.pattern))
        })
    }

    /// Returns the paths of the site's files.
    pub(super) fn files(&self) -> impl Iterator<Item = &'static str> {
        let not_found_page = self.has_not_found_page.then_some(NOT_FOUND_PAGE);
        FILES.into_iter().chain(not_found_page)
    }

    /// Adds the files to `config`, and returns the operations that create all objects.
    pub(super) fn ops(&self, config: &mut Config) -> Vec<Op> {
        let files = Vec::from_iter(self.files().map(|path| (&path[1..], path)));
        let mut site = testkit::site(config, "app", json!({}), &files);
        if let Some(fallback) = self.fallback {
            site["fallback"] = json!(fallback);
        }

        let mut ops = vec![
            put(Kind::Site, "app", &site),
            put(Kind::Policy, "keys", &json!({"type": "api-key"})),
        ];
        ops.extend(self.routes.iter().map(|(number, route)| route.op(*number)));
        ops
    }

    /// Returns the operations that delete the routes which `new` lacks.
    pub(super) fn deletions_for(&self, new: &Self) -> Vec<Op> {
        let numbers = self.routes.keys();
        numbers
            .filter(|number| !new.routes.contains_key(*number))
            .map(|number| Op::Delete {
                kind: Kind::Route,
                name: Name::new(&format!("r{number}")).unwrap(),
            })
            .collect()
    }
}

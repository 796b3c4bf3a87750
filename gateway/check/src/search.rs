//! Searches for a request that two host matches match, and that no third route takes.
//!
//! The search proposes a request, and the caller routes it. If another route takes it, the next
//! proposal avoids the paths of that route. Requirements and teams treat parts of a route
//! differently, so the search is repeated in each of their host prefixes.

pub(crate) mod conditions;
pub(crate) mod host_match;
pub(crate) mod invented;
pub(crate) mod overlaps;
pub(crate) mod path_search;
pub(crate) mod upstream_mapping;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use gateway_core::message::{
    matcher::{Arrival, Head},
    path,
    pattern::PathPattern,
};
use gateway_routes::{CompiledRoute, Matched};
use http::Method;
use model::{
    Config, HostPattern, Name,
    route::{Listener, Match},
};

use self::conditions::Conditions;
use crate::search::{
    host_match::HostMatch,
    invented::{ConditionValues, example_host, meet_conditions},
    path_search::{PathSet, Spelling, TooComplex, find_path},
};

/// The number of pairs can be quadratic, so each host has a budget. One step is the comparison of
/// two patterns, or a transition of an automaton. The maximum takes about two seconds. All hosts
/// together get that much more than one host.
const STEPS_MIN: usize = 16_000_000;
const STEPS_PER_ROUTE: usize = 20_000;
const STEPS_MAX: usize = 100_000_000;
/// The cost of routing a request.
const STEPS_PER_REQUEST: usize = 100;
/// The number of paths that are tried after [`Attempt::Missed`].
const MISSES_MAX: usize = 2;
/// The maximum number of routes whose paths are avoided in all spellings.
const RESPELLINGS_MAX: usize = 16;
/// The maximum number of sets of headers and parameters that are tried for a pair.
const CONDITIONS_MAX: usize = 64;
/// The maximum number of automata that are kept for later pairs.
const CACHED_REGEXES_MAX: usize = 64;

/// What the caller says about a proposed request.
pub(crate) enum Attempt<'p, T> {
    Found(T),
    /// The request goes to this other match.
    TakenBy(Matched<'p>),
    /// The request is of no use for another reason.
    Missed,
}

/// The paths of a host prefix.
type Prefix<'c> = (&'c str, Spelling);

/// The host prefixes of all requirements and teams, by their host.
type PrefixesByHost<'c> = BTreeMap<&'c str, BTreeSet<Prefix<'c>>>;

pub(crate) struct Search<'c> {
    configs: Vec<&'c Config>,
    /// Collected at the first use, because most changes have no pair of routes to search.
    host_prefixes: OnceCell<PrefixesByHost<'c>>,
    regexes: RefCell<BTreeMap<(String, Spelling), Rc<PathSet>>>,
    /// The steps by the first host of their route, so that one host can't use up those of others.
    steps_by_host: RefCell<BTreeMap<String, usize>>,
    total_steps: Cell<usize>,
    /// The steps that the next call of [`Self::spend`] adds.
    pending_steps: Cell<usize>,
    host_steps_max: usize,
    /// The first route for which the search has given up, by the hosts of that route.
    unfinished: RefCell<BTreeMap<Vec<String>, Name>>,
}

/// What all requests of a search must meet, besides the paths and hosts of its two host matches.
struct Constraints<'p> {
    conditions: Conditions<'p>,
    /// A further host match that must allow the method, and match the path in this spelling.
    third: Option<(HostMatch<'p>, Spelling)>,
}

impl<'p> Constraints<'p> {
    fn with_third(pair: [&HostMatch<'p>; 2], third: HostMatch<'p>, spelling: Spelling) -> Self {
        Self {
            conditions: Conditions::meeting(&[pair[0].spec, pair[1].spec, third.spec]),
            third: Some((third, spelling)),
        }
    }

    fn allow(&self, method: &Method) -> bool {
        self.third
            .as_ref()
            .is_none_or(|(third, _)| third.allows(method))
    }
}

/// The requests of two host matches on one host, below one prefix, and outside all longer prefixes.
struct Area<'a, 'p> {
    loose: &'a HostMatch<'p>,
    spelling: Spelling,
    exact: &'a HostMatch<'p>,
    constraints: &'a Constraints<'p>,
    prefix: Prefix<'a>,
    /// The path prefixes that requirements and teams name on the host.
    prefixes: &'a BTreeSet<Prefix<'a>>,
}

/// The paths that were found in an [`Area`], by the patterns that they avoid.
type KnownPaths = BTreeMap<String, Option<String>>;

impl<'c> Search<'c> {
    /// Creates a search with the budget for this many routes.
    pub(crate) fn new(configs: &[&'c Config], routes: usize) -> Self {
        Self {
            configs: configs.to_vec(),
            host_prefixes: OnceCell::new(),
            regexes: RefCell::default(),
            steps_by_host: RefCell::default(),
            total_steps: Cell::new(0),
            pending_steps: Cell::new(0),
            host_steps_max: STEPS_MAX.min(STEPS_MIN + routes * STEPS_PER_ROUTE),
            unfinished: RefCell::default(),
        }
    }

    fn host_prefixes(&self) -> &PrefixesByHost<'c> {
        self.host_prefixes
            .get_or_init(|| collect_host_prefixes(&self.configs))
    }

    /// Returns a route for each set of hosts on which the search has given up, so that its results
    /// are incomplete.
    pub(crate) fn unfinished(&self) -> Vec<Name> {
        self.unfinished.borrow().values().cloned().collect()
    }

    /// Charges work for a route. Returns `false` if the budget of its host is used up.
    pub(crate) fn spend(&self, route: &CompiledRoute, steps: usize) -> bool {
        let steps = steps + self.pending_steps.take();
        let host = route.hosts().next().unwrap_or_default();
        let mut by_host = self.steps_by_host.borrow_mut();
        let spent = match by_host.get_mut(host) {
            Some(spent) => spent,
            None => by_host.entry(host.to_owned()).or_default(),
        };
        // The work that a host is refused costs the others nothing.
        let charged = steps.min((self.host_steps_max + 1).saturating_sub(*spent));
        *spent += charged;
        self.total_steps.set(self.total_steps.get() + charged);

        let has_budget = *spent <= self.host_steps_max
            && self.total_steps.get() <= self.host_steps_max + STEPS_MAX;
        if !has_budget {
            self.give_up(route);
        }
        has_budget
    }

    /// Notes work whose route the caller does not know.
    fn spend_later(&self, steps: usize) {
        self.pending_steps.set(self.pending_steps.get() + steps);
    }

    fn give_up(&self, route: &CompiledRoute) {
        let hosts = &route.spec().hosts;
        let mut unfinished = self.unfinished.borrow_mut();
        if !unfinished.contains_key(hosts) {
            unfinished.insert(hosts.clone(), route.name.clone());
        }
    }

    /// Proposes requests that `exact` matches, and that `loose` matches in this spelling, until
    /// `attempt` accepts one.
    pub(crate) fn find<'p, T>(
        &self,
        loose: &HostMatch<'p>,
        spelling: Spelling,
        exact: &HostMatch<'p>,
        mut attempt: impl FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Option<T> {
        let constraints = &Constraints {
            conditions: Conditions::meeting(&[loose.spec, exact.spec]),
            third: None,
        };
        // Examples in the proper spelling are easier to understand.
        let mut may_differ = spelling == Spelling::Any;
        let mut disputed = BTreeMap::new();
        let mut found =
            self.find_in_host_prefixes(loose, Spelling::Exact, exact, constraints, &mut |head| {
                may_differ = true;
                let result = attempt(head);
                if let Attempt::TakenBy(other) = result
                    && is_other_spelling(other, head.path)
                {
                    disputed.insert(other.pattern().text(), other.pattern());
                }
                result
            });
        for pattern in disputed.into_values() {
            if matches!(found, Ok(None)) {
                found =
                    self.find_beside_rivals(loose, Spelling::Exact, exact, pattern, &mut attempt);
            }
        }
        if matches!(found, Ok(None))
            && spelling != Spelling::Exact
            && (may_differ || loose.path().has_capitals() || exact.path().has_capitals())
        {
            let mut is_missed = false;
            found = self.find_in_host_prefixes(loose, spelling, exact, constraints, &mut |head| {
                let result = attempt(head);
                is_missed |= matches!(result, Attempt::Missed) && !loose.path().matches(head.path);
                result
            });
            // A route gets another spelling only where some route matches that spelling.
            if is_missed && matches!(found, Ok(None)) {
                found = self.find_beside_rivals(loose, spelling, exact, loose.path(), &mut attempt);
            }
        }
        found.inspect_err(|_| self.give_up(exact.route)).ok()?
    }

    /// Like [`Self::find`], among the requests that `third` matches too.
    pub(crate) fn find_within<'p, T>(
        &self,
        loose: &HostMatch<'p>,
        spelling: Spelling,
        exact: &HostMatch<'p>,
        third: &HostMatch<'p>,
        attempt: &mut dyn FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Option<T> {
        let narrower = exact.on_hosts(third.host)?;
        let constraints = Constraints::with_third([loose, exact], third.clone(), Spelling::Exact);
        let found = self.find_in_host_prefixes(loose, spelling, &narrower, &constraints, attempt);
        found.inspect_err(|_| self.give_up(exact.route)).ok()?
    }

    /// Returns a path that all `included` patterns match, and no `excluded` one.
    pub(crate) fn find_common_path(
        &self,
        route: &CompiledRoute,
        included: &[&PathPattern],
        excluded: &[&PathPattern],
    ) -> Option<String> {
        let sets = |patterns: &[&PathPattern]| -> Result<Vec<_>, _> {
            let patterns = patterns.iter();
            patterns
                .map(|pattern| self.path_set(pattern, Spelling::Exact))
                .collect()
        };
        let found = self.charge(route, |steps| {
            find_path(&sets(included)?, &sets(excluded)?, steps)
        });
        found.inspect_err(|_| self.give_up(route)).ok()?
    }

    /// Repeats the search among the requests of each route that may outrank the `disputed` pattern,
    /// because that pattern then loses its claim to the other spellings.
    fn find_beside_rivals<'p, T>(
        &self,
        loose: &HostMatch<'p>,
        spelling: Spelling,
        exact: &HostMatch<'p>,
        disputed: &PathPattern,
        attempt: &mut dyn FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Result<Option<T>, TooComplex> {
        for rival in exact.rivals() {
            let Some(narrower) = exact.on_hosts(rival.host) else {
                continue;
            };
            let narrows_search = narrower.host != exact.host
                || !rival.has_all_paths()
                || !rival.spec.headers.is_empty()
                || !rival.spec.query.is_empty();
            // A route for `/a` also decides about `/a.css`.
            let is_near = rival.may_overlap(loose) || loose.path().contains('.');
            if !narrows_search || !is_near || !rival.path().may_overlap(disputed) {
                continue;
            }
            let constraints = Constraints::with_third([loose, exact], rival, Spelling::WithSuffix);
            let found =
                self.find_in_host_prefixes(loose, spelling, &narrower, &constraints, attempt)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn find_in_host_prefixes<'p, T>(
        &self,
        loose: &HostMatch<'p>,
        spelling: Spelling,
        exact: &HostMatch<'p>,
        constraints: &Constraints<'p>,
        attempt: &mut dyn FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Result<Option<T>, TooComplex> {
        let common = exact.common_hosts(loose);
        let wide = common
            .iter()
            .filter(|host| !HostPattern::new(host).is_exact());
        let narrower = wide.flat_map(|&wide| {
            let hosts = self.host_prefixes().keys().copied();
            hosts.filter(move |host| *host != wide && HostPattern::new(wide).contains(host))
        });

        for pattern in common.iter().copied().chain(narrower) {
            let host = &example_host(pattern);
            let prefixes = &self.prefixes(host, [loose, exact]);
            if !self.spend(exact.route, STEPS_PER_REQUEST) {
                return Ok(None);
            }
            for &prefix in prefixes {
                // The host prefixes of teams have one spelling, so all of this area has one owner.
                if let (path, Spelling::Exact) = prefix
                    && !(exact.serves(host, path) && loose.serves(host, path))
                {
                    continue;
                }
                let area = Area {
                    loose,
                    spelling,
                    exact,
                    constraints,
                    prefix,
                    prefixes,
                };
                let path = self.find_path(&area, &[])?;
                if path.is_none() && prefixes.len() == 1 {
                    // The host matches have no path in common.
                    return Ok(None);
                }
                if path.is_some()
                    && let Some(found) = self.find_in_area(&area, host, path, attempt)?
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Returns the root, and the prefixes on this host that both host matches may reach.
    fn prefixes(&self, host: &str, host_matches: [&HostMatch<'_>; 2]) -> BTreeSet<Prefix<'c>> {
        let mut prefixes = BTreeSet::from([("", Spelling::Exact)]);
        for (pattern, host_prefixes) in self.host_prefixes() {
            if HostPattern::new(pattern).contains(host) {
                self.spend_later(host_prefixes.len());
                prefixes.extend(host_prefixes.iter().filter(|(prefix, _)| {
                    let prefix = PathPattern::Prefix((*prefix).into());
                    host_matches
                        .iter()
                        .all(|host_match| host_match.path().may_overlap(&prefix))
                }));
            }
        }
        self.spend_later(self.host_prefixes().len());
        prefixes
    }

    /// Tries each listener and method, with several values for headers and parameters.
    fn find_in_area<'p, T>(
        &self,
        area: &Area<'_, 'p>,
        host: &str,
        first_path: Option<String>,
        attempt: &mut dyn FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Result<Option<T>, TooComplex> {
        let Area { loose, exact, .. } = *area;
        let mut paths = KnownPaths::from([(String::new(), first_path)]);
        let mut variants = vec![area.constraints.conditions.clone()];

        for index in 0..CONDITIONS_MAX {
            let Some(conditions) = variants.get(index).cloned() else {
                return Ok(None);
            };
            let Some(values) = self.find_values(area, &conditions)? else {
                continue;
            };
            // Another method only helps against a route that has a condition for it.
            let may_depend_on_method = Cell::new(false);
            let mut attempt = |head: &Head<'_>| {
                let result = attempt(head);
                if let Attempt::TakenBy(other) = result
                    && let Some(spec) = other.route.spec().matches.get(other.index)
                {
                    let is_respelled =
                        is_other_spelling(other, head.path) || !loose.path().matches(head.path);
                    if is_respelled || !spec.methods.is_empty() {
                        may_depend_on_method.set(true);
                    }
                    for variant in conditions.missing(spec) {
                        if !variants.contains(&variant) {
                            variants.push(variant);
                        }
                    }
                }
                result
            };

            for listener in [Listener::ProxyTls, Listener::Proxy] {
                for method in exact.methods_with(loose) {
                    let head = Head {
                        method,
                        host,
                        path: "",
                        query: Some(&values.query),
                        headers: &values.headers,
                        arrival: Arrival {
                            listener,
                            ..values.arrival
                        },
                    };
                    if !loose.meets_conditions(&head)
                        || !exact.meets_conditions(&head)
                        || !area.constraints.allow(method)
                    {
                        continue;
                    }
                    if let Some(found) = self.try_paths(area, &head, &mut paths, &mut attempt)? {
                        return Ok(Some(found));
                    }
                    if !may_depend_on_method.get() {
                        break;
                    }
                }
            }
        }
        Err(TooComplex)
    }

    fn find_values(
        &self,
        Area { loose, exact, .. }: &Area<'_, '_>,
        conditions: &Conditions<'_>,
    ) -> Result<Option<ConditionValues>, TooComplex> {
        let Some(values) = self.charge(exact.route, |steps| conditions.solve(self, steps))? else {
            return Ok(None);
        };
        let request = meet_conditions(&Match {
            scheme: exact.spec.scheme.or(loose.spec.scheme),
            listener: exact.spec.listener.or(loose.spec.listener),
            port: exact.spec.port.or(loose.spec.port),
            ..values
        });
        // A value that no header can have says nothing about the longer values.
        request.map(Some).ok_or(TooComplex)
    }

    /// Runs `work`, which counts its steps, unless the budget is used up.
    fn charge<T>(
        &self,
        route: &CompiledRoute,
        work: impl FnOnce(&mut usize) -> Result<T, TooComplex>,
    ) -> Result<T, TooComplex> {
        if !self.spend(route, STEPS_PER_REQUEST) {
            return Err(TooComplex);
        }
        let mut steps = 0;
        let result = work(&mut steps);
        self.spend(route, steps);
        result
    }

    /// Proposes a request with one path after another.
    fn try_paths<'p, T>(
        &self,
        area: &Area<'_, 'p>,
        head: &Head<'_>,
        paths: &mut KnownPaths,
        attempt: &mut dyn FnMut(&Head<'_>) -> Attempt<'p, T>,
    ) -> Result<Option<T>, TooComplex> {
        let mut avoided = Vec::new();
        let mut key = String::new();
        let mut misses = 0;
        while self.spend(area.exact.route, STEPS_PER_REQUEST)
            && let Some(path) = &paths[&key]
        {
            let only_this = PathPattern::Exact(path.into());
            let (pattern, spelling) = match attempt(&Head { path, ..*head }) {
                Attempt::Found(found) => return Ok(Some(found)),
                // Other spellings often decide only about the shortest path, such as `/a` for `/a/.*`.
                Attempt::TakenBy(other)
                    if misses == 0
                        && (area.spelling == Spelling::Any || is_other_spelling(other, path)) =>
                {
                    misses += 1;
                    (&only_this, Spelling::Any)
                }
                Attempt::TakenBy(other) if !is_other_spelling(other, path) => {
                    (other.pattern(), Spelling::Exact)
                }
                Attempt::TakenBy(other)
                    if avoided.len() < RESPELLINGS_MAX && is_by_suffix(other, path) =>
                {
                    (other.pattern(), Spelling::WithSuffix)
                }
                Attempt::TakenBy(other) if avoided.len() < RESPELLINGS_MAX => {
                    (other.pattern(), Spelling::Any)
                }
                // Invalid paths say nothing about the valid ones.
                _ if misses == MISSES_MAX
                    && path::normalise(path).is_err()
                    && !area.exact.route.raw_path =>
                {
                    return Err(TooComplex);
                }
                _ if misses == MISSES_MAX => break,
                _ => {
                    misses += 1;
                    (&only_this, Spelling::Any)
                }
            };

            avoided.push(self.path_set(pattern, spelling)?);
            key = format!("{key} {pattern} {spelling:?}");
            if !paths.contains_key(&key) {
                paths.insert(key.clone(), self.find_path(area, &avoided)?);
            }
        }
        Ok(None)
    }

    fn find_path(
        &self,
        area: &Area<'_, '_>,
        avoided: &[Rc<PathSet>],
    ) -> Result<Option<String>, TooComplex> {
        let Area { loose, exact, .. } = area;
        // The examples of the host matches are cheaper and more readable, and usually one is
        // enough.
        let is_unconstrained =
            avoided.is_empty() && area.prefixes.len() == 1 && area.constraints.third.is_none();
        if is_unconstrained && area.spelling == Spelling::Exact {
            for path in [exact, loose]
                .iter()
                .filter_map(|host_match| host_match.example())
            {
                if loose.path().matches(path) && exact.path().matches(path) {
                    return Ok(Some(path.to_owned()));
                }
            }
        }

        let below = |(prefix, spelling): Prefix<'_>| {
            self.path_set(&PathPattern::Prefix(prefix.into()), spelling)
        };
        let mut included = vec![
            self.path_set(exact.path(), Spelling::Exact)?,
            self.path_set(loose.path(), area.spelling)?,
            below(area.prefix)?,
        ];
        if let Some((third, spelling)) = &area.constraints.third {
            included.push(self.path_set(third.path(), *spelling)?);
        }
        let mut excluded = avoided.to_vec();
        let (own, own_spelling) = area.prefix;
        for &(prefix, spelling) in area.prefixes {
            let is_inside = prefix.starts_with(own) && (prefix != own || spelling < own_spelling);
            if is_inside {
                excluded.push(below((prefix, spelling))?);
            }
        }

        self.charge(exact.route, |steps| find_path(&included, &excluded, steps))
    }

    fn path_set(
        &self,
        pattern: &PathPattern,
        spelling: Spelling,
    ) -> Result<Rc<PathSet>, TooComplex> {
        match pattern {
            PathPattern::Regex(_) => self.regex_set(pattern.text(), spelling),
            _ => PathSet::new(pattern, spelling).map(Rc::new),
        }
    }

    fn regex_set(&self, text: &str, spelling: Spelling) -> Result<Rc<PathSet>, TooComplex> {
        let key = (text.to_owned(), spelling);
        let mut regexes = self.regexes.borrow_mut();
        if let Some(set) = regexes.get(&key) {
            return Ok(set.clone());
        }

        if regexes.len() == CACHED_REGEXES_MAX {
            regexes.clear();
        }
        self.spend_later(STEPS_PER_REQUEST * text.len());
        let set = Rc::new(PathSet::from_regex(text, spelling)?);
        regexes.insert(key, set.clone());
        Ok(set)
    }
}

fn collect_host_prefixes<'c>(configs: &[&'c Config]) -> PrefixesByHost<'c> {
    let mut host_prefixes = BTreeMap::<_, BTreeSet<_>>::new();
    for config in configs {
        let mut add = |host, prefix| host_prefixes.entry(host).or_default().insert(prefix);
        for entry in config.requirements.values() {
            for (index, host_prefix) in entry.spec.listed_host_prefixes().enumerate() {
                // `for` ignores case, and `except` does not.
                let ignores_case =
                    index < entry.spec.host_prefixes.len() && !host_prefix.prefix.is_empty();
                let spelling = if ignores_case {
                    Spelling::AnyCase
                } else {
                    Spelling::Exact
                };
                add(host_prefix.host, (host_prefix.prefix, spelling));
            }
        }
        for host_prefix in config
            .teams
            .values()
            .flat_map(|entry| entry.spec.host_prefixes())
        {
            add(host_prefix.host, (host_prefix.prefix, Spelling::Exact));
        }
    }
    host_prefixes
}

/// True if a route gets or disputes this path as another spelling of its own.
fn is_other_spelling(matched: Matched<'_>, path: &str) -> bool {
    matched.is_respelled || !matched.pattern().matches(path)
}

/// True if a route gets or disputes this path only because it matches without a suffix.
fn is_by_suffix(matched: Matched<'_>, path: &str) -> bool {
    let pattern = matched.pattern();
    let toggled = path::toggle_final_slash(path);
    !pattern.matches_any_case(path) && !toggled.is_some_and(|path| pattern.matches_any_case(&path))
}

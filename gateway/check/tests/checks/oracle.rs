//! The oracle for the promise that no unconfirmed write lets a request past a protection.
//!
//! It generates a config and a sequence of changes, routes all requests over their alphabet, and
//! compares who is served. It shares no logic with the searches, and has a router of its own.
//! `PROPTEST_CASES` sets the number of changes.
//!
//! The configs are small, with rewrites and two upstreams. Requests also come in other spellings
//! and encodings. `cargo test` tries 100 changes.
//!
//! Only examples test the growth of a gap, query parameters, and the confirmations of teams and
//! namespaces.

mod gate;
mod readings;
mod router;
mod sites;
mod state;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{Action, CompiledConfig, paths::Unrouted};
use model::{Change, Config, Op, Visibility};
use serde_json::Value;

use self::{
    gate::Verdict,
    state::{
        HOST_PREFIXES_RESPECT_CASE, LIMITS_STAY, OUTRANKED, OUTSIDE_HOST_PREFIXES, Outcome,
        PARENT_DIFFERS, REDIRECTS_KEEP_SPELLING, SEPARATE_PAGE, SLASH_MATTERS, State, stem_of,
        toggle_slash,
    },
    world::{CERTIFICATE, Dice, IMPOSSIBLE, Needs, PATHS, Request, Rule, WITHIN_LIMIT, World},
};

/// The number of changes that each run of the tests generates.
const CHANGES: u64 = 100;
/// The number of changes that are made to one config in a row.
const CHANGES_IN_A_ROW: u64 = 3;
/// The number of examples that are printed for each kind of fault.
const EXAMPLES_MAX: usize = 3;

/// Reads a request such as `GET a.t/a with header x-h`.
fn parse_example(example: &str) -> Option<Request<'_>> {
    let mut words = example.split(' ');
    let method = words.next()?;
    let url = words.next()?;
    let (host, path) = url.split_at(url.find('/')?);
    Some(Request {
        method,
        host: if host.is_empty() { "other" } else { host },
        path,
        has_header: words.clone().any(|word| word == "x-h"),
        is_plain: words.any(|word| word == "plain"),
    })
}

/// Returns all requests that these configs can tell apart.
fn all_requests(worlds: [&World; 2]) -> Vec<Request<'static>> {
    let mut hosts = BTreeSet::from(["other"]);
    let mut methods = BTreeSet::from(["PUT"]);
    let mut headers = BTreeSet::from([false]);
    for world in worlds {
        let text = format!("{world:?}");
        for (pattern, host) in [("a.t", "a.t"), ("b.t", "b.t"), ("*.t", "c.t")] {
            hosts.extend(text.contains(pattern).then_some(host));
        }
        hosts.extend(world.pay_host_prefix.map(|_| "a.t"));
        hosts.extend((world.mtls == Some("*.t")).then_some("d.c.t"));
        methods.extend(world.rules.iter().filter_map(|rule| rule.method));
        headers.extend(world.rules.iter().map(|rule| rule.needs_header));
    }

    let mut requests = Vec::new();
    for &host in &hosts {
        for &method in &methods {
            for &has_header in &headers {
                requests.extend(PATHS.iter().map(|path| Request {
                    method,
                    host,
                    path,
                    has_header,
                    is_plain: false,
                }));
            }
        }
    }
    requests
}

/// One change.
struct Trial {
    before: State,
    /// The config before the change without the redirects that it changes, if there are any.
    beneath: Option<State>,
    after: State,
    ops: Vec<Op>,
}

/// Requests that get past a protection of the route `from`.
#[derive(Debug)]
struct Loss<'t> {
    from: &'t str,
    /// `None` for a path in another spelling: a report about the proper spelling is enough.
    to: Option<&'t str>,
    request: Request<'t>,
    /// False if only a limit is lost.
    is_gated: bool,
    /// True if `from` had this very request.
    is_by_change: bool,
}

/// One example for each kind of fault.
type Faults = BTreeMap<&'static str, String>;

impl State {
    fn empty() -> Self {
        let compiled = CompiledConfig::new(policies_standard::standard());
        let world = World::default();
        let compiled = compiled
            .install(&compiled.config.with_ops(&world.ops()))
            .unwrap();
        Self { world, compiled }
    }

    /// Returns the operations that lead to `world`.
    fn ops_to(&self, world: &World) -> Vec<Op> {
        let old_ops = self.world.ops();
        let new_ops = world.ops();
        let mut ops = new_ops.clone();
        ops.retain(|op| !old_ops.contains(op));
        for (kind, name) in old_ops.iter().map(Op::target) {
            if new_ops.iter().all(|op| op.target() != (kind, name)) {
                let name = name.clone();
                ops.push(Op::Delete { kind, name });
            }
        }
        ops
    }

    /// Installs another config after this one. Returns `None` if it is invalid.
    fn install(&self, world: World) -> Option<Self> {
        let config = self.compiled.config.with_ops(&self.ops_to(&world));
        let compiled = self.compiled.install(&config).ok()?;
        // An invalid route from Kubernetes answers 500.
        let has_closed_route = compiled
            .routes
            .values()
            .any(|route| matches!(&route.action, Action::Respond(fixed) if fixed.status == 500));
        (!has_closed_route).then_some(Self { world, compiled })
    }
}

impl Trial {
    /// Returns `None` if the new config is invalid, or nothing changes.
    fn new(before: &State, new: World) -> Option<Self> {
        let ops = before.ops_to(&new);
        if ops.is_empty() {
            return None;
        }
        let after = before.install(new)?;

        let mut beneath = before.world.clone();
        beneath.rules.retain(|rule| {
            rule.status != 302 || ops.iter().all(|op| op.name().as_str() != rule.name)
        });
        let has_redirect = beneath.rules.len() < before.world.rules.len();
        let beneath = has_redirect.then(|| before.install(beneath)).flatten();
        Some(Self {
            before: before.clone(),
            beneath,
            after,
            ops,
        })
    }

    /// Describes a fault, without the routes that it does not need.
    fn describe(&self, kind: &str) -> Option<String> {
        let example = self.run().0.remove(kind)?;
        let worlds = [&self.before.world, &self.after.world];
        let mut rules = worlds.iter().flat_map(|world| &world.rules);
        let smaller = rules.find_map(|rule| {
            let [old, new] = worlds.map(|world| world.without(&rule.name));
            Self::new(&self.before.install(old)?, new)?.describe(kind)
        });
        let [before, after] = worlds;
        Some(smaller.unwrap_or(format!("{example}\nbefore: {before:?}\nafter: {after:?}")))
    }

    /// Returns `unprotected` and the warnings, as `gwctl plan` gets them.
    fn plan(&self, visibility: &Visibility) -> (Vec<Value>, Vec<String>) {
        let compiled = &self.before.compiled;
        let after: &Config = &self.after.compiled.config;
        let effects = gateway_check::effects(
            compiled,
            visibility,
            &compiled.config,
            after,
            &self.ops,
            &[],
        );
        let losses = effects.unprotected.iter();
        let losses = losses.map(|loss| serde_json::json!(loss)).collect();
        (losses, effects.warnings)
    }

    fn run(&self) -> (Faults, Verdict) {
        let Self { before, after, .. } = self;
        let mut faults = Faults::new();
        let mut sent_before = Vec::new();
        let mut sent_after = Vec::new();
        let mut losses = Vec::new();
        let mut takeover = None;
        for request in all_requests([&before.world, &after.world]) {
            let old = before.send(request).ok();
            let new = after.send(request);
            after.check_request(request, &new, &mut faults);
            sent_before.extend(old.map(|old| (request, old)));
            let Ok(new) = new else { continue };
            sent_after.push((request, new));
            if let Some(guarded) = self.on_former_host(request, new) {
                let loss = self.loss(request, guarded, new);
                losses.extend(loss.map(|loss| Loss {
                    is_by_change: false,
                    ..loss
                }));
            }
            // A redirect protects nothing, but hides no loss of the route beneath it.
            if old.is_some_and(|old| old.rule.status == 302)
                && let Some(Ok(guarded)) = self.beneath.as_ref().map(|state| state.send(request))
                && !guarded.is_respelled
                && !new.is_respelled
            {
                losses.extend(self.loss(request, guarded, new));
            }
            if self.names_other_spelling(request, new) {
                takeover = Some(request);
            }
            let Some(old) = old else { continue };
            let is_unchanged = old.rule.name == new.rule.name && old.needs == new.needs;
            if is_unchanged || self.accepted_move(request, old, new).is_some() {
                continue;
            }

            losses.extend(self.loss(request, old, new));
            // Accepted: a team may refuse a path that was only another spelling. No target gets it.
            if self.is_kept_from_teams(old.rule)
                && (new.reaches_target || !old.is_respelled)
                && ["web", "pay"].contains(&new.rule.team())
                && !self.had_own_spelling(request, new)
                && !Self::keeps_page_and_protections(old, new)
            {
                takeover = Some(request);
            }
        }

        // `gwnode check` and `doctor` must name each gap. A new gap is also a loss by the change.
        let mut old_gaps = before.gaps(&sent_before);
        old_gaps.extend(before.gaps(&before.send_plain(&sent_before)));
        let warnings =
            gateway_check::warnings(&after.compiled, &after.compiled.config, &after.world.ops());
        for ((from, to), request) in after.gaps(&sent_after) {
            let names = |text: &str, name: &str| text.contains(&format!("route {name} "));
            let is_said = warnings.iter().any(|text| {
                let kind = if to == Some(from) { "mTLS" } else { " fits " };
                text.contains(kind) && names(text, from) && names(text, to.unwrap_or(from))
            });
            if !is_said {
                let kind = to.map_or("silent spelling", |_| "silent overlap");
                faults.insert(kind, format!("{from} -> {to:?}: {request:?}"));
            }
            // The loop above has compared the requests that were served or refused.
            let was_compared = before.send(request).is_ok_and(|old| {
                old.reaches_target || (old.rule.status == 403 && !old.rule.is_fallback())
            });
            if !was_compared && old_gaps.keys().all(|(old, _)| *old != from) {
                let stated = after.world.stated_needs(after.rule(from).unwrap());
                // Accepted: a fallback refuses only what no other route takes.
                let accepted = if after.rule(from).unwrap().is_fallback() {
                    IMPOSSIBLE
                } else {
                    0
                };
                let lost = stated & !accepted & !after.send(request).unwrap().needs;
                let is_gated = to == Some(from) || Self::gated(lost, 0) != 0;
                losses.push(Loss {
                    from,
                    to,
                    request,
                    is_gated,
                    is_by_change: false,
                });
            }
        }

        let (reported, _) = self.plan(&Visibility::ALL);
        let by_routes: BTreeMap<_, _> = losses
            .iter()
            .map(|loss| ((loss.from, loss.to), loss.request))
            .collect();
        for ((from, to), request) in by_routes {
            let is_said = reported.iter().any(|loss| match to {
                Some(to) => loss["from"] == from && loss["to"] == to,
                None => {
                    loss["from"] == from
                        || before
                            .rule(loss["from"].as_str().unwrap())
                            .is_some_and(|rule| before.fits_any_spelling(rule, request))
                }
            });
            if !is_said {
                let kind = match before.rule(from) {
                    Some(rule) if rule.status == 403 => "silent loss of a refusal",
                    _ => "silent loss",
                };
                faults.insert(kind, format!("{from} -> {to:?}: {request:?}"));
            }
        }
        let bypasses = after.bypasses(&sent_after);
        for loss in &reported {
            // A bypass has no example if that could show a team the paths of others.
            let is_true_bypass = loss["cause"] == "bypass"
                && loss["examples"][0].is_null()
                && bypasses.keys().any(|to| loss["to"] == *to);
            // The verdicts count the incomplete searches.
            if loss["kind"] != "unknown" && !is_true_bypass && self.is_true(loss) != Some(true) {
                faults.insert("untrue report", loss.to_string());
            }
        }

        let old_bypasses = before.bypasses(&sent_before);
        // A redirect of the protected request has hidden no bypass.
        let hidden_bypasses = self.beneath.as_ref().map_or_default(|beneath| {
            let requests = sent_after.iter().map(|(request, _)| *request);
            let sent = requests.filter_map(|request| Some((request, beneath.send(request).ok()?)));
            beneath.bypasses(&Vec::from_iter(sent))
        });
        for (to, example) in bypasses {
            // A bypass stays the same if another route gets its request.
            let is_old = |request: &Request<'_>| {
                let had_bypass = |old: Outcome<'_>| {
                    let new = after.rule(to).unwrap();
                    (old_bypasses.contains_key(&*old.rule.name)
                        || hidden_bypasses.contains_key(&*old.rule.name))
                        && old.rule.upstream == new.upstream
                        && old.rule.target_path(request.path) == new.target_path(request.path)
                };
                old_bypasses.contains_key(to) || before.send(*request).is_ok_and(had_bypass)
            };
            if let Some(request) = example.filter(|request| !is_old(request)) {
                if reported.iter().all(|loss| loss["to"] != to) {
                    faults.insert("silent bypass", format!("{to}: {request:?}"));
                }
                losses.push(Loss {
                    from: to,
                    to: Some(to),
                    request,
                    is_gated: true,
                    is_by_change: false,
                });
            }
        }

        self.check_team(takeover, &warnings, &mut faults);
        let verdict = self.check_gate(&losses, &reported, &mut faults);
        (faults, verdict)
    }

    /// Returns the loss if a request that was served as `old` reaches a target with fewer needs.
    fn loss<'t>(
        &self,
        request: Request<'t>,
        old: Outcome<'t>,
        new: Outcome<'t>,
    ) -> Option<Loss<'t>> {
        let lost = self.lost_needs(old, new);
        let is_proper = !old.is_respelled && !new.is_respelled;
        (new.reaches_target && lost != 0).then(|| Loss {
            from: &old.rule.name,
            to: is_proper.then_some(&*new.rule.name),
            request,
            is_gated: Self::gated(lost, self.before.world.required_needs(request)) != 0,
            is_by_change: is_proper,
        })
    }

    /// Returns how a request was served on the former host of its route, if the change gives the
    /// route this host.
    fn on_former_host(&self, request: Request<'_>, new: Outcome<'_>) -> Option<Outcome<'_>> {
        let former = self.before.rule(&new.rule.name)?;
        let moved = Request {
            host: former.example_host(),
            ..request
        };
        let is_new_host = request.host == new.rule.example_host()
            && !former.has_host(request.host)
            && former.has_match_of(new.rule);
        if !is_new_host || !new.reaches_target || new.is_respelled {
            return None;
        }
        let old = self.before.send(moved).ok()?;
        let has_same_target = old.rule.status != 200 || old.rule.upstream == former.upstream;
        let is_same_page =
            former.status == 200 && has_same_target && self.before.fits(former, moved);
        (is_same_page && !old.is_respelled && old.rule.status != 302).then_some(old)
    }

    /// Accepted: a team's route with all protections of the platform's route may get a spelling
    /// that only one route matches.
    fn keeps_page_and_protections(old: Outcome<'_>, new: Outcome<'_>) -> bool {
        let has_same_target = new.is_respelled && old.rule.upstream == new.rule.upstream;
        old.needs & !new.needs == 0 && (old.is_respelled || has_same_target)
    }

    /// Accepted: a team may protect the other spellings of a path that it already serves.
    fn had_own_spelling(&self, request: Request<'_>, new: Outcome<'_>) -> bool {
        let path = &request.path.to_lowercase();
        let lower = self.before.send(Request { path, ..request });
        new.is_respelled && lower.is_ok_and(|lower| lower.rule.team() == new.rule.team())
    }

    /// True if a team's new route is for just another spelling of a protected page of the platform.
    fn names_other_spelling(&self, request: Request<'_>, new: Outcome<'_>) -> bool {
        let is_page = |path: &str| {
            let Ok(page) = self.before.send(Request { path, ..request }) else {
                return false;
            };
            self.is_kept_from_teams(page.rule)
                && !page.is_respelled
                && !new.rule.path.exact_case.is_match(path)
                && (path.len() <= request.path.len() || page.rule.path.text.ends_with('/'))
        };
        let had_no_route = matches!(self.before.send(request), Err(Unrouted::NoRoute));
        had_no_route
            && ["web", "pay"].contains(&new.rule.team())
            && !new.is_respelled
            && !self.before.world.has_two_owners(request)
            && (is_page(&toggle_slash(request.path)) || is_page(&request.path.to_lowercase()))
    }

    fn is_kept_from_teams(&self, rule: &Rule) -> bool {
        rule.owner().is_empty()
            && !rule.path.has_all_paths()
            && self.before.world.stated_needs(rule) != 0
    }

    /// Returns why a request in an unusual spelling may lose its protection without a report.
    fn accepted_move(
        &self,
        request: Request<'_>,
        old: Outcome<'_>,
        new: Outcome<'_>,
    ) -> Option<&'static str> {
        let Self { before, after, .. } = self;
        if [before, after]
            .iter()
            .any(|state| state.world.has_two_owners(request))
        {
            return Some(HOST_PREFIXES_RESPECT_CASE);
        }
        if new.is_respelled && !old.is_respelled && old.needs & !new.needs == WITHIN_LIMIT {
            return Some(LIMITS_STAY);
        }
        if let Some(stem) = stem_of(request)
            && (!before.fits_any_spelling(old.rule, request)
                || before.world.required_needs(stem) != before.world.required_needs(request))
            && (!new.rule.path.names_suffix()
                || before
                    .rule(&new.rule.name)
                    .is_some_and(|rule| rule.has_match_of(new.rule)))
        {
            return Some("a suffix has what its stem has, as long as both are the same page");
        }
        if !old.is_respelled {
            return None;
        }
        if before.has_no_own_path(old.rule, request) {
            return Some(OUTSIDE_HOST_PREFIXES);
        }
        if before.loses_own_spelling(old.rule, request) {
            return Some(OUTRANKED);
        }
        if after.is_separate_page(old.rule, request, new) {
            return Some(SEPARATE_PAGE);
        }
        if before.has_route_for_slash(old.rule, request) {
            return Some(SLASH_MATTERS);
        }
        if after
            .rule(&old.rule.name)
            .is_some_and(|rule| rule.status == 302)
        {
            return Some(REDIRECTS_KEEP_SPELLING);
        }
        if after
            .rule(&old.rule.name)
            .is_some_and(|rule| after.leaves_parent(rule, request, new))
        {
            return Some(PARENT_DIFFERS);
        }
        let had_plain_route = before.world.rules.iter().any(|rule| {
            rule.is_unconditional() && rule.status == 200 && before.fits(rule, request)
        });
        (!had_plain_route).then_some("for most clients, this spelling had no route at all")
    }

    /// Returns what a request needed before the change, and no longer needs.
    fn lost_needs(&self, old: Outcome<'_>, new: Outcome<'_>) -> Needs {
        // Accepted: each new route takes requests from a fallback that answers 404.
        let is_fallback_kept = self.after.rule(&old.rule.name).is_some_and(|rule| {
            old.rule.is_fallback() && rule.is_fallback() && rule.name != new.rule.name
        });
        let accepted = if is_fallback_kept { IMPOSSIBLE } else { 0 };
        old.needs & !new.needs & !accepted
    }

    /// True if each example of a report gets past the protection that the report names.
    fn is_true(&self, loss: &Value) -> Option<bool> {
        let from = loss["from"].as_str()?;
        let examples = loss["examples"].as_array()?;
        for example in examples {
            let request = parse_example(example.as_str()?)?;
            let new = self.after.send(request).ok()?;
            let expected = match loss["cause"].as_str().unwrap_or("change") {
                "change" => self.former_needs(from, request)?,
                "overlap" => {
                    let rule = self.after.rule(from)?;
                    let is_claimed = self.after.fits_any_spelling(rule, request)
                        && !new.rule.is_exception_to(rule);
                    is_claimed.then(|| self.after.world.stated_needs(rule))?
                }
                _ if let Some((_, host)) = loss["message"].as_str()?.split_once("gives it on ") => {
                    let old = self.before.send(Request { host, ..request }).ok()?;
                    (old.rule.name == from).then_some(old.needs)?
                }
                _ if let Some(needs) = self.needs_at_former_path(loss["message"].as_str()?) => {
                    needs
                }
                _ if loss["kind"] == "mtls" => self.after.world.mtls.map(|_| CERTIFICATE)?,
                _ => self
                    .after
                    .world
                    .policy_needs(self.after.world.requirement?.2),
            };
            if !new.reaches_target || loss["to"] != new.rule.name || expected & !new.needs == 0 {
                return Some(false);
            }
        }
        Some(!examples.is_empty())
    }

    /// Returns what a page has needed, if a message truly says that its route has got other paths.
    fn needs_at_former_path(&self, message: &str) -> Option<Needs> {
        let (_, rest) = message.split_once(" gets other paths, so ")?;
        let (example, rest) = rest.split_once(" is served ")?;
        let (_, former) = rest.split_once(" has at ")?;
        let request = parse_example(example)?;
        let former = parse_example(former.split(':').next()?)?;
        let new = self.after.send(request).ok()?;
        let old = self.before.send(former).ok()?;
        let is_same_page = old.rule.upstream == new.rule.upstream
            && old.rule.target_path(former.path) == new.rule.target_path(request.path);
        (is_same_page && new.reaches_target && old.needs & !new.needs != 0).then_some(old.needs)
    }

    /// Checks a change of the teams' routes. `takeover` is a request that it takes from a protected route of
    /// the platform, and `all_warnings` are about the whole config.
    fn check_team(
        &self,
        takeover: Option<Request<'_>>,
        all_warnings: &[String],
        faults: &mut Faults,
    ) {
        let compiled = &self.before.compiled;
        let is_of_team = |op: &Op| {
            let rules = [&self.before, &self.after].map(|state| state.rule(op.name().as_str()));
            let mut rules = rules.into_iter().flatten();
            rules.any(|rule| ["web", "pay"].contains(&rule.team()))
        };
        if !self.ops.iter().all(is_of_team) {
            return;
        }
        let change = Change {
            base: compiled.revision(),
            ops: self.ops.clone(),
        };
        let errors = gateway_check::check(&compiled.catalog, &compiled.config, &change);
        if let Some(request) = takeover
            && errors.is_empty()
        {
            faults.insert("team takes a protected route", format!("{request:?}"));
        }
        for error in &errors {
            if let Some(example) = error.message.strip_prefix("would take ") {
                let request = parse_example(example).unwrap();
                let taker = self
                    .after
                    .rule(error.path.trim_start_matches("routes."))
                    .unwrap();
                let was_protected = match self.before.send(request) {
                    Ok(old) if self.is_kept_from_teams(old.rule) => true,
                    Ok(old) if !old.is_respelled => false,
                    // Another protected route has claimed the spelling too.
                    _ => self.before.world.rules.iter().any(|rule| {
                        self.is_kept_from_teams(rule) && self.before.fits(rule, request)
                    }),
                };
                let is_other_spelling = self.before.world.rules.iter().any(|rule| {
                    self.is_kept_from_teams(rule)
                        && self.before.fits_any_spelling(rule, request)
                        && !self.before.fits(rule, request)
                });
                let is_true = (was_protected || is_other_spelling)
                    && self.after.fits_any_spelling(taker, request);
                if !is_true {
                    faults.insert("untrue refusal", error.to_string());
                }
            }
        }

        let Some(team) = compiled.config.team_of_change(&self.ops) else {
            return;
        };
        let (losses, warnings) = self.plan(&Visibility::new(Some(team.clone())));
        let shown = format!("{errors:?} {losses:?} {warnings:?}");
        for rule in &self.after.world.rules {
            let number = rule.name.rsplit('.').next().unwrap();
            if rule.team() != team.as_str() && shown.contains(number) {
                faults.insert("team sees a foreign name", shown.clone());
            }

            let is_changed = self.ops.iter().any(|op| op.name().as_str() == rule.name);
            let names_rule = |text: &String| text.contains(&format!("route {} ", rule.name));
            // Accepted: only a change of a regex gets the advice about its end, and only a change of
            // a certificate gets the warning about its lost hosts.
            let mut missing = all_warnings.iter().filter(|text| {
                names_rule(text)
                    && !text.contains("append `.*`")
                    && !text.contains("lost certificate")
            });
            if is_changed
                && !warnings.iter().any(names_rule)
                && let Some(warning) = missing.next()
            {
                faults.insert("team lacks a warning", warning.clone());
            }
        }
    }
}

#[test]
fn no_unconfirmed_write_lets_a_request_past_a_protection() {
    let changes = std::env::var("PROPTEST_CASES").map_or(CHANGES, |count| count.parse().unwrap());
    let mut dice = Dice(proptest::selected_seed().unwrap_or_default());
    let empty = State::empty();

    let mut state = empty.clone();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut verdicts = BTreeMap::<Verdict, usize>::new();
    for number in 0..changes {
        // The first change of a sequence creates a whole config.
        let is_first = number % (CHANGES_IN_A_ROW + 1) == 0;
        let trial = (0..100).find_map(|_| {
            if is_first {
                Trial::new(&empty, World::generate(&mut dice))
            } else {
                Trial::new(&state, state.world.changed(&mut dice))
            }
        });
        let trial = trial.expect("most generated changes are valid");

        let (faults, verdict) = trial.run();
        *verdicts.entry(verdict).or_default() += 1;
        for kind in faults.into_keys() {
            let count = counts.entry(kind).or_default();
            *count += 1;
            if *count <= EXAMPLES_MAX {
                println!("{kind}: {}\n", trial.describe(kind).unwrap());
            }
        }
        state = trial.after;
    }

    println!("the gate: {verdicts:?}");
    assert!(counts.is_empty(), "in {changes} changes: {counts:?}");
}

//! The oracle for the promise that no protection is lost silently.
//!
//! It generates a config and a change, routes all requests over their alphabet, and compares who is
//! served. It shares no logic with the searches. `PROPTEST_CASES` sets the number of changes.

mod state;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{Action, CompiledConfig, paths::Unrouted};
use model::{Change, Config, Op, Visibility};
use serde_json::Value;

use self::{
    state::{
        HOST_PREFIXES_RESPECT_CASE, LIMITS_STAY, OUTRANKED, OUTSIDE_HOST_PREFIXES, Outcome,
        PARENT_DIFFERS, REDIRECTS_KEEP_SPELLING, SLASH_MATTERS, State, spellings_of, toggle_slash,
    },
    world::{CERTIFICATE, Dice, IMPOSSIBLE, Needs, PATHS, Request, Rule, WITHIN_LIMIT, World},
};

/// The number of changes that each run of the tests generates.
const CHANGES: u64 = 100;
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
    after: State,
    ops: Vec<Op>,
}

/// One example for each kind of fault.
type Faults = BTreeMap<&'static str, String>;

impl Trial {
    /// Returns `None` if a config is invalid, or nothing changes.
    fn new(empty: &CompiledConfig, old: World, new: World) -> Option<Self> {
        let old_ops = old.ops();
        let new_ops = new.ops();
        let mut ops = new_ops.clone();
        ops.retain(|op| !old_ops.contains(op));
        for (kind, name) in old_ops.iter().map(Op::target) {
            if new_ops.iter().all(|op| op.target() != (kind, name)) {
                let name = name.clone();
                ops.push(Op::Delete { kind, name });
            }
        }
        if ops.is_empty() {
            return None;
        }

        let install = |world: World, compiled: &CompiledConfig, ops: &[Op]| {
            let compiled = compiled.install(&compiled.config.with_ops(ops)).ok()?;
            // An invalid route from Kubernetes answers 500.
            let has_closed_route = compiled.routes.values().any(
                |route| matches!(&route.action, Action::Respond(fixed) if fixed.status == 500),
            );
            (!has_closed_route).then_some(State { world, compiled })
        };
        let before = install(old, empty, &old_ops)?;
        let after = install(new, &before.compiled, &ops)?;
        Some(Self { before, after, ops })
    }

    /// Describes a fault, without the routes that it does not need.
    fn describe(&self, empty: &CompiledConfig, kind: &str) -> Option<String> {
        let example = self.run().remove(kind)?;
        let worlds = [&self.before.world, &self.after.world];
        let mut rules = worlds.iter().flat_map(|world| &world.rules);
        let smaller = rules.find_map(|rule| {
            let [old, new] = worlds.map(|world| world.without(&rule.name));
            Self::new(empty, old, new)?.describe(empty, kind)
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

    fn run(&self) -> Faults {
        let Self { before, after, .. } = self;
        let mut faults = Faults::new();
        let mut sent_before = Vec::new();
        let mut sent_after = Vec::new();
        let mut losses = BTreeMap::new();
        let mut takeover = None;
        for request in all_requests([&before.world, &after.world]) {
            let old = before.send(request).ok();
            let new = after.send(request);
            self.check_data_plane(request, &new, &mut faults);
            sent_before.extend(old.map(|old| (request, old)));
            let Ok(new) = new else { continue };
            sent_after.push((request, new));
            if let Some(guarded) = self.on_former_host(request, new)
                && self.lost_needs(guarded, new) != 0
            {
                losses.insert((&*guarded.rule.name, Some(&*new.rule.name)), request);
            }
            if self.names_other_spelling(request, new) {
                takeover = Some(request);
            }
            let Some(old) = old else { continue };
            let is_unchanged = old.rule.name == new.rule.name && old.needs == new.needs;
            if is_unchanged || self.accepted_move(request, old, new).is_some() {
                continue;
            }

            if new.reaches_target && self.lost_needs(old, new) != 0 {
                let is_proper = !old.is_respelled && !new.is_respelled;
                let to = is_proper.then_some(&*new.rule.name);
                losses.insert((&*old.rule.name, to), request);
            }
            // Accepted: a team may refuse a path that was only another spelling. No target gets it.
            if self.is_kept_from_teams(old.rule)
                && (new.reaches_target || !old.is_respelled)
                && ["web", "pay"].contains(&new.rule.team())
                && !self.had_own_spelling(request, new)
            {
                takeover = Some(request);
            }
        }

        // `gwnode check` and `doctor` must name each gap. A new gap is also a loss by the change.
        let old_gaps = before.gaps(&sent_before);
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
                losses.insert((from, to), request);
            }
        }

        let (reported, _) = self.plan(&Visibility::ALL);
        for ((from, to), request) in losses {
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
        for loss in &reported {
            if self.is_true(loss) != Some(true) {
                faults.insert("untrue report", loss.to_string());
            }
        }
        self.check_team(takeover, &warnings, &mut faults);
        faults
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
        let is_same_page = former.status == 200 && self.before.fits(former, moved);
        (is_same_page && !old.is_respelled && old.rule.status != 302).then_some(old)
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
        if !old.is_respelled {
            return None;
        }
        if before.has_no_own_path(old.rule, request) {
            return Some(OUTSIDE_HOST_PREFIXES);
        }
        if before.loses_own_spelling(old.rule, request) {
            return Some(OUTRANKED);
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
            .is_some_and(|rule| after.leaves_parent(rule, request, new.needs))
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

    /// Checks that required policies run, and that only a disputed path gets 400.
    fn check_data_plane(
        &self,
        request: Request<'_>,
        outcome: &Result<Outcome<'_>, Unrouted>,
        faults: &mut Faults,
    ) {
        let world = &self.after.world;
        let required = world.required_needs(request);
        let fault = match outcome {
            Ok(winner) if winner.reaches_target && required & !winner.needs != 0 => {
                "required policy does not run"
            }
            Ok(winner) if winner.is_respelled && world.stated_needs(winner.rule) == 0 => {
                "open route takes another spelling"
            }
            Ok(_) | Err(Unrouted::NoRoute) => return,
            Err(_) => {
                let protected = world.rules.iter().filter(|rule| {
                    let fits = |path| self.after.fits(rule, Request { path, ..request });
                    (world.stated_needs(rule) != 0 || rule.status != 200)
                        && (self.after.fits_any_spelling(rule, request)
                            || spellings_of(request.path).any(fits))
                });
                if protected.count() + usize::from(required != 0) > 1 {
                    return;
                }
                "honest client is refused"
            }
        };
        faults.insert(fault, format!("{request:?}"));
    }

    /// True if each example of a report gets past the protection that the report names.
    fn is_true(&self, loss: &Value) -> Option<bool> {
        let from = loss["from"].as_str()?;
        let examples = loss["examples"].as_array()?;
        for example in examples {
            let request = parse_example(example.as_str()?)?;
            let new = self.after.send(request).ok()?;
            let expected = match loss["cause"].as_str().unwrap_or("change") {
                "change" => {
                    let old = self.before.send(request).ok()?;
                    (old.rule.name == from).then_some(old.needs)?
                }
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
            let mut missing = all_warnings.iter().filter(|text| names_rule(text));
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
fn no_protection_is_lost_silently_and_each_report_is_true() {
    let changes = std::env::var("PROPTEST_CASES").map_or(CHANGES, |count| count.parse().unwrap());
    let mut dice = Dice(proptest::selected_seed().unwrap_or_default());
    let empty = CompiledConfig::new(policies_standard::standard());

    let mut counts = BTreeMap::<&str, usize>::new();
    for _ in 0..changes {
        let trial = (0..100).find_map(|_| {
            let old = World::generate(&mut dice);
            Trial::new(&empty, old.clone(), old.changed(&mut dice))
        });
        let trial = trial.expect("most generated changes are valid");
        for kind in trial.run().into_keys() {
            let count = counts.entry(kind).or_default();
            *count += 1;
            if *count <= EXAMPLES_MAX {
                println!("{kind}: {}\n", trial.describe(&empty, kind).unwrap());
            }
        }
    }
    assert!(counts.is_empty(), "in {changes} changes: {counts:?}");
}

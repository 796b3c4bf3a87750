//! Finds the requests that had a protection before a change, and are served without it afterwards.
//!
//! A loss needs a kept host match with weaker protections, a host match that is *gone*, or a host
//! match that is *added*. Such a host match can also move the other spellings of its paths between
//! two further routes, so each request is tried in all its spellings.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_core::message::{matcher::Head, path, pattern::PathPattern};
use gateway_routes::{CompiledConfig, CompiledRoute};
use model::{
    Config, HostPattern, Kind, Name, api::Unprotected, objects::Diff, requirement::HostPrefix,
};

use super::{
    losses::{self, PAIRS_MAX, View},
    moved_paths, new_hosts,
    replacements::replaces,
};
use crate::{
    errors::certificates::hosts::changed_hosts,
    search::{
        Attempt, Search, host_match::HostMatch, overlaps::HostMatchIndex, path_search::Spelling,
    },
};

/// The losses in the other spellings of the requests that a search has tried, by their two routes.
type NearbyLosses = BTreeMap<[Name; 2], Unprotected>;

/// The host matches that a change touches.
pub(crate) struct Moves<'p> {
    old: &'p View<'p>,
    new: &'p View<'p>,
    /// The host prefixes that get another team.
    moved_host_prefixes: Vec<HostPrefix<'p>>,
    /// Both versions of each kept host match whose protections may differ.
    kept: Vec<[HostMatch<'p>; 2]>,
    gone: Vec<HostMatch<'p>>,
    added: Vec<HostMatch<'p>>,
    /// The new host matches that may get the requests of `gone`.
    heirs: HostMatchIndex<'p>,
    /// The hosts of certificates on which mTLS lets in more clients than before.
    opened_hosts: BTreeSet<&'p str>,
    /// True if a requirement is deleted or edited.
    may_lift_requirement: bool,
}

impl<'p> Moves<'p> {
    pub(crate) fn new(old: &'p View<'p>, new: &'p View<'p>) -> Self {
        let before = &old.compiled.config;
        let after = &new.compiled.config;
        let hosts = changed_hosts(before, after).into_iter();
        let mut requirements = before.requirements.diff(&after.requirements);
        let mut moves = Self {
            old,
            new,
            moved_host_prefixes: moved_host_prefixes(before, after),
            kept: Vec::new(),
            gone: Vec::new(),
            added: Vec::new(),
            heirs: HostMatchIndex::default(),
            opened_hosts: hosts
                .filter(|host| old.lost_mtls(host, new, host).is_some())
                .collect(),
            may_lift_requirement: requirements.any(|diff| !matches!(diff, Diff::Put(_, None, _))),
        };

        let mut touched: BTreeSet<&Name> = before
            .routes
            .diff(&after.routes)
            .map(|diff| diff.name())
            .collect();
        touched.extend(old.affected.routes.iter().map(|(name, _)| *name));
        // The route of a team can run a required policy for another spelling than it matches.
        let weakens_requirement = || {
            let requirements = before.requirements.values();
            let mut policies = requirements.flat_map(|entry| &entry.spec.policies);
            !before.teams.is_empty() && policies.any(|name| !replaces(new, name, old, name))
        };
        if !moves.opened_hosts.is_empty()
            || !before.teams.ptr_eq(&after.teams)
            || weakens_requirement()
        {
            touched.extend(before.routes.keys());
        }
        for name in touched {
            let host_matches = |compiled: &'p CompiledConfig| {
                compiled
                    .routes
                    .get(name)
                    .into_iter()
                    .flat_map(move |route| HostMatch::list(compiled, route))
            };
            for host_match in host_matches(old.compiled) {
                match moves.counterpart(&host_match, new) {
                    Some(kept) => moves.kept.push([host_match, kept]),
                    None => moves.gone.push(host_match),
                }
            }
            for host_match in host_matches(new.compiled) {
                if moves.counterpart(&host_match, old).is_none() {
                    moves.added.push(host_match);
                }
            }
        }
        moves.heirs = HostMatchIndex::near(new.compiled, &moves.gone, |_| true);
        moves
    }

    /// Returns the other version of a host match, if the change keeps the host match.
    fn counterpart(&self, host_match: &HostMatch<'p>, other: &View<'p>) -> Option<HostMatch<'p>> {
        let is_moved = !host_match.route.belongs_to_platform()
            && self.moved_host_prefixes.iter().any(|host_prefix| {
                HostPattern::new(host_prefix.host).overlaps(host_match.host)
                    && host_match
                        .path()
                        .may_overlap(&PathPattern::Prefix(host_prefix.prefix.into()))
            });
        host_match.counterpart(other.compiled).filter(|_| !is_moved)
    }

    /// Returns the host matches that the change removes.
    pub(super) fn gone(&self) -> &[HostMatch<'p>] {
        &self.gone
    }

    /// Returns the new host matches that may get the requests of the gone ones.
    pub(super) fn heirs(&self) -> Vec<&HostMatch<'p>> {
        self.heirs.host_matches().collect()
    }

    /// Returns the further routes that may get the requests or the targets of other routes,
    /// although they need not change.
    pub(super) fn indirect_heirs(&self) -> BTreeSet<&'p Name> {
        let compiled = self.new.compiled;
        // A spelling that two routes have claimed is refused. Either route can lose its claim, by
        // another target or by a new route.
        let mut claimants = Vec::new();
        for [from, to] in &self.kept {
            if from.route.may_protect()
                && tells_spellings_apart(from.path())
                && !from.route.has_destinations_of(to.route)
            {
                claimants.push(to.clone());
            }
        }
        let near_claimants = HostMatchIndex::near(compiled, &claimants, |_| true);
        let near_added = HostMatchIndex::near(compiled, &self.added, |route| {
            route
                .matches
                .iter()
                .any(|matcher| matcher.path.has_capitals())
        });

        let indexes = [&near_claimants, &near_added].into_iter();
        let host_matches = indexes.flat_map(HostMatchIndex::host_matches);
        let mut names: BTreeSet<&Name> = host_matches
            .map(|host_match| &host_match.route.name)
            .collect();

        // With a new address, an upstream may lead to the target of a protected route.
        let joined = separated_upstreams(compiled, self.old.compiled);
        names.extend(routes_to(compiled, &joined).map(|route| &route.name));
        names
    }

    /// Returns the routes that may answer the requests of a changed host match by themselves, as a
    /// maintenance page does. A route that only begins to answer is itself the change.
    pub(crate) fn covering_answers(&self) -> BTreeSet<&'p Name> {
        let kept = self.kept.iter().map(|[_, to]| to);
        let mut changed: Vec<HostMatch<'p>> = self
            .gone
            .iter()
            .chain(&self.added)
            .chain(kept)
            .cloned()
            .collect();
        changed.retain(|host_match| {
            host_match.route.reaches_target() || host_match.route.may_protect()
        });
        let answers = HostMatchIndex::near(self.new.compiled, &changed, |route| {
            let former = self.old.compiled.routes.get(&route.name);
            only_answers(route) && former.is_none_or(|former| only_answers(former))
        });
        let routes = answers.host_matches().map(|host_match| host_match.route);
        routes.map(|route| &route.name).collect()
    }

    /// True if the change touches a match or a protection on a host of this route.
    pub(crate) fn touches_hosts_of(&self, route: &CompiledRoute) -> bool {
        let Self { old, new, .. } = *self;
        let has_same_requirements =
            old.compiled.config.requirements == new.compiled.config.requirements;
        let differs = |[from, to]: &&[HostMatch<'p>; 2]| {
            let before = old.routed(from.host, from.matched());
            let after = new.routed(to.host, to.matched());
            let has_required_policy = to.route.policies.len() > to.route.spec().policies.len();
            before.loss(after).is_some()
                || after.loss(before).is_some()
                || from.route.reaches_target() != to.route.reaches_target()
                || (has_required_policy && !has_same_requirements)
        };
        let changed = self.kept.iter().filter(differs).map(|[from, _]| from);
        let touched = self.gone.iter().chain(&self.added).chain(changed);
        let mut hosts = touched
            .map(|host_match| host_match.host)
            .chain(self.opened_hosts.iter().copied());
        hosts.any(|host| {
            route
                .hosts()
                .any(|own| HostPattern::new(own).overlaps(host))
        })
    }

    /// Returns an invented example for each pair of host matches between which requests lose a
    /// protection.
    pub(crate) fn find_losses(&self) -> Vec<Unprotected> {
        let old = self.old.compiled;
        let new = self.new.compiled;
        let search = Search::new(
            &[&old.config, &new.config],
            old.routes.len().max(new.routes.len()),
        );
        let is_protected = |route: &CompiledRoute| {
            !route.policies.is_empty()
                || route.may_protect()
                || route.spec().compose.is_some()
                || !self.opened_hosts.is_empty()
        };
        let mut losses = Vec::new();
        let mut pairs = BTreeSet::new();
        let mut nearby = NearbyLosses::new();
        let mut compare = |from: &HostMatch<'p>, to: &HostMatch<'p>| {
            if pairs.len() < PAIRS_MAX
                && let Some(loss) = self.find_loss(from, to, &search, &mut nearby)
            {
                pairs.insert([&from.route.name, &to.route.name]);
                losses.push(loss);
            }
        };

        for [from, to] in &self.kept {
            compare(from, to);
        }
        for from in self
            .gone
            .iter()
            .filter(|host_match| is_protected(host_match.route))
        {
            let heirs = self.heirs.overlapping(from);
            if !search.spend(from.route, heirs.len()) {
                continue;
            }
            for to in heirs.into_iter().filter(|to| to.may_overlap(from)) {
                if from.may_take_spelling_from(to)
                    || to.path().has_capitals()
                    || self.counterpart(to, self.old).is_none()
                {
                    compare(from, to);
                }
            }
        }
        let changed = [&self.gone[..], &self.added].concat();
        let protected = HostMatchIndex::near(old, &changed, is_protected);
        for to in &self.added {
            let rivals = protected.overlapping(to);
            if !search.spend(to.route, rivals.len()) {
                continue;
            }
            for from in rivals {
                if to.may_take_spelling_from(from) && self.counterpart(from, self.new).is_some() {
                    compare(from, to);
                }
            }
        }

        let particular = HostMatchIndex::near(new, &changed, |route| {
            let mut paths = route.matches.iter().map(|matcher| &matcher.path);
            paths.any(tells_spellings_apart)
        });
        for host_match in &changed {
            self.try_other_spellings(host_match, &protected, &particular, &search, &mut nearby);
        }

        self.try_suffixes(&search, &mut nearby);
        self.try_pages_left_behind(&search, &mut nearby);

        nearby.retain(|[from, to], _| !pairs.contains(&[from, to]));
        losses.extend(nearby.into_values());
        losses.extend(new_hosts::find(
            [self.old, self.new],
            &self.added,
            &self.gone,
            &search,
        ));
        losses.extend(moved_paths::find(
            [self.old, self.new],
            &self.added,
            &search,
        ));
        losses.extend(search.unfinished().iter().map(losses::unfinished));
        losses
    }

    /// Searches for a request that went to `from`, and loses a protection on `to`.
    fn find_loss(
        &self,
        from: &HostMatch<'p>,
        to: &HostMatch<'p>,
        search: &Search<'_>,
        nearby: &mut NearbyLosses,
    ) -> Option<Unprotected> {
        let Self { old, new, .. } = *self;
        let mut find = |to: &HostMatch<'p>| {
            let mut attempt = |head: &Head<'_>| {
                self.compare_spellings(head, [from, to], nearby);
                from.if_winner(head, |guarded| {
                    to.if_winner(head, |open| {
                        old.routed(head.host, guarded)
                            .loss_with_example(new.routed(head.host, open), head)
                            .map_or(Attempt::Missed, Attempt::Found)
                    })
                })
            };
            // A protected route also serves the other spellings of its paths.
            let found = search.find(from, Spelling::Any, to, &mut attempt);
            if found.is_none() && to.route.may_protect() {
                return search.find(to, Spelling::Any, from, attempt);
            }
            found
        };

        // Most pairs lose nothing, whichever of their partial requirements hold for a request.
        let loses = |guarded, open| {
            old.routed(from.host, guarded)
                .loss(new.routed(from.host, open))
                .is_some()
        };
        let may_lose = loses(from.matched().stated(), to.matched().stated())
            || loses(
                from.matched(),
                if self.may_lift_requirement {
                    to.matched().stated()
                } else {
                    to.matched()
                },
            );
        if may_lose && let Some(loss) = find(to) {
            return Some(loss);
        }
        self.opened_hosts
            .iter()
            .find_map(|host| find(&to.on_hosts(host)?))
    }

    /// Tries the requests of a gone or added host match that a protected host match has in another
    /// spelling. The route that matches a path decides which other spellings count for it.
    /// `particular` has the routes that tell spellings apart, and so may get just one spelling.
    fn try_other_spellings(
        &self,
        host_match: &HostMatch<'p>,
        protected: &HostMatchIndex<'p>,
        particular: &HostMatchIndex<'p>,
        search: &Search<'_>,
        nearby: &mut NearbyLosses,
    ) {
        let guards = protected.overlapping(host_match);
        if !search.spend(host_match.route, guards.len()) {
            return;
        }
        for guard in guards {
            if guard.has_all_paths() || !guard.may_overlap(host_match) {
                continue;
            }
            let mut thirds = particular.overlapping(guard);
            if !search.spend(host_match.route, thirds.len()) {
                return;
            }
            thirds.retain(|third| {
                third.may_overlap(guard)
                    && !(guard.outranks(host_match) && third.outranks(host_match))
            });
            let may_differ = tells_spellings_apart(host_match.path())
                || tells_spellings_apart(guard.path())
                || !thirds.is_empty();
            if !may_differ {
                continue;
            }

            // A third route may have only some of the hosts.
            let mut hosts: BTreeSet<&str> = thirds.iter().map(|third| third.host).collect();
            hosts.retain(|host| !HostPattern::new(host).contains(host_match.host));
            let parts = hosts
                .into_iter()
                .filter_map(|host| host_match.on_hosts(host));
            for part in [host_match.clone()].into_iter().chain(parts) {
                search.find::<()>(guard, Spelling::Any, &part, |head| {
                    self.compare_spellings(head, [guard, &part], nearby);
                    guard.if_winner(head, |_| Attempt::Missed)
                });
            }
        }
    }

    /// Tries the paths such as `/users.json`, which have the protection of `/users` without matching
    /// its route. They lose it to an added match that names them, or if `/users` is left without a
    /// route.
    fn try_suffixes(&self, search: &Search<'_>, nearby: &mut NearbyLosses) {
        let try_example = |host_match: &HostMatch<'p>, suffix: &str, nearby: &mut NearbyLosses| {
            search.find(host_match, Spelling::Exact, host_match, |head| {
                let path = &format!("{}{suffix}", head.path);
                for method in host_match.methods() {
                    let head = Head { method, ..*head };
                    let stem_route = self.new.compiled.matched(&head);
                    if suffix.is_empty()
                        || stem_route.is_none_or(|stem| !stem.route.reaches_target())
                    {
                        self.compare(&Head { path, ..head }, nearby);
                    }
                }
                Attempt::Found(())
            });
        };

        for added in &self.added {
            let Some((example, suffix)) = added.example().zip(find_suffix(added)) else {
                continue;
            };
            try_example(added, "", nearby);
            if HostPattern::new(added.host).is_exact() {
                continue;
            }

            // The protected route may have only some of the hosts.
            let stem = &example[..example.len() - suffix.len()];
            let near = self.old.compiled.routes_near([(added.host, stem)]);
            let guards = near.into_iter().filter(|route| {
                let mut matches = route.matches.iter();
                matches.any(|matcher| matcher.path.matches_any_case(stem)) && route.may_protect()
            });
            let hosts: BTreeSet<&str> = guards.flat_map(|route| route.hosts()).collect();
            for part in hosts.into_iter().filter_map(|host| added.on_hosts(host)) {
                try_example(&part, "", nearby);
            }
        }
        for gone in self.gone.iter().filter(|gone| gone.route.may_protect()) {
            let heirs = self.heirs.overlapping(gone);
            let suffixes: BTreeSet<&str> = heirs.into_iter().filter_map(find_suffix).collect();
            for suffix in suffixes {
                try_example(gone, suffix, nearby);
            }
        }
    }

    /// Tries `/users.json` if the protected route for `/users` leaves a target. Another route may
    /// still lead to that target, which has the page.
    fn try_pages_left_behind(&self, search: &Search<'_>, nearby: &mut NearbyLosses) {
        let old = self.old.compiled;
        let new = self.new.compiled;
        let leaves = |[from, to]: &&[HostMatch<'p>; 2]| !from.route.has_destinations_of(to.route);
        let mut leaving: Vec<HostMatch<'p>> = self.gone.clone();
        leaving.extend(
            self.kept
                .iter()
                .filter(leaves)
                .map(|[from, _]| from.clone()),
        );
        let separated = separated_upstreams(old, new);
        leaving.extend(routes_to(old, &separated).flat_map(|route| HostMatch::list(old, route)));

        for host_match in leaving.iter().filter(|own| own.route.may_protect()) {
            search.find(host_match, Spelling::Exact, host_match, |head| {
                let path = &format!("{}.json", head.path.trim_end_matches('/'));
                let head = Head { path, ..*head };
                if let Some(guarded) = old.matched(&head).filter(|guarded| guarded.is_respelled)
                    && let Some(open) = new.matched(&head)
                    && !old
                        .targets_of(guarded.route)
                        .is_disjoint(&new.targets_of(open.route))
                {
                    self.compare(&head, nearby);
                }
                Attempt::Found(())
            });
        }
    }

    /// Routes all spellings of a request by both configs, and adds their losses to `nearby`.
    fn compare_spellings(
        &self,
        head: &Head<'_>,
        host_matches: [&HostMatch<'_>; 2],
        nearby: &mut NearbyLosses,
    ) {
        let mut paths = BTreeSet::from([head.path.to_owned()]);
        paths.extend(path::to_lower_case(head.path));
        paths.extend(
            host_matches
                .iter()
                .filter_map(|host_match| host_match.path().proper_spelling(head.path)),
        );
        let toggled = paths
            .iter()
            .filter_map(|path| path::toggle_final_slash(path));
        paths.extend(Vec::from_iter(toggled));

        for path in &paths {
            self.compare(&Head { path, ..*head }, nearby);
        }
    }

    /// Routes a request by both configs, and adds its loss to `nearby`.
    fn compare(&self, head: &Head<'_>, nearby: &mut NearbyLosses) {
        let [Some(guarded), Some(open)] = [self.old, self.new]
            .map(|view| Some(view.routed(head.host, view.compiled.matched(head)?)))
        else {
            return;
        };
        if let Some(loss) = guarded.loss_with_example(open, head) {
            let pair = [loss.from.clone(), loss.to.clone()];
            nearby.entry(pair).or_insert(loss);
        }
    }
}

/// True if a route answers by itself, and not with a refusal.
pub(super) fn only_answers(route: &CompiledRoute) -> bool {
    !route.reaches_target()
        && route
            .fixed_error()
            .is_none_or(|status| status.is_server_error())
}

/// Returns the upstreams that may no longer have a target in common with another one.
fn separated_upstreams<'c>(
    before: &'c CompiledConfig,
    after: &'c CompiledConfig,
) -> BTreeSet<&'c Name> {
    let mut changed = BTreeSet::new();
    let mut has_other_targets = false;
    for diff in before.config.upstreams.diff(&after.config.upstreams) {
        changed.insert(diff.name());
        if let Diff::Put(_, Some(old), new) = diff {
            has_other_targets |= old.spec.targets != new.spec.targets;
        }
    }
    if !has_other_targets {
        return BTreeSet::new();
    }

    // Unchanged upstreams keep their targets, so a group can only part if it has a changed one.
    let old = before.upstreams_by_target(&changed);
    let new = after.upstreams_by_target(&changed);
    let parted = old.difference(&new).filter(|group| group.len() > 1);
    parted.flatten().copied().collect()
}

/// Returns the routes that use one of these upstreams.
fn routes_to<'c>(
    compiled: &'c CompiledConfig,
    upstreams: &BTreeSet<&Name>,
) -> impl Iterator<Item = &'c Arc<CompiledRoute>> {
    let users = compiled.config.routes_using(Kind::Upstream, upstreams);
    let routes = users
        .into_iter()
        .filter_map(|(name, _)| compiled.routes.get(name));
    routes.filter(|route| route.upstreams().any(|name| upstreams.contains(name)))
}

/// Returns the suffix of a host match's example, such as `.json`.
fn find_suffix<'m>(host_match: &'m HostMatch<'_>) -> Option<&'m str> {
    // Inventing an example costs more than this test.
    if !host_match.path().contains('.') {
        return None;
    }
    let example = host_match.example()?;
    example.strip_prefix(path::stems(example).last()?)
}

/// True if a pattern may match a path with capitals or a final slash, but not the path without them.
fn tells_spellings_apart(pattern: &PathPattern) -> bool {
    // The root has no other spelling, and it seems to overlap every pattern.
    let has_final_slash = pattern.ends_with_slash() && pattern.text() != "/";
    pattern.has_capitals() || pattern.names_final_slash() || has_final_slash
}

/// Returns the host prefixes that a team has in only one of two configs.
fn moved_host_prefixes<'c>(before: &'c Config, after: &'c Config) -> Vec<HostPrefix<'c>> {
    let mut moved = Vec::new();
    for diff in before.teams.diff(&after.teams) {
        let [old, new] = [before, after].map(|config| {
            let team = config.teams.get(diff.name());
            BTreeSet::from_iter(
                team.into_iter()
                    .flat_map(|entry| entry.spec.host_prefixes()),
            )
        });
        moved.extend(old.symmetric_difference(&new));
    }
    moved
}

//! The changes that a gateway makes to paths and headers without any config.
//!
//! Decides which routes get `raw_path`, and reports the differences that remain. `cargo xtask bench
//! imports` compares these claims with nginx and Traefik.
//!
//! A *guard* is a rule with restrictions that a request could bypass by spelling its path
//! differently, so that another rule matches.

use super::Output;
use crate::{
    Effect,
    overlaps::Overlaps,
    path::Path,
    rule::{Rewrite, Rule},
};

/// The origin of a config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Nginx,
    Traefik,
    Kong,
    GatewayApi,
    OpenApi,
}

/// How a route treats encoded and double slashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathMode {
    /// The route has no use for such paths.
    Normal,
    /// The route gets `raw_path`.
    Raw,
    /// nginx decoded the path. Phalanx can't, and a normalised path comes closest.
    Decoded,
    /// `raw_path` would let requests bypass the checks of the old gateway, or another route's
    /// changes to request headers.
    Unsafe,
}

const DECODED_MESSAGE: &str = "nginx decodes a path that it rewrites. Here escapes such as `%40` \
    stay, and paths with `%2F`, `%5C` or `%252F` get 400. To forward them unchanged, set \
    `raw_path: true`";
const UNSAFE_MESSAGE: &str = "paths with `%2F` get 400. `raw_path: true` would forward them, but \
    `//admin` could then bypass a route for `/admin` that sets or removes further request \
    headers, or that needs the old gateway's checks. Set it when the host has no such route";
const GENERAL_MESSAGE: &str = "unusual paths and forwarding headers are treated differently: see \
    docs/recipes/migrate.md#encoded-paths-and-headers";

impl Output {
    /// Returns the path mode of each rule.
    pub(super) fn choose_path_modes(&self, rules: &[Rule], source: Source) -> Vec<PathMode> {
        let overlaps = Overlaps::new(rules);
        let mut modes = Vec::new();
        for rule in rules {
            let others = overlaps.select(rules, rule);
            let mut delegated = others.clone();
            delegated.retain(|other| self.old_gateway_for(other).is_some());
            modes.push(choose_path_mode(rule, &others, &delegated, source));
        }
        modes
    }

    /// Reports paths such as `/a/` that the exact route for `/a` takes, because it responds with an
    /// error or has a further policy. Many targets ignore a trailing slash.
    pub(super) fn report_trailing_slashes(&mut self, rules: &[Rule]) {
        let overlaps = Overlaps::new(rules);
        for guard in rules {
            let is_error = self.responds_with_error(guard);
            for condition in &guard.conditions {
                let Path::Exact(path) = &condition.path else {
                    continue;
                };
                let others = overlaps.select(rules, guard);
                let Some((rule, forwarded_path)) = find_route_with_slash(&others, guard, path)
                else {
                    continue;
                };
                if !is_error && !self.has_further_policy(guard, rule) {
                    continue;
                }

                // If `path/` is the root of the forwarding route, clients are likely to request it.
                let effect = if forwarded_path.start().trim_end_matches('/') == path {
                    Effect::Breaking
                } else {
                    Effect::Changed
                };
                let text = format!(
                    "`{path}/` goes to the route for `{path}` while that is closed, responds with \
                     an error or has a further protection, because targets may treat both alike. \
                     To keep them apart, add the match `exact: {path}/` to the other route"
                );
                self.report(effect, &guard.position, &text, guard);
                self.report(effect, &guard.position, &text, rule);
            }
        }
    }

    /// True if the rule has a fixed error response, or is closed without an old gateway.
    fn responds_with_error(&self, rule: &Rule) -> bool {
        if !rule.problems.is_empty() {
            return self.old_gateway_for(rule).is_none();
        }
        rule.treatment
            .action
            .get("respond")
            .and_then(|respond| respond["status"].as_u64())
            .is_some_and(|status| status >= 400)
    }

    /// True if `guard` is not a redirect, and has a policy that `baseline` lacks.
    fn has_further_policy(&self, guard: &Rule, baseline: &Rule) -> bool {
        let mut extra_policies = guard
            .treatment
            .policies
            .iter()
            .filter(|name| !baseline.treatment.policies.contains(name));
        if !guard.problems.is_empty() {
            // A route to the old gateway keeps only these policies.
            return extra_policies.any(|name| self.has_policy(name, "ip"));
        }
        let is_redirect = guard.treatment.action.contains_key("redirect");
        // The expressions in `refused` become a policy later.
        let has_extra_policy = extra_policies.next().is_some() || !guard.refused.is_empty();
        !is_redirect && has_extra_policy
    }

    /// Reports how an open route treats paths and headers differently than before.
    pub(super) fn report_forwarding(&mut self, rule: &Rule, mode: PathMode, source: Source) {
        match mode {
            PathMode::Decoded => self.findings.add_route(
                Effect::Changed,
                &rule.position,
                DECODED_MESSAGE,
                &rule.name,
            ),
            PathMode::Unsafe => self.findings.add_route(
                Effect::Breaking,
                &rule.position,
                UNSAFE_MESSAGE,
                &rule.name,
            ),
            PathMode::Normal | PathMode::Raw => {}
        }
        // This concerns most routes, so a list of routes would only make the report longer.
        if source != Source::OpenApi {
            self.findings
                .add(Effect::Changed, &self.start, GENERAL_MESSAGE);
        }
    }
}

/// Returns the path mode of one rule. `delegated` has the rules that forward to the old gateway.
fn choose_path_mode(rule: &Rule, rules: &[&Rule], delegated: &[&Rule], source: Source) -> PathMode {
    let is_exact = rule
        .conditions
        .iter()
        .all(|condition| matches!(condition.path, Path::Exact(_)));
    if matches!(source, Source::GatewayApi | Source::OpenApi) || is_exact {
        return PathMode::Normal;
    }
    if !rule.treatment.forwards() {
        // Of the direct responses, only a redirect that keeps the path uses the request's path.
        return match rule.treatment.action.get("redirect") {
            Some(redirect) if redirect.get("path").is_none() => PathMode::Raw,
            _ => PathMode::Normal,
        };
    }

    let is_decoded = rule.is_path_decoded || rule.treatment.rewrite != Rewrite::None;
    if source == Source::Nginx && is_decoded {
        return PathMode::Decoded;
    }

    let scrubbing = rules
        .iter()
        .copied()
        .filter(|other| scrubs_more_headers(other, rule));
    let mut guards = delegated.iter().copied().chain(scrubbing);
    if guards.any(|guard| could_bypass(rule, guard)) {
        PathMode::Unsafe
    } else {
        PathMode::Raw
    }
}

/// Returns the rule and condition that forward `path` with a trailing slash, if they also match
/// `path`.
fn find_route_with_slash<'r>(
    rules: &[&'r Rule],
    guard: &Rule,
    path: &str,
) -> Option<(&'r Rule, &'r Path)> {
    let with_slash = Path::Exact(format!("{path}/"));
    let matching = rules
        .iter()
        .copied()
        .filter(|rule| rule.shares_host(guard))
        .filter_map(|rule| {
            let condition = rule
                .conditions
                .iter()
                .find(|condition| condition.path.may_overlap(&with_slash))?;
            Some((rule, &condition.path))
        });
    let (rule, matched) = matching.min_by_key(|(rule, _)| rule.rank)?;

    // `Inside` becomes a prefix in Phalanx, which also matches the path without the slash.
    let matches_both = matches!(matched, Path::Inside(_)) || matched.matches(path);
    let forwards = rule.problems.is_empty() && rule.treatment.forwards();
    (matches_both && forwards).then_some((rule, matched))
}

/// True if `rule` is open, and sets or removes a request header that the client controls on the
/// route of `baseline`.
fn scrubs_more_headers(rule: &Rule, baseline: &Rule) -> bool {
    let changes = &rule.treatment.request;
    let baseline_changes = &baseline.treatment.request;
    let mut names = changes.set.keys().chain(&changes.remove);
    let is_client_controlled = |name: &String| match baseline_changes.set.get(name) {
        Some(value) => {
            let is_copy = value.contains("request.headers") || value.contains("request.query");
            is_copy && changes.set.get(name) != Some(value)
        }
        None => !baseline_changes.remove.contains(name),
    };
    rule.problems.is_empty() && names.any(is_client_controlled) && rule.treatment.forwards()
}

/// True if `rule`, with `raw_path`, might match another spelling of a path of `other`.
///
/// The data plane refuses such a request if `other` has a further policy
/// (docs/design/http.md#raw-paths), but it can't know the checks of the old gateway, and it does
/// not compare changes to headers.
fn could_bypass(rule: &Rule, other: &Rule) -> bool {
    if !rule.shares_host(other) {
        return false;
    }

    rule.conditions.iter().any(|condition| {
        // However a path is normalised, it stays below its prefix, where only earlier rules win.
        // That doesn't hold for a regex: `/[^/]+` matches `/admin%2Fusers`, but not `/admin/users`.
        let can_lose =
            other.rank < rule.rank || matches!(condition.path, Path::Regex(_) | Path::Template(_));
        can_lose && has_overlapping_prefix(other, &condition.path.start())
    })
}

/// True if the literal prefix of any path of the rule begins with `prefix`, or the reverse.
fn has_overlapping_prefix(rule: &Rule, prefix: &str) -> bool {
    rule.conditions.iter().any(|condition| {
        let start = condition.path.start();
        start.starts_with(prefix) || prefix.starts_with(&start)
    })
}

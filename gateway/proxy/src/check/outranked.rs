//! Finds the routes that don't get the requests that they seem to match. It invents requests that
//! two routes match, and asks the router which route wins.
//!
//! A [`Claim`] is one match of a route on one of its hosts. Its competitors are the claims that may
//! match the same requests. A protection is a policy that controls access. Only problems that
//! involve a selected route, usually a changed one, are reported.

mod claim;
mod intersection;
mod overlaps;

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::message::matcher::Head;
use model::Name;

use self::{claim::Claim, overlaps::ClaimIndex};
use crate::{
    check::{
        affected::Affected,
        reroutes::{find_lost, invented::ANY_HOST, protections},
    },
    plan::{Matched, Plan, route::PolicyKinds},
};

/// The number of pairs can be quadratic, so the search has a budget. Comparing a pair is one step.
const STEPS_MAX: usize = 2_000_000;
/// The cost of an invented path, in steps.
const STEPS_PER_PATH: usize = 10;
/// At most this many unchanged routes are tested for whether they still get any request.
const UNCHANGED_ROUTES_MAX: usize = 100;
/// What to do about a regex that seems to be meant as a prefix.
const REGEX_END_ADVICE: &str = "append `.*` to take longer paths too, or `$` if the path ends here";

/// Requests that a route does not get.
#[derive(Debug, Clone)]
pub struct LostRequests {
    /// The route that seems to match the requests.
    pub route: Name,
    /// The route that takes the requests, if it lacks the protection of `route`.
    pub open_route: Option<Name>,
    /// True if `open_route` takes them with a regular expression.
    pub is_by_regex: bool,
    /// The problem, with an example request.
    pub what: String,
    /// What to do.
    pub next: &'static str,
}

impl LostRequests {
    fn new(claim: &Claim<'_>, what: String, next: &'static str) -> Self {
        Self {
            route: claim.route.name.clone(),
            open_route: None,
            is_by_regex: false,
            what,
            next,
        }
    }

    /// Returns the problem and the advice as one text.
    pub fn warning(&self) -> String {
        format!("{}: {}", self.what, self.next)
    }
}

impl Plan {
    /// Returns the requests that the selected routes lose, or take from other routes.
    pub fn lost_requests(&self, selected: &BTreeSet<&Name>) -> Vec<LostRequests> {
        let kinds = PolicyKinds::new(&self.catalog, &self.config);
        find(self, &Affected::new(kinds, &[], Some(self)), selected)
    }

    /// Like [`Plan::lost_requests`], but looks only for lost protections, which is much faster.
    pub fn unprotected_requests(&self, selected: &BTreeSet<&Name>) -> Vec<LostRequests> {
        let kinds = PolicyKinds::new(&self.catalog, &self.config);
        let policies = Affected::new(kinds, &[], Some(self));
        let mut search = Search::new(self, &policies);
        search.find_all_unprotected(&overlaps::related_claims(self, selected))
    }
}

/// Like [`Plan::lost_requests`], for a Plan whose policies are not installed. Lost protections come
/// first.
pub(super) fn find(
    plan: &Plan,
    policies: &Affected<'_>,
    selected: &BTreeSet<&Name>,
) -> Vec<LostRequests> {
    let claims = overlaps::related_claims(plan, selected);
    let mut search = Search::new(plan, policies);
    let mut losses = search.find_all_unprotected(&claims);
    let reported: BTreeSet<Name> = losses.iter().map(|lost| lost.route.clone()).collect();

    // The claims of one route are adjacent.
    let routes = claims.chunk_by(|a, b| a.route.name == b.route.name);
    let (changed, unchanged): (Vec<_>, Vec<_>) = routes.partition(|claims| claims[0].is_selected);
    for claim in changed.iter().copied().flatten() {
        losses.extend(find_plain_regex(claim));
    }
    let unchanged = unchanged.into_iter().take(UNCHANGED_ROUTES_MAX);
    for claims in changed.into_iter().chain(unchanged) {
        if reported.contains(&claims[0].route.name) {
            continue;
        }
        for claim in claims {
            losses.extend(search.find_open_subpath(claim));
        }
        losses.extend(find_unreachable(plan, claims, selected));
    }

    // A route with several hosts has each finding once for each host.
    losses.dedup_by(|a, b| a.what == b.what);
    losses
}

/// The search for requests that a less protected route takes.
struct Search<'p, 'c> {
    plan: &'p Plan,
    policies: &'p Affected<'c>,
    /// The part of the budget [`STEPS_MAX`] that is used up.
    steps: usize,
}

impl<'p, 'c> Search<'p, 'c> {
    fn new(plan: &'p Plan, policies: &'p Affected<'c>) -> Self {
        Self {
            plan,
            policies,
            steps: 0,
        }
    }

    fn is_over_budget(&self) -> bool {
        self.steps > STEPS_MAX
    }

    /// Returns examples of requests that fit a protected claim, but go to a route without its
    /// protection.
    fn find_all_unprotected(&mut self, claims: &[Claim<'_>]) -> Vec<LostRequests> {
        // The claims of a group have the same competitors, so each group needs only one look-up.
        let mut groups = BTreeMap::<_, Vec<&Claim<'_>>>::new();
        for claim in claims.iter().filter(|claim| claim.may_protect()) {
            let key = (
                claim.host,
                claim.path().start(),
                &claim.route.spec().policies,
                claim.denies(),
            );
            groups.entry(key).or_default().push(claim);
        }
        if groups.is_empty() {
            return Vec::new();
        }

        let index = ClaimIndex::new(claims);
        let mut losses = Vec::new();
        for group in groups.values() {
            let first = group[0];
            let mut competitors = index.overlapping(first);
            self.steps += competitors.len();
            competitors.retain(|competitor| competitor.may_expose(first));
            if !competitors.is_empty() && (first.denies() || self.is_protected(first)) {
                for claim in group {
                    losses.extend(self.find_unprotected(claim, &competitors));
                }
            }

            if self.is_over_budget() {
                let what =
                    "too many routes overlap to find all requests that avoid a protected route";
                let advice = "check important requests with `gwctl route explain`";
                losses.push(LostRequests::new(first, what.to_owned(), advice));
                break;
            }
        }

        first_of_each_pair(losses)
    }

    fn is_protected(&self, claim: &Claim<'_>) -> bool {
        !protections(self.policies, claim.matched()).is_empty()
    }

    /// Returns an example for each competitor that takes requests from `claim` and lacks its
    /// protection.
    fn find_unprotected(
        &mut self,
        claim: &Claim<'_>,
        competitors: &[&Claim<'_>],
    ) -> Vec<LostRequests> {
        self.steps += competitors.len();
        if self.is_over_budget() {
            return Vec::new();
        }

        let winners = competitors
            .iter()
            .copied()
            .filter(|competitor| competitor.may_take_from(claim));
        let involves_selected_route =
            claim.is_selected || winners.clone().any(|competitor| competitor.is_selected);
        if !involves_selected_route {
            return Vec::new();
        }

        // An exception, such as `/admin/health` below `/admin`, is taken to be public on purpose.
        let (exceptions, others): (Vec<_>, Vec<_>) =
            winners.partition(|competitor| competitor.is_exception_to(claim));

        let mut losses = Vec::new();
        for competitor in others {
            if !competitor.is_selected && !claim.is_selected {
                continue;
            }
            let path_pairs = claim.paths().len() * competitor.paths().len();
            self.steps += STEPS_PER_PATH * path_pairs + exceptions.len();
            if self.is_over_budget() {
                break;
            }

            let paths = self.find_shared_paths(claim, competitor);
            let loss = claim.find_request(competitor, &paths, |head| {
                let router = &self.plan.router;
                let is_exception = exceptions.iter().any(|exception| {
                    exception.matches(head) && router.may_take(exception.route, head)
                });
                if is_exception || !router.may_take(claim.route, head) {
                    return None;
                }
                self.describe_loss(claim, competitor, head)
            });
            losses.extend(loss);
        }
        losses
    }

    /// Returns paths that both claims match. Mixing their examples is fast, but a path for two
    /// regexes may need the literals of both in any order.
    fn find_shared_paths(&mut self, claim: &Claim<'_>, competitor: &Claim<'_>) -> Vec<String> {
        let mut paths = claim.shared_paths(competitor);
        if paths.is_empty()
            && let Some((first, second)) = claim.regex().zip(competitor.regex())
        {
            let mut tried = 0;
            paths.extend(intersection::find_path(first, second, &mut tried));
            self.steps += STEPS_PER_PATH * tried;
        }
        paths
    }

    /// Reports a protected regex that ends with a word, such as `/v[0-9]+/admin`, if the paths
    /// below it go to a route without its protection. In other proxies, it would match them too.
    fn find_open_subpath(&self, claim: &Claim<'_>) -> Option<LostRequests> {
        let regex = claim.regex()?;
        let (_, last_segment) = regex.rsplit_once('/')?;
        // Alternatives of words count too, as in `/(admin|staff)`.
        let ends_with_word = last_segment
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_(|)".contains(c));
        let is_relevant = claim.is_selected && claim.may_protect();
        let is_already_reported = || find_plain_regex(claim).is_some();
        if !is_relevant || !ends_with_word || is_already_reported() {
            return None;
        }

        claim.find_request(claim, claim.paths(), |head| {
            let path = format!("{}/1", head.path);
            let subpath_request = Head {
                path: &path,
                ..*head
            };
            let winner = self.plan.matched(&subpath_request)?;
            let name = &winner.route.name;
            if claim.matches(&subpath_request)
                || !self.plan.router.may_take(claim.route, &subpath_request)
            {
                return None;
            }

            let policy = self.first_lost_policy(claim, winner, &subpath_request)?;
            let what =
                format!("{claim} does not get {path}, and route {name} lacks policy {policy}");
            Some(LostRequests::new(claim, what, REGEX_END_ADVICE))
        })
    }

    /// Returns a policy that would protect this request on `claim`, but not on `winner`.
    fn first_lost_policy(
        &self,
        claim: &Claim<'_>,
        winner: Matched<'_>,
        head: &Head<'_>,
    ) -> Option<Name> {
        let intended = claim.matched().with_exemptions(head.host, head.path).ok()?;
        let expected = protections(self.policies, intended);
        let actual = protections(self.policies, winner);
        find_lost(expected, &actual).into_iter().next()
    }

    /// Returns `None` unless `competitor` gets the request, and lacks a protection of `claim`.
    fn describe_loss(
        &self,
        claim: &Claim<'_>,
        competitor: &Claim<'_>,
        head: &Head<'_>,
    ) -> Option<LostRequests> {
        let winner = self.plan.matched(head)?;
        if winner.route.name != competitor.route.name || winner.index != competitor.index {
            return None;
        }

        let (loss, advice) = if claim.denies() {
            (
                "does not refuse it".to_owned(),
                "make the refusing route more specific, or narrow the other route",
            )
        } else {
            let policy = self.first_lost_policy(claim, winner, head)?;
            let advice = "add the policy there, or make the protected route more specific. For an \
                          exception, use an exact path or a longer prefix";
            (format!("lacks policy {policy}"), advice)
        };
        let what = format!(
            "{} fits {claim}, but goes to {competitor}, which {loss}",
            describe_request(head)
        );
        Some(LostRequests {
            open_route: Some(competitor.route.name.clone()),
            is_by_regex: competitor.regex().is_some(),
            ..LostRequests::new(claim, what, advice)
        })
    }
}

/// Keeps one example for each pair of routes, and a second if only one of the two is by a regex.
fn first_of_each_pair(losses: Vec<LostRequests>) -> Vec<LostRequests> {
    let mut seen = BTreeSet::new();
    let mut examples = Vec::new();
    for lost in losses {
        let pair = (lost.route.clone(), lost.open_route.clone());
        if seen.insert((pair, lost.is_by_regex)) {
            examples.push(lost);
        }
    }
    examples
}

/// Reports the route with these claims if other routes take all of its requests.
fn find_unreachable(
    plan: &Plan,
    claims: &[Claim<'_>],
    selected: &BTreeSet<&Name>,
) -> Option<LostRequests> {
    let mut report = None;
    for claim in claims {
        let name = &claim.route.name;
        let is_taken = |winner: &Matched<'_>| {
            winner.route.name != *name && claim.implies_conditions_of(*winner)
        };
        // The search ends at the first request that the route does get.
        let reached = claim.find_request(claim, claim.paths(), |head| {
            // An example that has another owner says nothing about the route's own requests.
            if !plan.router.may_take(claim.route, head) {
                return Some(());
            }
            let Some(winner) = plan.route(head).filter(is_taken) else {
                return Some(());
            };
            let winner = &winner.route.name;
            if report.is_none() && (claim.is_selected || selected.contains(winner)) {
                let request = describe_request(head);
                let what = format!(
                    "route {name} gets no requests. For example, {request} goes to route {winner}"
                );
                report = Some(LostRequests::new(
                    claim,
                    what,
                    "narrow that route, or delete one of the two",
                ));
            }
            None
        });
        // Without example paths, nothing proves that the route is unreachable.
        if reached.is_some() || claim.paths().is_empty() {
            return None;
        }
    }
    report
}

/// Reports a regex without operators, such as `/admin`. In nginx, Kong and Traefik, it also matches
/// longer paths. It is valid, unlike `^/admin`, whose lone anchor shows that a prefix is meant.
fn find_plain_regex(claim: &Claim<'_>) -> Option<LostRequests> {
    let regex = claim.regex()?;
    // Neither the flag that ignores case nor an escaped dot counts as an operator.
    let path = regex.trim_start_matches("(?i)").replace(r"\.", ".");
    let is_literal = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
    if !path.chars().all(is_literal) {
        return None;
    }

    let what = format!("{claim} does not get {path}/1, because a regex must match the whole path");
    Some(LostRequests::new(claim, what, REGEX_END_ADVICE))
}

/// Returns `GET api.example/admin`. Headers and the query are left out, because they can be secret.
fn describe_request(head: &Head<'_>) -> String {
    let host = if head.host == ANY_HOST { "" } else { head.host };
    format!("{} {host}{}", head.method, head.path)
}

#[cfg(test)]
mod tests;

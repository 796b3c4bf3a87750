//! Finds canaries that have failed, or that wait too long.

use model::{
    api::{FoundProblem, ProblemKind},
    rollout::Reason,
};

use super::CheckContext;

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let config = visit.node.config.borrow().clone();
    let failed = config.canaries.iter().filter_map(|(route, progress)| {
        // An open change keeps the progress of a canary that it has changed.
        config
            .routes
            .get(route)?
            .spec
            .canary
            .as_deref()
            .filter(|spec| **spec == progress.spec)?;

        let cause = match progress.failure? {
            Reason::Errors => "had more errors than the stable version",
            Reason::ClientErrors => "had more 4xx responses than the stable version",
            Reason::Redirects => "had more redirects than the stable version",
            Reason::Slow => "was slower than the stable version",
            Reason::Node | Reason::Person => "was aborted",
        };
        let what = format!(
            "the canary {} of route {route} {cause}",
            progress.spec.upstream
        );
        let next = format!(
            "fix it and run `gwctl rollout restart {route}`, or remove `canary` from the route"
        );
        let problem = FoundProblem::new(
            ProblemKind::CanaryFailed,
            route,
            what,
            "all clients get the stable version",
            next,
        );
        Some(FoundProblem {
            routes: vec![route.clone()],
            ..problem
        })
    });
    let waiting = visit
        .member
        .leading_term()
        .map(|_| visit.doctor.waiting_canaries.lock().clone());
    failed.chain(waiting.unwrap_or_default()).collect()
}

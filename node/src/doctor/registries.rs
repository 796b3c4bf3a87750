//! Checks whether the registries answer this node.

use std::time::Duration;

use discovery::Failure;
use model::{
    Name,
    api::{FoundProblem, ProblemKind},
};

use super::CheckContext;

/// A registry is down after it has failed for this long.
const DOWN_AFTER: Duration = Duration::from_secs(10);

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let failures = visit.node.registry_failures.current();
    failures.iter().filter_map(|(name, failure)| describe(name, failure)).collect()
}

fn describe(name: &Name, failure: &Failure) -> Option<FoundProblem> {
    let Failure { part, reason, duration } = failure;
    let what = format!("registry {name} fails ({part}): {reason}");
    let clients = "the last known targets and routes stay in use, but changes don't arrive";
    let next =
        format!("check the registry, its address, credentials and permissions: gwctl registry get {name}");
    (*duration >= DOWN_AFTER).then(|| FoundProblem::new(ProblemKind::RegistryDown, name, what, clients, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_down_after_ten_seconds_of_failures() {
        let name = Name::new("dc1").unwrap();
        let failure =
            |duration| Failure { part: "service billing".to_owned(), reason: "403".to_owned(), duration };
        assert_eq!(describe(&name, &failure(DOWN_AFTER / 2)), None);
        let problem = describe(&name, &failure(DOWN_AFTER)).unwrap();
        assert_eq!(problem.what, "registry dc1 fails (service billing): 403");
    }
}

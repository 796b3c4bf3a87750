//! Reports the requests that get past a protection which the config states.

use gateway_proxy::{CompiledConfig, Gateway};
use model::{
    Kind,
    api::{FoundProblem, LossKind, ProblemKind, ProblemSubject},
};

use super::{CheckContext, take_per_owner};

/// The maximum number of pairs of routes that are reported.
const PAIRS_MAX: usize = 50;

/// The problems of the last examined config. The default is right for the empty config.
#[derive(Default)]
pub(super) struct LastSearch {
    protections_version: u64,
    problems: Vec<FoundProblem>,
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let Ok(compiled) = context.node.with_gateway(Gateway::compiled_config) else {
        return Vec::new();
    };
    let mut cached = context.doctor.unprotected.lock();
    if cached.protections_version != compiled.protections_version {
        *cached = LastSearch {
            protections_version: compiled.protections_version,
            problems: find(&compiled),
        };
    }
    cached.problems.clone()
}

fn find(compiled: &CompiledConfig) -> Vec<FoundProblem> {
    let mut losses = gateway_check::unprotected(compiled);
    // No limit may hide that the search is incomplete.
    losses.sort_by_key(|loss| loss.kind != LossKind::Unknown);
    let losses = take_per_owner(losses, PAIRS_MAX, compiled.config(), |loss| {
        loss.to.as_str()
    });

    let mut problems = Vec::new();
    for loss in losses {
        let clients = if loss.kind == LossKind::Unknown {
            format!(
                "may be able to avoid a protection on the hosts of route {}",
                loss.from
            )
        } else {
            format!("can avoid the protection of route {}", loss.from)
        };
        let mut problem = FoundProblem::new(
            ProblemKind::RouteBypassed,
            ProblemSubject::object(Kind::Route, &loss.to),
            loss.message,
            clients,
            loss.advice,
        );
        problem.routes = vec![loss.to, loss.from];
        problem.routes.dedup();
        problems.push(problem);
    }
    problems
}

#[cfg(test)]
mod tests {
    use model::{Config, document::Document};
    use serde_json::json;

    use super::*;

    #[test]
    fn each_route_that_outranks_a_protected_one_is_a_problem() {
        let respond = json!({"status": 200});
        let document = json!({
            "version": 1,
            "policies": {"keys": {"type": "api-key"}},
            "routes": {
                "admin": {
                    "match": [{"path": {"prefix": "/admin"}}],
                    "policies": ["keys"],
                    "respond": respond,
                },
                "reports": {"match": [{"path": {"regex": "/admin/[0-9]+"}}], "respond": respond},
                "site": {"hosts": ["a.example"], "respond": respond},
                "styles": {"match": [{"path": {"regex": ".*[.]css"}}], "respond": respond},
            },
        });
        let empty = Config::default();
        let ops = Document::read(&document.to_string())
            .unwrap()
            .change(&empty)
            .ops;
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&empty.with_ops(&ops))
            .unwrap();

        let subjects: Vec<String> = find(&compiled)
            .into_iter()
            .map(|problem| problem.subject)
            .collect();
        assert_eq!(subjects, ["reports", "site"]);
    }
}

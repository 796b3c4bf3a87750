//! Reports the regular expressions that take requests from a protected route. Up to 0.2.0 they lost
//! against every prefix, so an upgrade can cause this without any change of the config.

use gateway_proxy::{Gateway, Plan};
use model::{
    Revision,
    api::{FoundProblem, ProblemKind},
    route::{Match, PathMatch},
};

use super::CheckContext;

/// The maximum number of pairs of routes that are reported.
const PAIRS_MAX: usize = 50;

/// The problems of the last examined revision.
#[derive(Default)]
pub(super) struct OpenRegexes {
    revision: Revision,
    problems: Vec<FoundProblem>,
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let Ok(plan) = context.node.with_gateway(Gateway::plan) else {
        return Vec::new();
    };
    let mut cached = context.doctor.open_regexes.lock();
    // A config with a held-back change has the same revision as the complete one.
    if cached.revision != plan.revision() && plan.config().held_back.is_none() {
        *cached = OpenRegexes {
            revision: plan.revision(),
            problems: find(&plan),
        };
    }
    cached.problems.clone()
}

fn find(plan: &Plan) -> Vec<FoundProblem> {
    let is_regex = |rule: &Match| matches!(rule.path, Some(PathMatch::Regex(_)));
    let routes = plan
        .config()
        .routes
        .iter()
        .filter(|(_, entry)| entry.spec.matches.iter().any(is_regex))
        .map(|(name, _)| name)
        .collect();

    let mut problems = Vec::new();
    for lost in plan.unprotected_requests(&routes) {
        if problems.len() == PAIRS_MAX {
            break;
        }
        if lost.is_by_regex
            && let Some(open_route) = lost.open_route
        {
            let clients = format!("can avoid the protection of route {}", lost.route);
            let mut problem = FoundProblem::new(
                ProblemKind::RouteBypassed,
                &open_route,
                lost.what,
                clients,
                lost.next,
            );
            problem.routes = vec![open_route, lost.route];
            problems.push(problem);
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use model::{Config, document::Document};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stored_regex_below_a_protected_prefix_is_a_problem() {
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
                "styles": {"match": [{"path": {"regex": ".*[.]css"}}], "respond": respond},
            },
        });
        let empty = Config::default();
        let ops = Document::read(&document.to_string())
            .unwrap()
            .change(&empty, false)
            .ops;
        let plan = Plan::new(policies_standard::standard())
            .install(&empty.with_ops(&ops))
            .unwrap();

        let subjects: Vec<String> = find(&plan)
            .into_iter()
            .map(|problem| problem.subject)
            .collect();
        assert_eq!(subjects, ["reports"]);
    }
}

//! Reports unprotected routes whose regular expression captures requests of a protected route.
//! A change only warns of this once, and the path stays open until someone corrects the route.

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
    // During a staged change, the node may serve a partial config under the number of the complete
    // revision. Its result must not be cached.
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
    let regex_routes = plan
        .config()
        .routes
        .iter()
        .filter(|(_, entry)| entry.spec.matches.iter().any(is_regex))
        .map(|(name, _)| name)
        .collect();

    let mut problems = Vec::new();
    for bypass in plan.unprotected_requests(&regex_routes) {
        if problems.len() == PAIRS_MAX {
            break;
        }
        if bypass.is_by_regex
            && let Some(open_route) = bypass.open_route
        {
            let clients = format!("can avoid the protection of route {}", bypass.route);
            let mut problem = FoundProblem::new(
                ProblemKind::RouteBypassed,
                &open_route,
                bypass.what,
                clients,
                bypass.next,
            );
            problem.routes = vec![open_route, bypass.route];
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
            .change(&empty)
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

//! Warns about caches that can't store any response of their route.

use model::Name;
use policy::{Declaration, Dependence, Stage};

use crate::plan::{CompiledRoute, affected::Affected};

/// Returns a warning for each affected route whose messages depend on more than its cache tells
/// apart.
pub(super) fn warnings(affected: &Affected<'_>) -> Vec<String> {
    let kinds = &affected.kinds;
    let after = affected.kinds.config;
    let is_cache = |policy: &Name| {
        kinds
            .get(policy)
            .is_some_and(|kind| kind.stage == Stage::Cache)
    };

    // The flag is true for an incomplete declaration.
    let dependence_of = |policy: &Name| {
        let read = |own: &Declaration| {
            (
                own.assumed_dependence().unwrap_or_default(),
                !own.is_complete,
            )
        };
        affected
            .policy(policy)
            .map(|policy| read(policy.declaration()))
            .unwrap_or_default()
    };
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        let policies = after.policies_of(&entry.spec);
        let Some(cache) = policies.names().into_iter().find(|own| is_cache(own)) else {
            continue;
        };
        let Ok(route) = CompiledRoute::compile(name, entry, &after.requirements, kinds) else {
            continue;
        };

        let of_steps = route.steps().iter().flat_map(|step| &step.policies);
        let later = route
            .policies
            .iter()
            .skip_while(|own| *own != cache)
            .skip(1);
        let later = later
            .filter(|own| policies.always_runs(own))
            .chain(of_steps);
        let of_policies = later
            .map(|own| (dependence_of(own), Some(own)))
            .max()
            .unwrap_or_default();
        let ((dependence, is_undeclared), cause) =
            of_policies.max(((route.dependence(), false), None));
        if dependence > dependence_of(cache).0 {
            let cause = cause.map_or_else(|| "the route".to_owned(), |own| format!("policy {own}"));
            let problem = if is_undeclared {
                "does not declare its changes: let its type return `Declaration::complete()`"
            } else if dependence == Dependence::Caller {
                "depends on the caller: store a copy for each caller"
            } else {
                "reads the headers, address or id of the request: remove that expression"
            };
            warnings.push(format!(
                "route {name}: policy {cache} never stores a response, because {cause} {problem}, \
                 or remove the cache"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use model::{Config, document::Document};
    use policy::{
        BuildContext, BuildResult, Exchange, Policy, PolicyType, Refusal, Stage, Verdict,
    };
    use serde_json::json;

    use crate::plan::Plan;

    /// A user's type without a declaration.
    #[derive(Debug)]
    struct Silent;

    impl PolicyType for Silent {
        const NAME: &'static str = "silent";
        const STAGE: Stage = Stage::Transform;
        type Spec = serde_json::Map<String, serde_json::Value>;

        fn build(_: Self::Spec, _: BuildContext<'_>) -> BuildResult {
            Ok(std::sync::Arc::new(Self))
        }
    }

    impl Policy for Silent {
        fn request(&self, _: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
            Ok(Verdict::Pass)
        }
    }

    #[test]
    fn a_cache_that_never_stores_causes_a_warning() {
        let set = |value: &str| json!({"headers": {"set": {"x-a": value}}});
        let policies = json!({
            "keys": {"type": "api-key"},
            "all": {"type": "cache"},
            "mine": {"type": "silent"},
            "own": {"type": "cache", "by": "consumer"},
            "edit": {"type": "transform", "request": set("{caller.consumer}")},
        });
        for (names, value, expected) in [
            (
                &["all"][..],
                "{request.address}",
                "all never stores a response, because the route reads",
            ),
            (&["own"][..], "{request.address}", "because the route reads"),
            (
                &["edit", "all"][..],
                "1",
                "because policy edit depends on the caller",
            ),
            (
                &["mine", "own"][..],
                "1",
                "because policy mine does not declare its changes",
            ),
            (&["edit", "own"][..], "{caller.consumer}", ""),
            (&["all"][..], "{request.path}", ""),
            (&["edit"][..], "{request.address}", ""),
        ] {
            let names = [names, &["keys"][..]].concat();
            let route = json!({"policies": names, "upstream": "u", "request": set(value)});
            let document = json!({"version": 1, "policies": policies, "routes": {"r": route}});
            let mut config = Config::default();
            let change = Document::read(&document.to_string())
                .unwrap()
                .change(&config, false);
            config.apply(&change);

            let found = Plan::new(policies_standard::standard().with::<Silent>())
                .warnings(&config, &change.ops)
                .concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{route}: {found}"
            );
        }
    }
}

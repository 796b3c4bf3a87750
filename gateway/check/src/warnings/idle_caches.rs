//! Warns about caches that can't store any response of their route.

use gateway_routes::CompiledRoute;
use model::Name;
use policy::{Dependence, Stage};

use crate::affected::Affected;

/// A reason why responses differ between requests: the route or a policy depends on the caller or
/// on the request. The fields are in order of importance, so the greatest value is the cause to
/// report.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cause<'r> {
    dependence: Dependence,
    /// True if the dependence is only assumed, because the policy's declaration is incomplete.
    is_undeclared: bool,
    /// `None` for the route itself.
    policy: Option<&'r Name>,
}

impl<'r> Cause<'r> {
    fn from_policy(affected: &Affected<'_>, name: &'r Name) -> Self {
        let mut cause = Self {
            policy: Some(name),
            ..Self::default()
        };
        if let Some(policy) = affected.policy(name) {
            let declaration = policy.declaration();
            cause.dependence = declaration.assumed_dependence().unwrap_or_default();
            cause.is_undeclared = !declaration.is_complete;
        }
        cause
    }

    fn describe(&self) -> String {
        let problem = if self.is_undeclared {
            "does not declare its changes: let its type return `Declaration::complete()`"
        } else if self.dependence == Dependence::Caller {
            "depends on the caller: store a copy for each caller"
        } else {
            "reads the headers, address or id of the request: remove that expression"
        };
        match self.policy {
            Some(policy) => format!("policy {policy} {problem}"),
            None => format!("the route {problem}"),
        }
    }
}

/// Returns a warning for each affected route whose messages depend on something that is not part of
/// its cache key.
pub(crate) fn warnings(affected: &Affected<'_>) -> Vec<String> {
    let kinds = &affected.kinds;
    let config = affected.kinds.config;
    let is_cache = |policy: &Name| {
        kinds
            .get(policy)
            .is_some_and(|kind| kind.stage == Stage::Cache)
    };

    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        let policies = config.policies_of(name, &entry.spec);
        let Some(cache) = policies.names().into_iter().find(|policy| is_cache(policy)) else {
            continue;
        };
        let Ok(route) = CompiledRoute::compile(name, entry, &config.requirements, kinds) else {
            continue;
        };

        let step_policies = route.steps().iter().flat_map(|step| &step.policies);
        let policies_after_cache = route
            .policies
            .iter()
            .skip_while(|policy| *policy != cache)
            .skip(1)
            .filter(|policy| policies.always_runs(policy));
        let mut cause = Cause {
            dependence: route.dependence(),
            ..Cause::default()
        };
        for policy in policies_after_cache.chain(step_policies) {
            cause = cause.max(Cause::from_policy(affected, policy));
        }

        if cause.dependence > Cause::from_policy(affected, cache).dependence {
            let cause = cause.describe();
            warnings.push(format!(
                "route {name}: policy {cache} never stores a response, because {cause}, or remove \
                 the cache"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use gateway_routes::CompiledConfig;
    use model::{Config, document::Document};
    use policy::{
        BuildContext, BuildResult, Exchange, Policy, PolicyType, Refusal, Stage, Verdict,
    };
    use serde_json::json;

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
                .change(&config);
            config.apply(&change);

            let found = crate::warnings(
                &CompiledConfig::new(policies_standard::standard().with::<Silent>()),
                &config,
                &change.ops,
            )
            .concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{route}: {found}"
            );
        }
    }
}

//! Refuses a change that would send the clients of a passed canary back to the old version.

use gateway_core::support::violations::Violations;
use model::{Config, Name, rollout::CanaryState};

/// Checks a route that a change puts. Any change of its `canary` discards the progress, so the
/// route's `upstream` gets requests again, although its targets may have been shut down long ago.
pub(crate) fn check(before: &Config, after: &Config, name: &Name, violations: &mut Violations) {
    let Some(old) = before.routes.get(name) else {
        return;
    };
    let Some(new) = after.routes.get(name) else {
        return;
    };
    let Some(stable) = &old.spec.upstream else {
        return;
    };
    let Some(canary) = &old.spec.canary else {
        return;
    };

    let progress = before.canaries.progress(name, canary);
    // On a quiet route, the last step may never end. Removing the canary is still a way to abort
    // it.
    let is_replaced_in_last_step =
        progress.step > 0 && progress.percent() == 100 && new.spec.canary.is_some();
    let is_released = progress.state() == CanaryState::Passed || is_replaced_in_last_step;
    let replaces_only_canary =
        new.spec.canary != old.spec.canary && new.spec.upstream == old.spec.upstream;
    if !is_released || !replaces_only_canary {
        return;
    }

    // A release can also be finished by giving the stable upstream new targets: either in this
    // change, or earlier, so that it already has the canary's targets.
    let passed = &canary.upstream;
    let targets = after.upstreams.get(stable).map(|entry| &entry.spec.targets);
    let had_these_targets = |upstream: &Name| {
        let entry = before.upstreams.get(upstream);
        entry.map(|entry| &entry.spec.targets) == targets
    };
    if !had_these_targets(stable) || had_these_targets(passed) {
        return;
    }

    let message = format!(
        "the canary {passed} gets all requests, so this change would send clients back to \
         {stable}. Set `upstream: {passed}` in the same change. To return to {stable}, first run \
         `gwctl rollout abort {name}`"
    );
    violations.add(format!("routes.{name}.canary"), message);
}

#[cfg(test)]
mod tests {
    use model::{
        Kind, Op,
        rollout::{CanaryProgress, Reason},
    };
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;

    fn upstream(name: &str, address: &str) -> Op {
        put(
            Kind::Upstream,
            name,
            &json!({"targets": [{"address": address}]}),
        )
    }

    fn route(stable: &str, canary: Value) -> Op {
        put(
            Kind::Route,
            "r",
            &json!({"upstream": stable, "canary": canary}),
        )
    }

    /// True if `ops` are refused at this step of a canary from `v1` to `v2`, which has 4 steps.
    fn is_refused(step: usize, failure: Option<Reason>, ops: &[Op]) -> bool {
        let name = Name::new("r").unwrap();
        let objects = [
            upstream("v1", "a:80"),
            upstream("v2", "b:80"),
            route("v1", json!({"upstream": "v2"})),
        ];
        let mut before = Config::default().with_ops(&objects);
        let start = CanaryProgress::start(
            before
                .routes
                .get(&name)
                .unwrap()
                .spec
                .canary
                .as_ref()
                .unwrap(),
        );
        before.canaries.insert(
            name.clone(),
            CanaryProgress {
                step,
                failure,
                ..start
            },
        );

        let mut violations = Violations::default();
        check(&before, &before.with_ops(ops), &name, &mut violations);
        !violations.is_empty()
    }

    #[test]
    fn a_passed_canary_changes_only_with_the_stable_version_or_after_an_abort() {
        assert!(!is_refused(
            4,
            None,
            &[route("v1", json!({"upstream": "v2"}))]
        ));
        for canary in [
            json!({"upstream": "v3"}),
            json!({"upstream": "v2", "every": "1h"}),
            Value::Null,
        ] {
            let with_stable = |stable: &str| route(stable, canary.clone());
            assert!(!is_refused(2, None, &[with_stable("v1")]), "{canary}");
            assert_eq!(
                is_refused(3, None, &[with_stable("v1")]),
                !canary.is_null(),
                "{canary}"
            );
            assert!(is_refused(4, None, &[with_stable("v1")]), "{canary}");
            assert!(!is_refused(4, None, &[with_stable("v2")]), "{canary}");
            assert!(
                !is_refused(4, None, &[with_stable("v1"), upstream("v1", "c:80")]),
                "{canary}"
            );
            assert!(
                !is_refused(4, Some(Reason::Person), &[with_stable("v1")]),
                "{canary}"
            );
        }
    }
}

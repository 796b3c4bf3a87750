//! Tests of the list of targets, and of drains.

use model::{Name, upstream::Passive};
use serde_json::{Value, json};

use super::*;
use crate::{
    balance::{Choice, Load},
    compiled::{CompileContext, affinity::Affinity},
    endpoint::health::{record_failure, record_success},
    sources::{DnsQuery, ResolvedAddress, Sources, tests::answer},
};

fn context(drains: &[&str]) -> CompileContext {
    let mut context = CompileContext::new(Sources::new().0, None);
    for address in drains {
        context
            .drains
            .insert(Name::new("u").unwrap(), (*address).to_owned());
    }
    context
}

fn install(
    spec: &Value,
    old: Option<&CompiledUpstream>,
    context: &CompileContext,
) -> Arc<CompiledUpstream> {
    let spec = Arc::new(serde_json::from_value(spec.clone()).unwrap());
    let upstream =
        CompiledUpstream::compile(&Name::new("u").unwrap(), &spec, old, context, |_| None).unwrap();
    upstream.enforce_drains();
    Arc::new(upstream)
}

/// Returns the target, the state and the open requests of each row.
fn rows(upstream: &Arc<CompiledUpstream>, only: Option<&str>) -> Vec<String> {
    let items = targets_health(std::iter::once(upstream), only).items;
    items
        .iter()
        .map(|item| format!("{} {} {}", item.target, item.state, item.open_requests))
        .collect()
}

#[test]
fn each_target_in_the_config_has_a_row() {
    let context = context(&["10.0.0.2:80"]);
    let targets =
        json!([{"address": "a:80"}, {"address": "b:80"}, {"address": "10.0.0.9:80", "weight": 0}]);
    let spec = json!({"targets": targets});
    let pending = install(&spec, None, &context);
    let addresses = ["10.0.0.1", "10.0.0.2"].map(|ip| ResolvedAddress {
        ip: ip.parse().unwrap(),
        record: None,
    });
    answer(&context.sources, DnsQuery::Host("a".into()), &addresses);

    let upstream = install(&spec, Some(&*pending), &context);
    let expected = [
        "10.0.0.9:80 drained 0",
        "a:80/10.0.0.2:80 drained 0",
        "b:80 unresolved 0",
        "a:80/10.0.0.1:80 in_use 0",
    ];
    assert_eq!(rows(&upstream, None), expected);
    assert_eq!(rows(&upstream, Some("A:80")), [expected[1], expected[3]]);
    assert_eq!(
        rows(&upstream, Some(expected[1].split(' ').next().unwrap())),
        [expected[1]]
    );
}

#[test]
fn a_drained_target_shows_its_open_requests_also_after_it_has_left() {
    let both = json!([{"address": "10.0.0.1:80"}, {"address": "10.0.0.2:80"}]);
    let drained = Some("10.0.0.1:80");
    let old = install(&json!({"targets": both}), None, &context(&[]));
    let request = Load::begin(&old.spec.balance, &old.endpoints.all()[0]);
    let context = context(&["10.0.0.1:80"]);
    let new = install(&json!({"targets": both}), Some(&*old), &context);
    assert_eq!(rows(&new, drained), ["10.0.0.1:80 drained 1"]);
    let without = install(&json!({"targets": [both[1]]}), Some(&*new), &context);
    assert_eq!(rows(&without, drained), ["10.0.0.1:80 drained 1"]);
    drop(request);
    assert_eq!(rows(&new, drained), ["10.0.0.1:80 drained 0"]);
    assert!(rows(&without, drained).is_empty());
}

#[test]
fn a_drain_holds_for_cookies_retries_a_panic_and_older_configs() {
    let targets = json!([{"address": "10.0.0.1:80"}, {"address": "10.0.0.2:80"}]);
    let spec = json!({"targets": targets, "sticky": {"cookie": "c"}, "panic_percent": 100});
    let old = install(&spec, None, &context(&[]));
    old.endpoints.all()[1].state.unhealthy.store(true, Relaxed);

    let picks = |upstream: &CompiledUpstream| -> HashSet<String> {
        let mut choice = Choice::with_affinity(
            upstream,
            Affinity {
                hash: None,
                bound: Some(0),
            },
        );
        (0..10)
            .filter_map(|_| choice.pick())
            .map(|picked| picked.endpoint.label.to_string())
            .collect()
    };
    let new = install(&spec, Some(&*old), &context(&["10.0.0.1:80"]));
    for upstream in [&old, &new] {
        assert_eq!(picks(upstream), HashSet::from(["10.0.0.2:80".to_owned()]));
    }

    let all_drained = install(
        &spec,
        Some(&*new),
        &context(&["10.0.0.1:80", "10.0.0.2:80"]),
    );
    assert!(
        [&old, &new, &all_drained]
            .into_iter()
            .all(|upstream| picks(upstream).is_empty())
    );
    assert_eq!(
        picks(&install(&spec, Some(&*all_drained), &context(&[]))).len(),
        2
    );
}

#[test]
fn the_last_failure_is_shown_after_an_ejection_until_the_target_responds() {
    let upstream = install(
        &json!({"targets": [{"address": "10.0.0.1:80"}]}),
        None,
        &context(&[]),
    );
    let state = &upstream.endpoints.all()[0].state;
    let rule = Passive::default();
    let row = || {
        targets_health(std::iter::once(&upstream), None)
            .items
            .remove(0)
    };
    while !record_failure(state, &rule, "refused", || true) {}
    state.ejected_until_ms.store(0, Relaxed);
    assert_eq!(
        (row().state.as_str(), row().why.as_deref()),
        ("in_use", Some("last failure: refused"))
    );
    record_success(state, &rule);
    assert_eq!(row().why, None);
}

//! Tests of targets from registries and leases.
//!
//! Instances have the addresses `10.0.0.N:80`, and tests refer to them by `N`. A *hold* keeps the
//! former targets in use for a while after their source has become empty.

use std::time::Duration;

use base::clock::Timestamp;
use model::{
    lease::Lease,
    registry::{
        Instance,
        Readiness::{self, NotReady, Ready, Terminating},
        ServiceQuery,
    },
};
use serde_json::{Value, json};

use super::*;
use crate::{
    health::view::targets_health,
    sources::{NoInstance, Resolution, ServiceError, SourceAnswers, UsedService},
};

/// An upstream `u`, which is recompiled in the same way as on a running node.
struct Fixture {
    context: CompileContext,
    upstream: Arc<CompiledUpstream>,
}

fn name() -> Name {
    Name::new("u").unwrap()
}

fn service() -> ServiceQuery {
    let registry = Name::new("prod").unwrap();
    ServiceQuery {
        registry,
        service: "shop/orders".into(),
        port: None,
        tags: Vec::new(),
    }
}

fn instance(host: u8, readiness: Readiness) -> Instance {
    Instance {
        address: ([10, 0, 0, host], 80).into(),
        readiness,
        zone: None,
        weight: 1,
        host: None,
    }
}

impl Fixture {
    fn new(target: &Value) -> Self {
        let context = CompileContext::new(Sources::new().0, Some("a".into()));
        let spec = Arc::new(serde_json::from_value(json!({"targets": [target]})).unwrap());
        let upstream = CompiledUpstream::compile(&name(), &spec, None, &context, |_| None).unwrap();
        Self {
            context,
            upstream: upstream.into(),
        }
    }

    fn with_hold(hold: &str) -> Self {
        Self::new(&json!({"registry": "prod", "service": "shop/orders", "hold": hold}))
    }

    fn compile(&mut self) {
        let old = &*self.upstream;
        let new =
            CompiledUpstream::compile(&old.name, &old.spec, Some(old), &self.context, |_| None);
        self.upstream = new.unwrap().into();
    }

    /// Recompiles the upstream if it is outdated. Returns the last byte of each address that gets
    /// requests.
    fn refresh(&mut self) -> Vec<u8> {
        if self.context.sources.take_outdated().contains(&name()) {
            self.compile();
        }
        self.upstream
            .endpoints
            .all()
            .iter()
            .map(|endpoint| endpoint.address.ip().to_string())
            .map(|ip| ip.rsplit('.').next().unwrap().parse().unwrap())
            .collect()
    }

    /// Lets the registry answer with these instances, and then calls [`Self::refresh`].
    fn publish(&mut self, instances: &[(u8, Readiness)]) -> Vec<u8> {
        let instances = instances
            .iter()
            .map(|(host, readiness)| instance(*host, *readiness));
        self.context
            .sources
            .publish(&service(), Ok(instances.collect()));
        self.refresh()
    }

    /// Lets the registry answer with an error.
    fn publish_error(&self, kind: NoInstance, message: &str) {
        let error = ServiceError::new(kind, message.to_owned());
        self.context.sources.publish(&service(), Err(error));
    }

    /// Returns the health report, with the source, the name and the state of each target.
    fn rows(&self) -> Vec<String> {
        let items = targets_health(std::iter::once(&self.upstream), None).items;
        items
            .iter()
            .map(|item| format!("{} {} {}", item.source, item.target, item.state))
            .collect()
    }
}

#[test]
fn cached_responses_end_with_the_first_instances_of_a_changed_registry() {
    let mut fixture = Fixture::with_hold("2m");
    let sources = fixture.context.sources.clone();
    fixture.publish(&[(1, Ready)]);
    let old = fixture.upstream.endpoints.all()[0].fingerprint;

    sources.note_registry_change(Name::new("other").unwrap());
    assert_eq!(fixture.publish(&[(2, Ready)]), [2]);
    assert!(fixture.upstream.fingerprints.contains(&old));

    // The last instances still serve, so their responses must not count as new ones.
    sources.note_registry_change(service().registry);
    assert_eq!(fixture.publish(&[]), [2]);
    assert_eq!(fixture.upstream.endpoints.all()[0].fingerprint, old);

    assert_eq!(fixture.publish(&[(3, Ready)]), [3]);
    let new = fixture.upstream.endpoints.all()[0].fingerprint;
    assert_ne!(new, old);
    assert_eq!(fixture.upstream.fingerprints, BTreeSet::from([new]));
}

#[test]
fn terminating_instances_are_the_last_resort() {
    let mut fixture = Fixture::with_hold("2m");
    assert_eq!(
        fixture.publish(&[(3, NotReady), (2, Terminating), (1, NotReady), (1, Ready)]),
        [1]
    );

    let expected = [
        "kubernetes prod:shop/orders/10.0.0.2:80 terminating",
        "kubernetes prod:shop/orders/10.0.0.3:80 not_ready",
        "kubernetes prod:shop/orders/10.0.0.1:80 in_use",
    ];
    assert_eq!(fixture.rows(), expected);

    fixture.context.drains.insert(name(), "10.0.0.1:80".into());
    fixture.compile();
    assert_eq!(fixture.refresh(), [2]);
    assert!(fixture.publish(&[(3, NotReady)]).is_empty());
}

#[test]
fn requests_wait_for_the_first_answer_and_a_failure_keeps_the_last_one() {
    let mut fixture = Fixture::with_hold("2m");
    assert!(fixture.upstream.is_resolving);
    assert_eq!(
        fixture.context.sources.services(),
        [UsedService {
            query: service(),
            is_answered: false
        }]
    );

    fixture.publish_error(NoInstance::Failure, "403\n");
    assert!(fixture.refresh().is_empty());
    assert!(!fixture.upstream.is_resolving);
    assert_eq!(fixture.rows(), ["kubernetes prod:shop/orders unresolved"]);

    let report = targets_health(std::iter::once(&fixture.upstream), None);
    assert_eq!(
        report.items[0].why.as_deref(),
        Some("the registry has failed: 403 ")
    );
    assert!(report.empty.is_empty());

    fixture.publish(&[(1, Ready)]);
    fixture.publish_error(NoInstance::Failure, "403\n");
    assert_eq!(fixture.refresh(), [1]);
    assert_eq!(
        fixture.context.sources.services(),
        [UsedService {
            query: service(),
            is_answered: true
        }]
    );
}

#[test]
fn an_empty_answer_holds_the_ready_targets_until_a_connection_fails() {
    let mut fixture = Fixture::with_hold("2m");
    fixture.publish(&[(1, Ready), (2, Ready), (3, Terminating)]);
    assert_eq!(
        fixture.upstream.targets_changed_at,
        Timestamp::EPOCH,
        "the first answer is no change"
    );

    // A failed connection drops nothing before the hold begins.
    fixture
        .upstream
        .drop_if_held(&fixture.upstream.endpoints.all()[0]);
    assert_eq!(fixture.publish(&[]), [1, 2]);
    assert!(fixture.context.sources.next_outdated_in().is_some());

    fixture
        .upstream
        .drop_if_held(&fixture.upstream.endpoints.all()[0]);
    assert_eq!(fixture.publish(&[]), [2]);
    assert_eq!(
        fixture.upstream.held_targets(),
        ["prod:shop/orders/10.0.0.2:80"]
    );
    assert!(fixture.upstream.targets_changed_at > Timestamp::EPOCH);
    assert_eq!(fixture.publish(&[(1, Ready)]), [1]);
    assert!(fixture.upstream.held_targets().is_empty());
}

#[test]
fn held_targets_and_an_empty_source_have_the_reason_of_the_registry() {
    let [held, empty] = ["2m", "0s"].map(|hold| {
        let mut fixture = Fixture::with_hold(hold);
        fixture.publish(&[(1, Ready)]);
        fixture.publish_error(NoInstance::WrongPort, "two ports");
        fixture.refresh();

        let report = targets_health(std::iter::once(&fixture.upstream), None);
        assert_eq!(
            fixture.upstream.why_held().as_deref(),
            (hold == "2m").then_some("two ports")
        );

        fixture.publish(&[(1, Ready)]);
        assert_eq!(fixture.upstream.no_instance("prod:shop/orders"), None);
        report
    });

    assert_eq!(held.items[0].why.as_deref(), Some("it is held: two ports"));
    assert!(held.empty.is_empty());

    assert_eq!(empty.targets, 0);
    assert!(empty.items.is_empty());
    assert_eq!(empty.empty[0].why.as_str(), "two ports");
}

#[test]
fn nothing_is_held_without_a_hold() {
    let mut fixture = Fixture::with_hold("0s");
    fixture.publish(&[(1, Ready)]);
    assert!(fixture.publish(&[]).is_empty());
    assert!(fixture.rows().is_empty());
}

#[test]
fn targets_from_kubernetes_are_not_held_by_default() {
    let mut fixture = Fixture::new(&json!({"registry": "prod", "service": "shop/orders"}));
    assert_eq!(fixture.publish(&[(1, Ready)]), [1]);
    assert!(fixture.publish(&[]).is_empty());
}

#[test]
fn a_stored_hold_ends_at_its_original_time() {
    let mut before = Fixture::with_hold("2m");
    before.publish(&[(1, Ready)]);
    before.publish(&[]);
    let mut stored = serde_json::to_value(before.context.sources.take_unstored()).unwrap();
    assert!(before.context.sources.take_unstored().is_empty());

    for (age_ms, expected) in [(0, vec![1]), (120_000, Vec::new())] {
        stored[0][1]["vanished_ms"] = json!(Timestamp::now().as_millis() - age_ms);
        let mut after = Fixture::with_hold("2m");
        after
            .context
            .sources
            .adopt(&serde_json::from_value::<SourceAnswers>(stored.clone()).unwrap());
        assert_eq!(after.refresh(), expected);
        assert_eq!(after.publish(&[]), expected);
    }
}

#[test]
fn the_downtime_of_a_node_counts_towards_the_hold_until_the_registry_lists_instances() {
    for (downtime_s, is_confirmed, expected) in [
        (5, false, vec![1]),
        (120, false, Vec::new()),
        (120, true, vec![1]),
    ] {
        let mut before = Fixture::with_hold("2m");
        let mut after = Fixture::with_hold("2m");
        before.publish(&[(1, Ready)]);

        let mut stored = before.context.sources.take_unstored();
        let Resolution::Listed(listing) = &mut stored[0].1 else {
            panic!("no listing")
        };
        listing.add_downtime(Duration::from_secs(downtime_s));
        after.context.sources.adopt(&stored);
        assert_eq!(after.refresh(), [1]);

        if is_confirmed {
            after.publish(&[(1, Ready)]);
        }
        assert_eq!(after.publish(&[]), expected);
    }
}

#[test]
fn the_addresses_of_host_names_are_stored() {
    let before = Fixture::with_hold("2m");
    let after = Fixture::with_hold("2m");
    let named = Instance {
        host: Some("a.test".to_owned()),
        ..instance(2, Ready)
    };
    before
        .context
        .sources
        .publish(&service(), Ok(vec![instance(1, Ready), named.clone()]));

    let stored = json!(before.context.sources.take_unstored());
    after
        .context
        .sources
        .adopt(&serde_json::from_value::<SourceAnswers>(stored).unwrap());
    let found = Vec::from_iter(after.context.sources.host_addresses(&service()));
    assert_eq!(found, [("a.test".to_owned(), named.address.ip())]);
}

#[test]
fn instances_have_their_zone_and_weight() {
    let mut fixture =
        Fixture::new(&json!({"registry": "prod", "service": "shop/orders", "weight": 2}));
    let near = Instance {
        zone: Some("a".into()),
        weight: 3,
        ..instance(2, Ready)
    };
    fixture
        .context
        .sources
        .publish(&service(), Ok(vec![instance(1, Ready), near]));
    assert_eq!(fixture.refresh(), [2, 1]);
    let items = targets_health(std::iter::once(&fixture.upstream), Some("10.0.0.2:80")).items;
    assert_eq!((items[0].zone.as_deref(), items[0].weight), (Some("a"), 6));
}

#[test]
fn only_leases_in_the_networks_are_targets() {
    let mut fixture = Fixture::new(&json!({"registered": ["10.0.0.0/24"]}));
    for (address, is_held) in [
        ("10.0.0.1:80", false),
        ("10.0.0.2:80", true),
        ("10.0.1.3:80", false),
    ] {
        let lease = Lease {
            ttl: Duration::from_secs(30),
            is_held,
        };
        fixture
            .context
            .leases
            .insert(name(), address.parse().unwrap(), lease);
    }

    fixture.compile();
    assert_eq!(fixture.refresh(), [1, 2]);
    assert_eq!(fixture.upstream.held_targets(), ["registered/10.0.0.2:80"]);

    // A request can still begin with the old version while the new one is installed.
    let old = fixture.upstream.clone();
    fixture.context.leases = Leases::default();
    fixture.compile();

    let request = old.endpoints.all()[0].state.open_requests.begin();
    assert_eq!(
        fixture.rows(),
        ["registered registered/10.0.0.1:80 drained"]
    );

    drop(request);
    assert!(fixture.rows().is_empty());
    fixture.upstream.enforce_drains();
    assert!(
        old.endpoints.all()[0]
            .state
            .is_drained
            .load(std::sync::atomic::Ordering::Relaxed)
    );
}

#[test]
fn an_instance_with_port_443_gets_a_secret_in_the_clear_only_by_choice() {
    let secret = json!({"x-key": {"secret": "key"}});
    for (port, fields, expected) in [
        (443, json!({"headers": secret}), true),
        (443, json!({"headers": secret, "plaintext": true}), false),
        (443, json!({"headers": {"x-key": "a"}}), false),
        (80, json!({"headers": secret}), false),
    ] {
        let mut fixture = Fixture::with_hold("0s");
        let listed = Instance {
            address: ([10, 0, 0, 1], port).into(),
            ..instance(1, Ready)
        };
        fixture
            .context
            .sources
            .publish(&service(), Ok(vec![listed]));
        fixture.refresh();

        let mut spec = fields.clone();
        spec["targets"] = json!(fixture.upstream.spec.targets);
        let upstream = Arc::get_mut(&mut fixture.upstream).unwrap();
        upstream.spec = Arc::new(serde_json::from_value(spec).unwrap());
        let target = &upstream.endpoints.all()[0];
        assert_eq!(upstream.lacks_tls_for(target), expected, "{port} {fields}");
    }
}

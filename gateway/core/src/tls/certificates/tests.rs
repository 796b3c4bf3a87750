//! Tests of the choice of a certificate for a host.

use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::*;
use crate::tls::certificate::{compile, tests::self_signed};

const SCHEMES: &[SignatureScheme] = &[SignatureScheme::ECDSA_NISTP384_SHA384];

fn name_for(certificates: &Certificates, host: Option<&str>) -> Option<String> {
    let chosen = certificates.for_handshake(host, SCHEMES, Timestamp::now())?;
    Some(chosen.name.to_string())
}

#[test]
fn exact_names_precede_wildcards_and_the_default() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    assert_eq!(name_for(&all, Some("a.example")), None);
    let put = |all: &mut Certificates, name: &str, spec: model::Certificate| {
        all.insert(Arc::new(
            compile(&Name::new(name).unwrap(), &spec, &Tickets::off()).unwrap(),
        ));
    };
    put(&mut all, "wild", self_signed(&["*.example"], false));
    put(
        &mut all,
        "exact",
        self_signed(&["a.example", "a.example"], false),
    );
    put(&mut all, "default", self_signed(&["d.example"], true));
    for (host, name) in [
        (Some("a.example"), "exact"),
        (Some("b.example"), "wild"),
        (Some("d.example"), "default"),
        (Some("b.a.example"), "default"),
        (Some("example"), "default"),
        (None, "default"),
    ] {
        assert_eq!(name_for(&all, host).as_deref(), Some(name), "{host:?}");
    }

    let before = all.clone();
    put(&mut all, "exact", self_signed(&["c.example"], false));
    assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("wild"));
    all.remove(&Name::new("default").unwrap());
    all.remove(&Name::new("wild").unwrap());
    assert_eq!(
        (name_for(&all, None), name_for(&all, Some("a.example"))),
        (None, None)
    );
    assert_eq!(name_for(&all, Some("c.example")).as_deref(), Some("exact"));
    assert_eq!(
        name_for(&before, Some("a.example")).as_deref(),
        Some("exact"),
        "an earlier compiled config does not change"
    );
}

/// Returns a certificate for one host with these fields, valid in this range of seconds.
fn valid_during(
    name: &str,
    host: &str,
    fields: &Value,
    seconds: RangeInclusive<u64>,
) -> Arc<ServerCertificate> {
    let mut spec = self_signed(&[host], false);
    spec.client = serde_json::from_value(fields["client"].clone()).unwrap();
    if let Some(version) = fields.get("min_version") {
        spec.min_version = serde_json::from_value(version.clone()).unwrap();
    }
    let certificate = compile(&Name::new(name).unwrap(), &spec, &Tickets::off()).unwrap();
    Arc::new(ServerCertificate {
        not_before_s: *seconds.start(),
        not_after_s: *seconds.end(),
        ..certificate
    })
}

fn served_at(certificates: &Certificates, now_s: u64) -> &str {
    let now = Timestamp::from_secs(now_s);
    let chosen = certificates.for_handshake(Some("a.example"), SCHEMES, now);
    chosen.unwrap().name.as_str()
}

#[test]
fn a_valid_wildcard_serves_a_host_while_its_own_certificate_is_not_valid() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    all.insert(valid_during("exact", "a.example", &Value::Null, 10..=20));
    all.insert(valid_during("wild", "*.example", &Value::Null, 0..=30));
    for (now_s, name) in [
        (9, "wild"),
        (10, "exact"),
        (20, "exact"),
        (21, "wild"),
        (31, "exact"),
    ] {
        assert_eq!(served_at(&all, now_s), name, "{now_s}");
    }
}

#[test]
fn an_expiry_changes_neither_the_settings_nor_the_owner_of_a_host() {
    let ca = self_signed(&["ca.example"], false).chain;
    let open = json!({});
    let mtls = json!({"client": {"ca": ca}});
    let optional = json!({"client": {"ca": ca, "mode": "optional"}});
    let forwarding = json!({"client": {"ca": ca, "forward_certificate": true}});
    let modern = json!({"min_version": "1.3"});
    for (exact, exact_fields, wild, wild_fields, expected) in [
        ("exact", &mtls, "wild", &mtls, "wild"),
        ("exact", &mtls, "wild", &open, "exact"),
        ("exact", &open, "wild", &mtls, "exact"),
        ("exact", &mtls, "wild", &optional, "exact"),
        ("exact", &mtls, "wild", &forwarding, "exact"),
        ("exact", &modern, "wild", &open, "exact"),
        ("exact", &open, "k8s.p.a", &open, "exact"),
        ("k8s.p.a", &open, "wild", &open, "k8s.p.a"),
    ] {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        all.insert(valid_during(exact, "a.example", exact_fields, 0..=20));
        all.insert(valid_during(wild, "*.example", wild_fields, 0..=30));
        assert_eq!(
            served_at(&all, 21),
            expected,
            "{exact_fields} {wild_fields}"
        );
    }
}

#[test]
fn a_host_is_lost_until_a_certificate_covers_it_again() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    let put = |all: &mut Certificates, hosts: &[&str]| {
        let certificate = compile(
            &Name::new("shop").unwrap(),
            &self_signed(hosts, true),
            &Tickets::off(),
        );
        all.insert(Arc::new(certificate.unwrap()));
    };
    let lost = |all: &Certificates, since_s: u64| -> Vec<String> {
        all.lost(Timestamp::from_secs(since_s))
            .map(|(host, _)| host.clone())
            .collect()
    };
    put(&mut all, &["a.example", "*.shop.example"]);
    put(&mut all, &["b.example"]);
    assert_eq!(lost(&all, 0), ["*.shop.example", "a.example"]);
    assert!(all.find_or_record_miss("scanned.example").is_none());
    assert!(
        lost(&all, 1).is_empty(),
        "no client has asked for a lost host"
    );
    assert!(all.find_or_record_miss("eu.shop.example").is_none());
    assert_eq!(lost(&all, 1), ["*.shop.example"]);
    put(&mut all, &["*.example", "*.shop.example"]);
    assert!(lost(&all, 0).is_empty());
}

#[test]
fn a_certificate_from_kubernetes_yields_to_an_equally_specific_one() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    for (name, not_after_s) in [("k8s.p.a", 9), ("own", 5)] {
        let name = Name::new(name).unwrap();
        let certificate =
            compile(&name, &self_signed(&["a.example"], true), &Tickets::off()).unwrap();
        all.insert(Arc::new(ServerCertificate {
            not_after_s,
            ..certificate
        }));
    }
    assert_eq!(all.for_host("a.example").unwrap().len(), 1);

    for host in [Some("a.example"), None] {
        assert_eq!(name_for(&all, host).as_deref(), Some("own"));
    }
    all.remove(&Name::new("own").unwrap());
    assert_eq!(
        all.best_match(Some("a.example")),
        Some(CertificateMatch {
            specificity: EXACT,
            is_generated: true
        })
    );
}

#[test]
fn a_certificate_from_kubernetes_does_not_turn_off_mtls() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    let mut own = self_signed(&["*.example"], false);
    own.client = serde_json::from_value(json!({"ca": own.chain})).unwrap();
    for (name, spec) in [
        ("own", own),
        ("k8s.p.a", self_signed(&["a.example", "a.other"], false)),
    ] {
        all.insert(Arc::new(
            compile(&Name::new(name).unwrap(), &spec, &Tickets::off()).unwrap(),
        ));
    }
    assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("own"));
    assert!(!all.may_serve("a.example", ClientAuthContext::NO_CLIENT));
    assert_eq!(name_for(&all, Some("a.other")).as_deref(), Some("k8s.p.a"));
}

#[test]
fn the_certificate_with_the_longest_validity_is_used() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    for (name, not_after_s) in [("a", 5), ("b", 7), ("c", 6)] {
        let name = Name::new(name).unwrap();
        let certificate =
            compile(&name, &self_signed(&["a.example"], false), &Tickets::off()).unwrap();
        all.insert(Arc::new(ServerCertificate {
            not_after_s,
            ..certificate
        }));
    }
    assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("b"));
    all.remove(&Name::new("b").unwrap());
    assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("c"));
}

#[test]
fn a_valid_certificate_is_preferred_and_then_one_from_a_ca() {
    let mut all = Certificates::new(Tickets::off(), RandomState::new());
    for (name, not_before_s, not_after_s, is_self_signed) in [
        ("own", 0, 90, true),
        ("current", 10, 30, false),
        ("next", 20, 50, false),
    ] {
        let name = Name::new(name).unwrap();
        let certificate =
            compile(&name, &self_signed(&["a.example"], false), &Tickets::off()).unwrap();
        assert!(certificate.is_self_signed);
        all.insert(Arc::new(ServerCertificate {
            not_before_s,
            not_after_s,
            is_self_signed,
            ..certificate
        }));
    }

    let candidates = all.for_host("a.example").unwrap();
    for (now_s, name) in [
        (9, "own"),
        (10, "current"),
        (19, "current"),
        (20, "next"),
        (50, "next"),
        (51, "own"),
        (91, "next"),
    ] {
        let chosen = choose(candidates, SCHEMES, Timestamp::from_secs(now_s)).unwrap();
        assert_eq!(chosen.name.as_str(), name, "{now_s}");
    }
}

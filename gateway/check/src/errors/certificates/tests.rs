use gateway_routes::CompiledConfig;
use model::Name;
use serde_json::{Value, json};
use testkit::put;

use super::*;

fn delete(name: &str) -> Op {
    Op::Delete {
        kind: Kind::Certificate,
        name: Name::new(name).unwrap(),
    }
}

fn new_ca() -> String {
    rcgen::generate_simple_self_signed(Vec::new())
        .unwrap()
        .cert
        .pem()
}

fn certificate(name: &str, host: &str, fields: &Value) -> Op {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let mut spec = fields.clone();
    spec["chain"] = made.cert.pem().into();
    spec["key"] = made.signing_key.serialize_pem().into();
    put(Kind::Certificate, name, &spec)
}

fn mtls(ca: &str) -> Value {
    json!({"client": {"ca": ca}})
}

fn route(hosts: &[&str], policies: &[&str]) -> Op {
    put(
        Kind::Route,
        "r",
        &json!({"hosts": hosts, "policies": policies, "respond": {"status": 200}}),
    )
}

enum Outcome {
    Quiet,
    Warned(&'static str),
    Refused(&'static str),
}
use Outcome::{Quiet, Refused, Warned};

/// Checks the outcome of a change, and returns the config with it.
#[track_caller]
fn expect(config: &Config, op: Op, outcome: Outcome) -> Config {
    let catalog = policies_standard::standard();
    let change = Change {
        base: config.revision,
        ops: vec![op],
    };
    let refusals: String = crate::check(&catalog, config, &change)
        .iter()
        .map(ToString::to_string)
        .collect();
    let after = config.with_ops(&change.ops);
    let effects = crate::effects(
        &CompiledConfig::new(policies_standard::standard()),
        &model::Visibility::ALL,
        config,
        &after,
        &change.ops,
        &[],
    );
    let mut warnings = certificate_warnings(&catalog, config, &change.ops).concat();
    warnings.extend(effects.unprotected.into_iter().map(|loss| loss.message));
    let is_met = match outcome {
        Quiet => refusals.is_empty() && warnings.is_empty(),
        Warned(text) => refusals.is_empty() && warnings.contains(text),
        Refused(text) => refusals.contains(text),
    };
    assert!(is_met, "refusals: {refusals}\nwarnings: {warnings}");
    after
}

#[test]
fn the_certificates_of_a_host_must_agree_about_clients() {
    let ca = new_ca();
    let config = Config::default().with_ops(&[certificate("api", "a.example", &mtls(&ca))]);
    let second = |fields: Value| certificate("next", "a.example", &fields);

    expect(&config, second(mtls(&format!("{ca}\n"))), Quiet);
    expect(
        &config,
        second(mtls(&new_ca())),
        Refused("differ in client.ca"),
    );
    expect(
        &config,
        second(json!({"client": {"ca": ca, "mode": "optional"}})),
        Refused("differ in client"),
    );
    expect(
        &config,
        second(json!({"client": {"ca": ca}, "min_version": "1.3"})),
        Warned("min_version"),
    );
    expect(
        &config,
        certificate("k8s.p.a", "a.example", &json!({})),
        Quiet,
    );

    // A stored conflict blocks neither a renewal nor its repair.
    let stored = expect(&config, second(json!({})), Refused("differ in client"));
    expect(&stored, second(json!({})), Quiet);
    expect(&stored, second(mtls(&ca)), Quiet);
}

#[test]
fn a_host_loses_mtls_only_by_an_explicit_change() {
    let ca = new_ca();
    let open = json!({});
    let lost = "host a.example of route r would lose the mTLS";
    let routed = Config::default().with_ops(&[route(&["a.example"], &[])]);

    for (host, default) in [("*.example", false), ("other.test", true)] {
        let wide = certificate(
            "wide",
            host,
            &json!({"default": default, "client": {"ca": ca}}),
        );
        let config = expect(&routed, wide, Quiet);
        expect(
            &config,
            certificate("api", "a.example", &open),
            Refused(lost),
        );
        expect(
            &config,
            certificate("api", "a.example", &mtls(&new_ca())),
            Warned("now trusts"),
        );
        expect(
            &config,
            certificate("www", "unrouted.example", &open),
            Warned("loses mTLS"),
        );

        let config = expect(&config, certificate("api", "a.example", &mtls(&ca)), Quiet);
        expect(
            &config,
            certificate("api", "a.example", &open),
            Warned("loses mTLS"),
        );
    }

    let config = expect(&routed, certificate("api", "a.example", &mtls(&ca)), Quiet);
    expect(
        &config,
        certificate("api", "b.example", &mtls(&ca)),
        Refused(lost),
    );
    expect(&config, delete("api"), Warned("loses mTLS"));
    let config = expect(&config, certificate("wide", "*.example", &open), Quiet);
    expect(&config, delete("api"), Refused(lost));
}

#[test]
fn the_checks_and_the_data_plane_agree_about_the_hosts_with_mtls() {
    let ca = new_ca();
    let mut config = Config::default();
    for op in [
        certificate("wide", "*.example", &mtls(&ca)),
        certificate("www", "www.example", &json!({})),
        certificate("k8s.p.a", "a.example", &json!({})),
        certificate("k8s.p.b", "*.test", &json!({"default": true})),
        certificate(
            "rest",
            "rest.example",
            &json!({"default": true, "client": {"ca": ca}}),
        ),
    ] {
        config = config.with_ops(&[op]);
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap();
        let hosts = hosts::Hosts::new(&config);
        for host in [
            "a.example",
            "www.example",
            "b.a.example",
            "example",
            "a.test",
            "",
        ] {
            assert_eq!(
                hosts.requiring(host).is_some(),
                compiled.certificates.requires_client(host),
                "{host}"
            );
        }
    }
}

#[test]
fn a_route_that_checks_client_certificates_trusts_one_set_of_cas() {
    let mixed = "each CA can issue the names of the other";
    let devices = certificate("devices", "devices.example", &mtls(&new_ca()));
    let config = Config::default().with_ops(&[
        certificate("api", "a.example", &mtls(&new_ca())),
        put(
            Kind::Policy,
            "partners",
            &json!({"type": "client-certificate"}),
        ),
        put(
            Kind::Policy,
            "either",
            &json!({"type": "any-of", "policies": ["partners"]}),
        ),
    ]);
    let with_devices = expect(&config, devices.clone(), Quiet);
    expect(&with_devices, route(&["a.example"], &["partners"]), Quiet);

    for hosts in [&[][..], &["*.example"], &["a.example", "devices.example"]] {
        for policy in ["partners", "either"] {
            expect(&with_devices, route(hosts, &[policy]), Refused(mixed));
            let with_route = expect(&config, route(hosts, &[policy]), Quiet);
            let stored = expect(&with_route, devices.clone(), Refused(mixed));
            expect(
                &stored,
                certificate("www", "www.example", &json!({})),
                Quiet,
            );
        }
    }
}

#[test]
fn a_ca_can_be_rotated_one_certificate_at_a_time() {
    let old = new_ca();
    let new = new_ca();
    let mut config = Config::default().with_ops(&[
        certificate("rsa", "a.example", &mtls(&old)),
        certificate("ecdsa", "a.example", &mtls(&old)),
        put(
            Kind::Policy,
            "partners",
            &json!({"type": "client-certificate"}),
        ),
        route(&[], &["partners"]),
    ]);
    for ca in [format!("{old}{new}"), new] {
        config = expect(
            &config,
            certificate("rsa", "a.example", &mtls(&ca)),
            Warned("differ in client.ca"),
        );
        config = expect(
            &config,
            certificate("ecdsa", "a.example", &mtls(&ca)),
            Quiet,
        );
    }
}

#[test]
fn a_route_with_more_hosts_than_its_mtls_gets_a_warning() {
    let warning = "route r also takes host names without mTLS";
    for hosts in [&[][..], &["*.example"]] {
        let ops = [route(hosts, &[])];
        let api = certificate("api", "*.example", &mtls(&new_ca()));
        let config = expect(&Config::default().with_ops(&ops), api, Warned(warning));
        assert!(
            crate::warnings(
                &CompiledConfig::new(policies_standard::standard()),
                &config,
                &ops
            )
            .concat()
            .contains(warning)
        );
    }
}

/// A CA that can sign.
struct Ca {
    pem: String,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

impl Ca {
    fn new(name: &str, parent: Option<&Self>) -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let signed = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self {
            pem: signed.unwrap().pem(),
            issuer: rcgen::Issuer::new(params, key),
        }
    }

    fn list(&self, day: u8, number: u64) -> String {
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2000, 1, day),
            next_update: rcgen::date_time_ymd(2001, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

#[test]
fn only_a_newer_list_replaces_the_list_of_a_trusted_ca() {
    let root = Ca::new("root", None);
    let namesake = Ca::new("root", None);
    let middle = Ca::new("middle", Some(&root));
    let api = |trusted: &[&Ca], lists: &[String]| {
        let ca: String = trusted.iter().map(|ca| ca.pem.as_str()).collect();
        certificate(
            "api",
            "a.example",
            &json!({"client": {"ca": ca, "crl": lists.concat()}}),
        )
    };
    let undone = "would undo revocations";
    let both = [&root, &namesake];
    let config = Config::default().with_ops(&[api(&both, &[root.list(5, 5)])]);

    expect(
        &config,
        api(&both, &[root.list(5, 6), namesake.list(1, 1)]),
        Quiet,
    );
    expect(&config, api(&both, &[root.list(4, 5)]), Refused(undone));
    expect(&config, api(&both, &[root.list(5, 4)]), Refused(undone));
    expect(&config, api(&both, &[namesake.list(9, 9)]), Refused(undone));
    expect(&config, api(&[&namesake], &[namesake.list(1, 1)]), Quiet);
    expect(&config, api(&both, &[]), Quiet);

    let config = expect(
        &config,
        certificate("next", "b.example", &mtls(&root.pem)),
        Quiet,
    );
    expect(&config, delete("api"), Refused(undone));

    let config = Config::default().with_ops(&[api(&[&root, &middle], &[middle.list(1, 1)])]);
    expect(&config, api(&[&root], &[root.list(1, 1)]), Refused(undone));
}

#[test]
fn a_chain_that_clients_may_refuse_gets_a_warning() {
    let root = Ca::new("root", None);
    let middle = Ca::new("middle", Some(&root));
    let issue = |name: &str, issuers: &str, edit: fn(&mut rcgen::CertificateParams)| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["*.example".to_owned()]).unwrap();
        edit(&mut params);
        let chain = params.signed_by(&key, &middle.issuer).unwrap().pem() + issuers;
        put(
            Kind::Certificate,
            name,
            &json!({"chain": chain, "key": key.serialize_pem(), "hosts": ["a.example"]}),
        )
    };
    let config = expect(
        &Config::default(),
        issue("shop", &middle.pem, |_| ()),
        Quiet,
    );
    expect(&Config::default(), issue("private", "", |_| ()), Quiet);

    let renew = |edit| issue("shop", &middle.pem, edit);
    for (op, warning) in [
        (issue("shop", "", |_| ()), "no intermediate"),
        (issue("next", "", |_| ()), "no intermediate"),
        (
            issue("shop", &root.pem, |_| ()),
            "issuer CN=middle is missing",
        ),
        (
            renew(|leaf| {
                leaf.extended_key_usages
                    .push(rcgen::ExtendedKeyUsagePurpose::ClientAuth)
            }),
            "serverAuth",
        ),
        (certificate("shop", "a.example", &json!({})), "self-signed"),
        (
            certificate("blog", "b.example", &json!({"hosts": ["c.example"]})),
            "not issued for its host",
        ),
    ] {
        expect(&config, op, Warned(warning));
    }
}

#[test]
fn a_chain_that_is_not_valid_now_displaces_no_valid_one() {
    let issue = |name: &str, host: &str, [from, until]: [i32; 2]| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let chain = params.self_signed(&key).unwrap().pem();
        let spec = json!({"chain": chain, "key": key.serialize_pem()});
        put(Kind::Certificate, name, &spec)
    };
    let valid = [2000, 4000];
    let config = Config::default().with_ops(&[issue("shop", "*.example", valid)]);
    expect(&config, issue("shop", "*.example", valid), Quiet);

    for (years, fault) in [
        ([2000, 2001], "has expired"),
        ([4000, 4001], "not valid yet"),
    ] {
        expect(&config, issue("shop", "*.example", years), Refused(fault));
        expect(
            &config,
            issue("exact", "a.example", years),
            Refused("would displace the valid certificate shop"),
        );

        // Clients keep the valid certificate, or have none.
        expect(&config, issue("next", "*.example", years), Warned(fault));
        let other = expect(&config, issue("other", "a.other", years), Warned(fault));
        expect(&other, issue("other", "a.other", years), Warned(fault));
    }
}

#[test]
fn a_host_moves_to_a_self_signed_certificate_only_on_purpose() {
    let ca = Ca::new("root", None);
    let good = |host: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        let chain = params.signed_by(&key, &ca.issuer).unwrap().pem();
        let spec = json!({"chain": chain, "key": key.serialize_pem()});
        put(Kind::Certificate, "good", &spec)
    };
    let own = |host: &str, fields: Value| certificate("own", host, &fields);
    let moved = "a.example from the valid certificate good to the self-signed certificate own";

    let config = Config::default().with_ops(&[good("*.example")]);
    let stored = expect(&config, own("a.example", json!({})), Refused(moved));
    expect(&stored, own("a.example", json!({})), Quiet);
    expect(
        &config,
        own("a.example", json!({"hosts": ["a.example"]})),
        Quiet,
    );
    expect(&config, own("a.example", mtls(&ca.pem)), Quiet);
    expect(&config, own("a.internal", json!({})), Quiet);

    let config = Config::default().with_ops(&[good("a.example"), own("a.example", json!({}))]);
    expect(&config, good("b.example"), Refused(moved));
    expect(&config, good("a.example"), Quiet);
    expect(&config, delete("good"), Quiet);
}

#[test]
fn a_second_default_gets_a_warning() {
    let default = json!({"default": true});
    let config = expect(
        &Config::default(),
        certificate("a", "a.example", &default),
        Quiet,
    );
    expect(
        &config,
        certificate("b", "b.example", &default),
        Warned("a is a default too"),
    );
}

#[test]
fn the_checks_of_a_change_look_only_at_the_hosts_of_its_certificates() {
    let before = Config::default().with_ops(&[
        certificate("a", "a.example", &json!({})),
        certificate("b", "b.example", &json!({})),
        certificate("devices", "*.devices.example", &mtls(&new_ca())),
    ]);
    let add = |host: &str| certificate("new", host, &json!({}));
    for (op, expected, touches_mtls) in [
        (add("c.example"), vec!["c.example"], false),
        (add("x.devices.example"), vec!["x.devices.example"], true),
        (
            certificate("a", "c.example", &json!({})),
            vec!["a.example", "c.example"],
            false,
        ),
        (
            certificate("k8s.p.a", "a.example", &json!({})),
            vec![],
            false,
        ),
        (delete("devices"), vec!["*.devices.example"], true),
        (route(&["a.example"], &[]), vec![], false),
    ] {
        let after = before.with_ops(&[op]);
        assert_eq!(
            Vec::from_iter(hosts::changed_hosts(&before, &after)),
            expected
        );
        assert_eq!(hosts::may_change_mtls(&before, &after), touches_mtls);
    }

    let after = before.with_ops(&[delete("a"), delete("b"), delete("devices")]);
    assert_eq!(after.certificate_hosts, Config::default().certificate_hosts);
}

//! TCP routes that take the TLS connections of protected hosts.

use super::*;

fn certificate(host: &str, has_mtls: bool) -> Op {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let mut spec = json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
    if has_mtls {
        spec["client"] = json!({"ca": made.cert.pem()});
    }
    put(Kind::Certificate, "tls", &spec)
}

fn tcp_route(hosts: &[&str]) -> Op {
    put(
        Kind::TcpRoute,
        "raw",
        &json!({"hosts": hosts, "upstream": "v"}),
    )
}

fn api(policies: &[&str]) -> Op {
    route_with(
        "api",
        json!({"hosts": ["api.example"], "policies": policies}),
    )
}

#[test]
fn a_tcp_route_must_not_take_a_protected_host() {
    let exact = certificate("api.example", false);
    let wildcard = certificate("*.example", false);
    for (tls, policies, hosts, expected) in [
        (&exact, &["keys"][..], &["api.example"][..], "api"),
        (&wildcard, &["keys"], &["*.example"], "api"),
        (
            &certificate("api.example", true),
            &[],
            &["api.example"],
            "api",
        ),
        (&exact, &["limit"], &["api.example"], ""),
        (&exact, &["keys"], &["*.example"], ""),
        (&exact, &["keys"], &[], ""),
        (&wildcard, &["keys"], &["db.example"], ""),
    ] {
        let before = config(&[delete(Kind::Route, "admin"), tls.clone(), api(policies)]);
        let actual = flag(&before, &[tcp_route(hosts)]);
        assert_eq!(actual, expected, "{policies:?} {hosts:?}");
    }
}

#[test]
fn an_edited_tcp_route_must_not_gain_a_protected_host() {
    let before = config(&[
        delete(Kind::Route, "admin"),
        api(&["keys"]),
        tcp_route(&["db.example"]),
    ]);
    for (host, expected) in [
        ("api.example", "api"),
        ("*.example", "api"),
        ("a.api.example", ""),
    ] {
        // A change of many hosts is searched in another way.
        for count in [1, 100] {
            let others = Vec::from_iter((0..count).map(|index| format!("h{index}.test")));
            let mut hosts = vec!["db.example", host];
            hosts.extend(others.iter().map(String::as_str));
            assert_eq!(flag(&before, &[tcp_route(&hosts)]), expected, "{host}");
        }
    }
}

#[test]
fn a_deleted_certificate_must_not_open_a_host_beside_a_change_of_another_tcp_route() {
    let before = config(&[
        delete(Kind::Route, "admin"),
        certificate("api.example", false),
        api(&["keys"]),
        tcp_route(&["*.example"]),
    ]);
    let spec = json!({"hosts": ["db.test"], "upstream": "v"});
    let ops = [
        put(Kind::TcpRoute, "other", &spec),
        delete(Kind::Certificate, "tls"),
    ];
    assert_eq!(flag(&before, &ops[..1]), "");
    assert_eq!(flag(&before, &ops), "api");
}

#[test]
fn a_route_for_all_hosts_keeps_only_the_hosts_that_a_certificate_names() {
    for (host, expected) in [("db.example", "admin"), ("*.example", ""), ("a.test", "")] {
        let before = config(&[certificate(host, false)]);
        assert_eq!(flag(&before, &[tcp_route(&["db.example"])]), expected);
    }
}

#[test]
fn a_deleted_certificate_must_not_leave_a_protected_host_to_a_tcp_route() {
    let deletion = [delete(Kind::Certificate, "tls")];
    for (hosts, expected) in [
        (&["*.example"][..], "api"),
        (&[], "api"),
        (&["db.example"], ""),
    ] {
        let before = config(&[
            delete(Kind::Route, "admin"),
            certificate("api.example", false),
            api(&["keys"]),
            tcp_route(hosts),
        ]);
        assert_eq!(flag(&before, &deletion), expected, "{hosts:?}");
    }
}

#[test]
fn a_new_protection_on_the_host_of_a_tcp_route_is_a_gap_and_an_old_one_is_not() {
    let empty = config(&[delete(Kind::Route, "admin")]);
    let raw = tcp_route(&["api.example"]);
    assert_eq!(flag(&empty, &[api(&["keys"]), raw.clone()]), "api");

    let before = empty.with_ops(&[raw]);
    assert_eq!(flag(&before, &[api(&["keys"])]), "api");
    assert_eq!(flag(&before, &[api(&[])]), "");
    let wide = json!({"hosts": ["*.example"], "policies": ["keys"]});
    assert_eq!(flag(&before, &[route_with("wide", wide)]), "wide");
    let plain =
        json!({"hosts": ["api.example"], "match": [{"scheme": "http"}], "policies": ["keys"]});
    assert_eq!(flag(&before, &[route_with("plain", plain)]), "");
    let before = before.with_ops(&[api(&["keys"])]);
    assert_eq!(flag(&before, &[api(&["keys", "limit"])]), "");
}

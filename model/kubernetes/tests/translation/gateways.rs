//! Listeners, their hosts, and the attachment of routes.

use model::Kind;
use serde_json::{Value, json};

use crate::cluster::{Cluster, condition, gateway, http, https, object, orders, route, secret};

#[test]
fn an_invalid_listener_has_the_reason_of_the_gateway_api() {
    for (field, value, kind, expected) in [
        ("port", json!(8443), "Accepted", "False PortUnavailable"),
        (
            "tls",
            json!({"options": {"a.example/min-version": "1.3"}}),
            "Accepted",
            "False UnsupportedValue",
        ),
        (
            "protocol",
            json!("UDP"),
            "Accepted",
            "False UnsupportedProtocol",
        ),
        (
            "protocol",
            json!("TLS"),
            "Accepted",
            "False UnsupportedValue",
        ),
        (
            "allowedRoutes",
            json!({"kinds": [{"kind": "TLSRoute"}]}),
            "ResolvedRefs",
            "False InvalidRouteKinds",
        ),
        (
            "tls",
            json!({"certificateRefs": [{"name": "missing"}]}),
            "ResolvedRefs",
            "False InvalidCertificateRef",
        ),
        (
            "tls",
            json!({"certificateRefs": [{"name": "a", "namespace": "b"}]}),
            "ResolvedRefs",
            "False RefNotPermitted",
        ),
    ] {
        let mut cluster = Cluster::new();
        let mut listener = https("", "site");
        listener[field] = value;
        let gateway = gateway("shop/main", json!([listener]));
        cluster.apply(&[gateway.clone(), secret("shop/site")]);
        assert_eq!(
            condition(&cluster.status(&gateway)["listeners"][0], kind),
            expected
        );
    }
}

#[test]
fn a_listener_serves_its_valid_certificates_while_a_secret_is_missing() {
    for names in [["site", "missing"], ["missing", "site"]] {
        let mut listener = https("", "site");
        listener["tls"]["certificateRefs"] = json!([{"name": names[0]}, {"name": names[1]}]);
        let gateway = gateway("shop/main", json!([listener]));
        let route = route("shop/a", json!([{"backendRefs": [orders()]}]));
        let mut cluster = Cluster::new();
        cluster.apply(&[gateway.clone(), route.clone(), secret("shop/site")]);

        let status = cluster.status(&gateway);
        assert_eq!(
            condition(&status["listeners"][0], "ResolvedRefs"),
            "False InvalidCertificateRef"
        );
        for owner in [
            &status["listeners"][0],
            &cluster.status(&route)["parents"][0],
        ] {
            assert_eq!(condition(owner, "Programmed"), "True Programmed");
        }
        assert_eq!(
            cluster.generated(Kind::Certificate, "shop.site")["hosts"],
            json!(["*.shop.example", "a.example", "b.example"])
        );
    }
}

#[test]
fn a_route_that_fits_no_listener_is_not_served() {
    for (path, parent, hostname, reason) in [
        (
            "shop/a",
            json!({"name": "main", "sectionName": "other"}),
            "a.example",
            "NoMatchingParent",
        ),
        (
            "other/a",
            json!({"name": "main", "namespace": "shop"}),
            "a.example",
            "NotAllowedByListeners",
        ),
        (
            "shop/a",
            json!({"name": "main"}),
            "a.test",
            "NoMatchingListenerHostname",
        ),
    ] {
        let mut cluster = Cluster::new();
        let gateway = gateway("shop/main", json!([http("*.example")]));
        let route = object(
            "HTTPRoute",
            path,
            json!({"parentRefs": [parent], "hostnames": [hostname]}),
        );
        cluster.apply(&[gateway.clone(), route.clone()]);
        assert_eq!(
            condition(&cluster.status(&route)["parents"][0], "Accepted"),
            format!("False {reason}")
        );
        assert_eq!(
            cluster.status(&gateway)["listeners"][0]["attachedRoutes"],
            0
        );
        assert!(cluster.translation.objects.is_empty());
    }
}

#[test]
fn the_oldest_gateway_owns_a_host_also_without_its_certificate() {
    let mut cluster = Cluster::new();
    let mut oldest = gateway("shop/z", json!([https("a.example", "missing")]));
    oldest["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
    let rival = gateway("shop/rival", json!([https("a.example", "rival")]));
    let main = gateway("shop/main", json!([https("", "site")]));
    let route = route("shop/a", json!([{"backendRefs": [orders()]}]));
    cluster.apply(&[
        oldest,
        rival.clone(),
        main,
        route,
        secret("shop/site"),
        secret("shop/rival"),
    ]);

    assert_eq!(
        condition(&cluster.status(&rival)["listeners"][0], "Conflicted"),
        "True HostnameConflict"
    );
    assert_eq!(
        cluster.generated(Kind::Certificate, "shop.rival"),
        Value::Null
    );
    assert_eq!(
        cluster.generated(Kind::Certificate, "shop.site")["hosts"],
        json!(["*.shop.example", "b.example"])
    );
    assert_eq!(
        cluster.generated(Kind::Route, "shop.a.http-0")["kubernetes"]["listeners"],
        json!([
            {"listener": "proxy-tls", "hostname": "a.example"},
            {"listener": "proxy-tls", "attached": true},
        ])
    );
}

#[test]
fn an_internal_gateway_is_not_served_and_takes_no_host_from_a_recreated_one() {
    let scheme = json!({"service.beta.kubernetes.io/aws-load-balancer-scheme": "internal"});
    for (part, field, value) in [
        ("spec", "infrastructure", json!({"annotations": scheme})),
        (
            "spec",
            "infrastructure",
            json!({"labels": {"pool": "office"}}),
        ),
        ("metadata", "annotations", scheme.clone()),
    ] {
        let mut internal = gateway("shop/internal", json!([http("")]));
        internal["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
        internal[part][field] = value;
        let private = object(
            "HTTPRoute",
            "shop/private",
            json!({"parentRefs": [{"name": "internal"}]}),
        );

        let mut cluster = Cluster::new();
        cluster.apply(&[internal.clone(), private, route("shop/public", json!([{}]))]);
        assert_eq!(
            condition(&cluster.status(&internal), "Accepted"),
            "False Invalid"
        );
        assert!(
            cluster
                .generated(Kind::Route, "shop.private.http-0")
                .is_null()
        );
        assert!(
            cluster
                .generated(Kind::Route, "shop.public.http-0")
                .is_object()
        );
    }
}

#[test]
fn the_status_of_a_gateway_names_its_ignored_fields() {
    let mut main = gateway("shop/main", json!([http("")]));
    main["spec"]["tls"] = json!({"backend": {"clientCertificateRef": {"name": "a"}}});
    let mut cluster = Cluster::new();
    cluster.apply(std::slice::from_ref(&main));

    let status = cluster.status(&main);
    assert_eq!(condition(&status, "Accepted"), "True Accepted");
    assert!(
        status.to_string().contains("tls.backend is not supported"),
        "{status}"
    );
}

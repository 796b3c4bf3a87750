//! Listeners, their hosts, and the attachment of routes.

use model::Kind;
use serde_json::{Value, json};

use crate::cluster::{Cluster, condition, gateway, http, https, object, orders, route, secret};

#[test]
fn an_invalid_listener_has_the_reason_of_the_gateway_api() {
    for (field, value, kind, expected) in [
        ("port", json!(8443), "Accepted", "False PortUnavailable"),
        ("protocol", json!("UDP"), "Accepted", "False UnsupportedProtocol"),
        ("protocol", json!("TLS"), "Accepted", "False UnsupportedValue"),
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
        let (mut cluster, mut listener) = (Cluster::new(), https("", "site"));
        listener[field] = value;
        let gateway = gateway("shop/main", json!([listener]));
        cluster.apply(&[gateway.clone(), secret("shop/site")]);
        assert_eq!(condition(&cluster.status(&gateway)["listeners"][0], kind), expected);
    }
}

#[test]
fn a_route_that_fits_no_listener_is_not_served() {
    for (path, parent, hostname, reason) in [
        ("shop/a", json!({"name": "main", "sectionName": "other"}), "a.example", "NoMatchingParent"),
        ("other/a", json!({"name": "main", "namespace": "shop"}), "a.example", "NotAllowedByListeners"),
        ("shop/a", json!({"name": "main"}), "a.test", "NoMatchingListenerHostname"),
    ] {
        let (mut cluster, gateway) = (Cluster::new(), gateway("shop/main", json!([http("*.example")])));
        let route = object("HTTPRoute", path, json!({"parentRefs": [parent], "hostnames": [hostname]}));
        cluster.apply(&[gateway.clone(), route.clone()]);
        assert_eq!(condition(&cluster.status(&route)["parents"][0], "Accepted"), format!("False {reason}"));
        assert_eq!(cluster.status(&gateway)["listeners"][0]["attachedRoutes"], 0);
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
    cluster.apply(&[oldest, rival.clone(), main, route, secret("shop/site"), secret("shop/rival")]);

    assert_eq!(condition(&cluster.status(&rival)["listeners"][0], "Conflicted"), "True HostnameConflict");
    assert_eq!(cluster.generated(Kind::Certificate, "shop.rival"), Value::Null);
    assert_eq!(
        cluster.generated(Kind::Certificate, "shop.site")["hosts"],
        json!(["*.shop.example", "b.example"])
    );
    assert_eq!(
        cluster.generated(Kind::Route, "shop.a.http-0")["kubernetes"]["listeners"],
        json!([{"listener": "proxy-tls", "hostname": "a.example"}, {"listener": "proxy-tls", "attached": true}])
    );
}

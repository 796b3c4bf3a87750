//! Listeners for the hosts of teams.

use kubernetes::{Gaps, ResourceKind};
use model::{Kind, Name};
use serde_json::{Value, json};

use crate::cluster::{
    Cluster, condition, gateway, http, https, key, object, orders, passthrough, secret, service,
};

const ACCEPTED: &str = "True Accepted";
const REFUSED: &str = "False HostnameNotPermitted";
const CLASS: &str = "/spec/gatewayClassName";
const HOSTNAME: &str = "/spec/listeners/0/hostname";
const LISTENER_NAME: &str = "/spec/listeners/0/name";
const SECRET_NAME: &str = "/spec/listeners/0/tls/certificateRefs/0/name";

/// The certificate of [`secret`] names `a.example`.
fn add_teams(cluster: &mut Cluster) {
    let pay = json!({
        "owns": ["a.example", "*.pay.test", "api.test/pay", "web.test/pay", "pay.web.test"],
        "namespaces": ["prod/pay", "east/other"],
    });
    let web = json!({"owns": ["web.test", "*.web.test"], "namespaces": ["prod/web"]});
    cluster.put(Kind::Team, "pay", &pay);
    cluster.put(Kind::Team, "web", &web);
}

/// The platform has the namespaces `gateway` and `infra`.
fn cluster_with_teams() -> Cluster {
    let mut cluster = Cluster::new();
    let controller = json!({"service": "gateway/phalanx", "platform_namespaces": ["infra"]});
    let registry = json!({"type": "kubernetes", "gateway_api": controller});
    cluster.put(Kind::Registry, "prod", &registry);
    add_teams(&mut cluster);
    cluster
}

/// Returns the Gateway `NAMESPACE/edge`, which allows the routes of all namespaces.
fn edge(namespace: &str, mut listener: Value) -> Value {
    listener["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    gateway(&format!("{namespace}/edge"), json!([listener]))
}

fn older(mut gateway: Value) -> Value {
    gateway["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
    gateway
}

/// Returns a route for `a.example` on the Gateway `edge` of a namespace.
fn route_on(kind: &str, path: &str, namespace: &str) -> Value {
    let spec = json!({
        "parentRefs": [{"name": "edge", "namespace": namespace}],
        "hostnames": ["a.example"],
        "rules": [{"backendRefs": [orders()]}],
    });
    object(kind, path, spec)
}

fn accepted(cluster: &Cluster, gateway: &Value) -> String {
    condition(&cluster.status(gateway)["listeners"][0], "Accepted")
}

/// Writes the status of a Gateway as the controller does, and returns the Gateway with it.
fn write_status(cluster: &mut Cluster, gateway: &Value) -> Value {
    let mut written = gateway.clone();
    written["status"] = cluster.status(gateway);
    cluster.apply_as_new_leader(std::slice::from_ref(&written));
    written
}

/// Returns a cluster in which `other/edge` was accepted for `*.example` before the teams existed,
/// and that Gateway with its status.
fn cluster_with_kept_listener() -> (Cluster, Value) {
    let shared = edge("other", https("*.example", "site"));
    let mut cluster = Cluster::new();
    cluster.apply(&[shared.clone(), secret("other/site")]);
    let shared = write_status(&mut cluster, &shared);
    add_teams(&mut cluster);
    (cluster, shared)
}

/// Returns the next generation of a Gateway, with a new value at a JSON pointer. As in Kubernetes,
/// the status stays.
fn edited(gateway: &Value, pointer: &str, value: &str) -> Value {
    let generation = gateway["metadata"]["generation"].as_u64().unwrap_or(1);
    let mut next = gateway.clone();
    next["metadata"]["generation"] = json!(generation + 1);
    *next.pointer_mut(pointer).unwrap() = json!(value);
    next
}

/// Returns a cluster in which the route `other/a` is served on the Gateway `own`, and also names
/// the refused Gateway `foreign`.
fn cluster_with_route_on_both(own: &Value, foreign: &Value) -> Cluster {
    let mut route = route_on("HTTPRoute", "other/a", "other");
    route["spec"]["parentRefs"] = json!([
        {"name": "edge", "namespace": own["metadata"]["namespace"]},
        {"name": "edge"},
    ]);
    let mut cluster = cluster_with_teams();
    cluster.apply(&[own.clone(), foreign.clone(), route]);
    assert!(cluster.generated(Kind::Route, "other.a.http-0").is_object());

    write_status(&mut cluster, own);
    write_status(&mut cluster, foreign);
    cluster
}

#[test]
fn a_listener_for_a_host_of_a_team_needs_that_team_or_the_platform() {
    let mut cluster = cluster_with_teams();
    for (namespace, hostname, expected) in [
        // An exact name. `other` is the team's only in another registry.
        ("pay", "a.example", ACCEPTED),
        ("web", "a.example", REFUSED),
        ("other", "a.example", REFUSED),
        ("other", "b.example", ACCEPTED),
        // A team's wildcard, and the names in it.
        ("pay", "*.pay.test", ACCEPTED),
        ("pay", "a.b.pay.test", ACCEPTED),
        ("other", "*.pay.test", REFUSED),
        ("other", "*.b.pay.test", REFUSED),
        ("other", "a.b.pay.test", REFUSED),
        ("other", "pay.test", ACCEPTED),
        // A team's host in the wildcard of another team.
        ("pay", "pay.web.test", ACCEPTED),
        ("web", "pay.web.test", REFUSED),
        ("web", "*.web.test", REFUSED),
        ("web", "www.web.test", ACCEPTED),
        // Shared hosts.
        ("pay", "api.test", REFUSED),
        ("other", "api.test", REFUSED),
        ("web", "web.test", REFUSED),
        ("infra", "api.test", ACCEPTED),
        // Wider listeners.
        ("pay", "*.example", ACCEPTED),
        ("other", "*.example", REFUSED),
        ("other", "*.a.example", ACCEPTED),
        ("pay", "", REFUSED),
        ("other", "", REFUSED),
        ("infra", "", ACCEPTED),
        ("gateway", "*.example", ACCEPTED),
    ] {
        for listener in [
            http(hostname),
            https(hostname, "site"),
            passthrough(hostname),
        ] {
            let gateway = edge(namespace, listener);
            cluster.apply(std::slice::from_ref(&gateway));
            assert_eq!(accepted(&cluster, &gateway), expected, "{gateway}");
            cluster.objects.remove(&key(&gateway));
        }
    }
}

#[test]
fn a_refused_listener_takes_no_certificate_no_requests_and_no_hostname() {
    for hostname in ["a.example", "*.example", ""] {
        let mut cluster = cluster_with_teams();
        cluster.apply(&[
            edge("pay", https("*.example", "site")),
            route_on("HTTPRoute", "pay/a", "pay"),
            secret("pay/site"),
        ]);
        let before = cluster.translation.objects.clone();
        assert!(cluster.generated(Kind::Route, "pay.a.http-0").is_object());

        cluster.apply_as_new_leader(&[
            older(edge("other", https(hostname, "site"))),
            route_on("HTTPRoute", "other/a", "other"),
            secret("other/site"),
        ]);
        assert_eq!(cluster.translation.objects, before, "{hostname}");
    }
}

#[test]
fn a_refused_listener_names_the_way_out_and_holds_back_no_other() {
    let mut cluster = cluster_with_teams();
    let listeners = json!([http("*.example"), https("b.example", "site")]);
    let both = gateway("other/edge", listeners);
    cluster.apply(&[both.clone(), secret("other/site")]);

    let status = cluster.status(&both);
    let refused = status["listeners"][0].to_string();
    assert!(refused.contains("requests for a.example"), "{refused}");
    assert!(refused.contains("platform_namespaces"), "{refused}");
    assert_eq!(condition(&status, "Programmed"), "True Programmed");
    assert_eq!(
        cluster.generated(Kind::Certificate, "other.site")["hosts"],
        json!(["b.example"])
    );
}

#[test]
fn a_served_listener_stays_when_a_team_gets_its_host() {
    for (listener, user) in [
        (http("*.example"), route_on("HTTPRoute", "pay/a", "other")),
        (
            passthrough("a.example"),
            route_on("TLSRoute", "pay/a", "other"),
        ),
        (https("*.example", "site"), secret("other/site")),
        (https("", "site"), secret("other/site")),
    ] {
        let shared = edge("other", listener);
        let mut cluster = Cluster::new();
        cluster.apply(&[shared.clone(), user, service("pay/orders")]);
        write_status(&mut cluster, &shared);
        let before = cluster.translation.objects.clone();

        add_teams(&mut cluster);
        assert_eq!(cluster.translation.objects, before, "{shared}");
        assert_eq!(accepted(&cluster, &shared), ACCEPTED, "{shared}");
        let status = cluster.status(&shared).to_string();
        assert!(status.contains("accepted only because"), "{status}");
    }
}

#[test]
fn a_served_listener_survives_a_renamed_route_but_gets_no_other_hostname() {
    let shared = edge("other", http("*.example"));
    let route = route_on("HTTPRoute", "pay/a", "other");
    let mut cluster = Cluster::new();
    cluster.apply(&[shared.clone(), route.clone()]);
    let shared = write_status(&mut cluster, &shared);
    add_teams(&mut cluster);

    cluster.objects.remove(&key(&route));
    cluster.apply_as_new_leader(&[route_on("HTTPRoute", "pay/b", "other")]);
    assert_eq!(accepted(&cluster, &shared), ACCEPTED);

    cluster.apply_as_new_leader(&[edited(&shared, HOSTNAME, "a.example")]);
    assert_eq!(accepted(&cluster, &shared), REFUSED);
}

#[test]
fn nothing_changes_while_the_routes_of_a_served_listener_cannot_be_listed() {
    let route = route_on("HTTPRoute", "pay/a", "other");
    let mut cluster = Cluster::new();
    let shared = edge("other", http("*.example"));
    cluster.apply(&[shared.clone(), route.clone()]);
    write_status(&mut cluster, &shared);
    add_teams(&mut cluster);

    cluster.objects.remove(&key(&route));
    let scopes = [(ResourceKind::HttpRoute, None)];
    let gaps = Gaps::new(&scopes, &Name::new("prod").unwrap(), &cluster.config());
    let mut translator = cluster.phalanx.translator();
    let translation = translator.translate_with_gaps(&cluster.objects, &gaps, &cluster.phalanx);
    let objects = &translation.as_ref().unwrap().objects;
    assert!(!objects.is_empty());
    assert_eq!(*objects, cluster.translation.objects);
}

#[test]
fn a_kept_listener_survives_edits_that_are_faster_than_its_status() {
    let (mut cluster, shared) = cluster_with_kept_listener();
    let renamed = edited(&shared, LISTENER_NAME, "web");
    let rotated = edited(&renamed, SECRET_NAME, "new");
    cluster.apply(&[renamed, rotated.clone(), secret("other/new")]);
    assert_eq!(accepted(&cluster, &shared), ACCEPTED);
    let certificate = cluster.generated(Kind::Certificate, "other.new");
    assert!(certificate.is_object());

    // A new leader has only the status.
    let written = write_status(&mut cluster, &rotated);
    cluster.objects.remove(&key(&shared));
    cluster.apply_as_new_leader(&[written]);
    assert_eq!(accepted(&cluster, &shared), ACCEPTED);
}

#[test]
fn an_outdated_status_gives_a_new_leader_no_reason_to_accept_a_listener() {
    let (mut cluster, shared) = cluster_with_kept_listener();
    cluster.objects.remove(&key(&shared));
    cluster.apply_as_new_leader(&[edited(&shared, HOSTNAME, "a.example")]);
    assert_eq!(accepted(&cluster, &shared), REFUSED);
}

#[test]
fn a_kept_listener_does_not_return_from_another_hostname_or_class() {
    for (pointer, away, back) in [
        (HOSTNAME, "b.example", "*.example"),
        (CLASS, "unknown", "phalanx"),
    ] {
        let (mut cluster, shared) = cluster_with_kept_listener();
        let left = edited(&shared, pointer, away);
        let returned = edited(&left, pointer, back);
        cluster.apply(&[left, returned]);
        assert_eq!(accepted(&cluster, &shared), REFUSED, "{pointer}");
    }
}

#[test]
fn a_gateway_that_is_created_again_keeps_no_listener() {
    // A new list can show the new Gateway without the deletion of the old one.
    let (mut cluster, mut shared) = cluster_with_kept_listener();
    shared["metadata"]["uid"] = json!("second");
    shared["status"] = Value::Null;
    cluster.apply(std::slice::from_ref(&shared));
    assert_eq!(accepted(&cluster, &shared), REFUSED);
}

#[test]
fn a_route_on_both_gateways_passes_on_no_hostname_when_the_owner_leaves() {
    let own = edge("pay", http("a.example"));
    let foreign = edge("other", http("a.example"));
    let mut cluster = cluster_with_route_on_both(&own, &foreign);

    cluster.objects.remove(&key(&own));
    cluster.apply_as_new_leader(&[]);
    assert_eq!(accepted(&cluster, &foreign), REFUSED);
    assert!(cluster.generated(Kind::Route, "other.a.http-0").is_null());
}

#[test]
fn the_only_route_of_a_newer_owner_takes_no_hostname_to_a_foreign_gateway() {
    let own = edge("pay", http("a.example"));
    let foreign = older(edge("other", http("a.example")));
    let mut cluster = cluster_with_route_on_both(&own, &foreign);

    cluster.apply_as_new_leader(&[route_on("HTTPRoute", "other/a", "other")]);
    assert_eq!(accepted(&cluster, &foreign), REFUSED);
    assert_eq!(accepted(&cluster, &own), ACCEPTED);
}

#[test]
fn a_route_on_both_gateways_takes_no_wildcard_that_is_wider_than_the_hosts_of_its_team() {
    let own = edge("pay", http("*.example"));
    let foreign = older(edge("other", http("*.example")));
    let cluster = cluster_with_route_on_both(&own, &foreign);
    assert_eq!(accepted(&cluster, &foreign), REFUSED);
    assert_eq!(accepted(&cluster, &own), ACCEPTED);
}

#[test]
fn a_foreign_listener_does_not_inherit_the_hostname_of_a_deleted_gateway() {
    let own = edge("pay", https("a.example", "site"));
    let mut listener = https("a.example", "site");
    listener["tls"]["certificateRefs"][0]["namespace"] = json!("pay");
    let foreign = edge("other", listener);
    let mut cluster = cluster_with_teams();
    cluster.apply(&[
        own.clone(),
        secret("pay/site"),
        route_on("HTTPRoute", "pay/a", "pay"),
        foreign.clone(),
        route_on("HTTPRoute", "other/a", "other"),
    ]);

    cluster.objects.remove(&key(&own));
    cluster.apply_as_new_leader(&[]);
    assert_eq!(accepted(&cluster, &foreign), REFUSED);
}

#[test]
fn a_route_that_moves_to_a_foreign_gateway_does_not_take_the_hostname_along() {
    for owner in ["infra", "pay"] {
        let own = edge(owner, http("a.example"));
        let mut cluster = cluster_with_teams();
        cluster.apply(&[
            own.clone(),
            route_on("HTTPRoute", "pay/a", owner),
            route_on("HTTPRoute", "other/a", owner),
        ]);

        let foreign = older(edge("other", http("a.example")));
        cluster.apply_as_new_leader(&[foreign.clone(), route_on("HTTPRoute", "other/a", "other")]);
        assert_eq!(accepted(&cluster, &foreign), REFUSED, "{owner}");
        assert_eq!(accepted(&cluster, &own), ACCEPTED, "{owner}");
    }
}

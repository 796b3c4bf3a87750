//! Listeners for the hosts of teams.

use kubernetes::{Gaps, ResourceKind};
use model::{Kind, Name};
use serde_json::{Value, json};

use crate::cluster::{
    Cluster, GROUP, condition, gateway, http, https, key, object, orders, passthrough, secret,
    service,
};

const ACCEPTED: &str = "True Accepted";
const REFUSED: &str = "False HostnameNotPermitted";
const CLASS: &str = "/spec/gatewayClassName";
const HOSTNAME: &str = "/spec/listeners/0/hostname";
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

fn cluster_at_level(level: u32) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.phalanx.feature_level = level;
    cluster.apply_as_new_leader(&[]);
    cluster
}

/// The platform has the namespaces `gateway` and `infra`.
fn cluster_with_teams() -> Cluster {
    let mut cluster = cluster_at_level(4);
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

/// Returns a Gateway with a status that calls its listener accepted.
fn with_forged_status(gateway: &Value) -> Value {
    let conditions = json!([{"type": "Accepted", "status": "True", "observedGeneration": 1}]);
    let name = &gateway["spec"]["listeners"][0]["name"];
    let mut forged = gateway.clone();
    forged["status"] = json!({
        "conditions": conditions,
        "listeners": [{"name": name, "conditions": conditions}],
    });
    forged
}

/// Writes the translated status to a Gateway, as the controller does. Returns the stored Gateway.
fn write_status(cluster: &mut Cluster, gateway: &Value) -> Value {
    let mut written = gateway.clone();
    written["status"] = cluster.status(gateway);
    cluster.objects.put(key(&written), &written);
    written
}

/// Returns listeners for the namespace `other`, each with the objects that it serves.
fn served_listeners() -> Vec<(Value, Vec<Value>)> {
    let route = route_on("HTTPRoute", "pay/a", "other");
    let tls_route = route_on("TLSRoute", "pay/a", "other");
    let site = secret("other/site");
    vec![
        (http("a.example"), vec![route.clone()]),
        (http("*.example"), vec![route.clone()]),
        (passthrough("a.example"), vec![tls_route]),
        (https("*.example", "site"), vec![route, site.clone()]),
        (https("*.example", "site"), vec![site.clone()]),
        (https("", "site"), vec![site]),
    ]
}

/// Returns a cluster in which a Gateway served these objects before the teams existed.
fn cluster_with_kept_listener(level: u32, gateway: &Value, served: &[Value]) -> Cluster {
    let mut cluster = cluster_at_level(level);
    cluster.apply(&[gateway.clone(), service("pay/orders")]);
    cluster.apply(served);
    write_status(&mut cluster, gateway);
    let before = cluster.translation.objects.clone();

    add_teams(&mut cluster);
    assert_eq!(cluster.translation.objects, before, "{gateway}");
    cluster
}

/// Returns a Gateway with a new value at a JSON pointer.
fn edited(gateway: &Value, pointer: &str, value: &str) -> Value {
    let mut next = gateway.clone();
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
fn a_forged_status_takes_no_host() {
    for level in [3, 4] {
        for (listener, served) in served_listeners() {
            let mut cluster = cluster_at_level(level);
            add_teams(&mut cluster);
            let forged = with_forged_status(&edge("other", listener));
            cluster.apply(&served);
            cluster.apply_as_new_leader(std::slice::from_ref(&forged));
            assert_eq!(accepted(&cluster, &forged), REFUSED, "{level} {forged}");
            assert!(cluster.translation.objects.is_empty(), "{level} {forged}");
        }
    }
}

#[test]
fn a_served_listener_stays_when_a_team_gets_its_host() {
    for level in [3, 4] {
        for (listener, served) in served_listeners() {
            let shared = edge("other", listener);
            let cluster = cluster_with_kept_listener(level, &shared, &served);
            assert_eq!(accepted(&cluster, &shared), ACCEPTED, "{level} {shared}");
            let status = cluster.status(&shared).to_string();
            assert!(status.contains("accepted only"), "{status}");
        }
    }
}

#[test]
fn only_a_recorded_listener_survives_a_restore_without_statuses() {
    for level in [3, 4] {
        for (listener, served) in served_listeners() {
            let mut shared = edge("other", listener);
            let mut cluster = cluster_with_kept_listener(level, &shared, &served);
            let before = cluster.translation.objects.clone();

            shared["metadata"]["uid"] = json!("restored");
            cluster.objects.remove(&key(&shared));
            cluster.apply_as_new_leader(std::slice::from_ref(&shared));

            let has_route = served.iter().any(|object| object["kind"] != "Secret");
            if level == 4 && has_route {
                assert_eq!(accepted(&cluster, &shared), ACCEPTED, "{level} {shared}");
                assert_eq!(cluster.translation.objects, before, "{level} {shared}");
            } else {
                assert_eq!(accepted(&cluster, &shared), REFUSED, "{level} {shared}");
            }
        }
    }
}

#[test]
fn at_level_3_an_outdated_status_counts_only_if_the_edit_was_watched() {
    for (was_watched, expected) in [(true, ACCEPTED), (false, REFUSED)] {
        let shared = edge("other", http("*.example"));
        let route = route_on("HTTPRoute", "pay/a", "other");
        let mut cluster = cluster_with_kept_listener(3, &shared, &[route]);

        let mut next = write_status(&mut cluster, &shared);
        next["metadata"]["generation"] = json!(2);
        if !was_watched {
            cluster.objects.remove(&key(&shared));
        }
        cluster.apply_as_new_leader(&[next]);
        assert_eq!(accepted(&cluster, &shared), expected, "{was_watched}");
    }
}

#[test]
fn writing_the_status_of_a_kept_listener_changes_no_status() {
    let shared = edge("other", http("*.example"));
    let route = route_on("HTTPRoute", "pay/a", "other");
    let mut cluster = cluster_with_kept_listener(3, &shared, &[route]);

    let written = write_status(&mut cluster, &shared);
    cluster.apply_as_new_leader(&[]);
    assert_eq!(cluster.status(&shared), written["status"]);
}

#[test]
fn routes_record_the_namespace_of_a_kept_listener_only_from_level_4() {
    let shared = edge("other", http("*.example"));
    let route = route_on("HTTPRoute", "pay/a", "other");
    let mut cluster = cluster_with_kept_listener(3, &shared, &[route]);
    let recorded = |cluster: &Cluster| {
        cluster.generated(Kind::Route, "pay.a.http-0")["kubernetes"]["listeners"].clone()
    };
    let mut expected = json!([{"listener": "proxy", "hostname": "*.example", "attached": true}]);
    assert_eq!(recorded(&cluster), expected);

    cluster.phalanx.feature_level = 4;
    expected[0]["namespace"] = json!("other");
    // The first leader reads the routes of level 3, and the second reads those of the first.
    for _ in 0..2 {
        cluster.apply_as_new_leader(&[]);
        assert_eq!(recorded(&cluster), expected);
    }
}

#[test]
fn a_kept_listener_survives_a_renamed_route() {
    for level in [3, 4] {
        let shared = edge("other", http("*.example"));
        let route = route_on("HTTPRoute", "pay/a", "other");
        let mut cluster = cluster_with_kept_listener(level, &shared, std::slice::from_ref(&route));

        cluster.objects.remove(&key(&route));
        cluster.apply_as_new_leader(&[route_on("HTTPRoute", "pay/b", "other")]);
        assert_eq!(accepted(&cluster, &shared), ACCEPTED, "{level}");
    }
}

#[test]
fn a_kept_listener_survives_a_secret_that_is_missing_for_a_while() {
    let shared = edge("other", https("*.example", "site"));
    let mut cluster = cluster_with_kept_listener(4, &shared, &[secret("other/site")]);

    cluster.apply(&[edited(&shared, SECRET_NAME, "new")]);
    assert!(cluster.translation.objects.is_empty());
    cluster.apply(&[secret("other/new")]);
    assert!(
        cluster
            .generated(Kind::Certificate, "other.new")
            .is_object()
    );
}

#[test]
fn a_kept_wildcard_gives_no_other_hostname_and_no_other_protocol() {
    let route = route_on("HTTPRoute", "pay/a", "other");
    for level in [3, 4] {
        for (kept, wanted) in [
            (http("*.example"), http("a.example")),
            (http("*.example"), http("")),
            (http("*.example"), https("*.example", "site")),
            (https("*.example", "site"), https("a.example", "site")),
            (https("", "site"), https("a.example", "site")),
            (https("*.example", "site"), passthrough("*.example")),
        ] {
            let served = [route.clone(), secret("other/site")];
            let mut cluster = cluster_with_kept_listener(level, &edge("other", kept), &served);
            let changed = with_forged_status(&edge("other", wanted));
            cluster.apply_as_new_leader(std::slice::from_ref(&changed));
            assert_eq!(accepted(&cluster, &changed), REFUSED, "{level} {changed}");
        }
    }
}

#[test]
fn a_kept_listener_does_not_return_from_another_hostname_or_class() {
    for (pointer, away) in [(HOSTNAME, "b.example"), (CLASS, "unknown")] {
        let shared = edge("other", http("*.example"));
        let route = route_on("HTTPRoute", "pay/a", "other");
        let mut cluster = cluster_with_kept_listener(4, &shared, &[route]);
        cluster.apply_as_new_leader(&[edited(&shared, pointer, away)]);
        cluster.apply_as_new_leader(std::slice::from_ref(&shared));
        assert_eq!(accepted(&cluster, &shared), REFUSED, "{pointer}");
    }
}

#[test]
fn a_kept_listener_passes_to_a_second_gateway_only_within_its_namespace() {
    for (namespace, expected) in [("other", ACCEPTED), ("web", REFUSED)] {
        let first = edge("other", http("*.example"));
        let second = gateway(&format!("{namespace}/second"), json!([http("*.example")]));
        let mut route = route_on("HTTPRoute", "pay/a", "other");
        let mut cluster = cluster_with_kept_listener(4, &first, std::slice::from_ref(&route));

        route["spec"]["parentRefs"] = json!([{"name": "second", "namespace": namespace}]);
        cluster.objects.remove(&key(&first));
        cluster.apply_as_new_leader(&[second.clone(), route]);
        assert_eq!(accepted(&cluster, &second), expected, "{namespace}");
    }
}

#[test]
fn a_secret_that_the_platform_serves_gives_its_namespace_no_listener() {
    let mut listener = https("*.example", "site");
    listener["tls"]["certificateRefs"] =
        json!([{"name": "site"}, {"name": "site", "namespace": "other"}]);
    let grant = json!({
        "from": [{"group": GROUP, "kind": "Gateway", "namespace": "infra"}],
        "to": [{"group": "", "kind": "Secret"}],
    });
    let mut cluster = cluster_with_teams();
    cluster.apply(&[
        edge("infra", listener),
        object("ReferenceGrant", "other/infra", grant),
        secret("infra/site"),
        secret("other/site"),
    ]);
    let hosts = &cluster.generated(Kind::Certificate, "other.site")["hosts"];
    assert_eq!(*hosts, json!(["*.shop.example", "a.example", "b.example"]));

    let foreign = with_forged_status(&edge("other", https("a.example", "site")));
    cluster.apply_as_new_leader(std::slice::from_ref(&foreign));
    assert_eq!(accepted(&cluster, &foreign), REFUSED);
}

#[test]
fn at_level_3_a_route_on_both_gateways_takes_no_hostname_from_its_owner() {
    let own = edge("pay", http("a.example"));
    let foreign = with_forged_status(&older(edge("other", http("a.example"))));
    let mut cluster = cluster_with_route_on_both(&own, &foreign);
    cluster.phalanx.feature_level = 3;
    // The second leader finds routes without namespaces.
    for _ in 0..2 {
        cluster.apply_as_new_leader(&[]);
        assert_eq!(accepted(&cluster, &foreign), REFUSED);
        assert_eq!(accepted(&cluster, &own), ACCEPTED);
    }
}

#[test]
fn nothing_changes_while_the_routes_of_a_kept_listener_cannot_be_listed() {
    for level in [3, 4] {
        let shared = edge("other", http("*.example"));
        let route = route_on("HTTPRoute", "pay/a", "other");
        let mut cluster = cluster_with_kept_listener(level, &shared, std::slice::from_ref(&route));

        cluster.objects.remove(&key(&route));
        let scopes = [(ResourceKind::HttpRoute, None)];
        let gaps = Gaps::new(&scopes, &Name::new("prod").unwrap(), &cluster.config());
        let mut translator = cluster.phalanx.translator();
        let translation = translator.translate_with_gaps(&cluster.objects, &gaps, &cluster.phalanx);
        // At level 3, only the routes name the Gateway, so the controller waits for them.
        let expected = (level == 4).then_some(&cluster.translation.objects);
        assert_eq!(
            translation.as_ref().map(|translation| &translation.objects),
            expected
        );
    }
}

#[test]
fn a_route_on_both_gateways_passes_on_no_hostname_when_the_owner_leaves() {
    for level in [3, 4] {
        let own = edge("pay", http("a.example"));
        let foreign = edge("other", http("a.example"));
        let mut cluster = cluster_with_route_on_both(&own, &foreign);
        cluster.phalanx.feature_level = level;
        cluster.apply_as_new_leader(&[]);
        write_status(&mut cluster, &foreign);

        cluster.objects.remove(&key(&own));
        cluster.apply_as_new_leader(&[]);
        assert_eq!(accepted(&cluster, &foreign), REFUSED, "{level}");
        assert!(cluster.generated(Kind::Route, "other.a.http-0").is_null());
    }
}

#[test]
fn at_level_3_a_new_or_edited_gateway_inherits_no_hostname_through_a_moved_route() {
    for is_edited in [false, true] {
        let own = edge("pay", http("a.example"));
        let mut cluster = cluster_at_level(3);
        add_teams(&mut cluster);
        cluster.apply(&[own.clone(), route_on("HTTPRoute", "other/a", "pay")]);
        assert!(cluster.generated(Kind::Route, "other.a.http-0").is_object());

        let mut foreign = edge("other", http("a.example"));
        if is_edited {
            let harmless = edge("other", http("b.example"));
            cluster.apply(std::slice::from_ref(&harmless));
            assert_eq!(accepted(&cluster, &harmless), ACCEPTED);
            let written = write_status(&mut cluster, &harmless);
            foreign = edited(&written, HOSTNAME, "a.example");
            foreign["metadata"]["generation"] = json!(2);
        }

        cluster.objects.remove(&key(&own));
        cluster.apply_as_new_leader(&[foreign.clone(), route_on("HTTPRoute", "other/a", "other")]);
        assert_eq!(accepted(&cluster, &foreign), REFUSED, "{is_edited}");
        assert!(cluster.generated(Kind::Route, "other.a.http-0").is_null());
    }
}

#[test]
fn a_shared_secret_passes_on_no_hostname_when_the_owner_leaves() {
    for level in [3, 4] {
        let mut listener = https("a.example", "site");
        listener["tls"]["certificateRefs"][0]["namespace"] = json!("other");
        let own = edge("pay", listener);
        let foreign = edge("other", https("a.example", "site"));
        let grant = json!({
            "from": [{"group": GROUP, "kind": "Gateway", "namespace": "pay"}],
            "to": [{"group": "", "kind": "Secret"}],
        });
        let mut cluster = cluster_at_level(level);
        add_teams(&mut cluster);
        cluster.apply(&[
            own.clone(),
            foreign.clone(),
            object("ReferenceGrant", "other/pay", grant),
            secret("other/site"),
        ]);
        write_status(&mut cluster, &foreign);
        let hosts = &cluster.generated(Kind::Certificate, "other.site")["hosts"];
        assert_eq!(*hosts, json!(["a.example"]));

        cluster.objects.remove(&key(&own));
        cluster.apply_as_new_leader(&[]);
        assert_eq!(accepted(&cluster, &foreign), REFUSED, "{level}");
        assert!(cluster.translation.objects.is_empty(), "{level}");
    }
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
    let foreign = with_forged_status(&edge("other", listener));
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

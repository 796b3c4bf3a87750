//! Kinds that can't be listed.

use kubernetes::{Gaps, ResourceKind};
use model::{Kind, Name};
use serde_json::{Value, json};

use crate::cluster::{
    Cluster, authority, extension, gateway, grant, https, key, route, secret, service, tls_policy,
};

fn to_orders(path: &str, filters: &[Value]) -> Value {
    let backend = json!({"name": "orders", "namespace": "pay", "port": 8080});
    route(
        path,
        json!([{"backendRefs": [backend], "filters": filters}]),
    )
}

/// Returns a cluster whose routes need most kinds, as a new leader sees it that can't list `kind`.
fn cluster_without(kind: ResourceKind) -> (Cluster, Gaps) {
    let objects = [
        gateway("shop/main", json!([https("a.example", "tls")])),
        secret("shop/tls"),
        service("pay/orders"),
        grant("pay/shop"),
        tls_policy("pay/tls"),
        authority("pay/ca"),
        to_orders("shop/kept", &[]),
        to_orders("shop/old", &[]),
    ];
    let mut cluster = Cluster::new();
    cluster.apply(&objects);
    for key in objects.iter().map(key).filter(|key| key.kind == kind) {
        cluster.objects.remove(&key);
    }
    let gaps = Gaps::new(
        &[(kind, None)],
        &Name::new("prod").unwrap(),
        &cluster.config(),
    );
    (cluster, gaps)
}

#[test]
fn a_gap_alone_changes_nothing() {
    for kind in ResourceKind::ALL {
        let (cluster, gaps) = cluster_without(kind);
        let mut translator = cluster.phalanx.translator();
        let Some(new) = translator.translate_with_gaps(&cluster.objects, &gaps, &cluster.phalanx)
        else {
            assert!(matches!(
                kind,
                ResourceKind::GatewayClass | ResourceKind::Gateway
            ));
            continue;
        };
        let old = &cluster.translation.objects;
        assert!(new.objects.keys().eq(old.keys()), "{kind:?}");
        for (key, generated) in old {
            assert_eq!(new.objects[key].doc, generated.doc, "{kind:?} {key:?}");
        }
    }
}

#[test]
fn routes_change_during_a_gap_but_get_no_backend_that_depends_on_it() {
    use ResourceKind::{BackendTlsPolicy, ConfigMap, GrpcRoute, ReferenceGrant, Secret, Service};
    for kind in [
        BackendTlsPolicy,
        ConfigMap,
        GrpcRoute,
        ReferenceGrant,
        Secret,
        Service,
    ] {
        let (mut cluster, gaps) = cluster_without(kind);
        cluster.objects.remove(&key(&to_orders("shop/old", &[])));
        for route in [
            to_orders("shop/kept", &[extension("staff")]),
            to_orders("shop/new", &[]),
        ] {
            cluster.objects.put(key(&route), &route);
        }
        let mut translator = cluster.phalanx.translator();
        cluster.translation = translator
            .translate_with_gaps(&cluster.objects, &gaps, &cluster.phalanx)
            .unwrap();

        let rule = |name: &str| cluster.generated(Kind::Route, &format!("shop.{name}.http-0"));
        assert!(rule("old").is_null(), "{kind:?}");
        assert_eq!(rule("kept")["policies"], json!(["staff"]), "{kind:?}");
        assert!(rule("kept")["upstream"].is_string(), "{kind:?}");
        let is_closed = rule("new")["respond"].is_object();
        assert_eq!(is_closed, !matches!(kind, GrpcRoute | Secret), "{kind:?}");

        // The end of the gap leaves no trace, even if no object has changed.
        cluster.apply(&[]);
        let recovered = translator.translate(&cluster.objects, &cluster.phalanx);
        assert_eq!(recovered, cluster.translation, "{kind:?}");
    }
}

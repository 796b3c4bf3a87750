//! TLS for clients, TLS to backends, and TLS passthrough.

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::http::{self, Answer};
use serde_json::json;

use super::world::{World, service};
use crate::discovery::registries::{
    certificate::Certificate,
    site::{pod_address, wait_for},
};

fn put_secret(world: &World, name: &str, certificate: &Certificate) {
    let data = json!({
        "tls.crt": STANDARD.encode(&certificate.pem),
        "tls.key": STANDARD.encode(&certificate.key),
    });
    world.api.apply(
        &format!("Secret shop/{name}"),
        json!({"type": "kubernetes.io/tls", "data": data}),
    );
}

/// Waits until a client that trusts only this certificate gets 200 from each node.
fn wait_until_presented(world: &World, certificate: &Certificate) {
    for address in &world.tls {
        let get = || -> std::io::Result<Answer> {
            http::exchange(
                &mut certificate.connect(*address)?,
                "GET",
                "/",
                &[("host", certificate.name)],
                b"",
            )
        };
        let what = format!("{address} serves {}", certificate.name);
        wait_for(&what, get, |answer| {
            answer.as_ref().is_ok_and(|answer| answer.status == 200)
        });
    }
}

pub(super) fn check_certificates(world: &World) {
    let tls = json!({"certificateRefs": [{"name": "secure"}]});
    let listener = json!({
        "name": "https",
        "protocol": "HTTPS",
        "port": 443,
        "hostname": "secure.example",
        "tls": tls,
    });
    put_secret(world, "unused", &Certificate::new("unused.example"));
    world.put_gateway("secure", &json!([listener]));
    world.put_route(
        "secure",
        "secure",
        &json!([{"backendRefs": [service("orders")]}]),
    );
    world.wait_for_listener(
        "secure",
        "https",
        "ResolvedRefs=False/InvalidCertificateRef",
    );

    // The second certificate is a renewal.
    for certificate in ["secure.example"; 2].map(Certificate::new) {
        put_secret(world, "secure", &certificate);
        wait_until_presented(world, &certificate);
    }
    world.wait_for_listener("secure", "https", "Programmed=True");
    world.wait_for_condition("HTTPRoute shop/secure", "Programmed=True");
    world.site.assert_status("secure.example", 404);

    let certificates = world.site.must("certificate list -o json");
    assert!(
        certificates.contains("k8s.prod.") && !certificates.contains("unused"),
        "{certificates}"
    );

    let change = world
        .site
        .must(&format!("history {} -o json", world.site.revision()));
    assert!(!change.contains("PRIVATE KEY"), "{change}");
}

pub(super) fn check_backend_tls(world: &World) {
    let certificate = Certificate::new("vault.shop.svc");
    let pod = pod_address(8443);
    certificate.serve(pod);
    world.put_service("shop/vault", pod);

    let ca = json!({"group": "", "kind": "ConfigMap", "name": "vault-ca"});
    let spec = json!({
        "targetRefs": [{"group": "", "kind": "Service", "name": "vault"}],
        "validation": {"hostname": certificate.name, "caCertificateRefs": [ca]},
    });
    world
        .api
        .apply("BackendTLSPolicy shop/vault", json!({"spec": spec}));
    world.put_route(
        "vault",
        "main",
        &json!([{"backendRefs": [service("vault")]}]),
    );
    world.wait_for_condition(
        "BackendTLSPolicy shop/vault",
        "ResolvedRefs=False/InvalidCACertificateRef",
    );
    world.site.wait_for_status("vault.example", 500);

    let put_ca = |pem: &str| {
        world
            .api
            .apply("ConfigMap shop/vault-ca", json!({"data": {"ca.crt": pem}}))
    };
    put_ca(&certificate.pem);
    world.site.wait_for_status("vault.example", 200);
    world.wait_for_condition("BackendTLSPolicy shop/vault", "Accepted=True");
    world.wait_for_condition("HTTPRoute shop/vault", "ResolvedRefs=True");
    put_ca(&Certificate::new(certificate.name).pem);
    world.site.wait_for_status("vault.example", 502);
    world.api.delete("HTTPRoute shop/vault");
    world.site.wait_for_status("vault.example", 404);
}

pub(super) fn check_passthrough(world: &World) {
    // No node has this certificate.
    let certificate = Certificate::new("db.example");
    let pod = pod_address(8443);
    certificate.serve(pod);
    world.put_service("shop/db", pod);

    let tls = json!({"mode": "Passthrough"});
    let listener = json!({
        "name": "tls",
        "protocol": "TLS",
        "port": 443,
        "hostname": "db.example",
        "tls": tls,
    });
    world.put_gateway("db", &json!([listener]));

    let rule = json!({"backendRefs": [service("db")]});
    let spec =
        json!({"parentRefs": [{"name": "db"}], "hostnames": ["db.example"], "rules": [rule]});
    world.api.apply("TLSRoute shop/db", json!({"spec": spec}));
    world.wait_for_condition("TLSRoute shop/db", "Programmed=True");
    wait_until_presented(world, &certificate);
}

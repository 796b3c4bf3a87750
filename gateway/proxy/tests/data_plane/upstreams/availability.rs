//! The check of upstreams that are not installed, as before an automatic revert.

use std::net::SocketAddr;

use gateway_proxy::DefaultCheck;
use model::{
    Config, Kind, Name,
    registry::{Instance, Readiness},
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::{
    Origin, TestGateway, header, settings, start,
    tls::{self, Ca, TlsOrigin},
    unused_address, wait_until, with,
};

const HTTP: DefaultCheck = DefaultCheck::Http { host: None };

async fn is_down(gateway: &TestGateway, upstream: &Value, check: DefaultCheck) -> bool {
    let config = with(
        &Config::default(),
        &[(Kind::Upstream, "old", upstream.clone())],
    );
    let checks = [(Name::new("old").unwrap(), check)].into();
    gateway
        .inner
        .find_down_upstreams(config.upstreams.clone(), checks)
        .await
        .contains("old")
}

fn target(address: SocketAddr) -> Value {
    json!({"address": address.to_string()})
}

#[tokio::test]
async fn an_upstream_is_down_if_no_target_passes_its_check() {
    let gateway = start(settings(), &[]);
    let balancer = Origin::with_response(|request| {
        let status = if header(&request.head, "host") == Some("shop.example") {
            404
        } else {
            503
        };
        format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n")
    });
    let balancer = target(balancer.await.address);
    let broken =
        Origin::with_response(|_| "HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n".to_owned());
    let broken = target(broken.await.address);
    let ca = Ca::new();
    let secure = TlsOrigin::start(tls::server(&ca, &["a.test"], rustls::ALL_VERSIONS)).await;
    let secure = target(secure.address);
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gone = target(unused_address());

    let shop = || DefaultCheck::Http {
        host: Some("shop.example".to_owned()),
    };
    let health = json!({"active": {"http": {"host": "shop.example"}}});
    for (upstream, check, expected) in [
        (json!({"targets": [gone]}), HTTP, true),
        (json!({"targets": [gone]}), DefaultCheck::Tcp, true),
        (json!({"targets": [gone, balancer]}), shop(), false),
        (json!({"targets": [balancer]}), HTTP, true),
        (json!({"targets": [broken]}), HTTP, true),
        (json!({"targets": [balancer]}), DefaultCheck::Tcp, false),
        (
            json!({"targets": [balancer], "health": health}),
            shop(),
            true,
        ),
        (
            json!({"targets": [secure], "tls": {"ca": ca.pem, "sni": "a.test"}}),
            HTTP,
            false,
        ),
        (
            json!({"targets": [secure], "tls": {"ca": ca.pem, "sni": "b.test"}}),
            HTTP,
            true,
        ),
        (
            json!({"targets": [target(frozen.local_addr().unwrap())]}),
            HTTP,
            true,
        ),
    ] {
        assert_eq!(
            is_down(&gateway, &upstream, check.clone()).await,
            expected,
            "{upstream}, {check:?}"
        );
    }
}

#[tokio::test]
async fn the_check_asks_a_source_that_the_installed_config_does_not_use() {
    let origin = Origin::with_body("old").await;
    let instance = Instance {
        address: origin.address,
        readiness: Readiness::Ready,
        zone: None,
        weight: 1,
        host: None,
    };
    let upstream = json!({"targets": [{"registry": "consul", "service": "shop"}]});

    for (instances, expected) in [(vec![instance], false), (vec![], true)] {
        let gateway = start(settings(), &[]);
        let sources = gateway.inner.sources();
        let answering = async {
            wait_until(|| !sources.services().is_empty()).await;
            sources.publish(&sources.services()[0].query, Ok(instances));
        };
        let (found, ()) = tokio::join!(is_down(&gateway, &upstream, HTTP), answering);
        assert_eq!(found, expected);
    }
}

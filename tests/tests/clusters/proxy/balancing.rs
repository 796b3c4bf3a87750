//! Which target nodes choose for a request while the config and DNS records change.

use std::{collections::BTreeSet, net::SocketAddr};

use phalanx_tests::{
    Cluster, Origin,
    dns::{Dns, Record},
    http, until_true,
};
use serde_json::{Value, json};

/// Returns a node that uses this name server.
fn node_with_dns(dns: &Dns) -> Cluster {
    let mut cluster = Cluster::form(1);
    let node = &mut cluster.nodes[0];
    node.environment
        .insert("PHALANX_DNS_SERVERS".to_owned(), dns.address.to_string());
    assert!(node.stop().success());
    node.start();
    until_true("the node is the leader", || node.admin.is_ready());
    cluster
}

/// Routes all requests to this upstream.
fn route_to(cluster: &Cluster, upstream: Value) {
    let document =
        json!({"version": 1, "upstreams": {"u": upstream}, "routes": {"all": {"upstream": "u"}}});
    let applied = cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    assert_eq!(applied["lagging"], Value::Null, "{applied}");
}

/// Sends some requests, and returns the indexes of the origins that responded.
fn responding_origins(proxy: SocketAddr, origins: &[&Origin]) -> BTreeSet<usize> {
    let before: Vec<usize> = origins.iter().map(|origin| origin.served()).collect();
    for _ in 0..8 {
        assert_eq!(
            http::get(proxy, "/", &[])
                .expect("the node responds")
                .status,
            200
        );
    }
    (0..origins.len())
        .filter(|at| origins[*at].served() > before[*at])
        .collect()
}

#[test]
fn changed_dns_records_are_used_without_delaying_requests() {
    // The origins have the same port at several addresses, like the pods of a Kubernetes service.
    let first = Origin::start();
    let port = first.address.port();
    let at =
        |host: &str| Origin::start_on(SocketAddr::new(host.parse().expect("an address"), port));
    let second = at("127.0.0.2");
    let third = at("127.0.0.3");
    let origins = [&first, &second, &third];
    let dns = Dns::start();
    let cluster = node_with_dns(&dns);
    let proxy = cluster.nodes[0].proxy;
    dns.set_addresses("orders.test", &["127.0.0.1", "127.0.0.2"]);

    // The first request waits for the DNS response.
    route_to(
        &cluster,
        json!({"targets": [{"address": format!("orders.test:{port}")}]}),
    );
    assert_eq!(responding_origins(proxy, &origins), BTreeSet::from([0, 1]));

    // Without a DNS response, the known addresses stay in use.
    dns.silence(true);
    let queries = dns.queries();
    until_true("the node has sent another query", || {
        dns.queries() > queries
    });
    assert_eq!(responding_origins(proxy, &origins), BTreeSet::from([0, 1]));
    dns.set_addresses("orders.test", &["127.0.0.2", "127.0.0.3"]);
    dns.silence(false);
    until_true("the new addresses are used", || {
        responding_origins(proxy, &origins) == BTreeSet::from([1, 2])
    });

    // A name that does not exist yet makes the upstream unavailable until it gets an address.
    route_to(
        &cluster,
        json!({"targets": [{"address": format!("gone.test:{port}")}]}),
    );
    let answer = http::get(proxy, "/", &[]).expect("the node answers");
    assert_eq!(
        (answer.status, &answer.json()["code"]),
        (503, &json!("unavailable"))
    );
    dns.set_addresses("gone.test", &["127.0.0.3"]);
    until_true("the new name is used", || {
        http::get(proxy, "/", &[]).expect("the node answers").status == 200
    });
}

#[test]
fn srv_records_set_hosts_ports_and_weights() {
    let heavy = Origin::start();
    let light = Origin::start();
    let v6 = Origin::start();
    let dns = Dns::start();
    let cluster = node_with_dns(&dns);
    let service = |weight, origin: &Origin, host: &str| Record::Service {
        priority: 0,
        weight,
        port: origin.address.port(),
        host: host.to_owned(),
    };
    dns.set_addresses("pod.test", &["127.0.0.1"]);

    // A host with only an AAAA record. Many containers have no `::1`, so the address is
    // IPv4-mapped.
    dns.set_addresses("six.test", &["::ffff:127.0.0.1"]);
    dns.set(
        "_http._tcp.orders.test",
        &[
            service(3, &heavy, "pod.test"),
            service(1, &light, "pod.test"),
        ],
    );
    route_to(
        &cluster,
        json!({"targets": [{"address": "_http._tcp.orders.test"}]}),
    );
    for _ in 0..40 {
        assert_eq!(
            http::get(cluster.nodes[0].proxy, "/", &[])
                .expect("the node answers")
                .status,
            200
        );
    }
    assert_eq!((heavy.served(), light.served()), (30, 10));

    dns.set("_http._tcp.orders.test", &[service(1, &v6, "six.test")]);
    until_true("the new SRV record is used", || {
        responding_origins(cluster.nodes[0].proxy, &[&heavy, &light, &v6]) == BTreeSet::from([2])
    });
}

/// Sends a request with these headers through a node. Returns the index of the origin that
/// responded, and the cookie in the response.
fn send(
    cluster: &Cluster,
    index: usize,
    origins: &[Origin],
    target: &str,
    headers: &[(&str, &str)],
) -> (usize, Option<String>) {
    let before: Vec<usize> = origins.iter().map(Origin::served).collect();
    let answer = http::get(cluster.nodes[index].proxy, target, headers).expect("the node answers");
    assert_eq!(answer.status, 200);
    let cookie = answer
        .header("set-cookie")
        .and_then(|set| set.split(';').next())
        .map(str::to_owned);
    let at = (0..origins.len()).find(|at| origins[*at].served() > before[*at]);
    (at.expect("an origin responds"), cookie)
}

#[test]
fn sticky_cookies_and_hashing_select_the_same_target_on_all_nodes() {
    let cluster = Cluster::form(2);
    let origins = [Origin::start(), Origin::start(), Origin::start()];
    let apply = |attempts: u32, targets: &[Origin]| {
        let targets: Vec<Value> = targets
            .iter()
            .map(|origin| json!({"address": origin.address.to_string()}))
            .collect();
        let retry = json!({"attempts": attempts});
        let document = json!({
            "version": 1,
            "upstreams": {
                "carts": {
                    "balance": {"maglev": {"by": {"header": "x-user"}}},
                    "targets": targets,
                    "retry": retry,
                },
                "shop": {
                    "balance": "p2c",
                    "sticky": {"cookie": "to"},
                    "targets": targets,
                    "retry": retry,
                },
            },
            "routes": {
                "carts": {"match": [{"path": {"prefix": "/carts"}}], "upstream": "carts"},
                "shop": {"match": [{"path": {"prefix": "/shop"}}], "upstream": "shop"},
            },
        });
        cluster.admin(0).must(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
    };
    apply(2, &origins);

    // Enough users for each target to get some, with any secret of the hash function.
    let users: Vec<String> = (0..48).map(|user| format!("user-{user}")).collect();
    let target_of =
        |index, user: &str| send(&cluster, index, &origins, "/carts", &[("x-user", user)]).0;
    let expected: Vec<usize> = users.iter().map(|user| target_of(0, user)).collect();
    assert!((0..3).all(|at| expected.contains(&at)), "{expected:?}");

    let mut cookies: [Option<String>; 3] = [None, None, None];
    until_true("each target has set a cookie", || {
        let (at, cookie) = send(&cluster, 0, &origins, "/shop", &[]);
        cookies[at] = cookie;
        cookies.iter().all(Option::is_some)
    });
    let cookies = cookies.map(Option::unwrap_or_default);

    for change in 0..6 {
        apply(change, &origins);
        for index in 0..2 {
            let now: Vec<usize> = users.iter().map(|user| target_of(index, user)).collect();
            assert_eq!(now, expected);
            for (at, cookie) in cookies.iter().enumerate() {
                let result = send(&cluster, index, &origins, "/shop", &[("cookie", cookie)]);
                assert_eq!(result, (at, None), "no other cookie is set");
            }
        }
    }

    apply(2, &origins[..2]);
    let (at, cookie) = send(&cluster, 1, &origins, "/shop", &[("cookie", &cookies[2])]);
    assert!(
        at < 2 && cookie.as_ref() == Some(&cookies[at]),
        "a cookie of a removed target is replaced"
    );
}

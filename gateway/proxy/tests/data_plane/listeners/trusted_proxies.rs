//! Headers of proxies in front of the gateway: trusted proxies can set the address of a client, and
//! some can also set its identity.

use crate::support::{Client, Origin, TestGateway, header, settings, start, status, with_timeout};
use model::Kind;
use serde_json::{Value, json};
use tokio::{io::BufReader, net::TcpSocket};

const PROXY: &str = "127.0.0.2";
const IDENTITY_PROXY: &str = "127.0.0.3";

/// Starts a gateway with this `ip` policy behind proxies.
fn behind_proxies(origin: &Origin, policy: Value) -> TestGateway {
    let mut settings = settings();
    settings.options.trusted_proxies = vec![PROXY.parse().unwrap()];
    settings.options.trusted_identity_proxies = vec![IDENTITY_PROXY.parse().unwrap()];
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Policy, "p", policy),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    start(settings, &objects)
}

/// Returns the response to a request with these headers from this address.
async fn ask(gateway: &TestGateway, from: &str, headers: &str) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    let stream = with_timeout(socket.connect(gateway.inner.address()))
        .await
        .unwrap();
    let mut client = Client(BufReader::new(stream));
    client
        .write(format!(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n"
        ))
        .await;
    client.rest().await
}

#[tokio::test]
async fn ip_rules_apply_to_every_form_of_an_address() {
    let origin = Origin::with_body("").await;
    let allowing = behind_proxies(
        &origin,
        json!({"type": "ip", "allow": ["203.0.113.7", "2001:db8::7"]}),
    );
    let denying = behind_proxies(
        &origin,
        json!({"type": "ip", "deny": ["203.0.113.7", "2001:db8::7"]}),
    );
    for (forwarded_for, is_client) in [
        ("203.0.113.7", true),
        ("203.0.113.7:54321", true),
        ("198.51.100.1, \"203.0.113.7:54321\"", true),
        ("2001:db8::7", true),
        ("[2001:db8::7]", true),
        ("[2001:db8::7]:54321", true),
        ("203.0.113.8:54321", false),
        ("203.0.113.7, 203.0.113.8", false),
    ] {
        let headers = format!("X-Forwarded-For: {forwarded_for}\r\n");
        let allowed = ask(&allowing, PROXY, &headers).await;
        let denied = ask(&denying, PROXY, &headers).await;
        let want = if is_client {
            ("200", "403")
        } else {
            ("403", "200")
        };
        assert_eq!((status(&allowed), status(&denied)), want, "{forwarded_for}");
    }
}

#[tokio::test]
async fn clients_with_an_invalid_address_are_refused() {
    let origin = Origin::with_body("").await;
    let allowing = behind_proxies(&origin, json!({"type": "ip", "allow": ["127.0.0.0/8"]}));
    let denying = behind_proxies(&origin, json!({"type": "ip", "deny": ["203.0.113.7"]}));
    for gateway in [&allowing, &denying] {
        for (headers, if_unlisted) in [
            ("X-Forwarded-For: unknown\r\n", "200"),
            ("X-Forwarded-For: _hidden\r\n", "200"),
            ("X-Forwarded-For: 203.0.113.7,\r\n", "403"),
            ("X-Forwarded-For: 203.0.113.7 1\r\n", "200"),
            ("Forwarded: for=203.0.113.7\r\n", "403"),
            ("X-Real-IP: 203.0.113.7\r\n", "403"),
        ] {
            assert_eq!(
                status(&ask(gateway, PROXY, headers).await),
                "403",
                "{headers}"
            );
            // From other peers, these headers only count if they have an address.
            assert_eq!(
                status(&ask(gateway, "127.0.0.1", headers).await),
                if_unlisted,
                "{headers}"
            );
        }
        assert_eq!(
            status(&ask(gateway, PROXY, "").await),
            "200",
            "a request of the proxy itself"
        );
    }
}

#[tokio::test]
async fn clients_behind_a_proxy_have_separate_limits() {
    let origin = Origin::with_body("").await;
    let policy =
        json!({"type": "rate-limit", "by": "address", "limit": {"requests": 1, "per": "1h"}});
    let gateway = behind_proxies(&origin, policy);
    for (forwarded_for, want) in [
        ("203.0.113.7:1", "200"),
        ("203.0.113.8:1", "200"),
        ("203.0.113.7:2", "429"),
        ("203.0.113.9, 203.0.113.7", "429"),
        // Only `trusted_proxies` are skipped.
        ("203.0.113.7, 127.0.0.2", "429"),
        ("203.0.113.7, 127.0.0.3", "200"),
        // Requests with these headers count as requests of the proxy itself.
        ("unknown", "200"),
        ("_hidden", "429"),
    ] {
        let response = ask(
            &gateway,
            PROXY,
            &format!("X-Forwarded-For: {forwarded_for}\r\n"),
        )
        .await;
        assert_eq!(status(&response), want, "{forwarded_for}");
    }
}

#[tokio::test]
async fn only_some_trusted_proxies_can_set_the_identity() {
    let origin = Origin::with_body("").await;
    let gateway = behind_proxies(&origin, json!({"type": "ip", "deny": ["192.0.2.1"]}));
    let identity = [
        "X-Consumer",
        "X-Auth-User",
        "X-Client-Cert-Subject",
        "Client-Cert",
        "X-Forwarded-User",
        "X-Original-URL",
    ];
    let headers: String = identity
        .iter()
        .map(|name| format!("{name}: alice\r\n"))
        .collect();
    let headers = format!("X-Forwarded-For: 203.0.113.7\r\nX-Forwarded-Proto: https\r\n{headers}");
    for (from, reports_address, reports_identity) in [
        ("127.0.0.1", false, false),
        (PROXY, true, false),
        (IDENTITY_PROXY, false, true),
    ] {
        assert_eq!(status(&ask(&gateway, from, &headers).await), "200");
        let got = origin.last().head;
        for name in identity {
            assert_eq!(
                header(&got, name).is_some(),
                reports_identity,
                "{name} from {from}: {got}"
            );
        }
        assert_eq!(
            got.contains("203.0.113.7"),
            reports_address,
            "{from}: {got}"
        );
        assert_eq!(
            header(&got, "x-forwarded-proto") == Some("https"),
            reports_address,
            "{from}: {got}"
        );
    }
}

#[tokio::test]
async fn expressions_get_the_address_that_trusted_proxies_report() {
    let origin = Origin::with_body("").await;
    let changes = json!({"set": {"x-real-ip": "{request.address}"}});
    let gateway = behind_proxies(
        &origin,
        json!({"type": "transform", "request": {"headers": changes}}),
    );
    for (from, reported, want) in [
        (PROXY, "203.0.113.7", Some("203.0.113.7")),
        (PROXY, "unknown", None),
        ("127.0.0.1", "203.0.113.7", Some("127.0.0.1")),
    ] {
        ask(
            &gateway,
            from,
            &format!("X-Forwarded-For: {reported}\r\nX-Real-IP: 6.6.6.6\r\n"),
        )
        .await;
        assert_eq!(
            header(&origin.last().head, "x-real-ip"),
            want,
            "{from}: {reported}"
        );
    }
}

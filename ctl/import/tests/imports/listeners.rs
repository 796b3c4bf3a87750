//! Sites that an address or a port kept internal.

use import::{Effect, Imported, Options};
use serde_json::json;

use crate::config;

/// Two addresses, and whether the site at each of them is opened.
const PAIRS: [(&str, &str, [bool; 2]); 15] = [
    ("203.0.113.5:80", "10.0.0.5:80", [true, false]),
    ("0.0.0.0:80", "100.100.1.1:80", [true, false]),
    ("[::]:80", "[fd00::5]:80", [true, false]),
    ("[::]:80", "[::1]:80", [true, false]),
    ("0.0.0.0:80", "0.0.0.0:8080", [true, false]),
    ("0.0.0.0:8080", "0.0.0.0:9000", [false, false]),
    ("0.0.0.0:8080", "0.0.0.0:8000", [false, false]),
    ("0.0.0.0:3000", "127.0.0.1:80", [true, false]),
    ("10.0.0.5:80", "10.0.0.5:8081", [true, false]),
    ("10.0.0.5:80", "192.168.0.5:80", [false, false]),
    ("0.0.0.0:3000", "0.0.0.0:4000", [false, false]),
    ("10.0.0.5:80", "10.0.0.5:80", [true, true]),
    ("0.0.0.0:3000", "0.0.0.0:3000", [true, true]),
    ("0.0.0.0:80", "[::]:80", [true, true]),
    ("203.0.113.5:80", "203.0.113.6:80", [true, true]),
];

/// Imports the servers `a.example` and `b.example` with these directives.
fn nginx(a: &str, b: &str) -> Imported {
    let server = |name: &str, head: &str| {
        format!(
            "server {{ {head}; server_name {name}.example; location / {{ proxy_pass \
             http://{name}; }} }}"
        )
    };
    let options = Options {
        old_gateway: Some("http://10.0.0.5".to_owned()),
        ..Options::default()
    };
    import::nginx(
        "n",
        &(server("a", a) + &server("b", b)),
        &|_: &str| Vec::new(),
        &options,
    )
    .unwrap()
}

/// Returns whether any route forwards to `a`, and to `b`.
fn opened(imported: &Imported) -> [bool; 2] {
    config(&imported.document, &[]);
    let routes = || {
        imported.value["routes"]
            .as_object()
            .into_iter()
            .flat_map(|routes| routes.values())
    };
    assert!(routes().all(|route| route["upstream"] != "old-gateway"));
    ["a", "b"].map(|name| routes().any(|route| route["upstream"] == name))
}

fn effect(imported: &Imported, part: &str) -> Option<Effect> {
    imported
        .findings
        .iter()
        .find(|finding| finding.text.contains(part))
        .map(|finding| finding.effect)
}

#[test]
fn nginx_opens_only_the_most_public_servers() {
    let own = [
        ("80", "unix:/run/b.sock", [true, false]),
        ("8080", "8443 ssl", [true, true]),
        ("8080", "8443", [false, false]),
        ("*:80", "intranet:80", [true, false]),
        ("80", "10.0.0.5 default_server", [true, false]),
        ("80", "10.0.0.5:80; listen 203.0.113.5:80", [true, true]),
        (
            "10.0.0.5:80; listen [fd00::5]:80",
            "10.0.0.5:80; listen [fd00::5]:80",
            [true, true],
        ),
    ];
    for (a, b, want) in PAIRS.into_iter().chain(own) {
        let imported = nginx(&format!("listen {a}"), &format!("listen {b}"));
        assert_eq!(opened(&imported), want, "{a} {b}");
        assert_eq!(
            effect(&imported, "To open it, set `listen 80;`").is_some(),
            want != [true, true],
            "{a} {b}"
        );
    }
}

#[test]
fn traefik_opens_only_the_most_public_entry_points() {
    for (a, b, want) in PAIRS {
        let settings =
            json!({"entryPoints": {"a": {"address": a}, "b": {"address": b}}}).to_string();
        let router = |name: &str| {
            json!({
                "rule": format!("Host(`{name}.example`)"),
                "entryPoints": [name],
                "service": name,
            })
        };
        let service = json!({"loadBalancer": {"servers": [{"url": "http://s"}]}});
        let http = json!({
            "routers": {"a": router("a"), "b": router("b")},
            "services": {"a": service, "b": service},
        });
        let dynamic = json!({"http": http}).to_string();
        let files = [
            ("traefik.yml", settings.as_str()),
            ("dynamic.yml", dynamic.as_str()),
        ];
        let imported = import::traefik(&files, &|_| None, &Options::default()).unwrap();
        assert_eq!(opened(&imported), want, "{a} {b}");
    }
}

#[test]
fn the_gateway_api_opens_only_the_most_public_listeners() {
    let manifests = |name: &str, address: &str| {
        let (ip, port) = address.rsplit_once(':').unwrap();
        let ip = ip.trim_matches(['[', ']']);
        format!(
            "kind: Gateway\nmetadata: {{name: {name}}}\n\
             spec: {{addresses: [{{value: '{ip}'}}], listeners: [{{port: {port}, protocol: \
             HTTP}}]}}\n---\n\
             kind: HTTPRoute\nmetadata: {{name: {name}}}\n\
             spec: {{parentRefs: [{{name: {name}}}], hostnames: [{name}.example], rules: \
             [{{backendRefs: [{{name: {name}}}]}}]}}\n"
        )
    };
    for (a, b, want) in PAIRS {
        let text = format!("{}---\n{}", manifests("a", a), manifests("b", b));
        assert_eq!(
            opened(&import::gateway_api("g", &text, &Options::default()).unwrap()),
            want,
            "{a} {b}"
        );
    }
}

#[test]
fn an_internal_listen_gives_a_public_server_no_scheme_and_no_hosts() {
    let imported = nginx(
        "listen 10.0.0.5:80 default_server; listen 443 ssl",
        "listen 443 ssl",
    );
    let route = &imported.value["routes"]["a.example"];
    assert_eq!(
        (&route["hosts"], &route["https_redirect"]),
        (&json!(["a.example"]), &json!(true))
    );
}

#[test]
fn an_open_server_that_gains_clients_is_reported() {
    for (a, b, part, want) in [
        (
            "10.0.0.5:80",
            "10.0.0.5:80",
            "only at `10.0.0.5`",
            Some(Effect::Step),
        ),
        (
            "80",
            "203.0.113.5:80",
            "only at `203.0.113.5`",
            Some(Effect::Breaking),
        ),
        ("203.0.113.5:80", "203.0.113.5:80", "only at", None),
        ("80", "443 ssl", "has no TLS", Some(Effect::Changed)),
        ("80", "443 ssl", "has only TLS", Some(Effect::Changed)),
    ] {
        assert_eq!(
            effect(&nginx(&format!("listen {a}"), &format!("listen {b}")), part),
            want,
            "{a} {b}"
        );
    }
}

#[test]
fn a_server_that_is_no_site_closes_only_loopback_sites() {
    let redirect = "listen 80 default_server; return 301 https://$host$request_uri;";
    for (listen, other, is_open, part) in [
        (
            "10.0.0.5:80",
            "listen 8080; location /healthz { return 200; }",
            true,
            "only at `10.0.0.5`",
        ),
        ("10.0.0.5:443", redirect, true, "only at `10.0.0.5`"),
        (
            "8081",
            "listen 80; server_name b.example; root /www;",
            false,
            "may be internal",
        ),
        ("127.0.0.1:80", redirect, false, "may be internal"),
    ] {
        let site = format!(
            "listen {listen}; server_name a.example; location / {{ proxy_pass http://a; }}"
        );
        let text = format!("server {{ {site} }} server {{ {other} }}");
        let imported =
            import::nginx("n", &text, &|_: &str| Vec::new(), &Options::default()).unwrap();
        assert_eq!(opened(&imported), [is_open, false], "{text}");
        assert!(effect(&imported, part).is_some(), "{text}");
    }
}

#[test]
fn a_gateway_with_an_internal_load_balancer_is_not_opened() {
    let manifests = |name: &str, class: &str, annotation: &str| {
        format!(
            "kind: Gateway\nmetadata: {{name: {name}, annotations: {{{annotation}}}}}\n\
             spec: {{gatewayClassName: {class}, listeners: [{{port: 80, protocol: HTTP}}]}}\n---\n\
             kind: HTTPRoute\nmetadata: {{name: {name}}}\n\
             spec: {{parentRefs: [{{name: {name}}}], hostnames: [{name}.example], \
             rules: [{{backendRefs: [{{name: {name}}}]}}]}}\n"
        )
    };
    for (class, annotation, is_open) in [
        ("gke-l7-rilb", "", false),
        (
            "x",
            "service.beta.kubernetes.io/aws-load-balancer-scheme: internal",
            false,
        ),
        (
            "x",
            "service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing",
            true,
        ),
        (
            "x",
            "service.beta.kubernetes.io/azure-load-balancer-internal: 'true'",
            false,
        ),
        (
            "x",
            "service.beta.kubernetes.io/azure-load-balancer-internal: 'false'",
            true,
        ),
        ("x", "networking.gke.io/load-balancer-type: Internal", false),
    ] {
        let text = format!(
            "{}---\n{}",
            manifests("a", "x", ""),
            manifests("b", class, annotation)
        );
        let imported = import::gateway_api("g", &text, &Options::default()).unwrap();
        assert_eq!(opened(&imported), [true, is_open], "{class} {annotation}");
        let note = imported
            .findings
            .iter()
            .find(|finding| finding.text.contains("all gateways"));
        assert_eq!(note.unwrap().routes.len(), 1 + usize::from(is_open));
    }
}

/// Returns the flags that the report gives the nodes.
fn flags(imported: &Imported) -> Option<&str> {
    let mut texts = imported.findings.iter().map(|finding| &finding.text);
    texts.find_map(|text| text.strip_prefix("each node needs these ports: gwnode run "))
}

#[test]
fn the_report_names_each_port_of_the_open_servers() {
    for (a, b, want) in [
        ("80", "443 ssl", None),
        ("80", "8383", None),
        (
            "443 ssl; listen 8448 ssl",
            "80; listen [::]:80; listen unix:/run/b.sock",
            Some(
                "--proxy 0.0.0.0:80 --proxy [::]:80 --proxy-tls 0.0.0.0:443 \
                 --proxy-tls 0.0.0.0:8448",
            ),
        ),
        (
            "80; listen 127.0.0.1:81; listen 10.0.0.5:82",
            "80; listen 10.0.0.5:80",
            Some("--proxy 0.0.0.0:80 --proxy 127.0.0.1:81 --proxy PRIVATE-IP:82"),
        ),
    ] {
        let imported = nginx(&format!("listen {a}"), &format!("listen {b}"));
        assert_eq!(flags(&imported), want, "{a} {b}");
    }
}

#[test]
fn no_server_gains_or_loses_a_port_silently() {
    let imported = nginx("listen 80; listen 8383", "listen 80");
    let mut findings = imported.findings.iter();
    let gain = findings.find(|finding| finding.text.contains("also reach this on port 8383"));
    assert_eq!(gain.unwrap().routes, ["b.example"]);

    let imported = nginx("listen 443 ssl", "listen 8448 ssl");
    assert_eq!(opened(&imported), [true, false]);
    assert_eq!(
        effect(&imported, "`--proxy-tls 0.0.0.0:8448`"),
        Some(Effect::Closed)
    );
}

#[test]
fn the_report_names_the_ports_of_entry_points_and_gateways() {
    let want = Some("--proxy-tls 0.0.0.0:443 --proxy-tls 0.0.0.0:8448");

    let entry_points = json!({"websecure": {"address": ":443"}, "peers": {"address": ":8448"}});
    let settings = json!({"entryPoints": entry_points}).to_string();
    let router =
        json!({"rule": "Host(`a.example`)", "service": "a", "tls": {"options": "default"}});
    let service = json!({"loadBalancer": {"servers": [{"url": "http://s"}]}});
    let http = json!({"routers": {"a": router}, "services": {"a": service}});
    let dynamic = json!({"http": http}).to_string();
    let files = [
        ("traefik.yml", settings.as_str()),
        ("dynamic.yml", dynamic.as_str()),
    ];
    let imported = import::traefik(&files, &|_| None, &Options::default()).unwrap();
    assert_eq!(flags(&imported), want);

    let manifests = "kind: Gateway\nmetadata: {name: g}\n\
        spec: {listeners: [{port: 443, protocol: HTTPS}, {port: 8448, protocol: HTTPS}]}\n---\n\
        kind: HTTPRoute\nmetadata: {name: a}\n\
        spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: a, port: 80}]}]}\n";
    let imported = import::gateway_api("g", manifests, &Options::default()).unwrap();
    assert_eq!(flags(&imported), want);
}

//! A config with more hosts, paths or networks than fit into one object can be applied.

use std::net::Ipv4Addr;

use base::{address_set::AddressSet, cidr::Cidr};
use gateway_proxy::CompiledConfig;
use import::{Effect, Imported, IncludedFile, Options};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{config, route};

const APP: &str = "proxy_pass http://app;";

fn hosts(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("shop-{number}.example"))
        .collect()
}

/// Returns addresses that can't be merged into larger networks.
fn addresses(count: u32) -> Vec<String> {
    let first = Ipv4Addr::new(198, 18, 0, 0).to_bits();
    (0..count)
        .map(|number| Ipv4Addr::from_bits(first + 2 * number).to_string())
        .collect()
}

/// Returns the options of `--save imported.yaml`.
fn saved() -> Options {
    Options {
        document_name: Some("imported".to_owned()),
        ..Options::default()
    }
}

/// Imports a config of nginx in which each `include` reads a `deny` for each of these addresses.
fn nginx(text: &str, denied: &[String], options: &Options) -> Imported {
    let blocklist = |name: &str| {
        let lines = Vec::from_iter(denied.iter().map(|address| format!("deny {address};\n")));
        vec![IncludedFile {
            name: name.to_owned(),
            text: lines.concat(),
        }]
    };
    import::nginx("n", text, &blocklist, options).unwrap()
}

fn site(rules: &str) -> String {
    format!("server {{ server_name a.example; {rules} location / {{ {APP} }} }}")
}

/// Asserts that all routes are open, and that a node accepts the document.
#[track_caller]
fn install(imported: &Imported) -> CompiledConfig {
    assert_eq!(imported.closed, 0, "{:?}", imported.findings);
    let mut findings = imported.findings.iter();
    assert!(findings.all(|finding| finding.effect != Effect::Invalid));
    CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap()
}

/// Returns the fields of the route for a URL, without `hosts` and `match`.
fn handling(imported: &Imported, compiled: &CompiledConfig, url: &str) -> Value {
    let name = route(compiled, "GET", url).unwrap();
    let mut fields = imported.value["routes"][name.as_str()].clone();
    for field in ["hosts", "match"] {
        fields.as_object_mut().unwrap().remove(field);
    }
    fields
}

#[test]
fn a_server_with_many_names_becomes_routes_that_share_their_policies() {
    let hosts = hosts(300);
    let text = format!(
        "limit_req_zone $binary_remote_addr zone=logins:1m rate=1r/s;
         server {{
             server_name {};
             location / {{ {APP} }}
             location = /login {{ limit_req zone=logins; limit_except GET {{ deny all; }} {APP} }}
         }}",
        hosts.join(" ")
    );
    let imported = nginx(&text, &[], &Options::default());
    let compiled = install(&imported);
    assert_eq!(imported.routes, 2);

    let find =
        |host: &str, path: &str| handling(&imported, &compiled, &format!("http://{host}{path}"));
    assert!(find(&hosts[0], "/login").to_string().contains("logins"));
    for host in &hosts {
        for path in ["/", "/login"] {
            assert_eq!(find(host, path), find(&hosts[0], path), "{host}{path}");
        }
    }
}

#[test]
fn a_route_with_many_hosts_and_paths_keeps_each_combination() {
    let hosts = hosts(70);
    let paths = Vec::from_iter((0..70).map(|number| format!("/{number}/orders")));
    let old_route = json!({"name": "r", "hosts": hosts, "paths": paths, "strip_path": false});
    let service = json!({"name": "s", "url": "http://app", "routes": [old_route]});
    let text = json!({"_format_version": "3.0", "services": [service]}).to_string();
    let options = Options {
        whole_segments: true,
        ..Options::default()
    };
    let imported = import::kong("k", &text, &options).unwrap();

    let compiled = install(&imported);
    for host in [&hosts[0], &hosts[69]] {
        for path in [&paths[0], &paths[69]] {
            let fields = handling(&imported, &compiled, &format!("http://{host}{path}"));
            assert!(fields["upstream"].is_string(), "{host}{path}");
        }
    }
}

#[test]
fn a_tls_route_with_many_hosts_becomes_several() {
    let rule = json!({"backendRefs": [{"name": "s", "port": 443}]});
    let spec = json!({"hostnames": hosts(1_024), "rules": [rule]});
    let text = json!({"kind": "TLSRoute", "metadata": {"name": "r"}, "spec": spec}).to_string();
    let imported = import::gateway_api("g", &text, &Options::default()).unwrap();

    install(&imported);
    let routes = imported.value["tcp_routes"].as_object().unwrap().values();
    let counts = routes.map(|route| route["hosts"].as_array().unwrap().len());
    assert_eq!(Vec::from_iter(counts), [1_000, 24]);
}

#[test]
fn a_shared_certificate_is_stored_again_for_further_hosts() {
    let server = |names: &str, protocols: &str| {
        format!(
            "server {{ listen 443 ssl; server_name {names}; ssl_protocols {protocols};
               ssl_certificate c.pem; ssl_certificate_key k.pem; location / {{ {APP} }} }}"
        )
    };
    let text = server(&hosts(1_024).join(" "), "TLSv1.2") + &server("a.example", "TLSv1.3");
    let script = nginx(&text, &[], &Options::default()).credentials;

    let commands = script.lines().filter(|line| line.starts_with("gwctl "));
    let counts = commands.map(|command| command.matches("--host").count());
    assert_eq!(Vec::from_iter(counts), [1_000, 24, 1]);
}

/// Imports servers that each include a blocklist with this many lines.
fn assert_one_address_list(servers: usize, lines: u32) {
    let denied = addresses(lines);
    let server = |host: &String| site("include blocked.conf;").replace("a.example", host);
    let text = Vec::from_iter(hosts(servers).iter().map(server)).concat();
    let imported = nginx(&text, &denied, &saved());

    install(&imported);
    assert_eq!(
        imported.value["policies"]["ip"]["deny"],
        json!([{"list": "imported-deny"}])
    );
    assert_eq!(
        imported.value["address_lists"],
        json!({"imported-deny": {"from": "imported-deny.txt", "private": "keep"}})
    );
    let listed = imported.files["imported-deny.txt"].lines();
    assert!(listed.eq(denied.iter().map(String::as_str)));
}

#[test]
fn a_long_blocklist_becomes_an_address_list() {
    assert_one_address_list(1, 1_000);
}

#[test]
fn many_servers_can_include_the_same_blocklist() {
    assert_one_address_list(60, 100_000);
}

#[test]
fn only_servers_with_equal_rules_share_their_policy() {
    let server = |host: &str, last: &str| {
        let rules = format!("include blocked.conf; deny 192.0.2.1; deny {last};");
        site(&rules).replace("a.example", host)
    };
    let servers = [
        server("a.example", "192.0.2.7"),
        server("b.example", "192.0.2.7"),
        server("c.example", "192.0.2.9"),
    ];
    let imported = nginx(&servers.concat(), &addresses(3), &saved());

    let compiled = install(&imported);
    let policies = |url: &str| handling(&imported, &compiled, url)["policies"].clone();
    assert_eq!(policies("http://a.example/"), policies("http://b.example/"));
    assert_ne!(policies("http://a.example/"), policies("http://c.example/"));
}

#[test]
fn a_short_list_stays_in_its_policy() {
    let denied = addresses(300);
    let imported = nginx(&site("include blocked.conf;"), &denied, &saved());
    assert_eq!(imported.value["policies"]["ip"]["deny"], json!(denied));
    assert!(imported.files.is_empty());
}

#[test]
fn without_a_place_for_files_networks_stay_in_the_policy_while_they_fit() {
    let text = site("include blocked.conf;");
    let denied = addresses(10_000);
    let imported = nginx(&text, &denied, &Options::default());
    install(&imported);
    assert!(imported.value["policies"]["ip"]["deny"] == json!(denied));

    let imported = nginx(&text, &addresses(20_000), &Options::default());
    assert_eq!(imported.closed, 1);
    assert!(imported.document.contains("again with `--save FILE`"));
    assert!(imported.document.len() < 10_000);
    config(&imported.document, &[]);
}

/// True if the only route of an import accepts this address.
fn accepts(imported: &Imported, address: Ipv4Addr) -> bool {
    let policy = &imported.value["policies"]["ip"];
    let has_address = |field: &str| {
        let networks: Vec<String> = serde_json::from_value(policy[field].clone()).ok()?;
        Some(AddressSet::parse_valid(&networks).contains(address.into()))
    };
    let forwards = imported.value["routes"]["a.example"]["upstream"] == "app";
    forwards && has_address("allow") != Some(false) && has_address("deny") != Some(true)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_first_matching_allow_or_deny_decides(
        lines in prop::collection::vec((any::<bool>(), 0..16_u8, 28..=32_u8), 1..10),
        denies_rest: bool,
    ) {
        let mut text = String::new();
        let mut rules = Vec::new();
        for (is_allow, last_byte, bits) in lines {
            let network = Cidr::new(Ipv4Addr::new(192, 0, 2, last_byte).into(), bits).unwrap();
            let verb = if is_allow { "allow" } else { "deny" };
            text.push_str(&format!("{verb} {network}; "));
            rules.push((is_allow, network));
        }
        if denies_rest {
            text.push_str("deny all;");
        }
        let imported = nginx(&site(&text), &[], &Options::default());
        install(&imported);

        for last_byte in 0..=16 {
            let address = Ipv4Addr::new(192, 0, 2, last_byte);
            let first = rules.iter().find(|(_, network)| network.contains(address.into()));
            let expected = first.map_or(!denies_rest, |(is_allow, _)| *is_allow);
            prop_assert_eq!(accepts(&imported, address), expected, "{}: {}", address, text);
        }
    }
}

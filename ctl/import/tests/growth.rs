//! The work of an import grows in proportion to its input. The allocator counts for the whole
//! process, so this program has only one test.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::alloc::System;

use import::{Imported, IncludedFile, Options};
use serde_json::{Map, json};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

/// The number of servers or services by which a config grows in each step.
const STEP: usize = 40;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Imports a config with this many servers or services.
type Import = fn(usize) -> Imported;

/// The servers share a blocklist and a map, which both grow with their number.
fn nginx(count: usize) -> Imported {
    let mut entries = Vec::new();
    let mut denied = Vec::new();
    let mut servers = Vec::new();
    for number in 0..count {
        entries.push(format!("agent-{number:03} 1;"));
        denied.push(format!("deny 198.18.{number}.1;"));
        servers.push(format!(
            "upstream app-{number:03} {{ server 192.0.2.1:80; }}
             limit_req_zone $binary_remote_addr zone=z{number:03}:1m rate=5r/s;
             server {{
                 listen 443 ssl;
                 server_name shop-{number:03}.example;
                 ssl_certificate {number:03}.pem;
                 ssl_certificate_key {number:03}.key;
                 include blocked.conf;
                 location / {{ limit_req zone=z{number:03}; proxy_pass http://app-{number:03}; }}
                 location /old {{ if ($is_bot) {{ return 403; }} return 410; }}
             }}"
        ));
    }
    let text = format!(
        "map $http_user_agent $is_bot {{ {} }} {}",
        entries.concat(),
        servers.concat()
    );
    let blocklist = |name: &str| {
        vec![IncludedFile {
            name: name.to_owned(),
            text: denied.concat(),
        }]
    };
    import::nginx("n", &text, &blocklist, &Options::default()).unwrap()
}

fn kong(count: usize) -> Imported {
    let mut services = Vec::new();
    let mut consumers = Vec::new();
    for number in 0..count {
        let name = format!("shop-{number:03}");
        services.push(json!({
            "name": name,
            "url": format!("http://{name}"),
            "routes": [{"name": name, "paths": [format!("/{name}")], "strip_path": false}],
            "plugins": [
                {"name": "key-auth"},
                {"name": "rate-limiting", "config": {"minute": 100 + number}},
            ],
        }));
        let key = json!({"key": format!("a-long-key-for-the-consumer-{name}")});
        consumers.push(json!({"username": name, "keyauth_credentials": [key]}));
    }
    let config = json!({"_format_version": "3.0", "services": services, "consumers": consumers});
    import::kong("k", &config.to_string(), &Options::default()).unwrap()
}

fn openapi(count: usize) -> Imported {
    let mut paths = Map::new();
    for number in 0..count {
        let operation = json!({"operationId": format!("get-{number:03}"), "responses": {}});
        paths.insert(format!("/{number:03}/{{id}}"), json!({"get": operation}));
    }
    let document = json!({
        "openapi": "3.0.0",
        "info": {"title": "shop", "version": "1"},
        "servers": [{"url": "https://shop.example"}],
        "paths": paths,
    });
    let upstream = model::Name::new("shop").unwrap();
    import::openapi("o", &document.to_string(), &upstream, &Options::default()).unwrap()
}

fn count_allocations(import: Import, count: usize) -> usize {
    let region = Region::new(ALLOCATOR);
    let imported = import(count);
    assert!(imported.routes >= count, "{:?}", imported.findings);
    region.change().allocations
}

#[test]
fn each_further_server_or_service_costs_the_same() {
    let imports: [(&str, Import); 3] = [("nginx", nginx), ("Kong", kong), ("OpenAPI", openapi)];
    for (name, import) in imports {
        // The first import also fills static caches.
        import(1);
        let [small, medium, large] = [1, 2, 3].map(|steps| count_allocations(import, steps * STEP));
        let first_step = medium - small;
        let second_step = large - medium;
        assert!(
            second_step <= first_step + first_step / 20,
            "{name}: {small}, {medium} and {large} allocations"
        );
    }
}

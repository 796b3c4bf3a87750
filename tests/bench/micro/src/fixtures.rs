//! Inputs of several benchmarks: the request of a browser, configs with many routes, and JSON.

use gateway_proxy::CompiledConfig;
use http::{HeaderMap, HeaderName, HeaderValue};
use model::{Config, Kind, Name, config::StoredObject};
use serde_json::{Value, json};

/// The header lines of a browser's request.
pub(crate) const BROWSER_HEADERS: [(&str, &str); 14] = [
    ("host", "api.shop.example"),
    (
        "user-agent",
        "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    ),
    (
        "accept",
        "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    ),
    ("accept-language", "en-GB,en;q=0.7,de;q=0.3"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    ("referer", "https://api.shop.example/orders/"),
    ("connection", "keep-alive"),
    (
        "cookie",
        "session=8f14e45fceea167a5a36dedd4bea2543; theme=dark; consent=1",
    ),
    ("upgrade-insecure-requests", "1"),
    ("sec-fetch-dest", "document"),
    ("sec-fetch-mode", "navigate"),
    ("sec-fetch-site", "same-origin"),
    ("priority", "u=0, i"),
    ("x-trace", "4bf92f3577b34da6a3ce929d0e0e4736"),
];

/// Returns these header lines as a map.
pub(crate) fn header_map(lines: &[(&'static str, &'static str)]) -> HeaderMap {
    lines
        .iter()
        .map(|&(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        })
        .collect()
}

/// Adds an object to a config, or replaces it.
pub(crate) fn put(config: &mut Config, kind: Kind, name: &str, spec: &Value) {
    config.revision = config.revision.next();
    let doc = model::document::canonical(spec);
    let stored = StoredObject::new(kind, config.revision, config.revision, doc);
    config.insert(kind, name.parse::<Name>().expect("a name"), stored);
}

/// Compiles a config.
pub(crate) fn compile(config: &Config) -> CompiledConfig {
    CompiledConfig::new(policies_standard::standard())
        .install(config)
        .expect("the config compiles")
}

/// Returns a config with this many routes from [`route`].
pub(crate) fn config_with_routes(count: usize) -> Config {
    let mut config = Config::default();
    for number in 0..count {
        put(
            &mut config,
            Kind::Route,
            &format!("r{number}"),
            &route(number),
        );
    }
    config
}

/// Returns the route with index `number`. Every ten routes share a host, and mix exact paths,
/// prefixes and templates. Some also match methods.
pub(crate) fn route(number: usize) -> Value {
    let path = match number % 10 {
        0 => json!({"prefix": "/"}),
        1..5 => json!({"prefix": format!("/service-{number}/v1")}),
        5..8 => json!({"exact": format!("/service-{number}/v1/status")}),
        _ => json!({"template": format!("/service-{number}/items/{{id}}")}),
    };
    let mut matched = json!({"path": path});
    if number.is_multiple_of(7) {
        matched["methods"] = json!(["GET", "POST"]);
    }
    json!({"hosts": [host(number)], "match": [matched], "respond": {"status": 200}})
}

/// Returns the host of the route with this number.
pub(crate) fn host(route: usize) -> String {
    format!("host-{}.example", route / 10)
}

/// Returns a JSON order with `items` items of 63 bytes each.
pub(crate) fn json_order(items: usize) -> String {
    let item = |id: usize| {
        format!(
            r#"{{"id":{},"name":"pen","price":19.90,"stock":true,"tag":"blue"}}"#,
            100 + id % 900
        )
    };
    format!(
        r#"{{"items":[{}],"debug":1}}"#,
        (0..items).map(item).collect::<Vec<_>>().join(",")
    )
}

//! Selecting one of 3 and of 100 targets with each balancing strategy.

use std::{
    hint::black_box,
    net::{IpAddr, Ipv4Addr},
};

use http::HeaderMap;
use model::{Config, Kind};
use serde_json::json;
use upstream::{
    balance::Choice,
    compiled::{CompiledUpstream, affinity::Affinity},
};

use crate::{
    fixtures::{BROWSER_HEADERS, compile, header_map, put},
    harness::Bench,
};

pub(super) fn run(bench: &Bench) {
    let headers = header_map(&BROWSER_HEADERS);
    for count in [3, 100] {
        let targets: Vec<_> = (1..=count)
            .map(|at| json!({"address": format!("10.0.0.{at}:80"), "weight": at % 3 + 1}))
            .collect();
        for (name, balance) in [
            ("round_robin", json!("round_robin")),
            ("least_requests", json!("least_requests")),
            ("p2c", json!("p2c")),
            ("maglev", json!({"maglev": {"by": {"header": "x-trace"}}})),
        ] {
            let mut config = Config::default();
            put(
                &mut config,
                Kind::Upstream,
                "u",
                &json!({"balance": balance, "targets": targets}),
            );
            let compiled = compile(&config);
            let upstream = compiled
                .upstream(&"u".parse().expect("a name"))
                .expect("an upstream");
            bench.measure(&format!("{name}, {count} targets"), || {
                choose(black_box(upstream), black_box(&headers)).expect("a target")
            });
        }
    }
}

/// Selects the first target for a request with these headers.
fn choose<'u>(upstream: &'u CompiledUpstream, headers: &HeaderMap) -> Option<&'u str> {
    let client = || IpAddr::V4(Ipv4Addr::LOCALHOST);
    let affinity = upstream
        .affinity
        .as_ref()
        .map_or_else(Affinity::default, |rules| rules.read(headers, None, client));
    Choice::with_affinity(upstream, affinity)
        .pick()
        .map(|picked| &*picked.endpoint.label)
}

//! Finding a route among 10, 10,000 and 100,000 routes, and normalizing paths.

use std::hint::black_box;

use gateway_proxy::{Arrival, CompiledConfig, Head, path};
use http::{HeaderMap, Method};

use crate::{
    fixtures::{BROWSER_HEADERS, compile, config_with_routes, header_map, host},
    harness::Bench,
};

/// True if a route matches a GET request.
fn has_route(compiled: &CompiledConfig, host: &str, path: &str, headers: &HeaderMap) -> bool {
    let head = Head {
        method: &Method::GET,
        host,
        path,
        query: None,
        headers,
        arrival: Arrival::PLAIN,
    };
    black_box(compiled.route(black_box(&head))).is_some()
}

pub(super) fn run(bench: &Bench) {
    let headers = header_map(&BROWSER_HEADERS);
    for count in bench.size(vec![10, 10_000, 100_000], vec![10, 100]) {
        let compiled = compile(&config_with_routes(count));
        // The first route of the middle host.
        let first = count / 20 * 10;
        let middle = host(first);
        for (name, path) in [
            ("exact path", format!("/service-{}/v1/status", first + 6)),
            (
                "prefix",
                format!("/service-{}/v1/orders/17/lines", first + 3),
            ),
            ("template", format!("/service-{}/items/17", first + 9)),
            ("fallback to /", "/anything/else".to_owned()),
        ] {
            bench.measure(&format!("{count} routes: {name}"), || {
                assert!(has_route(&compiled, &middle, &path, &headers));
            });
        }

        bench.measure(&format!("{count} routes: unknown host"), || {
            assert!(!has_route(&compiled, "nobody.example", "/", &headers));
        });
        // With many routes, each request causes CPU cache misses.
        let mut number = 0;
        let next_request = || {
            number = (number + 7_919 * 10) % count;
            (
                host(number),
                format!("/service-{}/v1/orders/17/lines", number + 3),
            )
        };
        bench.measure_with(
            &format!("{count} routes: prefix, changing hosts"),
            next_request,
            |(host, path)| {
                assert!(has_route(&compiled, host, path, &headers));
            },
        );
    }
    for (name, path) in [
        ("normalize a normal path", "/orders/2026/11/29/lines"),
        ("normalize a path with escapes", "/orders/caf%C3%A9/a%20b"),
        (
            "normalize a path with dot segments",
            "/%6Frders/%7Euser/./a//b/../c",
        ),
    ] {
        bench.measure(name, || path::normalise(black_box(path)));
    }
}

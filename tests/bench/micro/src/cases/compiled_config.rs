//! Time and memory for compiling 100,000 routes, and for checking and installing one change.

use model::{Change, Kind, Op};

use crate::{
    fixtures::{compile, config_with_routes, put, route},
    harness::{Bench, print_bytes, print_time, resident_bytes, time_fastest},
};

pub(super) fn run(bench: &Bench) {
    let count = bench.size(100_000, 100);
    let empty = resident_bytes();
    let mut config = config_with_routes(count);
    let with_config = resident_bytes();
    print_bytes(
        &format!("memory of a config with {count} routes"),
        with_config.saturating_sub(empty),
    );
    let (time, compiled) = time_fastest(1, || compile(&config));
    print_bytes(
        "memory of the compiled config",
        resident_bytes().saturating_sub(with_config),
    );
    print_time("compile all routes", time);

    let added = route(count);
    let doc = model::document::canonical(&added);
    let op = Op::Put {
        kind: Kind::Route,
        name: "added".parse().expect("a name"),
        doc,
    };
    let change = Change {
        base: config.revision,
        ops: vec![op],
    };
    bench.measure("check a new route", || {
        assert!(model::check::check(&config, &change, &policies_standard::standard()).is_empty());
        assert!(gateway_check::check(&policies_standard::standard(), &config, &change).is_empty());
    });
    put(&mut config, Kind::Route, "added", &added);
    bench.measure("install a new route", || {
        compiled.install(&config).expect("the config compiles")
    });
}

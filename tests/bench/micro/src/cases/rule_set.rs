//! The time that a WAF rule set needs for typical requests and for large bodies.
//!
//! Arguments: `[ARCHIVE] [LEVEL …]`, for example `coreruleset-4.28.0.tar.gz 1`. The default
//! paranoia levels are 1, 2 and 4.

use waf_engine::{
    request::{Request, Syntax},
    rules::Scratch,
};

use crate::{
    harness::{Bench, print_time, time_fastest},
    rules::{Outcome, compile, field, inspect, post, read_rules, request},
};

/// Fragments that are repeated to fill a large body.
#[rustfmt::skip]
const PARTS: [&str; 16] = [
    "a", "1", " ", "'", "\\", "%", "&lt;", "/*", ";a", "(", "é", "x=x ", "or 1 ", "$(a", "<a ",
    "a,(b'c\"d;",
];

const PROSE: &str = "Thanks for the quick answer! I'd like to order two more chairs, and select a \
                     table from the second catalogue; the price (about $200) is fine for us. \
                     Could you deliver them on Monday or Tuesday? ";

fn json(items: usize) -> Request {
    let mut arguments = Vec::new();
    let mut raw = String::from("{\"items\":[");
    for item in 0..items {
        let values = [
            ("name", "Oak chair, small"),
            ("price", "19.90"),
            ("count", "2"),
            ("note", "blue & green"),
        ];
        for (name, value) in values {
            arguments.push(field(&format!("json.items.{item}.{name}"), value));
        }
        raw.push_str(
            "{\"name\":\"Oak chair, small\",\"price\":19.90,\"count\":2,\"note\":\"blue & \
             green\"},",
        );
    }
    raw.push_str("null]}");
    post(Syntax::Json, "application/json", raw, arguments)
}

fn form(value: &str) -> Request {
    let raw = format!("comment={}", value.replace(' ', "+"));
    post(
        Syntax::Form,
        "application/x-www-form-urlencoded",
        raw,
        vec![field("comment", value)],
    )
}

pub(super) fn run(bench: &Bench) {
    let (time, rules) = time_fastest(1, || read_rules(bench.file()));
    print_time("read the rules", time);
    let target = "/products/chairs?page=2&sort=price&color=blue&size=large&q=oak";
    let mut requests = vec![
        ("GET, 5 arguments".to_owned(), request("GET", target)),
        ("POST, 250 bytes of JSON".to_owned(), json(3)),
        ("POST, 1 KB of prose".to_owned(), form(&PROSE.repeat(5))),
        ("POST, 64 KB of JSON".to_owned(), json(bench.size(750, 6))),
        (
            "POST, 256 KB of prose".to_owned(),
            form(&PROSE.repeat(bench.size(1_300, 6))),
        ),
    ];
    for part in PARTS {
        let value = part.repeat(bench.size(256 * 1024, 256) / part.len());
        requests.push((format!("POST, 256 KB of {part:?}"), form(&value)));
    }

    let levels = bench.numbers();
    for level in if levels.is_empty() {
        bench.size(vec![1, 2, 4], vec![1])
    } else {
        levels
    } {
        let (time, program) = time_fastest(1, || compile(&rules, level));
        println!();
        print_time(&format!("compile level {level}"), time);
        let mut scratch = Scratch::default();
        for (name, request) in &requests {
            let Outcome {
                findings,
                exceeded_work_limit,
                estimate,
            } = inspect(&program, request, &mut scratch);
            let refused = if exceeded_work_limit {
                ", too much work"
            } else {
                ""
            };
            let name = format!("{name:32} estimate {estimate:.1?}, {findings} findings{refused}");
            bench.measure(&name, || inspect(&program, request, &mut scratch));
        }
    }
}

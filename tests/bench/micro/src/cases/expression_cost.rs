//! Searches for expressions that run longer than their cost predicts.
//!
//! Prints the expressions and values with the highest time per unit of cost, which should be about
//! 200 ns.

use std::cmp::Reverse;

use expression::{Facts, Name, Program, Scope, Value};

use crate::harness::{Bench, print_time, time_fastest};

struct Body(Value);

impl Facts for Body {
    fn value(&self, name: &Name) -> Option<Value> {
        (name.as_str() == "body").then(|| self.0.clone())
    }
}

/// Expressions for two values, `x` and `y`.
const EXPRESSIONS: &str = "x == y|x < y|x in y|x + y|x * 2|-x|x.a|x[y]|has(x.b)|x.size()|x.sort()|x.reverse()
x.distinct()|x.flatten()|x.sum()|x.toJson()|x.toJson().parseJson()|x.last()|x.trim()|x.join()|x.join(y)
x.split('')|x.split(y)|x.charAt(0)|x.indexOf(y)|x.lastIndexOf(y)|x.substring(1)|x.slice(0, 1)|x.replace('', 'b')
x.replace(y, 'b')|x.pick('a')|x.pick(y)|x.omit('a')|x.merge(y)|'%s'.format([x])|'%f'.format([x])
'%.100e'.format([x])|'%x'.format([x])|1.formatTime(x)|x.matches('^a+$')|x.matches('a[ab]{200}c')
x.matches('^.*a.{30}c$')|x.lowerAscii()|x.contains(y)|x.startsWith(y)|strings.quote(x)|int(x)|double(x)
string(x * 1)|bytes(x)|type(x)|math.round(x)|math.greatest(x)|optional.ofNonZeroValue(x)|{x: 1}|[x, y]
x.map(i, i)|x.map(i, i * 1)|x.map(i, {'a': i})|x.exists(i, i == y)|x.exists(i, i.b.c)|x.sortBy(i, i)
x.transformMap(k, v, v)|x.transformMapEntry(k, v, {string(k): v})|x[9999]|x.toJson().toJson()|x.merge(x)";

/// Returns JSON values with a description.
fn values() -> Vec<(&'static str, String)> {
    let text = |part: &str, count: usize| format!("\"{}\"", part.repeat(count));
    let list = |element: &str, count: usize| format!("[{}]", vec![element; count].join(","));
    let members: Vec<String> = (0..500)
        .map(|index| format!("\"a-long-name-{index:04}\":{index}"))
        .collect();

    // A deterministic pseudo-random sequence.
    let bits = (0..20_000_u32).map(|index| index.wrapping_mul(2_654_435_761) >> 13 & 1);
    let mixed: String = bits.map(|bit| if bit == 0 { 'a' } else { 'b' }).collect();
    vec![
        ("1", "1".to_owned()),
        ("a short text", "\"ab\"".to_owned()),
        ("many digits", "9".repeat(20_000)),
        (
            "a number between two doubles",
            "1.00000000000000005e300".to_owned(),
        ),
        (
            "a small number with long digits",
            "2.9788675005480722e-235".to_owned(),
        ),
        ("a long text", text("a", 20_000)),
        ("a text of a and b", format!("\"{mixed}\"")),
        ("many escapes", text("\\n", 10_000)),
        ("control characters", text("\\u0001", 3_000)),
        ("characters of two bytes", text("é", 10_000)),
        ("an object", format!("{{{}}}", members.join(","))),
        ("a list of numbers", list("1", 5_000)),
        ("a list of empty objects", list("{}", 5_000)),
        (
            "a list of escaped texts",
            list("\"\\u0061bcdefghij\"", 1_000),
        ),
    ]
}

pub(super) fn run(bench: &Bench) {
    let (cost_max, calls): (u64, usize) = bench.size((5_000, 5), (100, 1));
    let scope = Scope::new().value("body");
    let mut values = values();
    values.truncate(bench.size(usize::MAX, 2));

    let mut results = Vec::new();
    for text in EXPRESSIONS.split(['|', '\n']) {
        let repeated = format!(
            "cel.bind(x, body.x, cel.bind(y, body.y, lists.range(1000).all(each, [{text}].size() \
             == 1)))"
        );
        let program = Program::compile(&repeated, &scope).expect("the expressions are valid");
        for (x, x_json) in &values {
            for (y, y_json) in values
                .iter()
                .take(if text.contains('y') { values.len() } else { 1 })
            {
                let body = Value::from_json(format!("{{\"x\":{x_json},\"y\":{y_json}}}"))
                    .expect("valid JSON");
                let facts = Body(body);
                let (time, units) = time_fastest(calls, || {
                    let mut left = cost_max;
                    drop(program.run(&facts, &mut left));
                    (cost_max - left).max(1)
                });
                results.push((
                    time.div_f64(units as f64),
                    format!("{text}, where x is {x}, and y {y}"),
                ));
            }
        }
    }

    results.sort_by_key(|(time, _)| Reverse(*time));
    for (time, name) in results.iter().take(20) {
        print_time(name, *time);
    }
}

//! Messages and documents that try to take much time, memory or stack.

use std::cell::Cell;

use contract::{CheckBudget, Contract, Options, Unlimited};
use serde_json::{Map, Value, json};

/// Counts the steps of a check, and stops it at a limit.
#[derive(Default)]
struct Counter {
    bytes: Cell<usize>,
    steps: Cell<usize>,
    steps_max: Option<usize>,
}

impl CheckBudget for Counter {
    fn reserve(&self, bytes: usize) -> bool {
        self.bytes.set(self.bytes.get() + bytes);
        true
    }

    fn may_continue(&self, steps: usize) -> bool {
        self.steps.set(steps);
        self.steps_max.is_none_or(|max| steps <= max)
    }
}

fn compile(document: &str) -> Result<Contract, String> {
    Contract::compile(document.as_bytes(), &Options::default()).map_err(|error| error.to_string())
}

/// Returns the first violation of a body, or an empty text.
fn check(schema: &Value, body: &str, budget: &dyn CheckBudget) -> String {
    let operation = compile(&schema.to_string())
        .unwrap()
        .find("POST", "/")
        .unwrap();
    operation
        .check_body(None, body.as_bytes(), budget)
        .first()
        .map(ToString::to_string)
        .unwrap_or_default()
}

fn list(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(","))
}

fn reference(number: usize) -> Value {
    json!({"$ref": format!("#/$defs/{number}")})
}

/// Returns a schema that refers to the first of these numbered schemas.
fn numbered(count: usize, schema: impl Fn(usize) -> Value) -> Value {
    let schemas: Map<String, Value> = (0..count)
        .map(|number| (number.to_string(), schema(number)))
        .collect();
    json!({"$ref": "#/$defs/0", "$defs": schemas})
}

#[test]
fn a_slow_pattern_exceeds_the_budget_of_a_worker_but_still_works() {
    let body = json!("a".repeat(1_000)).to_string();
    for (pattern, is_fast) in [("^a.{200}", true), ("a.{200}", false)] {
        let schema = json!({"pattern": pattern});
        let worker = Counter {
            steps_max: Some(5_000),
            ..Counter::default()
        };
        assert_eq!(
            check(&schema, &body, &worker).is_empty(),
            is_fast,
            "{schema}"
        );
        assert_eq!(check(&schema, &body, &Unlimited), "");
    }
}

#[test]
fn the_patterns_for_a_name_count_together() {
    let body = format!(r#"{{"{}": 1}}"#, "a".repeat(4_000));
    for (count, is_fast) in [(1, true), (100, false)] {
        let patterns: Map<String, Value> = (0..count)
            .map(|number| (format!("a.{{20}}{number}"), json!({"type": "integer"})))
            .collect();
        let schema = json!({"patternProperties": patterns});
        let worker = Counter {
            steps_max: Some(20_000),
            ..Counter::default()
        };
        assert_eq!(
            check(&schema, &body, &worker).is_empty(),
            is_fast,
            "{count}"
        );
    }
}

#[test]
fn the_patterns_of_a_new_document_share_a_memory_budget() {
    for (pattern, count, is_accepted) in [
        (r"^\w{1,64}\d{8}#$", 300, true),
        (r"^.{1,255}#$", 20, true),
        (r"^\p{L}{100}$", 20, true),
        (r"^\p{L}{100}#$", 20, false),
        (r"^(?!a)\p{L}{100}#$", 20, false),
        (r"^\cA\p{L}{100}#$", 20, false),
    ] {
        let properties: Map<String, Value> = (0..count)
            .map(|number: usize| {
                let name = number.to_string();
                let schema = json!({"pattern": pattern.replace('#', &name)});
                (name, schema)
            })
            .collect();
        let document = json!({"properties": properties}).to_string();
        match Contract::compile_new(document.as_bytes(), &Options::default()) {
            Ok(_) => assert!(is_accepted, "{pattern}"),
            Err(error) => {
                let is_too_large = error.to_string().contains("more than 32 MiB");
                assert!(is_too_large && !is_accepted, "{pattern}: {error}");
            }
        }
    }
}

#[test]
fn unique_items_takes_few_steps_for_lists_that_look_alike() {
    let schema = json!({"uniqueItems": true});
    let tree =
        |number: usize| list((0..12).map(|bit| ["[]", "[[]]"][number >> bit & 1].to_owned()));
    let body = list((0..4_096).map(tree));
    let counter = Counter::default();
    assert_eq!(check(&schema, &body, &counter), "");
    assert!(
        counter.steps.get() < 8 * body.len(),
        "{}",
        counter.steps.get()
    );

    for (body, is_unique) in [
        (
            r#"[1, "1", true, null, [1], {"1": 1}, 1.5, -1, 0, false]"#,
            true,
        ),
        ("[9007199254740993, 9007199254740992]", true),
        ("[1, 2, 1.0]", false),
        ("[0, -0.0]", false),
        (r#"[{"a": 1, "b": [2]}, 3, {"b": [2e0], "a": 1}]"#, false),
    ] {
        assert_eq!(
            check(&schema, body, &Unlimited).is_empty(),
            is_unique,
            "{body}"
        );
    }
}

#[test]
fn constants_are_compared_by_their_values() {
    let schema = json!({"enum": [1, 2.5, {"a": [null, true, "x"]}]});
    for (body, is_valid) in [
        ("1.0", true),
        ("2.5", true),
        (r#"{"a": [null, true, "x"]}"#, true),
        ("true", false),
        (r#"{"a": []}"#, false),
    ] {
        assert_eq!(
            check(&schema, body, &Unlimited).is_empty(),
            is_valid,
            "{body}"
        );
    }
}

#[test]
fn a_check_ends_when_its_budget_says_so_and_the_message_is_refused() {
    let schema = json!({"not": {"items": {"type": "null"}}});
    let counter = Counter {
        steps_max: Some(10_000),
        ..Counter::default()
    };
    let body = format!("[{}1]", "null,".repeat(50_000));
    assert_eq!(
        check(&schema, &body, &counter),
        "body is too complex to check"
    );
    assert!(counter.steps.get() < 20_000);
    assert_eq!(check(&schema, &body, &Unlimited), "");
}

#[test]
fn a_schema_with_exponentially_many_paths_needs_few_steps() {
    let schema = numbered(
        14,
        |_| json!({"allOf": (0..14).map(reference).collect::<Value>()}),
    );
    let budget = Counter {
        steps_max: Some(100_000),
        ..Counter::default()
    };
    assert_eq!(check(&schema, "1", &budget), "");
}

#[test]
fn a_deep_body_and_a_deep_schema_do_not_overflow_the_stack() {
    let schema = numbered(45, |number| match number {
        44 => json!({"items": reference(0), "type": "array"}),
        _ => json!({"anyOf": [reference(number + 1), false]}),
    });
    let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    assert_eq!(check(&schema, &nested(5), &Unlimited), "");
    // Whether the stack suffices depends on the build.
    check(&schema, &nested(127).replace("[]", "[1]"), &Unlimited);
    assert_eq!(
        check(&json!({"items": {"$ref": "#"}}), &nested(127), &Unlimited),
        ""
    );
}

#[test]
fn values_and_errors_need_little_memory() {
    let long_key = format!(
        r#"{{"{}": [{}1]}}"#,
        "k".repeat(100_000),
        "1,".repeat(50_000)
    );
    let objects = list((0..30_000).map(|_| r#"{"":0}"#.to_owned()));
    for (schema, body) in [
        (
            json!({"additionalProperties": {"items": {"type": "string"}}}),
            long_key,
        ),
        (
            json!({"anyOf": [{"items": {"required": ["a", "b"]}}, false]}),
            objects,
        ),
    ] {
        let counter = Counter::default();
        assert_ne!(check(&schema, &body, &counter), "");
        assert!(
            counter.bytes.get() < 9 * body.len() + (4 << 20),
            "{schema}: {}",
            counter.bytes.get()
        );
    }
}

#[test]
fn chains_of_schemas_for_one_value_have_a_limit() {
    let forms: [fn(usize) -> Value; 3] = [
        reference,
        |next| json!({"allOf": [reference(next)]}),
        |next| json!({"$anchor": format!("a{}", next - 1), "not": {"$ref": format!("#a{next}")}}),
    ];
    for form in forms {
        let chain = |length: usize| {
            let last = json!({"$anchor": format!("a{length}")});
            numbered(length + 1, |number| {
                if number < length {
                    form(number + 1)
                } else {
                    last.clone()
                }
            })
        };
        assert_eq!(check(&chain(40), "1", &Unlimited), "");
        assert!(
            compile(&chain(500).to_string())
                .unwrap_err()
                .contains("shorten the chain")
        );
    }
}

#[test]
fn a_long_chain_is_refused_before_it_is_compiled() {
    // Only the compiler finds the fault in the last schema.
    let error_of_chain = |length: usize| {
        let chain = numbered(length + 1, |number| {
            if number < length {
                reference(number + 1)
            } else {
                json!({"minimum": "one"})
            }
        });
        compile(&chain.to_string()).unwrap_err()
    };
    assert!(!error_of_chain(40).contains("shorten the chain"));
    assert!(error_of_chain(500).contains("shorten the chain"));
}

#[test]
fn deep_schemas_are_compiled_and_dropped_on_a_small_stack() {
    // Each schema is compiled after the schema that it refers to and owns.
    let mut chain = numbered(
        2_000,
        |number| json!({"items": reference(number.saturating_sub(1))}),
    );
    chain["prefixItems"] = (0..2_000).map(reference).collect();

    let nested = numbered(10, |number| {
        (0..120).fold(
            reference((number + 1) % 10),
            |inner, _| json!({"items": inner}),
        )
    });
    for document in [chain, nested].map(|schema| schema.to_string()) {
        assert!(panics::with_stack("small", 512 << 10, || compile(
            &document
        )
        .is_ok()));
    }
}

#[test]
fn aliases_and_references_cannot_multiply_a_document() {
    let text = "x".repeat(200_000);
    let aliases = format!("a: &a {text}\nb: [{}]", "*a,".repeat(2_000));
    let paths: Map<String, Value> = (0..2_000)
        .map(|number| (format!("/{number}"), json!({"$ref": "#/a"})))
        .collect();
    let item =
        json!({"get": {"parameters": [{"name": "a", "in": "query", "schema": {"title": text}}]}});
    let references = json!({"openapi": "3.1.0", "paths": paths, "a": item});
    let long_paths = json!({"properties": {text: {"allOf": vec![true; 2_000]}}});
    for document in [aliases, references.to_string(), long_paths.to_string()] {
        let problem = compile(&document).unwrap_err();
        assert!(problem.contains("more than 256 MiB"), "{problem:.200}");
    }
    assert!(
        compile(&format!("a: {}", "[".repeat(100_000)))
            .unwrap_err()
            .contains("nested")
    );
}

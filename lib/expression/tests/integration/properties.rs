//! Properties of expressions and edits for random inputs.

use expression::{COST_ON_HELPER, Edit, EvalError, Facts, Name, Program, Scope, Template, Value};
use proptest::{collection::vec, prelude::*, sample::select};

struct Message(Value);

impl Facts for Message {
    fn value(&self, name: &Name) -> Option<Value> {
        (name.as_str() == "body").then(|| self.0.clone())
    }

    fn entry(&self, _: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        Ok((key.len() < 3).then(|| key.into()))
    }
}

fn scope() -> Scope {
    Scope::new().request().value("body")
}

/// Returns JSON documents with white space, escapes, long numbers and repeated names.
fn json() -> impl Strategy<Value = String> {
    const SCALARS: &[&str] = &[
        "null",
        "true",
        "false",
        "0",
        "-1",
        "19.90",
        "1e3",
        "123456789012345678901234567890",
        "\"\"",
        "\"é\"",
        "\"a\\u00e9\\n\"",
        "\"2024\"",
        "[]",
        "{ }",
    ];
    const NAMES: &[&str] = &["a", "b", "\\u0061", "x-y", ""];
    select(SCALARS)
        .prop_map(str::to_owned)
        .prop_recursive(4, 40, 5, move |inner| {
            let members = vec((select(NAMES), inner.clone()), 0..5).prop_map(|members| {
                let members: Vec<String> = members
                    .into_iter()
                    .map(|(name, value)| format!(" \"{name}\" :{value}"))
                    .collect();
                format!("{{{}\n}}", members.join(" ,"))
            });
            let list = vec(inner, 0..5).prop_map(|elements| format!("[{}]", elements.join(", ")));
            prop_oneof![members, list]
        })
}

/// Parts of random expressions.
const LEAVES: &[&str] = &[
    "body",
    "body.a",
    "body.?b",
    "body['x-y']",
    "1",
    "2.5",
    "-3",
    "3u",
    "'é'",
    "''",
    "true",
    "null",
    "[]",
    "{}",
    "[1, 'a', 2.5]",
    "{'a': 1}",
    "b'ab'",
    "9223372036854775807",
    "request.headers.ab",
    "x",
    "int",
    "[3, 1, 2]",
    "['b', 'a']",
];
const CALLS: &[&str] = &[
    "size()",
    "sort()",
    "reverse()",
    "distinct()",
    "flatten()",
    "flatten(3)",
    "sum()",
    "toJson()",
    "parseJson()",
    "first()",
    "last()",
    "trim()",
    "join()",
    "join('é')",
    "split('')",
    "split('a')",
    "charAt(0)",
    "indexOf('')",
    "lastIndexOf('é', 1)",
    "substring(1)",
    "substring(0, 1)",
    "slice(0, 1)",
    "replace('', 'xy')",
    "pick('a')",
    "omit(['a'])",
    "format([1, 'a'])",
    "formatTime('%c', 'Europe/Berlin')",
    "matches('a|é')",
    "orValue(1)",
    "hasValue()",
    "lowerAscii()",
    "contains('a')",
    "startsWith('')",
    "value()",
    "optMap(x, x)",
    "sortBy(x, x)",
];
const OPERATORS: &[&str] = &[
    "+", "-", "*", "/", "%", "==", "!=", "<", ">=", "in", "&&", "||",
];
const FUNCTIONS: &[&str] = &[
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "bool",
    "type",
    "size",
    "lists.range",
    "math.greatest",
    "math.abs",
    "math.round",
    "math.bitNot",
    "strings.quote",
    "optional.of",
    "optional.ofNonZeroValue",
    "!",
    "-",
    "",
];
const LOOPS: &[&str] = &["all", "exists", "existsOne", "map", "filter", "sortBy"];

/// Returns expressions, most of which compile.
fn expression() -> impl Strategy<Value = String> {
    select(LEAVES)
        .prop_map(str::to_owned)
        .prop_recursive(5, 30, 3, move |inner| {
            prop_oneof![
                (inner.clone(), select(CALLS))
                    .prop_map(|(value, call)| format!("({value}).{call}")),
                (inner.clone(), select(OPERATORS), inner.clone())
                    .prop_map(|(left, operator, right)| format!("({left} {operator} {right})")),
                (select(FUNCTIONS), inner.clone())
                    .prop_map(|(name, value)| format!("{name}({value})")),
                (inner.clone(), select(LOOPS), inner.clone())
                    .prop_map(|(over, name, result)| format!("({over}).{name}(x, {result})")),
                (inner.clone(), inner.clone()).prop_map(|(over, result)| format!(
                    "({over}).transformMap(x, y, [x, y, {result}])"
                )),
                (inner.clone(), inner.clone(), inner.clone())
                    .prop_map(|(a, b, c)| format!("({a} ? {b} : {c})")),
                (inner.clone(), inner.clone())
                    .prop_map(|(a, b)| format!("{{'k': {a}, ?'o': optional.of({b})}}")),
                (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("[{a}, {b}]")),
                (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a})[{b}]")),
                (inner.clone(), inner).prop_map(|(a, b)| format!("({a}).merge({b})")),
            ]
        })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn expressions_never_panic_and_results_are_json(text in expression(), body in json()) {
        let text = format!("cel.bind(x, body, {text})");
        let message = Message(Value::from_json(body).unwrap());
        let Ok(program) = Program::compile(&text, &scope()) else {
            return Ok(());
        };
        let result = program.run(&message, 20_000).map(|value| value.to_json());
        if let Ok(json) = &result {
            prop_assert!(serde_json::from_slice::<serde_json::Value>(json).is_ok());
        }
        // Writing the result directly costs less, so it can succeed where `run` fails.
        if let (Ok(json), Ok(written)) = (&result, program.run_json(&message, COST_ON_HELPER)) {
            prop_assert_eq!(json, &written);
        }
    }

    #[test]
    fn random_text_never_panics(text in "[ -~é]{0,40}") {
        let _ = Program::compile(&text, &scope());
        let _ = Template::compile(&text, &scope());
    }

    #[test]
    fn unchanged_values_are_copied_byte_for_byte(body in json()) {
        let value = Value::from_json(body.clone()).unwrap();
        prop_assert_eq!(value.to_json(), body.as_bytes());
        let program = Program::compile("{'all': [body]}", &scope()).unwrap();
        let json = program.run_json(&Message(value), 20_000).unwrap();
        prop_assert_eq!(
            String::from_utf8(json).unwrap(),
            format!("{{\"all\":[{body}]}}")
        );
    }

    #[test]
    fn edits_change_only_what_they_name(body in json(), steps in vec(0..12_usize, 0..5)) {
        let document = Value::from_json(format!("{{\"kept\":{body},\"edited\":{body}}}")).unwrap();
        let mut edit = Edit::default();
        for step in steps {
            let path = ["edited.a", "edited[].b", "edited.a.b", "edited['x-y'].a"][step % 4];
            match step / 4 {
                0 => edit.remove(path).unwrap(),
                1 => edit.rename(path, "b").unwrap(),
                _ => edit
                    .set(path, Program::compile("body.kept", &scope()).unwrap())
                    .unwrap(),
            }
        }
        if let Ok(json) = edit.apply(&document, &Message(document.clone()), 20_000) {
            let edited = Value::from_json(json).unwrap();
            prop_assert_eq!(edited.member("kept").unwrap().to_json(), body.as_bytes());
        }
    }

    #[test]
    fn json_is_accepted_as_serde_json_does(text in r#"[\[\]{}:,"\\0-9.eE+\- a-ftrulns\n]{0,12}"#) {
        let expected = serde_json::from_str::<&serde_json::value::RawValue>(&text).is_ok();
        prop_assert_eq!(Value::from_json(text).is_ok(), expected);
    }
}

//! Tests names, durations and documents with random texts: nothing panics, and formatted values can
//! be parsed again.

use std::time::Duration;

use model::{Name, document::Document, duration, id::NAME_BYTES_MAX};
use proptest::{collection, prelude::*};
use serde_json::{Map, Value};

/// Generates random JSON values that often contain field names of a configuration document.
fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
        prop::sample::select(vec!["250ms", "a:80", "/orders", "GET", "api-key", "u"])
            .prop_map(Value::from),
    ];
    let known = prop::sample::select(vec![
        "version",
        "upstreams",
        "policies",
        "groups",
        "consumers",
        "routes",
        "keys",
        "targets",
        "address",
        "weight",
        "timeout",
        "response",
        "retry",
        "match",
        "path",
        "prefix",
        "headers",
        "upstream",
        "type",
        "hosts",
        "a",
    ]);
    let key = prop_oneof![3 => known.prop_map(str::to_owned), 1 => ".{0,8}"];
    leaf.prop_recursive(6, 64, 6, move |inner| {
        prop_oneof![
            collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            collection::btree_map(key.clone(), inner, 0..6)
                .prop_map(|map| Value::Object(Map::from_iter(map))),
        ]
    })
}

proptest! {
    #[test]
    fn names_follow_the_documented_rule(text in prop_oneof![".{0,300}", "[a-z0-9._A-Z-]{0,300}"]) {
        let edge =
            |at: Option<char>| at.is_some_and(|at| at.is_ascii_lowercase() || at.is_ascii_digit());
        let good = text.len() <= NAME_BYTES_MAX
            && edge(text.chars().next())
            && edge(text.chars().next_back())
            && text.chars().all(|c| edge(Some(c)) || "-_.".contains(c));
        match Name::new(&text) {
            Ok(name) => {
                prop_assert!(good);
                prop_assert_eq!(name.as_str(), &text);
                let json = serde_json::to_string(&name).unwrap();
                prop_assert_eq!(serde_json::from_str::<Name>(&json).unwrap(), name);
            }
            Err(error) => {
                prop_assert!(!good);
                prop_assert!(
                    error.to_string().chars().count() < 1_000,
                    "what is wrong is told shortly"
                );
            }
        }
    }

    #[test]
    fn durations_survive_formatting(ms in 0..=duration::MAX.as_secs() * 1_000) {
        let written = Duration::from_millis(ms);
        prop_assert_eq!(duration::parse(&duration::format(written)), Ok(written));
    }

    #[test]
    fn durations_are_written_in_the_shortest_form(
        text in prop_oneof![".{0,24}", "[0-9]{0,22}(ms|s|m|h|d|w|)"],
    ) {
        if let Ok(read) = duration::parse(&text) {
            let written = duration::format(read);
            // A duration of 0 is always written as `0ms`.
            prop_assert!(
                read.is_zero() || written.len() <= text.len(),
                "{} for {}",
                written,
                text
            );
            prop_assert_eq!(duration::parse(&written), Ok(read));
        }
    }

    #[test]
    fn any_json_is_parsed_or_refused(value in json()) {
        let mut top = value.clone();
        if let Value::Object(top) = &mut top {
            top.insert("version".into(), 1.into());
        }
        for value in [value, top] {
            let text = value.to_string();
            match Document::read(&text) {
                Ok(document) => {
                    prop_assert!(document.objects.values().all(|doc| doc.len() <= text.len()))
                }
                Err(violations) => prop_assert!(!violations.is_empty()),
            }
        }
    }

    #[test]
    fn any_yaml_is_parsed_or_refused(
        lines in collection::vec("[ ]{0,6}(- )?([a-z]{1,6}|version|routes|\\*a|<<|&a \
            [a-z]|!!map|\\? )?: ?(\\*a|&a|\\[|\\{|1|~|\"|'|\\|)?", 0..12),
        text in "(.|\n){0,80}",
    ) {
        for text in [
            lines.join("\n"),
            format!("version: 1\n{}", lines.join("\n")),
            text,
        ] {
            if let Err(violations) = Document::read(&text) {
                prop_assert!(!violations.is_empty());
            }
        }
    }

    #[test]
    fn deeply_nested_documents_are_refused(bits in 9..20_u32, json in any::<bool>()) {
        let depth = 1 << bits;
        let text = if json {
            format!("{{\"version\":1,\"routes\":{}", "[".repeat(depth))
        } else {
            format!("version: 1\nroutes: {}", "[".repeat(depth))
        };
        prop_assert!(Document::read(&text).is_err());
    }
}

/// Nested aliases: each line doubles the size of the previous one.
#[test]
fn nested_aliases_are_refused() {
    for (levels, large) in [(1, false), (8, false), (20, true), (60, true)] {
        let mut text = String::from("version: 1\nx0: &x0 [a, b]\n");
        for level in 1..=levels {
            let below = level - 1;
            text.push_str(&format!("x{level}: &x{level} [*x{below}, *x{below}]\n"));
        }
        let violations = Document::read(&text).unwrap_err();
        // Either the YAML parser or our own size limit refuses the document.
        let refused = violations[0].message.contains("aliases");
        assert_eq!(refused, large, "{levels}: {violations:?}");
    }
}

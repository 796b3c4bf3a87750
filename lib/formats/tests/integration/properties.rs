//! Properties of conversions for random inputs.

use expression::Value;
use formats::{Form, Xml};
use proptest::{collection::vec, prelude::*, sample::select};

/// Texts with everything that XML must escape.
fn text() -> impl Strategy<Value = String> {
    "[ -~é😀\t\n\r]{0,12}"
}

fn quoted(text: &str) -> String {
    let mut json = Vec::new();
    expression::write_json_text(text, &mut json);
    String::from_utf8(json).unwrap()
}

/// Returns documents that XML can express: objects have members, lists have at least two elements,
/// and there are only texts and null.
fn json() -> impl Strategy<Value = String> {
    let names = [
        "a",
        "b-1",
        "first name",
        "1st",
        "a:b",
        "é",
        "😀",
        "_x0020_",
        "_x",
        "@id",
        "@x y",
        "item",
    ];
    let scalar = prop_oneof![
        text().prop_map(|text| quoted(&text)),
        Just("null".to_owned())
    ];
    scalar.prop_recursive(4, 40, 5, move |inner| {
        let list = vec(
            inner
                .clone()
                .prop_filter("no list", |json| !json.starts_with('[')),
            2..4,
        )
        .prop_map(|elements| format!("[{}]", elements.join(",")));
        let value = prop_oneof![3 => inner, 1 => list];
        vec(value, 1..5).prop_flat_map(move |values| {
            let count = values.len();
            let names = Just(names.to_vec())
                .prop_shuffle()
                .prop_map(move |names| names[..count].to_vec());
            names.prop_map(move |names| {
                // Attributes are read before elements.
                let (attributes, others): (Vec<_>, Vec<_>) = names
                    .iter()
                    .zip(&values)
                    .partition(|(name, value)| name.starts_with('@') && value.starts_with('"'));
                let members = attributes.into_iter().chain(others);
                let members: Vec<String> = members
                    .map(|(name, value)| format!("{}:{value}", quoted(name)))
                    .collect();
                format!("{{{}}}", members.join(","))
            })
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn json_stays_the_same_after_a_way_through_xml(json in json()) {
        let xml = Xml::new("root").unwrap();
        let document = xml
            .write(&Value::from_json(json.clone()).unwrap(), 100_000)
            .unwrap();
        prop_assert_eq!(
            String::from_utf8(xml.read(&document).unwrap()).unwrap(),
            json
        );
    }

    #[test]
    fn documents_of_random_parts_never_panic(parts in vec(select(&[
        "<a>", "</a>", "<a/>", "<b c='1'>", "</b>", "<!--", "-->", "<![CDATA[", "]]>", "<?p ",
        "?>", "&amp;", "&#x0;", "<n:a xmlns:n='u'>", "</n:a>", "text", " ", "'", "\"", "<", ">",
        "<!DOCTYPE", "\u{feff}", "<?xml version='1.0'?>",
    ][..]), 0..12)) {
        let xml = Xml::new("root").unwrap();
        let document = parts.concat();
        if let Ok(json) = xml.read(document.as_bytes()) {
            prop_assert!(Value::from_json(json).is_ok(), "{}", document);
        }
        let _ = xml.read_envelope(document.as_bytes());
    }

    #[test]
    fn fields_stay_the_same_after_a_way_through_json(
        fields in vec(("[a-c é]{0,2}", text()), 0..8)
    ) {
        let mut fields = fields;
        // Fields with the same name follow each other afterwards.
        fields.sort_by(|a, b| a.0.cmp(&b.0));
        let form: String = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&fields)
            .finish();
        let json = Value::from_json(Form::default().read(form.as_bytes())).unwrap();
        let written = Form::default().write(&json, 10_000).unwrap();
        prop_assert_eq!(String::from_utf8(written).unwrap(), form);
    }
}

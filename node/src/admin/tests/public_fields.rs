//! Each field of the config that takes any text is hidden from viewers, or is listed here as
//! public.

use model::{Kind, credential, schema};
use serde_json::{Value, json};

/// The ends of the paths of fields that hold names, addresses or pages for everybody. `[]` is an
/// element of a list, and `*` a name that users choose.
const PUBLIC: &str = "action addresses[] after after[] aliases[] allow[] audience audience[] base \
    base64url booleans[] by[] ca claims[] client.id client_headers[] content_type cookie deny[] detail \
    domain each.add expose[] header headers[] host http.path ignore[] internal_url ip issuer labels.* \
    lists[] method methods[] name names[] namespaces.* numbers[] omit[] only[] origins[] origins[].regex \
    pages.*.html pages.*.json pages.*.text path.regex pick[] prefix query remove[] rename.* resource \
    resource_scopes[] response_body.from response_body.from[] root scopes[] send[] service sni sticky.path \
    subjects[] tag tags[] take[] target time_zone ttl.* types[] url zone";

/// Returns the path of each field that takes any text, and an object with a marker in this field.
fn examples(schema: &Value, components: &Value) -> Vec<(String, Value)> {
    let mut found = Vec::new();
    let mut add = |inner: &Value, step: &str, wrap: &dyn Fn(Value) -> Value| {
        let inner = examples(inner, components).into_iter();
        found.extend(inner.map(|(path, value)| (format!("{step}{path}"), wrap(value))));
    };
    if let Some(name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
        add(&components[name], "", &|value| value);
    }
    let choices = ["oneOf", "anyOf", "allOf"].into_iter().filter_map(|word| schema[word].as_array());
    for inner in choices.flatten().chain(schema.get("then")) {
        add(inner, "", &|value| value);
    }
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        add(inner, &format!(".{name}"), &|value| json!({name: value}));
    }
    if let Some(inner) = schema.get("additionalProperties") {
        add(inner, ".*", &|value| json!({"a": value}));
    }
    if let Some(inner) = schema.get("items") {
        add(inner, "[]", &|value| json!([value]));
    }
    let is_restricted = ["enum", "const", "pattern"].into_iter().any(|word| schema.get(word).is_some());
    if schema["type"].to_string().contains("string") && !is_restricted {
        found.push((String::new(), json!("'hush'")));
    }
    found
}

#[test]
fn each_field_with_free_text_is_hidden_or_known_to_be_public() {
    let components = json!(schema::components(&policies::standard().schemas()));
    let (mut hidden, mut shown) = (0, Vec::new());
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
        for (path, mut spec) in examples(&components[schema::component(kind)], &components) {
            credential::hide(kind, &mut spec);
            if !spec.to_string().contains("hush") {
                hidden += 1;
            } else if !PUBLIC.split(' ').any(|end| path.ends_with(&format!(".{end}"))) {
                shown.push(format!("{kind}{path}"));
            }
        }
    }
    assert!(shown.is_empty(), "hide these fields in model/src/credential.rs, or list them here: {shown:?}");
    assert!(hidden > 50, "the schema has only {hidden} hidden fields");
}

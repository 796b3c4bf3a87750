//! Each text in the config is hidden from viewers, or is listed here as public.

use model::{Config, Kind, Name, Revision, config::StoredObject, credential, document, schema};
use serde_json::{Map, Value, json};

/// The ends of the paths of fields that hold names, addresses or pages for everybody. `[]` is an
/// element of a list, and `*` a name that users choose.
const PUBLIC: &str = "action address addresses[] after after[] aliases[] allow[] as audience \
                      audience[] base base64url booleans[] by[] ca claims[] client.id \
                      client_headers[] content_type cookie deny[] detail domain each.add except[] \
                      expose[] fingerprints[] for[] header headers[] host hosts[] http.path \
                      ignore[] internal_url ip issuer labels.* lists[] method methods[] name \
                      names[] namespaces.* numbers[] omit[] only[] origins[] origins[].regex \
                      pages.*.html pages.*.json pages.*.text path path.exact path.full \
                      path.prefix path.regex path.template pick[] prefix query remove[] rename.* \
                      resource resource_scopes[] response_body.from response_body.from[] root \
                      scopes[] send[] service sni sticky.path subjects[] tag tags[] take[] target \
                      time_zone ttl.* types[] url zone controller datacenter kubernetes.kind \
                      listeners[].hostname listeners[].namespace port registered[] namespaces[] \
                      owns[] targets[] schema.from rule_set.from site.from site.assets \
                      site.fallback failures[] address_list.from address_list.countries[]";

/// The ends of the paths of fields of which viewers see nothing. All others need an `x-text`.
const CREDENTIALS: &str = "add.* exact headers.* parameters.* query.* refusal.body regex \
                           respond.body service_headers.* set.* sink.path";

/// Returns the path of each field that takes a text, and an object with a marker in this field.
pub(super) fn examples(schema: &Value, components: &Value) -> Vec<(String, Value)> {
    let mut found = Vec::new();
    let mut add = |inner: &Value, step: &str, wrap: &dyn Fn(Value) -> Value| {
        let inner = examples(inner, components).into_iter();
        found.extend(inner.map(|(path, value)| (format!("{step}{path}"), wrap(value))));
    };
    if let Some(name) = schema["$ref"]
        .as_str()
        .and_then(|reference| reference.rsplit('/').next())
    {
        add(&components[name], "", &|value| value);
    }

    let choices = ["oneOf", "anyOf", "allOf"]
        .into_iter()
        .filter_map(|word| schema[word].as_array());
    for inner in choices.flatten().chain(schema.get("then")) {
        add(inner, "", &|value| value);
    }

    // These fields identify a variant, or a type of policy.
    let is_required = |name: &str| {
        schema["required"]
            .as_array()
            .is_some_and(|names| names.contains(&json!(name)))
    };
    let fields = || schema["properties"].as_object().into_iter().flatten();
    let identifying =
        fields().filter(|(name, inner)| is_required(name) || inner.get("const").is_some());
    let base: Map<String, Value> = identifying
        .map(|(name, inner)| (name.clone(), inner["const"].clone()))
        .collect();
    for (name, inner) in fields() {
        add(inner, &format!(".{name}"), &|value| {
            let mut object = base.clone();
            object.insert(name.clone(), value);
            object.into()
        });
    }

    let by_pattern = schema["patternProperties"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    for inner in by_pattern.chain(schema.get("additionalProperties")) {
        add(inner, ".*", &|value| json!({"a": value}));
    }
    if let Some(inner) = schema.get("items") {
        add(inner, "[]", &|value| json!([value]));
    }

    let is_word = schema.get("enum").or(schema.get("const")).is_some();
    // Names, durations and the like have their own notation, and their type has the mark.
    let is_typed = schema.get("pattern").is_some() && schema["x-text"] == "plain";
    if schema["type"].to_string().contains("string") && !is_word && !is_typed {
        found.push((String::new(), json!("'hush'")));
    }
    found
}

fn shown(kind: Kind, mut spec: Value, config: &Config) -> Value {
    credential::hide(kind, &mut spec, config, &policies_standard::standard());
    spec
}

#[test]
fn each_text_is_known_to_be_public_or_to_be_a_credential() {
    let components = json!(schema::components(&policies_standard::standard().schemas()));
    let mut hidden = 0;
    let mut wrong = Vec::new();
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
        for (path, spec) in examples(&components[schema::component(kind)], &components) {
            let path = format!(".{kind}{path}");
            let text = shown(kind, spec, &Config::default()).to_string();
            let is_in = |list: &str| {
                list.split(' ')
                    .any(|end| path.ends_with(&format!(".{end}")))
            };
            hidden += usize::from(!text.contains("hush"));
            if text.contains("hush") && (!is_in(PUBLIC) || path == ".sink.path") {
                wrong.push(format!("viewers see {path}"));
            } else if text.contains(&json!(credential::HIDDEN).to_string()) && !is_in(CREDENTIALS) {
                wrong.push(format!("viewers don't see {path}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "correct the `x-text` of these fields, or list them here: {wrong:#?}"
    );
    assert!(hidden > 50, "the schema has only {hidden} hidden fields");
}

#[test]
fn policies_and_their_overrides_keep_their_structure() {
    let mut config = Config::default();
    let doc = document::canonical(&json!({"type": "quota"}));
    let stored = StoredObject::new(Kind::Policy, Revision(1), Revision(1), doc);
    config.insert(Kind::Policy, Name::new("q").unwrap(), stored);

    let edit = json!({"set": {"path": "'%'"}, "rename": {"body": "a"}});
    let client = json!({"id": "a", "secret": "name"});
    let quota = json!({
        "limit": {"requests": 1, "per": "month", "time_zone": "UTC"},
        "refusal": {"body": "%", "detail": "a"},
    });
    for (kind, spec) in [
        (
            Kind::Policy,
            json!({
                "type": "transform",
                "request": {"when": "a == '%'", "edit": edit, "max": "1KiB"},
            }),
        ),
        (
            Kind::Policy,
            json!({"type": "introspect", "client": client, "url": "https://%@a.example/b?%"}),
        ),
        (
            Kind::Policy,
            json!({"type": "jwt", "keys": {"set": {"keys": [{"kty": "EC", "d": "%"}]}}}),
        ),
        (
            Kind::Policy,
            json!({"type": "jwt", "keys": {"url": "https://keycloak-prod-7:8443/keys/%/jwks"}}),
        ),
        (
            Kind::Policy,
            json!({"type": "cors", "origins": ["https://a", {"regex": "https://(www.)?a"}]}),
        ),
        (
            Kind::Policy,
            json!({
                "type": "rate-limit",
                "by": [{"header": "a"}],
                "limit": {"requests": 1, "per": "1s"},
            }),
        ),
        (
            Kind::Group,
            json!({"policies": {"q": quota, "deleted": {"limit": {"per": "%"}}}}),
        ),
    ] {
        let with =
            |text| serde_json::from_str::<Value>(&spec.to_string().replace('%', text)).unwrap();
        assert_eq!(
            shown(kind, with("x7Kq2hushhushhush"), &config),
            with(credential::HIDDEN)
        );
    }
}

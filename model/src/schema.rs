//! JSON Schemas (draft 2020-12) for config objects and for the document of `gwctl apply`.
//!
//! They are generated from the config types, with the doc comments as descriptions. Optional
//! fields don't allow `null`, because the check of a change refuses a key without a value (`tls:`).
//!
//! A schema is the only declaration of the limits of a field, and of the kind of its text.
//! [`ObjectSchema`] reads both.
//!
//! `defaultSnippets` has examples, which editors and the console offer for a new object.

mod marks;
mod tidy;

use std::sync::OnceLock;

use schemars::{
    JsonSchema, Schema, SchemaGenerator,
    generate::SchemaSettings,
    json_schema,
    transform::{RecursiveTransform, Transform},
};
use serde_json::{Map, Value, json};

pub use self::marks::Marks;
use crate::{
    Kind, Name, ObjectSchema,
    kind::{DOCUMENT_KINDS, DOCUMENT_VERSION, with_type},
};

/// The location of named schemas in an OpenAPI document.
const COMPONENTS: &str = "/components/schemas";
/// The argument of `take_definitions` that runs [`tidy`] on each definition.
const APPLY_TRANSFORMS: bool = true;

/// A type of policy.
#[derive(Debug, Clone, Copy)]
pub struct PolicyType {
    /// The name of the type in a config, such as `api-key`.
    pub name: &'static str,
    /// The fields of a typical policy as YAML, without `type`.
    pub example: &'static str,
    /// Returns the schema of its fields, without `type`.
    pub schema: fn(&mut SchemaGenerator) -> Schema,
}

/// The schema of the document for `gwctl apply`, with these types of policies.
pub fn document(policies: &[PolicyType]) -> Value {
    let mut generator = generator("/$defs");
    let mut schema = json_schema!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Phalanx configuration",
    });
    schema
        .ensure_object()
        .extend(document_schema(&mut generator, policies));
    schema.insert(
        "$defs".to_owned(),
        generator.take_definitions(APPLY_TRANSFORMS).into(),
    );
    schema.to_value()
}

/// The schemas of a config's objects and of the document, by name, for the `components` of an
/// OpenAPI document.
pub fn components(policies: &[PolicyType]) -> Map<String, Value> {
    let mut generator = request_generator();
    let document = document_schema(&mut generator, policies);
    for kind in Kind::ALL {
        define_kind(kind, &mut generator, policies);
    }
    let mut components = generator.take_definitions(APPLY_TRANSFORMS);
    components.insert("Document".to_owned(), document.into());
    components
}

/// The name of a kind's schema in [`components`].
pub fn component(kind: Kind) -> &'static str {
    with_type!(kind, stringify)
}

/// Returns the schema of a kind. For policies, it lacks the fields of their types.
pub(crate) fn for_kind(kind: Kind) -> &'static ObjectSchema {
    static SCHEMAS: [OnceLock<ObjectSchema>; Kind::ALL.len()] = [const { OnceLock::new() }; _];
    SCHEMAS[kind as usize]
        .get_or_init(|| ObjectSchema::new(|generator| define_kind(kind, generator, &[])))
}

fn generator(definitions_path: &'static str) -> SchemaGenerator {
    SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = definitions_path.into())
        .with_transform(RecursiveTransform(tidy::tidy as fn(&mut Schema)))
        .into_generator()
}

/// Returns a generator for the bodies of requests in an OpenAPI document.
pub(crate) fn request_generator() -> SchemaGenerator {
    generator(COMPONENTS)
}

/// Returns a generator for the bodies of responses in an OpenAPI document.
pub(crate) fn response_generator() -> SchemaGenerator {
    SchemaSettings::draft2020_12()
        .for_serialize()
        .with(|settings| settings.definitions_path = COMPONENTS.into())
        .with_transform(RecursiveTransform(tidy::tidy_response as fn(&mut Schema)))
        .into_generator()
}

/// Returns a schema without references.
pub(crate) fn inline(generate: fn(&mut SchemaGenerator) -> Schema) -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    let mut schema = generate(&mut settings.into_generator());
    RecursiveTransform(tidy::tidy as fn(&mut Schema)).transform(&mut schema);
    schema.to_value()
}

/// Returns the description of a kind for editor tooltips.
fn description(kind: Kind) -> &'static str {
    match kind {
        Kind::Upstream => "Groups of servers to which routes forward requests, by name.",
        Kind::Policy => "Rules for requests, such as authentication and rate limits, by name.",
        Kind::Group => "Groups of consumers, with their own limits, by name.",
        Kind::Consumer => "Clients that have API keys, by name.",
        Kind::Route => "Which requests the gateway accepts, and where they go, by name.",
        Kind::Key => "API keys of consumers, by id.",
        Kind::KeyImport => "Records of the API keys that were imported, by number.",
        Kind::Certificate => "Certificates for TLS connections from clients, by name.",
        Kind::TcpRoute => "Connections that are forwarded without reading HTTP, by name.",
        Kind::Secret => "Secrets that policies and upstreams refer to, by name.",
        Kind::Revocation => "Tokens and sessions that are refused before they expire, by id.",
        Kind::RotatingKey => "Keys that the cluster creates and rotates itself, by id.",
        Kind::Schema => "Descriptions of APIs, by name.",
        Kind::RuleSet => "Rules of the firewall, by name.",
        Kind::Site => "Files that routes serve, such as web apps, by name.",
        Kind::AddressList => "Networks and countries that policies allow or deny, by name.",
        Kind::Sink => "Receivers of traces, log lines and notifications, by name.",
        Kind::Requirement => "Policies that requests need, whichever route takes them, by name.",
        Kind::FloatingIp => "IP addresses that move to another node if their node fails, by name.",
        Kind::Sso => "Identity providers for the logins of admins, by name.",
        Kind::Registry => {
            "Kubernetes clusters and Consul datacenters that provide targets, by name."
        }
        Kind::Team => "Teams, which own the objects whose names begin with `TEAM.`, by name.",
    }
}

fn document_schema(generator: &mut SchemaGenerator, policies: &[PolicyType]) -> Map<String, Value> {
    let version =
        json!({"const": DOCUMENT_VERSION, "description": "The version of this document's format."});
    let mut fields = Map::from_iter([("version".to_owned(), version)]);
    for kind in DOCUMENT_KINDS {
        let mut value = define_kind(kind, generator, policies).to_value();
        // These kinds have only optional fields, so a bare `acme:` is a valid object.
        if matches!(kind, Kind::Group | Kind::Consumer) {
            value = json!({"anyOf": [value, {"type": "null"}]});
        }

        let mut schema = json!({
            "description": description(kind),
            "type": ["object", "null"],
            "propertyNames": Name::json_schema(generator),
            "additionalProperties": value,
        });

        // The field for a new kind needs the same feature level as its objects.
        if let Some(definition) = generator.definitions().get(component(kind))
            && let Some(level) = definition.get(marks::MARK)
        {
            schema[marks::MARK] = level.clone();
        }
        if kind.has_texts() {
            schema[marks::MARK] = crate::files::FILES_LEVEL.into();
        }
        fields.insert(kind.plural().to_owned(), schema);
    }

    Map::from_iter([
        (
            "description".to_owned(),
            "The configuration of a Phalanx cluster, for `gwctl apply`.".into(),
        ),
        ("type".to_owned(), "object".into()),
        ("required".to_owned(), json!(["version"])),
        ("properties".to_owned(), fields.into()),
        ("additionalProperties".to_owned(), false.into()),
    ])
}

/// Adds the schema of a kind's objects to the definitions, and returns a reference to it.
fn define_kind(kind: Kind, generator: &mut SchemaGenerator, policies: &[PolicyType]) -> Schema {
    macro_rules! generate {
        (Policy) => {
            define_policy(generator, policies)
        };
        ($name:ident) => {
            generator.subschema_for::<crate::$name>()
        };
    }
    with_type!(kind, generate)
}

/// Adds the schemas of policies to the definitions, and returns a reference to their union.
///
/// A policy has the fields of its type. `if` and `then` let validators report the errors in these
/// fields; with `oneOf` they would only say that no type matches.
fn define_policy(generator: &mut SchemaGenerator, policies: &[PolicyType]) -> Schema {
    let mut names = Vec::new();
    let mut descriptions = Vec::new();
    let mut types = Vec::new();
    let mut snippets = Vec::new();
    for policy_type in policies {
        let name = policy_type.name;
        let mut schema = (policy_type.schema)(generator);
        let description = schema.get("description").cloned().unwrap_or_default();
        let fields = schema
            .ensure_object()
            .entry("properties")
            .or_insert_with(|| json!({}));
        fields["type"] = json!({"const": name});

        let reference = define(generator, &format!("{}Policy", camel_case(name)), schema);
        types.push(json!({
            "if": {"properties": {"type": {"const": name}}, "required": ["type"]},
            "then": reference,
        }));

        let mut body: Map<String, Value> = yaml::from_str(policy_type.example).unwrap_or_default();
        body.insert("type".to_owned(), json!(name));
        snippets.push(json!({"label": name, "description": description, "body": body}));
        names.push(name);
        descriptions.push(description);
    }

    let schema = json_schema!({
        "description": "A rule for requests. Its type decides which other fields it has.",
        "type": "object",
        "required": ["type"],
        "properties": {"type": {
            "description": "The type of the policy.",
            "enum": names,
            "markdownEnumDescriptions": descriptions,
        }},
        "additionalProperties": true,
        "allOf": types,
        "defaultSnippets": snippets,
    });
    define(generator, component(Kind::Policy), schema)
}

/// Adds a definition, and returns a reference to it.
fn define(generator: &mut SchemaGenerator, name: &str, schema: Schema) -> Schema {
    generator
        .definitions_mut()
        .insert(name.to_owned(), schema.to_value());
    Schema::new_ref(format!("#{}/{name}", generator.settings().definitions_path))
}

/// Converts `api-key` to `ApiKey`.
fn camel_case(name: &str) -> String {
    let capitalize = |word: &str| word[..1].to_ascii_uppercase() + &word[1..];
    name.split('-')
        .filter(|word| !word.is_empty())
        .map(capitalize)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "Greets.",
            "type": "object",
            "properties": {"name": {"type": "string"}},
        })
    }

    #[test]
    fn a_policy_has_the_fields_of_its_type() {
        let schema = document(&[PolicyType {
            name: "say-hello",
            example: "{name: ana}",
            schema: fields,
        }]);
        let policy = &schema["$defs"]["Policy"];
        assert_eq!(policy["properties"]["type"]["enum"], json!(["say-hello"]));
        assert_eq!(policy["allOf"][0]["then"]["$ref"], "#/$defs/SayHelloPolicy");
        assert_eq!(
            policy["defaultSnippets"][0]["body"],
            json!({"type": "say-hello", "name": "ana"})
        );

        let of_type = &schema["$defs"]["SayHelloPolicy"];
        assert_eq!(of_type["properties"]["type"], json!({"const": "say-hello"}));
        assert_eq!(of_type["additionalProperties"], false);
    }

    #[test]
    fn schemas_of_enums_and_optional_fields_are_short() {
        let schema = document(&[]);
        let path = &schema["$defs"]["PathMatch"];
        assert_eq!(
            (&path["type"], &path["maxProperties"]),
            (&json!("object"), &json!(1))
        );
        assert_eq!(path["properties"]["prefix"]["pattern"], "^/");
        let fields = &schema["$defs"]["Match"]["properties"];
        assert_eq!(fields["path"]["$ref"], "#/$defs/PathMatch");
        assert_eq!(schema["$defs"]["Scheme"]["enum"], json!(["http", "https"]));
        let balance = &schema["$defs"]["Balance"]["anyOf"];
        assert_eq!(balance[0]["enum"].as_array().map(Vec::len), Some(4));
        assert!(balance[1]["properties"]["maglev"].is_object());
    }

    #[test]
    fn each_kind_has_a_component() {
        let components = components(&[]);
        for kind in Kind::ALL {
            assert!(components.contains_key(component(kind)), "{kind}");
        }
    }
}

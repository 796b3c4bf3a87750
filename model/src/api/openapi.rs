//! Generates the OpenAPI 3.1 document from the declarations of operations.

use http::Method;
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use super::{Declaration, Problem, Signature, TEAM_PARAMETER};
use crate::{
    Kind,
    schema::{self, PolicyType},
};

/// Returns the OpenAPI document of these operations, with these types of policies.
pub fn openapi<'a>(
    operations: impl IntoIterator<Item = &'a Signature>,
    policies: &[PolicyType],
) -> Value {
    let mut schemas = Schemas {
        bodies: schema::request_generator(),
        responses: schema::response_generator(),
    };

    let mut paths = json!({});
    for operation in operations {
        let declaration = &operation.declaration;
        for kind in kinds(declaration) {
            let path = path_for(declaration, kind);
            let method = declaration.method.as_str().to_lowercase();
            let mut described = schemas.describe(operation, kind);
            described["operationId"] = operation_id(&method, &path).into();
            paths[path][method] = described;
        }
    }

    let mut components = schema::components(policies);
    for mut generator in [schemas.bodies, schemas.responses] {
        let apply_transforms = true;
        for (name, definition) in generator.take_definitions(apply_transforms) {
            debug_assert!(
                components
                    .get(&name)
                    .is_none_or(|existing| *existing == definition),
                "two types are named {name}"
            );
            components.insert(name, definition);
        }
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Phalanx admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": components,
        },
    })
}

/// Returns the operations that are closed to teams, each as its method and its path in the OpenAPI
/// document.
pub fn closed_to_teams<'a>(operations: impl IntoIterator<Item = &'a Signature>) -> Vec<String> {
    let mut closed = Vec::new();
    for Signature { declaration, .. } in operations {
        for kind in kinds(declaration) {
            let path = path_for(declaration, kind);
            if declaration.role.is_some() && !declaration.admits_teams_at(&path) {
                closed.push(format!("{} {path}", declaration.method));
            }
        }
    }
    closed
}

/// Returns the kinds of objects for which an operation is described. Each kind has its own path,
/// because the schemas of the bodies differ. An operation without `{kind}` has the one entry
/// `None`.
fn kinds(declaration: &Declaration) -> Vec<Option<Kind>> {
    if !declaration.is_in_path("kind") {
        return vec![None];
    }
    // Generated objects can't be written with PUT.
    let is_allowed = |kind: &Kind| {
        let is_written = declaration.method == Method::PUT;
        let needs_files = declaration.path.starts_with("/v1/files/");
        !(is_written && kind.is_generated()) && (kind.has_files() || !needs_files)
    };
    Kind::ALL.into_iter().filter(is_allowed).map(Some).collect()
}

/// Returns the path of an operation for one kind of objects.
fn path_for(declaration: &Declaration, kind: Option<Kind>) -> String {
    declaration
        .path
        .replace("{kind}", kind.map_or("", Kind::plural))
}

/// Collects the schemas that operations refer to.
struct Schemas {
    bodies: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    /// Returns the OpenAPI operation object, without its id.
    fn describe(&mut self, operation: &Signature, kind: Option<Kind>) -> Value {
        let declaration = &operation.declaration;
        let parameters = operation.parameter_schema();
        // The operation's doc comment is the description, and its first sentence is the summary.
        let description = parameters["description"].as_str().unwrap_or_default();
        let summary = description
            .split(". ")
            .next()
            .map(|sentence| sentence.trim_end_matches('.'));
        let security = if declaration.role.is_some() {
            json!([{"token": []}])
        } else {
            json!([])
        };
        let mut described = json!({
            "summary": summary,
            "description": description,
            "parameters": describe_parameters(declaration, kind, &parameters),
            "responses": self.describe_responses(operation),
            "security": security,
        });

        if let Some(role) = declaration.role_at(&path_for(declaration, kind)) {
            described["x-phalanx-role"] = json!(role);
        }
        if declaration.is_socket_only {
            described["x-phalanx-socket-only"] = json!(true);
        }

        let mut body = (operation.body)(&mut self.bodies).to_value();
        // `NoBody` has the type `null`.
        if body["type"] != "null" {
            if let Some(kind) = kind {
                body = json!({"$ref": format!("#/components/schemas/{}", schema::component(kind))});
            }
            described["requestBody"] =
                json!({"required": true, "content": {"application/json": {"schema": body}}});
        }
        described
    }

    /// Returns the OpenAPI responses object: the declared statuses, and a problem for any error.
    fn describe_responses(&mut self, operation: &Signature) -> Value {
        let problem = json!({
            "description": "The request failed (RFC 9457)",
            "content": {
                "application/problem+json": {"schema": self.responses.subschema_for::<Problem>()},
            },
        });
        let mut responses = json!({"4XX": problem, "5XX": problem});

        let mut schema = (operation.response)(&mut self.responses).to_value();
        if schema["type"] == "null" {
            // The operation declares no response type, so its body is not described as JSON.
            schema = json!({"type": "string", "format": "binary"});
        } else if schema == true {
            // Client generators don't accept the schema `true`.
            schema = json!({"type": "object", "additionalProperties": true});
        }

        let Declaration {
            statuses,
            media_type,
            other_media_type,
            ..
        } = operation.declaration;
        for status in statuses {
            let response = &mut responses[status.to_string()];
            response["description"] = "Success".into();
            let has_body = matches!(status, 200 | 201);
            if has_body {
                for media_type in std::iter::once(media_type).chain(other_media_type) {
                    response["content"][media_type]["schema"] = schema.clone();
                }
            }
        }
        responses
    }
}

/// Returns the OpenAPI parameter objects for the path, the query and the headers.
fn describe_parameters(
    declaration: &Declaration,
    kind: Option<Kind>,
    schema: &Value,
) -> Vec<Value> {
    let required = schema["required"].as_array();
    let mut parameters = Vec::new();
    for (name, property) in schema["properties"].as_object().unwrap_or(&Map::new()) {
        let is_in_path = declaration.is_in_path(name);
        if is_in_path && name == "kind" {
            // `path_for` has already filled in this placeholder.
            continue;
        }
        if name == TEAM_PARAMETER && !declaration.admits_teams_at(&path_for(declaration, kind)) {
            continue;
        }
        parameters.push(json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "description": property["description"],
            "required": required.is_some_and(|names| names.contains(&json!(name))),
            "schema": property,
        }));
    }
    parameters.extend(describe_headers(declaration));
    parameters
}

/// Returns the OpenAPI parameter objects for the request headers that an operation reads.
fn describe_headers(declaration: &Declaration) -> Vec<Value> {
    let header = |name: &str, description: &str| {
        json!({
            "name": name,
            "in": "header",
            "description": description,
            "schema": {"type": "string"},
        })
    };

    let mut parameters = Vec::new();
    if declaration.takes_if_match {
        let description = "The revision that the change is based on, such as \"17\" with the \
                           quotes. If it is no longer the current one, the status is 412.";
        parameters.push(header("If-Match", description));
    }
    // Only writes take a message, for the history and the audit log.
    let is_write = declaration.common.contains(&"message");
    if is_write && !declaration.creates_secret {
        let description =
            "A unique text of up to 128 characters, which makes it safe to repeat the request.";
        parameters.push(header("Idempotency-Key", description));
    }
    parameters
}

/// Derives an id from the method and path: `get` and `/v1/routes/{name}` give `get_routes_name`.
fn operation_id(method: &str, path: &str) -> String {
    let mut words: Vec<&str> = path
        .split(['/', '{', '}', '.'])
        .filter(|word| !word.is_empty() && *word != "v1")
        .collect();
    // `/console` and `/console/` are two operations.
    if path.ends_with('/') {
        words.push("index");
    }
    format!("{method}_{}", words.join("_"))
}

//! Turns the output of `gwnode describe` into a list of facts that two builds can be compared by.

use std::collections::BTreeMap;

use serde_json::Value;

/// What a schema describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Usage {
    /// Input that all nodes store, and so must understand.
    Stored,
    /// Other input.
    Input,
    Output,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Exists,
    /// A type, or a value of an enum.
    Allows(String),
    /// The name of a required field.
    Requires(String),
}

/// A statement about a field, operation, setting or metric.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fact {
    usage: Usage,
    path: String,
    claim: Claim,
}

/// The facts about a build. Each has the highest `x-level` on its path, or 0.
pub(super) struct Interface(BTreeMap<Fact, u64>);

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

impl Interface {
    pub(super) fn new(described: &Value) -> Self {
        let mut interface = Self(BTreeMap::new());
        interface.add_schema(
            Usage::Stored,
            "config",
            &described["schema"],
            &described["schema"],
        );
        for (path, operations) in entries(&described["openapi"]["paths"]) {
            for (method, operation) in entries(operations) {
                let name = format!("{} {path}", method.to_uppercase());
                interface.add_operation(&name, operation, &described["openapi"]);
            }
        }
        for setting in items(&described["settings"]) {
            for form in ["name", "flag", "variable"] {
                interface.add(
                    Usage::Input,
                    &format!("setting {form} {}", setting[form]),
                    Claim::Exists,
                    0,
                );
            }
        }

        for metric in items(&described["metrics"]) {
            let path = format!("metric {}", text(&metric["name"]));
            interface.add(Usage::Output, &path, Claim::Exists, 0);
            for label in items(&metric["labels"]) {
                interface.add(
                    Usage::Output,
                    &format!("{path} label {label}"),
                    Claim::Exists,
                    0,
                );
            }
        }
        interface
    }

    fn add(&mut self, usage: Usage, path: &str, claim: Claim, level: u64) {
        let known = self
            .0
            .entry(Fact {
                usage,
                path: path.to_owned(),
                claim,
            })
            .or_default();
        *known = level.max(*known);
    }

    fn add_operation(&mut self, name: &str, operation: &Value, root: &Value) {
        self.add(Usage::Input, name, Claim::Exists, 0);
        for parameter in items(&operation["parameters"]) {
            let field = text(&parameter["name"]);
            self.add_schema(
                Usage::Input,
                &format!("{name} parameter {field}"),
                &parameter["schema"],
                root,
            );
            if parameter["required"] == true {
                self.add(Usage::Input, name, Claim::Requires(field.to_owned()), 0);
            }
        }

        // Some kinds of objects, such as certificates, are not part of the config document.
        let is_object = name.starts_with("PUT ") && name.ends_with("/{name}");
        let usage = if is_object {
            Usage::Stored
        } else {
            Usage::Input
        };
        for (_, body) in entries(&operation["requestBody"]["content"]) {
            self.add_schema(usage, &format!("{name} body"), &body["schema"], root);
        }
        for (status, response) in entries(&operation["responses"]) {
            for (media_type, body) in entries(&response["content"]) {
                let path = format!("{name} {status} {media_type}");
                self.add_schema(Usage::Output, &path, &body["schema"], root);
            }
        }
    }

    fn add_schema(&mut self, usage: Usage, path: &str, schema: &Value, root: &Value) {
        Walk {
            interface: self,
            usage,
            root,
            references: Vec::new(),
        }
        .visit(path, schema, 0);
    }

    /// True if the value at the path of this fact can be an object.
    fn allows_object(&self, fact: &Fact) -> bool {
        let claim = Claim::Allows("object".to_owned());
        self.0.contains_key(&Fact {
            usage: fact.usage,
            path: fact.path.clone(),
            claim,
        })
    }

    /// Returns the differences from a release with this feature level that break compatibility.
    pub(super) fn violations(&self, released: &Self, released_level: u64) -> Vec<String> {
        let describe = |fact: &Fact| match &fact.claim {
            Claim::Exists => fact.path.clone(),
            Claim::Allows(value) => format!("{} = {value}", fact.path),
            Claim::Requires(field) => format!("{} requires {field}", fact.path),
        };
        let is_requirement = |fact: &Fact| matches!(fact.claim, Claim::Requires(_));
        let mut found = Vec::new();
        for fact in released.0.keys().filter(|fact| !self.0.contains_key(*fact)) {
            if fact.usage == Usage::Output || !is_requirement(fact) {
                found.push(format!("removed: {}", describe(fact)));
            }
        }
        for (fact, level) in &self.0 {
            let is_marked = *level > released_level;
            if released.0.contains_key(fact) || is_marked || fact.usage == Usage::Output {
                continue;
            }
            if is_requirement(fact) {
                let parent = Fact {
                    usage: fact.usage,
                    path: fact.path.clone(),
                    claim: Claim::Exists,
                };
                let is_new_form = self.allows_object(fact) && !released.allows_object(fact);
                if released.0.contains_key(&parent) && !is_new_form {
                    found.push(format!("newly required: {}", describe(fact)));
                }
            } else if fact.usage == Usage::Stored {
                found.push(format!("new without x-level: {}", describe(fact)));
            }
        }
        found
    }
}

/// Adds the facts of one JSON Schema. The names of its types don't matter.
struct Walk<'a> {
    interface: &'a mut Interface,
    usage: Usage,
    /// The document that references point into.
    root: &'a Value,
    /// The references that lead to the current schema. They end the walk of a recursive type.
    references: Vec<String>,
}

impl Walk<'_> {
    /// Adds the facts of a schema that is inside a part with `outer_level`. Returns the level of
    /// the schema.
    fn visit(&mut self, path: &str, schema: &Value, outer_level: u64) -> u64 {
        if !schema.is_object() && *schema != true {
            return outer_level;
        }
        let mut level = outer_level.max(schema["x-level"].as_u64().unwrap_or(0));
        if let Some(reference) = schema["$ref"].as_str()
            && !self.references.iter().any(|known| known == reference)
        {
            let target = self
                .root
                .pointer(reference.trim_start_matches('#'))
                .unwrap();
            self.references.push(reference.to_owned());
            level = self.visit(path, target, level);
            self.references.pop();
        }

        self.add_claims(path, schema, level);
        for (name, field) in entries(&schema["properties"]) {
            self.visit(&format!("{path}.{name}"), field, level);
        }

        let patterns = entries(&schema["patternProperties"]).map(|(_, value)| value);
        let elements = items(&schema["prefixItems"])
            .chain([&schema["items"], &schema["additionalProperties"]]);
        for element in elements.chain(patterns) {
            self.visit(&format!("{path}.*"), element, level);
        }
        for alternative in ["allOf", "anyOf", "oneOf"]
            .into_iter()
            .flat_map(|word| items(&schema[word]))
        {
            // A further alternative, such as a new action of a route, has the level of its field.
            let fields =
                items(&alternative["required"]).map(|name| &schema["properties"][text(name)]);
            let marks = fields.filter_map(|field| field["x-level"].as_u64());
            self.visit(path, alternative, marks.fold(level, u64::max));
        }

        // The fields of a policy depend on its type.
        if let Some(name) = schema["if"]["properties"]["type"].get("const") {
            let type_level = self.visit(&format!("{path}({})", text(name)), &schema["then"], level);
            let claim = Claim::Allows(name.to_string());
            self.interface
                .add(self.usage, &format!("{path}.type"), claim, type_level);
        }
        level
    }

    fn add_claims(&mut self, path: &str, schema: &Value, level: u64) {
        let types = items(&schema["type"])
            .chain([&schema["type"]])
            .filter_map(Value::as_str);
        let values = items(&schema["enum"]).chain(schema.get("const"));
        let allowed = types
            .map(str::to_owned)
            .chain(values.map(Value::to_string))
            .map(Claim::Allows);
        let required =
            items(&schema["required"]).map(|name| Claim::Requires(text(name).to_owned()));
        for claim in allowed.chain(required).chain([Claim::Exists]) {
            self.interface.add(self.usage, path, claim, level);
        }
    }
}

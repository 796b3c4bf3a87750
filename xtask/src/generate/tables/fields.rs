//! The tables of the config's fields, for the request `fields OBJECT [FIELD[=LINK]]…`.
//!
//! `OBJECT` is a policy type or the name of a schema, with an optional path: `cors`,
//! `Upstream.retry`. The named fields come first, in this order. The fields of a nested object get
//! their own rows, unless its field has a link to the section that describes them.

mod cells;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{entries, header, items, row, text};

/// The objects that need a table, besides the policies, and upstreams with all their parts.
const REQUIRED: [&str; 4] = ["Route", "Route.match", "Route.redirect", "TcpRoute"];

/// The named schemas of the admin API. Unlike the schema of a document, they include certificates.
#[derive(Clone, Copy)]
struct Schemas<'d>(&'d Value);

impl<'d> Schemas<'d> {
    /// Follows the reference of a schema, if it has one.
    fn resolve(self, schema: &'d Value) -> &'d Value {
        match text(&schema["$ref"]).rsplit_once('/') {
            Some((_, name)) => self.resolve(&self.0[name]),
            None => schema,
        }
    }

    /// Returns a keyword of a field, or else of its type.
    fn keyword(self, field: &'d Value, name: &str) -> &'d Value {
        field
            .get(name)
            .unwrap_or_else(|| &self.resolve(field)[name])
    }

    /// Returns the object that a field has, alone or as the items of a list. Also returns the text
    /// between the name of the field and the names of the object's fields.
    fn nested(self, field: &'d Value) -> Option<(&'d Value, &'static str)> {
        let own = self.resolve(field);
        let item = self.resolve(&own["items"]);
        [(own, "."), (item, "[].")]
            .into_iter()
            .find(|&(object, _)| fields(object).next().is_some())
    }

    /// Returns the name and the schema of each policy type.
    fn policies(self) -> impl Iterator<Item = (&'d str, &'d Value)> {
        items(&self.0["Policy"]["allOf"]).map(move |branch| {
            let name = text(&branch["if"]["properties"]["type"]["const"]);
            (name, self.resolve(&branch["then"]))
        })
    }

    /// Returns the object at a path such as `Upstream.retry`.
    fn find(self, path: &str) -> Option<&'d Value> {
        let mut names = path.split('.');
        let first = names.next()?;
        let policy = self
            .policies()
            .find(|&(name, _)| name == first)
            .map(|(_, schema)| schema);

        let mut object = policy.or(self.0.get(first))?;
        for name in names {
            let (nested, _separator) = self.nested(&object["properties"][name])?;
            object = nested;
        }
        Some(object)
    }
}

/// Returns the fields of an object, without the constant `type` of a policy.
fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    entries(&object["properties"])
        .map(|(name, field)| (name.as_str(), field))
        .filter(|(_, field)| field.get("const").is_none())
}

/// Writes tables, and remembers which objects they describe.
pub(super) struct FieldTables<'d> {
    schemas: Schemas<'d>,
    /// The paths of the objects whose fields are in a table.
    listed: BTreeSet<String>,
}

/// A table that is being written.
struct Table<'r> {
    /// The fields that the request names, each with its link or an empty text.
    named: Vec<(&'r str, &'r str)>,
    /// The names in the first column so far.
    labels: BTreeSet<String>,
    text: String,
}

/// A field that gets a row in a table.
struct Field<'d> {
    name: &'d str,
    schema: &'d Value,
    /// The name in the first column, which includes the names of the enclosing fields.
    label: String,
    /// The index in [`Table::named`], if the request names the field.
    position: Option<usize>,
    is_required: bool,
}

impl Table<'_> {
    /// Returns the fields of an object: first the named fields, then the required fields.
    fn sorted_fields<'d>(&self, object: &'d Value, prefix: &str) -> Vec<Field<'d>> {
        let mut sorted = Vec::new();
        for (name, schema) in fields(object) {
            let label = format!("{prefix}{name}");
            let position = self.named.iter().position(|(named, _)| *named == label);
            let is_required = items(&object["required"]).any(|required| text(required) == name);
            sorted.push(Field {
                name,
                schema,
                label,
                position,
                is_required,
            });
        }
        sorted.sort_by_key(|field| (field.position.unwrap_or(usize::MAX), !field.is_required));
        sorted
    }
}

impl<'d> FieldTables<'d> {
    /// `description` is the output of `gwnode describe`.
    pub(super) fn new(description: &'d Value) -> Self {
        Self {
            schemas: Schemas(&description["openapi"]["components"]["schemas"]),
            listed: BTreeSet::new(),
        }
    }

    /// Returns the table for the words after `fields`.
    pub(super) fn table(&mut self, request: &str) -> Result<String> {
        let mut words = request.split_whitespace();
        let path = words.next().unwrap_or_default();
        let object = self
            .schemas
            .find(path)
            .with_context(|| format!("the config has no object `{path}`"))?;

        let mut table = Table {
            named: words
                .map(|word| word.split_once('=').unwrap_or((word, "")))
                .collect(),
            labels: BTreeSet::new(),
            text: header(&["field", "type", "default", "meaning"]),
        };
        self.add_rows(&mut table, object, path, "");

        for (name, _) in &table.named {
            ensure!(
                table.labels.contains(*name),
                "the table of `{path}` has no field `{name}`"
            );
        }
        Ok(table.text)
    }

    fn add_rows(&mut self, table: &mut Table<'_>, object: &'d Value, path: &str, prefix: &str) {
        self.listed.insert(path.to_owned());
        for field in table.sorted_fields(object, prefix) {
            let label = field.label;
            let link = match field.position.map(|index| table.named[index]) {
                Some((_, link)) if !link.is_empty() => Some(link),
                _ => None,
            };
            let nested = self.schemas.nested(field.schema);

            let cell = match link {
                Some(link) => format!("[`{label}`]({link})"),
                None => format!("`{label}`"),
            };
            let explains_values = link.is_none() && nested.is_none();
            let [kind, default, meaning] = cells::describe(
                self.schemas,
                field.schema,
                field.is_required,
                explains_values,
            );
            table.text += &row(&[&cell, &kind, &default, &meaning]);

            if link.is_none()
                && let Some((nested, separator)) = nested
            {
                let nested_path = format!("{path}.{}", field.name);
                let nested_prefix = format!("{label}{separator}");
                self.add_rows(table, nested, &nested_path, &nested_prefix);
            }
            table.labels.insert(label);
        }
    }

    /// Fails if a policy with fields, a route or a part of an upstream has no table.
    pub(super) fn check_complete(&self) -> Result<()> {
        let policies = self.schemas.policies().map(|(name, _)| name);
        let mut paths: Vec<String> = policies.chain(REQUIRED).map(str::to_owned).collect();
        self.add_parts("Upstream", &mut paths);
        paths.retain(|path| {
            let has_fields = self
                .schemas
                .find(path)
                .is_some_and(|object| fields(object).next().is_some());
            has_fields && !self.listed.contains(path)
        });
        ensure!(
            paths.is_empty(),
            "no table has the fields of {}. Add `<!-- generated: fields OBJECT -->` and `<!-- end \
             -->` to its page",
            paths.join(", ")
        );
        Ok(())
    }

    /// Adds the path of an object, and the paths of all objects in it.
    fn add_parts(&self, path: &str, paths: &mut Vec<String>) {
        let Some(object) = self.schemas.find(path) else {
            return;
        };
        // An object such as `health` needs no table if it only groups other objects.
        if fields(object).any(|(_, field)| self.schemas.nested(field).is_none()) {
            paths.push(path.to_owned());
        }
        for (name, _) in fields(object) {
            self.add_parts(&format!("{path}.{name}"), paths);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn description() -> Value {
        let policy = |name: &str, schema: Value| {
            json!({
                "if": {"properties": {"type": {"const": name}}},
                "then": schema,
            })
        };
        let plain = json!({"properties": {"type": {"const": "plain"}}});
        let ip = json!({"properties": {"type": {"const": "ip"}, "shadow": {"type": "boolean"}}});
        json!({
            "openapi": {
                "components": {
                    "schemas": {
                        "Policy": {
                            "allOf": [policy("plain", plain), policy("ip", ip)],
                        },
                        "Upstream": {
                            "required": ["targets"],
                            "properties": {
                                "balance": {"type": "string"},
                                "retry": {"$ref": "#/components/schemas/Retry"},
                                "targets": {
                                    "type": "array",
                                    "items": {"properties": {"address": {"type": "string"}}},
                                },
                            },
                        },
                        "Retry": {
                            "type": "object",
                            "properties": {"attempts": {"type": "integer"}},
                        },
                    },
                },
            },
        })
    }

    fn first_column(table: &str) -> Vec<&str> {
        table
            .lines()
            .skip(2)
            .map(|line| line.split('|').nth(1).unwrap().trim())
            .collect()
    }

    #[test]
    fn named_fields_come_first_and_then_required_ones() {
        let description = description();
        let table = FieldTables::new(&description)
            .table("Upstream retry")
            .unwrap();
        let expected = [
            "`retry`",
            "`retry.attempts`",
            "`targets`",
            "`targets[].address`",
            "`balance`",
        ];
        assert_eq!(first_column(&table), expected);
    }

    #[test]
    fn an_unknown_object_or_field_is_an_error() {
        let description = description();
        for request in [
            "Downstream",
            "Upstream.balance",
            "Upstream retries",
            "ip type",
        ] {
            assert!(
                FieldTables::new(&description).table(request).is_err(),
                "{request}"
            );
        }
    }

    #[test]
    fn policies_and_linked_parts_of_upstreams_need_their_own_tables() {
        let description = description();
        let mut tables = FieldTables::new(&description);
        let table = tables.table("Upstream retry=#retries").unwrap();
        assert_eq!(
            first_column(&table)[..2],
            ["[`retry`](#retries)", "`targets`"]
        );
        let error = tables.check_complete().unwrap_err().to_string();
        assert!(error.contains("fields of ip, Upstream.retry. "), "{error}");
        tables.table("Upstream.retry").unwrap();
        assert_eq!(first_column(&tables.table("ip").unwrap()), ["`shadow`"]);
        tables.check_complete().unwrap();
    }
}

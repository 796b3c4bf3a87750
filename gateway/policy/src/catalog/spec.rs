//! Reads the config of a policy, and adds what all types share: the field `shadow`, and the path of
//! the policy in errors.

use model::{Name, ObjectSchema, Violation, document};
use schemars::{Schema, SchemaGenerator};
use serde_json::json;

use crate::{BuildContext, BuildResult, PolicySpec, PolicyType, Shadow};

const SHADOW: &str = "shadow";

/// Parses the config of a policy of the type `T`.
pub fn parse_spec<T: PolicyType>(
    name: &Name,
    policy: &model::Policy,
) -> Result<T::Spec, Vec<Violation>> {
    parse::<T>(&format!("policies.{name}"), policy)
}

/// Like [`parse_spec`], for the policy at this path.
pub(super) fn parse<T: PolicyType>(
    path: &str,
    policy: &model::Policy,
) -> Result<T::Spec, Vec<Violation>> {
    let mut fields = policy.body.clone();
    let shadow = if T::SHADOW == Shadow::Absent {
        None
    } else {
        fields.remove(SHADOW)
    };
    let mut violations = match shadow {
        Some(value) => document::read_as::<bool>(&format!("{path}.{SHADOW}"), &value)
            .err()
            .unwrap_or_default(),
        None if T::SHADOW == Shadow::Required => {
            let message =
                "needs the field `shadow`: true only counts requests, and false refuses them";
            vec![Violation {
                path: path.to_owned(),
                message: message.to_owned(),
            }]
        }
        None => Vec::new(),
    };
    match <T::Spec as PolicySpec>::parse(path, &fields) {
        Ok(spec) if violations.is_empty() => return Ok(spec),
        parsed => violations.extend(parsed.err().unwrap_or_default()),
    }
    if T::SHADOW != Shadow::Absent {
        violations
            .iter_mut()
            .for_each(|violation| suggest_shadow(path, violation));
    }
    Err(violations)
}

/// Adds the hint for a misspelled `shadow`, which the type's own parser does not know.
fn suggest_shadow(path: &str, violation: &mut Violation) {
    let Some(field) = violation.path.strip_prefix(&format!("{path}.")) else {
        return;
    };
    let is_unknown = violation
        .message
        .starts_with(&document::unknown_field(field, &[]));
    if is_unknown && model::suggest::most_similar(field, [SHADOW]).is_some() {
        violation.message = document::unknown_field(field, &[SHADOW]);
    }
}

/// Like [`parse_spec`], but also checks the limits in the schema.
fn parse_within_limits<T: PolicyType>(
    name: &Name,
    policy: &model::Policy,
    schema: &ObjectSchema,
) -> Result<T::Spec, Vec<Violation>> {
    let mut outside = schema.check(&format!("policies.{name}"), &policy.body.clone().into());
    match parse_spec::<T>(name, policy) {
        Ok(spec) if outside.is_empty() => Ok(spec),
        parsed => {
            let unparsed = parsed.err().unwrap_or_default();
            outside.retain(|one| unparsed.iter().all(|other| other.path != one.path));
            Err([unparsed, outside].concat())
        }
    }
}

/// Compiles a policy of the type `T`. The paths of its errors begin with `policies.NAME`.
pub(super) fn build<T: PolicyType>(
    policy: &model::Policy,
    schema: &ObjectSchema,
    context: BuildContext<'_>,
) -> BuildResult {
    let with_policy = |Violation { path, message }: Violation| {
        let dot = if path.is_empty() { "" } else { "." };
        Violation {
            path: format!("policies.{}{dot}{path}", context.name),
            message,
        }
    };
    let built = T::build(
        parse_within_limits::<T>(context.name, policy, schema)?,
        context,
    );
    built.map_err(|violations| violations.into_iter().map(with_policy).collect())
}

/// Returns the JSON schema of the type's own fields and of `shadow`.
pub(super) fn schema<T: PolicyType>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = <T::Spec as PolicySpec>::schema(generator);
    let description = "Only count the requests that would be refused, and let them pass.";
    let mut field = json!({"description": description, "type": "boolean"});
    let object = schema.ensure_object();
    match T::SHADOW {
        Shadow::Absent => return schema,
        Shadow::Optional => field["default"] = false.into(),
        Shadow::Required => {
            if let Some(required) = object
                .entry("required")
                .or_insert_with(|| json!([]))
                .as_array_mut()
            {
                required.push(SHADOW.into());
            }
        }
    }
    object.entry("properties").or_insert_with(|| json!({}))[SHADOW] = field;
    schema
}

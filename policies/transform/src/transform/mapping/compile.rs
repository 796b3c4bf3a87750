//! Compiles the config of a mapping.

use expression::{Diagnostic, Edit, Name, Program, Scope};
use policy::{
    Dependence, FieldNames, Violations,
    facts::FactSet,
    message::{CompiledQuery, Secrets, changes::CompiledHeaders},
    stats::PolicyStats,
};

use super::{BodyChange, Condition, Mapping};
use crate::transform::{
    format::Converter,
    spec::{EditSpec, MappingSpec, Otherwise},
};

impl Mapping {
    /// Compiles a mapping. Mappings of responses get no `secrets`.
    pub(in crate::transform) fn compile(
        spec: MappingSpec,
        scope: &Scope,
        secrets: Option<&Secrets>,
        path: &str,
        stats: &PolicyStats,
        violations: &mut Violations,
    ) -> Option<Self> {
        let earlier_violations = violations.len();
        let when = compile_field(spec.when.as_deref(), scope, path, "when", violations);
        let body = compile_field(spec.body.as_deref(), scope, path, "body", violations);
        let status = compile_field(spec.status.as_deref(), scope, path, "status", violations);

        let edit_path = format!("{path}.edit");
        if spec.body.is_some() && spec.edit.is_some() {
            let message = "can't be combined with body: remove one of them";
            violations.add(edit_path.clone(), message.to_owned());
        }
        let edit = spec
            .edit
            .map(|edit| compile_edit(edit, scope, &edit_path, violations));

        let to = spec.to.into_vec();
        let formats = Converter::compile(spec.xml, spec.form, to, spec.soap, path, violations);
        let headers_path = format!("{path}.headers");
        let headers =
            CompiledHeaders::compile(&spec.headers, scope, secrets, &headers_path, violations);
        let query = match secrets {
            Some(secrets) => {
                let path = format!("{path}.query");
                CompiledQuery::compile(&spec.query, scope, secrets, &path, violations)
            }
            // This is the mapping of a response, which has no query.
            None => CompiledQuery::default(),
        };

        let head_programs = when.iter().chain(&status);
        let head_needs_body = head_programs
            .clone()
            .flat_map(Program::names)
            .chain(headers.names())
            .any(is_body);
        let variables: Vec<Name> = head_programs
            .chain(&body)
            .flat_map(Program::names)
            .chain(headers.names())
            .chain(query.names())
            .chain(edit.iter().flat_map(Edit::names))
            .cloned()
            .collect();
        let changes_body = body.is_some() || edit.is_some() || formats.changes_format();

        let body = match (edit, body) {
            (Some(edit), _) => BodyChange::Edit(edit),
            (None, Some(body)) => BodyChange::Replace(body),
            (None, None) => BodyChange::None,
        };
        let mapping = Self {
            when: when.map(Condition::from),
            formats,
            body,
            hiding: None,
            status,
            headers,
            query,
            reads_body: changes_body || variables.iter().any(is_body),
            head_needs_body,
            facts: FactSet::of(&variables),
            dependence: Dependence::from_names(&variables),
            field_names: field_names(head_needs_body),
            variables,
            bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
            passes_larger: spec.larger == Otherwise::Pass,
            passes_invalid: spec.invalid == Otherwise::Pass,
            other: spec.other,
            counts: stats.extension(),
        };
        (violations.len() == earlier_violations).then_some(mapping)
    }
}

fn is_body(variable: &Name) -> bool {
    variable.as_str() == "body"
}

/// Returns how the mapping matches the names of body members. Edits cover all spellings of a name,
/// but a condition or a header reads exactly one member.
fn field_names(head_needs_body: bool) -> FieldNames {
    if head_needs_body {
        FieldNames::Exact
    } else {
        FieldNames::AnySpelling
    }
}

/// Compiles the expression in an optional field of the config.
fn compile_field(
    text: Option<&str>,
    scope: &Scope,
    path: &str,
    field: &str,
    violations: &mut Violations,
) -> Option<Program> {
    violations.compile_program(&format!("{path}.{field}"), text?, scope)
}

fn compile_edit(spec: EditSpec, scope: &Scope, path: &str, violations: &mut Violations) -> Edit {
    let mut edit = Edit::default();
    let mut report = |path: String, edited: Result<(), Diagnostic>| {
        if let Err(diagnostic) = edited {
            violations.add(path, diagnostic.to_string());
        }
    };
    for (index, member) in spec.remove.iter().enumerate() {
        report(format!("{path}.remove[{index}]"), edit.remove(member));
    }
    for (member, name) in &spec.rename {
        let path = format!("{path}.rename.{member}");
        match name.rsplit_once('.') {
            Some((_, last)) => {
                let message = format!("write only the new last name: {last}");
                report(path, Err(Diagnostic { column: 1, message }));
            }
            None => report(path, edit.rename(member, name)),
        }
    }

    for (member, text) in &spec.set {
        let path = format!("{path}.set.{member}");
        if let Some(program) = violations.compile_program(&path, text, scope)
            && let Err(diagnostic) = edit.set(member, program)
        {
            violations.add(path, diagnostic.to_string());
        }
    }
    edit
}

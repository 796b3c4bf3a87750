//! Loads and checks API descriptions: the stored OpenAPI documents and `.proto` files.

use model::{Config, Kind, Name, PolicyFiles, files::Texts};
use policy::{BuildContext, Violations};

/// What to do about operations that are not supported.
pub(crate) const ADVICE: &str = "some operations are not supported: correct them, or leave them \
    out with `gwctl schema set --skip-unsupported`";

/// Compiles the description that a policy names in its field `schema`, and reports its problems
/// there. Returns `None` if it has problems, or if it is missing, which is reported elsewhere.
pub(crate) fn load<T>(
    name: &Name,
    context: BuildContext<'_>,
    violations: &mut Violations,
    compile: impl FnOnce(&Texts, &PolicyFiles) -> Result<T, Vec<String>>,
) -> Option<T> {
    let config = context.config?;
    let schema = &config.schemas.get(name)?.spec;
    let files = match config.read_texts(name, schema) {
        Ok(files) => files,
        Err(problem) => {
            violations.add("schema", format!("{name}: {problem}"));
            return None;
        }
    };

    match compile(&files, schema) {
        Ok(compiled) => Some(compiled),
        Err(problems) => {
            for problem in problems {
                violations.add("schema", format!("{name}: {problem}"));
            }
            None
        }
    }
}

/// Checks an object if it is a description. `compile` returns the problems of single operations, or
/// as an error the problems of the whole description.
pub(crate) fn check(
    kind: Kind,
    name: &Name,
    config: &Config,
    violations: &mut Violations,
    compile: impl FnOnce(&Texts) -> Result<Vec<String>, Vec<String>>,
) {
    if kind != Kind::Schema {
        return;
    }
    let Some(schema) = config.schemas.get(name) else {
        return;
    };
    // The gateway reports files that can't be read.
    let Ok(files) = config.read_texts(name, &schema.spec) else {
        return;
    };

    let path = format!("schemas.{name}");
    match compile(&files) {
        Err(problems) => {
            for problem in problems {
                violations.add(path.clone(), problem);
            }
        }
        Ok(unsupported) if unsupported.is_empty() || schema.spec.skip_unsupported => {}
        Ok(unsupported) => {
            for problem in unsupported {
                violations.add(format!("{path}.operations"), problem);
            }
            violations.add(path, ADVICE.to_owned());
        }
    }
}

//! Selects the files of an API schema.

use model::files::Texts;

use super::add;
use crate::Error;

/// The file name extensions of API schemas, in upper or lower case.
const EXTENSIONS: [&str; 4] = [".yaml", ".yml", ".json", ".proto"];

/// Collects the files of an API schema from directories and single files. Adds a warning for each
/// ignored file with a name such as `api.yaml.txt`.
pub(super) fn collect_files(paths: &[String], warnings: &mut Vec<String>) -> Result<Texts, Error> {
    let mut files = Texts::new();
    for path in paths {
        for ignored in add(path, is_schema_file, &mut files)? {
            let name = ignored.file_name().unwrap_or_default();
            let name = name.to_string_lossy().to_ascii_lowercase();
            if let Some(extension) = EXTENSIONS.into_iter().find(|known| name.contains(*known)) {
                warnings.push(format!(
                    "{} is left out, because its name does not end with {extension}",
                    ignored.display()
                ));
            }
        }
    }
    if files.is_empty() {
        return Err(Error::usage(format!(
            "{} has no schema files",
            paths.join(", ")
        )));
    }
    Ok(files)
}

/// True if the file name indicates an API schema.
fn is_schema_file(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    EXTENSIONS.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_looks_like_a_schema_is_read_or_named() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["A.PROTO", "b.proto.txt", "README.md"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }

        let mut warnings = Vec::new();
        let files = collect_files(&[dir.path().display().to_string()], &mut warnings).unwrap();
        assert_eq!(files.keys().collect::<Vec<_>>(), ["A.PROTO"]);
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("b.proto.txt is left out"));
    }
}

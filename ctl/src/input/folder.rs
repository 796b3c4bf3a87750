//! Merges the YAML and JSON files of a directory into one document.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde_json::{Map, Value};

use super::{parse, read};
use crate::failure::Failure;

/// The file name extensions of documents, in upper or lower case.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The maximum nesting depth of directories. Guards against symlink loops.
const DEPTH_MAX: usize = 16;

/// Reads a document from a file, from standard input for `-`, or recursively from all files in a
/// directory.
pub(crate) fn document(path: &str) -> Result<String, Failure> {
    if path == "-" || !Path::new(path).is_dir() {
        return read(path);
    }
    let mut files = Vec::new();
    let mut problems = Vec::new();
    list(Path::new(path), 0, &mut files, &mut problems)?;
    if files.is_empty() && problems.is_empty() {
        return Err(Failure::usage(format!("{path}: the folder has no .yaml, .yml or .json file")));
    }
    let mut whole = CombinedDocument::default();
    for file in files {
        match parse(&file) {
            Ok(Value::Object(document)) => whole.add(&file, document, &mut problems),
            Ok(_) => {
                problems.push(format!("{file}: the document must be a map: version, upstreams, routes, …"))
            }
            Err(failure) => problems.push(failure.text),
        }
    }
    if problems.is_empty() {
        return Ok(Value::Object(whole.document).to_string());
    }
    let mut failure =
        Failure::refused(format!("{path} cannot be combined into one document; nothing was sent"));
    failure.lines = problems;
    Err(failure)
}

/// Adds the documents in `folder` to `files`, sorted by name. Hidden files and editor backups are
/// ignored. Other files that look like documents are reported as problems: if they were ignored,
/// `--prune` would delete their objects.
fn list(
    folder: &Path,
    depth: usize,
    files: &mut Vec<String>,
    problems: &mut Vec<String>,
) -> Result<(), Failure> {
    let bad = |error: std::io::Error| Failure::usage(format!("{}: {error}", folder.display()));
    if depth > DEPTH_MAX {
        return Err(Failure::usage(format!(
            "{}: folders are nested more than {DEPTH_MAX} levels deep",
            folder.display()
        )));
    }
    let entries = std::fs::read_dir(folder).and_then(|entries| {
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<std::io::Result<Vec<PathBuf>>>()
    });
    let mut entries = entries.map_err(bad)?;
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if name.starts_with(['.', '#']) || name.ends_with('~') {
            continue;
        }
        let has_ending = |ending: &&str| name.strip_suffix(*ending).is_some_and(|stem| stem.ends_with('.'));
        if path.is_dir() {
            list(&path, depth + 1, files, problems)?;
        } else if EXTENSIONS.iter().any(has_ending) {
            files.push(path.display().to_string());
        } else if EXTENSIONS.iter().any(|ending| name.contains(&format!(".{ending}"))) {
            problems.push(format!(
                "{}: is this a document? Rename it to end with .yaml, .yml or .json, or to begin with a dot if not",
                path.display()
            ));
        }
    }
    Ok(())
}

/// The combined document.
#[derive(Default)]
struct CombinedDocument {
    document: Map<String, Value>,
    /// The source file of each top-level field, and of each object within those fields.
    files: BTreeMap<String, String>,
}

impl CombinedDocument {
    fn add(&mut self, file: &str, document: Map<String, Value>, problems: &mut Vec<String>) {
        for (field, value) in document {
            match value {
                // A kind without objects.
                Value::Null => {}
                Value::Object(objects) => {
                    let whole =
                        self.document.entry(field.clone()).or_insert_with(|| Value::Object(Map::new()));
                    let Some(whole) = whole.as_object_mut() else {
                        problems.push(format!(
                            "{file}: {field} is a map here, but has another type in another file"
                        ));
                        continue;
                    };
                    for (name, object) in objects {
                        let path = format!("{field}.{name}");
                        match self.files.get(&path) {
                            Some(other) => {
                                problems.push(format!("{file}: {path} is also defined in {other}"))
                            }
                            None => {
                                whole.insert(name, object);
                                self.files.insert(path, file.to_owned());
                            }
                        }
                    }
                }
                value if self.document.get(&field).is_some_and(|known| *known != value) => {
                    let other = self.files.get(&field).map_or("another file", String::as_str);
                    problems.push(format!("{file}: {field} is {value}, but not in {other}"));
                }
                value => {
                    self.document.insert(field.clone(), value);
                    self.files.insert(field, file.to_owned());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Folder(tempfile::TempDir);

    impl Folder {
        fn write(&self, name: &str, text: &str) {
            let path = self.0.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }

        fn read(&self) -> Result<Value, Failure> {
            document(self.0.path().to_str().unwrap()).map(|text| serde_json::from_str(&text).unwrap())
        }
    }

    #[test]
    fn all_documents_of_a_folder_are_read() {
        let folder = Folder(tempfile::tempdir().unwrap());
        assert!(folder.read().unwrap_err().text.contains("no .yaml"));
        folder.write("a.yaml", "version: 1\nroutes: {a: {respond: {status: 200}}}");
        folder.write("b.JSON", "\u{feff}{\"version\": 1, \"routes\": {\"b\": {}}, \"upstreams\": {}}");
        folder.write("team/shop/c.Yml", "{routes: {c: {}}, policies: }");
        for ignored in [".#a.yaml", "._a.yaml", ".git/x.yaml", "a.yaml~", "#a.yaml#", "README.md"] {
            folder.write(ignored, "?: [");
        }
        let value = folder.read().unwrap();
        assert_eq!(value["routes"].as_object().unwrap().len(), 3, "{value}");
    }

    #[test]
    fn all_problems_of_a_folder_are_reported_at_once() {
        let folder = Folder(tempfile::tempdir().unwrap());
        folder.write("a.yaml", "version: 1\nroutes: {a: {}}\nroutes: {b: {}}");
        folder.write("b.yaml", "routes: {a: {}}");
        folder.write("c/d.yaml", "version: 2\nroutes: {a: {}}");
        folder.write("e.yaml.bak", "routes: {e: {}}");
        folder.write("f.yml", "");
        folder.write("g.yml", "version: 1");
        let problems = folder.read().unwrap_err().lines;
        let causes = [
            "e.yaml.bak: is this",
            "\"routes\" occurs twice",
            "is also defined in",
            "f.yml: the document is empty",
            "version is 1",
        ];
        assert_eq!(problems.len(), causes.len(), "{problems:#?}");
        for cause in causes {
            assert!(problems.iter().any(|problem| problem.contains(cause)), "{cause}: {problems:#?}");
        }
    }

    #[test]
    fn a_folder_that_contains_itself_is_refused() {
        let folder = Folder(tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(folder.0.path(), folder.0.path().join("self")).unwrap();
        assert!(folder.read().unwrap_err().text.contains("nested"));
    }
}

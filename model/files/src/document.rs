//! Merges files, folders and streams into one document, and remembers where its objects came from.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use model::{Violation, document::SCHEMA_FIELD};
use serde_json::{Map, Value};

use crate::{
    Error, LocalFiles, STDIN_PATH, Source, ValueOptions,
    folder::{self, Problem},
    reference::{DIGEST, FROM, FileReference, find_including},
    values::Values,
};

/// The maximum number of reported problems. Each one costs a search for its line.
const PROBLEMS_MAX: usize = 1_000;
/// The maximum length of a top-level key. The path of each object below the key repeats it.
const FIELD_BYTES_MAX: usize = 100;

/// The sources of a merged document.
#[derive(Default)]
pub struct Origins {
    sources: Vec<Source>,
    /// The index in `sources` of each top-level field and each object, by path.
    by_path: BTreeMap<String, usize>,
}

impl Origins {
    /// Formats an error, with its file and line if it is about a part of the document.
    pub fn locate_error(&self, error: &Violation) -> String {
        match self.locate(&error.path) {
            Some(location) => format!("{location}: {error}"),
            None => error.to_string(),
        }
    }

    /// Returns `FILE:LINE` for a path. `None` if its object is not in the document.
    fn locate(&self, path: &str) -> Option<String> {
        // Names may contain dots, so try each prefix that has a kind and a name. For
        // `routes.a.b.hosts`, these are `routes.a.b` and `routes.a`.
        let objects = path
            .rmatch_indices('.')
            .map(|(end, _)| &path[..end])
            .filter(|path| path.contains('.'));
        let index = std::iter::once(path)
            .chain(objects)
            .find_map(|path| self.by_path.get(path))?;
        Some(self.sources.get(*index)?.locate(path))
    }
}

/// Several config files as one document.
#[derive(Default)]
pub struct MergedDocument {
    /// The document, or `None` if no paths were given.
    pub json: Option<String>,
    /// The files that its parts come from.
    pub origins: Origins,
    /// The files of each object that had a `from`. The document has their digest instead.
    pub files: Vec<LocalFiles>,
    /// The files below a `from` that are left out, but may have been meant.
    pub warnings: Vec<String>,
}

/// Reads files, folders and standard input (`-`), and returns them as one JSON document. Without
/// paths, there is no document.
///
/// # Errors
/// The errors of [`Draft::read`] and [`Draft::finish`].
pub fn document(paths: &[String], options: &ValueOptions) -> Result<MergedDocument, Error> {
    if paths.is_empty() {
        return Ok(MergedDocument::default());
    }
    Draft::read(paths, options)?.finish()
}

/// A merged document whose `from` fields are not read yet.
pub struct Draft {
    document: Map<String, Value>,
    origins: Origins,
    references: Vec<FileReference>,
}

impl Draft {
    /// Merges files, folders and standard input (`-`). In a folder, the files that a `from`
    /// includes are no documents.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, if files conflict, or if a `--value` is unused.
    pub fn read(paths: &[String], options: &ValueOptions) -> Result<Self, Error> {
        let mut merger = Merger {
            values: Values::read(options)?,
            ..Merger::default()
        };
        let mut doubtful = Vec::new();
        let files = list_files(paths, &mut doubtful)?;
        let parsed = merger.parse_files(&files, paths);

        for Problem { path, message } in doubtful {
            if find_including(&merger.references, &path).is_none() {
                merger.problems.push(format!("{path}: {message}"));
            }
        }
        for (index, parsed) in parsed {
            let file = &files[index];
            let has_from = parsed.as_ref().is_ok_and(|parsed| parsed.has_from);
            match find_including(&merger.references, file).map(FileReference::field) {
                None => merger.add_file(parsed?),
                Some(field) if has_from || paths.contains(file) => merger.problems.push(format!(
                    "{file}: {field} includes this document, which would be uploaded: keep the \
                     documents outside of that path"
                )),
                Some(_) => {}
            }
        }

        check_problems(merger.problems)?;
        if let Some(name) = merger.values.unused.first() {
            let message = format!("--value {name}: no document uses this value");
            let hint = format!(
                "write `!value {name}` or `!sub \"${{{name}}}\"` in a document, or correct the name"
            );
            return Err(Error::usage(message).hint(hint));
        }

        // A missing version is reported at the start of the first file.
        let mut origins = merger.origins;
        origins.by_path.entry("version".to_owned()).or_insert(0);
        Ok(Self {
            document: merger.document,
            origins,
            references: merger.references,
        })
    }

    /// Returns the `from` of each object that has one.
    pub fn references(&self) -> &[FileReference] {
        &self.references
    }

    /// Reads the files that the document names, and replaces each `from` with their `digest`.
    ///
    /// # Errors
    /// Has a line for each object whose files [can't be used](LocalFiles::read).
    pub fn finish(self) -> Result<MergedDocument, Error> {
        let mut document = Value::Object(self.document);
        let mut files = Vec::new();
        let mut warnings = Vec::new();
        let mut problems = Vec::new();
        for reference in &self.references {
            let FileReference {
                kind, name, path, ..
            } = reference;
            let spec = &mut document[kind.plural()][name.as_str()];
            match LocalFiles::read(*kind, name.clone(), path, spec, &mut warnings) {
                Ok(local) => {
                    if let Value::Object(fields) = spec {
                        fields.remove(FROM);
                        fields.insert(DIGEST.to_owned(), local.digest().to_string().into());
                    }
                    files.push(local);
                }
                Err(error) => {
                    let violation = Violation::new(reference.field(), error.to_string());
                    problems.push(self.origins.locate_error(&violation));
                }
            }
        }

        check_problems(problems)?;
        Ok(MergedDocument {
            json: Some(document.to_string()),
            origins: self.origins,
            files,
            warnings,
        })
    }
}

fn check_problems(problems: Vec<String>) -> Result<(), Error> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error {
        lines: problems,
        ..Error::invalid("the documents have errors; nothing was sent")
    })
}

/// Returns the files that `paths` name or contain, each once.
fn list_files(paths: &[String], problems: &mut Vec<Problem>) -> Result<Vec<String>, Error> {
    let mut files = Vec::new();
    let mut seen = BTreeSet::new();
    for path in paths {
        for file in folder::files(path, problems)? {
            let is_repeated = match std::fs::canonicalize(&file) {
                Ok(real_path) if file != STDIN_PATH => !seen.insert(real_path),
                _ => false,
            };
            if is_repeated {
                problems.push(Problem {
                    path: file,
                    message: "the file was given twice: name either the file or its folder, once",
                });
            } else {
                files.push(file);
            }
        }
    }
    Ok(files)
}

/// A file that is not merged yet, because the `from` of another file may include it.
struct ParsedFile {
    documents: Vec<(Source, Map<String, Value>)>,
    problems: Vec<String>,
    has_from: bool,
}

/// The merged document so far, and the problems found on the way.
#[derive(Default)]
struct Merger {
    values: Values,
    document: Map<String, Value>,
    origins: Origins,
    references: Vec<FileReference>,
    problems: Vec<String>,
}

impl Merger {
    /// Parses `files`, and returns them by their indexes. Those in upper folders come first, so
    /// that the files of a site are rarely read. A file that is `named` itself is always read.
    fn parse_files(
        &mut self,
        files: &[String],
        named: &[String],
    ) -> BTreeMap<usize, Result<ParsedFile, Error>> {
        let mut by_depth = Vec::from_iter(files.iter().enumerate());
        by_depth.sort_by_key(|(_, file)| Path::new(file.as_str()).components().count());

        let mut parsed = BTreeMap::new();
        for (index, file) in by_depth {
            if named.contains(file) || find_including(&self.references, file).is_none() {
                parsed.insert(index, self.parse_file(file));
            }
        }
        parsed
    }

    fn parse_file(&mut self, path: &str) -> Result<ParsedFile, Error> {
        let file = Source::read(path)?;
        let sources = file.split();
        let mut problems = Vec::new();
        // An empty file is an error: a script may have failed to write it, and `--prune` would then
        // delete its objects.
        if sources.is_empty() {
            problems.push(format!("{}: the document is empty", file.name));
        }

        let references_before = self.references.len();
        let mut documents = Vec::new();
        for source in sources {
            match self.parse(&source, &mut problems) {
                Ok(fields) => {
                    let references = FileReference::find_all(path, &source, &fields, &mut problems);
                    self.references.extend(references);
                    documents.push((source, fields));
                }
                Err(problem) => problems.push(problem),
            }
        }
        Ok(ParsedFile {
            documents,
            problems,
            has_from: self.references.len() > references_before,
        })
    }

    fn add_file(&mut self, file: ParsedFile) {
        self.problems.extend(file.problems);
        for (source, fields) in file.documents {
            for (field, value) in fields {
                self.add_field(&source, field, value);
            }
            self.origins.sources.push(source);
        }
    }

    /// Parses a document, and replaces its tagged scalars with their values.
    fn parse(
        &mut self,
        source: &Source,
        problems: &mut Vec<String>,
    ) -> Result<Map<String, Value>, String> {
        let (mut document, tagged) = source.parse_template()?;
        for scalar in tagged {
            let located = |problem: &str| format!("{}:{}: {problem}", source.name, scalar.line);
            match self.values.resolve(&scalar) {
                Ok(value) => {
                    let Some(field) = document.pointer_mut(&scalar.pointer) else {
                        return Err(located("a value can't be used here"));
                    };
                    *field = value;
                }
                Err(problem) => {
                    // Give up on this document if more messages would not help.
                    if self.values.is_over_budget() || problems.len() >= PROBLEMS_MAX {
                        return Err(located(&problem));
                    }
                    problems.push(located(&problem));
                }
            }
        }

        let Value::Object(mut fields) = document else {
            let location = source.locate("");
            return Err(format!(
                "{location}: the document must be a map: version, upstreams, routes, …"
            ));
        };
        // The path of the schema differs between files in different folders.
        fields.remove(SCHEMA_FIELD);
        if let Some(field) = fields.keys().find(|field| field.len() > FIELD_BYTES_MAX) {
            let location = source.locate(field);
            return Err(format!("{location}: {field:.20}…: there is no such field"));
        }
        Ok(fields)
    }

    /// Adds a top-level field of `source`, which will be the next entry of `origins.sources`.
    fn add_field(&mut self, source: &Source, field: String, value: Value) {
        let index = self.origins.sources.len();
        let mut conflicts = Vec::new();
        let merged = self.document.entry(field.clone()).or_insert(Value::Null);
        match (merged, value) {
            // The first source with this field.
            (merged @ Value::Null, value) => {
                for name in value.as_object().into_iter().flat_map(Map::keys) {
                    self.origins
                        .by_path
                        .insert(format!("{field}.{name}"), index);
                }
                self.origins.by_path.insert(field, index);
                *merged = value;
            }
            // A kind without objects.
            (_, Value::Null) => {}
            (Value::Object(merged), Value::Object(objects)) => {
                for (name, object) in objects {
                    let path = format!("{field}.{name}");
                    if merged.insert(name, object).is_some() {
                        conflicts.push((path, "is also defined in"));
                    } else {
                        self.origins.by_path.insert(path, index);
                    }
                }
            }
            // A scalar such as `version` may be repeated with the same value.
            (merged, value) if *merged == value => {}
            _ => conflicts.push((field, "has another value in")),
        }

        let problems_left = PROBLEMS_MAX.saturating_sub(self.problems.len());
        for (path, conflict) in conflicts.into_iter().take(problems_left) {
            let earlier = self.origins.locate(&path).unwrap_or_default();
            let location = source.locate(&path);
            self.problems
                .push(format!("{location}: {path} {conflict} {earlier}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct Folder(tempfile::TempDir);

    impl Folder {
        fn new(files: &[(&str, &str)]) -> Self {
            let folder = Self(tempfile::tempdir().unwrap());
            for (name, text) in files {
                let path = folder.0.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            folder
        }

        fn path(&self, name: &str) -> String {
            self.0.path().join(name).display().to_string()
        }

        fn read(&self, names: &[&str], options: &ValueOptions) -> Result<(Value, Origins), Error> {
            let paths: Vec<_> = names.iter().map(|name| self.path(name)).collect();
            let MergedDocument { json, origins, .. } = document(&paths, options)?;
            Ok((serde_json::from_str(&json.unwrap()).unwrap(), origins))
        }

        /// Returns the details of an error, with relative file names.
        fn lines(&self, error: &Error) -> Vec<String> {
            error
                .lines
                .iter()
                .map(|line| line.replace(&self.path(""), ""))
                .collect()
        }
    }

    #[test]
    fn files_folders_and_streams_are_merged() {
        let folder = Folder::new(&[
            (
                "a.yaml",
                "---\nversion: 1\nroutes: {a: {}}\n---\nroutes: {b: {}}\n---\n",
            ),
            (
                "more/c.JSON",
                "\u{feff}{\"version\": 1, \"routes\": {\"c\": {}}, \"upstreams\": {}}",
            ),
            ("more/shop/d.Yml", "{routes: {d: {}}, upstreams: }"),
        ]);
        let (value, _) = folder
            .read(&["a.yaml", "more"], &ValueOptions::default())
            .unwrap();
        let routes = json!({"a": {}, "b": {}, "c": {}, "d": {}});
        assert_eq!(
            value,
            json!({"version": 1, "routes": routes, "upstreams": {}})
        );
    }

    #[test]
    fn from_is_relative_to_its_document_and_names_no_documents() {
        let folder = Folder::new(&[
            ("api.json", "{\"openapi\": \"3.1.0\"}"),
            ("empty.yaml", "rule_sets:"),
            (
                "shop/a.yaml",
                "schemas: {a: {from: ../api.json}}\nsites: {a: {from: dist, assets: /}}",
            ),
            ("shop/dist/data.json", "[1]"),
            ("shop/dist/data.json.gz", ""),
        ]);
        let (value, _) = folder.read(&[""], &ValueOptions::default()).unwrap();

        let digest = |files: &[(&str, &str)]| {
            let files = files.iter().map(|(name, text)| (*name, text.as_bytes()));
            model::files::FileList::chunks_of(files).unwrap().0
        };
        let schema = digest(&[("api.json", "{\"openapi\": \"3.1.0\"}")]);
        let site = digest(&[("data.json", "[1]"), ("data.json.gz", "")]);
        let expected = json!({
            "rule_sets": null,
            "schemas": {"a": {"digest": schema}},
            "sites": {"a": {"digest": site, "assets": "/"}},
        });
        assert_eq!(value, expected);
    }

    #[test]
    fn a_from_that_cannot_be_used_is_reported_with_its_line() {
        for (site, cause) in [
            ("{from: gone}", "a.yaml:2: sites.a.from: gone: "),
            ("{from: dist, digest: a}", "a.yaml:2: sites.a.from: can't"),
            ("{from: [dist]}", "a.yaml:2: sites.a.from: must be"),
            ("{from: .}", "a.yaml: sites.a.from includes this document"),
        ] {
            let text = format!("sites:\n  a: {site}");
            let folder = Folder::new(&[("a.yaml", text.as_str())]);
            let problems =
                folder.lines(&folder.read(&[""], &ValueOptions::default()).err().unwrap());
            assert!(
                problems.len() == 1 && problems[0].starts_with(cause),
                "{problems:?}"
            );
        }
    }

    #[test]
    fn all_problems_are_reported_at_once_with_their_lines() {
        let folder = Folder::new(&[
            (
                "a.yaml",
                "version: 1\nroutes: {a: {}}\n---\ngroups: {}\ngroups: {}",
            ),
            (
                "b.yaml",
                "version: 2\nroutes:\n  a: {}\n---\nroutes:\n  b: !value missing",
            ),
            ("e.yaml.bak", "routes: {e: {}}"),
            ("f.yml", "---\n# nothing\n"),
        ]);
        let problems = folder.lines(&folder.read(&[""], &ValueOptions::default()).err().unwrap());
        let causes = [
            "e.yaml.bak: is this",
            "\"groups\" occurs twice at line 5",
            "b.yaml:1: version has another value in a.yaml:1",
            "b.yaml:3: routes.a is also defined in a.yaml:2",
            "b.yaml:6: the value \"missing\" is not set",
            "f.yml: the document is empty",
        ];
        assert_eq!(problems.len(), causes.len(), "{problems:#?}");

        for cause in causes {
            assert!(
                problems.iter().any(|problem| problem.contains(cause)),
                "{cause}: {problems:#?}"
            );
        }
    }

    #[test]
    fn long_keys_are_not_copied_without_a_limit() {
        let key = "k".repeat(100_000);
        let tags = format!("x:\n  ? {key}\n  : [&a !value v{}]", ", *a".repeat(20_000));
        for (text, cause) in [
            (tags, "too large"),
            (format!("? {key}\n: {{a: 1}}"), "no such field"),
        ] {
            let folder = Folder::new(&[("a.yaml", text.as_str())]);
            let problems =
                folder.lines(&folder.read(&[""], &ValueOptions::default()).err().unwrap());
            assert!(
                problems.len() == 1 && problems[0].contains(cause),
                "{cause}"
            );
        }
    }

    #[test]
    fn a_file_that_is_given_twice_is_reported_as_such() {
        let folder = Folder::new(&[("o/s.yaml", "routes: {a: {}, b: {}}")]);
        let error = folder
            .read(&["o", "o/../o/s.yaml"], &ValueOptions::default())
            .err()
            .unwrap();
        let problems = folder.lines(&error);
        assert!(
            problems.len() == 1 && problems[0].contains("s.yaml: the file was given twice"),
            "{problems:?}"
        );
    }

    #[test]
    fn values_replace_only_tagged_scalars() {
        let folder = Folder::new(&[
            (
                "a.yaml",
                "a: [!value number, !value list, !sub '${text}.', '${text}', '!value text']",
            ),
            ("base.yaml", "{number: 1, list: [x], text: x}"),
            ("production.yaml", "number: 2"),
        ]);
        let values = vec![folder.path("base.yaml"), folder.path("production.yaml")];
        let mut options = ValueOptions {
            values,
            value: vec!["text=']\nb: c".to_owned()],
        };
        let (value, _) = folder.read(&["a.yaml"], &options).unwrap();
        assert_eq!(
            value,
            json!({"a": [2, ["x"], "']\nb: c.", "${text}", "!value text"]})
        );

        options.value.push("numbr=3".to_owned());
        assert!(
            folder
                .read(&["a.yaml"], &options)
                .err()
                .unwrap()
                .text
                .contains("numbr")
        );
    }

    #[test]
    fn errors_of_a_node_get_the_file_and_line_of_their_path() {
        let folder = Folder::new(&[
            (
                "a.yaml",
                "version: 1\n---\nroutes:\n  a:\n    upstream: u\nrotes: {}",
            ),
            ("b.json", "{\"routes\": {\n\"a.b\": {\n\"hosts\": [1]}}}"),
        ]);
        let (_, origins) = folder.read(&[""], &ValueOptions::default()).unwrap();
        for (path, location) in [
            ("routes.a.upstream", "a.yaml:5: "),
            ("routes.a.match", "a.yaml:4: "),
            ("rotes", "a.yaml:6: "),
            ("routes.a.b.hosts[0]", "b.json:3: "),
            ("routes.stored.upstream", ""),
        ] {
            let error = Violation::new(path, "no");
            assert_eq!(
                origins.locate_error(&error).replace(&folder.path(""), ""),
                format!("{location}{error}")
            );
        }
    }
}

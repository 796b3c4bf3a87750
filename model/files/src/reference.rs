//! The field `from`, with which a document names the files of an object.

use std::{
    fs,
    path::{Path, PathBuf},
};

use model::{Kind, Name};
use serde_json::{Map, Value};

use crate::{Error, STDIN_PATH, Source, local};

/// The field with the path.
pub(crate) const FROM: &str = "from";
/// The field that replaces it.
pub(crate) const DIGEST: &str = "digest";

/// The `from` of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileReference {
    /// The kind of the object.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    /// The file or folder, relative to the current directory.
    pub path: PathBuf,
    /// The path without links, if it exists.
    real_path: Option<PathBuf>,
}

impl FileReference {
    /// Returns the references in a document of the file `file`, and adds the invalid ones to
    /// `problems`.
    pub(crate) fn find_all(
        file: &str,
        source: &Source,
        fields: &Map<String, Value>,
        problems: &mut Vec<String>,
    ) -> Vec<Self> {
        let mut references = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| kind.has_files()) {
            let objects = fields.get(kind.plural()).and_then(Value::as_object);
            for (name, object) in objects.into_iter().flatten() {
                if object[FROM].is_null() {
                    continue;
                }
                match Self::new(file, kind, name, object) {
                    Ok(reference) => references.push(reference),
                    Err(problem) => {
                        let field = format!("{}.{name}.{FROM}", kind.plural());
                        problems.push(format!("{}: {field}: {problem}", source.locate(&field)));
                    }
                }
            }
        }
        references
    }

    fn new(file: &str, kind: Kind, name: &str, object: &Value) -> Result<Self, String> {
        let name = Name::new(name).map_err(|error| error.to_string())?;
        let Some(from) = object[FROM].as_str().filter(|from| !from.is_empty()) else {
            return Err("must be the path of a file or a folder".to_owned());
        };
        if !object[DIGEST].is_null() {
            return Err("can't be combined with digest: delete one of them".to_owned());
        }

        let path = folder_of(file).join(from);
        Ok(Self {
            kind,
            name,
            real_path: fs::canonicalize(&path).ok(),
            path,
        })
    }

    /// Returns the path of the field in the document, such as `sites.shop.from`.
    pub fn field(&self) -> String {
        format!("{}.{}.{FROM}", self.kind.plural(), self.name)
    }

    /// Returns the files that decide the digest, without reading them.
    ///
    /// # Errors
    /// A folder can't be listed, or has an entry that must not be uploaded.
    pub fn files(&self) -> Result<Vec<PathBuf>, Error> {
        local::find_files(self.kind, &self.path)
    }
}

/// Returns the folder to which the paths in a document are relative. For standard input and for a
/// pipe, that is the current directory.
fn folder_of(file: &str) -> &Path {
    let path = Path::new(file);
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() && path.is_file() => parent,
        _ => Path::new("."),
    }
}

/// Returns the reference that names `file`, or a folder that contains it.
pub(crate) fn find_including<'r>(
    references: &'r [FileReference],
    file: &str,
) -> Option<&'r FileReference> {
    if references.is_empty() || file == STDIN_PATH {
        return None;
    }

    // A link is in its own folder, and also in the folder of its target.
    let path = Path::new(file);
    let parent = path.parent().map(|parent| Path::new(".").join(parent));
    let folder = parent.and_then(|parent| fs::canonicalize(parent).ok());
    let places = [folder, fs::canonicalize(path).ok()];
    references.iter().find(|reference| {
        let root = reference.real_path.as_deref();
        root.is_some_and(|root| places.iter().flatten().any(|place| place.starts_with(root)))
    })
}

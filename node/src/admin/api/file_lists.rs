//! Shows the files of objects, and how a change affects them.

use std::{collections::BTreeMap, sync::Arc};

use base::address_set::count_lines;
use model::{
    Config, Kind, Name, PolicyFiles, Site,
    api::{FileChanges, FoundChunks, GetChunks, KeptAssets, ListFiles, ListedFiles, NetworkCounts},
    files::{Contents, Digest, FileList, ReadError, is_packed},
};
use serde_json::{Value, json};

use super::{objects, uploads::check_count};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    node::Node,
    uploads::as_files,
};

endpoints!(list, get_chunks);

/// The maximum number of files that a step names.
const EXAMPLES_MAX: usize = 20;
/// A response with chunks ends when it has this many bytes.
const RESPONSE_BYTES: usize = 4 << 20;

/// The files that an object names.
struct Version {
    digest: Digest,
    list: FileList,
    /// The contents that have its chunks.
    contents: Contents,
}

impl Version {
    /// Reads the list of an object with this JSON. Blocks the thread.
    fn read(config: &Config, kind: Kind, name: &Name, doc: &[u8]) -> Result<Self, ReadError> {
        let holder = config.holder_of(name);
        let mut contents = config.contents.clone();
        let digest = if is_packed(kind, doc) {
            let files: PolicyFiles = serde_json::from_slice(doc).unwrap_or_default();
            contents.assume_files(&holder, as_files(&config.read_texts(name, &files)?))?
        } else {
            Digest::named_by(kind, doc).ok_or(ReadError::Unknown)?
        };
        Ok(Self {
            list: contents.read_list(&holder, digest)?,
            digest,
            contents,
        })
    }
}

/// Returns the config, and the files of an object that the caller may see.
async fn find(
    node: &Node,
    call: &Context,
    kind: Kind,
    name: &Name,
) -> Result<(Arc<Config>, Version), ApiError> {
    if !kind.has_files() {
        return Err(ApiError::invalid(
            "only schemas, rule sets, sites and address lists have files",
        ));
    }
    let config = objects::config(node, call).await?;
    let stored = ApiError::unless_visible(&config, &call.caller.visibility, kind, name)?;
    let version = Version::read(&config, kind, name, &stored.doc)?;
    Ok((config, version))
}

async fn list(node: Arc<Node>, call: Call<ListFiles>) -> Answer<ListedFiles> {
    let ListFiles { kind, name } = &call.parameters;
    let (_, Version { digest, list, .. }) = find(&node, &call, *kind, name).await?;
    let files = list.files().clone();
    reply::json(&ListedFiles { digest, files })
}

async fn get_chunks(node: Arc<Node>, call: Call<GetChunks>) -> Answer<FoundChunks> {
    let GetChunks { kind, name } = &call.parameters;
    check_count(&call.body.digests)?;
    let (config, version) = find(&node, &call, *kind, name).await?;
    let files = version.list.files().values();
    let sizes = BTreeMap::from_iter(files.flat_map(|file| file.sized_chunks()));

    let holder = config.holder_of(name);
    let mut chunks = Vec::new();
    let mut bytes = 0;
    for digest in &call.body.digests {
        if bytes >= RESPONSE_BYTES {
            break;
        }
        if !sizes.contains_key(digest) {
            let reason = format!("{kind} {name} has no chunk {digest}: it may just have changed");
            return Err(ApiError::not_found(reason));
        }
        let chunk = version.contents.read_chunk(&holder, *digest)?;
        bytes += chunk.data().len();
        chunks.push(chunk);
    }
    reply::json(&FoundChunks { chunks })
}

/// Adds a summary of its files to the fields of an object with this JSON.
pub(super) fn add_facts(config: &Config, kind: Kind, name: &Name, doc: &[u8], spec: &mut Value) {
    let Ok(Version { list, .. }) = Version::read(config, kind, name, doc) else {
        return;
    };
    let Some(fields) = spec.as_object_mut() else {
        return;
    };
    if kind == Kind::Site {
        fields.insert("file_count".to_owned(), list.files().len().into());
        fields.insert("bytes".to_owned(), list.bytes().into());
    } else {
        let sizes = list.files().iter().map(|(path, file)| (path, file.bytes));
        fields.insert("files".to_owned(), json!(BTreeMap::from_iter(sizes)));
    }
    if kind == Kind::AddressList
        && let Some(count) = count_networks(config, name, &list)
    {
        fields.insert("networks".to_owned(), count.into());
    }
}

/// Counts the lines in the files of an address list. Blocks the thread.
fn count_networks(config: &Config, name: &Name, list: &FileList) -> Option<usize> {
    let holder = config.holder_of(name);
    let mut count = 0;
    for digest in list.files().values().flat_map(|file| file.chunks.iter()) {
        let chunk = config.contents.read_chunk(&holder, *digest).ok()?;
        count += count_lines(chunk.data());
    }
    Some(count)
}

/// Compares the files in the old and the new JSON of an object. Returns `None` if they are the
/// same, or not known any more.
pub(super) fn compare(
    config: &Config,
    kind: Kind,
    name: &Name,
    docs: [Option<&[u8]>; 2],
) -> Option<FileChanges> {
    if !kind.has_files() {
        return None;
    }
    let [old, new] = docs.map(|doc| match doc {
        Some(doc) => Some(Version::read(config, kind, name, doc).ok()?.list),
        None => Some(FileList::default()),
    });
    let old = old?;
    let new = new?;

    let mut changes = compare_lists(&old, &new);
    if kind == Kind::Site {
        changes.kept_assets = find_kept_assets(docs, &old, &new);
    }
    if kind == Kind::AddressList
        && old != new
        && let Some(before) = count_networks(config, name, &old)
        && let Some(after) = count_networks(config, name, &new)
    {
        changes.networks = Some(NetworkCounts { before, after });
    }
    (changes != FileChanges::default()).then_some(changes)
}

/// Counts the deleted files that a site still serves. The old `assets` and the new `keep` apply.
fn find_kept_assets(
    docs: [Option<&[u8]>; 2],
    old: &FileList,
    new: &FileList,
) -> Option<KeptAssets> {
    let [before, after] = docs.map(|doc| serde_json::from_slice::<Site>(doc?).ok());
    let assets = before?.assets?;
    let keep = after?.keep();
    let count = old
        .below(&assets)
        .filter(|(path, _)| !new.files().contains_key(*path))
        .count();
    (count > 0 && !keep.is_zero()).then_some(KeptAssets { count, keep })
}

fn compare_lists(old: &FileList, new: &FileList) -> FileChanges {
    let mut changes = FileChanges::default();
    let mut examples = Vec::new();
    for (path, file) in old.files() {
        match new.files().get(path) {
            Some(new_file) if new_file == file => {}
            Some(_) => {
                changes.changed += 1;
                examples.push((path, '~'));
            }
            None => {
                changes.deleted += 1;
                examples.push((path, '-'));
            }
        }
    }
    for path in new
        .files()
        .keys()
        .filter(|path| !old.files().contains_key(*path))
    {
        changes.added += 1;
        examples.push((path, '+'));
    }

    let first = examples.into_iter().take(EXAMPLES_MAX);
    changes.examples = first.map(|(path, sign)| format!("{sign} {path}")).collect();
    changes
}

#[cfg(test)]
mod tests {
    use model::document;

    use super::*;

    fn packed(files: &[(&str, &str)]) -> Arc<[u8]> {
        let texts = files
            .iter()
            .map(|(path, text)| (path.to_string(), text.to_string()));
        document::canonical(&json!(PolicyFiles::pack(&texts.collect()).unwrap()))
    }

    #[test]
    fn a_step_names_the_files_that_differ() {
        let name = Name::new("api").unwrap();
        let old = packed(&[("changed", "1"), ("deleted", ""), ("same", "")]);
        let new = packed(&[("added", ""), ("changed", "2"), ("same", "")]);
        let between = |old, new| compare(&Config::default(), Kind::Schema, &name, [old, new]);

        let changes = between(Some(&old), Some(&new)).unwrap();
        assert_eq!((changes.added, changes.changed, changes.deleted), (1, 1, 1));
        assert_eq!(changes.examples, ["~ changed", "- deleted", "+ added"]);
        assert_eq!(between(None, Some(&new)).unwrap().added, 3);
        assert_eq!(between(Some(&new), Some(&new)), None);
    }

    #[test]
    fn deleted_assets_are_kept_while_the_site_exists_and_has_a_keep() {
        let name = Name::new("shop").unwrap();
        let mut config = Config::default();
        let holder = config.holder_of(&name);
        let mut store = |paths: &[&str]| {
            let files = paths.iter().map(|path| (*path, path.as_bytes()));
            config.contents.assume_files(&holder, files).unwrap()
        };
        let first = store(&["assets/old.js", "assets/same.js", "notes.txt"]);
        let second = store(&["assets/new.js", "assets/same.js"]);

        let old = json!({"digest": first, "assets": "/assets"}).to_string();
        let kept = |new: Option<Value>| {
            let new = new.as_ref().map(Value::to_string);
            let docs = [Some(old.as_bytes()), new.as_deref().map(str::as_bytes)];
            let changes = compare(&config, Kind::Site, &name, docs).unwrap();
            json!(changes.kept_assets)
        };
        assert_eq!(
            kept(Some(json!({"digest": second}))),
            json!({"count": 1, "keep": "7d"})
        );
        let withdrawn = json!({"digest": second, "assets": "/assets", "keep": "0s"});
        assert_eq!(kept(Some(withdrawn)), Value::Null);
        assert_eq!(kept(None), Value::Null);
    }

    #[test]
    fn only_the_sizes_of_files_are_shown() {
        let name = Name::new("api").unwrap();
        let mut spec = json!({});
        let doc = packed(&[("a.yaml", "openapi")]);
        add_facts(&Config::default(), Kind::Schema, &name, &doc, &mut spec);
        assert_eq!(spec, json!({"files": {"a.yaml": 7}}));
    }
}

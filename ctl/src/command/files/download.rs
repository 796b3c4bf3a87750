//! `get --to`: writes the files of a site, a schema or a rule set into a folder.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    path::Path,
};

use model::{
    Kind, Name,
    api::{ChunkDigests, GetChunks, ListFiles, ListedFiles},
    files::{Chunk, Digest, FileList},
};
use serde_json::json;

use crate::{
    client::Client,
    error::CommandError,
    global::Global,
    output::{self, number, progress::ProgressBar},
};

/// The number of chunks that one request asks for. The node sends as many as fit its response.
const REQUESTED_CHUNKS_MAX: usize = 1_024;

/// A place in a file where a chunk belongs.
struct Destination<'l> {
    path: &'l str,
    offset: u64,
    bytes: u64,
}

/// Writes the files into `folder`, which must be empty or missing. The files only appear there once
/// all of them are verified.
pub(super) async fn run(
    global: &Global,
    kind: Kind,
    name: Name,
    folder: &Path,
) -> Result<(), CommandError> {
    let failed = |error: io::Error| write_error(folder, &error);
    if !is_empty(folder).map_err(failed)? {
        let error = CommandError::usage(format!("{} is not empty", folder.display()));
        return Err(error.hint("name a new folder, so that no file is overwritten or left over"));
    }

    let client = global.client()?;
    let listing = ListFiles {
        kind,
        name: name.clone(),
    };
    let ListedFiles { digest, files } = client.call(&listing).await?;
    // This refuses a path that would leave the folder.
    let mut list = FileList::default();
    for (path, file) in files {
        list.insert(&path, file)
            .map_err(|error| invalid_response(&error.to_string()))?;
    }

    fs::create_dir_all(folder).map_err(failed)?;
    let staging = tempfile::tempdir_in(folder).map_err(failed)?;
    let get = GetChunks { kind, name };
    Box::pin(write_files(&client, &get, &list, staging.path())).await?;
    for entry in fs::read_dir(staging.path()).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        fs::rename(entry.path(), folder.join(entry.file_name())).map_err(failed)?;
    }

    let count = list.files().len();
    let summary = json!({"digest": digest, "file_count": count, "bytes": list.bytes()});
    output::print(global.output, &summary, |_| {
        let files = number::quantity(count, "file");
        let size = number::size(list.bytes());
        format!("Wrote {files} ({size}) to {}\n", folder.display())
    })
}

fn is_empty(folder: &Path) -> io::Result<bool> {
    match fs::read_dir(folder) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

async fn write_files(
    client: &Client,
    get: &GetChunks,
    list: &FileList,
    folder: &Path,
) -> Result<(), CommandError> {
    let mut pending: BTreeMap<Digest, Vec<Destination<'_>>> = BTreeMap::new();
    for (path, file) in list.files() {
        let on_disk = folder.join(&**path);
        create_file(&on_disk).map_err(|error| write_error(&on_disk, &error))?;
        let mut offset = 0;
        for (digest, bytes) in file.sized_chunks() {
            pending.entry(digest).or_default().push(Destination {
                path,
                offset,
                bytes,
            });
            offset += bytes;
        }
    }

    let mut bar = ProgressBar::new("Downloading", list.bytes());
    while !pending.is_empty() {
        let request = ChunkDigests {
            digests: pending.keys().copied().take(REQUESTED_CHUNKS_MAX).collect(),
        };
        let chunks = client.call_with(get, &request).await?.chunks;
        if chunks.is_empty() {
            return Err(invalid_response("it has no chunk"));
        }

        let mut written_bytes = 0;
        for chunk in chunks {
            // The digest is computed from the received bytes, so a damaged chunk has no destination.
            let Some(destinations) = pending.remove(&chunk.digest()) else {
                return Err(invalid_response(
                    "a chunk has another digest than in the list",
                ));
            };
            for destination in destinations {
                write_chunk(folder, &destination, &chunk)?;
                written_bytes += destination.bytes;
            }
        }
        bar.advance(written_bytes);
    }
    Ok(())
}

/// Creates an empty file with its folders. Fails if it exists, as on a disk that ignores case.
fn create_file(path: &Path) -> io::Result<fs::File> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::File::create_new(path)
}

fn write_chunk(
    folder: &Path,
    destination: &Destination<'_>,
    chunk: &Chunk,
) -> Result<(), CommandError> {
    if chunk.data().len() as u64 != destination.bytes {
        return Err(invalid_response(
            "a chunk has another size than in the list",
        ));
    }
    let path = folder.join(destination.path);
    let file = fs::File::options().write(true).open(&path);
    file.and_then(|file| file.write_all_at(chunk.data(), destination.offset))
        .map_err(|error| write_error(&path, &error))
}

fn write_error(path: &Path, error: &io::Error) -> CommandError {
    CommandError::usage(format!("{}: {error}", path.display()))
}

fn invalid_response(reason: &str) -> CommandError {
    CommandError::refused(format!("the node's response is invalid: {reason}"))
}

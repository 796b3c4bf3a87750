//! Stores the last documents of each identity provider, so that a node can start while the provider
//! is down.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use aws_lc_rs::digest::{SHA256, digest};
use base::{file::write_atomically, hex};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::document::Documents;
use crate::provider::{Endpoints, KeySource};

/// How long a stored key set may be used after a restart, in seconds.
const AGE_MAX_S: u64 = 24 * 60 * 60;

/// A directory with key sets, or `None` if they are not stored.
#[derive(Clone)]
pub(super) struct Store(Option<PathBuf>);

/// The stored documents of a provider.
#[derive(Serialize, Deserialize)]
struct Stored {
    issuer: Box<str>,
    /// When it was fetched, in seconds since the Unix epoch.
    fetched_s: u64,
    keys: Option<Box<RawValue>>,
    keys_url: Option<String>,
    endpoints: Option<Endpoints>,
}

impl Store {
    /// Creates the directory if it is missing, and removes expired documents.
    ///
    /// Documents of unused providers stay, because a node also drops its policies on shutdown.
    pub(super) fn new(directory: Option<PathBuf>) -> Self {
        if let Some(directory) = &directory {
            match fs::create_dir_all(directory) {
                Ok(()) => remove_old(directory),
                Err(error) => report(directory, &error),
            }
        }
        Self(directory)
    }

    /// Returns this source's documents and their fetch time, unless they are missing or expired.
    pub(super) fn load(&self, source: &KeySource, now_s: u64) -> Option<(Documents, u64)> {
        let bytes = fs::read(self.path(source)?).ok()?;
        let Stored {
            fetched_s,
            keys,
            keys_url,
            endpoints,
            ..
        } = serde_json::from_slice(&bytes).ok()?;

        // A time in the future means that the clock was wrong once.
        let age_s = now_s.checked_sub(fetched_s)?;
        if age_s > AGE_MAX_S {
            return None;
        }

        let keys = keys
            .map(|keys| Bytes::from(keys.get().to_owned()))
            .unwrap_or_default();
        let documents = Documents {
            keys,
            keys_url,
            endpoints,
        };
        Some((documents, fetched_s))
    }

    /// Stores the documents of a source.
    pub(super) fn save(&self, source: &KeySource, documents: &Documents, fetched_s: u64) {
        let Some(path) = self.path(source) else {
            return;
        };
        if let Err(error) = write_documents(&path, source, documents, fetched_s) {
            report(&path, &error);
        }
    }

    /// Returns the file for a source. Its name is a digest of all fields, so that keys that were
    /// fetched with other settings are never loaded.
    fn path(&self, source: &KeySource) -> Option<PathBuf> {
        let text = serde_json::to_vec(source).ok()?;
        let digest = digest(&SHA256, &text);
        let name = hex::encode(&digest.as_ref()[..16]);
        Some(self.0.as_ref()?.join(format!("{name}.json")))
    }
}

fn write_documents(
    path: &Path,
    source: &KeySource,
    documents: &Documents,
    fetched_s: u64,
) -> io::Result<()> {
    let keys = if documents.keys.is_empty() {
        None
    } else {
        serde_json::from_slice(&documents.keys)?
    };
    let stored = Stored {
        issuer: source.issuer.clone(),
        fetched_s,
        keys,
        keys_url: documents.keys_url.clone(),
        endpoints: documents.endpoints.clone(),
    };
    let json = serde_json::to_vec(&stored)?;
    write_atomically(path, &json)
}

/// Removes expired files. Errors are ignored, because a leftover file is harmless.
fn remove_old(directory: &Path) {
    let Ok(entries) = fs::read_dir(directory) else {
        return;
    };
    for entry in entries.flatten() {
        if let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified())
            && let Ok(age) = modified.elapsed()
            && age.as_secs() > AGE_MAX_S
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn report(path: &Path, error: &io::Error) {
    let path = path.display();
    tracing::warn!(
        %path,
        %error,
        "can't store the keys of an identity provider; after a restart, this node needs the \
         provider"
    );
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn a_stored_key_set_counts_for_a_day() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(Some(directory.path().join("keys")));
        let one = KeySource::new("https://a");
        let other = KeySource::new("https://b");
        let endpoints = Some(Endpoints {
            token: Some("https://a/token".into()),
            ..Endpoints::default()
        });
        let documents = Documents {
            keys: Bytes::from_static(br#"{"keys": []}"#),
            keys_url: None,
            endpoints,
        };
        store.save(&one, &documents, 100_000);

        let loaded = store
            .load(&one, 100_000)
            .map(|(documents, _)| documents.endpoints);
        assert_eq!(loaded, Some(documents.endpoints));

        let load = |source, now_s| {
            store
                .load(source, now_s)
                .map(|(documents, _)| documents.keys)
        };
        assert_eq!(
            load(&one, 100_000 + AGE_MAX_S).as_deref(),
            Some(&br#"{"keys": []}"#[..])
        );
        assert_eq!(load(&one, 100_001 + AGE_MAX_S), None);
        assert_eq!((load(&one, 99_999), load(&other, 100_000)), (None, None));

        let text = || Some("https://b".into());
        for source in [
            KeySource {
                url: text(),
                ..one.clone()
            },
            KeySource {
                ca: text(),
                ..one.clone()
            },
            KeySource {
                internal_url: text(),
                ..one.clone()
            },
        ] {
            assert!(store.load(&source, 100_000).is_none(), "{source:?}");
        }
    }

    #[test]
    fn old_files_are_removed_at_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, age_s| {
            let file = fs::File::create(directory.path().join(name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(age_s))
                .unwrap();
        };
        write("new.json", AGE_MAX_S - 60);
        write("old.json", AGE_MAX_S + 60);
        Store::new(Some(directory.path().to_owned()));
        let names: Vec<_> = fs::read_dir(directory.path())
            .unwrap()
            .map(|file| file.unwrap().file_name())
            .collect();
        assert_eq!(names, ["new.json"]);
    }
}

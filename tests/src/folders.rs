//! Writes the folders of sites, and compares them with the responses of a node.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::{http, rng::Rng};

/// Writes a file, and creates its folders.
pub fn write_file(path: &Path, contents: impl AsRef<[u8]>) {
    let folder = path.parent().expect("a file is in a folder");
    fs::create_dir_all(folder).expect("create the folder");
    fs::write(path, contents).expect("write the file");
}

/// Returns bytes that can't be compressed, and that share no chunk with those of another seed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed, 0);
    let mut bytes = Vec::with_capacity(length + size_of::<u64>());
    while bytes.len() < length {
        bytes.extend_from_slice(&rng.below(u64::MAX).to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Returns the sorted paths of all files below a folder. A missing folder has none.
pub fn list_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(list_files(&path));
        } else if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Returns the contents of all files below a folder, by their relative paths.
pub fn read_files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in list_files(folder) {
        let name = path.strip_prefix(folder).expect("it is below the folder");
        let contents = fs::read(&path).expect("read the file");
        files.insert(name.display().to_string(), contents);
    }
    files
}

/// True if a proxy responds with each file of the folder, for requests with this host.
pub fn is_served(folder: &Path, proxy: SocketAddr, host: &str) -> bool {
    let files = read_files(folder);
    assert!(!files.is_empty(), "{} has no files", folder.display());
    files.iter().all(|(path, contents)| {
        let answer = http::get(proxy, &format!("/{path}"), &[("host", host)]);
        answer.is_ok_and(|answer| answer.status == 200 && answer.body == *contents)
    })
}

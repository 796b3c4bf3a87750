//! Turns text files and MaxMind databases into the networks of an address list.

mod countries;

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use base::{
    address_set::{AddressSet, Builder, count_lines, private_ranges},
    text_file,
};
use model::{
    AddressList,
    address_list::{NETWORKS_MAX, PrivateRanges},
};

use self::countries::Countries;
use super::texts;
use crate::{Error, STDIN_PATH, claim_stdin};

/// The formats in which lists are downloaded, each with the offset and the bytes of its signature.
const ARCHIVES: [(&str, usize, &[u8]); 3] = [
    ("gzip", 0, b"\x1f\x8b"),
    ("ZIP", 0, b"PK\x03\x04"),
    ("tar", 257, b"ustar\0"),
];

/// Reads a file, a folder or standard input (`-`). Returns the text of the stored list.
pub(super) fn read(root: &Path, list: &AddressList) -> Result<String, Error> {
    let mut builder = Builder::default();
    let mut countries = Countries::new(&list.countries);
    for path in find(root)? {
        let bytes = read_bytes(&path)?;
        add_file(&path, &bytes, &mut countries, &mut builder)
            .map_err(|problem| Error::invalid(format!("{}: {problem}", path.display())))?;
    }

    countries
        .check_all_found()
        .and_then(|()| to_lines(builder.build(), list.private))
        .map_err(|problem| Error::invalid(format!("{}: {problem}", root.display())))
}

/// Lists a single file, or the files of a folder without the hidden ones.
pub(super) fn find(root: &Path) -> Result<Vec<PathBuf>, Error> {
    if !root.is_dir() {
        return Ok(vec![root.to_owned()]);
    }

    let mut paths = Vec::new();
    for file in texts::find(root)? {
        if file.name.split('/').any(|name| name.starts_with('.')) {
            continue;
        }
        // Reading a pipe would never end.
        if !file.path.is_file() {
            let message = format!("{} is not a regular file", file.path.display());
            return Err(Error::usage(message));
        }
        paths.push(file.path);
    }
    Ok(paths)
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, Error> {
    if path.as_os_str() != STDIN_PATH {
        return fs::read(path).map_err(|error| Error::unreadable_path(path, &error));
    }

    claim_stdin()?;
    let mut bytes = Vec::new();
    let read = io::stdin().read_to_end(&mut bytes);
    read.map_err(|error| Error::unreadable("standard input", &error))?;
    Ok(bytes)
}

fn add_file(
    path: &Path,
    bytes: &[u8],
    countries: &mut Countries<'_>,
    builder: &mut Builder,
) -> Result<(), String> {
    for (format, offset, signature) in ARCHIVES {
        let rest = bytes.get(offset..).unwrap_or_default();
        if rest.starts_with(signature) {
            return Err(format!("is a {format} file: unpack it first"));
        }
    }
    if countries::is_database(bytes) {
        return countries.add_networks(bytes, builder);
    }

    let text = text_file::decode(bytes);
    let start = text.as_deref().unwrap_or_default().trim_start();
    if start.starts_with('<') {
        return Err("is HTML or XML, probably the error page of a failed download".to_owned());
    }
    if start.starts_with(['{', '[']) {
        let problem = "is JSON, but a list has a network in each line. For Spamhaus DROP, convert \
                       it with `jq -r '.cidr // empty'`";
        return Err(problem.to_owned());
    }

    let is_named_mmdb = path.extension().is_some_and(|ending| ending == "mmdb");
    if is_named_mmdb || (text.is_err() && !countries.is_empty()) {
        return Err("is no MaxMind database, or is cut off: download it again".to_owned());
    }
    if !countries.is_empty() {
        let problem = "is a text, but `countries` needs a MaxMind database: delete that field, \
                       or use `--countries=`";
        return Err(problem.to_owned());
    }

    let text = text.map_err(|error| error.to_string())?;
    builder.add_text(&text).map_err(|error| error.to_string())
}

fn to_lines(mut set: AddressSet, private: Option<PrivateRanges>) -> Result<String, String> {
    if set.is_empty() {
        return Err("has no network. A failed download can leave such a file".to_owned());
    }
    if private == Some(PrivateRanges::Skip) {
        set = set.without(private_ranges());
        if set.is_empty() {
            return Err("has only private ranges, which `private: skip` drops".to_owned());
        }
    }

    let lines = set.to_lines();
    let count = count_lines(lines.as_bytes());
    if count > NETWORKS_MAX {
        return Err(format!(
            "has {count} networks, but a list may have at most {NETWORKS_MAX}: split it"
        ));
    }
    Ok(lines)
}

#[cfg(test)]
mod tests;

//! Resolves the `include` files of an nginx config, which may be a copy of `/etc/nginx`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use import::IncludedFile;

/// The usual nginx config directories. For a copied config, they map to its own directory.
const FOLDERS: [&str; 4] = [
    "/etc/nginx",
    "/usr/local/nginx/conf",
    "/usr/local/openresty/nginx/conf",
    "/usr/local/etc/nginx",
];

/// Returns the name and content of each file that an `include` matches. `config` is the main file.
/// Only the last component of the pattern may contain `*`.
pub(super) fn read_included(config: &str, pattern: &str) -> Vec<IncludedFile> {
    let base = Path::new(config).parent().unwrap_or(Path::new(""));
    let here = |path: &Path| {
        let relative = FOLDERS
            .iter()
            .find_map(|folder| path.strip_prefix(folder).ok());
        relative.map(|relative| base.join(relative))
    };
    let direct = base.join(pattern);
    let locations = [Some(direct.clone()), here(&direct)];
    let found = locations
        .into_iter()
        .flatten()
        .map(|path| read(&path, &here));
    found
        .into_iter()
        .find(|files| !files.is_empty())
        .unwrap_or_default()
}

fn read(pattern: &Path, here: &dyn Fn(&Path) -> Option<PathBuf>) -> Vec<IncludedFile> {
    let (Some(folder), Some(text)) = (pattern.parent(), pattern.to_str()) else {
        return Vec::new();
    };
    let folder = if folder.as_os_str().is_empty() {
        Path::new(".")
    } else {
        folder
    };
    let entries = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| {
            // Strip `./`, because patterns don't have it.
            pattern.with_file_name(entry.file_name())
        });
    let mut paths: Vec<PathBuf> = entries
        .filter(|path| {
            path.to_str()
                .is_some_and(|path| import::matches(text, path))
        })
        .collect();
    paths.sort();

    let read = paths.into_iter().filter_map(|path| {
        // In a copy, symlinks into `/etc/nginx/sites-available` dangle, so remap their targets.
        let linked = || read_file(&here(&fs::read_link(&path).ok()?)?);
        let text = read_file(&path).or_else(linked)?;
        Some(IncludedFile {
            name: path.display().to_string(),
            text,
        })
    });
    read.collect()
}

/// Reads only regular files, because devices and pipes may never end. Tolerates invalid UTF-8.
fn read_file(path: &Path) -> Option<String> {
    let bytes = path.is_file().then(|| fs::read(path))?.ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_are_found_in_a_copy_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("conf.d/b.conf", "b"),
            ("conf.d/a.conf", "a"),
            ("conf.d/c.txt", "c"),
            ("sites/x", "x"),
        ] {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        symlink("/etc/nginx/sites/x", folder.path().join("conf.d/x.conf")).unwrap();
        let config = folder.path().join("nginx.conf");
        let texts = |pattern: &str| -> Vec<String> {
            read_included(config.to_str().unwrap(), pattern)
                .into_iter()
                .map(|file| file.text)
                .collect()
        };
        assert_eq!(texts("conf.d/*.conf"), ["a", "b", "x"]);
        assert_eq!(texts("/etc/nginx/conf.d/a.conf"), ["a"]);
        assert_eq!(texts("missing.conf"), [""; 0]);
        assert_eq!(texts("/dev/zero"), [""; 0]);
    }
}

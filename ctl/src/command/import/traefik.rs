//! Finds the files of a Traefik setup.

use std::path::{Path, PathBuf};

use super::display_name;
use crate::{error::CommandError, input};

/// Returns the name and text of each file, of the YAML and TOML files in each folder, and of each
/// `.env` next to them.
pub(super) fn read<'a>(
    arguments: impl Iterator<Item = &'a String>,
) -> Result<Vec<(String, String)>, CommandError> {
    let mut paths = Vec::new();
    for path in arguments.map(Path::new) {
        if path.is_dir() {
            let mut configs = Vec::new();
            // Traefik also ignores names such as `a.yml.bak`, so they are not reported.
            let mut ignored = Vec::new();
            let depth = 0;
            input::folder::list(
                path,
                &["yml", "yaml", "toml"],
                depth,
                &mut configs,
                &mut ignored,
            )?;
            paths.extend(configs.into_iter().map(PathBuf::from));
        } else {
            paths.push(path.to_owned());
        }
    }

    let env_files: Vec<PathBuf> = paths
        .iter()
        .map(|path| path.with_file_name(".env"))
        .filter(|path| path.is_file())
        .collect();

    let mut files: Vec<(String, String)> = Vec::new();
    for path in paths.iter().chain(&env_files) {
        let path = path.display().to_string();
        let name = display_name(&path);
        if files.iter().all(|(earlier, _)| earlier != name) {
            files.push((name.to_owned(), input::read(&path)?));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn links_are_followed_and_a_dangling_one_fails() {
        let folder = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        fs::write(other.path().join("D.YML"), "").unwrap();
        symlink(other.path(), folder.path().join("linked")).unwrap();
        let arguments = [folder.path().display().to_string()];
        assert!(read(arguments.iter()).is_ok_and(|files| files.len() == 1));
        symlink("missing", folder.path().join("gone.yml")).unwrap();
        assert!(read(arguments.iter()).is_err_and(|error| error.text.contains("gone.yml")));
    }

    #[test]
    fn a_folder_gives_its_configs_and_variables() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["a.yml", "rules/b.toml", "acme.json", ".git/c.yml", ".env"] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        let Ok(files) = read([folder.path().display().to_string()].iter()) else {
            panic!("unreadable")
        };
        let texts: Vec<&str> = files.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["a.yml", "rules/b.toml", ".env"]);
    }
}

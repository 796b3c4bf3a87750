//! Selects the files of a rule set, in folders and in archives.

use std::path::Path;

use base::text_file;
use model::files::{TEXTS_BYTES_MAX, Texts};
use waf_engine::rules::Files;

use super::add;
use crate::Error;

/// Collects the files of a rule set from archives, directories and single files. Adds a warning for
/// each file with rules that is left out.
pub(super) fn collect_files(paths: &[String], warnings: &mut Vec<String>) -> Result<Texts, Error> {
    let mut files = Texts::new();
    for path in paths {
        if path.ends_with(".tar.gz") || path.ends_with(".tgz") {
            add_archive(path, &mut files, warnings)?;
        } else if path.ends_with(".zip") {
            let message =
                format!("{path}: ZIP archives can't be read; download the .tar.gz of the release");
            return Err(Error::usage(message));
        } else {
            let mut unpacked = Texts::new();
            for ignored in add(path, is_rule_file, &mut unpacked)? {
                if let Some(bytes) = read_if_small(&ignored) {
                    warnings.extend(warn_of_rules(&ignored.to_string_lossy(), &bytes));
                }
            }
            for (name, text) in unpacked {
                let name = Files::name_of(&name).unwrap_or(name);
                insert(name, text, &mut files, warnings);
            }
        }
    }

    if files.is_empty() {
        return Err(Error::usage(format!(
            "{} has no rules: no files *.conf",
            paths.join(", ")
        )));
    }
    Ok(files)
}

fn add_archive(path: &str, files: &mut Texts, warnings: &mut Vec<String>) -> Result<(), Error> {
    let archive = std::fs::read(path).map_err(|error| Error::usage(format!("{path}: {error}")))?;
    let unpacked = Files::from_archive(&archive, |name, bytes| {
        warnings.extend(warn_of_rules(name, bytes))
    })
    .map_err(|error| Error::usage(format!("{path}: {}", error.message)))?;

    for (name, bytes) in unpacked.iter() {
        let text = text_file::decode(bytes)
            .map_err(|error| Error::usage(format!("{path}: {name}: {error}")))?;
        insert(name.to_owned(), text.into_owned(), files, warnings);
    }
    Ok(())
}

/// Adds a file, with a warning if it replaces another one.
fn insert(name: String, text: String, files: &mut Texts, warnings: &mut Vec<String>) {
    if files.get(&name).is_some_and(|earlier| *earlier != text) {
        warnings.push(format!(
            "several files are named {name}: only the last one is used"
        ));
    }
    files.insert(name, text);
}

/// Reads a regular file that is small enough for a rule set.
fn read_if_small(path: &Path) -> Option<Vec<u8>> {
    let metadata = path.metadata().ok()?;
    if !metadata.is_file() || metadata.len() > TEXTS_BYTES_MAX as u64 {
        return None;
    }
    std::fs::read(path).ok()
}

/// Returns a warning if an ignored file has rules. It is no error, because the manuals and tests of
/// CRS have rules too.
fn warn_of_rules(path: &str, bytes: &[u8]) -> Option<String> {
    let begins_with_rule = |line: &[u8]| {
        let line = line.trim_ascii_start();
        ["SecRule", "SecAction"].iter().any(|word| {
            line.get(..word.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
        })
    };
    let has_rules = match text_file::decode(bytes) {
        Ok(text) => text_file::lines(&text)
            .map(str::as_bytes)
            .any(begins_with_rule),
        Err(_) => bytes.split(|byte| *byte == b'\n').any(begins_with_rule),
    };
    has_rules.then(|| format!("{path} has rules, but is left out: to use them, add it with -f"))
}

/// True for rule files and the word lists that they refer to. CRS directories also contain
/// unrelated files.
fn is_rule_file(name: &str) -> bool {
    let is_custom_file = !name.contains('/') && Files::has_known_extension(name);
    is_custom_file || Files::name_of(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_crs_has_only_its_rules() {
        let dir = tempfile::tempdir().unwrap();
        let crs = dir.path().join("coreruleset-4.25.0");
        for (name, text) in [
            ("crs-setup.conf.example", "setup"),
            ("rules/REQUEST-901.conf", "901"),
            ("rules/words.data", "words"),
            ("rules/EXCLUSIONS.conf.example", "no rules"),
            ("util/nginx.conf", "no rules"),
            ("README.md", "no rules"),
        ] {
            let path = crs.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }

        let own = dir.path().join("own.conf");
        std::fs::write(&own, "own").unwrap();
        let paths = [&crs, &own].map(|path| path.to_string_lossy().into_owned());
        let files = collect_files(&paths, &mut Vec::new()).unwrap();
        let names: Vec<&String> = files.keys().collect();
        assert_eq!(
            names,
            [
                "crs-setup.conf.example",
                "own.conf",
                "rules/REQUEST-901.conf",
                "rules/words.data"
            ]
        );

        let error = collect_files(
            &[crs.join("util").to_string_lossy().into_owned() + "/x.zip"],
            &mut Vec::new(),
        )
        .unwrap_err();
        assert!(error.to_string().contains(".tar.gz"), "{error}");
    }

    #[test]
    fn each_file_with_rules_is_read_or_named() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["MORE.CONF", "more.conf.txt", "more.rules"] {
            std::fs::write(dir.path().join(name), "# a\r SecRule ARGS a id:1").unwrap();
        }
        std::fs::write(dir.path().join("old.txt"), b"# \xfc\nSecAction id:2").unwrap();
        std::fs::write(dir.path().join("a.conf.example"), "# SecRule").unwrap();

        let mut warnings = Vec::new();
        let files = collect_files(&[dir.path().display().to_string()], &mut warnings).unwrap();
        assert_eq!(files.keys().collect::<Vec<_>>(), ["MORE.CONF"]);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        for (warning, name) in warnings
            .iter()
            .zip(["more.conf.txt", "more.rules", "old.txt"])
        {
            assert!(warning.contains(name), "{warning}");
        }
    }
}

//! The license texts of the third-party crates and data in `gwnode` and `gwctl`.

mod supplied;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use xshell::{Shell, cmd};

use super::{programs, sbom};

/// How the names of license files, and of directories with such files, begin.
const PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const INTRODUCTION: &str = "\
Third-party software in gwnode and gwctl

The binaries for Linux contain the GNU C Library (glibc), which is licensed under the GNU Lesser
General Public License, version 2.1 or later:
https://www.gnu.org/licenses/old-licenses/lgpl-2.1.html
Its source is at https://sourceware.org/glibc/. To relink the binaries with another or a modified
glibc, install that glibc, and run `cargo xtask dist programs --no-pgo` in the source of Phalanx.

The binaries also contain Rust's standard library (MIT OR Apache-2.0), and the crates and data
below. Each text follows the software to which it applies.
";

/// A third-party crate, as `cargo metadata` describes it.
struct Package {
    name: String,
    version: String,
    license: String,
    repository: String,
    folder: PathBuf,
}

impl Package {
    fn from_metadata(package: &Value) -> Self {
        let field = |name: &str| package[name].as_str().unwrap_or_default().to_owned();
        Self {
            name: field("name"),
            version: field("version"),
            license: field("license"),
            repository: field("repository"),
            folder: PathBuf::from(field("manifest_path")).with_file_name(""),
        }
    }

    fn id(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    fn title(&self) -> String {
        let title = format!("{} ({}) {}", self.id(), self.license, self.repository);
        title.trim_end().to_owned()
    }

    /// Reads the crate's own license files, or else the text that we supply. Fails without either.
    fn read_licenses(&self, sh: &Shell) -> Result<Vec<String>> {
        let texts = read_texts(sh, &self.folder, false)?;
        if !texts.is_empty() {
            return Ok(texts);
        }

        let Some(file) = supplied::find_license_file(&self.name, &self.license) else {
            bail!(
                "the crate {} has no license file: supply its text, as {}/README.md explains",
                self.title(),
                supplied::FOLDER
            );
        };
        Ok(vec![read_supplied_text(sh, file)?])
    }
}

/// Writes the files `LICENSE` and `THIRD-PARTY-LICENSES` into `folder`. Fails if a linked crate has
/// no license text.
pub(super) fn write(sh: &Shell, folder: &Path) -> Result<()> {
    sh.copy_file("LICENSE", folder)?;
    Ok(sh.write_file(folder.join("THIRD-PARTY-LICENSES"), render(sh)?)?)
}

/// Returns the content of `THIRD-PARTY-LICENSES`, which has each distinct text once.
fn render(sh: &Shell) -> Result<String> {
    let mut titles_by_text: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in list_linked_packages(sh)? {
        for text in package.read_licenses(sh)? {
            let titles = titles_by_text.entry(text).or_default();
            titles.insert(package.title());
        }
    }
    for data in supplied::EMBEDDED_DATA {
        let text = read_supplied_text(sh, data.license_file)?;
        let titles = titles_by_text.entry(text).or_default();
        titles.insert(data.title.to_owned());
    }

    let separator = "=".repeat(100);
    let mut sections = vec![INTRODUCTION.to_owned()];
    for (text, titles) in titles_by_text {
        let titles = Vec::from_iter(titles).join("\n");
        sections.push(format!("{separator}\n{titles}\n\n{text}\n"));
    }
    Ok(sections.join("\n"))
}

fn list_linked_packages(sh: &Shell) -> Result<Vec<Package>> {
    let linked = sbom::list_linked_crates(sh)?;
    let host = programs::read_rustc_property(sh, "host")?;
    let metadata = cmd!(
        sh,
        "cargo metadata --locked --format-version 1 --filter-platform {host}"
    )
    .read()?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let packages = metadata["packages"]
        .as_array()
        .context("`cargo metadata` lists no packages")?;

    // The crates of the workspace have no source.
    Ok(packages
        .iter()
        .filter(|package| !package["source"].is_null())
        .map(Package::from_metadata)
        .filter(|package| linked.contains(&package.id()))
        .collect())
}

fn read_supplied_text(sh: &Shell, file: &str) -> Result<String> {
    let text = sh.read_file(Path::new(supplied::FOLDER).join(file))?;
    Ok(text.trim_end().to_owned())
}

/// Reads the license files below `folder`, or all files if `is_license_folder`. Subdirectories have
/// the licenses of bundled code, such as C libraries.
fn read_texts(sh: &Shell, folder: &Path, is_license_folder: bool) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for path in sh.read_dir(folder)? {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_uppercase();
        let is_license =
            is_license_folder || PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if path.is_dir() {
            texts.extend(read_texts(sh, &path, is_license)?);
        } else if is_license && !name.ends_with(".RS") {
            let bytes = sh.read_binary_file(&path)?;
            let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n");
            texts.push(text.trim_end().to_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_linked_crates_and_embedded_data_have_a_license_text() {
        let sh = Shell::new().unwrap();
        sh.change_dir(crate::root());
        let licenses = render(&sh).unwrap();
        for expected in [
            "\ntokio@",
            "\nopenraft@",
            "Nick Galbreath",
            "googleapis",
            "GNU LESSER GENERAL PUBLIC LICENSE",
            "rust-lang/rust\n",
        ] {
            assert!(licenses.contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_crate_without_a_license_text_is_an_error() {
        let sh = Shell::new().unwrap();
        let dir = sh.create_temp_dir().unwrap();
        let package = Package {
            name: "bare".to_owned(),
            version: "1.0.0".to_owned(),
            license: "MIT".to_owned(),
            repository: String::new(),
            folder: dir.path().to_owned(),
        };
        let error = package.read_licenses(&sh).unwrap_err().to_string();
        assert!(error.contains("bare@1.0.0 (MIT) has no license"), "{error}");
    }

    #[test]
    fn license_files_are_found_at_any_depth() {
        let sh = Shell::new().unwrap();
        let dir = sh.create_temp_dir().unwrap();
        let files = [
            "LICENSES/MIT.txt",
            "Notice.md",
            "zstd/COPYING",
            "README.md",
            "src/license.rs",
        ];
        for file in files {
            sh.write_file(dir.path().join(file), file).unwrap();
        }
        assert_eq!(read_texts(&sh, dir.path(), false).unwrap(), &files[..3]);
    }
}

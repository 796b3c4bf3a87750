//! The license texts of the third-party crates in `gwnode` and `gwctl`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context, Result};
use serde_json::Value;
use xshell::{Shell, cmd};

use super::{programs, sbom};

/// How the names of license files, and of directories with such files, begin.
const PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const INTRODUCTION: &str = "\
Third-party software in gwnode and gwctl

The binaries for Linux contain the GNU C Library (glibc), which is licensed under the GNU Lesser General
Public License, version 2.1 or later: https://www.gnu.org/licenses/old-licenses/lgpl-2.1.html
Its source is at https://sourceware.org/glibc/. To relink the binaries with another or a modified
glibc, install that glibc, and run `cargo xtask dist programs --no-pgo` in the source of Phalanx.

The binaries also contain Rust's standard library (MIT OR Apache-2.0) and the crates below. Each text
follows the crates to which it applies.
";

/// Writes the files `LICENSE` and `THIRD-PARTY-LICENSES` into `folder`.
pub(super) fn write(sh: &Shell, folder: &Path) -> Result<()> {
    sh.copy_file("LICENSE", folder)?;
    let linked = sbom::list_linked_crates(sh)?;
    let host = programs::read_rustc_property(sh, "host")?;
    let metadata = cmd!(
        sh,
        "cargo metadata --locked --format-version 1 --filter-platform {host}"
    )
    .read()?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut crates_by_text: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in metadata["packages"]
        .as_array()
        .context("`cargo metadata` lists no packages")?
    {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let id = format!("{}@{}", field("name"), field("version"));
        // The crates of the workspace have no source.
        if package["source"].is_null() || !linked.contains(&id) {
            continue;
        }

        let mut texts = read_texts(
            sh,
            &Path::new(field("manifest_path")).with_file_name(""),
            false,
        )?;
        if texts.is_empty() {
            texts.push(
                "These crates have no license file. Their repositories have the terms.".to_owned(),
            );
        }

        let line = format!("{id} ({}) {}", field("license"), field("repository"));
        for text in texts {
            crates_by_text
                .entry(text)
                .or_default()
                .insert(line.trim_end().to_owned());
        }
    }

    let mut sections = vec![INTRODUCTION.to_owned()];
    for (text, crates) in crates_by_text {
        sections.push(format!(
            "{}\n{}\n\n{text}\n",
            "=".repeat(100),
            Vec::from_iter(crates).join("\n")
        ));
    }
    Ok(sh.write_file(folder.join("THIRD-PARTY-LICENSES"), sections.join("\n"))?)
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
            texts.push(
                String::from_utf8_lossy(&bytes)
                    .replace("\r\n", "\n")
                    .trim_end()
                    .to_owned(),
            );
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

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

//! The software bill of materials (SBOM): the crates in `gwnode` and `gwctl`, in CycloneDX 1.5.
//!
//! The list comes from `cargo tree`, which resolves features as the release build does. `cargo
//! metadata` would add the crates that only tests and other members of the workspace turn on.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use xshell::{Shell, cmd};

use super::{VERSION, programs};

/// The package and its license. Cargo puts the depth before them, and may append ` (*)`.
const LINE_FORMAT: &str = "|{p}|{l}|";

/// The id of the release itself, which depends on the packages of the binaries.
const ROOT: &str = "phalanx";

/// Writes the SBOM for this machine's architecture into `dist`.
pub(super) fn write(sh: &Shell, dist: &Path) -> Result<()> {
    let tree = read_tree(sh)?;
    let file = dist.join(format!(
        "phalanx-{VERSION}-sbom-{}.cdx.json",
        std::env::consts::ARCH
    ));
    Ok(sh.write_file(file, format!("{:#}\n", convert(&tree)?))?)
}

/// Returns `NAME@VERSION` of each crate in the binaries.
pub(super) fn list_linked_crates(sh: &Shell) -> Result<BTreeSet<String>> {
    Ok(read_tree(sh)?
        .lines()
        .filter_map(Crate::parse)
        .map(|entry| entry.id())
        .collect())
}

fn read_tree(sh: &Shell) -> Result<String> {
    let tree = cmd!(
        sh,
        "cargo tree --locked --color never --edges normal,no-proc-macro --prefix depth"
    )
    .args(programs::PACKAGE_OPTIONS)
    .args(["--format", LINE_FORMAT])
    .read()?;
    Ok(tree)
}

/// One line of the output of `cargo tree`.
struct Crate<'a> {
    depth: usize,
    name: &'a str,
    version: &'a str,
    license: &'a str,
    is_from_crates_io: bool,
}

impl<'a> Crate<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split('|');
        let depth = fields.next()?.parse().ok()?;
        let mut package = fields.next()?.split(' ');
        let name = package.next()?;
        let version = package.next()?.strip_prefix('v')?;
        // Cargo names any other source after the version.
        let is_from_crates_io = package.next().is_none();
        Some(Self {
            depth,
            name,
            version,
            license: fields.next()?,
            is_from_crates_io,
        })
    }

    fn id(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    fn component(&self) -> Value {
        // Old crates have `MIT/Apache-2.0`, which is not an SPDX expression.
        let licenses: Vec<&str> = self.license.split('/').map(str::trim).collect();
        let mut component = json!({
            "type": if self.depth == 0 { "application" } else { "library" },
            "bom-ref": self.id(),
            "name": self.name,
            "version": self.version,
            "licenses": [{"expression": licenses.join(" OR ")}],
        });
        // Scanners look up the package URL on crates.io, where our crates' names belong to others.
        if self.is_from_crates_io {
            component["purl"] = format!("pkg:cargo/{}", self.id().replace('+', "%2B")).into();
        }
        component
    }
}

/// Converts the output of `cargo tree` to a CycloneDX document.
fn convert(tree: &str) -> Result<Value> {
    let mut components = BTreeMap::new();
    let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let entry =
            Crate::parse(line).with_context(|| format!("can't read `{line}` from `cargo tree`"))?;
        let id = entry.id();
        ensure!(
            !entry.license.is_empty(),
            "the crate {id} has no field `license`, which the SBOM needs"
        );

        ancestors.truncate(entry.depth);
        let parent = ancestors.last().map_or(ROOT, String::as_str);
        edges
            .entry(parent.to_owned())
            .or_default()
            .insert(id.clone());
        edges.entry(id.clone()).or_default();
        components.insert(id.clone(), entry.component());
        ancestors.push(id);
    }

    let components: Vec<Value> = components.into_values().collect();
    let dependencies: Vec<Value> = edges
        .iter()
        .map(|(id, children)| json!({"ref": id, "dependsOn": children}))
        .collect();
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {"type": "application", "bom-ref": ROOT, "name": ROOT, "version": VERSION},
        },
        "components": components,
        "dependencies": dependencies,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: &str = "\
0|ctl v0.1.0 (/my checkout/ctl)|Apache-2.0|
1|toml v1.0.0+spec|MIT / Apache-2.0|
2|winnow v0.7.0|MIT|

0|gwnode v0.1.0 (/my checkout/gwnode)|Apache-2.0|
1|toml v1.0.0+spec|MIT / Apache-2.0| (*)
";

    #[test]
    fn each_crate_is_listed_once_with_its_license_and_dependencies() {
        let sbom = convert(TREE).unwrap();
        let components = sbom["components"].as_array().unwrap();
        assert_eq!(components.len(), 4);
        assert_eq!(components[0].get("purl"), None);
        assert_eq!(components[2]["purl"], "pkg:cargo/toml@1.0.0%2Bspec");
        assert_eq!(
            components[2]["licenses"],
            json!([{"expression": "MIT OR Apache-2.0"}])
        );

        let expected = json!([
            {"ref": "ctl@0.1.0", "dependsOn": ["toml@1.0.0+spec"]},
            {"ref": "gwnode@0.1.0", "dependsOn": ["toml@1.0.0+spec"]},
            {"ref": "phalanx", "dependsOn": ["ctl@0.1.0", "gwnode@0.1.0"]},
            {"ref": "toml@1.0.0+spec", "dependsOn": ["winnow@0.7.0"]},
            {"ref": "winnow@0.7.0", "dependsOn": []},
        ]);
        assert_eq!(sbom["dependencies"], expected);
    }

    #[test]
    fn unknown_lines_and_missing_licenses_are_errors() {
        assert!(convert("[build-dependencies]").is_err());
        assert!(convert("0|ctl v0.1.0||").is_err());
    }
}

//! Measures the lines that a fuzzer has run in the parsers that unauthenticated clients reach.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use crate::tools;

/// The files and directories of each parser of a target, by the name of the parser.
pub(super) type Parsers = BTreeMap<String, Vec<PathBuf>>;

/// Returns the parsers that unauthenticated clients reach, by target.
pub(super) fn read_parsers(sh: &Shell) -> Result<BTreeMap<String, Parsers>> {
    let file = "tests/fuzz/parsers.toml";
    let by_target: BTreeMap<String, Parsers> =
        toml::from_str(&sh.read_file(file)?).with_context(|| format!("read {file}"))?;
    // For a path that does not exist, llvm-cov would report all files.
    for path in by_target.values().flat_map(Parsers::values).flatten() {
        ensure!(sh.path_exists(path), "{file}: {} is gone", path.display());
    }
    Ok(by_target)
}

/// The programs that read the profile of a fuzzer.
pub(super) struct Llvm {
    cov: PathBuf,
    profdata: PathBuf,
}

impl Llvm {
    pub(super) fn install(sh: &Shell) -> Result<Self> {
        Ok(Self {
            cov: tools::install_llvm(sh, "llvm-cov")?,
            profdata: tools::install_llvm(sh, "llvm-profdata")?,
        })
    }

    /// Returns a text such as `paths 95 % of 310` for each parser. `folder` has the files `fuzzer`
    /// and `profraw`. It gets `lines.txt`: the source of the parsers, with a count for each line.
    pub(super) fn report(&self, sh: &Shell, parsers: &Parsers, folder: &Path) -> Result<String> {
        let Self { cov, profdata } = self;
        let fuzzer = folder.join("fuzzer");
        let raw = folder.join("profraw");
        let profile = folder.join("profdata");
        cmd!(sh, "{profdata} merge --sparse {raw} -o {profile}")
            .quiet()
            .run()?;

        let mut texts = Vec::new();
        let mut listing = String::new();
        for (name, paths) in parsers {
            let read = |action: &str, option: &str| {
                cmd!(
                    sh,
                    "{cov} {action} {option} --instr-profile {profile} {fuzzer}"
                )
                .args(paths)
                .ignore_stderr()
                .read()
            };
            listing += &read("show", "--show-instantiations=false")?;

            let summary: serde_json::Value =
                serde_json::from_str(&read("export", "--summary-only")?)?;
            let lines = &summary["data"][0]["totals"]["lines"];
            let percent = lines["percent"].as_f64().context("no count of lines")?;
            texts.push(format!("{name} {percent:.0} % of {}", lines["count"]));
        }
        sh.write_file(folder.join("lines.txt"), listing)?;
        Ok(texts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_parser_has_its_files_and_a_target() {
        let sh = Shell::new().unwrap();
        sh.change_dir(crate::root());
        let targets = super::super::list_targets(&sh).unwrap();
        for target in read_parsers(&sh).unwrap().keys() {
            assert!(targets.contains(target), "{target}");
        }
    }
}

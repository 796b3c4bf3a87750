//! `cargo xtask mutate`: mutation testing of a change, with cargo-mutants.
//!
//! The mutants are written into a copy of the checkout, so a killed run leaves none in the user's
//! files. The copy shares the target directory, so it reuses the compiled dependencies.

use std::{fs::File, path::Path};

use anyhow::{Context, Result};
use serde_json::Value;
use xshell::{Shell, cmd};

use crate::tools::{self, Tool};

/// The name of a generated crate: see [`add_features_crate`].
const FEATURES_CRATE: &str = "workspace-features";

/// Plant small faults in the changed lines, and list those that no test catches
///
/// The results and logs are written to target/mutants/mutants.out. With --all-tests, the
/// binaries in target/debug may be mutants until your next build.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Mutate the lines that changed since the branch left this commit, also uncommitted ones
    #[arg(default_value = "main")]
    base: String,
    /// Run the quick tests of all crates, not only of the mutated crate. Takes minutes per mutant
    #[arg(long)]
    all_tests: bool,
    /// Options for cargo-mutants, such as --list or --iterate
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let base = &args.base;
    let fork_point = cmd!(sh, "git merge-base {base} HEAD")
        .read()
        .with_context(|| format!("can't compare with `{base}`; name another commit"))?;
    tools::install(sh, &[Tool::Mutants])?;

    let folder = sh.create_dir(crate::target_dir().join("mutants"))?;
    // There is only one copy, so a second run waits.
    let lock = File::create(folder.join("lock"))?;
    lock.lock()?;

    let tree = snapshot(sh, &folder.join("index"))?;
    let diff = folder.join("change.diff");
    cmd!(
        sh,
        "git diff-tree -p --find-renames --output={diff} {fork_point} {tree} -- *.rs"
    )
    .quiet()
    .run()?;
    let copy = sh.create_dir(folder.join("checkout"))?;
    update_copy(sh, &copy, &tree)?;

    sh.change_dir(&copy);
    let packages = if args.all_tests {
        // Unlike `--test-workspace`, this also applies to the run that measures the timeout.
        "--workspace".to_owned()
    } else {
        add_features_crate(sh)?;
        format!("--package={FEATURES_CRATE}")
    };
    cmd!(
        sh,
        "cargo mutants --workspace --in-place --in-diff {diff} --output {folder}"
    )
    .args(["--exclude", "tests/**", "--exclude", "xtask/**"])
    .arg(format!("--cargo-arg={packages}"))
    .args(&args.options)
    .env("CARGO_TARGET_DIR", crate::target_dir())
    // Cargo keeps the workspace's crates apart for each wrapper, and `env` only calls rustc.
    // Without it, a later `cargo test` in the checkout would take a mutant for its own build.
    .env("RUSTC_WORKSPACE_WRAPPER", "env")
    // The tests of clusters must build the mutated binaries.
    .env_remove("PHALANX_GWNODE")
    .run()
    .with_context(|| format!("see {}", folder.join("mutants.out").display()))
}

/// Stores the files of the checkout as a Git tree, also new ones, and returns its id. A separate
/// index leaves the user's staged changes alone.
fn snapshot(sh: &Shell, index: &Path) -> Result<String> {
    let _index = sh.push_env("GIT_INDEX_FILE", index);
    cmd!(sh, "git read-tree HEAD").quiet().run()?;
    cmd!(sh, "git add --all").quiet().run()?;
    Ok(cmd!(sh, "git write-tree").read()?)
}

/// Makes the copy equal to a Git tree. Unchanged files keep their times, so that cargo does not
/// compile them again.
fn update_copy(sh: &Shell, copy: &Path, tree: &str) -> Result<()> {
    sh.remove_path(copy.join("lib").join(FEATURES_CRATE))?;
    cmd!(sh, "git --work-tree={copy} read-tree --reset -u {tree}")
        .env("GIT_INDEX_FILE", copy.with_extension("index"))
        .quiet()
        .run()?;
    Ok(())
}

/// Adds a crate to the copy that depends on all members, and has nothing to compile for tests.
///
/// The selected packages decide the features of dependencies. With this crate among them, the tests
/// of one crate get the features of `cargo test`, and so its compiled dependencies.
fn add_features_crate(sh: &Shell) -> Result<()> {
    let metadata = cmd!(sh, "cargo metadata --no-deps --format-version 1").read()?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let members = metadata["packages"]
        .as_array()
        .context("`cargo metadata` lists no packages")?;

    let mut manifest = format!(
        "[package]\nname = \"{FEATURES_CRATE}\"\nedition.workspace = true\n\
         [lib]\npath = \"lib.rs\"\ntest = false\ndoctest = false\n[dependencies]\n"
    );
    for member in members {
        let path = member["manifest_path"]
            .as_str()
            .and_then(|path| path.strip_suffix("/Cargo.toml"))
            .context("a member has no manifest")?;
        manifest += &format!("{} = {{ path = {} }}\n", member["name"], Value::from(path));
    }

    // Each folder in `lib` is a member of the workspace.
    let folder = Path::new("lib").join(FEATURES_CRATE);
    sh.write_file(folder.join("Cargo.toml"), manifest)?;
    Ok(sh.write_file(folder.join("lib.rs"), "")?)
}

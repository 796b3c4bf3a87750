//! `cargo xtask dist`: builds and tests the release artifacts.

mod chart;
mod image;
mod packages;
mod programs;

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result};
use clap::ValueEnum;
use xshell::{Shell, cmd};

pub(crate) use self::{chart::check_chart, image::debug_image};
use crate::tools::{self, Tool};

/// The image that `docker-compose.cluster.yml` starts by default.
const DEFAULT_TAG: &str = "phalanx:dev";

/// Build and test a release: binaries, packages and the container image
///
/// Without a command, this builds everything into target/dist: static binaries with profile-guided
/// optimization (PGO), a .deb, an .rpm, an archive, the image, and their checksums. It also tags
/// the image as phalanx:dev and phalanx:VERSION. It runs `dist chart` first and `dist test` last.
/// This needs Docker, Helm or micromamba, and root or sudo.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    step: Option<Step>,
}

#[derive(clap::Subcommand)]
enum Step {
    /// Build static gwnode and gwctl with profile-guided optimization (PGO)
    ///
    /// This builds an instrumented gwnode, sends the training load through it, and builds again
    /// with the recorded profile. A request then needs a tenth less CPU. It installs llvm-profdata
    /// if that is missing.
    Programs {
        /// Build once, without a profile, in less than half the time
        #[arg(long)]
        no_pgo: bool,
        /// Put the binaries into this folder [default: target/dist/programs]
        #[arg(long, value_name = "FOLDER")]
        output: Option<PathBuf>,
    },
    /// Build the .deb, the .rpm, the archive and their checksums into target/dist
    Packages {
        /// Use gwnode and gwctl from this folder, such as the result of `dist programs` [default:
        /// build them without PGO]
        #[arg(long, value_name = "FOLDER")]
        programs: Option<PathBuf>,
    },
    /// Build the container image, without access to a registry
    Image {
        /// The name of the image
        #[arg(long, default_value = DEFAULT_TAG)]
        tag: String,
        /// Use gwnode and gwctl from this folder, such as the result of `dist programs` [default:
        /// build them without PGO]
        #[arg(long, value_name = "FOLDER")]
        programs: Option<PathBuf>,
        /// Use the debug build: the image is ready sooner, but is larger and slower
        #[arg(long, conflicts_with = "programs")]
        debug: bool,
    },
    /// Lint the Helm chart, and check its objects against the schemas of Kubernetes
    Chart,
    /// Test an image and the packages in target/dist, which must already be built
    Test {
        /// The tests to run [default: all]
        #[arg(value_enum)]
        suites: Vec<Suite>,
        /// The image to test
        #[arg(long, value_name = "TAG", default_value = DEFAULT_TAG)]
        image: String,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Suite {
    /// Kill, freeze and partition nodes in containers, under traffic
    Containers,
    /// Install, upgrade and remove the packages on clean Debian systems; needs root or sudo
    Packages,
    /// Reschedule, scale and upgrade the pods of the Helm chart, under traffic
    Chart,
}

/// Runs one step, or all of them.
pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let dist = crate::target_dir().join("dist");
    match &args.step {
        None => {
            // Fail early if Docker or Helm is missing, instead of after the long build.
            cmd!(sh, "docker info").quiet().ignore_stdout().run().context("a release needs Docker")?;
            check_chart(sh)?;
            build_all(sh, &dist)?;
            run_tests(sh, Suite::value_variants(), &dist, DEFAULT_TAG)
        }
        Some(Step::Programs { no_pgo, output }) => {
            let output = absolute(output.clone().unwrap_or_else(|| dist.join("programs")))?;
            let built = if *no_pgo { programs::build(sh)? } else { programs::build_with_pgo(sh)? };
            programs::copy(sh, &built, &output)?;
            println!("The binaries are in {}.", output.display());
            Ok(())
        }
        Some(Step::Packages { programs: folder }) => {
            packages::build(sh, &find_or_build_binaries(sh, folder.as_deref())?, &dist)?;
            write_checksums(sh, &dist)
        }
        Some(Step::Image { tag, debug: true, .. }) => debug_image(sh, &crate::build::binaries(sh)?, tag),
        Some(Step::Image { tag, programs: folder, debug: false }) => {
            image::release_image(sh, &find_or_build_binaries(sh, folder.as_deref())?, tag)
        }
        Some(Step::Chart) => check_chart(sh),
        Some(Step::Test { suites, image: tag }) => {
            let suites = if suites.is_empty() { Suite::value_variants() } else { suites.as_slice() };
            run_tests(sh, suites, &dist, tag)
        }
    }
}

/// Returns `folder` if given. Otherwise builds without PGO and returns the output directory.
fn find_or_build_binaries(sh: &Shell, folder: Option<&Path>) -> Result<PathBuf> {
    match folder {
        Some(folder) => Ok(absolute(folder)?),
        None => programs::build(sh),
    }
}

fn build_all(sh: &Shell, dist: &Path) -> Result<()> {
    let folder = dist.join("programs");
    programs::copy(sh, &programs::build_with_pgo(sh)?, &folder)?;
    packages::build(sh, &folder, dist)?;
    image::release_image(sh, &folder, DEFAULT_TAG)?;

    let version = programs::read_version(sh, &folder)?;
    let arch = std::env::consts::ARCH;
    cmd!(sh, "docker tag {DEFAULT_TAG} phalanx:{version}").run()?;
    cmd!(sh, "docker save --output {dist}/phalanx-{version}-image-{arch}.tar phalanx:{version}").run()?;
    write_checksums(sh, dist)
}

/// Returns the packages and archives in `dist`, sorted by name.
fn list_artifacts(sh: &Shell, dist: &Path) -> Result<Vec<PathBuf>> {
    let mut files = sh.read_dir(dist)?;
    files.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("phalanx")));
    Ok(files)
}

fn write_checksums(sh: &Shell, dist: &Path) -> Result<()> {
    let artifacts = list_artifacts(sh, dist)?;
    let names = artifacts.iter().filter_map(|file| file.file_name());
    let _directory = sh.push_dir(dist);
    let checksums = cmd!(sh, "sha256sum {names...}").read()?;
    sh.write_file("SHA256SUMS", format!("{checksums}\n"))?;
    println!("These files are in {}:\n{checksums}", dist.display());
    Ok(())
}

fn run_tests(sh: &Shell, suites: &[Suite], dist: &Path, tag: &str) -> Result<()> {
    let scripts = crate::root().join("tests/dist");
    for suite in suites {
        match suite {
            Suite::Containers => crate::nextest::run_in_containers(sh, tag)?,
            Suite::Packages => sh.cmd(scripts.join("packages")).arg(dist).run()?,
            Suite::Chart => {
                tools::install(sh, &[Tool::Helm, Tool::Python])?;
                sh.cmd(scripts.join("chart")).arg(tag).run()?;
            }
        }
    }
    Ok(())
}

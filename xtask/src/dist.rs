//! `cargo xtask dist`: builds and tests the release artifacts.
//!
//! The tests of a release restart, scale and upgrade the Helm chart in a real Kubernetes.

mod chart;
mod checksums;
mod gwctl;
mod image;
mod licenses;
mod packages;
mod programs;
mod sbom;

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use xshell::{Shell, cmd};

pub(crate) use self::{chart::check_chart, image::debug_image};
use crate::tools::{self, Tool};

/// The image that `docker-compose.cluster.yml` starts by default.
const DEFAULT_TAG: &str = "phalanx:dev";

/// The version of the workspace, and so of the release.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Build and test a release: binaries, packages, the container image and the Helm chart
///
/// Without a command, this builds everything into target/dist: static binaries with profile-guided
/// optimization (PGO), a .deb, an .rpm, an archive, the image, the chart, an SBOM, and their
/// checksums. It also tags the image as phalanx:dev and phalanx:VERSION. It runs `dist chart` first
/// and `dist test` last. This needs Docker, micromamba, and root or sudo. RELEASING.md has all
/// steps of a release.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    step: Option<Step>,
    /// Use gwnode and gwctl from this folder, such as the result of `dist programs` [default: build
    /// them with PGO]
    #[arg(long, value_name = "FOLDER")]
    programs: Option<PathBuf>,
    /// Sign the checksums with this private SSH key
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Fail unless this Git tag is vVERSION, and CHANGELOG.md has a section for the version
    #[arg(long, value_name = "TAG")]
    git_tag: Option<String>,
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
        /// Build without optimization: the binaries are ready sooner, but are larger and slower
        #[arg(long, conflicts_with = "no_pgo")]
        debug: bool,
        /// Put the binaries into this folder [default: target/dist/programs]
        #[arg(long, value_name = "FOLDER")]
        output: Option<PathBuf>,
    },
    /// Build the .deb, the .rpm, the archive, the SBOM and their checksums into target/dist
    Packages {
        /// Use gwnode and gwctl from this folder, such as the result of `dist programs` [default:
        /// build them without PGO]
        #[arg(long, value_name = "FOLDER")]
        programs: Option<PathBuf>,
    },
    /// Build an archive with only gwctl into target/dist/gwctl; this is the release for macOS
    Gwctl,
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
    /// Test an image, a chart and the files in target/dist, which must already be built
    Test {
        /// The tests to run [default: all]
        #[arg(value_enum)]
        suites: Vec<Suite>,
        /// The image to test
        #[arg(long, value_name = "TAG", default_value = DEFAULT_TAG)]
        image: String,
        /// The chart to test, such as a .tgz in target/dist [default: deploy/helm/phalanx]
        #[arg(long, value_name = "PATH")]
        chart: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Suite {
    /// Check the checksums, signature and SBOM of a whole release, and start its image archive
    Files,
    /// Look up names with the static binaries, on another glibc with NSS modules; needs root or
    /// sudo
    Names,
    /// Kill, freeze and partition nodes in containers, under traffic
    Containers,
    /// Install, upgrade and remove the packages and the archive on clean Debian systems; needs root
    /// or sudo
    Packages,
    /// Install the Helm chart in a real Kubernetes, and reschedule, scale and upgrade its pods
    /// under traffic; needs root or sudo
    Chart,
}

/// Runs one step, or all of them.
pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let dist = crate::target_dir().join("dist");
    match &args.step {
        None => release(sh, args, &dist),
        Some(Step::Programs {
            no_pgo,
            debug,
            output,
        }) => {
            let output = absolute(output.clone().unwrap_or_else(|| dist.join("programs")))?;
            let built = if *debug {
                programs::build_debug(sh)?
            } else if *no_pgo {
                programs::build(sh)?
            } else {
                programs::build_with_pgo(sh)?
            };
            programs::copy(sh, &built, &output)?;
            licenses::write(sh, &output)?;
            println!("The binaries are in {}.", output.display());
            Ok(())
        }
        Some(Step::Packages { programs: folder }) => {
            let binaries = find_or_build_binaries(sh, folder.as_deref())?;
            packages::build(sh, &binaries, &dist)?;
            checksums::write(sh, &dist, None)
        }
        Some(Step::Gwctl) => gwctl::build(sh, &dist.join("gwctl")),
        Some(Step::Image {
            tag,
            programs: folder,
            debug,
        }) => {
            if *debug {
                let binaries = crate::build::binaries(sh)?;
                debug_image(sh, &binaries, tag)
            } else {
                let binaries = find_or_build_binaries(sh, folder.as_deref())?;
                image::release_image(sh, &binaries, tag)
            }
        }
        Some(Step::Chart) => check_chart(sh),
        Some(Step::Test {
            suites,
            image: tag,
            chart: path,
        }) => {
            let suites = if suites.is_empty() {
                Suite::value_variants()
            } else {
                suites.as_slice()
            };
            let path = match path {
                Some(path) => absolute(path)?,
                None => absolute(crate::root().join(chart::CHART))?,
            };
            run_tests(sh, suites, &dist, tag, &path)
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

/// Builds all files of a release into `dist`, and tests them.
fn release(sh: &Shell, args: &Args, dist: &Path) -> Result<()> {
    // These checks come first, so that they don't fail after the long build.
    if let Some(tag) = &args.git_tag {
        check_git_tag(tag, &sh.read_file("CHANGELOG.md")?)?;
    }
    let key = args.key.as_deref().map(absolute).transpose()?;
    if let Some(key) = &key {
        checksums::check_key(sh, key)?;
    }

    cmd!(sh, "docker info")
        .quiet()
        .ignore_stdout()
        .run()
        .context("a release needs Docker")?;
    check_chart(sh)?;
    tools::install(sh, chart::TEST_TOOLS)?;

    let folder = match &args.programs {
        Some(folder) => absolute(folder)?,
        None => {
            let folder = absolute(dist.join("programs"))?;
            let built = programs::build_with_pgo(sh)?;
            programs::copy(sh, &built, &folder)?;
            folder
        }
    };
    packages::build(sh, &folder, dist)?;
    image::release_image(sh, &folder, DEFAULT_TAG)?;

    let tag = format!("phalanx:{VERSION}");
    let arch = std::env::consts::ARCH;
    cmd!(sh, "docker tag {DEFAULT_TAG} {tag}").run()?;
    cmd!(
        sh,
        "docker save --output {dist}/phalanx-{VERSION}-image-{arch}.tar {tag}"
    )
    .run()?;

    let packaged_chart = chart::package(sh, dist)?;
    checksums::write(sh, dist, key.as_deref())?;
    run_tests(sh, Suite::value_variants(), dist, &tag, &packaged_chart)
}

/// Fails unless the tag and the changelog agree with the version of the workspace.
fn check_git_tag(tag: &str, changelog: &str) -> Result<()> {
    ensure!(
        tag.strip_prefix('v') == Some(VERSION),
        "the tag is {tag}, but Cargo.toml has version {VERSION}: see RELEASING.md"
    );
    let mut headings = changelog
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    ensure!(
        headings.any(|heading| heading.split(' ').next() == Some(VERSION)),
        "CHANGELOG.md has no heading `## {VERSION}`: see RELEASING.md"
    );
    Ok(())
}

fn run_tests(sh: &Shell, suites: &[Suite], dist: &Path, tag: &str, chart: &Path) -> Result<()> {
    let scripts = crate::root().join("tests/dist");
    for suite in suites {
        match suite {
            Suite::Files => {
                tools::install(sh, &[Tool::Python])?;
                sh.cmd(scripts.join("files")).arg(dist).run()?;
            }
            Suite::Names => sh.cmd(scripts.join("names")).arg(dist).run()?,
            Suite::Containers => crate::nextest::run_in_containers(sh, tag)?,
            Suite::Packages => sh.cmd(scripts.join("packages")).arg(dist).run()?,
            Suite::Chart => {
                tools::install(sh, chart::TEST_TOOLS)?;
                sh.cmd(scripts.join("chart")).arg(tag).arg(chart).run()?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_must_agree_with_the_version_and_the_changelog() {
        let tag = format!("v{VERSION}");
        let changelog = format!("# Changelog\n\n## {VERSION} (2030-01-31)\n");
        assert!(check_git_tag(&tag, &changelog).is_ok());
        assert!(check_git_tag(&format!("{tag}1"), &changelog).is_err());
        assert!(check_git_tag(&tag, &format!("## Unreleased\n## {VERSION}-rc.1\n")).is_err());
    }
}

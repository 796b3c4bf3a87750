//! The container image, built from binaries on this machine, so that no registry is needed.

use std::path::Path;

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use super::{licenses, programs};

/// The paths of the CA certificates on Debian and Alpine, and on Fedora.
const CA_BUNDLES: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

/// Builds the image from the static binaries in `folder`.
pub(super) fn release_image(sh: &Shell, folder: &Path, tag: &str) -> Result<()> {
    let context = sh.create_temp_dir()?;
    programs::copy(sh, folder, context.path())?;
    build(sh, context.path(), "", tag)
}

/// Builds the image from the dynamically linked debug binaries in `folder`, and adds their shared
/// libraries. Compiles nothing.
pub(crate) fn debug_image(sh: &Shell, folder: &Path, tag: &str) -> Result<()> {
    let temporary = sh.create_temp_dir()?;
    let context = temporary.path();
    let libraries = sh.create_dir(context.join("libraries"))?;
    for name in programs::NAMES {
        let program = folder.join(name);
        cmd!(sh, "strip -o {context}/{name} {program}")
            .quiet()
            .run()?;
        // The loader in the image searches only the default directories.
        let listing = cmd!(sh, "ldd {program}")
            .env_remove("LD_LIBRARY_PATH")
            .read()?;
        let paths = listing
            .split_whitespace()
            .filter(|word| word.starts_with('/'));
        cmd!(sh, "cp --dereference --parents {paths...} {libraries}")
            .quiet()
            .run()?;
    }
    build(sh, context, "COPY libraries /\n", tag)
}

/// Builds the last stage of the Dockerfile, followed by the instructions in `extra`. The directory
/// `context` holds the binaries, and replaces `/out` in the first stage.
fn build(sh: &Shell, context: &Path, extra: &str, tag: &str) -> Result<()> {
    sh.create_dir(context.join("data"))?;
    sh.create_dir(context.join("shared"))?;
    let bundle = CA_BUNDLES
        .into_iter()
        .find(|path| sh.path_exists(path))
        .context("found no CA certificates for the image: install ca-certificates")?;
    sh.copy_file(bundle, context.join("ca-certificates.crt"))?;
    licenses::write(sh, context)?;

    let dockerfile = sh.read_file("Dockerfile")?;
    let (_, stage) = dockerfile
        .split_once("\nFROM scratch\n")
        .context("Dockerfile lacks `FROM scratch`")?;
    let stage = stage.replace("--from=build ", "").replace("/out/", "");
    sh.write_file(
        context.join("Dockerfile"),
        format!("FROM scratch\n{stage}{extra}"),
    )?;

    // The node does not run as the owner of these files, so the umask must not hide them.
    cmd!(sh, "chmod -R u=rwX,go=rX {context}").quiet().run()?;
    cmd!(sh, "docker build --quiet --tag {tag} {context}")
        .ignore_stdout()
        .run()?;
    let bytes: u64 = cmd!(sh, "docker image inspect --format '{{.Size}}' {tag}")
        .read()?
        .parse()?;
    println!("The image {tag} has {} MB.", bytes / 1_000_000);
    Ok(())
}

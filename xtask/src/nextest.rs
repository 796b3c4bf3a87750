//! Runs cargo-nextest, for `cargo xtask test` and for the tests of a release.

use anyhow::Result;
use xshell::{Cmd, Shell, cmd};

use crate::{
    build,
    tools::{self, Tool},
};

/// The tests that need Docker, as a filterset of nextest.
pub(crate) const CONTAINER_TESTS: &str = "test(containers::)";

/// Whether nextest selects the tests with `#[ignore]`.
#[derive(Clone, Copy)]
pub(crate) enum Ignored {
    Excluded,
    Included,
    Only,
}

pub(crate) fn nextest<'a>(sh: &'a Shell, command: &str, ignored: Ignored, filter: &str) -> Cmd<'a> {
    let ignored = match ignored {
        Ignored::Excluded => "default",
        Ignored::Included => "all",
        Ignored::Only => "only",
    };
    cmd!(
        sh,
        "cargo nextest {command} --locked --workspace --run-ignored {ignored} --filterset {filter}"
    )
}

/// Runs the tests in containers with this image.
pub(crate) fn run_in_containers(sh: &Shell, image: &str) -> Result<()> {
    tools::install(sh, &[Tool::Nextest, Tool::Curl])?;
    let gwnode = build::debug(sh)?.join("gwnode");
    Ok(nextest(sh, "run", Ignored::Only, CONTAINER_TESTS)
        .env("PHALANX_GWNODE", gwnode)
        .env("PHALANX_IMAGE", image)
        .run()?)
}

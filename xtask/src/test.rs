//! `cargo xtask test`: runs the tests that `cargo test` leaves out.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    thread,
};

use anyhow::Result;
use serde_json::Value;
use xshell::{Cmd, Shell, cmd};

use crate::{
    build, io_uring,
    nextest::{CONTAINER_TESTS, Ignored, nextest},
    tools::{self, Tool},
};

/// The tools that the ignored tests need.
const TOOLS: [Tool; 18] = [
    Tool::Nextest,
    Tool::Chromium,
    Tool::Consul,
    Tool::Curl,
    Tool::Envoy,
    Tool::Etcd,
    Tool::Fuse,
    Tool::Iproute,
    Tool::Knot,
    Tool::KubeApiserver,
    Tool::KubernetesApi,
    Tool::Openssl,
    Tool::Pebble,
    Tool::Prometheus,
    Tool::Python,
    Tool::Rsyslog,
    Tool::Strace,
    Tool::UtilLinux,
];

/// The tests in containers that cut links with iptables, in the network namespace of a node.
const IPTABLES_TESTS: &str =
    "package(chaos) & test(/links_without_relays|isolating_the_container/)";
/// The tests that mount a FUSE file system, to simulate disks.
const FUSE_TESTS: &str = "package(chaos) & test(/^(disk::tests|full|power|slow)::/)";
/// The tests that run a node under strace.
const STRACE_TESTS: &str = "package(tests) & test(/^proxy::(budgets::.*system_calls|io_uring::)/)";
/// The tests that create a network namespace, inside a user namespace.
const UNSHARE_TESTS: &str = "binary_id(resolver::glibc) | binary_id(tests::clusters) \
    & (test(/::(demo|doc_exports|acme::dns|floating|gateway_api|registries)::/) \
    | test(::full_disk::))";
/// The tests that need programs from conda-forge.
const CONDA_TESTS: &str = "package(tests) & test(/^discovery::(gateway_api|registries)::/)";
/// The tests that fail without io_uring.
const IO_URING_TESTS: &str = "test(with_io_uring)";
/// The tests that only run by their names, and in `cargo xtask long`, so that CI fits its time. Each
/// needs the machine for itself or takes long, and a quicker test covers the same code.
const LONG_TESTS: &str = "package(chaos) & test(containers::) & not test(the_compose_cluster) \
    | package(chaos) & test(/^bill::/) \
    | package(tests) & test(/^proxy::floating::handover::|::injected_stale_reads/) \
    | package(traffic) & test(/(^|::)(simulation|situations)::/)";

/// Run the tests that `cargo test` leaves out, and install their tools
///
/// These are the tests that `cargo test` lists as ignored, and the tests of the crates that it does
/// not build, such as the fuzz targets. Some tests need Docker, or the privileges for FUSE,
/// io_uring, ptrace or network namespaces. Without these, it lists the tests that it skips.
///
/// Examples:
///   cargo xtask test                     the tests that `cargo test` leaves out
///   cargo xtask test --no-containers     the same, except the tests in containers
///   cargo xtask test acme:: sinks::      all tests whose names contain one of these texts
#[derive(clap::Args, Default)]
#[command(verbatim_doc_comment)]
pub(crate) struct Args {
    /// Run the tests whose names contain one of these texts, even if `cargo test` runs them too
    names: Vec<String>,
    /// Leave out the tests in containers. Otherwise they use the image $PHALANX_IMAGE, or an image
    /// of the debug build
    #[arg(long)]
    no_containers: bool,
    /// Run the few long tests instead, which otherwise only run by their names
    #[arg(long)]
    long: bool,
    /// Further options for `cargo nextest run`, such as `--no-capture` or `--stress-count 20`
    #[arg(last = true)]
    nextest_options: Vec<String>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let available: Vec<Tool> = TOOLS
        .into_iter()
        .filter(|tool| tools::can_install(sh, *tool))
        .collect();
    let binaries = prepare(sh, &available)?;

    let skips = find_skips(sh, args, &available);
    let not_skipped: String = skips
        .iter()
        .map(|skip| format!(" & not ({})", skip.filter))
        .collect();

    let container_tests = list(sh, &format!("{CONTAINER_TESTS}{not_skipped}"), &args.names)?;
    let needs_image = !container_tests.is_empty() && sh.var_os("PHALANX_IMAGE").is_none();
    let _image = if needs_image {
        Some(DebugImage::build(sh, &binaries)?)
    } else {
        None
    };

    let mut results = Vec::new();
    for Selection { ignored, filter } in select(sh, args)? {
        let tests = nextest(sh, "run", ignored, &format!("({filter}){not_skipped}"));
        results.push(tests.args(&args.names).args(&args.nextest_options).run());
    }

    for Skip { filter, reason } in skips {
        for test in list(sh, filter, &args.names)? {
            eprintln!("SKIPPED {test}: {reason}");
        }
    }
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}

/// The tests of one run of nextest.
struct Selection {
    ignored: Ignored,
    /// A filterset of nextest.
    filter: String,
}

/// Returns the runs for these arguments. A filterset can't select ignored tests, so the tests that
/// `cargo test` leaves out need two runs.
fn select(sh: &Shell, args: &Args) -> Result<Vec<Selection>> {
    if args.long {
        let ignored = Ignored::Only;
        let filter = LONG_TESTS.to_owned();
        return Ok(vec![Selection { ignored, filter }]);
    }
    if !args.names.is_empty() {
        let ignored = Ignored::Included;
        let filter = "all()".to_owned();
        return Ok(vec![Selection { ignored, filter }]);
    }

    let metadata = cmd!(sh, "cargo metadata --locked --no-deps --format-version 1").read()?;
    let of_other_crates = Selection {
        ignored: Ignored::Excluded,
        filter: non_default_members(&serde_json::from_str(&metadata)?),
    };
    let ignored = Selection {
        ignored: Ignored::Only,
        filter: format!("not ({LONG_TESTS})"),
    };
    Ok(vec![of_other_crates, ignored])
}

/// Returns a filterset for the crates that are not in `default-members`. `metadata` is the output
/// of `cargo metadata --no-deps`.
fn non_default_members(metadata: &Value) -> String {
    let list = |field: &str| metadata[field].as_array().into_iter().flatten();
    let is_default =
        |package: &Value| list("workspace_default_members").any(|id| *id == package["id"]);
    let filters: Vec<String> = list("packages")
        .filter(|package| !is_default(package))
        .filter_map(|package| package["name"].as_str())
        .map(|name| format!("package(={name})"))
        .collect();
    filters.join(" | ")
}

/// Tests that are left out of this run.
struct Skip {
    /// A filterset of nextest.
    filter: &'static str,
    reason: &'static str,
}

fn find_skips(sh: &Shell, args: &Args, available: &[Tool]) -> Vec<Skip> {
    let no_conda = (available.len() < TOOLS.len())
        .then_some("installing kube-apiserver and consul needs micromamba");
    let no_containers = why_no_containers(sh, args);
    let no_iptables = if no_containers.is_none() {
        why_no_iptables(sh)
    } else {
        None
    };

    let candidates = [
        (CONDA_TESTS, no_conda),
        (FUSE_TESTS, why_no_fuse()),
        (IO_URING_TESTS, io_uring::why_unavailable()),
        (STRACE_TESTS, why_no_strace(sh)),
        (UNSHARE_TESTS, why_no_unshare(sh)),
        (CONTAINER_TESTS, no_containers),
        (IPTABLES_TESTS, no_iptables),
    ];
    candidates
        .into_iter()
        .filter_map(|(filter, reason)| reason.map(|reason| Skip { filter, reason }))
        .collect()
}

/// Installs these tools while the tests are built. Returns the directory of the binaries.
fn prepare(sh: &Shell, tools: &[Tool]) -> Result<PathBuf> {
    let builder = sh.clone();
    let build = thread::spawn(move || build::debug(&builder));
    let installed = tools::install(sh, tools);
    let binaries = build.join().expect("the build does not panic")?;
    sh.set_var("PHALANX_GWNODE", binaries.join("gwnode"));
    installed.map(|()| binaries)
}

/// Returns the names of the tests that match a filterset, and any of `names` unless that is empty.
fn list(sh: &Shell, filter: &str, names: &[String]) -> Result<Vec<String>> {
    let listed = nextest(sh, "list", Ignored::Included, filter)
        .args(["--cargo-quiet", "--message-format", "oneline"])
        .args(names);
    Ok(listed.read()?.lines().map(str::to_owned).collect())
}

fn works(command: Cmd<'_>) -> bool {
    command
        .quiet()
        .ignore_stdout()
        .ignore_stderr()
        .run()
        .is_ok()
}

fn why_no_containers(sh: &Shell, args: &Args) -> Option<&'static str> {
    if args.no_containers {
        Some("--no-containers")
    } else if !works(cmd!(sh, "docker info")) {
        Some("no Docker daemon answers")
    } else if !works(cmd!(sh, "docker compose version"))
        && !works(cmd!(sh, "docker-compose version"))
    {
        Some("Docker Compose is not installed")
    } else {
        None
    }
}

fn why_no_iptables(sh: &Shell) -> Option<&'static str> {
    let iptables = if has_sys_admin() {
        cmd!(sh, "iptables --version")
    } else {
        cmd!(sh, "sudo -n iptables --version")
    };
    (!works(iptables)).then_some(
        "changing a network namespace needs iptables, and root or sudo without a password",
    )
}

fn why_no_strace(sh: &Shell) -> Option<&'static str> {
    (!works(cmd!(sh, "strace true"))).then_some("strace needs ptrace, which is forbidden")
}

fn why_no_unshare(sh: &Shell) -> Option<&'static str> {
    let unshare = cmd!(
        sh,
        "unshare --map-root-user --net --pid --mount-proc --fork true"
    );
    (!works(unshare)).then_some("user namespaces are forbidden, or can't mount /proc")
}

fn why_no_fuse() -> Option<&'static str> {
    // Only the installed fusermount3 is setuid, and it comes with this file.
    let config = fs::read_to_string("/etc/fuse.conf").unwrap_or_default();
    let device = File::options().read(true).write(true).open("/dev/fuse");
    if device.is_err() {
        Some("/dev/fuse can't be opened")
    } else if !has_sys_admin() && !config.lines().any(|line| line.trim() == "user_allow_other") {
        Some("mounting FUSE needs root, or `user_allow_other` in /etc/fuse.conf")
    } else {
        None
    }
}

/// True if this process has the capability `CAP_SYS_ADMIN`. Root lacks it in most containers.
fn has_sys_admin() -> bool {
    const CAP_SYS_ADMIN: u64 = 1 << 21;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    effective.is_some_and(|capabilities| capabilities & CAP_SYS_ADMIN != 0)
}

/// An image of the debug build, which the tests find in `$PHALANX_IMAGE`. Dropping this removes it.
struct DebugImage<'a> {
    sh: &'a Shell,
    tag: String,
}

impl<'a> DebugImage<'a> {
    fn build(sh: &'a Shell, binaries: &Path) -> Result<Self> {
        let tag = format!("phalanx:test-{}", std::process::id());
        crate::dist::debug_image(sh, binaries, &tag)?;
        sh.set_var("PHALANX_IMAGE", &tag);
        Ok(Self { sh, tag })
    }
}

impl Drop for DebugImage<'_> {
    fn drop(&mut self) {
        let Self { sh, tag } = self;
        // Docker prints the reason if this fails.
        let _ = cmd!(sh, "docker image rm --force {tag}")
            .quiet()
            .ignore_stdout()
            .run();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_crates_that_cargo_test_does_not_build_are_selected() {
        let package = |name: &str| json!({"name": name, "id": format!("path+{name}")});
        let metadata = json!({
            "packages": [package("fuzz"), package("raft"), package("xtask")],
            "workspace_default_members": ["path+raft"],
        });
        assert_eq!(
            non_default_members(&metadata),
            "package(=fuzz) | package(=xtask)"
        );
    }
}

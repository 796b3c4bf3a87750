//! Runs a test in namespaces of its own.

use std::{env, process::Command};

use crate::cluster::gwnode;

/// Set in the process that runs inside the namespaces.
const MARK: &str = "TEST_HAS_OWN_NETWORK";
/// Prepares the namespaces, and runs its arguments.
const PREPARE: &str = r#"ip link set lo up && mount -t tmpfs tmpfs /dev/shm && exec "$0" "$@""#;

/// Runs the ignored test with this full name again, as root of a network namespace in which all
/// ports are free.
///
/// The test also gets its own PID namespace, and a tmpfs for temporary files. So the kernel removes
/// all its processes and files, even after SIGKILL.
pub fn in_own_network(name: &str, test: fn()) {
    if env::var_os(MARK).is_some() {
        test();
        return;
    }

    let mut again = Command::new("setpriv");
    again.args([
        "--pdeathsig",
        "KILL",
        "unshare",
        "--map-root-user",
        "--net",
        "--pid",
        "--mount-proc",
    ]);

    again.args(["--kill-child", "sh", "-c", PREPARE]);
    again.arg(env::current_exe().expect("the path of this program"));
    again
        .args(["--ignored", "--exact", name])
        .env(MARK, "1")
        .env("TMPDIR", "/dev/shm");

    // A build inside would have no network.
    again.env("PHALANX_GWNODE", gwnode());
    let output = again.output().expect("setpriv is in PATH");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() && printed.contains(" 1 passed"),
        "{printed}"
    );
}

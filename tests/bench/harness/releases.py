"""The previous release, and nodes that change between it and this build."""
import argparse
import os
import signal
import subprocess
from pathlib import Path

from . import ROOT
from .lan import enter_namespace, ip
from .nodes import GWNODE, ONE_WORKER, Node, find_leader
from .processes import Process, run, temporary_path, until
from .sizes import size

# The previous release (0.4.0).
OLD_COMMIT = "d8110235a2b33a4a7053ad84399afa7136dfc19b"
# The folder with the binaries of this build.
NEW = GWNODE.parent


def add_old_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--old", type=Path, default=size(None, NEW), metavar="FOLDER",
                        help="gwnode and gwctl of the previous release, as a debug build (default: build them)")


def prepare_old_release(options: argparse.Namespace) -> Path:
    """Returns the folder of the previous release, and continues in a network namespace with only loopback."""
    # The build comes first, because the namespace has no access to the Internet.
    old = (options.old or build_old_release()).absolute()
    enter_namespace(options)
    ip("link set lo up")
    return old


def build_old_release() -> Path:
    """Returns the folder with a debug build of the previous release."""
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / f"release-{OLD_COMMIT[:8]}"
    if not all((target / "debug" / name).exists() for name in ("gwnode", "gwctl")):
        source = temporary_path("source")
        run("git", "clone", "--shared", "--no-checkout", ROOT, source)
        run("git", "checkout", OLD_COMMIT, cwd=source)
        subprocess.run(["cargo", "build", "--locked", "--bin", "gwnode", "--bin", "gwctl", "--target-dir", target],
                       cwd=source, check=True)
    return target / "debug"


class ReleaseNode(Node):
    """A node that can start again with another build. A build is a folder with `gwnode` and `gwctl`."""

    def __init__(self, build: Path, variables: dict[str, str] | None = None) -> None:
        # Configs can name any host. No name server listens at this address.
        super().__init__(*ONE_WORKER, "--dns-servers", "127.0.0.1:1", program=build / "gwnode", variables=variables)

    def launch(self, build: Path, variables: dict[str, str] | None = None) -> None:
        """Starts the stopped node with this build, and does not wait for it."""
        self.command[0], self.gwctl_program = str(build / "gwnode"), build / "gwctl"
        self.options["env"] = os.environ | (variables or {})
        Process.start(self)

    def wait_until_ready(self) -> None:
        self.wait_until(lambda: self.call("GET", "/readyz"))

    def switch_to(self, build: Path, variables: dict[str, str] | None = None) -> None:
        """Shuts the node down if it runs, and starts it with this build."""
        self.stop(signal.SIGTERM)
        self.launch(build, variables)
        self.wait_until_ready()

    def status(self) -> dict:
        """Returns the status of the cluster, as this node sees it."""
        return self.call("GET", "/v1/cluster")

    def member(self) -> dict:
        """Returns the node's own entry in that status."""
        status = self.status()
        return next(member for member in status["members"] if member["id"] == status["node_id"])

    def take_lead(self, nodes: list[Node]) -> None:
        """Makes this node the leader of these nodes."""
        if find_leader(nodes) is not self:
            self.gwctl("cluster", "transfer", str(self.status()["node_id"]))
            until(lambda: find_leader(nodes) is self)

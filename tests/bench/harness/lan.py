"""Machines in network namespaces on a bridge. Their links can be cut, and a floating IP can move."""
import contextlib
import os
import signal
import subprocess
import sys

from .network import UNSHARE
from .processes import Process, check, run

FLOATING_IP, PORT = "192.0.2.100", 8080
# The address at which the machines reach this program.
BRIDGE_IP = "192.0.2.1"
IN_NAMESPACE = "BENCH_HAS_OWN_NETWORK"


def enter_namespace(options):
    """Continues this program in a new network namespace."""
    if IN_NAMESPACE in os.environ:
        return
    if subprocess.run([*UNSHARE, "ip", "link", "add", "type", "bridge"], capture_output=True).returncode:
        check(options.smoke, "this needs user and network namespaces, which `unshare` can't create here")
        print("Skipped: this system has no user namespaces.")
        sys.exit()
    inner = Process(*UNSHARE, sys.executable, *sys.orig_argv[1:],
                    env=os.environ | {IN_NAMESPACE: "1"}, stdout=None, stderr=None)
    try:
        sys.exit(inner.popen.wait())
    finally:
        inner.stop(signal.SIGTERM)


def ip(lines, prefix=()):
    run(*prefix, "ip", "-batch", "-", input=lines + "\n")


class Machine:
    """A network namespace on the bridge. A command runs in it if it begins with `prefix`."""

    def __init__(self, number):
        keeper = Process("unshare", "--net", "sleep", "infinity")
        namespace = f"/proc/{keeper.pid}/ns/net"
        keeper.wait_until(lambda: not os.path.samefile(namespace, "/proc/self/ns/net"))
        self.address, self.port = f"192.0.2.{number}", f"port{keeper.pid}"
        self.prefix = "nsenter", f"--net={namespace}"
        ip(f"link add {self.port} master lan up type veth peer name eth0 netns {keeper.pid}")
        ip(f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0", self.prefix)

    @contextlib.contextmanager
    def cut_to(self, other):
        """While the block runs, packets to the other machine are lost. No machine has this MAC address."""
        ip(f"neighbor replace {other.address} lladdr 02:00:00:00:00:ff dev eth0", self.prefix)
        try:
            yield
        finally:
            ip(f"neighbor delete {other.address} dev eth0", self.prefix)

    def is_holder(self):
        return f" {FLOATING_IP}/" in run(*self.prefix, "ip", "address").stdout


@contextlib.contextmanager
def network():
    """Yields three machines on a new bridge."""
    # Without a MAC address of its own, a bridge changes it when a port leaves.
    ip(f"link set lo up\nlink add lan address 02:00:00:00:00:01 up type bridge\naddress add {BRIDGE_IP}/24 dev lan")
    yield [Machine(number) for number in (11, 12, 13)]
    ip("link delete lan")

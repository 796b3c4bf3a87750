"""The programs of the check `programs`: how to start each one, and what its clients do."""
import os
import socket
from pathlib import Path
from typing import Callable, NamedTuple

from harness import ROOT
from harness.processes import Process

TOOLS = Path(os.environ.get("PHALANX_TOOLS") or ROOT / "target/tools")
LIBRARIES = TOOLS / "programs"
DEBIAN = TOOLS / "debian"


class Endpoint(NamedTuple):
    """The port of a program, or of a node in front of it. With `ca`, the port speaks TLS."""
    port: int
    ca: Path = None

    @property
    def address(self):
        return f"{'localhost' if self.ca else '127.0.0.1'}:{self.port}"

    @property
    def url(self):
        return f"{'https' if self.ca else 'http'}://{self.address}"


class Operation(NamedTuple):
    """`clients` threads make `count` calls of `action(endpoint)`, which raises if it fails."""
    name: str
    action: Callable
    count: int = 1
    clients: int = 1


def start_server(port, *command, **options):
    """Starts a program, and waits until it accepts connections."""
    server = Process(*command, **options)
    server.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return server

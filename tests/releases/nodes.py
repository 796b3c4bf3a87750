"""Runs the programs of a recording in the current directory."""

import base64
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

# Tests listen on 127.0.0.1. So a node that calls a recorded address disturbs no other test.
HOST = "127.0.72.1"


def run(*words: str, text: str = "") -> str:
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(words)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def gwctl(line: str, text: str = "", data: str = "data") -> str:
    return run("gwctl", "--socket", f"{data}/admin.sock", *line.split(), text=text)


def gwctl_json(line: str, data: str = "data") -> dict[str, Any]:
    return json.loads(gwctl(f"-o json {line}", data=data))


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out while waiting until {what}:\n{Path('log').read_text()}")
        time.sleep(0.05)


def free_address() -> str:
    with socket.create_server((HOST, 0)) as listener:
        return f"{HOST}:{listener.getsockname()[1]}"


def pack(target: Path, *files: str) -> None:
    run("tar", "--sparse", "--owner=0", "--group=0", "--exclude=*.sock", "-czf", "packed", *files)
    target.write_bytes(base64.encodebytes(Path("packed").read_bytes()))
    print(f"{target}: {target.stat().st_size} bytes")


class Node:
    """A node that keeps its addresses across starts. The end of a `with` block stops it gracefully."""

    def __init__(self, data: str, environment: dict[str, str] | None = None) -> None:
        self.data = data
        self.environment = environment or {}
        self.proxy = free_address()
        self.peer = free_address()
        self.admin = free_address()

    def options(self) -> list[str]:
        return f"--data {self.data} --name recorded --peer {self.peer} --admin {self.admin}".split()

    def start(self, command: str = "run") -> Self:
        words = ["gwnode", *command.split(), *self.options(), "--workers", "1", "--proxy", self.proxy]
        with Path("log").open("a") as log:
            self.process = subprocess.Popen(words, stderr=log, env=os.environ | self.environment)
        return self

    def has(self, pattern: str) -> bool:
        return any(Path(self.data).glob(pattern))

    def contains(self, file: str, text: str) -> bool:
        return self.has(file) and text.encode() in Path(self.data, file).read_bytes()

    def wait_until_ready(self) -> None:
        health = ["gwnode", "health", "--data", self.data]
        wait_until(
            f"the node in {self.data} is ready",
            lambda: subprocess.run(health, capture_output=True, check=False).returncode == 0,
        )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.process.terminate()
        self.process.wait()

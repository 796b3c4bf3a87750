"""Sites: releases, and what many stored files cost a node."""
import argparse
import contextlib
import random
import socket
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import sizes
from harness.nodes import WAIT, Node, find_leader, route, start_cluster, start_node, time_until_refused
from harness.processes import check, enter, repeating, run, temporary_path, until
from harness.report import print_heading, print_row, show, summarize, time_ms
from harness.sites import publish, write_folder
from harness.sizes import add_size, size

MIB = 1 << 20
CHANGED_FILES = 3
# The time in which an allocator returns free memory.
IDLE_S = size(15, 0)
# The body of a route. About 1,400 such changes cause a snapshot.
BALLAST_BYTES = 24_000


def add_options(parser: argparse.ArgumentParser) -> None:
    add_size(parser, "--files", 3_000, 20, "files of the site that gets a release")
    add_size(parser, "--upload-mib", 200, 1, "size of the upload during which keys are revoked")
    add_size(parser, "--stored-mib", 500, 1, "size of the files that a node stores")
    add_size(parser, "--changes", 500, 3, "unrelated changes")


def write_noise(mib: int) -> Path:
    """Returns a folder with distinct files of 256 KiB that can't be compressed."""
    folder = write_folder({"index.html": b"page"})
    for number in range(4 * mib):
        (folder / f"{number}.bin").write_bytes(random.randbytes(MIB // 4))
    return folder


class CountingRelay:
    """A Unix socket at `path` that leads to the admin socket of a node, and counts the bytes for the node."""

    def __init__(self, node: Node) -> None:
        self.path, self._node, self._counts = temporary_path("relay.sock"), node, []
        self._listener = enter(socket.socket(socket.AF_UNIX))
        self._listener.bind(str(self.path))
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def sent_bytes(self) -> int:
        return sum(self._counts)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                node = socket.socket(socket.AF_UNIX)
                node.connect(str(self._node.socket))
                for arguments in (client, node, self._counts), (node, client, []):
                    threading.Thread(target=self._carry, args=arguments, daemon=True).start()

    @staticmethod
    def _carry(source: socket.socket, target: socket.socket, counts: list[int]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(MIB):
                counts.append(len(data))
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


def release(options: argparse.Namespace) -> None:
    nodes = start_cluster()
    names = [f"part-{number % 30}/file-{number}.bin" for number in range(options.files)]
    folder = write_folder({name: random.randbytes(8 << 10) for name in names})
    show(f"the first release of {options.files:,} files", f"{time_ms(publish, nodes[0], folder):,.0f} ms")

    changed = {name: random.randbytes(8 << 10) for name in random.sample(names, CHANGED_FILES)}
    for name, content in changed.items():
        (folder / name).write_bytes(content)
    relay = CountingRelay(nodes[1])
    command = nodes[1].gwctl_program, "--socket", relay.path, "site", "set", "app", folder, "--wait", "all"
    duration_ms = time_ms(run, *command)
    for node in nodes:
        check(all(node.client().fetch(f"/{name}") == content for name, content in changed.items()),
              "a node serves an old file")

    changed_bytes = sum(map(len, changed.values()))
    show(f"bytes sent for {CHANGED_FILES} changed files with {changed_bytes:,} bytes", f"{relay.sent_bytes():,}")
    show("time until three nodes serve them (bar: 2 s)", f"{duration_ms:,.0f} ms")


def revocations(options: argparse.Namespace) -> None:
    nodes = start_cluster()
    nodes[0].apply(consumers={"c": {}}, policies={"key": {"type": "api-key"}},
                   routes={"key": route("/key", policies=["key"])})
    folder, leader = write_noise(options.upload_mib), find_leader(nodes)
    follower = next(node for node in nodes if node is not leader)

    def revoke_key() -> float:
        key = follower.issue_key("c")
        delete_ms = time_ms(follower.call, "DELETE", f"/v1/keys/{key['id']}")
        return delete_ms + time_until_refused([node.client() for node in nodes], "/key", {"x-api-key": key["key"]})

    with repeating(revoke_key, 0.2) as times_ms:
        upload_ms = time_ms(publish, follower, folder)
    show(f"an upload of {options.upload_mib} MiB to three nodes", f"{upload_ms / 1000:.1f} s")
    show(f"{len(times_ms)} revocations during it, until all nodes refuse (bar: 1 s)", summarize(times_ms))


def idle_memory_mb(node: Node) -> float:
    time.sleep(IDLE_S)
    return node.memory_mb()


def reset_peak(node: Node) -> None:
    """Sets `VmHWM` to the current memory, as proc(5) describes."""
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")


def measure_memory(folder: Path) -> dict[str, float]:
    """Returns the megabytes of a node with these files, by situation."""
    node = start_node()
    publish(node, folder)
    results = {"idle (bar: + 20)": idle_memory_mb(node)}
    node.restart()
    results["idle after a restart (bar: + 20)"] = idle_memory_mb(node)

    reset_peak(node)
    node.gwctl("cluster", "backup", "--no-encryption", temporary_path("backup"))
    results["peak in a backup (bar: + 100)"] = node.memory_mb("VmHWM")

    reset_peak(node)
    joiner = Node()
    token = node.call("POST", "/v1/cluster/tokens", {})["token"]
    joiner.call("POST", "/v1/cluster/join", {"address": node.peer_address, "token": token})
    until(lambda: joiner.client().fetch(), seconds=600)
    results["peak of the leader in a join (bar: + 100)"] = node.memory_mb("VmHWM")
    results["peak of the node that joins (bar: + 100)"] = joiner.memory_mb("VmHWM")
    for stopped in joiner, node:
        stopped.stop()
    return results


def memory(options: argparse.Namespace) -> None:
    with ThreadPoolExecutor(2) as pool:
        without, with_files = pool.map(measure_memory, [write_noise(0), write_noise(options.stored_mib)])
    print_heading("memory", "one file, MB", f"{options.stored_mib} MiB of files, MB", "difference")
    for situation, base in without.items():
        print_row(situation, f"{base:.0f}", f"{with_files[situation]:.0f}", f"{with_files[situation] - base:+.0f}")


def wait_until_quiet(node: Node) -> None:
    """Waits until the node uses less than 5 % of a core."""
    def is_quiet() -> bool:
        before_us = node.cpu_us()
        time.sleep(0.02)
        return node.cpu_us() - before_us < 1000

    until(is_quiet)


def measure_change_us(node: Node, count: int) -> float:
    # The first change of a node costs more.
    node.put("routes/other", route("/other"))
    admin, before_us = node.admin(), node.cpu_us()
    for number in range(count):
        admin.call("PUT", f"/v1/routes/other?{WAIT}", route(f"/other/{number}"))
    return (node.cpu_us() - before_us) / count


def measure_snapshot_us(node: Node) -> float:
    """Makes large changes until one causes a snapshot, and returns how much more that one has cost."""
    current = node.data / "snapshots/current"

    def snapshot_time() -> int | None:
        return current.stat().st_mtime_ns if current.exists() else None

    wait_until_quiet(node)
    old, costs_us = snapshot_time(), []
    while snapshot_time() == old:
        before_us = node.cpu_us()
        body = random.randbytes(BALLAST_BYTES // 2).hex()
        node.put("routes/ballast", route("/ballast", respond={"status": 200, "body": body}))
        wait_until_quiet(node)
        costs_us.append(node.cpu_us() - before_us)
    # A snapshot that waits for the disk can end during a later change.
    return sum(cost - statistics.median(costs_us) for cost in costs_us[-3:])


def changes(options: argparse.Namespace) -> None:
    nodes = start_node(), start_node()
    publish(nodes[1], write_noise(options.stored_mib))
    time.sleep(IDLE_S)
    rows = {"an unrelated change": [measure_change_us(node, options.changes) for node in nodes]}
    if not sizes.is_smoke:
        rows["a snapshot"] = [measure_snapshot_us(node) for node in nodes]

    print_heading("CPU time", "no files, µs", f"{options.stored_mib} MiB of files, µs", "ratio (bar: 1.5)")
    for name, (without, with_files) in rows.items():
        print_row(name, f"{without:,.0f}", f"{with_files:,.0f}", f"{with_files / without:.2f}")


PARTS = [release, revocations, memory, changes]

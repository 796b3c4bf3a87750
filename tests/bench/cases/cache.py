"""The policy `cache`: memory while pages are replaced, 1,000 clients for one page, and purges.

For a smaller cache, which is full sooner, set PHALANX_CACHE_MEMORY.
"""
import asyncio
import collections
import contextlib
import functools
import random
import socket
import struct
import time

from harness.backends import Backend
from harness.client import TIMEOUT_S, encode_request
from harness.load import Wrk
from harness.nodes import WAIT, start_cluster, start_node, upstream
from harness.processes import check, repeating
from harness.report import show, summarize
from harness.sizes import add_size, size

CROWD, SLOW_S = size(1_000, 3), size(0.5, 0.02)
PURGED_PAGES, PURGES_PER_S = size(50, 2), 1_000
SO_TIMESTAMPNS = 35
FILLER = memoryview(bytes(size(8 << 20, 64 << 10)))


def add_options(parser):
    add_size(parser, "--seconds", 60, 0, "seconds of load for memory and for purges")


class Target(Backend):
    """A path has the form /KIND/NAME, and the kind decides about the response."""

    def __init__(self):
        self.requests, self.versions = collections.Counter(), collections.Counter()
        super().__init__(self.answer)

    async def answer(self, request):
        _, kind, name = request.path.split("/")
        self.requests[kind] += 1
        if kind in ("large", "small"):
            # Each order of magnitude has the same number of bodies.
            largest = len(FILLER) if kind == "large" else 1024
            control, body = "max-age=2", FILLER[:int(100 * (largest / 100) ** random.random())]
        elif kind == "purged":
            control, body = "max-age=3600", str(self.versions[name]).encode()
            # Purges arrive while the old version is on its way.
            await asyncio.sleep(random.uniform(0, 0.02))
        else:
            control, body = "no-store" if kind == "no-store" else "max-age=3600", FILLER[:1024]
            await asyncio.sleep(SLOW_S)
        return 200, {"cache-control": control, "surrogate-key": name, "content-type": "text/plain"}, body


def prepare(_options):
    return (Target(),)


def configure(node, target, policy=None):
    node.apply(policies={"pages": policy or {"type": "cache"}}, upstreams={"u": upstream(target.port)},
               routes={"all": {"policies": ["pages"], "upstream": "u"}})
    return node


def load_pages(node, kind, count, delay_ms):
    return Wrk(node, [encode_request(f"/{kind}/{n}") for n in range(count)], connections=16, delay_ms=delay_ms)


def memory(options, target):
    for kind, sizes, count, delay_ms in ("large", "8 MiB", 2_000, 150), ("small", "1 KiB", 500_000, 1):
        node = configure(start_node(), target)
        empty_mb = node.memory_mb()
        load_pages(node, kind, size(count, 4), delay_ms).run(options.seconds).checked()
        (usage,) = node.call("GET", "/v1/cache")["nodes"].values()
        # Stored pages get 7/8 of `cache_memory`.
        cache_bytes = usage["bytes_max"] * 8 / 7
        peak, last = ((node.memory_mb(field) - empty_mb) * 1_024_000 / cache_bytes for field in ("VmHWM", "VmRSS"))
        show(f"pages of 100 B to {sizes}: responses of the target; pages; evictions",
             f"{target.requests[kind]:,}; {usage['pages']:,}; {usage['evictions']:,}")
        show("  memory that the cache counts, as a multiple of cache_memory", f"{usage['bytes'] / cache_bytes:.2f}")
        show("  memory above the empty node, as a multiple of cache_memory", f"peak {peak:.2f}, at the end {last:.2f}")
        node.stop()


def request_at_once(node, path, count):
    """Returns the seconds until each client has its first byte, by the clock of the kernel."""
    clients = [socket.create_connection(("127.0.0.1", node.port), TIMEOUT_S) for _ in range(count)]
    for client in clients:
        client.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
    start, times = time.time(), []
    for client in clients:
        client.sendall(encode_request(path))
    # Reading would take CPU time from the node.
    time.sleep(3 * SLOW_S)
    for client in clients:
        first, stamps, _, _ = client.recvmsg(12, 64)
        check(first == b"HTTP/1.1 200", f"{path}: {first}")
        # The kernel needs a moment to turn timestamps on.
        seconds, nanoseconds = struct.unpack("qq", stamps[0][2]) if stamps else (time.time(), 0)
        times.append(seconds + nanoseconds / 1e9 - start)
        client.close()
    return sorted(times)


def crowd(_options, target):
    node = configure(start_node(), target)
    for number in range(size(5, 1)):
        target.requests.clear()
        times = request_at_once(node, f"/cold/{number}", CROWD)
        show("cold page: requests to the target; from the first client to the last",
             f"{target.requests['cold']}; {(times[-1] - times[0]) * 1000:.1f} ms")
    (one,) = request_at_once(node, "/no-store/one", 1)
    for what in "unknown", "known":
        times = request_at_once(node, "/no-store/all", CROWD)
        show(f"{what} page with no-store: time for all, as a multiple of one request", f"{times[-1] / one:.2f}")


def purges(options, target):
    nodes = start_cluster()
    configure(nodes[0], target)

    def purge(name, admin, clients):
        """Changes and purges a page, and checks that a node then returns the new version."""
        target.versions[name] += 1
        start = time.monotonic()
        admin.call("POST", f"/v1/cache/purge?{WAIT}", {"tags": [name]})
        took = (time.monotonic() - start) * 1000
        version = int(random.choice(clients).fetch(f"/purged/{name}", {"host": "bench.test"}))
        check(version == target.versions[name], f"page {name} is old after a purge")
        return took

    with contextlib.ExitStack() as running:
        for node in nodes:
            running.enter_context(load_pages(node, "purged", PURGED_PAGES, 30).in_background())
        pages = []
        for n in range(PURGED_PAGES):
            action = functools.partial(purge, str(n), nodes[n % 3].admin(), [node.client() for node in nodes])
            pages.append(running.enter_context(repeating(action, PURGED_PAGES / PURGES_PER_S)))
            time.sleep(1 / PURGES_PER_S)
        time.sleep(options.seconds)
    times = sum(pages, [])
    show(f"{len(times):,} purges in {options.seconds} s, until all nodes have applied one", summarize(times))


PARTS = [memory, crowd, purges]

"""Memory, start time and CPU time per request of a node with a million API keys.

Issuing so many keys would take minutes. So they are added to a backup, which the node restores.
"""
import hmac
import json
import os
import random
import shutil
import signal
import struct
import time
import zlib

from harness.client import encode_request
from harness.load import Comparison, Wrk, add_comparison_options
from harness.nodes import GWNODE, ONE_WORKER, route, start_node
from harness.processes import run, temporary_path, until
from harness.report import show
from harness.sizes import add_size, size

CONSUMERS = size(200, 2)
# The format of backups: see raft/src/storage/snapshot.rs, raft/src/state.rs and
# lib/journal/src/record.rs.
MAGIC, FORMAT, FOUNDING, API_KEY = b"PHXSNAP1", b"\x01", b"k\x01\x00f", b"\x06"


def add_options(parser):
    add_size(parser, "--keys", 1_000_000, 100, "API keys")
    add_comparison_options(parser)


def read_frames(backup):
    """Returns the frames of a backup's snapshot, without the last one."""
    frames, at = [], backup.index(MAGIC) + len(MAGIC)
    while at < len(backup):
        end = at + 4 + struct.unpack_from("<I", backup, at)[0]
        frames.append(backup[at + 9:end])
        at = end
    return frames[:-1]


def write_backup(path, frames):
    with open(path, "wb") as file:
        file.write(MAGIC)
        for number, frame in enumerate([*frames, b"end" + struct.pack("<Q", len(frames))]):
            checksum = zlib.crc32(struct.pack("<Q", number) + FORMAT + frame)
            file.write(struct.pack("<IcI", len(frame) + 5, FORMAT, checksum) + frame)


def encode_key(pepper, number):
    """Returns the record of an API key whose credential is `bench-key-NUMBER`."""
    digest = hmac.digest(pepper, b"bench-key-%d" % number, "sha256").hex().encode()
    template = b'{"consumer":"c%d","digest":"%s","hint":"abcd","issued_at_s":1790000000}'
    document = template % (number % CONSUMERS, digest)
    name = API_KEY + b"k" + os.urandom(8).hex().encode()
    length = bytes([len(document) & 127 | 128, len(document) >> 7])
    return b"o" + struct.pack("<H", len(name)) + name + b"\x08\x01\x10\x01\x1a" + length + document


def start_with_keys(count):
    """Returns a load with random keys, for a new node that has this many."""
    node, backup = start_node(*ONE_WORKER), temporary_path("backup")
    node.apply(policies={"key": {"type": "api-key"}}, consumers={f"c{n}": {} for n in range(CONSUMERS)},
               routes={"open": route("/open"), "key": route("/key", policies=["key"])})
    frames = read_frames(node.admin().fetch("/v1/cluster/backup"))
    founding = next(frame for frame in frames if frame.startswith(FOUNDING))
    pepper = bytes.fromhex(json.loads(founding[len(FOUNDING):])["pepper"])
    write_backup(backup, frames + sorted(encode_key(pepper, number) for number in range(count)))
    node.stop()
    shutil.rmtree(node.data)
    run(GWNODE, "restore", backup, "--data", node.data, "--advertise", node.peer_address)
    for what in "first start", "restart":
        node.stop(signal.SIGTERM)
        start = time.monotonic()
        node.start()
        until(lambda: node.client().status("/open") == 200)
        show(f"{what} with {count:,} API keys",
             f"{time.monotonic() - start:.2f} s ({node.cpu_us() / 1e6:.2f} s of CPU), "
             f"{node.memory_mb():.0f} MB, at most {node.memory_mb('VmHWM'):.0f} MB")
    numbers = random.choices(range(count), k=size(100_000, 10))
    return Wrk(node, [encode_request("/key", {"x-api-key": f"bench-key-{n}"}) for n in numbers])


def is_idle(node):
    before = node.cpu_us()
    time.sleep(size(1, 0))
    return node.cpu_us() - before < 10_000


def keys(options):
    few, many = start_with_keys(CONSUMERS), start_with_keys(options.keys)
    # After its start, a node checks its snapshot in the background.
    until(lambda: is_idle(many.server))
    Comparison(options, f"{CONSUMERS} keys", f"{options.keys:,} keys").add("a random key", few, many)
    show("\nmemory after these requests", f"{many.server.memory_mb():.0f} MB")


PARTS = [keys]

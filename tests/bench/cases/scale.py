"""What a node needs as the cluster and the config grow: the figures of docs/reference/scale.md."""
import contextlib
import itertools
import json
import random
import statistics
import time

from harness import network
from harness.client import TIMEOUT_S, Client, encode_request
from harness.nodes import (
    ONE_WORKER,
    Node,
    find_leader,
    form_cluster,
    route,
    start_cluster,
    start_node,
    upstream,
    wait_until_idle,
)
from harness.processes import check, enter, scope, temporary_file, until
from harness.report import print_heading, print_row, show
from harness.sizes import add_size, size

VOTERS = size(5, 3)
REQUESTS_PER_S = size(200, 20)
# Nodes report more in some parts of a limit's period, so the load runs for whole periods.
PERIOD_S = size(60, 1)
UPSTREAMS = size(1_000, 2)
# Work that follows a change of the cluster is not idle work.
SETTLE_S = size(10, 0)
# A node returns memory when the threads of a change end, after 10 s without work.
MEMORY_SETTLE_S = size(15, 0)


def add_options(parser):
    add_size(parser, "--nodes", 25, 4, "nodes of the large cluster")
    add_size(parser, "--seconds", 15, 1, "seconds of each measurement of an idle cluster")
    add_size(parser, "--keys", 2_000, 10, "keys of the rate limit")
    add_size(parser, "--routes", 100_000, 10, "routes of the large config")
    add_size(parser, "--consumers", 100_000, 10, "consumers of the large config")
    add_size(parser, "--memory-keys", 100_000, 10, "keys of the rate limit whose memory is measured")


class HostClient(Client):
    """A client inside the host of a node. Its bytes don't count as traffic between nodes."""

    def __init__(self, node):
        super().__init__(node.port)
        self.namespace = node.host

    def connect(self):
        self.sock = self.namespace.socket()
        self.sock.settimeout(TIMEOUT_S)
        self.sock.connect(("127.0.0.1", self.address))


def has_network(options):
    if network.is_available():
        return True
    check(options.smoke, "this part needs user and network namespaces, and /dev/net/tun")
    print("Skipped a part: this system has no user namespaces, or no /dev/net/tun.")
    return False


def start_on_network(count):
    """Returns the leader, the other voters and the remaining nodes of a new cluster."""
    nodes = [Node(*ONE_WORKER, "--voters-max", VOTERS, host=host) for host in network.Network(count).hosts]
    form_cluster(nodes)
    until(lambda: sum(node.metric("raft_voter") for node in nodes) == VOTERS)
    leader = find_leader(nodes)
    voters = [node for node in nodes if node is not leader and node.metric("raft_voter")]
    return leader, voters, [node for node in nodes if node is not leader and node not in voters]


def measure_rates(nodes, action):
    """Runs `action`. Returns for each node the bytes sent per second, and the percent of a core."""
    def totals(node):
        return node.host.sent()[0], node.cpu_us() / 10_000

    start, before = time.monotonic(), {node: totals(node) for node in nodes}
    action()
    seconds = time.monotonic() - start
    return {node: [(new - old) / seconds for old, new in zip(before[node], totals(node))] for node in nodes}


def measure_idle(options, nodes):
    time.sleep(SETTLE_S)
    return measure_rates(nodes, lambda: time.sleep(options.seconds))


def print_rates(what, rates, nodes):
    """Prints the means of these nodes, if there are any. Returns the bytes sent per second."""
    if not nodes:
        return None
    sent, cpu = map(statistics.mean, zip(*(rates[node] for node in nodes)))
    print_row(what, f"{sent / 1000:.1f}", f"{cpu:.2f}")
    return sent


def idle(options):
    if not has_network(options):
        return
    print_heading("idle node", "sent, kB/s", "% of a core")
    sent = {}
    for count in VOTERS, options.nodes:
        with scope():
            leader, voters, others = start_on_network(count)
            rates = measure_idle(options, [leader, *voters, *others])
            roles = {"leader": [leader], "follower that votes": voters, "follower without a vote": others}
            for role, nodes in roles.items():
                print_rates(f"{role}, {count} nodes", rates, nodes)
            sent[f"{count} nodes"] = print_rates(f"mean follower, {count} nodes", rates, voters + others)
            if others:
                for node in [leader, *voters][:VOTERS // 2 + 1]:
                    node.stop()
                what, voters = f"{count} nodes, no quorum", voters[VOTERS // 2:]
                rates = measure_idle(options, voters + others)
                print_rates(f"follower that votes, {what}", rates, voters)
                print_rates(f"follower without a vote, {what}", rates, others)
                sent[what] = print_rates(f"mean follower, {what}", rates, voters + others)
    print()
    smallest = sent.pop(f"{VOTERS} nodes")
    for what, value in sent.items():
        show(f"bytes of the mean follower with {what}, against {VOTERS} nodes", f"{value / smallest:.1f} ×")


def apply_limit(node, requests, period):
    """Adds a route with a rate limit for each value of the header `x-key`."""
    policy = {"type": "rate-limit", "by": {"header": "x-key"}, "limit": {"requests": requests, "per": period}}
    node.apply(policies={"limit": policy}, routes={"limited": route("/", policies=["limit"])})


def limits(options):
    if not has_network(options):
        return
    leader, voters, others = start_on_network(options.nodes)
    nodes = [leader, *voters, *others]
    apply_limit(leader, 100, "1m")
    clients, counts = itertools.cycle([HostClient(node) for node in nodes]), []

    def send_for_a_period():
        start, count = time.monotonic(), 0
        while time.monotonic() < start + PERIOD_S:
            next(clients).fetch("/", {"x-key": str(random.randrange(options.keys))})
            count += 1
            time.sleep(max(0, start + count / REQUESTS_PER_S - time.monotonic()))
        counts.append(count)

    quiet = measure_idle(options, nodes)
    print_heading(f"rate limit, {options.nodes} nodes, {options.keys:,} keys", "requests/s",
                  "more sent by one node, kB/s", "more % of a core", "between all nodes, bytes per request")
    for what in "first period", "steady state":
        busy = measure_rates(nodes, send_for_a_period)
        sent, cpu = (sum(busy[node][column] - quiet[node][column] for node in nodes) for column in (0, 1))
        rate = counts[-1] / PERIOD_S
        print_row(what, f"{rate:.0f}", f"{sent / len(nodes) / 1000:.1f}", f"{cpu / len(nodes):.2f}",
                  f"{sent / rate:,.0f}")


def write_document(**sections):
    return temporary_file("config.json", json.dumps({"version": 1, **sections}))


def write_routes(count, shift=0):
    """Writes routes with a host, a prefix, a policy and an upstream. Each `shift` changes all routes."""
    routes = {f"r{n}": {"hosts": [f"h{n // 10}.test"], "match": [{"path": {"prefix": f"/p{n % 10}"}}],
                        "policies": ["key"], "upstream": f"u{(n + shift) % UPSTREAMS}"} for n in range(count)}
    return write_document(upstreams={f"u{n}": upstream(1) for n in range(UPSTREAMS)},
                          policies={"key": {"type": "api-key"}}, routes=routes)


def apply(node, document):
    node.gwctl("apply", "-f", document, "--wait", "all")


def changes(options):
    nodes = start_cluster()
    leader = find_leader(nodes)
    nodes = [leader, *(node for node in nodes if node is not leader)]
    rows = {}
    for shift, (what, receiver) in enumerate([("create, at the leader", 0), ("change, at the leader", 0),
                                              ("change, at follower 1", 1)]):
        document = write_routes(options.routes, shift)
        start, before = time.monotonic(), [node.cpu_us() for node in nodes]
        apply(nodes[receiver], document)
        seconds = time.monotonic() - start
        wait_until_idle(*nodes)
        rows[what] = seconds, [node.cpu_us() - old for node, old in zip(nodes, before)]
    revision = leader.call("GET", "/v1/cluster")["revision"]
    nodes[2].restart()
    until(lambda: nodes[2].metric("config_installed_revision") >= revision)
    wait_until_idle(*nodes[2:])
    restart = nodes[2].cpu_us()
    print_heading(f"{options.routes:,} routes", "time", "CPU of the leader", "of follower 1", "of follower 2")
    for what, (seconds, cpus) in rows.items():
        print_row(what, f"{seconds:.1f} s", *(f"{cpu / 1e6:.1f} s ({cpu / restart:.1f} ×)" for cpu in cpus))
    print_row("restart", "", "", "", f"{restart / 1e6:.1f} s")


def send_keys(node, keys):
    """Sends a request for each key. Pipelining saves most of the time."""
    client = enter(contextlib.closing(node.client()))
    client.connect()
    for first in range(0, len(keys), 100):
        batch, received = keys[first:first + 100], b""
        client.sock.sendall(b"".join(encode_request("/", {"x-key": key}) for key in batch))
        while received.count(b"\r\n\r\n") < len(batch):
            chunk = client.sock.recv(65_536)
            check(chunk, "the node has closed the connection")
            received += chunk
        check(received.count(b"HTTP/1.1 200") == len(batch), f"a request has failed: {received[:500]}")


def memory(options):
    documents = {"empty": write_document()}
    for count in options.routes // 10, options.routes:
        documents[f"{count:,} routes"] = write_routes(count)
    documents[f"{options.consumers:,} consumers"] = write_document(
        consumers={f"c{n}": {} for n in range(options.consumers)})
    nodes = {}
    for what, document in documents.items():
        nodes[what] = start_node(*ONE_WORKER)
        apply(nodes[what], document)
    for count in size(1_000, 1), options.memory_keys:
        node = nodes[f"{count:,} rate limit keys"] = start_node(*ONE_WORKER)
        # No key expires before the measurement.
        apply_limit(node, 100, "1h")
        send_keys(node, range(count))
    time.sleep(MEMORY_SETTLE_S)
    print_heading("one node", "memory, MB", "peak, MB")
    for what, node in nodes.items():
        print_row(what, f"{node.memory_mb():.1f}", f"{node.memory_mb('VmHWM'):.1f}")


PARTS = [idle, limits, changes, memory]

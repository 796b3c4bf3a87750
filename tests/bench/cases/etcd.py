"""Phalanx and etcd side by side: cost of an idle cluster, failovers, and changes over distance.

etcd is the one in PATH, with its default settings, and so without TLS. Each node has a network
namespace of its own. Both products get their changes from the same client, over HTTP with JSON.

idle       what each node sends (IP packets of all protocols), how often its threads wake up, and its
           CPU time
failovers  the time from a fault of the leader to the next successful change. A new change starts
           through a follower every 100 ms, whether or not the earlier ones have ended
stuck      the same time for a leader that runs, but reaches only a minority of five voters, has a
           blocked peer port, or loses its packets above 1,400 bytes while it has a change of 80 KB.
           Each trial has a new cluster. "never" means that no change succeeded within 30 s
distance   the time of a change, and the number of elections, with a long round trip between all nodes
"""
import base64
import concurrent.futures
import contextlib
import itertools
import json
import math
import random
import statistics
import sys
import threading
import time

from harness import network
from harness.client import TIMEOUT_S, Client
from harness.nodes import Node, form_cluster, route
from harness.processes import Failure, Process, check, enter, run, scope, temporary_path, until
from harness.report import print_heading, print_row, show, time_ms
from harness.sizes import add_size, size

CHANGE_INTERVAL_S = 0.1
FAILOVER_TIMEOUT_S = 30
# The time for which a cluster must have kept its leader before a measurement.
STEADY_S = size(2, 0)
# The bars: the most that Phalanx may need, as a multiple of what etcd needs.
FAILOVER_BARS = {"paused": 1.1, "partitioned": 1.1, "killed": 0.7}
IDLE_BYTES_BAR = 2
STUCK_BAR = 3
LARGE_BYTES = 80_000
# Changes that begin this soon after a leader gets stuck don't count. TCP sends without
# acknowledgments until its first timeout, so etcd commits for 0.2 s more behind a blocked port.
STUCK_AFTER_S = 1

change_numbers = itertools.count()


def add_options(parser):
    add_size(parser, "--nodes", 3, 3, "nodes of each cluster")
    add_size(parser, "--seconds", 30, 1, "seconds for which the idle clusters are measured")
    add_size(parser, "--failovers", 20, 1, "failovers for each fault and product")
    add_size(parser, "--stuck-leaders", 3, 1, "stuck leaders for each fault and product")
    add_size(parser, "--changes", 20, 1, "changes for each round trip, through the leader and through a follower")
    parser.add_argument("--fault", action="append", choices=FAILOVER_BARS, help="only this fault; may be repeated")
    parser.add_argument("--round-trip", action="append", type=int, metavar="MS",
                        help="a round trip in milliseconds; may be repeated (default: 270 and 600)")
    parser.add_argument("--only", choices=["phalanx", "etcd"], help="measure only this product")


class PhalanxNode(Node):
    def change(self):
        number = next(change_numbers)
        self.call("PUT", f"/v1/routes/r{number}", route(f"/{number}"))

    def change_large(self):
        number = next(change_numbers)
        routes = {f"r{number}-{n}": route(f"/{random.randbytes(100).hex()}") for n in range(LARGE_BYTES // 250)}
        self.call("POST", "/v1/apply", {"document": json.dumps({"version": 1, "routes": routes})})

    def leadership(self):
        """Returns the node's id, and the leader and the term that the node knows."""
        status = self.call("GET", "/v1/cluster")
        return status["node_id"], status["leader"], status["term"]


class EtcdClient(Client):
    def __init__(self, host):
        super().__init__(2379)
        self.namespace = host

    def connect(self):
        self.sock = self.namespace.socket()
        self.sock.settimeout(TIMEOUT_S)
        self.sock.connect(("127.0.0.1", self.address))


class EtcdNode(Process):
    peer_port = 2380

    def __init__(self, host, hosts):
        self.host, urls = host, {other.address: f"http://{other.address}:2380" for other in hosts}
        super().__init__(
            *host.prefix, "etcd", "--name", host.address, "--data-dir", temporary_path("etcd"),
            "--listen-peer-urls", urls[host.address], "--initial-advertise-peer-urls", urls[host.address],
            "--listen-client-urls", "http://127.0.0.1:2379", "--advertise-client-urls", "http://127.0.0.1:2379",
            "--initial-cluster", ",".join(f"{name}={url}" for name, url in urls.items()))

    def change(self):
        key = base64.b64encode(f"r{next(change_numbers)}".encode()).decode()
        EtcdClient(self.host).call("POST", "/v3/kv/put", {"key": key, "value": key})

    def change_large(self):
        value = base64.b64encode(random.randbytes(LARGE_BYTES)).decode()
        EtcdClient(self.host).call("POST", "/v3/kv/put", {"key": value[:4], "value": value})

    def leadership(self):
        status = EtcdClient(self.host).call("POST", "/v3/maintenance/status", {})
        return status["header"]["member_id"], status.get("leader"), status.get("raftTerm")


class Cluster:
    def __init__(self, product, count, *options):
        """`options` are for the nodes of Phalanx."""
        self.product, self.network = product, network.Network(count)
        hosts = self.network.hosts
        if product == "etcd":
            self.nodes = [EtcdNode(host, hosts) for host in hosts]
        else:
            self.nodes = [PhalanxNode(*options, host=host) for host in hosts]
            form_cluster(self.nodes)

    def roles(self):
        """Waits until all nodes accept changes under one leader. Returns it and the followers."""
        def steady_leader():
            before = [node.leadership() for node in self.nodes]
            leaders = [node for node, (own, leader, _) in zip(self.nodes, before) if own == leader]
            check(len(leaders) == 1 and len({view[1:] for view in before}) == 1, f"no common leader: {before}")
            for node in self.nodes:
                node.change()
            # The random part spreads the faults over the time between two heartbeats.
            time.sleep(STEADY_S * random.uniform(1, 1.25))
            return before == [node.leadership() for node in self.nodes] and leaders[0]

        leader = until(steady_leader)
        return leader, [node for node in self.nodes if node is not leader]


def prepare(options):
    if not network.is_available():
        check(options.smoke, "this benchmark needs user and network namespaces, and /dev/net/tun")
        print("Skipped all parts: this system has no user namespaces, or no /dev/net/tun.")
        sys.exit()
    show("the version of etcd", run("etcd", "--version").stdout.split()[2])
    products = [product for product in ("phalanx", "etcd") if options.only in (None, product)]
    return ([Cluster(product, options.nodes) for product in products],)


def compare(values, bar):
    """Returns a text with the ratio of the value of Phalanx to that of etcd, if both were measured."""
    if len(values) < 2:
        return "not compared"
    if math.inf in values:
        return "ABOVE the bar: never" if values[0] == math.inf else "within the bar: etcd never recovers"
    ratio = values[0] / values[1]
    return f"{ratio:.2f} × etcd, {'within' if ratio <= bar else 'ABOVE'} the bar of {bar}"


def print_times(what, trials, bar):
    """Prints a row with the median and the range of each product. A trial has one time for each."""
    def text(seconds):
        return "never" if seconds == math.inf else f"{seconds:.2f} s"

    times = list(zip(*trials))
    cells = (f"{text(statistics.median(own))} ({text(min(own))} to {text(max(own))})" for own in times)
    print_row(what, *cells, compare([statistics.median(own) for own in times], bar))


def idle(options, clusters):
    def totals(node):
        # Subtracting by thread leaves out the threads that end meanwhile.
        return *node.host.sent(), (node.wakeups() - wakeups[node]).total(), node.cpu_us() / 10_000

    roles = [cluster.roles() for cluster in clusters]
    # Work that follows the last change is not idle work.
    time.sleep(size(5, 0))
    wakeups = {node: node.wakeups() for cluster in clusters for node in cluster.nodes}
    start, before = time.monotonic(), {node: totals(node) for node in wakeups}
    time.sleep(options.seconds)
    seconds = time.monotonic() - start
    rates = {node: [(new - old) / seconds for old, new in zip(before[node], totals(node))] for node in before}
    print_heading(f"idle node of {options.nodes}", "bytes/s", "packets/s", "wakeups/s", "% of a core")
    sent = {"leader": [], "follower": []}
    for cluster, (leader, followers) in zip(clusters, roles):
        for role, nodes in ("leader", [leader]), ("follower", followers):
            *counts, cpu = map(statistics.mean, zip(*(rates[node] for node in nodes)))
            print_row(f"{cluster.product}, {role}", *(f"{count:,.0f}" for count in counts), f"{cpu:.2f}")
            sent[role].append(counts[0])
    print()
    for role, values in sent.items():
        show(f"bytes that an idle {role} sends", compare(values, IDLE_BYTES_BAR))


@contextlib.contextmanager
def killed(node):
    node.stop()
    yield
    node.start()


def time_failover(cluster, fault, pool):
    """Returns the seconds from a fault of the leader until a change that began after it succeeds."""
    leader, followers = cluster.roles()
    with {"paused": leader.frozen(), "partitioned": leader.host.partitioned(), "killed": killed(leader)}[fault]:
        seconds = time_next_change(random.choice(followers), pool)
    check(seconds < math.inf, f"{cluster.product} has no leader any more")
    return seconds


def time_next_change(follower, pool, counts_after_s=0):
    """Returns the seconds until a change through this follower succeeds, or infinity after the timeout.

    Changes that begin in the first `counts_after_s` seconds are sent, but don't count.
    """
    start, successes = time.monotonic(), []

    def change():
        counts = time.monotonic() >= start + counts_after_s
        follower.change()
        if counts:
            successes.append(time.monotonic())

    while not successes and time.monotonic() < start + FAILOVER_TIMEOUT_S:
        # The pool keeps the errors of the changes that fail.
        pool.submit(change)
        time.sleep(CHANGE_INTERVAL_S)
    return min(successes, default=math.inf) - start


def failovers(options, clusters):
    pool = enter(concurrent.futures.ThreadPoolExecutor(int(FAILOVER_TIMEOUT_S / CHANGE_INTERVAL_S)))
    print_heading(f"leader, {options.failovers} times", *(cluster.product for cluster in clusters), "medians")
    for fault in options.fault or size(FAILOVER_BARS, ["killed"]):
        # The products take turns, so that other load on the machine affects both.
        trials = [[time_failover(cluster, fault, pool) for cluster in clusters] for _ in range(options.failovers)]
        print_times(fault, trials, FAILOVER_BARS[fault])


@contextlib.contextmanager
def minority(cluster, leader, followers, _pool):
    """One follower is down, and the leader reaches only the first of the other three."""
    cut = [{leader.host, follower.host} for follower in followers[1:3]]
    followers[3].stop()
    with cluster.network.dropping(lambda sender, receiver, _: {sender, receiver} in cut):
        yield


def blocked_port(cluster, leader, _followers, _pool):
    """Drops TCP to the leader's peer port, also on open connections. The leader's own connections work."""
    return cluster.network.dropping(
        lambda _, receiver, packet: receiver is leader.host and network.tcp_destination(packet) == leader.peer_port)


@contextlib.contextmanager
def wrong_mtu(cluster, leader, _followers, pool):
    """Drops the leader's packets above 1,400 bytes. The block begins when a large change loses the first."""
    # etcd 3.4 rarely replaces such a leader within the timeout.
    has_dropped = threading.Event()

    def drops(sender, _receiver, packet):
        is_dropped = sender is leader.host and len(packet) > 1_400
        if is_dropped:
            has_dropped.set()
        return is_dropped

    # This shows that the change is valid, and opens the connections that large changes use.
    leader.change_large()
    with cluster.network.dropping(drops):
        pool.submit(leader.change_large)
        check(has_dropped.wait(FAILOVER_TIMEOUT_S), f"{cluster.product} has sent no large packet")
        yield


def time_stuck_leader(product, fault):
    """Returns the seconds from the fault to the next change, in a cluster that has had no other fault."""
    count = 5 if fault is minority else 3
    with scope():
        # The pool ends after the nodes, so it does not wait for changes that hang.
        pool = enter(concurrent.futures.ThreadPoolExecutor(int(FAILOVER_TIMEOUT_S / CHANGE_INTERVAL_S) + 1))
        cluster = Cluster(product, count, "--voters-max", count)
        if product == "phalanx":
            until(lambda: cluster.nodes[0].call("GET", "/v1/cluster")["tolerates"] == count // 2)
        leader, followers = cluster.roles()
        with fault(cluster, leader, followers, pool):
            return time_next_change(followers[0], pool, STUCK_AFTER_S)


def stuck(options, clusters):
    products = [cluster.product for cluster in clusters]
    print_heading(f"stuck leader, {options.stuck_leaders} times", *products, "medians")
    for fault in size([minority, blocked_port, wrong_mtu], [blocked_port]):
        trials = [[time_stuck_leader(product, fault) for product in products] for _ in range(options.stuck_leaders)]
        print_times(fault.__name__.replace("_", " "), trials, STUCK_BAR)


def measure_distance(cluster, round_trip_ms, count):
    """Returns the cells of a row: the changes through the leader and a follower, and the elections."""
    leader, followers = cluster.roles()
    terms, cells = {leader.leadership()[2]}, []
    cluster.network.round_trip_s = round_trip_ms / 1000
    for node in leader, followers[0]:
        times = []
        for _ in range(count):
            with contextlib.suppress(Failure):
                times.append(time_ms(node.change))
            terms.add(node.leadership()[2])
        summary = f"{statistics.median(times):,.0f} ms, worst {max(times):,.0f} ms; " if times else ""
        cells.append(f"{summary}{count - len(times)} of {count} failed")
    cluster.network.round_trip_s = 0
    return *cells, len(terms) - 1


def distance(options, clusters):
    print_heading("round trip", "product", "change through the leader", "through a follower", "elections")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for round_trip_ms in options.round_trip or size([270, 600], [20]):
            rows = pool.map(lambda cluster: measure_distance(cluster, round_trip_ms, options.changes), clusters)
            for cluster, cells in zip(clusters, rows):
                print_row(f"{round_trip_ms} ms", cluster.product, *cells)


PARTS = [idle, failovers, stuck, distance]

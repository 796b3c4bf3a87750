"""Three nodes on thin and long links: large changes, a snapshot, and a round trip of 600 ms.

The nodes run in network namespaces, with the TCP of the kernel. A thin link has a queue of 2 s.
"""
import json
import sys
import time

from harness import network
from harness.nodes import Node, find_leader, form_cluster, route
from harness.processes import check, repeating, temporary_file, until
from harness.report import show, summarize, time_ms
from harness.sizes import add_size, size

BODY_BYTES = 20_000
PATIENCE_S = 600
SILENT = "unreachable", "down"


def add_options(parser):
    add_size(parser, "--change-kb", 12_000, 100, "kilobytes of the large change")
    add_size(parser, "--snapshot-kb", 18_000, 100, "kilobytes of the config in the snapshot")


def prepare(options):
    if not network.is_available():
        check(options.smoke, "this benchmark needs user and network namespaces, and /dev/net/tun")
        print("Skipped all parts: this system has no user namespaces, or no /dev/net/tun.")
        sys.exit()
    return ()


def start_cluster():
    """Returns the network, and the nodes with the leader first."""
    hosts = network.Network(3)
    nodes = [Node(host=host) for host in hosts.hosts]
    form_cluster(nodes)
    leader = find_leader(nodes)
    return hosts, sorted(nodes, key=lambda node: node is not leader)


def large_routes(kilobytes, letter="x"):
    respond = {"status": 200, "body": letter * BODY_BYTES}
    return {f"large-{n}": route(f"/large/{n}", respond=respond) for n in range(kilobytes * 1000 // BODY_BYTES)}


def status(node):
    return node.call("GET", "/v1/cluster")


def revision(node):
    return node.call("GET", "/v1/routes?limit=1")["revision"]


def show_transfer(what, kilobytes, link, seconds):
    alone_s = kilobytes * 8000 / link.bits_per_s
    show(f"{kilobytes:,} kB {what}", f"{seconds:.1f} s, {seconds / alone_s:.2f} times the bytes alone")


def show_health(statuses):
    members = [member for seen in statuses for member in seen["members"]]
    transfers = [member["transfer"] for member in members if "transfer" in member]
    show("  longest round trip in the status", f"{max(member.get('round_trip_ms') or 0 for member in members)} ms")
    show("  statuses with a member that does not answer; elections",
         f"{sum(any(member['health'] in SILENT for member in seen['members']) for seen in statuses)}"
         f" of {len(statuses)}; {statuses[-1]['term'] - statuses[0]['term']}")
    show("  seconds of transfers in the status; their last progress",
         f"{len(transfers)}; {transfers[-1] if transfers else 'none'}")


def thin_follower(options):
    _, (leader, _, far) = start_cluster()
    far.host.link = network.Link(4e6, 0.04)
    with repeating(lambda: status(leader), 1) as statuses:
        routes, start = large_routes(options.change_kb), time.monotonic()
        newest = leader.apply("wait=none&timeout=60s", routes=routes)
        until(lambda: revision(far) >= newest, PATIENCE_S)
        seconds = time.monotonic() - start
    show_transfer("to a follower behind 4 Mbit/s, from the request on", options.change_kb, far.host.link, seconds)
    show_health(statuses)


def thin_leader(options):
    _, (leader, follower, _) = start_cluster()
    leader.host.link = network.Link(4e6, 0.04)
    document = temporary_file("large.json", json.dumps({"version": 1, "routes": large_routes(options.change_kb)}))
    with repeating(lambda: status(leader), 1) as statuses:
        seconds = time_ms(follower.gwctl, "apply", "-f", document) / 1000
    # The change passes the link once to the leader, and then once for each follower.
    show_transfer("through a leader behind 4 Mbit/s, with gwctl (ideal: 3)", options.change_kb, leader.host.link, seconds)
    show_health(statuses)


def snapshot(options):
    _, (leader, _, far) = start_cluster()
    far.stop()
    # The leader compacts its log, so that the node needs a snapshot.
    for letter in size("abc", "a"):
        newest = leader.apply("wait=quorum&timeout=60s", routes=large_routes(options.snapshot_kb, letter))
    far.host.link = network.Link(1.5e6, 0.04)
    far.start()
    start, break_s = time.monotonic(), size(20, 0)
    with repeating(lambda: status(leader), 1) as statuses:
        time.sleep(break_s)
        with far.host.partitioned():
            time.sleep(break_s)
        until(lambda: revision(far) >= newest, PATIENCE_S)
        seconds = time.monotonic() - start - break_s
    # The snapshot also has the history, and the last change may follow it.
    sizes = {member["transfer"]["total_bytes"] for seen in statuses for member in seen["members"] if "transfer" in member}
    show_transfer(f"of snapshot and changes to a node behind 1.5 Mbit/s, besides a break of {break_s} s",
                  sum(sizes) // 1000 or options.snapshot_kb, far.host.link, seconds)
    show_health(statuses)


def distance(options):
    hosts, (leader, follower, _) = start_cluster()
    leader.apply(consumers={"c": {}})
    hosts.round_trip_s = size(0.6, 0.02)
    time.sleep(size(12, 0))
    with repeating(lambda: status(leader), 1) as statuses:
        for name, node in ("the leader", leader), ("a follower", follower):
            times = [time_ms(node.call, "PUT", f"/v1/routes/r{node.port}-{n}", route(f"/{node.port}/{n}"))
                     for n in range(size(10, 1))]
            show(f"round trip of 600 ms: a change through {name}", summarize(times))
        key = follower.issue_key("c")
        show("  a revocation", f"{time_ms(follower.call, 'DELETE', '/v1/keys/' + key['id']):,.0f} ms")
        check(revision(follower) == revision(leader), "the revocation did not wait for the follower")
        large = time_ms(lambda: follower.apply(routes=large_routes(options.change_kb))) / 1000
        show(f"  {options.change_kb:,} kB through a follower, until all nodes use them", f"{large:.1f} s")
    show_health(statuses)


PARTS = [thin_follower, thin_leader, snapshot, distance]
